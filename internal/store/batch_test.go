package store

import (
	"cmp"
	"fmt"
	"math"
	"math/big"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/quipudb/quipu/clients/go/quipu"
)

// TestCoalescedResults checks that the results derived from coalesced records equal the results of
// running the operations one at a time.
func TestCoalescedResults(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var (
			b    Batch
			refs []OpRef
			ops  []Op
		)
		b.Reset()
		n := rapid.IntRange(1, 200).Draw(t, "n")
		for range n {
			op := Op{Kind: OpAdd, Tenant: quipu.DefaultTenant,
				Name: fmt.Sprint("c", rapid.IntRange(0, 3).Draw(t, "name")),
				Value: quipu.Int(rapid.SampledFrom([]int64{1, 1, 1, -1, 5, math.MaxInt64, math.MinInt64, math.MaxInt64 - 3}).Draw(t,
					"delta"))}
			if rapid.IntRange(0, 9).Draw(t, "read") == 0 {
				op = Op{Kind: OpGet, Tenant: op.Tenant, Name: op.Name}
			}
			ops = append(ops, op)
			refs = append(refs, b.Add(&op, Hash(op.Tenant, op.Name), true /* coalesce */))
		}
		start := map[string]int64{"c0": 7, "c1": math.MaxInt64, "c2": math.MinInt64 + 1}
		apply(&b, start)
		want := referenceResults(ops, refs, start)
		for i := range ops {
			if got := b.Result(refs[i], ops[i].Value.Floor()); got != want[i] {
				t.Fatalf("operation %d (%+v): got %+v, want %+v", i, ops[i], got, want[i])
			}
		}
		if b.Ops != n {
			t.Fatalf("got %d operations, want %d", b.Ops, n)
		}
	})
}

type counterState struct {
	value    int64
	exists   bool
	revision uint64
}

func initialState(start map[string]int64) map[string]*counterState {
	m := make(map[string]*counterState)
	for name, v := range start {
		m[name] = &counterState{value: v, exists: true, revision: 1}
	}
	return m
}

func (c *counterState) add(delta int64) bool {
	sum := new(big.Int).Add(big.NewInt(c.value), big.NewInt(delta))
	if !sum.IsInt64() {
		return false
	}
	c.value, c.exists = sum.Int64(), true
	return true
}

// referenceResults runs the operations one at a time in batch order. That order can differ from the
// order of ops, because coalescing moves an add ahead of operations on other names.
func referenceResults(ops []Op, refs []OpRef, start map[string]int64) []Result {
	order := make([]int, len(ops))
	for i := range order {
		order[i] = i
	}
	slices.SortFunc(order, func(i, j int) int {
		p, q := refs[i], refs[j]
		return cmp.Or(cmp.Compare(p.record, q.record), cmp.Compare(p.position, q.position))
	})
	state := initialState(start)
	revision := uint64(100)
	results := make([]Result, len(ops))
	for _, i := range order {
		op := ops[i]
		c := state[op.Name]
		if c == nil {
			c = &counterState{}
			state[op.Name] = c
		}
		r := Result{Old: quipu.Int(c.value), Existed: c.exists}
		if op.Kind == OpAdd {
			if c.add(op.Value.Floor()) {
				r.Changed, c.revision = true, revision
			} else {
				r.Code = quipu.CodeOverflow
			}
		}
		r.Value, r.Revision = quipu.Int(c.value), c.revision
		revision++
		results[i] = r
	}
	return results
}

// apply fills in b.Results as a store would. It supports only adds and gets.
func apply(b *Batch, start map[string]int64) {
	state := initialState(start)
	revision := uint64(100)
	for i := range b.Records {
		r := &b.Records[i]
		c := state[r.Op.Name]
		if c == nil {
			c = &counterState{}
			state[r.Op.Name] = c
		}
		rr := RecordResult{}
		overflows := &Overflows{PrevRevision: c.revision}
		rr.Old, rr.Existed = quipu.Int(c.value), c.exists
		if r.Op.Kind == OpAdd {
			rr.Revision = revision
			position := uint32(0)
			for _, run := range append([]Run{{r.Op.Value.Floor(), r.Times}}, r.ExtraRuns...) {
				for range run.Times {
					if c.add(run.Delta) {
						c.revision, rr.Changed = revision+uint64(position), true
					} else {
						overflows.Add(position, 1, run.Delta)
					}
					position++
				}
			}
			if r.Ops == 1 {
				if overflows.Count() == 1 {
					// A record with a single add reports an overflow in its code, not in Overflows.
					overflows.Ranges = nil
					rr.Code = quipu.CodeOverflow
					rr.Revision = c.revision
				}
			}
			if overflows.Count() > 0 {
				rr.Overflows = overflows
			}
		} else {
			rr.Revision = c.revision
		}
		rr.Value = quipu.Int(c.value)
		revision += uint64(r.Ops)
		b.Results = append(b.Results, rr)
	}
}

// TestManyOverflows checks that Result does not iterate over a record's rejected adds. With 2^30 of
// them, the test would time out if it did.
func TestManyOverflows(t *testing.T) {
	const times = 1 << 30
	var b Batch
	b.Reset()
	op := Op{Kind: OpAdd, Tenant: quipu.DefaultTenant, Name: "c", Value: quipu.Int(1)}
	b.AddRecord(&op, Hash(op.Tenant, op.Name), times, nil)
	overflows := &Overflows{PrevRevision: 7}
	overflows.Add(1, times-1, 1)
	b.Results = []RecordResult{{
		Result:    Result{Existed: true, Value: quipu.Int(math.MaxInt64), Old: quipu.Int(math.MaxInt64 - 1), Revision: 100},
		Overflows: overflows,
	}}
	for position := uint32(times - 1000); position < times; position++ {
		got := b.Result(OpRef{position: position, prefixSum: int64(position) + 1}, 1)
		largest := quipu.Int(math.MaxInt64)
		want := Result{Code: quipu.CodeOverflow, Existed: true, Value: largest, Old: largest, Revision: 100}
		if got != want {
			t.Fatalf("operation %d: got %+v, want %+v", position, got, want)
		}
	}
}

// TestNoCoalescingAcrossWatch checks that an add is not moved ahead of a group that watches its
// counter.
func TestNoCoalescingAcrossWatch(t *testing.T) {
	var b Batch
	b.Reset()
	add := Op{Kind: OpAdd, Tenant: quipu.DefaultTenant, Name: "c", Value: quipu.Int(1)}
	other := Op{Kind: OpAdd, Tenant: quipu.DefaultTenant, Name: "d", Value: quipu.Int(1)}
	h := Hash(add.Tenant, add.Name)
	b.Add(&add, h, true /* coalesce */) // may overflow and leave the revision unchanged
	first := len(b.Records)
	b.Add(&other, Hash(other.Tenant, other.Name), false /* coalesce */)
	watch := Watch{Tenant: add.Tenant, Name: add.Name, If: Precondition{Kind: IfRevision, Revision: 1}}
	b.AddGroup(Group{First: first, Count: 1, Watches: []Watch{watch}})
	add.Value = quipu.Int(-1)
	if p := b.Add(&add, h, true /* coalesce */); p.Record() <= first {
		t.Errorf("got the add in record %d, want it after the group in record %d", p.Record(), first)
	}
}
