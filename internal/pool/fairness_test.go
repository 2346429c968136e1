package pool

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// largeOps is the size of the largest HTTP batch.
const largeOps = 10_000

// adds returns n adds to a counter that has the name of its tenant.
func adds(tenant string, n int) []store.Op {
	return slices.Repeat([]store.Op{{Kind: store.OpAdd, Tenant: tenant, Name: tenant, Value: quipu.Int(1)}}, n)
}

// fairnessTest runs f in a synctest bubble, with a store that commits only on request.
func fairnessTest(t *testing.T, maxInFlight int, edit func(*Config), f func(*testing.T, *fakeStore, *Pool)) {
	synctest.Test(t, func(t *testing.T) {
		st := newFakeStore()
		st.commits, st.maxInFlight = make(chan func(), 64), maxInFlight
		f(t, st, newPool(t, st, edit))
	})
}

// commitBatches commits the next n batches, and waits for the pool to react to each.
func (f *fakeStore) commitBatches(n int) {
	for range n {
		f.commitNext()
		synctest.Wait()
	}
}

func TestSmallSubmissionOvertakesBacklog(t *testing.T) {
	for name, noisy := range map[string]func(i int) []store.Op{
		"one tenant":              func(int) []store.Op { return adds("noisy", largeOps) },
		"a new tenant each time":  func(i int) []store.Op { return adds(fmt.Sprint("noisy", i), largeOps) },
		"the quiet tenant, first": func(int) []store.Op { return append(adds("quiet", 1), adds("noisy", largeOps-1)...) },
	} {
		t.Run(name, func(t *testing.T) {
			fairnessTest(t, 1, nil, func(t *testing.T, st *fakeStore, p *Pool) {
				for i := range 8 {
					submit(p, noisy(i)...)
				}
				submit(p, adds("quiet", 1)...)
				st.commitBatches(3)
				if want := []int{largeOps, 1, largeOps}; !slices.Equal(st.batchSizes, want) {
					t.Errorf("got batch sizes %v, want %v", st.batchSizes, want)
				}
			})
		})
	}
}

// TestEqualShares checks that backlogged tenants get equal shares, whatever the size and number of their
// submissions. Operations of other tenants do not give tenant c more than one share.
func TestEqualShares(t *testing.T) {
	fairnessTest(t, 1, nil, func(t *testing.T, st *fakeStore, p *Pool) {
		for i := range 20 {
			submit(p, adds("a", 2000)...)
			submit(p, append(adds(fmt.Sprint("x", i), 1), adds("c", 2000)...)...)
		}
		for range 400 {
			submit(p, adds("b", 100)...)
		}
		st.commitBatches(12)
		a, b, c := st.values["a"], st.values["b"], st.values["c"]
		if max(a, b, c)-min(a, b, c) > 2*2000 || min(a, b, c) < 10_000 {
			t.Errorf("got shares %d, %d and %d, want them within two submissions of each other", a, b, c)
		}
	})
}

func TestLargeSubmissionIsNotStarved(t *testing.T) {
	fairnessTest(t, 1, nil, func(t *testing.T, st *fakeStore, p *Pool) {
		p.Submit(&Submission{Ops: adds("small", 1), Done: func(s *Submission) {
			if s.Results[0].Code == quipu.CodeOK {
				p.Submit(s) // ready before every batch
			}
		}})
		submit(p, adds("large", largeOps)...)
		st.commitBatches(3)
		if st.values["large"] != largeOps {
			t.Errorf("got batch sizes %v, want the large submission among them", st.batchSizes)
		}
	})
}

// submitCall submits a call, and resubmits it for as long as the store defers it.
func submitCall(p *Pool, done func(*Submission)) {
	p.Submit(&Submission{Ops: []store.Op{{Kind: store.OpCall, Tenant: "t"}}, Done: func(s *Submission) {
		if s.Resubmitted = s.Results[0].Code == store.CodeDeferred; s.Resubmitted {
			p.Submit(s)
		} else {
			done(s)
		}
	}})
}

// TestResubmissionKeepsItsPlace checks that the second commit of a request precedes newer requests.
func TestResubmissionKeepsItsPlace(t *testing.T) {
	fairnessTest(t, 1, nil, func(t *testing.T, st *fakeStore, p *Pool) {
		do := func(ctx context.Context) []store.Result {
			results := make([]store.Result, 1)
			go p.Do(ctx, []store.Op{{Kind: store.OpCall, Tenant: "t"}}, nil, results)
			synctest.Wait()
			return results
		}
		ctx := WithResubmission(t.Context())
		do(ctx)
		st.commitBatches(1)
		synctest.Wait()
		do(t.Context()) // fills the window
		newer, again := do(t.Context()), do(ctx)
		st.commitBatches(2)
		synctest.Wait()
		if again[0].Code != quipu.CodeOK || newer[0].Code != store.CodeDeferred {
			t.Errorf("got %v for the resubmission and %v for the newer call, want only the newer one deferred",
				again[0].Code, newer[0].Code)
		}
	})
}

