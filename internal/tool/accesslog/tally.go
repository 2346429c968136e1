package accesslog

import (
	"strconv"

	"github.com/quipudb/quipu"
)

// Names of the counters and the item set that an import writes.
const (
	nameRequests  = "requests"
	nameErrors    = "errors" // status 400 and above
	nameBytes     = "bytes"
	nameUnparsed  = "lines/unparsed"
	nameClientSet = "clients"
	statusPrefix  = "status/" // status/200 and its class, status/2xx
	pathPrefix    = "path/"
	pathOther     = "path/_other"
)

// tally aggregates the lines of one batch into counter increments and distinct clients.
type tally struct {
	adds    map[string]int64
	clients map[string]struct{}
	// paths is the set of existing path counters. It is shared with the Importer, and the tally adds
	// new paths to it.
	paths    map[string]struct{}
	maxPaths int
	// textBytes is the total length of the keys of adds and clients, used to limit the batch size.
	textBytes int
	totals    Totals
}

// Totals summarizes the lines that an importer has counted.
type Totals struct {
	Lines    int64 `json:"lines"`
	Requests int64 `json:"requests"`
	Unparsed int64 `json:"unparsed"`
	Errors   int64 `json:"errors"`
	Bytes    int64 `json:"bytes"`
}

func (t *Totals) add(o Totals) {
	t.Lines += o.Lines
	t.Requests += o.Requests
	t.Unparsed += o.Unparsed
	t.Errors += o.Errors
	t.Bytes += o.Bytes
}

func newTally(paths map[string]struct{}, maxPaths int) *tally {
	return &tally{adds: make(map[string]int64), clients: make(map[string]struct{}), paths: paths, maxPaths: maxPaths}
}

func (t *tally) count(name string, n int64) {
	oldLen := len(t.adds)
	t.adds[name] += n
	if len(t.adds) != oldLen {
		t.textBytes += len(name)
	}
}

func (t *tally) addUnparsed() {
	t.totals.Lines++
	t.totals.Unparsed++
	t.count(nameUnparsed, 1)
}

func (t *tally) addRequest(r Request) {
	t.totals.Lines++
	t.totals.Requests++
	t.count(nameRequests, 1)
	status := strconv.Itoa(r.Status)
	t.count(statusPrefix+status, 1)
	t.count(statusPrefix+status[:1]+"xx", 1)
	if r.Status >= 400 {
		t.totals.Errors++
		t.count(nameErrors, 1)
	}
	if r.Bytes > 0 {
		t.totals.Bytes += r.Bytes
		t.count(nameBytes, r.Bytes)
	}
	t.count(t.pathCounter(r.Path), 1)
	if _, ok := t.clients[r.Client]; !ok && quipu.IsValidName(r.Client) {
		t.clients[r.Client] = struct{}{}
		t.textBytes += len(r.Client)
	}
}

// pathCounter returns the name of the counter for path. Once there are maxPaths path counters, new
// paths share pathOther, so the path counters always sum to the number of requests.
func (t *tally) pathCounter(path string) string {
	name := counterNameForPath(path)
	if name == pathOther {
		return name
	}
	if _, ok := t.paths[name]; ok {
		return name
	}
	if len(t.paths) >= t.maxPaths {
		return pathOther
	}
	t.paths[name] = struct{}{}
	return name
}

// numOps returns the number of operations that appendTo appends.
func (t *tally) numOps() int { return len(t.adds) + len(t.clients) }

func (t *tally) appendTo(ops []quipu.Op) []quipu.Op {
	for name, n := range t.adds {
		ops = append(ops, quipu.Op{Kind: quipu.KindAdd, Name: name, Value: n})
	}
	for client := range t.clients {
		ops = append(ops, quipu.Op{Kind: quipu.KindAddItem, Name: nameClientSet, Item: client})
	}
	return ops
}
