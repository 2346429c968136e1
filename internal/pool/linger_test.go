package pool

import (
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
)

// newSlowPool returns a pool whose store commits one batch at a time and takes 1 ms for each.
func newSlowPool(t *testing.T) (*fakeStore, *Pool) {
	f := newFakeStore()
	f.commits = make(chan func(), 64)
	p := newPool(t, f, nil)
	go func() {
		for commit := range f.commits {
			time.Sleep(time.Millisecond)
			commit()
		}
	}()
	t.Cleanup(func() { close(f.commits) })
	return f, p
}

// TestLinger checks that lingering (briefly delaying a batch) gathers callers into the same batches.
// Each caller waits for its result, pauses for a slightly different time, and submits again.
func TestLinger(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, p := newSlowPool(t)
		const callers = 8
		var wg sync.WaitGroup
		var completed atomic.Int64
		for i := range callers {
			wg.Go(func() {
				for start := time.Now(); time.Since(start) < time.Second; {
					<-submit(p, add("a", 1))
					completed.Add(1)
					time.Sleep(time.Duration(i) * 50 * time.Microsecond)
				}
			})
		}
		wg.Wait()
		if got := f.values["a"]; got != completed.Load() {
			t.Errorf("got counter %d, want %d", got, completed.Load())
		}
		if perBatch := float64(completed.Load()) / float64(len(f.batchSizes)); perBatch < callers*2/3 {
			// Without lingering, the average is callers/2.
			t.Errorf("got %.1f operations per batch, want at least %d", perBatch, callers*2/3)
		}
	})
}

// TestLingerBacksOff checks that if callers do not submit again, lingering adds at most maxLinger and
// soon becomes rare.
func TestLingerBacksOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, p := newSlowPool(t)
		var delayed int
		for range 500 {
			// first commits alone. second and third share the next batch.
			first := submit(p, add("a", 1))
			second, third := submit(p, add("a", 1)), submit(p, add("a", 1))
			<-first
			<-second
			<-third
			start := time.Now()
			<-submit(p, add("a", 1))
			switch elapsed := time.Since(start); {
			case elapsed > time.Millisecond+maxLinger:
				t.Fatalf("single caller waited %v, want at most %v", elapsed, time.Millisecond+maxLinger)
			case elapsed > time.Millisecond:
				delayed++
			}
		}
		if delayed == 0 || delayed > 10 {
			t.Errorf("%d of 500 single callers were delayed, want 1 to 10", delayed)
		}
	})
}

// TestLingerWithSlowCaller checks that a fast caller is not throttled by a caller that pauses between
// submissions for longer than a commit takes.
func TestLingerWithSlowCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, p := newSlowPool(t)
		var wg sync.WaitGroup
		var completed [2]int
		for i, thinkTime := range []time.Duration{20 * time.Microsecond, 1100 * time.Microsecond} {
			wg.Go(func() {
				for start := time.Now(); time.Since(start) < time.Second; completed[i]++ {
					<-submit(p, add("a", 1))
					time.Sleep(thinkTime)
				}
			})
		}
		wg.Wait()
		if completed[0] < 600 { // about 490 if it always waited for the slow caller
			t.Errorf("fast caller got %d results, want at least 600 (slow caller got %d)", completed[0], completed[1])
		}
	})
}

// TestCloseWhileLingering checks that Close still commits a delayed batch.
func TestCloseWhileLingering(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, p := newSlowPool(t)
		// The second and third adds share a batch, so the pool expects two callers and delays the fourth add.
		all := []chan *Submission{submit(p, add("a", 1)), submit(p, add("a", 1)), submit(p, add("a", 1))}
		for _, s := range all {
			<-s
		}
		last := submit(p, add("a", 1))
		p.Close()
		if s := <-last; s.Results[0].Value != quipu.Int(4) || !slices.Equal(f.batchSizes, []int{1, 2, 1}) {
			t.Errorf("got result %+v and batch sizes %v, want value 4 and [1 2 1]", s.Results[0], f.batchSizes)
		}
	})
}
