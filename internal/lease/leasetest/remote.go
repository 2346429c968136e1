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

// Remote runs conformance tests against an external lease service, such as etcd.
type Remote struct {
	// Endpoints are the addresses of the servers.
	Endpoints []string
	// TTL is how long a lease lasts without renewal.
	TTL time.Duration
	// Open returns a client for the leases of the named Quipu cluster.
	Open func(endpoints []string, cluster string, ttl time.Duration) (lease.Service, error)
	// Expire deletes h's lease on the server without notifying its holder.
	Expire func(t *testing.T, cluster string, h lease.Holder)
}

// newClient opens a client that connects through its own fault proxies.
func (r *Remote) newClient(t *testing.T, cluster string) (lease.Service, *testserver.Proxies) {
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

// Run runs the conformance tests, and the tests that need real servers.
func (r *Remote) Run(t *testing.T) {
	Run(t, r.harness)
	t.Run("reacquire after expiry", r.testReacquire)
	t.Run("stalled connections", r.testStalled)
}

func (r *Remote) harness(t *testing.T) Harness {
	c, proxies := r.newClient(t, clusterID(t))
	return Harness{
		Service: c,
		Expire:  func(h lease.Holder) { r.Expire(t, clusterID(t), h) },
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
	c, _ := r.newClient(t, clusterID(t))
	node, proxies := r.newClient(t, clusterID(t))
	ctx, stop := context.WithCancel(t.Context())
	holdErr := make(chan error, 1)
	go func() { holdErr <- lease.Hold(ctx, node, a1, 1) }()
	expectHolders(t, c, a1)
	proxies.Set(faultproxy.Cut)
	expectHolders(t, c)
	select {
	case err := <-holdErr:
		t.Fatalf("Hold returned %v during the partition", err)
	default:
	}
	proxies.Set(faultproxy.Open)
	expectHolders(t, c, a1)
	stop()
	expectHolders(t, c)
	if err := <-holdErr; !errors.Is(err, context.Canceled) {
		t.Errorf("Hold returned %v, want its context's error", err)
	}
}

// testStalled checks that an open but unresponsive connection is treated as an outage.
func (r *Remote) testStalled(t *testing.T) {
	c, proxies := r.newClient(t, clusterID(t))
	heldLease := acquire(t, c, a1, 1)
	expectHolders(t, c, a1)
	proxies.Set(faultproxy.Stalled)
	if holders, err := c.List(t.Context()); err == nil || c.UnavailableFor() == 0 {
		t.Errorf("got %v, %v and an outage of %v; want an error and an outage", holders, err, c.UnavailableFor())
	}
	expectNotLost(t, heldLease)
	r.Expire(t, clusterID(t), a1)
	expectNotLost(t, heldLease)
	proxies.Set(faultproxy.Open)
	expectLost(t, heldLease)
	expectHolders(t, c)
}

// RunLeaderKilled checks that a replicated service loses no lease when kill terminates its leader, and
// that it still detects the next node failure.
func (r *Remote) RunLeaderKilled(t *testing.T, kill func()) {
	c, _ := r.newClient(t, clusterID(t))
	b, proxies := r.newClient(t, clusterID(t))
	first := acquire(t, c, a1, 1)
	acquire(t, b, b1, 1)
	kill()
	proxies.Set(faultproxy.Cut)
	expectHolders(t, c, a1)
	expectNotLost(t, first)
	acquire(t, c, a2, 2)
	expectHolders(t, c, a2)
}

// RunDataLoss checks that nodes reacquire their leases after wipe restarts the service without its
// data.
func (r *Remote) RunDataLoss(t *testing.T, wipe func()) {
	c, _ := r.newClient(t, clusterID(t))
	go lease.Hold(t.Context(), c, a1, 1)
	expectHolders(t, c, a1)
	for range 3 { // advance the client's revision beyond that of the restarted service
		b := acquire(t, c, b1, 1)
		expectHolders(t, c, a1, b1)
		if err := b.Release(t.Context()); err != nil {
			t.Fatal(err)
		}
		expectHolders(t, c, a1)
	}
	wipe()
	expectHolders(t, c, a1)
}
