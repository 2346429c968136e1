package pipeline

import (
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/store"
)

// TestLatencyEstimator checks that large batches and temporary slowness do not change the estimate.
func TestLatencyEstimator(t *testing.T) {
	var estimator latencyEstimator
	lowAfter := func(n int, duration time.Duration, ops int) bool {
		for range n {
			estimator.observe(duration, ops, time.Millisecond)
		}
		return estimator.low.Load()
	}
	if estimator.low.Load() {
		t.Error("initially: got low latency, want high")
	}
	if lowAfter(highLatencyStreak, 5*time.Millisecond, 10_000) {
		t.Error("after slow, large batches: got low latency, want high")
	}
	if !lowAfter(1, 400*time.Microsecond, 1) {
		t.Error("after a 0.4 ms commit: got high latency, want low")
	}
	if !lowAfter(highLatencyStreak-1, 50*time.Millisecond, 1) || !lowAfter(highLatencyStreak, 5*time.Millisecond, 10_000) {
		t.Error("after temporary slowness and large batches: got high latency, want low")
	}
	if lowAfter(highLatencyStreak, 3*time.Millisecond, 1) {
		t.Error("after many 3 ms commits: got low latency, want high")
	}
}

// TestDrainSkipsBatchBeingApplied checks that a failing or closing store does not complete a batch
// while the applier is using it.
func TestDrainSkipsBatchBeingApplied(t *testing.T) {
	var o outbox
	now := time.Now()
	first, second := &proposal{batch: new(store.Batch)}, &proposal{batch: new(store.Batch)}
	for _, prop := range []*proposal{first, second} {
		o.assignSequence(prop)
		o.add(prop, now)
	}
	if o.beginApply(2) != second || o.beginApply(3) != nil {
		t.Fatal("beginApply returned the wrong proposal")
	}
	if got := o.drain(); len(got) != 1 || got[0] != first {
		t.Fatalf("drain: got %d proposals, want only the first", len(got))
	}
	o.cancelApply()
	if got := o.drain(); len(got) != 1 || got[0] != second || o.inFlight() != 0 {
		t.Fatalf("drain: got %d proposals, want only the second", len(got))
	}
}

// TestOutboxCapacity checks that capacity is measured from the oldest batch in flight, even if later
// batches have completed. That order is possible after a snapshot, and further batches would evict the
// oldest batch's cached results.
func TestOutboxCapacity(t *testing.T) {
	var o outbox
	var proposals []*proposal
	for o.freeSlots() > 0 {
		prop := &proposal{batch: new(store.Batch)}
		o.assignSequence(prop)
		o.add(prop, time.Now())
		proposals = append(proposals, prop)
	}
	for _, prop := range proposals[1:] {
		o.finishApply(prop, time.Now(), 0)
	}
	if len(proposals) != store.MaxCachedResults || o.freeSlots() > 0 {
		t.Errorf("got capacity %d, then %d with only the oldest in flight; want %d, then 0",
			len(proposals), o.freeSlots(), store.MaxCachedResults)
	}
	o.finishApply(proposals[0], time.Now(), 0)
	if o.freeSlots() != store.MaxCachedResults {
		t.Errorf("empty outbox: got capacity %d, want %d", o.freeSlots(), store.MaxCachedResults)
	}
}

// TestResendBackoff checks that the resend delay doubles up to its maximum, and starts over for the
// next batch.
func TestResendBackoff(t *testing.T) {
	var o outbox
	now := time.Now()
	for lowLatency, delaysMs := range map[bool][]int{
		false: {500, 1000, 2000, 4000, 4000},
		true:  {100, 200, 400, 800, 1600, 3200, 4000, 4000},
	} {
		o.latency.low.Store(lowLatency)
		prop := &proposal{batch: new(store.Batch)}
		o.add(prop, now)
		for i, ms := range delaysMs {
			now = now.Add(time.Duration(ms) * time.Millisecond)
			if o.takeResends(now.Add(-1)) != nil || o.takeResends(now) == nil {
				t.Fatalf("low latency %v: resend %d was not due after exactly %d ms", lowLatency, i+1, ms)
			}
		}
		o.finishApply(prop, now, 0)
	}
}
