package nodecounter

import (
	"context"
	"errors"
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

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// node is a meter on a pool, with requests that are counted when they are
// answered, as an edge does.
type node struct {
	t        *testing.T
	meter    *Meter
	pool     *pool.Pool
	requests atomic.Uint64
}

func start(t *testing.T, s store.Store, sources ...Source) *node {
	return startWith(t, s, Config{Sources: sources})
}

func startWith(t *testing.T, s store.Store, cfg Config) *node {
	n := &node{t: t}
	cfg.Node, cfg.TotalRequests = "n1", n.requests.Load
	n.meter = New(cfg)
	var err error
	if n.pool, err = pool.New(pool.Config{Store: s, Meter: n.meter}); err != nil {
		t.Fatal(err)
	}
	n.meter.Start(n.pool)
	return n
}

func (n *node) stop() {
	n.t.Helper()
	if err := n.meter.Stop(context.Background()); err != nil {
		n.t.Error(err)
	}
	n.pool.Close()
}

func (n *node) add() quipu.Code {
	results := make([]quipu.Result, 1)
	n.pool.Do(context.Background(), []quipu.Op{{Kind: quipu.KindAdd, Tenant: quipu.DefaultTenant, Name: "hits", Value: 1}}, nil, results)
	n.requests.Add(1)
	return results[0].Code
}

func want(t *testing.T, s store.Store, figures map[string]int64) {
	t.Helper()
	got, err := Lifetime(context.Background(), s, "n1")
	if err != nil {
		t.Fatal(err)
	}
	if !maps.Equal(got, figures) {
		t.Fatalf("the figures are %v, want %v", got, figures)
	}
}

// TestRestart: figures go on from where they were, and are read by name.
func TestRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := memstore.New(memstore.Config{})
		for life := int64(1); life <= 2; life++ {
			began := time.Now()
			n := start(t, s, Source{Name: "errors/http", Read: func() uint64 { return 3 }},
				Source{Name: "uptime", Read: func() uint64 { return uint64(time.Since(began) / time.Second) }})
			n.add()
			n.requests.Add(4) // reads
			time.Sleep(5 * time.Second)
			n.stop()
			want(t, s, map[string]int64{Starts: life, Requests: 5 * life, Operations: life, "errors/http": 3 * life, "uptime": 5 * life})
		}
		if got, err := Lifetime(context.Background(), s, "n"); err != nil || len(got) != 0 {
			t.Fatalf("a node that never ran has %v, %v", got, err)
		}
	})
}

// eachWay runs a test with figures that ride in the batches they count, and with periodic
// ones.
func eachWay(t *testing.T, test func(t *testing.T, cfg Config)) {
	for name, periodic := range map[string]bool{"riding": false, "periodic": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { test(t, Config{Periodic: periodic}) })
		})
	}
}

// TestPeriodic: nothing of the node's own rides with what clients write.
func TestPeriodic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var own atomic.Int32
		s := memstore.New(memstore.Config{Fault: func(b *store.Batch) memstore.Fault {
			for i := range b.Records {
				if b.Records[i].Op.Tenant == quipu.NodeTenant {
					own.Add(1)
				}
			}
			return memstore.NoFault
		}})
		n := startWith(t, s, Config{Periodic: true})
		defer n.stop()
		synctest.Wait()
		own.Store(0)
		for range 10 {
			n.add()
		}
		if own.Load() > 0 {
			t.Error("figures ride with others' operations")
		}
		time.Sleep(2 * period)
		want(t, s, map[string]int64{Starts: 1, Requests: 10, Operations: 10})
	})
}

// TestIdleNodeRests: the sources are committed each second while clients write,
// else each ten seconds, and not at all when nothing has changed.
func TestIdleNodeRests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var batches atomic.Int32
		var stuck atomic.Bool
		s := memstore.New(memstore.Config{Fault: func(*store.Batch) memstore.Fault { batches.Add(1); return memstore.NoFault }})
		began := time.Now()
		n := start(t, s, Source{Name: "uptime", Read: func() uint64 {
			if stuck.Load() {
				return 0
			}
			return uint64(time.Since(began))
		}})
		defer n.stop()
		during := func(d time.Duration, least, most int32) {
			t.Helper()
			synctest.Wait()
			batches.Store(0)
			time.Sleep(d)
			synctest.Wait()
			if got := batches.Load(); got < least || got > most {
				t.Errorf("%d batches in %v, want %d to %d", got, d, least, most)
			}
		}
		during(100*time.Second, 9, 10)
		n.add()
		during(2*time.Second, 1, 1)
		during(100*time.Second, 9, 10)
		stuck.Store(true)
		during(100*time.Second, 0, 0)
	})
}

