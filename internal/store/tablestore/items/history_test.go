package items

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/testutil/history"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

// TestLinearizable: for each item one order explains what the clients of three nodes are
// told, while buckets fill up, calls of the table fail in all ways, and clients give up
// and repeat under the same request id what is unknown.
func TestLinearizable(t *testing.T) {
	rounds := 30
	if testing.Short() {
		rounds = 5
	}
	var r history.Recorder
	for round := range rounds {
		synctest.Test(t, func(t *testing.T) {
			db := memtable.New()
			var nodes []*Sets
			for i := range uint64(3) {
				nodes = append(nodes, New(&backwards{Table: faulty(db, uint64(round)*3+i)}, Config{BucketItems: 3}))
			}
			var clients sync.WaitGroup
			for client := range 6 {
				rng := rand.New(rand.NewPCG(uint64(round), uint64(client)))
				ids := quipu.NewIDSource(nil)
				clients.Go(func() {
					for range 40 {
						act(&r, nodes, rng, ids, round, client)
					}
				})
			}
			clients.Wait()
		})
	}
	applied, notApplied, unknown := r.Counts()
	t.Logf("%d applied, %d not applied, %d unknown", applied, notApplied, unknown)
	if err := r.Check(time.Minute); err != nil {
		t.Fatal(err)
	}
}

// act does one operation on an item of one set. It is recorded as one on a set of that
// item alone, since the counts of a set that others change are of no certain moment.
func act(r *history.Recorder, nodes []*Sets, rng *rand.Rand, ids *quipu.IDSource, round, client int) {
	op := Op{Name: registry.NewName("t", fmt.Sprint("s", round)), Kind: []quipu.Kind{add, add, remove, has}[rng.IntN(4)], Item: fmt.Sprint("i", rng.IntN(12))}
	if op.Kind != has && rng.IntN(3) > 0 {
		op.ID = ids.Next()
	}
	call := r.Invoke(client, quipu.Op{Kind: op.Kind, Tenant: "t", Name: op.Name.Name() + op.Item, Item: "it"})
	unknown := false
	for attempt := 0; ; attempt++ {
		ctx, cancel := context.WithTimeout(context.Background(), time.Duration(1+rng.IntN(20))*time.Millisecond)
		a := nodes[rng.IntN(len(nodes))].Do(ctx, []Op{op})[0]
		cancel()
		unknown = unknown || a.Code == quipu.CodeUnknown
		if unknown && a.Code.Retryable() && !op.ID.IsZero() && attempt < 20 {
			continue
		}
		result := quipu.Result{Code: a.Code, Changed: a.Changed}
		if unknown && a.Code.Retryable() {
			result.Code = quipu.CodeUnknown
		}
		if op.Kind == add || op.Kind == has && a.Changed {
			result.Value = 1
		}
		call.Return(result)
		return
	}
}
