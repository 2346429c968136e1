package storetest

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// testSequenceNumbers checks that an incarnation's batches are applied once and in order.
func testSequenceNumbers(h *harness) {
	begin := func(node string, incarnation byte) {
		h.Helper()
		id := [16]byte{'n', incarnation}
		if err := h.subject.Begin(node, id); err != nil {
			h.Fatal(err)
		}
		h.model.Begin(h.clock.ms.Load(), node, id)
	}
	// apply returns all record results. Index 0 is the probe (see harness).
	apply := func(incarnation byte, seq uint64, want store.ApplyStatus, ops ...store.Op) []store.RecordResult {
		h.Helper()
		id := [16]byte{'n', incarnation}
		storeBatch, modelBatch := newBatch(ops...), newBatch(ops...)
		status, err := h.subject.Apply(id, seq, storeBatch)
		if err != nil {
			h.Fatal(err)
		}
		if modelStatus := h.model.Apply(h.clock.ms.Load(), id, seq, modelBatch); status != want || modelStatus != want {
			h.Fatalf("batch %d: got %v from the store and %v from the model, want %v", seq, status, modelStatus, want)
		}
		if status == store.Applied || status == store.Duplicate && len(modelBatch.Results) > 0 {
			if !slices.EqualFunc(storeBatch.Results, modelBatch.Results, sameResult) {
				h.Fatalf("batch %d, %v:\n got %+v\nwant %+v", seq, status, storeBatch.Results, modelBatch.Results)
			}
		}
		return storeBatch.Results
	}
	checkValue := func(want int64) {
		h.Helper()
		if v := h.checkRead(get("c"))[0].Value.Floor(); v != want {
			h.Fatalf("got counter %d, want %d", v, want)
		}
	}
	begin("peer", 1)
	begin("other", 2)
	apply(1, 2, store.Gap, add("c", 100))
	checkValue(0)
	for n := uint64(1); n <= 6; n++ {
		first := slices.Clone(apply(1, n, store.Applied, add("c", 1), add("c", 2), addItem("s", fmt.Sprint(n))))
		retry := apply(1, n, store.Duplicate, add("c", 1), add("c", 2), addItem("s", fmt.Sprint(n)))
		if !slices.EqualFunc(first, retry, sameResult) {
			h.Fatalf("resent batch %d:\n got %+v\nwant %+v", n, retry, first)
		}
		checkValue(int64(3 * n))
		apply(1, n+2, store.Gap, add("c", 100))
		checkValue(int64(3 * n))
	}
	// Only the last four batches have cached results, but all six are recognized as duplicates, even
	// if their contents differ.
	for n := uint64(1); n <= 6; n++ {
		got := apply(1, n, store.Duplicate, add("c", 50))
		if n > 2 && (len(got) != 3 || got[1].Value.Floor() != int64(3*n)) {
			h.Fatalf("batch %d resent with different contents: got %+v, want the cached results", n, got)
		}
	}
	checkValue(18)
	apply(2, 1, store.Applied, add("c", 1))
	apply(9, 1, store.Fenced, add("c", 100)) // unknown incarnation
	// A new incarnation fences the node's previous incarnation.
	begin("peer", 3)
	apply(1, 7, store.Fenced, add("c", 100))
	if got := apply(1, 6, store.Duplicate, add("c", 100)); len(got) > 0 { // applied before the fence
		h.Errorf("fenced incarnation: got results %+v, want none", got)
	}
	apply(3, 2, store.Gap, add("c", 100))
	apply(3, 1, store.Applied, add("c", 1))
	apply(2, 2, store.Applied, add("c", 1))
	checkValue(21)
	// A request ID outlives the incarnation that submitted it.
	id := h.ids.Next()
	apply(3, 2, store.Applied, add("c", 1, withID(id)))
	begin("peer", 4)
	if got := apply(4, 1, store.Applied, add("c", 1, withID(id))); !got[1].Replayed || got[1].Value.Floor() != 22 {
		h.Fatalf("retry through another incarnation: got %+v, want replayed value 22", got[1])
	}
	checkValue(22)
}

