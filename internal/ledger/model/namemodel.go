package model

import (
	"math"
	"math/bits"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// NameState is the state of one name in a store that has no global log. Each name then has its own log
// time, operation numbers and request IDs. The zero value is a name that was never used.
type NameState struct {
	Kind     quipu.NameKind
	Value    int64 // counter value
	Revision uint64
	ExpireAt int64

	// Number is the number of the last operation, and LastRemoval that of the last deletion.
	Number, LastRemoval uint64
	// Time is the name's log time. UUIDv7s at or before Horizon have expired. Neither value
	// decreases.
	Time, Horizon int64
	// Generation is the current generation of opaque keys, which began at GenerationStart.
	Generation      uint64
	GenerationStart int64
	// IDs is the number of stored request IDs.
	IDs int
}

// UsedID is a request ID with the operation that used it and the result.
type UsedID struct {
	ID quipu.RequestID
	// Generation is the generation in which an opaque key was used.
	Generation uint64
	Op         quipu.Op // includes all options except the ID
	Result     quipu.Result
}

// NameModel applies operations to one name in a read-modify-write cycle: call Load with the stored
// state, Run the batches, and store what Save returns.
type NameModel struct {
	model        *Model
	tenant, name string
	storedIDs    int // number of stored request IDs at Load
	unloadedIDs  int // number of stored request IDs not passed to Load
	maxIDs       int
}

// Load returns a model of one name that stores at most maxIDs request IDs. used must include every
// stored request ID that appears in the batches to be run.
func Load(s Settings, tenantName, name string, state NameState, used []UsedID, maxIDs int) *NameModel {
	m := New(s)
	nameModel := &NameModel{model: m, tenant: tenantName, name: name, storedIDs: state.IDs, unloadedIDs: state.IDs, maxIDs: maxIDs}
	m.nameModel = nameModel
	m.time, m.opNumber, m.horizon = state.Time, state.Number, state.Horizon
	m.idGeneration, m.idGenerationStart = state.Generation, state.GenerationStart
	t := &tenant{names: make(map[string]*entry), lastRemoval: state.LastRemoval}
	m.tenants[tenantName] = t
	if state.Kind != quipu.KindNone {
		t.names[name] = &entry{kind: state.Kind, value: state.Value, revision: state.Revision, expireAt: state.ExpireAt}
	}
	for _, u := range used {
		key := idKey{tenantName, name, u.ID.Key, u.ID.Ordinal}
		ids := m.uuidIDs
		if !u.ID.IsUUIDv7 {
			age := state.Generation - u.Generation
			if age > 1 {
				continue // expired
			}
			ids = m.opaqueIDs[age]
		}
		ids[key] = idRecord{op: u.Op, result: u.Result, loaded: true}
		nameModel.unloadedIDs--
	}
	return nameModel
}

// Advance advances the name's log time and deletes expired request IDs.
func (s *NameModel) Advance(timestamp int64) { s.model.Advance(timestamp) }

// Run applies a batch and fills b.Results. All records must be for this name. Run first deletes an
// expired value, because there is no background sweeper.
func (s *NameModel) Run(timestamp int64, b *store.Batch) {
	m := s.model
	m.Advance(timestamp)
	for _, op := range m.Expired(m.time, 1) {
		m.opNumber++
		m.applyOp(&op)
	}
	b.Results = m.applyRecords(b)
}

// Read executes read-only operations, like Model.Read.
func (s *NameModel) Read(now int64, ops []quipu.Op, results []quipu.Result) {
	s.model.Read(now, ops, results)
}

// Save returns the name's new state and the request IDs used since Load.
func (s *NameModel) Save() (NameState, []UsedID) {
	m := s.model
	t := m.tenants[s.tenant]
	state := NameState{
		Number: m.opNumber, LastRemoval: t.lastRemoval, Time: m.time, Horizon: m.horizon,
		Generation: m.idGeneration, GenerationStart: m.idGenerationStart, IDs: s.storedIDs,
	}
	if e := t.names[s.name]; e != nil {
		state.Kind, state.Value, state.Revision, state.ExpireAt = e.kind, e.value, e.revision, e.expireAt
	}
	var used []UsedID
	for isUUID, ids := range map[bool]map[idKey]idRecord{true: m.uuidIDs, false: m.opaqueIDs[0]} {
		for key, stored := range ids {
			if !stored.loaded {
				id := quipu.RequestID{Key: key.key, Ordinal: key.ordinal, IsUUIDv7: isUUID}
				used = append(used, UsedID{ID: id, Generation: m.idGeneration, Op: stored.op, Result: stored.result})
			}
		}
	}
	state.IDs += len(used)
	return state, used
}

// atIDLimit reports whether the name has reached its limit of request IDs.
func (s *NameModel) atIDLimit() bool { return s.unloadedIDs+s.model.IDCount() >= s.maxIDs }

// tryBulkAdd applies a record of coalesced adds as a single add, with the same result as applying them
// one at a time. It returns false if the name is not a counter or if the adds could overflow in any
// order.
func (s *NameModel) tryBulkAdd(r *store.Record) (out store.RecordResult, ok bool) {
	m := s.model
	value := int64(0)
	if e := m.find(s.tenant, s.name); e != nil {
		if e.kind != quipu.KindCounter {
			return out, false
		}
		value = e.value
	}
	above, below := uint64(math.MaxInt64)-uint64(value), uint64(value)+1<<63 // distance to each int64 limit
	total := value
	add := func(run store.Run) bool {
		headroom, size := &above, uint64(run.Delta)
		if run.Delta < 0 {
			headroom, size = &below, -size
		}
		over, sum := bits.Mul64(size, uint64(run.Times))
		if over != 0 || sum > *headroom {
			return false
		}
		*headroom -= sum
		total += run.Delta * int64(run.Times)
		return true
	}
	if !add(store.Run{Delta: r.Op.Value, Times: r.Times}) {
		return out, false
	}
	for _, run := range r.ExtraRuns {
		if !add(run) {
			return out, false
		}
	}
	first := m.opNumber + 1
	m.opNumber += uint64(r.Ops)
	out.Result = m.writeCounter(&r.Op, &quipu.Options{}, m.currentResult(&r.Op), total)
	out.Revision = first
	return out, true
}
