package pool_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/memshards"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

const ok, unknown, notReady, deadline = quipu.CodeOK, quipu.CodeUnknown, quipu.CodeNotReady, quipu.CodeDeadline

// longName makes about 900 operations fill a batch.
var longName = strings.Repeat("n", quipu.MaxNameBytes)

func incr(tenant string) store.Op {
	return store.Op{Kind: store.OpAdd, Tenant: tenant, Name: longName, Value: quipu.Int(1)}
}

func incrs(tenant string, n int) []store.Op { return slices.Repeat([]store.Op{incr(tenant)}, n) }

func do(t *testing.T, r *pool.Router, ops []store.Op, groups ...store.Group) []store.Result {
	results := make([]store.Result, len(ops))
	r.Do(t.Context(), ops, groups, results)
	return results
}

// checkCodes compares the result codes with want, counting each run of equal codes once.
func checkCodes(t *testing.T, results []store.Result, want ...quipu.Code) {
	t.Helper()
	var got []quipu.Code
	for _, r := range results {
		got = append(got, r.Code)
	}
	if got = slices.Compact(got); !slices.Equal(got, want) {
		t.Errorf("got codes %v, want %v", got, want)
	}
}

// checkValues reads the counters of the tenants t0, t1 and so on with one call.
func checkValues(t *testing.T, r store.Reader, want ...int64) {
	t.Helper()
	ops, results := make([]store.Op, len(want)), make([]store.Result, len(want))
	for i := range ops {
		ops[i] = store.Op{Kind: store.OpGet, Tenant: fmt.Sprint("t", i), Name: longName}
	}
	if err := r.Read(t.Context(), ops, results); err != nil {
		t.Fatal(err)
	}
	for i := range want {
		if results[i].Value != quipu.Int(want[i]) {
			t.Errorf("tenant t%d: got %d, want %d", i, results[i].Value.Floor(), want[i])
		}
	}
}

func newRouter(t *testing.T, stores ...store.Store) *pool.Router {
	var pools []*pool.Pool
	for _, s := range stores {
		p, err := pool.New(pool.Config{Store: s, EntryBytes: limit.ShardBatchBytes})
		if err != nil {
			t.Fatal(err)
		}
		pools = append(pools, p)
	}
	r := pool.NewRouter(pools, func(tenant string) int { return memshards.ShardOf(tenant) % len(pools) })
	t.Cleanup(r.Close)
	return r
}

func newStore() *memstore.Store { return memstore.New(memstore.Config{}) }

// TestRouterMatchesOneStore compares random submissions with the same submissions on an unsharded store.
func TestRouterMatchesOneStore(t *testing.T) {
	shards := memshards.New(t, nil)
	single, err := pool.New(pool.Config{Store: newStore()})
	if err != nil {
		t.Fatal(err)
	}
	defer single.Close()
	rng := rand.New(rand.NewPCG(1, 2))
	done := make(chan struct{}, 1)
	for round := range 30 {
		s := &pool.Submission{Done: func(*pool.Submission) { done <- struct{}{} }}
		for range 1 + rng.IntN(20) {
			ops := incrs(fmt.Sprint("t", rng.IntN(1+round%6)), 1+rng.IntN(300))
			switch rng.IntN(8) {
			case 0:
				ops = []store.Op{{Kind: store.OpDropAll}}
			case 1, 2, 3:
				ops[len(ops)-1].Options = &store.Options{Upper: new(quipu.Int(rng.Int64N(1000)))}
				s.Groups = append(s.Groups, store.Group{First: len(s.Ops), Count: len(ops), AllOrNothing: true})
			}
			s.Ops = append(s.Ops, ops...)
		}
		shards.Submit(s)
		<-done
		want := make([]store.Result, len(s.Ops))
		single.Do(t.Context(), s.Ops, s.Groups, want)
		for i, got := range s.Results {
			if got.Code != want[i].Code || got.Value != want[i].Value || got.Old != want[i].Old {
				t.Fatalf("round %d, operation %d: got %+v, want %+v", round, i, got, want[i])
			}
		}
	}
	if got, want := shards.Stats().ClientOps, single.Stats().ClientOps; got != want {
		t.Errorf("got %d client operations, want %d", got, want)
	}
}

func TestRouterStopsShardAfterFailedPiece(t *testing.T) {
	perPiece := int64(limit.ShardBatchBytes / store.MaxEncodedOpSize(new(incr("t0"))))
	for _, test := range []struct {
		fault memstore.Fault
		codes []quipu.Code
		value int64
	}{
		{memstore.FailBefore, []quipu.Code{ok, notReady, ok}, perPiece},
		{memstore.LoseResult, []quipu.Code{ok, unknown, deadline, ok}, 2 * perPiece},
	} {
		shards := memshards.New(t, nil)
		shards.Inject(0, memstore.NoFault, test.fault)
		checkCodes(t, do(t, shards.Router, append(incrs("t0", 3500), incrs("t1", 2000)...)), test.codes...)
		checkValues(t, shards, test.value, 2000)
		if s := shards.Stats(); s.Ops+s.Unknown+s.Rejected != 5500 || s.ClientOps != uint64(test.value+2000) {
			t.Errorf("got stats %+v, want 5500 operations in total, of which %d were committed", s, test.value+2000)
		}
	}
}