// testFaults checks that a batch has no effect if it fails before it is applied, and has its full
// effect if only its result is lost. In both cases, an operation that is retried with its request ID
// must take effect exactly once.
func testFaults(t *testing.T, open Open) {
	for _, f := range []struct {
		name  string
		fault Fault
	}{{"fail before apply", FailBefore}, {"lose result", LoseResult}} {
		t.Run(f.name, func(t *testing.T) {
			h := newHarness(t, open, false /* lossy */)
			for _, k := range kinds() {
				if k.IsRead() || k == store.OpSweep {
					continue
				}
				name := k.String()
				h.doAndCompare(set("plain", 0), inTenant("other", set("survivor", 1)))
				if k == store.OpRemoveItem {
					h.doAndCompare(addItem(name, "i"), addItem(name, "j"))
				} else if k.Accepts(store.ArgField) {
					h.doAndCompare(setField(name, "i", 5))
				} else if k == store.OpSetPacked {
					h.doAndCompare(setPacked(name, "old"))
				} else if k != store.OpAddItem && !k.Accepts(store.ArgFieldList) {
					h.doAndCompare(set(name, 5))
				}
				opWithID := sampleOp(k, name, withID(h.ids.Next()))
				b := newBatch(opWithID, add("plain", 1))
				h.subject.Inject(f.fault)
				commit(h.store, b)
				outcome := b.Code.Outcome()
				if outcome == quipu.Applied || f.fault == LoseResult && outcome != quipu.Unknown {
					t.Fatalf("%v: got batch code %v, want a failure (unknown if the result was lost)", k, b.Code)
				}
				h.subject.Restart()
				if f.fault == LoseResult {
					// The store applied the batch, so the model must apply it too.
					h.seq++
					h.model.Apply(h.clock.ms.Load(), batchIncarnation, h.seq, newBatch(opWithID, add("plain", 1)))
				}
				if got := h.doOne(opWithID); got.Code != quipu.CodeOK || got.Replayed != (f.fault == LoseResult) {
					t.Fatalf("retry of %v: got %+v, want success with Replayed=%v", k, got, f.fault == LoseResult)
				}
				h.checkState(quipu.DefaultTenant, "other")
			}
		})
	}
}

// testRestart checks that a store keeps its data and accepts writes after a restart.
func testRestart(h *harness) {
	if !h.subject.Durable {
		h.Log("not applicable: the store is not durable")
		return
	}
	g := h.generator(2)
	for range 8 {
		for range 40 {
			h.randomStep(g)
		}
		h.checkState(Tenants...)
		h.subject.Restart()
		h.checkState(Tenants...)
	}
}

// testConcurrentReads checks that reads during writes satisfy acknowledged <= value <= sent, and that
// each read sees a single point in time.
func testConcurrentReads(h *harness) {
	rounds := 2000
	if h.short {
		rounds = 300
	}
	var sent, acked atomic.Int64
	stop := make(chan struct{})
	var wg sync.WaitGroup
	ctx := context.Background()
	for range 3 {
		wg.Go(func() {
			ops := []store.Op{get("left"), get("right")}
			results := make([]store.Result, 2)
			for {
				select {
				case <-stop:
					return
				default:
				}
				minValue := acked.Load()
				if err := h.store.Read(ctx, ops, results); err != nil {
					h.Error(err)
					return
				}
				maxValue := sent.Load()
				left, right := results[0].Value.Floor(), results[1].Value.Floor()
				if left != right || left < minValue || left > maxValue {
					h.Errorf("got counters %d and %d, want consistent values from %d (acknowledged) to %d (sent)",
						left, right, minValue, maxValue)
					return
				}
				// Exercise the other read methods, mainly for the race detector.
				h.store.TryRead(ops, results)
				h.store.Resident(ops, nil, nil)
				if err := h.store.Load(ctx, ops); err != nil {
					h.Error(err)
				}
				if _, err := h.store.List(ctx, store.ListRequest{Tenant: quipu.DefaultTenant, Limit: 10}); err != nil {
					h.Error(err)
				}
				if n, err := h.store.Size(ctx, quipu.DefaultTenant); err != nil || n > 2 {
					h.Errorf("Size: got %d, %v; want at most 2", n, err)
				}
			}
		})
	}
	for range rounds {
		sent.Add(1)
		h.doAndCompare(add("left", 1), add("right", 1))
		acked.Add(1)
	}
	close(stop)
	wg.Wait()
}

func sameResult(a, b store.RecordResult) bool { return reflect.DeepEqual(a, b) }
