package httpapi

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
)

// queuedBackend commits the requests of each tenant one at a time, in the order of arrival. It wastes the
// time of a request whose client leaves during the commit. Requests of any other tenant never finish.
type queuedBackend struct {
	Backend
	turns map[string]chan struct{}
}

// queuedCapacity is the number of requests per second that a queuedBackend commits for a tenant.
const queuedCapacity = 100

func (b queuedBackend) Do(ctx context.Context, ops []store.Op, _ []store.Group, results []store.Result) {
	ctx, cancel := pool.WithTimer(ctx)
	defer cancel()
	select {
	case b.turns[ops[0].Tenant] <- struct{}{}:
		time.Sleep(time.Second / queuedCapacity)
		<-b.turns[ops[0].Tenant]
		time.Sleep(50 * time.Millisecond) // replication
	case <-ctx.Done():
	}
	if ctx.Err() != nil {
		store.FailAll(results, &quipu.Error{Code: quipu.CodeUnknown})
	}
}

// spikeFixture sends open-loop load to a server with a queuedBackend. It runs in a synctest bubble.
type spikeFixture struct {
	server  *Server
	backend queuedBackend
	body    string
	pending sync.WaitGroup
}

func withSpikeFixture(t *testing.T, test func(*testing.T, *spikeFixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := &spikeFixture{body: "{}"}
		f.backend.turns = map[string]chan struct{}{"a": make(chan struct{}, 1), "b": make(chan struct{}, 1)}
		var err error
		if f.server, err = New(Config{Backend: f.backend}); err != nil {
			t.Fatal(err)
		}
		defer f.pending.Wait()
		test(t, f)
	})
}

// offer starts writes at a rate per second. Each makes three attempts. It returns the rate of successes in that time.
func (f *spikeFixture) offer(tenant string, rate, seconds int, timeout time.Duration) (goodput int) {
	var succeeded atomic.Int64
	for range rate * seconds {
		f.pending.Go(func() {
			for range 3 {
				if f.attempt(tenant, timeout) {
					succeeded.Add(1)
					return
				}
			}
		})
		time.Sleep(time.Second / time.Duration(rate))
	}
	return int(succeeded.Load()) / seconds
}

func (f *spikeFixture) attempt(tenant string, timeout time.Duration) (ok bool) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	r := httptest.NewRequestWithContext(ctx, "POST", "/v1/tenants/"+tenant+"/counters/c/add", strings.NewReader(f.body))
	w := httptest.NewRecorder()
	f.server.Handler().ServeHTTP(w, r)
	return w.Code == http.StatusOK
}

func TestSpike(t *testing.T) {
	for name, c := range map[string]struct {
		timeout time.Duration
		padding int
	}{
		"impatient clients": {timeout: time.Second},
		"patient clients":   {timeout: time.Minute},
		"large requests":    {timeout: 3 * time.Second, padding: 2 << 10},
	} {
		t.Run(name, func(t *testing.T) {
			withSpikeFixture(t, func(t *testing.T, f *spikeFixture) {
				f.body += strings.Repeat(" ", c.padding)
				f.pending.Go(func() {
					for range 100 {
						if !f.attempt("b", c.timeout) {
							t.Error("a request of another tenant failed")
						}
						time.Sleep(200 * time.Millisecond)
					}
				})
				if got := f.offer("a", 3*queuedCapacity, 20, c.timeout); got < queuedCapacity*7/10 {
					t.Errorf("during the spike: got %d successes per second, want 70%% of %d", got, queuedCapacity)
				}
				const normal = queuedCapacity * 7 / 10
				f.offer("a", normal, 10, c.timeout)
				shed := f.server.Stats().Shed
				if got := f.offer("a", normal, 5, c.timeout); got < normal-2 || f.server.Stats().Shed > shed {
					t.Errorf("afterwards: got %d of %d successes per second, and %d rejections",
						got, normal, f.server.Stats().Shed-shed)
				}
			})
		})
	}
}

// TestNoSheddingWithoutOverload has many requests in progress, for reasons that shedding would not cure.
func TestNoSheddingWithoutOverload(t *testing.T) {
	for name, load := range map[string]func(*spikeFixture){
		"burst that fits the deadline": func(f *spikeFixture) { f.offer("a", 4*queuedCapacity, 1, time.Minute) },
		"failover": func(f *spikeFixture) {
			f.offer("a", 50, 1, time.Minute)
			f.backend.turns["a"] <- struct{}{}
			f.offer("a", 100, 1, time.Minute)
			f.pending.Go(func() { f.attempt("a", 1200*time.Millisecond) }) // as a load balancer would
			f.offer("a", 50, 2, time.Minute)
			<-f.backend.turns["a"]
		},
		"one tenant is unavailable": func(f *spikeFixture) {
			f.pending.Go(func() { f.offer("unavailable", 2, 10, time.Minute) })
			f.offer("a", 2*queuedCapacity, 1, time.Minute)
			f.offer("a", queuedCapacity, 10, time.Minute)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withSpikeFixture(t, func(t *testing.T, f *spikeFixture) {
				load(f)
				f.pending.Wait()
				if shed := f.server.Stats().Shed; shed > 0 {
					t.Errorf("%d requests were rejected", shed)
				}
			})
		})
	}
}
