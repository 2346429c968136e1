package model

import (
	"math"
	"math/bits"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// Name is the state of one name by itself, as a store keeps it that has no log for
// all: the name has a time, numbers and request ids of its own. The zero Name was
// never used.
type Name struct {
	Kind     quipu.NameKind
	Value    int64 // a counter's
	Revision uint64
	ExpireAt int64

	Number, LastRemoval uint64
	// Time never goes back, nor does Horizon: up to it timed ids are forgotten.
	Time, Horizon int64
	// Generation is the number of the present generation of the other ids, Began is
	// when it began.
	Generation uint64
	Began      int64
	// IDs is how many request ids are kept.
	IDs int
}

// UsedID is a request id that an operation has taken.
type UsedID struct {
	ID quipu.RequestID
	// Generation is that in which an id without a time was used.
	Generation uint64
	Op         quipu.Op // with options but without the id
	Result     quipu.Result
}

// Single is the plain ledger of one name, between a Name that was read and the one
// that is to be written.
type Single struct {
	model        *Model
	tenant, name string
	ids          int // that the name had when it was loaded
	others       int // of them, those that were not loaded
	maxIDs       int
}

// Load returns the ledger of one name, which keeps at most maxIDs request ids. used
// are those that the batches may carry.
func Load(s Settings, tenantName, name string, n Name, used []UsedID, maxIDs int) *Single {
	m := New(s)
	single := &Single{model: m, tenant: tenantName, name: name, ids: n.IDs, others: n.IDs, maxIDs: maxIDs}
	m.single = single
	m.time, m.number, m.horizon = n.Time, n.Number, n.Horizon
	m.generations, m.generation = n.Generation, n.Began
	t := &tenant{names: make(map[string]*entry), lastRemoval: n.LastRemoval}
	m.tenants[tenantName] = t
	if n.Kind != quipu.KindNone {
		t.names[name] = &entry{kind: n.Kind, value: n.Value, revision: n.Revision, expireAt: n.ExpireAt}
	}
	for _, u := range used {
		key := idKey{tenantName, name, u.ID.Key, u.ID.Ordinal}
		ids := m.timed
		if !u.ID.Timed {
			age := n.Generation - u.Generation
			if age > 1 {
				continue // forgotten
			}
			ids = m.untimed[age]
		}
		ids[key] = kept{op: u.Op, result: u.Result, loaded: true}
		single.others--
	}
	return single
}

// Advance moves the name's time, and with it what depends on that alone.
func (s *Single) Advance(stamp int64) { s.model.Advance(stamp) }

// Run applies a batch whose records are all on the name, and fills its results. A
// value that has expired is swept first: there is nobody else to do it.
func (s *Single) Run(stamp int64, b *store.Batch) {
	m := s.model
	m.Advance(stamp)
	for _, op := range m.Expired(m.time, 1) {
		m.number++
		m.do(&op)
	}
	b.Results = m.records(b)
}

// Read answers reads outside of a batch, as Model.Read does.
func (s *Single) Read(now int64, ops []quipu.Op, results []quipu.Result) {
	s.model.Read(now, ops, results)
}

// Save returns the name's state, and the request ids that were used since Load.
func (s *Single) Save() (Name, []UsedID) {
	m := s.model
	t := m.tenants[s.tenant]
	n := Name{
		Number: m.number, LastRemoval: t.lastRemoval, Time: m.time, Horizon: m.horizon,
		Generation: m.generations, Began: m.generation, IDs: s.ids,
	}
	if e := t.names[s.name]; e != nil {
		n.Kind, n.Value, n.Revision, n.ExpireAt = e.kind, e.value, e.revision, e.expireAt
	}
	var used []UsedID
	for timed, ids := range map[bool]map[idKey]kept{true: m.timed, false: m.untimed[0]} {
		for key, k := range ids {
			if !k.loaded {
				id := quipu.RequestID{Key: key.key, Ordinal: key.ordinal, Timed: timed}
				used = append(used, UsedID{ID: id, Generation: m.generations, Op: k.op, Result: k.result})
			}
		}
	}
	n.IDs += len(used)
	return n, used
}

// full reports whether there is no room for another request id.
func (s *Single) full() bool { return s.others+s.model.IDs() >= s.maxIDs }

// atOnce runs a folded record as one add, where none of its adds can overflow in
// whatever order they come. The results are those of the adds one by one.
func (s *Single) atOnce(r *store.Record) (out store.RecordResult, ok bool) {
	m := s.model
	value := int64(0)
	if e := m.find(s.tenant, s.name); e != nil {
		if e.kind != quipu.KindCounter {
			return out, false
		}
		value = e.value
	}
	above, below := uint64(math.MaxInt64)-uint64(value), uint64(value)+1<<63 // the room there is
	end := value
	add := func(run store.Run) bool {
		room, size := &above, uint64(run.Delta)
		if run.Delta < 0 {
			room, size = &below, -size
		}
		over, sum := bits.Mul64(size, uint64(run.Times))
		if over != 0 || sum > *room {
			return false
		}
		*room -= sum
		end += run.Delta * int64(run.Times)
		return true
	}
	if !add(store.Run{Delta: r.Op.Value, Times: r.Times}) {
		return out, false
	}
	for _, run := range r.More {
		if !add(run) {
			return out, false
		}
	}
	first := m.number + 1
	m.number += uint64(r.Ops)
	out.Result = m.put(&r.Op, &quipu.Options{}, m.present(&r.Op), end)
	out.Revision = first
	return out, true
}
