package leasetest

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/lease"
	"github.com/quipudb/quipu/internal/network/faultproxy"
	"github.com/quipudb/quipu/internal/testutil/testserver"
)

// Client is a client of a service whose servers are processes of their own.
type Client interface {
	lease.Keeper
	lease.Watcher
	Silence() time.Duration
	Close() error
}

// Remote is such a service.
type Remote struct {
	// Endpoints are its servers'.
	Endpoints []string
	// TTL is how long its leases last.
	TTL time.Duration
	// Open returns a client that connects to the endpoints, for the leases of one
	// cluster of nodes.
	Open func(endpoints []string, cluster string, ttl time.Duration) (Client, error)
	// Expire takes the lease of h away without a word to its holder.
	Expire func(t *testing.T, cluster string, h lease.Holder)
}

// client opens a client over a line of its own.
func (r *Remote) client(t *testing.T, cluster string) (Client, *testserver.Proxies) {
	t.Helper()
	l := testserver.NewProxies(t, r.Endpoints)
	c, err := r.Open(l.Endpoints, cluster, r.TTL)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c, l
}

// cluster names a cluster that has no leases yet.
func cluster(t *testing.T) string { return fmt.Sprintf("%x", t.Name()) }

// silent returns when the client has asked in vain.
func silent(t *testing.T, c Client) {
	t.Helper()
	for deadline := time.Now().Add(patience); c.Silence() == 0; time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the client does not notice that nobody answers")
		}
	}
}

// Run runs both suites on the service, and what only real servers can show.
func (r *Remote) Run(t *testing.T) {
	t.Run("watcher", func(t *testing.T) { Watcher(t, r.watched) })
	t.Run("keeper", func(t *testing.T) { Keeper(t, r.kept) })
	t.Run("expired and taken in place", r.expired)
	t.Run("servers that say nothing", r.unanswered)
}

// watched has each node hold its lease as a client of its own.
func (r *Remote) watched(t *testing.T) Service {
	watcher, cutOff := r.client(t, cluster(t))
	epoch, nodes := uint64(0), make(map[lease.Holder]*testserver.Proxies)
	return Service{
		Watcher: watcher,
		Live: func(h lease.Holder) {
			t.Helper()
			c, l := r.client(t, cluster(t))
			nodes[h] = l
			epoch++
			if _, err := c.Take(t.Context(), h, epoch); err != nil {
				t.Fatal(err)
			}
		},
		Kill: func(h lease.Holder) { nodes[h].Set(faultproxy.Cut) },
		Cut: func(cut bool) {
			t.Helper()
			if !cut {
				cutOff.Set(faultproxy.Open)
				return
			}
			cutOff.Set(faultproxy.Cut)
			silent(t, watcher)
		},
	}
}

func (r *Remote) kept(t *testing.T) KeeperService {
	c, l := r.client(t, cluster(t))
	return KeeperService{
		Keeper: c, Watcher: c,
		Expire: func(h lease.Holder) { r.Expire(t, cluster(t), h) },
		Cut: func(cut bool) {
			if cut {
				l.Set(faultproxy.Cut)
			} else {
				l.Set(faultproxy.Open)
			}
		},
	}
}

// expired: a node that could not reach the service for longer than its lease lasts
// takes a new one in place when it can, and is told of nothing before.
func (r *Remote) expired(t *testing.T) {
	watcher, _ := r.client(t, cluster(t))
	node, l := r.client(t, cluster(t))
	w := watch(t, watcher)
	ctx, stop := context.WithCancel(t.Context())
	returned := make(chan error, 1)
	go func() { returned <- lease.Hold(ctx, node, a1, 1) }()
	w.expect(began(a1))
	l.Set(faultproxy.Cut)
	w.expect(ended(a1))
	select {
	case err := <-returned:
		t.Fatalf("Hold ended with %v", err)
	default:
	}
	l.Set(faultproxy.Open)
	w.expect(began(a1))
	stop()
	w.expect(ended(a1))
	if err := <-returned; !errors.Is(err, context.Canceled) {
		t.Errorf("Hold returned %v, want its context's error", err)
	}
}

// unanswered: connections that stand and say nothing are as good as none.
func (r *Remote) unanswered(t *testing.T) {
	c, l := r.client(t, cluster(t))
	w := watch(t, c)
	held, err := c.Take(t.Context(), a1, 1)
	if err != nil {
		t.Fatal(err)
	}
	w.expect(began(a1))
	l.Set(faultproxy.Stalled)
	silent(t, c)
	notLost(t, held)
	r.Expire(t, cluster(t), a1)
	notLost(t, held)
	w.expectNothing()
	l.Set(faultproxy.Open)
	lost(t, held)
	w.expect(ended(a1))
}

// LeaderKilled tests a service of several servers; kill ends the one that leads them.
// Nobody loses a lease by it, and the next failure is found.
func (r *Remote) LeaderKilled(t *testing.T, kill func()) {
	s := r.watched(t)
	s.Live(a1)
	s.Live(b1)
	w := watch(t, s.Watcher)
	w.expectBoth(began(a1), began(b1))
	kill()
	s.Kill(b1)
	w.expect(ended(b1))
	s.Live(a2)
	w.expect(ended(a1))
	w.expect(began(a2))
}

// Forgotten tests a service that comes back without anything that it knew, as forget has
// it do: nodes take their leases anew.
func (r *Remote) Forgotten(t *testing.T, forget func()) {
	c, _ := r.client(t, cluster(t))
	w := watch(t, c)
	go lease.Hold(t.Context(), c, a1, 1)
	w.expect(began(a1))
	for range 3 { // so that it has seen more than there will be at first
		b, err := c.Take(t.Context(), b1, 1)
		if err != nil {
			t.Fatal(err)
		}
		w.expect(began(b1))
		if err := b.Release(t.Context()); err != nil {
			t.Fatal(err)
		}
		w.expect(ended(b1))
	}
	forget()
	w.expect(ended(a1))
	w.expect(began(a1))
}
