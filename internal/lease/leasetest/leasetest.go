// Package leasetest provides conformance tests for implementations of package lease, and an in-memory
// reference implementation. Every implementation calls RunWatcher, and those that implement
// lease.Acquirer also call RunAcquirer. Remote runs both against an external service.
package leasetest

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/lease"
)

// timeout limits each wait. It must allow for a lease to expire.
const timeout = time.Minute

// WatcherHarness is a lease service under test by RunWatcher, with hooks to control its nodes.
type WatcherHarness struct {
	Watcher lease.Watcher
	// Start starts incarnation h and returns once it holds its lease.
	Start func(h lease.Holder)
	// Kill simulates a crash of h. Its lease ends immediately or on expiry.
	Kill func(h lease.Holder)
	// SetPartitioned disconnects or reconnects the watchers. When SetPartitioned(true) returns, every
	// watcher has failed to reach the service at least once.
	SetPartitioned func(partitioned bool)
}

// Two incarnations of node a, and one of node b.
var (
	a1 = lease.Holder{Node: "a", Incarnation: "a-first"}
	a2 = lease.Holder{Node: "a", Incarnation: "a-second"}
	b1 = lease.Holder{Node: "b", Incarnation: "b-first"}
)

// RunWatcher runs the conformance tests for lease.Watcher. open must return a service with no leases.
func RunWatcher(t *testing.T, open func(t *testing.T) WatcherHarness) {
	t.Run("existing lease", func(t *testing.T) {
		s := open(t)
		s.Start(a1)
		w := watch(t, s.Watcher)
		w.expect(leaseAcquired(a1))
		s.Start(b1)
		w.expect(leaseAcquired(b1))
	})
	t.Run("node killed", func(t *testing.T) {
		s := open(t)
		s.Start(a1)
		s.Start(b1)
		w, other := watch(t, s.Watcher), watch(t, s.Watcher)
		for _, w := range []*recorder{w, other} {
			w.expectBoth(leaseAcquired(a1), leaseAcquired(b1))
		}
		s.Kill(a1)
		for _, w := range []*recorder{w, other} {
			w.expect(leaseEnded(a1))
		}
		s.Kill(b1)
		w.expect(leaseEnded(b1))
	})
	t.Run("next incarnation", func(t *testing.T) {
		s := open(t)
		s.Start(a1)
		w := watch(t, s.Watcher)
		w.expect(leaseAcquired(a1))
		s.Start(a2)
		w.expect(leaseEnded(a1))
		w.expect(leaseAcquired(a2))
	})
	t.Run("unreachable", func(t *testing.T) {
		s := open(t)
		s.Start(a1)
		s.Start(b1)
		w := watch(t, s.Watcher)
		w.expectBoth(leaseAcquired(a1), leaseAcquired(b1))
		s.SetPartitioned(true)
		w.expectNothing()
		s.SetPartitioned(false)
		// Any spurious change caused by the outage would arrive before these changes.
		s.Kill(a1)
		w.expect(leaseEnded(a1))
		s.Start(a2)
		w.expect(leaseAcquired(a2))
	})
	t.Run("node killed while unreachable", func(t *testing.T) {
		s := open(t)
		s.Start(a1)
		w := watch(t, s.Watcher)
		w.expect(leaseAcquired(a1))
		s.SetPartitioned(true)
		s.Kill(a1)
		w.expectNothing()
		s.SetPartitioned(false)
		w.expect(leaseEnded(a1))
	})
	t.Run("stop", func(t *testing.T) {
		s := open(t)
		s.Start(a1)
		w := watch(t, s.Watcher)
		w.expect(leaseAcquired(a1))
		w.stop()
		if err := <-w.watchErr; !errors.Is(err, context.Canceled) {
			t.Errorf("Watch returned %v, want its context's error", err)
		}
	})
}

func leaseAcquired(h lease.Holder) lease.Change { return lease.Change{Holder: h, Held: true} }
func leaseEnded(h lease.Holder) lease.Change    { return lease.Change{Holder: h} }

// recorder queues the changes reported by a running Watch call.
type recorder struct {
	t        *testing.T
	stop     context.CancelFunc
	watchErr chan error

	mu      sync.Mutex
	changes []lease.Change
	ready   chan struct{} // signaled when a change is queued
}

func watch(t *testing.T, watcher lease.Watcher) *recorder {
	ctx, cancel := context.WithCancel(t.Context())
	w := &recorder{t: t, stop: cancel, watchErr: make(chan error, 1), ready: make(chan struct{}, 1)}
	go func() { w.watchErr <- watcher.Watch(ctx, w.record) }()
	return w
}

func (w *recorder) record(c lease.Change) {
	w.mu.Lock()
	w.changes = append(w.changes, c)
	w.mu.Unlock()
	select {
	case w.ready <- struct{}{}:
	default:
	}
}

func (w *recorder) next() lease.Change {
	w.t.Helper()
	deadline := time.After(timeout)
	for {
		w.mu.Lock()
		if len(w.changes) > 0 {
			c := w.changes[0]
			w.changes = w.changes[1:]
			w.mu.Unlock()
			return c
		}
		w.mu.Unlock()
		select {
		case <-w.ready:
		case err := <-w.watchErr:
			w.t.Fatalf("Watch returned %v", err)
		case <-deadline:
			w.t.Fatalf("got no change within %v", timeout)
		}
	}
}

func (w *recorder) expect(want lease.Change) {
	w.t.Helper()
	if got := w.next(); got != want {
		w.t.Fatalf("got %+v, want %+v", got, want)
	}
}

// expectBoth expects two changes in any order.
func (w *recorder) expectBoth(x, y lease.Change) {
	w.t.Helper()
	first, second := w.next(), w.next()
	if (first != x || second != y) && (first != y || second != x) {
		w.t.Fatalf("got %+v and %+v, want %+v and %+v", first, second, x, y)
	}
}

func (w *recorder) expectNothing() {
	w.t.Helper()
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.changes) > 0 {
		w.t.Fatalf("got %+v, want no changes", w.changes)
	}
}
