package tablestore

import (
	"cmp"
	"slices"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
)

// job is a batch under way, taken apart by name.
type job struct {
	batch *store.Batch
	done  func(*store.Batch)
	// late is when a part that still waits is refused.
	late  time.Time
	parts []*part
	owner []*part // by record; nil for one that concerns no single name
	keyed bool    // some records have request ids
	// led are the groups that go through a journal; see led.go.
	led  []store.Group
	left atomic.Int32
	// slow fires when the batch has been under way for long.
	slow *time.Timer
}

// part is what one batch does on one name. Whoever has it from the lanes owns it, and
// the results of its records.
type part struct {
	fact
	job     *job
	hash    uint64
	records []int          // of the batch, in order
	groups  []store.Group  // of these records: First is a place in records
	makes   quipu.NameKind // of a name that is nothing yet
	either  bool           // some of its records would make something else of it
	reads   bool           // it changes nothing
	shared  bool           // plain adds to a sum, and reads
	led     bool           // it is a group of its own, on several names
	keyed   bool           // some of them have request ids that stay also where they find nothing: sets keep none of these
	guesses []fact         // what names were taken for, until something was counted there
	began   time.Time      // the lanes' own
}

// newJob sorts the records of a batch by name.
func newJob(b *store.Batch, done func(*store.Batch), late time.Time) *job {
	n := len(b.Records)
	b.Results = slices.Grow(b.Results[:0], n)[:n]
	clear(b.Results)
	j := &job{batch: b, done: done, late: late, owner: make([]*part, n)}
	names := make(map[registry.Name]*part, n)
	parts, places := make([]part, n), make([]int, 0, n)
	var namer registry.Namer
	together := len(b.Groups) > 0 // what comes together is not read beside others
	for i := range b.Records {
		r := &b.Records[i]
		j.keyed = j.keyed || !r.Op.ID().IsZero()
		if r.Op.Name == "" {
			continue
		}
		name := namer.Name(r.Op.Tenant, r.Op.Name)
		p := names[name]
		if p == nil {
			places = append(places, i)
			p = &parts[len(j.parts)]
			*p = part{fact: fact{name: name}, job: j, hash: r.Hash, records: places[len(places)-1:], reads: !together}
			names[name] = p
			j.parts = append(j.parts, p)
		} else {
			if len(p.records) == 1 {
				p.records = slices.Clip(p.records) // what follows there is another name's
			}
			p.records = append(p.records, i)
		}
		j.owner[i] = p
		p.reads = p.reads && r.Op.Kind.IsRead() && r.Op.Options == nil
		p.makes = cmp.Or(p.makes, creates(r.Op.Kind))
	}
	return j
}

// judge refuses what the tenants' modes don't serve, and leaves in the parts what is
// to run. It may be called again when more is known of the names; the last time, groups on
// several names become parts of their own.
func (j *job) judge(last bool) {
	j.led = j.led[:0]
	for _, p := range j.parts {
		p.groups = nil
	}
	groups := j.batch.Groups
	for i := 0; i < len(j.owner); {
		if len(groups) > 0 && groups[0].First == i {
			g := &groups[0]
			groups = groups[1:]
			if !slices.ContainsFunc(j.batch.Results[i:i+g.Count], answered) {
				j.judgeGroup(g)
				i += g.Count
				continue
			}
		}
		if res := &j.batch.Results[i]; !answered(*res) {
			res.Code = j.owner[i].refusal(&j.batch.Records[i])
		}
		i++
	}
	if last {
		j.gather()
	}
	j.parts = slices.DeleteFunc(j.parts, func(p *part) bool { return !p.settle() })
	j.left.Store(int32(len(j.parts)))
}

