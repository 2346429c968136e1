package nodecounter

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/memshards"
	"github.com/quipudb/quipu/internal/testutil/memstore"
	"github.com/quipudb/quipu/internal/wire"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// testNode is a Meter attached to a pool. Like the API servers, it counts a request on completion.
type testNode struct {
	t     *testing.T
	meter *Meter
	pool  interface {
		Pool
		Do(ctx context.Context, ops []store.Op, groups []store.Group, results []store.Result)
		Shutdown(ctx context.Context) error
		Close()
	}
	requests atomic.Uint64
}

func startNode(t *testing.T, s store.Store, sources ...Source) *testNode {
	return startNodeWithConfig(t, s, testConfig{Config: Config{Sources: sources}})
}

type testConfig struct {
	Config
	sharded bool // use a router, whose pools have no Meter
}

func newMeter(t *testing.T, totalRequests func() uint64, sources ...Source) *Meter {
	runner := background.Goroutines()
	t.Cleanup(runner.Close)
	return New(Config{
		Node: "n1", Sources: sources, TotalRequests: totalRequests, Background: runner, Logger: slog.New(slog.DiscardHandler),
	})
}

func startNodeWithConfig(t *testing.T, s store.Store, cfg testConfig) *testNode {
	n := &testNode{t: t}
	n.meter = newMeter(t, n.requests.Load, cfg.Sources...)
	poolConfig := pool.Config{Store: s, Meter: n.meter}
	if cfg.sharded {
		poolConfig.Meter = nil
	}
	p, err := pool.New(poolConfig)
	if err != nil {
		t.Fatal(err)
	}
	if n.pool = p; cfg.sharded {
		n.pool = pool.NewRouter([]*pool.Pool{p}, func(string) int { return 0 })
	}
	n.meter.Start(n.pool)
	return n
}

func (n *testNode) stop() {
	n.t.Helper()
	if err := n.meter.Stop(context.Background()); err != nil {
		n.t.Error(err)
	}
	n.pool.Close()
}

func (n *testNode) add() quipu.Code {
	results := make([]store.Result, 1)
	op := store.Op{Kind: store.OpAdd, Tenant: quipu.DefaultTenant, Name: "hits", Value: quipu.Int(1)}
	n.pool.Do(context.Background(), []store.Op{op}, nil, results)
	n.requests.Add(1)
	return results[0].Code
}

func checkCounters(t *testing.T, s Lister, counters map[string]int64) {
	t.Helper()
	got, err := Lifetime(context.Background(), s, "n1")
	if err != nil {
		t.Fatal(err)
	}
	if !maps.Equal(got, counters) {
		t.Fatalf("got node counters %v, want %v", got, counters)
	}
}

// TestRestart checks that node counters accumulate across restarts and are separate for each node.
func TestRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := memstore.New(memstore.Config{})
		for starts := int64(1); starts <= 2; starts++ {
			startTime := time.Now()
			n := startNode(t, s, Source{Name: "errors/http", Read: func() uint64 { return 3 }},
				Source{Name: "uptime", Read: func() uint64 { return uint64(time.Since(startTime) / time.Second) }})
			n.add()
			n.requests.Add(4) // reads
			time.Sleep(5 * time.Second)
			n.stop()
			checkCounters(t, s, map[string]int64{
				Starts: starts, Requests: 5 * starts, Operations: starts, "errors/http": 3 * starts, "uptime": 5 * starts,
			})
		}
		// "n" is a prefix of "n1", but must not match its counters.
		if got, err := Lifetime(context.Background(), s, "n"); err != nil || len(got) != 0 {
			t.Fatalf("unknown node: got %v, %v; want no counters", got, err)
		}
	})
}

// forEachMode runs test with a pool and with a router.
func forEachMode(t *testing.T, test func(t *testing.T, cfg testConfig)) {
	for name, sharded := range map[string]bool{"piggybacked": false, "sharded": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { test(t, testConfig{sharded: sharded}) })
		})
	}
}

// TestSplitSubmission checks that a request and its operations count once, however many shards they reach,
// and that the operations of a rejected piece do not count.
func TestSplitSubmission(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		shards := memshards.New(t, nil)
		meter := newMeter(t, func() uint64 { return 1 })
		meter.Start(shards)
		defer meter.Stop(context.Background())
		synctest.Wait()
		shards.Inject(1, memstore.FailBefore)
		shards.Inject(2, memstore.LoseResult)
		ops := []store.Op{
			{Kind: store.OpAdd, Tenant: "t0", Name: "a"},
			{Kind: store.OpAdd, Tenant: "t1", Name: "a"},
			{Kind: store.OpAdd, Tenant: "t2", Name: "a"},
			{Kind: store.OpDropAll},
		}
		shards.Do(t.Context(), ops, nil, make([]store.Result, len(ops)))
		time.Sleep(2 * activePeriod)
		checkCounters(t, shards, map[string]int64{Starts: 1, Requests: 1, Operations: 3})
	})
}

