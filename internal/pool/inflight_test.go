package pool

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// asyncStore applies batches immediately, but sends their completion callbacks to a channel. Tests can
// run the callbacks later, in any order and on any goroutine.
type asyncStore struct {
	fakeStore
	capacity    atomic.Int32
	inflight    atomic.Int32
	peak        atomic.Int32
	overlap     chan struct{} // closed once two batches are in flight
	completions chan func()
}

func newAsyncStore() *asyncStore {
	st := &asyncStore{overlap: make(chan struct{}), completions: make(chan func(), 64)}
	st.fakeStore = *newFakeStore()
	st.capacity.Store(2)
	return st
}

// completeNext waits for the next applied batch and completes it.
func (st *asyncStore) completeNext() {
	complete := <-st.completions
	complete()
}

func (st *asyncStore) MaxInFlight() int { return int(st.capacity.Load()) }

func (st *asyncStore) Submit(b *store.Batch, done func(*store.Batch)) {
	if n := st.inflight.Add(1); n > st.peak.Load() {
		st.peak.Store(n)
		if n == 2 {
			close(st.overlap)
		}
	}
	st.fakeStore.Submit(b, func(b *store.Batch) {
		st.completions <- func() {
			st.inflight.Add(-1)
			done(b)
		}
	})
}

// completeRandomly waits until two batches are in flight. It then completes batches in random order
// and varies MaxInFlight, until stop is closed.
func (st *asyncStore) completeRandomly(stop <-chan struct{}) {
	<-st.overlap
	var pending []func()
	for {
		select {
		case complete := <-st.completions:
			pending = append(pending, complete)
			if rand.IntN(3) > 0 && len(pending) < 3 {
				select { // collect another batch, if any, to reorder them
				case complete := <-st.completions:
					pending = append(pending, complete)
				default:
				}
			}
			rand.Shuffle(len(pending), func(i, j int) { pending[i], pending[j] = pending[j], pending[i] })
			for _, complete := range pending {
				complete()
			}
			pending = pending[:0]
			st.capacity.Store(1 + rand.Int32N(4))
		case <-stop:
			return
		}
	}
}

// TestManyInFlight stresses the pool with out-of-order completions, cancellations, cold names and
// changing capacity. It checks that every submission completes once, that every add returns a distinct
// value, and that acknowledged <= final value <= sent.
func TestManyInFlight(t *testing.T) {
	st, m := newAsyncStore(), &countingMeter{}
	p, err := New(Config{Store: st, Meter: m, EntryBytes: 2 * meterBytes, Observe: func(int, int, int, time.Duration) {}})
	if err != nil {
		t.Fatal(err)
	}
	stop := make(chan struct{})
	var completers, callers sync.WaitGroup
	for range 3 {
		completers.Go(func() { st.completeRandomly(stop) })
	}
	var (
		sent, acked atomic.Int64
		seen        sync.Map
	)
	count := func(r store.Result) {
		switch r.Code {
		case quipu.CodeOK:
			acked.Add(1)
			if _, twice := seen.LoadOrStore(r.Value.Floor(), true); twice {
				t.Errorf("value %d was returned twice", r.Value.Floor())
			}
		case quipu.CodeUnknown:
		default: // not applied
			sent.Add(-1)
		}
	}
	for c := range 8 {
		callers.Go(func() {
			results := make([]store.Result, 3)
			for i := range 400 {
				ctx, cancel := context.Background(), context.CancelFunc(func() {})
				if i%20 == 0 {
					ctx, cancel = context.WithCancel(ctx)
					cancel()
				}
				if i%10 == 3 {
					st.mu.Lock()
					st.cold[fmt.Sprint("own-", c)] = true
					st.mu.Unlock()
				}
				sent.Add(2)
				p.Do(ctx, []store.Op{add("all", 1), add(fmt.Sprint("own-", c), 1), add("all", 1)}, nil, results)
				cancel()
				count(results[0])
				count(results[2])
			}
		})
		// This caller reuses its submissions, and sometimes sets a deadline that has already passed.
		callers.Go(func() {
			done := make(chan struct{}, 5)
			subs := make([]*Submission, 5)
			for i := range subs {
				subs[i] = &Submission{Done: func(*Submission) { done <- struct{}{} }}
			}
			for i := range 200 {
				for _, s := range subs {
					s.Ops = append(s.Ops[:0], add("all", 1))
					s.Deadline = time.Time{}
					if i%10 == 0 {
						s.Deadline = time.Now()
					}
				}
				sent.Add(int64(len(subs)))
				p.SubmitAll(subs)
				for range subs {
					<-done
				}
				for _, s := range subs {
					count(s.Results[0])
				}
			}
		})
	}
	callers.Wait()
	p.Close()
	for st.inflight.Load() > 0 { // batches whose submissions have all expired
		st.completeNext()
	}
	close(stop)
	completers.Wait()
	if got := st.values["all"]; got < acked.Load() || got > sent.Load() {
		t.Errorf("got counter %d, want between %d (acknowledged) and %d (sent)", got, acked.Load(), sent.Load())
	}
	if got := st.peak.Load(); got < 2 || got > 4 {
		t.Errorf("got a peak of %d batches in flight, want 2 to 4", got)
	}
	if m.appended.Load() != m.completed.Load() {
		t.Errorf("meter: got %d completed operations, want %d", m.completed.Load(), m.appended.Load())
	}
	if s := p.Stats(); s.QueuedOps != 0 || s.QueuedBytes != 0 || s.InFlight != 0 {
		t.Errorf("got stats %+v, want nothing queued or in flight", s)
	}
}

