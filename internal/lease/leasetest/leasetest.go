// Package leasetest provides conformance tests for implementations of lease.Service, and an in-memory
// reference implementation. Remote runs the tests against an external service, and adds network faults.
package leasetest

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/lease"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

// timeout limits each wait. It must allow for a lease to expire.
const timeout = time.Minute

// Two incarnations of node a, and one of node b.
var (
	a1 = lease.Holder{Node: "a", Incarnation: "a-first"}
	a2 = lease.Holder{Node: "a", Incarnation: "a-second"}
	b1 = lease.Holder{Node: "b", Incarnation: "b-first"}
)

// Harness is a lease service under test, with hooks to inject faults.
type Harness struct {
	lease.Service
	// Expire ends h's lease as if it had not been renewed.
	Expire func(h lease.Holder)
	// SetPartitioned disconnects or reconnects the service's clients.
	SetPartitioned func(partitioned bool)
}

// Run runs the conformance tests. open must return a service with no leases.
func Run(t *testing.T, open func(t *testing.T) Harness) {
	t.Run("release", func(t *testing.T) {
		s := open(t)
		expectHolders(t, s)
		l := acquire(t, s, a1, 1)
		acquire(t, s, b1, 1)
		expectHolders(t, s, a1, b1)
		if err := l.Release(t.Context()); err != nil {
			t.Fatal(err)
		}
		expectHolders(t, s, b1)
	})
	t.Run("acquire twice", func(t *testing.T) {
		s := open(t)
		acquire(t, s, a1, 1)
		second := acquire(t, s, a1, 1)
		expectHolders(t, s, a1)
		expectNotLost(t, second)
		s.Expire(a1)
		expectLost(t, second)
		expectHolders(t, s)
	})
	t.Run("newer incarnation", func(t *testing.T) {
		s := open(t)
		first := acquire(t, s, a1, 1)
		second := acquire(t, s, a2, 2)
		expectLost(t, first)
		if _, err := s.Acquire(t.Context(), a1, 1); !errors.Is(err, lease.ErrSuperseded) {
			t.Errorf("Acquire by the old incarnation: got %v, want ErrSuperseded", err)
		}
		expectNotLost(t, second)
		expectHolders(t, s, a2)
	})
	t.Run("unreachable", func(t *testing.T) {
		s := open(t)
		l := acquire(t, s, a1, 1)
		s.SetPartitioned(true)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := s.Acquire(ctx, b1, 1); err == nil || errors.Is(err, lease.ErrSuperseded) {
			t.Errorf("Acquire during an outage: got %v, want an error other than ErrSuperseded", err)
		}
		if holders, err := s.List(t.Context()); err == nil {
			t.Errorf("List during an outage: got %v, want an error", holders)
		}
		expectNotLost(t, l)
		s.Expire(a1)
		expectNotLost(t, l) // the holder cannot learn of the expiry during the partition
		s.SetPartitioned(false)
		expectLost(t, l)
		expectHolders(t, s)
	})
	t.Run("Hold reacquires", func(t *testing.T) {
		s := open(t)
		ctx, stop := context.WithCancel(t.Context())
		holdErr := make(chan error, 1)
		go func() { holdErr <- lease.Hold(ctx, s, a1, 1) }()
		expectHolders(t, s, a1)
		s.Expire(a1)
		expectHolders(t, s, a1)
		stop()
		expectHolders(t, s)
		if err := <-holdErr; !errors.Is(err, context.Canceled) {
			t.Errorf("Hold returned %v, want its context's error", err)
		}
	})
	t.Run("Hold returns when superseded", func(t *testing.T) {
		s := open(t)
		holdErr := make(chan error, 1)
		go func() { holdErr <- lease.Hold(t.Context(), s, a1, 1) }()
		expectHolders(t, s, a1)
		acquire(t, s, a2, 2)
		expectHolders(t, s, a2)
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

func acquire(t *testing.T, s lease.Service, h lease.Holder, epoch uint64) lease.Lease {
	t.Helper()
	l, err := s.Acquire(t.Context(), h, epoch)
	if err != nil {
		t.Fatalf("acquire lease for %+v: %v", h, err)
	}
	return l
}

// expectHolders waits until the service lists exactly the given holders.
func expectHolders(t *testing.T, s lease.Service, holders ...lease.Holder) {
	t.Helper()
	want := make(map[string]string)
	for _, h := range holders {
		want[h.Node] = h.Incarnation
	}
	poll.UntilNoError(t, fmt.Sprint("the holders ", want), func() error {
		got, err := s.List(t.Context())
		if err == nil && !maps.Equal(got, want) {
			err = fmt.Errorf("got %v", got)
		}
		return err
	})
}
