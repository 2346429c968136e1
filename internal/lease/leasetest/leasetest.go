// Package leasetest is what every implementation of package lease is held to, and
// a plain one in memory. An implementation's own tests call Watcher, and Keeper
// where nodes take their leases by themselves.
package leasetest

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/lease"
)

// patience bounds a wait for what has to come; a service may take its time to
// take a node for dead.
const patience = time.Minute

// Service is a lease service with what a test does to it.
type Service struct {
	Watcher lease.Watcher
	// Live has a node live as h: its lease is held when Live returns.
	Live func(h lease.Holder)
	// Kill ends the node of h without a word; its lease ends, at once or when it
	// expires.
	Kill func(h lease.Holder)
	// Cut cuts the service off, or connects it again. When Cut(true) returns, each
	// watcher has tried in vain to reach it.
	Cut func(cut bool)
}

var (
	a1 = lease.Holder{Node: "a", Incarnation: "a-first"}
	a2 = lease.Holder{Node: "a", Incarnation: "a-second"}
	b1 = lease.Holder{Node: "b", Incarnation: "b-first"}
)

// Watcher tests a watcher; open starts a service that keeps no lease yet.
func Watcher(t *testing.T, open func(t *testing.T) Service) {
	t.Run("held before", func(t *testing.T) {
		s := open(t)
		s.Live(a1)
		w := watch(t, s.Watcher)
		w.expect(began(a1))
		s.Live(b1)
		w.expect(began(b1))
	})
	t.Run("end", func(t *testing.T) {
		s := open(t)
		s.Live(a1)
		s.Live(b1)
		w, other := watch(t, s.Watcher), watch(t, s.Watcher)
		for _, w := range []*watched{w, other} {
			w.expectBoth(began(a1), began(b1))
		}
		s.Kill(a1)
		for _, w := range []*watched{w, other} {
			w.expect(ended(a1))
		}
		s.Kill(b1)
		w.expect(ended(b1))
	})
	t.Run("next incarnation", func(t *testing.T) {
		s := open(t)
		s.Live(a1)
		w := watch(t, s.Watcher)
		w.expect(began(a1))
		s.Live(a2)
		w.expect(ended(a1))
		w.expect(began(a2))
	})
	t.Run("unreachable", func(t *testing.T) {
		s := open(t)
		s.Live(a1)
		s.Live(b1)
		w := watch(t, s.Watcher)
		w.expectBoth(began(a1), began(b1))
		s.Cut(true)
		w.expectNothing()
		s.Cut(false)
		// Had the cut told anything of a or b, it would come before these.
		s.Kill(a1)
		w.expect(ended(a1))
		s.Live(a2)
		w.expect(began(a2))
	})
	t.Run("end while unreachable", func(t *testing.T) {
		s := open(t)
		s.Live(a1)
		w := watch(t, s.Watcher)
		w.expect(began(a1))
		s.Cut(true)
		s.Kill(a1)
		w.expectNothing()
		s.Cut(false)
		w.expect(ended(a1))
	})
	t.Run("stop", func(t *testing.T) {
		s := open(t)
		s.Live(a1)
		w := watch(t, s.Watcher)
		w.expect(began(a1))
		w.stop()
		if err := <-w.returned; !errors.Is(err, context.Canceled) {
			t.Errorf("Watch returned %v, want its context's error", err)
		}
	})
}

func began(h lease.Holder) lease.Change { return lease.Change{Holder: h, Held: true} }
func ended(h lease.Holder) lease.Change { return lease.Change{Holder: h} }

// watched is a running watch and what it has told.
type watched struct {
	t        *testing.T
	stop     context.CancelFunc
	returned chan error

	mu    sync.Mutex
	told  []lease.Change
	ready chan struct{} // has a place for one word that told has grown
}

func watch(t *testing.T, watcher lease.Watcher) *watched {
	ctx, cancel := context.WithCancel(t.Context())
	w := &watched{t: t, stop: cancel, returned: make(chan error, 1), ready: make(chan struct{}, 1)}
	go func() { w.returned <- watcher.Watch(ctx, w.tell) }()
	return w
}

func (w *watched) tell(c lease.Change) {
	w.mu.Lock()
	w.told = append(w.told, c)
	w.mu.Unlock()
	select {
	case w.ready <- struct{}{}:
	default:
	}
}

func (w *watched) next() lease.Change {
	w.t.Helper()
	for deadline := time.After(patience); ; {
		w.mu.Lock()
		if len(w.told) > 0 {
			c := w.told[0]
			w.told = w.told[1:]
			w.mu.Unlock()
			return c
		}
		w.mu.Unlock()
		select {
		case <-w.ready:
		case err := <-w.returned:
			w.t.Fatalf("Watch returned %v", err)
		case <-deadline:
			w.t.Fatalf("nothing was told for %v", patience)
		}
	}
}

func (w *watched) expect(want lease.Change) {
	w.t.Helper()
	if got := w.next(); got != want {
		w.t.Fatalf("told %+v, want %+v", got, want)
	}
}

// expectBoth expects two changes in any order.
func (w *watched) expectBoth(x, y lease.Change) {
	w.t.Helper()
	first, second := w.next(), w.next()
	if (first != x || second != y) && (first != y || second != x) {
		w.t.Fatalf("told %+v and %+v, want %+v and %+v", first, second, x, y)
	}
}

func (w *watched) expectNothing() {
	w.t.Helper()
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.told) > 0 {
		w.t.Fatalf("told %+v while the service can't be reached", w.told)
	}
}