// countingMeter is a Meter that counts operations and adds no records.
type countingMeter struct{ appended, completed atomic.Int64 }

func (s *countingMeter) Append(_ *store.Batch, _, ops int) { s.appended.Add(int64(ops)) }
func (s *countingMeter) Done(_ *store.Batch, _, ops int)   { s.completed.Add(int64(ops)) }

// TestMaxInFlight checks that the pool respects the store's current MaxInFlight, and dispatches queued
// submissions when a completion frees capacity.
func TestMaxInFlight(t *testing.T) {
	st := newAsyncStore()
	p := newPool(t, &st.fakeStore, func(c *Config) { c.Store = st })
	st.capacity.Store(2)
	done := []chan *Submission{submit(p, add("a", 1)), submit(p, add("a", 1)), submit(p, add("a", 1))}
	first, second := <-st.completions, <-st.completions
	if got := p.Stats(); got.InFlight != 2 || got.QueuedOps != 1 {
		t.Fatalf("with capacity 2: got %+v, want 2 in flight and 1 queued", got)
	}
	st.capacity.Store(1)
	second()
	if s := <-done[1]; s.Results[0].Value != quipu.Int(2) {
		t.Fatalf("second submission: got %+v, want value 2", s.Results[0])
	}
	if got := p.Stats(); got.InFlight != 1 || got.QueuedOps != 1 {
		t.Fatalf("with capacity 1: got %+v, want 1 in flight and 1 queued", got)
	}
	first()
	st.completeNext()
	if s := <-done[2]; s.Results[0].Value != quipu.Int(3) {
		t.Fatalf("third submission: got %+v, want value 3", s.Results[0])
	}
	<-done[0]
}

// resizableStore is a store.CapacityNotifier whose capacity the test controls.
type resizableStore struct {
	*fakeStore
	capacity atomic.Int32
	notify   func()
	hook     func() // called once by MaxInFlight, after it has read the capacity
}

func (st *resizableStore) MaxInFlight() int {
	maxInFlight := int(st.capacity.Load())
	if f := st.hook; f != nil {
		st.hook = nil
		f()
	}
	return maxInFlight
}

func (st *resizableStore) OnCapacity(f func()) { st.notify = f }

// TestCapacityIncrease checks that a capacity notification dispatches queued submissions without
// waiting for a batch to complete.
func TestCapacityIncrease(t *testing.T) {
	st := &resizableStore{fakeStore: newFakeStore()}
	st.commits = make(chan func(), 2)
	st.capacity.Store(1)
	p := newPool(t, st, nil)
	first, second := submit(p, add("a", 1)), submit(p, add("b", 1))
	commitFirst := <-st.commits
	st.capacity.Store(2)
	st.notify()
	st.commitNext()
	<-second
	commitFirst()
	<-first
}

// TestCapacityIncreaseDuringSubmit checks that a notification is not lost if it arrives after Submit
// has read the capacity but before it has queued the submission.
func TestCapacityIncreaseDuringSubmit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		st := &resizableStore{fakeStore: newFakeStore()}
		st.commits = make(chan func(), 2)
		st.capacity.Store(1)
		p := newPool(t, st, nil)
		first := submit(p, add("a", 1))
		commitFirst := <-st.commits
		st.hook = func() {
			st.capacity.Store(2)
			st.notify()
			synctest.Wait() // let the committer find an empty queue
		}
		second := submit(p, add("b", 1))
		select {
		case commit := <-st.commits:
			commit()
			<-second
		case s := <-second:
			t.Errorf("second submission failed with %v, want it dispatched", s.Results[0].Code)
		}
		commitFirst()
		<-first
		p.Close()
	})
}
