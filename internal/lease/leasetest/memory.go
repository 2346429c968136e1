package leasetest

import (
	"context"
	"errors"
	"sync"

	"github.com/quipudb/quipu/internal/lease"
)

// Memory keeps leases in memory, the plain reference: what it does is what an
// implementation has to do. Its leases never expire by themselves; Expire ends
// one as time would.
type Memory struct {
	mu      sync.Mutex
	held    map[string]*held // by node
	gone    []*held          // whose holders are to be told
	cut     bool
	changed chan struct{} // closed at the next change
}

type held struct {
	holder lease.Holder
	epoch  uint64
	lost   chan struct{}
	m      *Memory
}

var (
	_ lease.Watcher = (*Memory)(nil)
	_ lease.Keeper  = (*Memory)(nil)
)

var errCut = errors.New("the service can't be reached")

// NewMemory returns a service that keeps no lease yet.
func NewMemory() *Memory {
	return &Memory{held: make(map[string]*held), changed: make(chan struct{})}
}

// change runs f and tells holders and watchers.
func (m *Memory) change(f func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	f()
	if !m.cut {
		for _, l := range m.gone {
			close(l.lost)
		}
		m.gone = nil
	}
	close(m.changed)
	m.changed = make(chan struct{})
}

// Take implements lease.Keeper.
func (m *Memory) Take(_ context.Context, h lease.Holder, epoch uint64) (l lease.Lease, err error) {
	m.change(func() {
		now := m.held[h.Node]
		switch {
		case m.cut:
			err = errCut
		case now == nil:
		case now.epoch > epoch:
			err = lease.ErrRefused
		case now.holder == h:
			l = now
		default:
			m.gone = append(m.gone, now)
		}
		if l == nil && err == nil {
			taken := &held{holder: h, epoch: epoch, lost: make(chan struct{}), m: m}
			m.held[h.Node], l = taken, taken
		}
	})
	return l, err
}

// Lost implements lease.Lease.
func (l *held) Lost() <-chan struct{} { return l.lost }

// Release implements lease.Lease.
func (l *held) Release(context.Context) (err error) {
	l.m.change(func() {
		if l.m.cut {
			err = errCut
		} else if l.m.held[l.holder.Node] == l {
			delete(l.m.held, l.holder.Node)
		}
	})
	return err
}

// Expire ends the lease of h.
func (m *Memory) Expire(h lease.Holder) {
	m.change(func() {
		if l := m.held[h.Node]; l != nil && l.holder == h {
			m.gone = append(m.gone, l)
			delete(m.held, h.Node)
		}
	})
}

// Cut cuts the service off from watchers and nodes, or connects it again.
func (m *Memory) Cut(cut bool) { m.change(func() { m.cut = cut }) }

// Watch implements lease.Watcher.
func (m *Memory) Watch(ctx context.Context, tell func(lease.Change)) error {
	var seen lease.Tracker
	for ctx.Err() == nil {
		m.mu.Lock()
		cut, changed := m.cut, m.changed
		now := make([]lease.Holder, 0, len(m.held))
		for _, l := range m.held {
			now = append(now, l.holder)
		}
		m.mu.Unlock()
		if !cut {
			seen.Look(now, tell)
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
	return ctx.Err()
}
