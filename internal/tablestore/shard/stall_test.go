package shard

import (
	"context"
	"os"
	"os/exec"
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/tablestore/table"
	"github.com/quipudb/quipu/internal/tablestore/table/tabletest"
)

// These tests check that a slow or stuck call of the database delays only the work that needs it.

// failLargeUploads fails the compactions of the names from fixture.fill, but not the flushes of a few names.
func failLargeUploads(_ context.Context, call tabletest.Call, execute func()) error {
	if call.Bytes > 16*fillerNames {
		return tabletest.ErrInjected
	}
	execute()
	return nil
}

func TestStuckCompactionsSpareOtherShards(t *testing.T) {
	run(t, func(f *fixture) {
		f.cfg.Resources = newResources(f.T, 64<<20)
		const slots = 2
		for range slots {
			other := &fixture{T: f.T, db: tabletest.NewMemory(table.Layout{Shards: 1}), cfg: f.cfg}
			o := other.acquire()
			other.fill(o)
			o.inject("PutBlob", failLargeUploads)
			other.replaceBlobs(o)
		}
		o := f.acquire()
		f.fill(o)
		f.replaceBlobs(o)
		if n := o.Stats().Storage.Compactions; n != 0 {
			f.Fatalf("got %d compactions while all slots are in use", n)
		}
		time.Sleep(2 * time.Minute)
		if o.Stats().Storage.Compactions == 0 {
			f.Error("the shard is still waiting for a slot")
		}
	})
}

func TestTakeoverNeedsNoCompaction(t *testing.T) {
	run(t, func(f *fixture) {
		f.cfg.Resources = newResources(f.T, 64<<20)
		old := f.acquire()
		f.fill(old)
		old.inject("PutBlob", failLargeUploads)
		value := int64(1)
		for ; ; value++ { // until flushes wait for the compaction, and the ring is full
			ctx, cancel := context.WithTimeout(f.Context(), time.Second)
			_, _, err := old.Apply(ctx, f.entry(add("c", 1)))
			cancel()
			if err != nil {
				break
			}
			if done := start(func() error { return old.storage.Flush(old.ctx) }); value > 2*table.RingSlots {
				f.Fatalf("writes never wait; the last flush returned %v", <-done)
			}
		}
		old.Close()

		o := new(owner)
		o.inject("PutBlob", failLargeUploads)
		ctx, cancel := context.WithTimeout(f.Context(), time.Minute)
		defer cancel()
		var err error
		o.Shard, err = Acquire(ctx, f.config(o), old.Epoch())
		f.expectError(err, nil)
		defer o.Close()
		f.expectValue(o, "c", value)
	})
}

// abandonScans starts n scans of the names from fixture.fill, and cancels them while they read the
// database. Their reads continue until finish is called. o must be a new owner.
func (f *fixture) abandonScans(o *owner, n int) (finish func()) {
	var started atomic.Bool
	finished := make(chan struct{})
	o.inject("ReadBlob", func(_ context.Context, _ tabletest.Call, execute func()) error {
		if !started.Load() {
			<-finished
		}
		execute()
		return nil
	})
	ctx, cancel := context.WithCancel(f.Context())
	for range n {
		start(func() error {
			_, err := o.List(ctx, store.ListRequest{Tenant: "t", After: "f8", Limit: 1000})
			return err
		})
	}
	cancel()
	synctest.Wait()
	started.Store(true)
	return func() { close(finished) }
}

func TestAbandonedScansSpareWrites(t *testing.T) {
	run(t, func(f *fixture) {
		f.fill(f.acquire())
		o := f.acquire()
		f.expectValue(o, "b", 0) // caches the tenant, and the block of "c"
		defer f.abandonScans(o, 200)()
		f.write(o, add("c", 1))
		f.expectValue(o, "c", 2)
	})
}

// This test measures the heap, so it runs in a subprocess, where no memory of earlier tests can be freed meanwhile.
func TestAbandonedScanKeepsNoFlushedRecords(t *testing.T) {
	if os.Getenv("QUIPU_TEST_OWN_HEAP") == "" {
		cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$", "-test.timeout=5m")
		cmd.Env = append(os.Environ(), "QUIPU_TEST_OWN_HEAP=1")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("%v\n%s", err, out)
		}
		return
	}
	liveHeap := func() int64 {
		synctest.Wait()
		runtime.GC()
		runtime.GC() // empties the sync.Pools
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	run(t, func(f *fixture) {
		f.cfg.CacheBytes = 64 << 20
		f.fill(f.acquire())
		o := f.acquire()
		f.expectValue(o, "b", 0)
		finish := f.abandonScans(o, 1)
		ops := make([]store.Op, fillerNames)
		for i := range ops {
			ops[i] = add("a"+fillerName(i), 1)
		}
		for range 60 { // about 20 MiB of overlay
			f.write(o, ops...)
			f.flush(o)
		}
		before := liveHeap()
		finish()
		if kept := before - liveHeap(); kept > 8<<20 {
			f.Errorf("the scan kept %d bytes in memory", kept)
		}
	})
}