// TestFlushInterval checks that the sources are flushed within a second of a write, otherwise every
// ten seconds, and never if they have not changed.
func TestFlushInterval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var batches atomic.Int32
		var frozen atomic.Bool
		s := memstore.New(memstore.Config{Fault: func(*store.Batch) memstore.Fault {
			batches.Add(1)
			return memstore.NoFault
		}})
		startTime := time.Now()
		n := startNode(t, s, Source{Name: "uptime", Read: func() uint64 {
			if frozen.Load() {
				return 0
			}
			return uint64(time.Since(startTime))
		}})
		defer n.stop()
		checkBatches := func(d time.Duration, minWant, maxWant int32) {
			t.Helper()
			synctest.Wait()
			batches.Store(0)
			time.Sleep(d)
			synctest.Wait()
			if got := batches.Load(); got < minWant || got > maxWant {
				t.Errorf("got %d batches in %v, want %d to %d", got, d, minWant, maxWant)
			}
		}
		checkBatches(100*time.Second, 9, 10)
		n.add()
		checkBatches(2*time.Second, 1, 1)
		checkBatches(100*time.Second, 9, 10)
		frozen.Store(true)
		checkBatches(100*time.Second, 0, 0)
	})
}

// TestRequestsCountedOnce checks that each request is counted exactly once despite rejections,
// timeouts and concurrent flushes.
func TestRequestsCountedOnce(t *testing.T) {
	const numClients, requestsPerClient = 20, 200
	forEachMode(t, func(t *testing.T, cfg testConfig) {
		s := &faultyStore{Store: memstore.New(memstore.Config{})}
		n := startNodeWithConfig(t, s, cfg)
		var clients sync.WaitGroup
		var operations atomic.Int64
		for range numClients {
			clients.Go(func() {
				for range requestsPerClient {
					if rand.IntN(2) == 0 {
						n.requests.Add(1) // a read
					} else if n.add().Outcome() != quipu.NotApplied {
						operations.Add(1)
					}
					time.Sleep(time.Duration(rand.IntN(100)) * time.Millisecond)
				}
			})
		}
		for range 10 { // the counter never exceeds the completed and in-flight requests
			time.Sleep(time.Second)
			got, err := Lifetime(context.Background(), s, "n1")
			if err != nil {
				t.Fatal(err)
			}
			if maxWant := n.requests.Load() + numClients; got[Requests] > int64(maxWant) {
				t.Fatalf("got %d requests, want at most %d", got[Requests], maxWant)
			}
		}
		clients.Wait()
		s.healthy.Store(true)
		time.Sleep(time.Minute) // let the batches in flight complete
		n.stop()
		checkCounters(t, s, map[string]int64{
			Starts: 1, Requests: numClients * requestsPerClient, Operations: operations.Load(),
		})
	})
}

// TestLifetimeIncludesUnflushed checks that Counters reports the total of earlier runs plus the count
// since startup, while flushes are pending, in flight or rejected.
func TestLifetimeIncludesUnflushed(t *testing.T) {
	forEachMode(t, func(t *testing.T, cfg testConfig) {
		s := &faultyStore{Store: memstore.New(memstore.Config{})}
		var bytes atomic.Uint64
		cfg.Sources = []Source{{Name: "bytes", Read: bytes.Load}}
		earlier := map[string]int64{}
		for range 2 {
			s.healthy.Store(false)
			bytes.Store(0)
			n := startNodeWithConfig(t, s, cfg)
			for range 1000 {
				n.requests.Add(1) // a read
				bytes.Add(10)
				time.Sleep(time.Duration(rand.IntN(40)) * time.Millisecond)
				if rand.IntN(10) == 0 && n.add() == quipu.CodeUnknown {
					time.Sleep(10 * time.Second) // let the batch complete
				}
				synctest.Wait()
				counters, err := n.meter.Counters(t.Context(), s)
				if err != nil {
					t.Fatal(err)
				}
				for _, c := range counters {
					if want := earlier[c.Name] + int64(c.SinceStart); c.Lifetime != want {
						t.Errorf("got %+v, want lifetime %d", c, want)
					}
				}
				if t.Failed() {
					break
				}
			}
			s.healthy.Store(true)
			time.Sleep(time.Minute)
			n.stop()
			earlier, _ = Lifetime(t.Context(), s, "n1")
		}
	})
}