// judgeGroup refuses a group unless nothing can come between its operations, or
// nothing that does could be told from none.
func (j *job) judgeGroup(g *store.Group) {
	if g.Count == 0 {
		return
	}
	if j.leads(g) {
		j.led = append(j.led, *g)
		return
	}
	records, results, owners := j.batch.Records[g.First:g.First+g.Count], j.batch.Results[g.First:g.First+g.Count], j.owner[g.First:g.First+g.Count]
	// Each operation alone; all on one cell; or all items, which nothing refuses once it
	// is known that their names are sets, so that only their number can be seen growing.
	alone := g.Count == 1 && len(g.Watches) == 0
	together := owners[0] != nil && owners[0].mode == Strict && owners[0].kind != quipu.KindItems
	adding := len(g.Watches) == 0
	refused, alien := quipu.CodeOK, -1
	for i := range records {
		refused = cmp.Or(refused, owners[i].refusal(&records[i]))
		together = together && owners[i] == owners[0]
		adding = adding && records[i].Op.Kind == quipu.KindAddItem
		if refused == quipu.CodeOK && owners[i].kind != quipu.KindNone && owners[i].alien(&records[i].Op) {
			alien = i
		}
	}
	for i := range g.Watches {
		w := &g.Watches[i]
		together = together && registry.NewName(w.Tenant, w.Name) == owners[0].name
	}
	if refused == quipu.CodeOK && !alone && !together && !adding {
		refused = quipu.CodeUnsupported
	}
	switch {
	case refused != quipu.CodeOK:
		for i := range results {
			results[i].Code = refused
		}
	case g.AllOrNothing && alien >= 0 && !alone:
		for i := range results {
			results[i].Code = quipu.CodeAborted
		}
		results[alien].Code, results[alien].Existed = quipu.CodeWrongKind, true
	case together && !alone:
		owners[0].groups = append(owners[0].groups, *g)
	}
}

// settle leaves in the part what is to run, and reports whether that is anything.
func (p *part) settle() bool {
	b := p.job.batch
	if p.led {
		return true
	}
	p.records = slices.DeleteFunc(p.records, func(i int) bool { return answered(b.Results[i]) || p.job.owner[i] != p })
	p.reads, p.shared = len(p.groups) == 0, p.mode == Spread && p.kind == quipu.KindCounter
	p.makes, p.either, p.keyed = quipu.KindNone, false, false
	for _, i := range p.records {
		op := &b.Records[i].Op
		p.keyed = p.keyed || !op.ID().IsZero() && needs(op) != quipu.KindItems
		p.makes = cmp.Or(p.makes, creates(op.Kind))
		p.either = p.either || creates(op.Kind) != quipu.KindNone && creates(op.Kind) != p.makes
		p.reads = p.reads && !p.changes(op)
		p.shared = p.shared && (op.IsPlainAdd() || !p.changes(op))
	}
	for i := range p.groups {
		p.groups[i].First, _ = slices.BinarySearch(p.records, p.groups[i].First)
	}
	return len(p.records) > 0
}

// refuse gives all operations of the part one end.
func (p *part) refuse(code quipu.Code) {
	for _, i := range p.records {
		p.job.batch.Results[i] = store.RecordResult{Result: quipu.Result{Code: code}}
	}
}

// refuse gives all operations of the batch one end.
func (j *job) refuse(code quipu.Code) { j.batch.Code = code }

// end gives the batch back. Where all of it came to nothing for one reason that
// concerns no operation by itself, the batch as a whole says so.
func (j *job) end() {
	b := j.batch
	for i := range b.Groups {
		j.level(&b.Groups[i])
	}
	if len(b.Results) > 0 && b.Code == quipu.CodeOK {
		code := b.Results[0].Code
		if code.Retryable() && !slices.ContainsFunc(b.Results, func(r store.RecordResult) bool { return r.Code != code }) {
			b.Code = code
		}
	}
	j.done(b)
}

// level gives the operations of an atomic group one end where some were applied and
// others not: all are unknown. To add items again does no harm.
func (j *job) level(g *store.Group) {
	if !g.AllOrNothing || g.Count == 0 || len(j.batch.Results) == 0 {
		return
	}
	results := j.batch.Results[g.First : g.First+g.Count]
	// One may also be refused for good when others were applied: an item by its request id, or a counter of a
	// led group that has come to the end of 64 bits.
	doubtful := false
	for i, r := range results {
		kind := j.batch.Records[g.First+i].Op.Kind
		doubtful = doubtful || r.Code.Retryable() || r.Code == quipu.CodeOK && !kind.IsRead() && (r.Changed || kind != quipu.KindAddItem)
	}
	uneven := slices.ContainsFunc(results, func(r store.RecordResult) bool { return r.Code != results[0].Code })
	if !doubtful || !uneven {
		return
	}
	for i := range results {
		results[i] = store.RecordResult{Result: quipu.Result{Code: quipu.CodeUnknown}}
	}
}
