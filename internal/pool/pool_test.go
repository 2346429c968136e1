package pool

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fakeStore keeps counters in a map. By default, Submit completes a batch synchronously. If commits is
// not nil, Submit instead sends a function on that channel. Calling the function applies and completes
// the batch.
type fakeStore struct {
	store.Store // nil; supplies the methods that the tests do not call

	mu          sync.Mutex
	values      map[string]int64
	cold        map[string]bool
	batchSizes  []int      // number of operations in each applied batch
	code        quipu.Code // status with which every batch completes
	commits     chan func()
	maxInFlight int
	loads       chan struct{} // if not nil, Load blocks until it receives a value
}

func newFakeStore() *fakeStore {
	return &fakeStore{values: map[string]int64{}, cold: map[string]bool{}, maxInFlight: 1}
}

// commitNext waits for the next submitted batch, then applies and completes it.
func (f *fakeStore) commitNext() {
	commit := <-f.commits
	commit()
}

func (f *fakeStore) MaxInFlight() int { return f.maxInFlight }

func (f *fakeStore) Resident(ops []store.Op, _ []uint64, _ []uint32) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	for i := range ops {
		if f.cold[ops[i].Name] {
			return false
		}
	}
	return true
}

func (f *fakeStore) Load(ctx context.Context, ops []store.Op) error {
	if f.loads != nil {
		select {
		case <-f.loads:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	for i := range ops {
		delete(f.cold, ops[i].Name)
	}
	return nil
}

func (f *fakeStore) Submit(b *store.Batch, done func(*store.Batch)) {
	apply := func() {
		f.mu.Lock()
		f.batchSizes = append(f.batchSizes, b.Ops)
		b.Code = f.code
		for i := range b.Records {
			r := &b.Records[i]
			var rr store.RecordResult
			rr.Old = quipu.Int(f.values[r.Op.Name])
			// The deltas of coalesced adds are run-length encoded.
			sum := r.Op.Value.Floor() * int64(r.Times)
			for _, run := range r.ExtraRuns {
				sum += run.Delta * int64(run.Times)
			}
			if r.Op.Kind == store.OpCall && i > 0 { // only a batch's first call runs
				rr.Code = store.CodeDeferred
			} else if f.code == quipu.CodeOK {
				f.values[strings.Clone(r.Op.Name)] += sum // clone, because the batch's memory is reused
			}
			rr.Value = quipu.Int(rr.Old.Floor() + sum)
			b.Results = append(b.Results, rr)
		}
		f.mu.Unlock()
		done(b)
	}
	if f.commits != nil {
		f.commits <- apply
		return
	}
	apply()
}

func newPool(t *testing.T, s store.Store, edit func(*Config)) *Pool {
	t.Helper()
	cfg := Config{Store: s}
	if edit != nil {
		edit(&cfg)
	}
	p, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Close)
	return p
}

func add(name string, delta int64) store.Op {
	return store.Op{Kind: store.OpAdd, Tenant: quipu.DefaultTenant, Name: name, Value: quipu.Int(delta)}
}

// submit submits ops and returns a channel that receives the completed submission.
func submit(p *Pool, ops ...store.Op) chan *Submission {
	done := make(chan *Submission, 1)
	p.Submit(&Submission{Ops: ops, Done: func(s *Submission) { done <- s }})
	return done
}

// oldVersionStore has a ledger version that does not support the name "new".
type oldVersionStore struct{ *fakeStore }

func isOld(op *store.Op) bool { return op.Name != "new" }

func (oldVersionStore) Resident([]store.Op, []uint64, []uint32) bool { return false }

func (oldVersionStore) Load(_ context.Context, ops []store.Op) error {
	if slices.ContainsFunc(ops, func(op store.Op) bool { return !isOld(&op) }) {
		return store.VersionError{Supports: isOld}
	}
	return nil
}

// TestUnsupportedOperationFailsAlone checks that an operation of a higher ledger version fails only its own group.
func TestUnsupportedOperationFailsAlone(t *testing.T) {
	f := newFakeStore()
	p := newPool(t, oldVersionStore{f}, nil)
	ops := []store.Op{add("new", 1), add("n", 1), add("n", 10), add("new", 1), add("n", 100), add("n", 1000)}
	groups := []store.Group{{First: 2, Count: 2}, {First: 4, Count: 2}}
	results := make([]store.Result, len(ops))
	p.Do(t.Context(), ops, groups, results)
	var got []string
	for _, r := range results {
		got = append(got, fmt.Sprint(r.Code, " ", r.Value))
	}
	const rejected = "upgrade-unfinished 0"
	if want := []string{rejected, "ok 1", rejected, rejected, "ok 101", "ok 1101"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	if r := (<-submit(p, add("new", 1))).Results[0]; r.Code != quipu.CodeUpgradeUnfinished || f.values["new"] != 0 {
		t.Errorf("got %v and the value %d, want a rejection without effect", r.Code, f.values["new"])
	}
}

// TestConcurrentAddsReturnDistinctValues checks that n concurrent increments of one counter return the
// values 1 to n.
func TestConcurrentAddsReturnDistinctValues(t *testing.T) {
	for _, async := range []bool{false, true} {
		t.Run(fmt.Sprintf("async=%v", async), func(t *testing.T) {
			f := newFakeStore()
			if async {
				f.commits = make(chan func())
				go func() {
					for apply := range f.commits {
						apply()
					}
				}()
				defer close(f.commits)
			}
			p := newPool(t, f, nil)
			defer p.Close()
			const callers, addsPerCaller = 16, 500
			seen := make([]bool, callers*addsPerCaller+1)
			var mu sync.Mutex
			var wg sync.WaitGroup
			for range callers {
				wg.Go(func() {
					results := make([]store.Result, 1)
					for range addsPerCaller {
						p.Do(context.Background(), []store.Op{add("hot", 1)}, nil, results)
						mu.Lock()
						if v := results[0].Value.Floor(); v < 1 || v > callers*addsPerCaller || seen[v] {
							t.Errorf("value %d was returned twice or is out of range", v)
						} else {
							seen[v] = true
						}
						mu.Unlock()
					}
				})
			}
			wg.Wait()
			if got := f.values["hot"]; got != callers*addsPerCaller {
				t.Fatalf("got counter %d, want %d", got, callers*addsPerCaller)
			}
			if s := p.Stats(); s.Ops != callers*addsPerCaller || s.QueuedOps != 0 || s.QueuedBytes != 0 {
				t.Fatalf("got stats %+v, want %d operations and an empty queue", s, callers*addsPerCaller)
			}
		})
	}
}

// TestGroupCommit checks that submissions arriving while a batch is in flight share the next batch.
func TestGroupCommit(t *testing.T) {
	f := newFakeStore()
	f.commits = make(chan func(), 4)
	p := newPool(t, f, nil)
	done := []chan *Submission{submit(p, add("a", 1))}
	first := <-f.commits
	for range 10 {
		done = append(done, submit(p, add("a", 1), add("b", 2)))
	}
	first()
	f.commitNext()
	for i, ch := range done {
		s := <-ch
		if s.Results[0].Value != quipu.Int(int64(i+1)) {
			t.Fatalf("submission %d: got %+v, want first value %d", i, s.Results, i+1)
		}
	}
	if got := fmt.Sprint(f.batchSizes); got != "[1 20]" {
		t.Fatalf("got batch sizes %s, want [1 20]", got)
	}
}

func TestQueueFull(t *testing.T) {
	f := newFakeStore()
	f.commits = make(chan func(), 4)
	p := newPool(t, f, func(c *Config) { c.QueueOps = 3 })
	first := submit(p, add("a", 1)) // in the batch, not in the queue
	atLimit := submit(p, add("a", 1), add("a", 1), add("a", 1))
	rejected := <-submit(p, add("a", 1))
	if r := rejected.Results[0]; r.Code != quipu.CodeBusy || r.Outcome() != quipu.NotApplied {
		t.Fatalf("above the limit: got %v, want busy", r.Code)
	}
	f.commitNext()
	f.commitNext()
	<-first
	if s := <-atLimit; s.Results[2].Value != quipu.Int(4) {
		t.Fatalf("at the limit: got %+v, want last value 4", s.Results)
	}
	if f.values["a"] != 4 {
		t.Fatalf("got counter %d, want 4", f.values["a"])
	}
}

// TestTooLarge checks that a submission larger than a log entry or the whole queue gets a
// non-retryable code.
func TestTooLarge(t *testing.T) {
	f := newFakeStore()
	opSize := store.MaxEncodedOpSize(&store.Op{Tenant: quipu.DefaultTenant, Name: "a"})
	p := newPool(t, f, func(c *Config) { c.EntryBytes = 2 * opSize })
	if s := <-submit(p, add("a", 1), add("a", 1)); s.Results[1].Code != quipu.CodeOK {
		t.Fatalf("at the limit: got %v, want ok", s.Results[1].Code)
	}
	if s := <-submit(p, add("a", 1), add("a", 1), add("a", 1)); s.Results[0].Code != quipu.CodeTooLarge {
		t.Fatalf("above the limit: got %v, want too-large", s.Results[0].Code)
	}
	p = newPool(t, f, func(c *Config) { c.QueueOps = 3 })
	if s := <-submit(p, add("a", 1), add("a", 1), add("a", 1), add("a", 1)); s.Results[0].Code != quipu.CodeTooLarge {
		t.Fatalf("more than QueueOps operations: got %v, want too-large", s.Results[0].Code)
	}
}

// TestEntryLimitIncludesMeter checks that a batch fits in EntryBytes even after Config.Meter has added
// its node counter records.
func TestEntryLimitIncludesMeter(t *testing.T) {
	f := newFakeStore()
	opSize := store.MaxEncodedOpSize(&store.Op{Tenant: quipu.DefaultTenant, Name: "a"})
	entryBytes := meterBytes + 2*opSize
	largest := 0
	p := newPool(t, f, func(c *Config) {
		c.EntryBytes = entryBytes
		c.QueueOps = 3
		c.Meter = &appendingMeter{}
		c.Observe = func(_, _, bytes int, _ time.Duration) { largest = max(largest, bytes) }
	})
	if s := <-submit(p, add("a", 1), add("b", 1)); s.Results[1].Code != quipu.CodeOK {
		t.Fatalf("at the limit: got %v, want ok", s.Results[1].Code)
	}
	if largest > entryBytes {
		t.Fatalf("got a batch of %d bytes, want at most %d", largest, entryBytes)
	}
	if s := <-submit(p, add("a", 1), add("b", 1), add("c", 1)); s.Results[0].Code != quipu.CodeTooLarge {
		t.Fatalf("above the limit: got %v, want too-large", s.Results[0].Code)
	}
}

// TestDeadline checks that an expired submission is not applied if it was queued, and has an unknown
// outcome if it was in flight. The in-flight batch still commits.
func TestDeadline(t *testing.T) {
	f := newFakeStore()
	f.commits = make(chan func(), 4)
	p := newPool(t, f, func(c *Config) { c.Deadline = time.Millisecond })
	inflight := submit(p, add("a", 1))
	commit := <-f.commits
	waiting := submit(p, add("a", 1))
	if s := <-waiting; s.Results[0].Code != quipu.CodeDeadline {
		t.Fatalf("queued submission: got %v, want deadline", s.Results[0].Code)
	}
	s := <-inflight
	if s.Results[0].Code != quipu.CodeUnknown {
		t.Fatalf("in-flight submission: got %v, want unknown", s.Results[0].Code)
	}
	s.Ops[0] = add("other", 100) // the caller owns the submission again
	commit()
	if f.values["a"] != 1 || f.values["other"] != 0 {
		t.Fatalf("got counters %v, want only a=1", f.values)
	}
	select {
	case <-inflight:
		t.Fatal("Done was called twice")
	default:
	}
}

func TestDoWithCanceledContext(t *testing.T) {
	f := newFakeStore()
	f.commits = make(chan func(), 4)
	p := newPool(t, f, nil)
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	results := make([]store.Result, 1)
	p.Do(ctx, []store.Op{add("a", 1)}, nil, results)
	if results[0].Code != quipu.CodeUnknown {
		t.Fatalf("in-flight submission: got %v, want unknown", results[0].Code)
	}
	// The first batch is still in flight, so the second call stays in the queue.
	p.Do(ctx, []store.Op{add("a", 1)}, nil, results)
	if results[0].Code != quipu.CodeDeadline {
		t.Fatalf("queued submission: got %v, want deadline", results[0].Code)
	}
	f.commitNext()
	p.Close()
	if f.values["a"] != 1 {
		t.Fatalf("got counter %d, want 1", f.values["a"])
	}
}

// TestColdSubmission checks that a cold submission does not block later submissions, and that it is
// not applied if its load misses the deadline.
func TestColdSubmission(t *testing.T) {
	f := newFakeStore()
	f.cold["x"] = true
	f.loads = make(chan struct{})
	p := newPool(t, f, nil)
	cold := submit(p, add("a", 1), add("x", 1))
	resident := <-submit(p, add("a", 1))
	if resident.Results[0].Value != quipu.Int(1) {
		t.Fatalf("resident submission: got value %d, want 1", resident.Results[0].Value.Floor())
	}
	f.loads <- struct{}{}
	if s := <-cold; s.Results[0].Value != quipu.Int(2) || s.Results[1].Value != quipu.Int(1) {
		t.Fatalf("cold submission: got %+v, want values 2 and 1", s.Results)
	}
	f.mu.Lock()
	f.cold["y"] = true
	f.mu.Unlock()
	done := make(chan *Submission, 1)
	p.Submit(&Submission{
		Ops: []store.Op{add("y", 1)}, Deadline: time.Now().Add(time.Millisecond), Done: func(s *Submission) { done <- s },
	})
	if s := <-done; s.Results[0].Code != quipu.CodeDeadline {
		t.Fatalf("slow load: got %v, want deadline", s.Results[0].Code)
	}
	if f.values["y"] != 0 {
		t.Fatal("expired submission was applied")
	}
}

func TestBatchFailureAppliesToAllOperations(t *testing.T) {
	for _, code := range []quipu.Code{quipu.CodeUnknown, quipu.CodeDiskFull} {
		f := newFakeStore()
		f.code = code
		p := newPool(t, f, nil)
		if s := <-submit(p, add("a", 1), add("a", 1)); s.Results[0].Code != code || s.Results[1].Code != code {
			t.Fatalf("got %v, want %v", s.Results, code)
		}
	}
}

func TestClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeStore()
		f.commits = make(chan func(), 4)
		p := newPool(t, f, nil)
		inflight, waiting := submit(p, add("a", 1)), submit(p, add("a", 1))
		closed := make(chan struct{})
		go func() { p.Close(); close(closed) }()
		synctest.Wait()
		if s := <-submit(p, add("a", 1)); s.Results[0].Code != quipu.CodeNotReady {
			t.Fatalf("after Close: got %v, want not-ready", s.Results[0].Code)
		}
		select {
		case <-closed:
			t.Fatal("Close returned while submissions were pending")
		default:
		}
		f.commitNext()
		f.commitNext()
		<-closed
		if s, w := <-inflight, <-waiting; s.Results[0].Value != quipu.Int(1) || w.Results[0].Value != quipu.Int(2) {
			t.Fatalf("accepted submissions: got %+v and %+v, want values 1 and 2", s.Results[0], w.Results[0])
		}
	})
}

