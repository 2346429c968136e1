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

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/pool"
)

// TestManyBytes: more than raft may hand out to be applied at once goes
// through, in many entries.
func TestManyBytes(t *testing.T) {
	cfg := testConfig(vfs.NewMem())
	cfg.SegmentBytes, cfg.LogBytes, cfg.HandoverOps, cfg.CacheBytes = 1<<20, 8<<20, 1<<20, 256<<20
	s := open(t, cfg)
	p := newPool(t, s)
	var ops []quipu.Op
	for i := range 2000 {
		ops = append(ops, add(fmt.Sprintf("%0100d", i), 1, quipu.RequestID{}))
	}
	for i := range int64(3 * maxApplyBytes / 200_000) {
		if r := do(t, p, ops...); r[0].Value != i+1 {
			t.Fatalf("round %d: %+v", i, r[0])
		}
	}
	p.Close()
	s.Close()
}

// TestLoad: many callers on the machine's own disk, in batches small and large,
// some of which the log's own goroutine writes; the sum is exact.
func TestLoad(t *testing.T) {
	cfg := Config{Dir: t.TempDir(), NodeName: "n", SegmentBytes: 1 << 20, LogBytes: 4 << 20, HandoverOps: 100, FreeSpaceFloorBytes: 1}
	s := open(t, cfg)
	p := newPool(t, s)
	const callers, rounds, each, names = 50, 200, 16, 30_000
	var wg sync.WaitGroup
	for c := range callers {
		rng := rand.New(rand.NewPCG(1, uint64(c)))
		wg.Go(func() {
			ended := make(chan struct{}, 1)
			sub := &pool.Submission{Done: func(*pool.Submission) { ended <- struct{}{} }}
			for range rounds {
				sub.Ops = sub.Ops[:0]
				for range each {
					sub.Ops = append(sub.Ops, add(fmt.Sprint("c", rng.IntN(names)), 1, quipu.RequestID{}))
				}
				p.Submit(sub)
				<-ended
				for i := range sub.Results {
					if sub.Results[i].Code != quipu.CodeOK {
						t.Errorf("an add answered %v", sub.Results[i].Code)
						return
					}
				}
			}
		})
	}
	wg.Wait()
	total := int64(0)
	for i := range names {
		results := make([]quipu.Result, 1)
		ops := []quipu.Op{{Kind: quipu.KindGet, Tenant: quipu.DefaultTenant, Name: fmt.Sprint("c", i)}}
		if err := p.Read(context.Background(), ops, results); err != nil {
			t.Fatal(err)
		}
		total += results[0].Value
	}
	if total != callers*rounds*each {
		t.Fatalf("the counters sum to %d, want %d", total, callers*rounds*each)
	}
	p.Close()
	s.Close()
}

// TestManyChanges: where more changes than checkpoints keep up with, callers wait, and
// none is refused.
func TestManyChanges(t *testing.T) {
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
			ops := make([]quipu.Op, 1000) // of which each changes more than that
			for i := range ops {
				ops[i] = add(fmt.Sprint(c, "/", i), 1, quipu.RequestID{})
			}
			for round := range int64(20) {
				for i, r := range do(t, p, ops...) {
					if r.Code != quipu.CodeOK || r.Value != round+1 {
						t.Errorf("%s answered %+v in round %d", ops[i].Name, r, round)
						return
					}
				}
			}
		})
	}
	wg.Wait()
	if n := s.Stats().Ledger.Checkpoints; n < 10 {
		t.Errorf("%d checkpoints were written: this test shows nothing", n)
	}
	p.Close()
	s.Close()
}

// TestFailedCheckpoint: one that fails is tried again, though nothing is written any more.
// Until then there is a bound to what may change, and to the log that a restart would replay,
// and the rest is refused.
func TestFailedCheckpoint(t *testing.T) {
	for what, c := range map[string]struct {
		checkpointBytes, logBytes int64
		name                      func(i int) string
	}{
		"many names": {64 << 10, 1 << 30, func(i int) string { return fmt.Sprint(i) }},
		"much log":   {1 << 30, 64 << 10, func(int) string { return "x" }},
	} {
		t.Run(what, func(t *testing.T) {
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
			for i, refused := 0, false; ; i++ {
				r := do(t, p, add(c.name(i), 1, quipu.RequestID{}))[0]
				if r.Code == quipu.CodeBusy && !refused {
					refused = true
					broken.Store(false)
					continue
				}
				if r.Code == quipu.CodeOK && refused {
					break
				}
				if r.Code != quipu.CodeOK && r.Code != quipu.CodeBusy || i > 10_000 && !refused {
					t.Fatalf("add %d answered %v", i, r.Code)
				}
				if refused {
					time.Sleep(time.Millisecond)
				}
			}
			p.Close()
			s.Close()
		})
	}
}
