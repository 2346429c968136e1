package pool

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

func doAdd(t *testing.T, p *Pool) quipu.Code {
	results := make([]store.Result, 1)
	p.Do(t.Context(), []store.Op{add("a", 1)}, nil, results)
	return results[0].Code
}

// startGathering makes the next batch gather, and replaces its yields.
func startGathering(p *Pool, yield func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.gathersLeft = 1
	p.yield = yield
}

func TestGatherOnlyAfterConcurrentCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeStore()
		p := newPool(t, f, nil)
		yields := 0
		p.yield = func() { yields++ }
		expectYields := func(after string, want int) {
			t.Helper()
			if yields != want {
				t.Fatalf("after %s: got %d yields in total, want %d", after, yields, want)
			}
		}
		// overlap commits one call alone, and the others in a second batch.
		overlap := func(call func()) {
			f.commits = make(chan func(), 1)
			for range gatherCallers {
				go call()
				synctest.Wait()
			}
			f.commitNext()
			f.commitNext()
			synctest.Wait()
			f.commits = nil
		}

		overlap(func() { submit(p, add("a", 1)) })
		doAdd(t, p)
		expectYields("concurrent calls of Submit", 0)
		overlap(func() { doAdd(t, p) })
		expectYields("concurrent calls of Do", 1)
		<-submit(p, add("a", 1))
		expectYields("another Submit", 1)
		for range 2 * gatherBatches {
			doAdd(t, p)
		}
		expectYields("many lone calls", gatherBatches)
	})
}

func TestGatherEnds(t *testing.T) {
	for name, c := range map[string]struct {
		callers   int // one submits during each yield
		yieldTime time.Duration
		wantOps   int
	}{
		"queue stops growing": {callers: 5, wantOps: 6},
		"batch is large":      {callers: 1000, wantOps: gatherOps},
		"yields are slow":     {callers: 1000, yieldTime: maxLinger, wantOps: 2},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFakeStore()
				p := newPool(t, f, nil)
				startGathering(p, func() {
					time.Sleep(c.yieldTime)
					if c.callers > 0 {
						c.callers--
						submit(p, add("a", 1))
					}
				})
				doAdd(t, p)
				if !slices.Equal(f.batchSizes, []int{c.wantOps}) {
					t.Errorf("got batch sizes %v, want [%d]", f.batchSizes, c.wantOps)
				}
			})
		})
	}
}

func TestQueueEmptiesWhileGathering(t *testing.T) {
	for want, yield := range map[quipu.Code]func(*Pool){
		quipu.CodeDeadline: func(p *Pool) { time.Sleep(2 * p.cfg.Deadline) },
		quipu.CodeNotReady: (*Pool).abort,
	} {
		synctest.Test(t, func(t *testing.T) {
			f := newFakeStore()
			p := newPool(t, f, nil)
			startGathering(p, func() { yield(p) })
			if got := doAdd(t, p); got != want || len(f.batchSizes) > 0 {
				t.Errorf("got %v and batch sizes %v, want %v and no batch", got, f.batchSizes, want)
			}
		})
	}
}

func TestCapacityLostWhileGathering(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		st := newAsyncStore()
		st.capacity.Store(1)
		p := newPool(t, st, nil)
		startGathering(p, func() { st.capacity.Store(0) })
		code := make(chan quipu.Code)
		go func() { code <- doAdd(t, p) }()
		synctest.Wait()
		if got := p.Stats().InFlight; got != 0 {
			t.Errorf("got %d batches in flight without capacity", got)
		}
		st.capacity.Store(1)
		st.completeNext()
		if got := <-code; got != quipu.CodeOK {
			t.Errorf("after the capacity returned: got %v, want ok", got)
		}
	})
}
