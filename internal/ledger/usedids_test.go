package ledger

import (
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/ledger/pebblekv"
	"github.com/quipudb/quipu/internal/store"
)

// TestUsedIDsDuringApply checks that UsedIDs lists at least as many request IDs as existed before its
// first page, while log entries are applied and checkpoints run concurrently.
func TestUsedIDsDuringApply(t *testing.T) {
	tl := newTestLedger(t, pebblekv.Options{})
	rng := rand.New(rand.NewPCG(1, 2))
	var applied atomic.Int64
	var wg sync.WaitGroup
	var done atomic.Bool
	wg.Go(func() {
		for !done.Load() {
			wantMin, found := applied.Load(), int64(0)
			for cursor := ""; ; {
				page, err := tl.UsedIDs(t.Context(), cursor, 100)
				if err != nil {
					t.Error(err)
					return
				}
				found += int64(len(page.IDs))
				if cursor = page.Next; cursor == "" {
					break
				}
			}
			if found < wantMin {
				t.Errorf("got %d IDs, want at least %d", found, wantMin)
				return
			}
		}
	})
	for i := range 3000 {
		tl.exec(addWithUUID(rng, "n", testStartTime))
		applied.Add(1)
		if i%500 == 499 {
			if _, _, err := tl.Checkpoint(t.Context()); err != nil {
				t.Error(err)
			}
		}
	}
	done.Store(true)
	wg.Wait()
}

// TestUsedIDsOfDropAll checks that the tenant "", which holds the request IDs of dropAll, does not end the search
// for the names of the other tenants.
func TestUsedIDsOfDropAll(t *testing.T) {
	tl := newTestLedger(t, pebblekv.Options{})
	withID := store.Options{ID: store.RequestID{Key: "key"}}
	dropAll := store.Op{Kind: store.KindDropAll, Options: &withID}
	tl.exec(dropAll, op(store.KindAdd, "x", 1, withID))
	tl.checkpointAndReopen()
	tl.load(dropAll)
	page, err := tl.UsedIDs(t.Context(), "", 10)
	if err != nil || len(page.IDs) != 2 || page.IDs[1].Tenant != quipu.DefaultTenant {
		t.Errorf("got %+v (error %v), want two IDs, the second of tenant %q", page.IDs, err, quipu.DefaultTenant)
	}
}