// TestGroupsAreNotCoalesced checks that adds are coalesced neither within a group nor across it.
func TestGroupsAreNotCoalesced(t *testing.T) {
	f := newFakeStore()
	gotRecords := 0
	p := newPool(t, f, func(c *Config) {
		c.Observe = func(_, records, _ int, _ time.Duration) { gotRecords = records }
	})
	done := make(chan *Submission, 1)
	p.Submit(&Submission{
		Ops:    []store.Op{add("a", 1), add("a", 2), add("a", 3), add("a", 4)},
		Groups: []store.Group{{First: 1, Count: 2, AllOrNothing: true}},
		Done:   func(s *Submission) { done <- s },
	})
	s := <-done
	if gotRecords != len(s.Ops) {
		t.Errorf("got %d records, want %d", gotRecords, len(s.Ops))
	}
	for i, want := range []int64{1, 3, 6, 10} {
		if s.Results[i].Value != quipu.Int(want) {
			t.Fatalf("operation %d got %d, want %d", i, s.Results[i].Value.Floor(), want)
		}
	}
}

// appendingMeter is a Meter that adds each batch's operation count to the node counter "n/ops".
type appendingMeter struct{ appended, completed, batches int }

func (m *appendingMeter) Append(b *store.Batch, _, ops int) {
	m.appended += ops
	op := store.Op{Kind: store.OpAdd, Tenant: quipu.NodeTenant, Name: "n/ops", Value: quipu.Int(int64(ops))}
	b.Add(&op, store.Hash(op.Tenant, op.Name), true /* coalesce */)
}
func (m *appendingMeter) Done(_ *store.Batch, _, ops int) {
	m.batches++
	m.completed += ops
}