// TestUnknownRequestIsCountedOnce checks that a flush does not count a request again after it has
// timed out while its batch is still in flight.
func TestUnknownRequestIsCountedOnce(t *testing.T) {
	forEachMode(t, func(t *testing.T, cfg testConfig) {
		s := &slowStore{memstore.New(memstore.Config{})}
		n := startNodeWithConfig(t, s, cfg)
		if code := n.add(); code != quipu.CodeUnknown {
			t.Fatalf("got %v, want %v", code, quipu.CodeUnknown)
		}
		time.Sleep(time.Minute) // the sources are flushed, and then the batch completes
		n.stop()
		checkCounters(t, s, map[string]int64{Starts: 1, Requests: 1, Operations: 1})
	})
}

// slowStore delays by 30 seconds the completion of commit batches that start with a client's write.
type slowStore struct{ store.Store }

func (s *slowStore) MaxInFlight() int { return 4 }

func (s *slowStore) Submit(b *store.Batch, done func(*store.Batch)) {
	s.Store.Submit(b, func(b *store.Batch) {
		if b.Records[0].Op.Tenant == quipu.NodeTenant {
			done(b)
			return
		}
		time.AfterFunc(30*time.Second, func() { done(b) })
	})
}

// faultyStore rejects some batches and delays the rest, occasionally beyond the caller's deadline.
type faultyStore struct {
	store.Store
	healthy atomic.Bool
}

func (f *faultyStore) MaxInFlight() int { return 4 }

func (f *faultyStore) Submit(b *store.Batch, done func(*store.Batch)) {
	delay := time.Duration(rand.IntN(50)) * time.Millisecond
	if !f.healthy.Load() {
		switch rand.IntN(100) {
		case 0, 1, 2, 3, 4:
			b.Code = quipu.CodeNotReady
			done(b)
			return
		case 5:
			delay = 6 * time.Second
		}
	}
	f.Store.Submit(b, func(b *store.Batch) { time.AfterFunc(delay, func() { done(b) }) })
}

// TestStopWithoutMajority checks that Stop honors its context when the store does not respond.
func TestStopWithoutMajority(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var completions []func()
		s := &stalledStore{Store: memstore.New(memstore.Config{}), hold: func(complete func()) {
			completions = append(completions, complete)
		}}
		n := startNode(t, s)
		synctest.Wait()
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		if err := n.meter.Stop(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("Stop returned %v, want %v", err, context.DeadlineExceeded)
		}
		if err := n.pool.Shutdown(ctx); err == nil {
			t.Fatal("Shutdown succeeded with a batch in flight, want an error")
		}
		for _, complete := range completions {
			complete()
		}
		checkCounters(t, s, map[string]int64{Starts: 1})
	})
}

// stalledStore applies each batch, but passes its completion callback to hold instead of calling it.
type stalledStore struct {
	store.Store
	hold func(complete func())
}

func (s *stalledStore) Submit(b *store.Batch, done func(*store.Batch)) {
	s.Store.Submit(b, func(b *store.Batch) { s.hold(func() { done(b) }) })
}

// TestUnreadableCounter checks that an unreadable counter is omitted rather than reported as 0.
func TestUnreadableCounter(t *testing.T) {
	m := newMeter(t, func() uint64 { return 0 }, Source{Name: "uptime", Read: func() uint64 { return 3 }})
	m.pool = memshards.New(t, nil) // without Start, so that nothing is flushed
	counters, err := m.Counters(t.Context(), partialReader{})
	if !errors.Is(err, quipu.ErrOverflow) || !strings.Contains(err.Error(), Operations) {
		t.Errorf("got error %v, want ErrOverflow for %s", err, Operations)
	}
	want := []wire.NodeCounter{
		{Name: Requests, Lifetime: 7, SinceStart: 0},
		{Name: Starts, Lifetime: 8, SinceStart: 1},
		{Name: "uptime", Lifetime: 10, SinceStart: 3},
	}
	if !slices.Equal(counters, want) {
		t.Errorf("got %v, want %v", counters, want)
	}
}

// partialReader fails to read the Operations counter and returns 7 for all others.
type partialReader struct{}

func (partialReader) Read(_ context.Context, ops []store.Op, results []store.Result) error {
	for i := range ops {
		results[i].Value = quipu.Int(7)
		if ops[i].Name == "n1/"+Operations {
			results[i] = store.Result{Code: quipu.CodeOverflow}
		}
	}
	return nil
}