// TestDeferredCallsTakeTurns checks that deferred submissions run before newer ones.
func TestDeferredCallsTakeTurns(t *testing.T) {
	fairnessTest(t, 1, func(c *Config) { c.Deadline = 5 * time.Second }, func(t *testing.T, st *fakeStore, p *Pool) {
		var order []string
		for _, name := range strings.Split("abcd", "") {
			submitCall(p, func(s *Submission) {
				if order = append(order, name+":"+s.Results[0].Code.String()); len(order) < 5 {
					p.Submit(s)
				}
			})
		}
		for range 8 {
			time.Sleep(time.Second)
			st.commitBatches(1)
		}
		if got, want := strings.Join(order, " "), "a:ok b:ok c:ok d:ok a:ok b:ok c:ok d:ok"; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
		if stats := p.Stats(); stats.QueuedOps != 0 || stats.QueuedBytes != 0 {
			t.Errorf("got %+v, want an empty queue", stats)
		}
	})
}

// TestDeferredCallsKeepDeadline checks that a submission cannot hold its memory for longer by being deferred.
func TestDeferredCallsKeepDeadline(t *testing.T) {
	fairnessTest(t, 1, func(c *Config) { c.Deadline = 5 * time.Second }, func(t *testing.T, st *fakeStore, p *Pool) {
		codes := make(chan quipu.Code, 4)
		for range cap(codes) {
			submitCall(p, func(s *Submission) { codes <- s.Results[0].Code })
		}
		for range 2 {
			time.Sleep(2 * time.Second)
			st.commitBatches(1)
		}
		time.Sleep(2 * time.Second)
		if len(codes) != cap(codes) {
			t.Errorf("got %d of %d results after the deadline", len(codes), cap(codes))
		}
		st.commitBatches(1)
	})
}

