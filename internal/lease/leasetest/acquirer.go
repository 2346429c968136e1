package leasetest

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/lease"
)

// AcquirerHarness is a lease service under test by RunAcquirer, with hooks to inject faults.
type AcquirerHarness struct {
	Acquirer lease.Acquirer
	Watcher  lease.Watcher
	// Expire ends h's lease as if it had not been renewed.
	Expire func(h lease.Holder)
	// SetPartitioned disconnects or reconnects the service's clients.
	SetPartitioned func(partitioned bool)
}

// RunAcquirer runs the conformance tests for lease.Acquirer. open must return a service with no
// leases.
func RunAcquirer(t *testing.T, open func(t *testing.T) AcquirerHarness) {
	acquire := func(t *testing.T, s AcquirerHarness, h lease.Holder, epoch uint64) lease.Lease {
		t.Helper()
		l, err := s.Acquirer.Acquire(t.Context(), h, epoch)
		if err != nil {
			t.Fatalf("acquire lease for %+v: %v", h, err)
		}
		return l
	}
	t.Run("release", func(t *testing.T) {
		s := open(t)
		w := watch(t, s.Watcher)
		l := acquire(t, s, a1, 1)
		w.expect(leaseAcquired(a1))
		if err := l.Release(t.Context()); err != nil {
			t.Fatal(err)
		}
		w.expect(leaseEnded(a1))
	})
	t.Run("acquire twice", func(t *testing.T) {
		s := open(t)
		w := watch(t, s.Watcher)
		acquire(t, s, a1, 1)
		w.expect(leaseAcquired(a1))
		second := acquire(t, s, a1, 1)
		expectNotLost(t, second)
		s.Expire(a1)
		expectLost(t, second)
		w.expect(leaseEnded(a1))
	})
	t.Run("newer incarnation", func(t *testing.T) {
		s := open(t)
		first := acquire(t, s, a1, 1)
		second := acquire(t, s, a2, 2)
		expectLost(t, first)
		if _, err := s.Acquirer.Acquire(t.Context(), a1, 1); !errors.Is(err, lease.ErrSuperseded) {
			t.Errorf("Acquire by the old incarnation: got %v, want ErrSuperseded", err)
		}
		expectNotLost(t, second)
	})
	t.Run("unreachable", func(t *testing.T) {
		s := open(t)
		l := acquire(t, s, a1, 1)
		s.SetPartitioned(true)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := s.Acquirer.Acquire(ctx, b1, 1); err == nil || errors.Is(err, lease.ErrSuperseded) {
			t.Errorf("Acquire during an outage: got %v, want an error other than ErrSuperseded", err)
		}
		expectNotLost(t, l)
		s.Expire(a1)
		expectNotLost(t, l) // the holder cannot learn of the expiry during the partition
		s.SetPartitioned(false)
		expectLost(t, l)
	})
	t.Run("Hold reacquires", func(t *testing.T) {
		s := open(t)
		w := watch(t, s.Watcher)
		ctx, stop := context.WithCancel(t.Context())
		holdErr := make(chan error, 1)
		go func() { holdErr <- lease.Hold(ctx, s.Acquirer, a1, 1) }()
		w.expect(leaseAcquired(a1))
		s.Expire(a1)
		w.expect(leaseEnded(a1))
		w.expect(leaseAcquired(a1))
		stop()
		w.expect(leaseEnded(a1))
		if err := <-holdErr; !errors.Is(err, context.Canceled) {
			t.Errorf("Hold returned %v, want its context's error", err)
		}
	})
	t.Run("Hold returns when superseded", func(t *testing.T) {
		s := open(t)
		w := watch(t, s.Watcher)
		holdErr := make(chan error, 1)
		go func() { holdErr <- lease.Hold(t.Context(), s.Acquirer, a1, 1) }()
		w.expect(leaseAcquired(a1))
		acquire(t, s, a2, 2)
		w.expect(leaseEnded(a1))
		w.expect(leaseAcquired(a2))
		select {
		case err := <-holdErr:
			if !errors.Is(err, lease.ErrSuperseded) {
				t.Errorf("Hold returned %v, want ErrSuperseded", err)
			}
		case <-time.After(timeout):
			t.Error("Hold did not return after it was superseded")
		}
	})
}

func expectLost(t *testing.T, l lease.Lease) {
	t.Helper()
	select {
	case <-l.Lost():
	case <-time.After(timeout):
		t.Fatal("timed out waiting for the lease to be reported lost")
	}
}

func expectNotLost(t *testing.T, l lease.Lease) {
	t.Helper()
	select {
	case <-l.Lost():
		t.Fatal("the lease was reported lost without confirmation from the service")
	default:
	}
}
