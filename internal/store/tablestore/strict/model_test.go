package strict

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/ledger/model"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/store/storetest"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

var (
	name     = registry.NewName("t", "c")
	settings = model.Settings{RetentionMs: 60_000, MaxClockSkewMs: 5_000}
)

// reference is the counter as it must be: the model's state, and all request ids.
type reference struct {
	name   model.NameState
	ids    map[quipu.RequestID]model.UsedID
	exists bool
}

// run applies the batch at the time at which the counter's node did.
func (r *reference) run(now int64, b *store.Batch) {
	told := r.name.Number
	if !r.exists {
		r.name, told = unused(now), uint64(now-timesOff.Milliseconds())*1000
	}
	var known []model.UsedID
	keyed(b, func(id quipu.RequestID) {
		if u, ok := r.ids[id]; ok && (id.IsUUIDv7 || u.Generation+1 >= r.name.Generation) {
			known = append(known, u)
		}
	})
	m := model.Load(settings, name.Tenant(), name.Name(), r.name, known, 1<<20)
	m.Run(now, b)
	after, used := m.Save()
	if same(&r.name, &after) && len(used) == 0 {
		for i := range b.Results {
			b.Results[i].Revision = min(b.Results[i].Revision, told)
		}
		return
	}
	r.name, r.exists = after, true
	for _, u := range used {
		r.ids[u.ID] = u
	}
}

// TestAgainstModel: whatever fails between the nodes and the table, batches through
// one node or another get the answers that the model gives, each once.
func TestAgainstModel(t *testing.T) {
	faults := []memtable.Fault{memtable.Refuse, memtable.Lose, memtable.LoseAnswer, memtable.Late}
	seeds := uint64(20)
	if testing.Short() {
		seeds = 4
	}
	for seed := range seeds {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				rng := rand.New(rand.NewPCG(seed, 1))
				db := memtable.New()
				var nodes []*Counters
				var tables []*memtable.Table
				for range 3 {
					table := db.Share()
					table.Fail(func(memtable.Call) memtable.Fault {
						if rng.IntN(4) > 0 {
							return memtable.None
						}
						return faults[rng.IntN(len(faults))]
					})
					tables = append(tables, table)
					nodes = append(nodes, New(table, Config{Settings: settings}))
				}
				want := reference{ids: make(map[quipu.RequestID]model.UsedID)}
				g := &storetest.Generator{
					Rand: rng, Now: func() int64 { return time.Now().UnixMilli() }, RetentionMs: settings.RetentionMs,
					LastOpNumber: func() uint64 { return want.name.Number },
				}
				for step := range 300 {
					time.Sleep(time.Duration(rng.IntN(400)) * time.Millisecond)
					if rng.IntN(60) == 0 {
						time.Sleep(time.Duration(rng.Int64N(2*settings.RetentionMs)) * time.Millisecond)
					}
					got, b := new(store.Batch), new(store.Batch)
					fill(g, rng, got, b)
					if len(b.Records) == 0 {
						continue
					}
					got.Add(&get, 0, true) // for the time: replays tell that of the first answer
					b.Add(&get, 0, true)
					node := rng.IntN(len(nodes))
					nodes[node].Do(t.Context(), name, got)
					want.run(got.Results[len(got.Results)-1].Now, b)
					for i := range b.Results {
						if !reflect.DeepEqual(got.Results[i], b.Results[i]) {
							t.Fatalf("step %d, node %d, %+v:\n got %+v\nwant %+v", step, node, b.Records[i].Op, got.Results[i], b.Results[i])
						}
					}
					if rng.IntN(10) == 0 {
						tables[rng.IntN(len(tables))].DeliverAll()
					}
				}
			})
		})
	}
}

// fill puts the same random operations on the counter into both batches.
func fill(g *storetest.Generator, rng *rand.Rand, batches ...*store.Batch) {
	for range 1 + rng.IntN(6) {
		group := rng.IntN(6) == 0
		first := len(batches[0].Records)
		for range 1 + rng.IntN(4) {
			op := g.Op()
			switch op.Kind {
			case quipu.KindAddItem, quipu.KindRemoveItem, quipu.KindDropTenant, quipu.KindDropAll, quipu.KindSweep:
				continue
			}
			op.Tenant, op.Name = name.Tenant(), name.Name()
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
