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

var settings = model.Settings{RetentionMs: 60_000, MaxClockSkewMs: 5_000}

const start = 1_700_000_000_000

// TestNameModelMatchesModel checks that a NameModel that is loaded and saved around every batch
// returns the same results as a long-lived Model. It loads only the request IDs that the batch uses.
func TestNameModelMatchesModel(t *testing.T) {
	seeds := uint64(20)
	if testing.Short() {
		seeds = 4
	}
	for seed := range seeds {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 1))
			reference := model.New(settings)
			incarnation := [16]byte{1}
			reference.Begin(start, "n", incarnation)
			sequence := uint64(0)
			apply := func(timestamp int64, b *store.Batch) {
				sequence++
				if status := reference.Apply(timestamp, incarnation, sequence, b); status != store.Applied {
					t.Fatalf("batch %d: got status %v, want %v", sequence, status, store.Applied)
				}
			}
			now := int64(start)
			g := &storetest.Generator{
				Rand: rng, Now: func() int64 { return now }, LastOpNumber: reference.LastOpNumber, RetentionMs: settings.RetentionMs,
			}
			initial := model.Load(settings, "t", "c", model.NameState{}, nil, 0)
			initial.Advance(start)
			state, _ := initial.Save()
			ids := make(map[quipu.RequestID]model.UsedID)
			for step := range 500 {
				now += int64(rng.IntN(400))
				if rng.IntN(60) == 0 {
					now += rng.Int64N(2 * settings.RetentionMs)
				}
				a, b := new(store.Batch), new(store.Batch)
				addRandomOps(g, rng, a, b)

				// NameModel.Run sweeps an expired value itself, so do the same for the reference.
				reference.Advance(now)
				if sweep := reference.Expired(now, 1); len(sweep) > 0 {
					s := new(store.Batch)
					s.Add(&sweep[0], 0, false /* coalesce */)
					apply(now, s)
				}
				apply(now, a)

				// Load only the stored request IDs that the batch uses.
				var known []model.UsedID
				seen := make(map[quipu.RequestID]bool)
				for i := range b.Records {
					id := b.Records[i].Op.ID()
					used, ok := ids[id]
					if ok && !seen[id] && (id.IsUUIDv7 || used.Generation+1 >= state.Generation) {
						known = append(known, used)
					}
					seen[id] = true
				}
				s := model.Load(settings, "t", "c", state, known, math.MaxInt)
				s.Run(now, b)
				for i := range a.Results {
					if !reflect.DeepEqual(a.Results[i], b.Results[i]) {
						t.Fatalf("step %d, %+v:\n got %+v\nwant %+v", step, b.Records[i].Op, b.Results[i], a.Results[i])
					}
				}
				var used []model.UsedID
				state, used = s.Save()
				for _, u := range used {
					ids[u.ID] = u
				}
				if state.Number != reference.LastOpNumber() || state.Time != reference.Time() {
					t.Fatalf("step %d: got operation number %d at time %d, want %d at %d",
						step, state.Number, state.Time, reference.LastOpNumber(), reference.Time())
				}
			}
		})
	}
}

// addRandomOps adds the same random operations on one counter to each batch.
func addRandomOps(g *storetest.Generator, rng *rand.Rand, batches ...*store.Batch) {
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

// TestNameModelBulkAdd checks that a record of the maximum size is applied without iterating over its
// adds, and that overflows are still detected.
func TestNameModelBulkAdd(t *testing.T) {
	add := quipu.Op{Kind: quipu.KindAdd, Tenant: "t", Name: "c", Value: 2}
	run := func(value int64, times uint32, runs ...store.Run) store.RecordResult {
		b := new(store.Batch)
		b.AddRecord(&add, 0, times, runs)
		s := model.Load(settings, "t", "c", model.NameState{Kind: quipu.KindCounter, Value: value, Revision: 3, Number: 7}, nil, 0)
		s.Run(start, b)
		return b.Results[0]
	}
	got := run(5, store.MaxCoalesced-1, store.Run{Delta: -1, Times: 1})
	if want := int64(5 + 2*(store.MaxCoalesced-1) - 1); got.Overflows != nil || got.Old != 5 || got.Value != want || got.Revision != 8 {
		t.Errorf("largest record: got %+v, want old value 5, value %d, revision 8 and no rejections", got, want)
	}
	got = run(math.MaxInt64-3, 3, store.Run{Delta: -5, Times: 1})
	if got.Overflows.Count() != 2 || got.Value != math.MaxInt64-6 {
		t.Errorf("near MaxInt64: got %+v, want MaxInt64-6 and 2 rejections", got)
	}
	got = run(math.MinInt64, 1, store.Run{Delta: math.MaxInt64, Times: 1}, store.Run{Delta: math.MaxInt64 - 1, Times: 1})
	if got.Overflows != nil || got.Value != math.MaxInt64 {
		t.Errorf("across the int64 range: got %+v with rejections %+v, want MaxInt64 and none", got, got.Overflows)
	}
}

// TestNameModelIDLimit checks that a name at its request ID limit rejects new IDs, but accepts retries
// and operations without an ID.
func TestNameModelIDLimit(t *testing.T) {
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
		b.Add(&op, 0, true /* coalesce */)
	}
	const maxIDs = 7 // allows two new IDs
	s := model.Load(settings, "t", "c", model.NameState{IDs: 5}, nil, maxIDs)
	s.Run(start, b)
	for i, want := range []quipu.Code{quipu.CodeOK, quipu.CodeOK, quipu.CodeIDsFull, quipu.CodeOK, quipu.CodeOK} {
		if got := b.Results[i]; got.Code != want || got.Replayed != (i == 3) {
			t.Errorf("operation %d: got %+v, want code %v and Replayed %v", i, got, want, i == 3)
		}
	}
	if n, used := s.Save(); n.IDs != 7 || len(used) != 2 || n.Value != 3 {
		t.Errorf("Save: got %+v and %d new IDs, want value 3, 7 stored IDs and 2 new IDs", n, len(used))
	}
}
