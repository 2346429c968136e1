package raftstore

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

// TestLargeLogVolume checks that the store keeps applying entries after their total size exceeds
// Config.maxApplyBytes several times over.
func TestLargeLogVolume(t *testing.T) {
	cfg := testConfig(vfs.NewMem())
	cfg.SegmentBytes = 1 << 20
	cfg.LogBytes = 8 << 20
	cfg.BackgroundBatchOps = 1 << 20
	cfg.CacheBytes = 256 << 20
	s := open(t, cfg)
	p := newPool(t, s)
	const opsPerBatch, nameBytes = 2000, 100
	var ops []store.Op
	for i := range opsPerBatch {
		ops = append(ops, add(fmt.Sprintf("%0*d", nameBytes, i), 1, store.RequestID{}))
	}
	for i := range s.cfg.ApplyQueueBytes * 3 / 4 / (opsPerBatch * nameBytes) {
		if r := do(t, p, ops...); r[0].Value != quipu.Int(i+1) {
			t.Fatalf("add: got %+v, want value %d", r[0], i+1)
		}
	}
	p.Close()
	s.Close()
}

// TestConcurrentWriters checks that totals are exact with many concurrent callers on a real disk, with
// batches both below and above BackgroundBatchOps.
func TestConcurrentWriters(t *testing.T) {
	cfg := Config{
		Dir: t.TempDir(), NodeName: "n", SegmentBytes: 1 << 20, LogBytes: 4 << 20,
		BackgroundBatchOps: 100, MinFreeSpaceBytes: 1,
	}
	s := open(t, cfg)
	p := newPool(t, s)
	const callers, rounds, opsPerRound, names = 50, 200, 16, 30_000
	var wg sync.WaitGroup
	for c := range callers {
		rng := rand.New(rand.NewPCG(1, uint64(c)))
		wg.Go(func() {
			done := make(chan struct{}, 1)
			sub := &pool.Submission{Done: func(*pool.Submission) { done <- struct{}{} }}
			for range rounds {
				sub.Ops = sub.Ops[:0]
				for range opsPerRound {
					sub.Ops = append(sub.Ops, add(fmt.Sprint("c", rng.IntN(names)), 1, store.RequestID{}))
				}
				p.Submit(sub)
				<-done
				for i := range sub.Results {
					if sub.Results[i].Code != quipu.CodeOK {
						t.Errorf("add: got %v, want OK", sub.Results[i].Code)
						return
					}
				}
			}
		})
	}
	wg.Wait()
	total := int64(0)
	for i := range names {
		results := make([]store.Result, 1)
		ops := []store.Op{{Kind: store.OpGet, Tenant: quipu.DefaultTenant, Name: fmt.Sprint("c", i)}}
		if err := p.Read(context.Background(), ops, results); err != nil {
			t.Fatal(err)
		}
		total += results[0].Value.Floor()
	}
	if total != callers*rounds*opsPerRound {
		t.Fatalf("got total %d, want %d", total, callers*rounds*opsPerRound)
	}
	p.Close()
	s.Close()
}

// TestCheckpointBackpressure checks that writes wait, rather than fail, when checkpoints cannot keep
// up.
func TestCheckpointBackpressure(t *testing.T) {
	cfg := testConfig(vfs.NewMem())
	cfg.CheckpointBytes = 64 << 10
	s := open(t, cfg)
	p, err := pool.New(pool.Config{Store: s, Deadline: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	var wg sync.WaitGroup
	for c := range 4 {
		wg.Go(func() {
			ops := make([]store.Op, 1000) // each batch changes more than CheckpointBytes
			for i := range ops {
				ops[i] = add(fmt.Sprint(c, "/", i), 1, store.RequestID{})
			}
			for round := range int64(20) {
				for i, r := range do(t, p, ops...) {
					if r.Code != quipu.CodeOK || r.Value != quipu.Int(round+1) {
						t.Errorf("add to %s: got %+v, want value %d", ops[i].Name, r, round+1)
						return
					}
				}
			}
		})
	}
	wg.Wait()
	if n := s.Stats().Ledger.Checkpoints; n < 10 {
		t.Errorf("test setup: got %d checkpoints, want at least 10", n)
	}
	p.Close()
	s.Close()
}

// TestFailedCheckpoint checks that while checkpoints fail, writes are rejected once the unsaved
// changes or the log reach their limit. It also checks that the checkpoint is retried although no
// write is accepted.
func TestFailedCheckpoint(t *testing.T) {
	for name, c := range map[string]struct {
		checkpointBytes, logBytes int64
		name                      func(i int) string
	}{
		"unsaved changes": {64 << 10, 1 << 30, func(i int) string { return fmt.Sprint(i) }},
		"log backlog":     {1 << 30, 64 << 10, func(int) string { return "x" }},
	} {
		t.Run(name, func(t *testing.T) {
			var broken atomic.Bool
			cfg := testConfig(errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
				if broken.Load() && op.Kind == errorfs.OpCreate && strings.Contains(op.Path, "checkpoint-") {
					return syscall.EIO
				}
				return nil
			})))
			cfg.CheckpointBytes, cfg.LogBytes = c.checkpointBytes, c.logBytes
			s := open(t, cfg)
			p := newPool(t, s)
			broken.Store(true)
			adds := 0
			tryAdd := func() bool {
				code := do(t, p, add(c.name(adds), 1, store.RequestID{}))[0].Code
				if code != quipu.CodeOK && code != quipu.CodeBusy {
					t.Fatalf("add %d: got %v, want OK or busy", adds, code)
				}
				adds++
				return code == quipu.CodeOK
			}
			for tryAdd() {
				if adds > 10_000 {
					t.Fatalf("%d adds succeeded without a checkpoint, want a rejection", adds)
				}
			}
			broken.Store(false)
			poll.Until(t, "writes to be accepted again", tryAdd)
			p.Close()
			s.Close()
		})
	}
}
