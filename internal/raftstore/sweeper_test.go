package raftstore

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/raftstore/replica/replicatest"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

// freeSpaceFS reports a configurable amount of free space and counts the queries. The log queries it
// whenever it needs a new segment.
type freeSpaceFS struct {
	vfs.FS
	free, queries *atomic.Uint64
}

func (m freeSpaceFS) GetDiskUsage(string) (vfs.DiskUsage, error) {
	m.queries.Add(1)
	return vfs.DiskUsage{AvailBytes: m.free.Load()}, nil
}

// TestRejectedSweepBacksOff checks that the sweeper waits before retrying when the log has no space
// for its batch.
func TestRejectedSweepBacksOff(t *testing.T) {
	var free, queries atomic.Uint64
	var elapsed atomic.Int64
	free.Store(1 << 30)
	cfg := testConfig(freeSpaceFS{vfs.NewMem(), &free, &queries})
	cfg.Background, cfg.Deterministic = replicatest.NoopRunner{}, true
	start := time.Now()
	cfg.Now = func() time.Time { return start.Add(time.Duration(elapsed.Load())) }
	s := open(t, cfg)
	defer s.Close()
	p := newPool(t, s)
	defer p.Close()
	expires := add("expires", 1, store.RequestID{})
	expires.Options = &store.Options{Expiry: store.Expiry{Mode: store.ExpirySet, Ms: time.Minute.Milliseconds()}}
	do(t, p, expires)
	free.Store(uint64(cfg.MinFreeSpaceBytes)) // enough to admit writes, but not for another segment
	// Fill the active segment.
	for do(t, p, add("c", 1, store.RequestID{}))[0].Code == quipu.CodeOK {
	}
	elapsed.Store(int64(time.Hour))

	// The pool's goroutine may still be driving the pipeline. It then processes the sweep after step has returned.
	step := func() time.Duration {
		queries.Store(0)
		delay := s.sweeper.step()
		poll.Until(t, "the sweep to complete", func() bool { return !s.sweeper.inFlight.Load() })
		return delay
	}
	step()
	if queries.Load() == 0 {
		t.Fatal("test setup: no sweep was attempted")
	}
	if delay := step(); delay < minSweepDelay || queries.Load() > 0 { // the step triggered by the rejection
		t.Errorf("got %d immediate attempts and delay %v, want none and at least %v", queries.Load(), delay, minSweepDelay)
	}
	step()
	if queries.Load() == 0 {
		t.Error("the sweep was not retried after the delay")
	}
}
