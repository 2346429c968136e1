package model_test

import (
	"fmt"
	"math"
	"math/rand/v2"
	"reflect"
	"testing"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/ledger/model"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/store/storetest"
)

var settings = model.Settings{WindowMs: 60_000, SkewMs: 5_000}

const start = 1_700_000_000_000

// TestSingle: a name that is loaded and saved for each batch gets the same results
// as in a ledger that keeps all, with the request ids that its batches carry.
func TestSingle(t *testing.T) {
	for seed := range uint64(20) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 1))
			whole := model.New(settings)
			incarnation := [16]byte{1}
			whole.Begin(start, "n", incarnation)
			number := uint64(0)
			apply := func(stamp int64, b *store.Batch) {
				number++
				if fate := whole.Apply(stamp, incarnation, number, b); fate != store.Applied {
					t.Fatal(fate)
				}
			}
			now := int64(start)
			g := &storetest.Generator{Rand: rng, Now: func() int64 { return now }, Number: whole.Number, WindowMs: settings.WindowMs}
			begun := model.Load(settings, "t", "c", model.Name{}, nil, 0)
			begun.Advance(start)
			name, _ := begun.Save()
			ids := make(map[quipu.RequestID]model.UsedID)
			for step := range 500 {
				now += int64(rng.IntN(400))
				if rng.IntN(60) == 0 {
					now += rng.Int64N(2 * settings.WindowMs)
				}
				a, b := new(store.Batch), new(store.Batch)
				fill(g, rng, a, b)

				whole.Advance(now)
				if sweep := whole.Expired(now, 1); len(sweep) > 0 {
					s := new(store.Batch)
					s.Add(&sweep[0], 0, false)
					apply(now, s)
				}
				apply(now, a)

				var known []model.UsedID
				asked := make(map[quipu.RequestID]bool)
				for i := range b.Records {
					id := b.Records[i].Op.ID()
					used, ok := ids[id]
					if ok && !asked[id] && (id.Timed || used.Generation+1 >= name.Generation) {
						known = append(known, used)
					}
					asked[id] = true
				}
				s := model.Load(settings, "t", "c", name, known, math.MaxInt)
				s.Run(now, b)
				for i := range a.Results {
					if !reflect.DeepEqual(a.Results[i], b.Results[i]) {
						t.Fatalf("step %d, %+v:\n got %+v\nwant %+v", step, b.Records[i].Op, b.Results[i], a.Results[i])
					}
				}
				var used []model.UsedID
				name, used = s.Save()
				for _, u := range used {
					ids[u.ID] = u
				}
				if name.Number != whole.Number() || name.Time != whole.Time() {
					t.Fatalf("step %d: number %d at %d, want %d at %d", step, name.Number, name.Time, whole.Number(), whole.Time())
				}
			}
		})
	}
}

// fill puts the same random operations on one counter into both batches.
func fill(g *storetest.Generator, rng *rand.Rand, batches ...*store.Batch) {
	for range 1 + rng.IntN(8) {
		group := rng.IntN(6) == 0
		first := len(batches[0].Records)
		for range 1 + rng.IntN(4) {
			op := g.Op()
			switch op.Kind {
			case quipu.KindAddItem, quipu.KindRemoveItem, quipu.KindDropTenant, quipu.KindDropAll, quipu.KindSweep:
				continue
			}
			op.Tenant, op.Name = "t", "c"
			for _, b := range batches {
				b.Add(&op, 0, !group)
			}
		}
		for _, b := range batches {
			if n := len(b.Records) - first; group && n > 0 {
				b.AddGroup(store.Group{First: first, Count: n, AllOrNothing: len(b.Records)%2 == 0})
			}
		}
	}
}

// TestSingleAtOnce: a record of a million adds is not run one by one, and one of
// them that overflows is found all the same.
func TestSingleAtOnce(t *testing.T) {
	add := quipu.Op{Kind: quipu.KindAdd, Tenant: "t", Name: "c", Value: 2}
	run := func(value int64, times uint32, runs ...store.Run) store.RecordResult {
		b := new(store.Batch)
		b.AddRecord(&add, 0, times, runs)
		s := model.Load(settings, "t", "c", model.Name{Kind: quipu.KindCounter, Value: value, Revision: 3, Number: 7}, nil, 0)
		s.Run(start, b)
		return b.Results[0]
	}
	got := run(5, store.MaxFolded-1, store.Run{Delta: -1, Times: 1})
	if got.Refusals != nil || got.Old != 5 || got.Value != 5+2*(store.MaxFolded-1)-1 || got.Revision != 8 {
		t.Errorf("%+v", got)
	}
	got = run(math.MaxInt64-3, 3, store.Run{Delta: -5, Times: 1})
	if got.Refusals.Count() != 2 || got.Value != math.MaxInt64-6 {
		t.Errorf("near the end: %+v", got)
	}
	got = run(math.MinInt64, 1, store.Run{Delta: math.MaxInt64, Times: 1}, store.Run{Delta: math.MaxInt64 - 1, Times: 1})
	if got.Refusals != nil || got.Value != math.MaxInt64 {
		t.Errorf("over the whole range: %+v, %+v", got, got.Refusals)
	}
}

// TestSingleFull: the id after the last that has room is refused, a known one is
// not, and an operation without one needs no room.
func TestSingleFull(t *testing.T) {
	add := func(key string) quipu.Op {
		op := quipu.Op{Kind: quipu.KindAdd, Tenant: "t", Name: "c", Value: 1}
		if key != "" {
			op.Options = &quipu.Options{ID: quipu.RequestID{Key: key}}
		}
		return op
	}
	b := new(store.Batch)
	for _, key := range []string{"a", "b", "c", "a", ""} {
		op := add(key)
		b.Add(&op, 0, true)
	}
	s := model.Load(settings, "t", "c", model.Name{IDs: 5}, nil, 7)
	s.Run(start, b)
	for i, want := range []quipu.Code{quipu.CodeOK, quipu.CodeOK, quipu.CodeIDsFull, quipu.CodeOK, quipu.CodeOK} {
		if got := b.Results[i]; got.Code != want || got.Replayed != (i == 3) {
			t.Errorf("operation %d: %+v, want %v", i, got, want)
		}
	}
	if n, used := s.Save(); n.IDs != 7 || len(used) != 2 || n.Value != 3 {
		t.Errorf("%+v, %d ids", n, len(used))
	}
}