func TestRouterRejectsGroups(t *testing.T) {
	for name, test := range map[string]struct {
		ops     []store.Op
		watches []store.Watch
		code    quipu.Code
		message string
	}{
		"two shards":           {[]store.Op{incr("t0"), incr("t1")}, nil, quipu.CodeUnsupported, `"t0" and "t1"`},
		"two tenants, 1 shard": {[]store.Op{incr("t0"), incr("t4")}, nil, quipu.CodeUnsupported, "one tenant"},
		"watch on other tenant": {
			incrs("t0", 1), []store.Watch{{Tenant: "t4", Name: "a"}}, quipu.CodeUnsupported, "one tenant",
		},
		"drop all":  {[]store.Op{{Kind: store.OpDropAll}}, nil, quipu.CodeUnsupported, "FLUSHALL"},
		"too large": {incrs("t0", 1000), nil, quipu.CodeTooLarge, "524288"},
		"too many watches": {
			incrs("t0", 1), slices.Repeat([]store.Watch{{Tenant: "t0", Name: longName}}, 1000), quipu.CodeTooLarge, "524288",
		},
	} {
		t.Run(name, func(t *testing.T) {
			shards := memshards.New(t, nil)
			group := store.Group{First: 1, Count: len(test.ops), Watches: test.watches}
			checkCodes(t, do(t, shards.Router, slices.Concat(incrs("t0", 1), test.ops, incrs("t0", 1)), group),
				ok, test.code, ok)
			checkValues(t, shards, 2, 0, 0, 0, 0)
			err := shards.AtomicLimits().Check(test.ops, []store.Group{group})
			if !strings.Contains(fmt.Sprint(err), test.message) {
				t.Errorf("got error %v, want one that contains %q", err, test.message)
			}
		})
	}
}

func TestRouterDropAll(t *testing.T) {
	dropAll := []store.Op{{Kind: store.OpDropAll, Options: &store.Options{ID: store.RequestID{Key: "k"}}}}
	for _, fault := range []memstore.Fault{memstore.FailBefore, memstore.LoseResult} {
		for shard := range memshards.Count {
			shards := memshards.New(t, nil)
			do(t, shards.Router, []store.Op{incr("t0"), incr("t1"), incr("t2"), incr("t3"), incr("t4")})
			shards.Inject(shard, fault)
			checkCodes(t, do(t, shards.Router, dropAll), unknown)
			r := do(t, shards.Router, dropAll)[0]
			if r.Code != ok || r.Old != quipu.Int(5) || r.Replayed != (fault == memstore.LoseResult) {
				t.Errorf("retry after fault %d in shard %d: got %+v, want 5 deleted names", fault, shard, r)
			}
			checkValues(t, shards, 0, 0, 0, 0, 0)
		}
	}
	shards := memshards.New(t, nil)
	for shard := range memshards.Count {
		shards.Inject(shard, memstore.FailBefore)
	}
	checkCodes(t, do(t, shards.Router, dropAll), notReady)
}

// stalledStore never completes a batch, and fails all reads.
type stalledStore struct{ store.Store }

func (stalledStore) Submit(*store.Batch, func(*store.Batch))                {}
func (stalledStore) Read(context.Context, []store.Op, []store.Result) error { return quipu.ErrNotReady }
func (stalledStore) WhenCurrent(_ time.Duration, done func(error))          { done(quipu.ErrNotReady) }
func (s stalledStore) Stale() (store.Reader, time.Duration)                 { return s, time.Minute }
func (stalledStore) List(context.Context, store.ListRequest) (store.ListPage, error) {
	return store.ListPage{}, quipu.ErrNotReady
}

// TestRouterStalledShard checks each way in which a split submission can stop waiting for a shard.
func TestRouterStalledShard(t *testing.T) {
	ops := append(incrs("t0", 2000), incrs("t1", 2000)...)
	for name, run := range map[string]func(*testing.T, *pool.Router) []store.Result{
		"deadline": func(t *testing.T, r *pool.Router) []store.Result { return do(t, r, ops) },
		"cancel": func(t *testing.T, r *pool.Router) []store.Result {
			ctx, cancel := context.WithCancel(t.Context())
			time.AfterFunc(time.Second, cancel)
			start, results := time.Now(), make([]store.Result, len(ops))
			if r.Do(ctx, ops, nil, results); time.Since(start) >= limit.Deadline {
				t.Error("Do ignored the cancellation")
			}
			return results
		},
		"shutdown": func(t *testing.T, r *pool.Router) (results []store.Result) {
			r.Submit(&pool.Submission{Ops: ops, Done: func(s *pool.Submission) { results = s.Results }})
			synctest.Wait()
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			if err := r.Shutdown(ctx); !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("Shutdown: got %v, want a timeout", err)
			}
			late := &pool.Submission{Ops: ops, Done: func(*pool.Submission) {}}
			r.Submit(late)
			checkCodes(t, late.Results, notReady)
			return results
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				healthy := newStore()
				checkCodes(t, run(t, newRouter(t, stalledStore{newStore()}, healthy)), unknown, deadline, ok)
				checkValues(t, healthy, 0, 2000)
			})
		})
	}
}