// TestRequeueKeepsArrivalOrder checks that the deferred submissions of one batch do not overtake
// older ones of another batch.
func TestRequeueKeepsArrivalOrder(t *testing.T) {
	var q fairQueue
	q.push(&Submission{arrival: 8})
	for _, arrival := range []uint64{2, 5, 3, 4, 7, 1, 6, 9} {
		q.requeue(&Submission{arrival: arrival})
	}
	var got []uint64
	for ; !q.empty(); q.pop() {
		got = append(got, q.front().arrival)
	}
	if want := []uint64{1, 2, 3, 4, 5, 6, 7, 8, 9}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// TestWindow checks that large submissions cannot occupy all batches in flight.
func TestWindow(t *testing.T) {
	fairnessTest(t, store.MaxCachedResults, nil, func(t *testing.T, st *fakeStore, p *Pool) {
		for range 8 {
			submit(p, adds("noisy", largeOps)...)
		}
		for range 2 {
			submit(p, adds("quiet", 1)...)
			synctest.Wait()
		}
		st.commitBatches(10)
		if want := []int{largeOps, 1, 1, largeOps}; !slices.Equal(st.batchSizes[:4], want) {
			t.Errorf("got batch sizes %v, want them to start with %v", st.batchSizes, want)
		}
	})
}

func TestFullQueueRejectsLongestFlow(t *testing.T) {
	for _, cold := range []bool{false, true} {
		t.Run(fmt.Sprint("cold=", cold), func(t *testing.T) {
			edit := func(c *Config) { c.QueueOps, c.Loaders = 30, 1 }
			fairnessTest(t, 1, edit, func(t *testing.T, st *fakeStore, p *Pool) {
				st.cold["noisy"], st.loads = cold, make(chan struct{})
				var noisy []chan *Submission
				for range 6 {
					noisy = append(noisy, submit(p, adds("noisy", 10)...))
					synctest.Wait()
				}
				quiet := submit(p, adds("quiet", 1)...)
				close(st.loads)
				for synctest.Wait(); p.Stats().QueuedOps+p.Stats().InFlight > 0; {
					st.commitBatches(1)
				}
				if code := (<-quiet).Results[0].Code; code != quipu.CodeOK {
					t.Errorf("quiet tenant: got %v, want ok", code)
				}
				var codes []string
				for _, done := range noisy {
					codes = append(codes, (<-done).Results[0].Code.String())
				}
				want := "ok ok ok busy busy busy" // the first submission is in flight
				if cold {
					want = "ok ok busy busy busy busy"
				}
				if got := strings.Join(codes, " "); got != want || st.values["noisy"] != int64(10*strings.Count(want, "ok")) {
					t.Errorf("noisy tenant: got %s and value %d, want %s", got, st.values["noisy"], want)
				}
			})
		})
	}
}

func TestLoaderIsReservedForSmallSubmissions(t *testing.T) {
	fairnessTest(t, 1, nil, func(t *testing.T, st *fakeStore, p *Pool) {
		st.cold["noisy"], st.cold["quiet"], st.loads = true, true, make(chan struct{})
		defer close(st.loads)
		for range 8 {
			submit(p, adds("noisy", largeOps)...)
		}
		synctest.Wait()
		submit(p, adds("quiet", 1)...)
		synctest.Wait()
		p.mu.Lock()
		defer p.mu.Unlock()
		if !slices.ContainsFunc(p.loaders, func(l *loader) bool { return l.current != nil && len(l.current.Ops) == 1 }) {
			t.Error("no loader is loading the quiet tenant's submission")
		}
	})
}

// TestRandomLoad combines all sizes up to a full log entry with cold names, a full queue and batches that
// complete out of order. The fake clock stands still, so a lost wake-up leaves a submission pending.
func TestRandomLoad(t *testing.T) {
	const entryBytes = 16 * smallBytes
	edit := func(c *Config) { c.EntryBytes, c.BatchBytes, c.QueueBytes = entryBytes, 2*smallBytes, 2*entryBytes }
	maxOps := entryBytes / store.MaxEncodedOpSize(&adds("a", 1)[0])
	for seed := range 15 {
		rng := rand.New(rand.NewPCG(uint64(seed), 0))
		fairnessTest(t, 1+seed%(store.MaxCachedResults+1), edit, func(t *testing.T, st *fakeStore, p *Pool) {
			st.loads = make(chan struct{})
			var inFlight []func()
			// progress completes a random load or batch, and reports whether there was one.
			progress := func() bool {
				for synctest.Wait(); len(st.commits) > 0; {
					inFlight = append(inFlight, <-st.commits)
				}
				if i := rng.IntN(len(inFlight) + 1); i < len(inFlight) {
					inFlight[i]()
					inFlight = slices.Delete(inFlight, i, i+1)
					return true
				}
				select {
				case st.loads <- struct{}{}:
					return true
				default:
					return len(inFlight) > 0
				}
			}
			var submitted []chan *Submission
			for range 60 {
				tenant := string(rune('a' + rng.IntN(4)))
				synctest.Wait()
				st.mu.Lock()
				st.cold[tenant] = rng.IntN(3) == 0
				st.mu.Unlock()
				submitted = append(submitted, submit(p, adds(tenant, maxOps>>rng.IntN(8))...))
				if rng.IntN(2) == 0 {
					progress()
				}
			}
			for progress() {
			}
			want := make(map[string]int64)
			for i, done := range submitted {
				if len(done) == 0 {
					t.Fatalf("seed %d: submission %d is stalled", seed, i)
				}
				if s := <-done; s.Results[0].Code == quipu.CodeOK {
					want[s.Ops[0].Name] += int64(len(s.Ops))
				} else if s.Results[0].Code != quipu.CodeBusy {
					t.Errorf("seed %d: submission %d: got %v, want ok or busy", seed, i, s.Results[0].Code)
				}
			}
			if stats := p.Stats(); !maps.Equal(st.values, want) || stats.QueuedOps != 0 || stats.QueuedBytes != 0 {
				t.Errorf("seed %d: got values %v and %+v, want %v and an empty queue", seed, st.values, stats, want)
			}
		})
	}
}

func TestIdleTenantsUseNoMemory(t *testing.T) {
	p := newPool(t, nopStore{}, nil)
	s := &Submission{Ops: adds("t", 1), Done: func(*Submission) {}}
	tenants := make([]string, 1000)
	for i := range tenants {
		tenants[i] = fmt.Sprint("t", i)
	}
	i := 0
	allocs := testing.AllocsPerRun(len(tenants)-1, func() {
		s.Ops[0].Tenant = tenants[i]
		i++
		p.Submit(s)
	})
	if allocs > 0 || len(p.queue.flows) > 0 || len(p.queue.free) > 1 {
		t.Errorf("got %v allocations per submission, %d flows and %d free flows",
			allocs, len(p.queue.flows), len(p.queue.free))
	}
}
