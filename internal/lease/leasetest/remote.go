package leasetest

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/lease"
	"github.com/quipudb/quipu/internal/network/faultproxy"
	"github.com/quipudb/quipu/internal/testutil/poll"
	"github.com/quipudb/quipu/internal/testutil/testserver"
)

// Client is a client of an external lease service.
type Client interface {
	lease.Acquirer
	lease.Watcher
	UnavailableFor() time.Duration
	Close() error
}

// Remote runs conformance tests against an external lease service, such as etcd.
type Remote struct {
	// Endpoints are the addresses of the servers.
	Endpoints []string
	// TTL is how long a lease lasts without renewal.
	TTL time.Duration
	// Open returns a client for the leases of the named Quipu cluster.
	Open func(endpoints []string, cluster string, ttl time.Duration) (Client, error)
	// Expire deletes h's lease on the server without notifying its holder.
	Expire func(t *testing.T, cluster string, h lease.Holder)
}

// newClient opens a client that connects through its own fault proxies.
func (r *Remote) newClient(t *testing.T, cluster string) (Client, *testserver.Proxies) {
	t.Helper()
	proxies := testserver.NewProxies(t, r.Endpoints)
	c, err := r.Open(proxies.Endpoints, cluster, r.TTL)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c, proxies
}

// clusterID returns an ID that is unique to the test, so that tests can share a server.
func clusterID(t *testing.T) string { return fmt.Sprintf("%x", t.Name()) }

// waitForOutage waits until c reports that the service is unavailable.
func waitForOutage(t *testing.T, c Client) {
	t.Helper()
	poll.Until(t, "the client to detect the outage", func() bool { return c.UnavailableFor() > 0 })
}

// Run runs both conformance suites, and the tests that need real servers.
func (r *Remote) Run(t *testing.T) {
	t.Run("watcher", func(t *testing.T) { RunWatcher(t, r.watcherHarness) })
	t.Run("acquirer", func(t *testing.T) { RunAcquirer(t, r.acquirerHarness) })
	t.Run("reacquire after expiry", r.testReacquire)
	t.Run("stalled connections", r.testStalled)
}

// watcherHarness gives each node its own client, and kills a node by cutting its connections.
func (r *Remote) watcherHarness(t *testing.T) WatcherHarness {
	watcher, watcherProxies := r.newClient(t, clusterID(t))
	var epoch uint64
	nodes := make(map[lease.Holder]*testserver.Proxies)
	return WatcherHarness{
		Watcher: watcher,
		Start: func(h lease.Holder) {
			t.Helper()
			c, proxies := r.newClient(t, clusterID(t))
			nodes[h] = proxies
			epoch++
			if _, err := c.Acquire(t.Context(), h, epoch); err != nil {
				t.Fatal(err)
			}
		},
		Kill: func(h lease.Holder) { nodes[h].Set(faultproxy.Cut) },
		SetPartitioned: func(partitioned bool) {
			t.Helper()
			if !partitioned {
				watcherProxies.Set(faultproxy.Open)
				return
			}
			watcherProxies.Set(faultproxy.Cut)
			waitForOutage(t, watcher)
		},
	}
}

func (r *Remote) acquirerHarness(t *testing.T) AcquirerHarness {
	c, proxies := r.newClient(t, clusterID(t))
	return AcquirerHarness{
		Acquirer: c, Watcher: c,
		Expire: func(h lease.Holder) { r.Expire(t, clusterID(t), h) },
		SetPartitioned: func(partitioned bool) {
			if partitioned {
				proxies.Set(faultproxy.Cut)
			} else {
				proxies.Set(faultproxy.Open)
			}
		},
	}
}

// testReacquire checks that Hold outlasts a partition longer than the TTL and then reacquires the
// lease.
func (r *Remote) testReacquire(t *testing.T) {
	watcher, _ := r.newClient(t, clusterID(t))
	node, proxies := r.newClient(t, clusterID(t))
	w := watch(t, watcher)
	ctx, stop := context.WithCancel(t.Context())
	holdErr := make(chan error, 1)
	go func() { holdErr <- lease.Hold(ctx, node, a1, 1) }()
	w.expect(leaseAcquired(a1))
	proxies.Set(faultproxy.Cut)
	w.expect(leaseEnded(a1))
	select {
	case err := <-holdErr:
		t.Fatalf("Hold returned %v during the partition", err)
	default:
	}
	proxies.Set(faultproxy.Open)
	w.expect(leaseAcquired(a1))
	stop()
	w.expect(leaseEnded(a1))
	if err := <-holdErr; !errors.Is(err, context.Canceled) {
		t.Errorf("Hold returned %v, want its context's error", err)
	}
}

// testStalled checks that an open but unresponsive connection is treated as an outage.
func (r *Remote) testStalled(t *testing.T) {
	c, proxies := r.newClient(t, clusterID(t))
	w := watch(t, c)
	heldLease, err := c.Acquire(t.Context(), a1, 1)
	if err != nil {
		t.Fatal(err)
	}
	w.expect(leaseAcquired(a1))
	proxies.Set(faultproxy.Stalled)
	waitForOutage(t, c)
	expectNotLost(t, heldLease)
	r.Expire(t, clusterID(t), a1)
	expectNotLost(t, heldLease)
	w.expectNothing()
	proxies.Set(faultproxy.Open)
	expectLost(t, heldLease)
	w.expect(leaseEnded(a1))
}

// RunLeaderKilled checks that a replicated service loses no lease when kill terminates its leader, and
// that it still detects the next node failure.
func (r *Remote) RunLeaderKilled(t *testing.T, kill func()) {
	s := r.watcherHarness(t)
	s.Start(a1)
	s.Start(b1)
	w := watch(t, s.Watcher)
	w.expectBoth(leaseAcquired(a1), leaseAcquired(b1))
	kill()
	s.Kill(b1)
	w.expect(leaseEnded(b1))
	s.Start(a2)
	w.expect(leaseEnded(a1))
	w.expect(leaseAcquired(a2))
}

// RunDataLoss checks that nodes reacquire their leases after wipe restarts the service without its
// data.
func (r *Remote) RunDataLoss(t *testing.T, wipe func()) {
	c, _ := r.newClient(t, clusterID(t))
	w := watch(t, c)
	go lease.Hold(t.Context(), c, a1, 1)
	w.expect(leaseAcquired(a1))
	for range 3 { // advance the client's revision beyond that of the restarted service
		b, err := c.Acquire(t.Context(), b1, 1)
		if err != nil {
			t.Fatal(err)
		}
		w.expect(leaseAcquired(b1))
		if err := b.Release(t.Context()); err != nil {
			t.Fatal(err)
		}
		w.expect(leaseEnded(b1))
	}
	wipe()
	w.expect(leaseEnded(a1))
	w.expect(leaseAcquired(a1))
}