func TestRouterReadsWithFailedShard(t *testing.T) {
	r := newRouter(t, newStore(), stalledStore{newStore()})
	do(t, r, incrs("t0", 3))
	stale, age := r.Stale()
	if age != time.Minute {
		t.Errorf("got age %v, want that of the oldest shard", age)
	}
	for _, reader := range []store.Reader{r, stale} {
		checkValues(t, reader, 3)
		ops := []store.Op{{Kind: store.OpGet, Tenant: "t0", Name: "a"}, {Kind: store.OpGet, Tenant: "t1", Name: "a"}}
		if results := make([]store.Result, 2); reader.TryRead(ops, results) || reader.Read(t.Context(), ops, results) == nil {
			t.Error("a read of both shards succeeded")
		}
		if _, err := reader.List(t.Context(), store.ListRequest{Target: store.ListTenants, Limit: 10}); err == nil {
			t.Error("a list of tenants succeeded")
		}
	}
	var errs []error
	r.WhenCurrent(time.Second, func(err error) { errs = append(errs, err) })
	if len(errs) != 1 || errs[0] == nil {
		t.Errorf("WhenCurrent: got %v, want one error", errs)
	}
}

// sparseStore hides the tenants that start with "a", like a store whose page holds only dropped tenants.
type sparseStore struct{ store.Store }

func (s sparseStore) List(ctx context.Context, req store.ListRequest) (store.ListPage, error) {
	req.Limit = min(req.Limit, 3)
	page, err := s.Store.List(ctx, req)
	page.Entries = slices.DeleteFunc(page.Entries, func(e store.ListEntry) bool { return e.Name[0] == 'a' })
	return page, err
}

func TestRouterListsTenants(t *testing.T) {
	r := newRouter(t, newStore(), sparseStore{newStore()}, newStore(), newStore())
	var want []string
	for i := range 100 {
		tenant := fmt.Sprintf("%c%d", 'a'+i%3, i)
		do(t, r, incrs(tenant, 1))
		if tenant[0] != 'a' || memshards.ShardOf(tenant) != 1 {
			want = append(want, tenant)
		}
	}
	slices.Sort(want)
	for _, pageSize := range []int{1, 2, 7, 1000} {
		var got []string
		for page := (store.ListPage{More: true}); page.More; {
			var err error
			page, err = r.List(t.Context(), store.ListRequest{Target: store.ListTenants, After: page.After, Limit: pageSize})
			if err != nil || len(page.Entries) > pageSize {
				t.Fatalf("got %d entries and error %v, want at most %d entries", len(page.Entries), err, pageSize)
			}
			for _, e := range page.Entries {
				got = append(got, e.Name)
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("pages of %d: got %v, want %v", pageSize, got, want)
		}
	}
}

func TestRouterSubmitAll(t *testing.T) {
	shards := memshards.New(t, nil)
	done := make(chan *pool.Submission, 10)
	var ss []*pool.Submission
	for _, ops := range [][]store.Op{
		incrs("t0", 1), incrs("t1", 1), {incr("t2"), incr("t3")}, incrs("t0", 1), incrs("t1", 1),
	} {
		ss = append(ss, &pool.Submission{Ops: ops, Done: func(s *pool.Submission) { done <- s }})
	}
	shards.SubmitAll(ss)
	for range ss {
		checkCodes(t, (<-done).Results, ok)
	}
	checkValues(t, shards, 2, 2, 1, 1)
	if got := shards.Stats().Batches; got != memshards.Count {
		t.Errorf("got %d batches, want one per shard", got)
	}
}

// rejectingStore completes batches without allocating.
type rejectingStore struct{ store.Store }

func (rejectingStore) Submit(b *store.Batch, done func(*store.Batch)) {
	b.Code = notReady
	done(b)
}

func TestRouterPassesThroughWithoutAllocating(t *testing.T) {
	r := newRouter(t, rejectingStore{newStore()}, rejectingStore{newStore()})
	done := make(chan struct{}, 2)
	signal := func(*pool.Submission) { done <- struct{}{} }
	ss := []*pool.Submission{
		{Ops: incrs("t1", 3), Groups: []store.Group{{Count: 2}}, Done: signal},
		{Ops: []store.Op{incr("t0"), incr("t2")}, Done: signal},
	}
	allocs := testing.AllocsPerRun(100, func() {
		r.SubmitAll(ss)
		<-done
		<-done
	})
	if allocs > 0 {
		t.Errorf("got %v allocations, want 0", allocs)
	}
}
