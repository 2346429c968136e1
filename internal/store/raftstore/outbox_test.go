package raftstore

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/ledger"
	"github.com/quipudb/quipu/internal/store"
)

// TestDistance: a busy machine and large batches don't make a cluster distant, nor
// near; the way does.
func TestDistance(t *testing.T) {
	var d distance
	after := func(n int, took time.Duration, ops int) bool {
		for range n {
			d.took(took, ops, time.Millisecond)
		}
		return d.near.Load()
	}
	if d.near.Load() {
		t.Error("near before anything was measured")
	}
	if after(distantAfter, 5*time.Millisecond, 10_000) {
		t.Error("near for the size of its batches")
	}
	if !after(1, 400*time.Microsecond, 1) {
		t.Error("distant at 0.4 ms")
	}
	if !after(distantAfter-1, 50*time.Millisecond, 1) || !after(distantAfter, 5*time.Millisecond, 10_000) {
		t.Error("distant because the machine is busy")
	}
	if after(distantAfter, 3*time.Millisecond, 1) {
		t.Error("near at 3 ms")
	}
}

// TestDrainLeavesWhatIsApplied: a store that fails or closes does not end a batch under
// the hands of who applies it.
func TestDrainLeavesWhatIsApplied(t *testing.T) {
	var o outbox
	now := time.Now()
	first, second := &job{batch: new(store.Batch)}, &job{batch: new(store.Batch)}
	for _, j := range []*job{first, second} {
		o.next(j)
		o.add(j, now)
	}
	if o.begin(2) != second || o.begin(3) != nil {
		t.Fatal("another batch is to be applied")
	}
	if got := o.drain(); len(got) != 1 || got[0] != first {
		t.Fatalf("%d batches are ended, want the first", len(got))
	}
	o.leave()
	if got := o.drain(); len(got) != 1 || got[0] != second || o.underWay() != 0 {
		t.Fatalf("%d batches are ended, want the second", len(got))
	}
}

// TestSentAgainWhileNumbered: whoever sends again what is under way, as after each change of
// the leader, sends nothing of a batch that is still being encoded.
func TestSentAgainWhileNumbered(t *testing.T) {
	var look atomic.Pointer[func()]
	cfg := testConfig(vfs.NewMem())
	cfg.Now = func() time.Time { // is asked at all steps of a batch
		if f := look.Load(); f != nil {
			(*f)()
		}
		return time.Now()
	}
	s := open(t, cfg)
	defer s.Close()
	p := newPool(t, s)
	defer p.Close()
	do(t, p, add("first", 1, quipu.RequestID{})) // leaves its bytes to the next
	want, sent := s.pipeline.proposer.outbox.number+1, 0
	resend := func() {
		for _, entry := range s.pipeline.proposer.outbox.again(time.Now().Add(time.Hour)) {
			sent++
			if _, number, _, ok := ledger.PeekBatch(entry); !ok || number != want {
				t.Errorf("in place of batch %d one with number %d is sent (%v)", want, number, ok)
			}
		}
	}
	look.Store(&resend)
	do(t, p, add("second", 1, quipu.RequestID{}))
	look.Store(nil)
	if sent == 0 {
		t.Error("nothing was sent again: this test shows nothing")
	}
}

// TestRoomBehindTheOldest: the results of a batch are kept until so many later ones were
// applied. So no more get a number while it is under way, though others have ended: behind a
// snapshot that holds them all, any of their entries may be lost.
func TestRoomBehindTheOldest(t *testing.T) {
	var o outbox
	var jobs []*job
	for o.room() > 0 {
		j := &job{batch: new(store.Batch)}
		o.next(j)
		o.add(j, time.Now())
		jobs = append(jobs, j)
	}
	for _, j := range jobs[1:] {
		o.end(j, time.Now(), 0)
	}
	if len(jobs) != store.KeptResults || o.room() > 0 {
		t.Errorf("room for %d, then for %d beside the first of them", len(jobs), o.room())
	}
	if o.end(jobs[0], time.Now(), 0); o.room() != store.KeptResults {
		t.Errorf("room for %d where none is under way", o.room())
	}
}
