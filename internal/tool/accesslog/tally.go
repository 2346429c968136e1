package accesslog

import (
	"strconv"
	"strings"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/store"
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

// opBytes returns an upper bound on the encoded size of an operation, in which the client may include a
// request ID.
func opBytes(tenant, name, item string) int {
	const uuidBytes = 36
	return store.MaxEncodedOpSize(&quipu.Op{Tenant: tenant, Name: name, Item: item, Options: &quipu.Options{}}) + uuidBytes
}

// reservedOps is the number of operations of the maximum size that a tally reserves: for the totals, the
// status classes, and the status, path and client of the line that fills the batch.
const reservedOps = 4 + 10 + 3

// Totals summarizes the lines that an import has counted.
type Totals struct {
	Lines    int64 `json:"lines"`
	Requests int64 `json:"requests"`
	Unparsed int64 `json:"unparsed"`
	Errors   int64 `json:"errors"`
	Bytes    int64 `json:"bytes"`
}

// Add adds o to t.
func (t *Totals) Add(o Totals) {
	t.Lines += o.Lines
	t.Requests += o.Requests
	t.Unparsed += o.Unparsed
	t.Errors += o.Errors
	t.Bytes += o.Bytes
}

// tally aggregates the lines of one batch into counter increments and distinct clients.
type tally struct {
	totals   Totals
	byStatus [1000]int64
	byPath   map[string]int64 // by counter name
	clients  map[string]struct{}
	// paths is the set of existing path counters. It is shared with the importer, and the tally adds
	// new paths to it.
	paths    map[string]struct{}
	maxPaths int
	tenant   string
	// space is the number of encoded bytes left in the batch. It keeps an atomic batch within the limit of
	// every store, and thereby also within limit.BatchOps.
	space int
}

// newTally returns an empty tally for a batch that also holds the operations in position.
func newTally(tenant string, position []quipu.Op, paths map[string]struct{}, maxPaths int) *tally {
	t := &tally{byPath: make(map[string]int64), clients: make(map[string]struct{}), paths: paths, maxPaths: maxPaths, tenant: tenant}
	t.space = limit.ShardBatchBytes - store.MaxEncodedGroupSize(&store.Group{})
	t.space -= reservedOps * (opBytes(tenant, nameClientSet, "") + quipu.MaxNameBytes)
	for _, op := range position {
		t.space -= opBytes(tenant, op.Name, op.Item)
	}
	return t
}

// hasCapacity reports whether another line fits.
func (t *tally) hasCapacity() bool { return t.space > 0 }

func (t *tally) addUnparsed() {
	t.totals.Lines++
	t.totals.Unparsed++
}

func (t *tally) addRequest(r *request) {
	t.totals.Lines++
	t.totals.Requests++
	t.totals.Bytes += r.bytes
	if t.byStatus[r.status]++; t.byStatus[r.status] == 1 {
		t.space -= opBytes(t.tenant, statusPrefix+"999", "")
	}
	if r.status >= 400 {
		t.totals.Errors++
	}
	name, numPaths := t.pathCounter(r.path), len(t.byPath)
	if t.byPath[name]++; len(t.byPath) > numPaths {
		t.space -= opBytes(t.tenant, name, "")
	}
	if _, ok := t.clients[r.client]; !ok && quipu.IsValidName(r.client) {
		t.clients[r.client] = struct{}{}
		t.space -= opBytes(t.tenant, nameClientSet, r.client)
	}
}

// pathCounter returns the name of the counter for path, such as "path/a/b" for "/a/b". It returns pathOther
// if the name would not be valid or there are already maxPaths path counters, so the path counters always
// sum to the number of requests.
func (t *tally) pathCounter(path string) string {
	name := pathPrefix + strings.TrimPrefix(path, "/")
	if _, ok := t.paths[name]; ok && path != "" {
		return name
	}
	if path == "" || len(t.paths) >= t.maxPaths || !quipu.IsValidName(name) {
		return pathOther
	}
	t.paths[name] = struct{}{}
	return name
}

func (t *tally) appendTo(ops []quipu.Op) []quipu.Op {
	add := func(name string, n int64) {
		if n > 0 {
			ops = append(ops, quipu.Op{Kind: quipu.KindAdd, Name: name, Value: n})
		}
	}
	add(nameRequests, t.totals.Requests)
	add(nameErrors, t.totals.Errors)
	add(nameBytes, t.totals.Bytes)
	add(nameUnparsed, t.totals.Unparsed)
	var byClass [10]int64
	for status, n := range t.byStatus {
		if n > 0 {
			add(statusPrefix+strconv.Itoa(status), n)
			byClass[status/100] += n
		}
	}
	for class, n := range byClass {
		add(statusPrefix+strconv.Itoa(class)+"xx", n)
	}
	for name, n := range t.byPath {
		add(name, n)
	}
	for client := range t.clients {
		ops = append(ops, quipu.Op{Kind: quipu.KindAddItem, Name: nameClientSet, Item: client})
	}
	return ops
}
