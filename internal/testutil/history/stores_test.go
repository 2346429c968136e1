package history_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/raftstore"
	"github.com/quipudb/quipu/internal/raftstore/wal"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/history"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

// TestStoresAreLinearizable checks that concurrent clients of a pool see a linearizable history with
// the in-memory store and the Raft store. The in-memory store also loses results and rejects batches.
func TestStoresAreLinearizable(t *testing.T) {
	t.Run("memory", func(t *testing.T) {
		var mu sync.Mutex
		rng := rand.New(rand.NewPCG(1, 2))
		checkLinearizable(t, memstore.New(memstore.Config{Fault: func(*store.Batch) memstore.Fault {
			mu.Lock()
			defer mu.Unlock()
			switch rng.IntN(40) {
			case 0:
				return memstore.LoseResult
			case 1:
				return memstore.FailBefore
			}
			return memstore.NoFault
		}}))
	})
	t.Run("raft", func(t *testing.T) {
		s, err := raftstore.Open(raftstore.Config{
			Dir: "data", NodeName: "n", FS: wal.VFS(vfs.NewMem()), SegmentBytes: 64 << 10,
			LogBytes: 32 << 10, CacheBytes: 1 << 20, BackgroundBatchOps: 3, MinFreeSpaceBytes: 1,
		})
		if err != nil {
			t.Fatal(err)
		}
		checkLinearizable(t, s)
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	})
}

// checkLinearizable runs concurrent clients against s and checks their history. Each round uses new
// names, so that unknown outcomes do not accumulate and slow down the search.
func checkLinearizable(t *testing.T, s store.Store) {
	p, err := pool.New(pool.Config{Store: s})
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	rounds := 40
	if testing.Short() {
		rounds = 8
	}
	var r history.Recorder
	for round := range rounds {
		var wg sync.WaitGroup
		for client := range 6 {
			rng := rand.New(rand.NewPCG(uint64(round), uint64(client)))
			wg.Go(func() {
				for range 40 {
					runRandomOp(p, &r, rng, round, client)
				}
			})
		}
		wg.Wait()
	}
	applied, notApplied, unknown := r.Counts()
	t.Logf("%d applied, %d not applied, %d unknown", applied, notApplied, unknown)
	if err := r.Check(30 * time.Second); err != nil {
		t.Fatal(err)
	}
	for round := range rounds {
		results := make([]store.Result, 1)
		name := fmt.Sprint("sum", round)
		ops := []store.Op{{Kind: store.OpGet, Tenant: quipu.DefaultTenant, Name: name}}
		if err := p.Read(context.Background(), ops, results); err != nil {
			t.Fatal(err)
		}
		if err := r.CheckSum(name, results[0].Value.Floor()); err != nil {
			t.Error(err)
		}
	}
}

// runRandomOp executes and records one random operation.
func runRandomOp(p *pool.Pool, r *history.Recorder, rng *rand.Rand, round, client int) {
	op := store.Op{
		Tenant: quipu.DefaultTenant, Name: fmt.Sprint("sum", round), Kind: store.OpAdd,
		Value: quipu.Int(int64(1 + rng.IntN(3))),
	}
	switch n := rng.IntN(20); {
	case n < 4: // keep the add
	case n < 6:
		op.Kind, op.Value = store.OpGet, quipu.Int(0)
	default:
		// CheckSum requires that only adds change the "sum" counter, so use other names.
		op.Name, op.Value = fmt.Sprint("c", rng.IntN(2), " ", round), quipu.Int(1)
		switch n {
		case 6, 7, 8: // keep the add
		case 9:
			op.Options = &store.Options{Upper: new(quipu.Int(3))}
		case 10:
			op.Kind, op.Value = store.OpSet, quipu.Int(int64(rng.IntN(3)))
		case 11:
			op.Kind, op.Value = store.OpReset, quipu.Int(0)
		case 12:
			op.Kind, op.Value = store.OpDelete, quipu.Int(0)
		case 13, 14, 15:
			op.Kind, op.Value = store.OpGet, quipu.Int(0)
		default:
			op.Name, op.Value, op.Member = fmt.Sprint("s", round), quipu.Int(0), fmt.Sprint("i", rng.IntN(3))
			op.Kind = []store.Kind{store.OpAddItem, store.OpRemoveItem, store.OpHasItem, store.OpCount}[n-16]
			if op.Kind == store.OpCount {
				op.Member = ""
			}
		}
	}
	results := make([]store.Result, 1)
	call := r.Invoke(client, op)
	if op.Kind.IsRead() && rng.IntN(2) == 0 {
		if err := p.Read(context.Background(), []store.Op{op}, results); err != nil {
			panic(err) // no faults are injected into reads
		}
	} else {
		p.Do(context.Background(), []store.Op{op}, nil, results)
	}
	call.Return(results[0])
}