// TestExact: whatever the pool refuses or does not know, and however commits
// fall between the requests, each request is counted once.
func TestExact(t *testing.T) {
	eachWay(t, func(t *testing.T, cfg Config) {
		s := &faulty{Store: memstore.New(memstore.Config{})}
		n := startWith(t, s, cfg)
		var clients sync.WaitGroup
		var operations atomic.Int64
		for range 20 {
			clients.Go(func() {
				for range 200 {
					if rand.IntN(2) == 0 {
						n.requests.Add(1) // a read
					} else if n.add().Outcome() != quipu.NotApplied {
						operations.Add(1)
					}
					time.Sleep(time.Duration(rand.IntN(100)) * time.Millisecond)
				}
			})
		}
		for range 10 { // never ahead of what was answered and what is under way
			time.Sleep(time.Second)
			got, err := Lifetime(context.Background(), s, "n1")
			if err != nil {
				t.Fatal(err)
			}
			if most := n.requests.Load() + 20; got[Requests] > int64(most) {
				t.Fatalf("%d requests are counted, there were at most %d", got[Requests], most)
			}
		}
		clients.Wait()
		s.healthy.Store(true)
		time.Sleep(time.Minute) // the batches under way end
		n.stop()
		want(t, s, map[string]int64{Starts: 1, Requests: 20 * 200, Operations: operations.Load()})
	})
}

// TestUnknownRequestIsCountedOnce: a request whose caller was told unknown rides
// in its batch still, and is not taken for one that rode in none.
func TestUnknownRequestIsCountedOnce(t *testing.T) {
	eachWay(t, func(t *testing.T, cfg Config) {
		s := &slow{memstore.New(memstore.Config{})}
		n := startWith(t, s, cfg)
		if code := n.add(); code != quipu.CodeUnknown {
			t.Fatalf("the caller was told %v", code)
		}
		time.Sleep(time.Minute) // the sources are committed, then the batch ends
		n.stop()
		want(t, s, map[string]int64{Starts: 1, Requests: 1, Operations: 1})
	})
}

// slow answers the batches of clients after half a minute.
type slow struct{ store.Store }

func (s *slow) MaxInFlight() int { return 4 }

func (s *slow) Submit(b *store.Batch, done func(*store.Batch)) {
	s.Store.Submit(b, func(b *store.Batch) {
		if b.Records[0].Op.Tenant == quipu.NodeTenant {
			done(b)
			return
		}
		time.AfterFunc(30*time.Second, func() { done(b) })
	})
}

// faulty refuses some batches, and answers others after a while that is longer
// than a caller waits at times.
type faulty struct {
	store.Store
	healthy atomic.Bool
}

func (f *faulty) MaxInFlight() int { return 4 }

func (f *faulty) Submit(b *store.Batch, done func(*store.Batch)) {
	late := time.Duration(rand.IntN(50)) * time.Millisecond
	if !f.healthy.Load() {
		switch rand.IntN(100) {
		case 0, 1, 2, 3, 4:
			b.Code = quipu.CodeNotReady
			done(b)
			return
		case 5:
			late = 6 * time.Second
		}
	}
	f.Store.Submit(b, func(b *store.Batch) { time.AfterFunc(late, func() { done(b) }) })
}

// TestStopWithoutMajority: a node whose store does not answer stops in time.
func TestStopWithoutMajority(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var held []func()
		s := &silent{Store: memstore.New(memstore.Config{}), hold: func(answer func()) { held = append(held, answer) }}
		n := start(t, s)
		synctest.Wait()
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		if err := n.meter.Stop(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("the meter's stop answered %v", err)
		}
		if err := n.pool.Shutdown(ctx); err == nil {
			t.Fatal("the pool ended though a batch was under way")
		}
		for _, answer := range held {
			answer()
		}
		want(t, s, map[string]int64{Starts: 1})
	})
}

// silent applies batches and answers when the test wants.
type silent struct {
	store.Store
	hold func(answer func())
}

func (s *silent) Submit(b *store.Batch, done func(*store.Batch)) {
	s.Store.Submit(b, func(b *store.Batch) { s.hold(func() { done(b) }) })
}

// TestUnreadableFigure: a counter that can't be read is not told as 0.
func TestUnreadableFigure(t *testing.T) {
	m := New(Config{Node: "n1", Sources: []Source{{Name: "uptime", Read: func() uint64 { return 3 }}}})
	figures, err := m.Figures(t.Context(), oneUnreadable{})
	if !errors.Is(err, quipu.ErrOverflow) || !strings.Contains(err.Error(), Operations) {
		t.Errorf("the error is %v", err)
	}
	if want := []Figure{{Requests, 7, 0}, {Starts, 7, 1}, {"uptime", 7, 3}}; !slices.Equal(figures, want) {
		t.Errorf("the figures are %v, want %v", figures, want)
	}
}

// oneUnreadable reads 7 everywhere but from the operations.
type oneUnreadable struct{}

func (oneUnreadable) Read(_ context.Context, ops []quipu.Op, results []quipu.Result) error {
	for i := range ops {
		results[i].Value = 7
		if ops[i].Name == "n1/"+Operations {
			results[i] = quipu.Result{Code: quipu.CodeOverflow}
		}
	}
	return nil
}
