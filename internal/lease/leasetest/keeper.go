package leasetest

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/lease"
)

// KeeperService is a service that nodes take their leases from.
type KeeperService struct {
	Keeper  lease.Keeper
	Watcher lease.Watcher
	// Expire has the lease of h end as if it had not been renewed.
	Expire func(h lease.Holder)
	// Cut cuts the service off from keepers and watchers, or connects it again.
	Cut func(cut bool)
}

// Keeper tests a keeper; open starts a service that keeps no lease yet.
func Keeper(t *testing.T, open func(t *testing.T) KeeperService) {
	take := func(t *testing.T, s KeeperService, h lease.Holder, epoch uint64) lease.Lease {
		t.Helper()
		l, err := s.Keeper.Take(t.Context(), h, epoch)
		if err != nil {
			t.Fatalf("take a lease for %+v: %v", h, err)
		}
		return l
	}
	t.Run("release", func(t *testing.T) {
		s := open(t)
		w := watch(t, s.Watcher)
		l := take(t, s, a1, 1)
		w.expect(began(a1))
		if err := l.Release(t.Context()); err != nil {
			t.Fatal(err)
		}
		w.expect(ended(a1))
	})
	t.Run("taken twice", func(t *testing.T) {
		s := open(t)
		w := watch(t, s.Watcher)
		take(t, s, a1, 1)
		w.expect(began(a1))
		again := take(t, s, a1, 1)
		notLost(t, again)
		s.Expire(a1)
		lost(t, again)
		w.expect(ended(a1))
	})
	t.Run("later incarnation", func(t *testing.T) {
		s := open(t)
		first := take(t, s, a1, 1)
		second := take(t, s, a2, 2)
		lost(t, first)
		if _, err := s.Keeper.Take(t.Context(), a1, 1); !errors.Is(err, lease.ErrRefused) {
			t.Errorf("the former incarnation takes a lease: %v, want ErrRefused", err)
		}
		notLost(t, second)
	})
	t.Run("unreachable", func(t *testing.T) {
		s := open(t)
		l := take(t, s, a1, 1)
		s.Cut(true)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := s.Keeper.Take(ctx, b1, 1); err == nil || errors.Is(err, lease.ErrRefused) {
			t.Errorf("a lease taken while the service can't be reached: %v, want an error that is not ErrRefused", err)
		}
		notLost(t, l)
		s.Expire(a1)
		notLost(t, l)
		s.Cut(false)
		lost(t, l)
	})
	t.Run("held in place", func(t *testing.T) {
		s := open(t)
		w := watch(t, s.Watcher)
		ctx, stop := context.WithCancel(t.Context())
		returned := make(chan error, 1)
		go func() { returned <- lease.Hold(ctx, s.Keeper, a1, 1) }()
		w.expect(began(a1))
		s.Expire(a1)
		w.expect(ended(a1))
		w.expect(began(a1))
		stop()
		w.expect(ended(a1))
		if err := <-returned; !errors.Is(err, context.Canceled) {
			t.Errorf("Hold returned %v, want its context's error", err)
		}
	})
	t.Run("held until refused", func(t *testing.T) {
		s := open(t)
		w := watch(t, s.Watcher)
		returned := make(chan error, 1)
		go func() { returned <- lease.Hold(t.Context(), s.Keeper, a1, 1) }()
		w.expect(began(a1))
		take(t, s, a2, 2)
		w.expect(ended(a1))
		w.expect(began(a2))
		select {
		case err := <-returned:
			if !errors.Is(err, lease.ErrRefused) {
				t.Errorf("Hold returned %v, want ErrRefused", err)
			}
		case <-time.After(patience):
			t.Error("Hold goes on though the node has a later incarnation")
		}
	})
}

func lost(t *testing.T, l lease.Lease) {
	t.Helper()
	select {
	case <-l.Lost():
	case <-time.After(patience):
		t.Fatal("the lease is gone, but its holder is not told")
	}
}

func notLost(t *testing.T, l lease.Lease) {
	t.Helper()
	select {
	case <-l.Lost():
		t.Fatal("the holder is told that its lease is gone, but it is not, or nobody can know")
	default:
	}
}