func TestMeterAddsToEachBatch(t *testing.T) {
	f, m := newFakeStore(), &appendingMeter{}
	p := newPool(t, f, func(c *Config) { c.Meter = m })
	<-submit(p, add("a", 1), add("b", 1))
	<-submit(p, add("a", 1))
	p.Close()
	if f.values["n/ops"] != 3 || m.appended != 3 || m.completed != 3 || m.batches != 2 {
		t.Fatalf("got node counter %d and meter %+v, want 3 operations in 2 batches", f.values["n/ops"], m)
	}
}

func BenchmarkSubmit(b *testing.B) {
	for _, n := range []int{1, 16, 128} {
		b.Run(fmt.Sprintf("ops=%d", n), func(b *testing.B) {
			p, err := New(Config{Store: nopStore{}})
			if err != nil {
				b.Fatal(err)
			}
			defer p.Close()
			s := &Submission{Done: func(*Submission) {}}
			for i := range n {
				s.Ops = append(s.Ops, add(fmt.Sprint("counter-", i), 1))
			}
			b.ReportAllocs()
			for b.Loop() {
				p.Submit(s)
			}
			b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*n), "ns/add")
		})
	}
}

// nopStore completes batches without applying them, so that benchmarks measure only the pool.
type nopStore struct{ store.Store }

func (nopStore) MaxInFlight() int                             { return 1 }
func (nopStore) Resident([]store.Op, []uint64, []uint32) bool { return true }
func (nopStore) Submit(b *store.Batch, done func(*store.Batch)) {
	for range b.Records {
		b.Results = append(b.Results, store.RecordResult{})
	}
	done(b)
}
