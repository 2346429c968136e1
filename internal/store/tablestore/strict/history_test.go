package strict

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/testutil/history"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

// TestLinearizable: one order explains what the clients of three nodes are told, while
// calls of the table take their time, are refused, lose their answers and come late.
// Clients give up now and then, and repeat under the same request id what is unknown.
func TestLinearizable(t *testing.T) {
	rounds := 40
	if testing.Short() {
		rounds = 8
	}
	var r history.Recorder
	sums := make(map[string]int64)
	for round := range rounds {
		synctest.Test(t, func(t *testing.T) {
			db := memtable.New()
			var nodes []*Counters
			for range 3 {
				table := db.Share()
				var mu sync.Mutex
				rng := rand.New(rand.NewPCG(uint64(round), uint64(len(nodes))))
				table.Fail(func(memtable.Call) memtable.Fault {
					mu.Lock()
					n, wait := rng.IntN(40), time.Duration(rng.IntN(3000))*time.Microsecond
					mu.Unlock()
					time.Sleep(wait)
					return memtable.Fault(max(0, n-35)) // each sort once in 40
				})
				nodes = append(nodes, New(table, Config{}))
			}
			var clients sync.WaitGroup
			for client := range 6 {
				rng := rand.New(rand.NewPCG(uint64(round), uint64(100+client)))
				ids := quipu.NewIDSource(nil)
				clients.Go(func() {
					for range 25 {
						act(&r, nodes, rng, ids, round, client)
					}
				})
			}
			clients.Wait()
			sum := fmt.Sprint("sum", round)
			sums[sum] = do(context.Background(), nodes[0], quipu.Op{Kind: quipu.KindGet, Tenant: "t", Name: sum}).Value
		})
	}
	applied, notApplied, unknown := r.Counts()
	t.Logf("%d applied, %d not applied, %d unknown", applied, notApplied, unknown)
	if err := r.Check(time.Minute); err != nil {
		t.Fatal(err)
	}
	for name, value := range sums {
		if err := r.CheckSum(name, value); err != nil {
			t.Error(err)
		}
	}
}

func do(ctx context.Context, c *Counters, op quipu.Op) quipu.Result {
	var b store.Batch
	b.Add(&op, 0, true)
	c.Do(ctx, registry.NameOf(&op), &b)
	return b.Results[0].Result
}

// act does one operation through some node and records it.
func act(r *history.Recorder, nodes []*Counters, rng *rand.Rand, ids *quipu.IDSource, round, client int) {
	op := quipu.Op{Kind: quipu.KindAdd, Tenant: "t", Name: fmt.Sprint("sum", round), Value: int64(1 + rng.IntN(3))}
	if n := rng.IntN(20); n > 5 {
		op.Name, op.Value = fmt.Sprint("c", rng.IntN(2), " ", round), 1
		switch {
		case n < 9:
			op.Options = &quipu.Options{HasUpper: true, Upper: 3}
		case n < 11:
			op.Kind, op.Value = quipu.KindSet, int64(rng.IntN(3))
		case n == 11:
			op.Kind, op.Value = quipu.KindReset, 0
		case n == 12:
			op.Kind, op.Value = quipu.KindDelete, 0
		case n < 17:
			op.Kind, op.Value = quipu.KindGet, 0
		}
	}
	keyed := !op.Kind.IsRead() && rng.IntN(2) == 0
	if keyed {
		if op.Options == nil {
			op.Options = &quipu.Options{}
		}
		op.Options.ID = ids.Next()
	}
	call := r.Invoke(client, op)
	unknown := false
	for attempt := 0; ; attempt++ {
		ctx, cancel := context.WithTimeout(context.Background(), time.Duration(1+rng.IntN(15))*time.Millisecond)
		node := nodes[rng.IntN(len(nodes))]
		var result quipu.Result
		if op.Kind.IsRead() && rng.IntN(2) == 0 {
			results := make([]quipu.Result, 1)
			if err := node.Read(ctx, []quipu.Op{op}, results); err != nil {
				results[0].Code = quipu.CodeDeadline
			}
			result = results[0]
		} else {
			result = do(ctx, node, op)
		}
		cancel()
		if unknown = unknown || result.Code == quipu.CodeUnknown; unknown && result.Code.Retryable() {
			if keyed && attempt < 20 {
				continue
			}
			result.Code = quipu.CodeUnknown // that the last attempt was not applied says nothing of the first
		}
		call.Return(result)
		return
	}
}
