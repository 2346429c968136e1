package leasetest

import (
	"context"
	"errors"
	"sync"

	"github.com/quipudb/quipu/internal/lease"
)

// Memory is the in-memory reference implementation of a lease service. Its leases expire only when
// Expire is called. It is safe for concurrent use.
type Memory struct {
	mu          sync.Mutex
	leases      map[string]*memoryLease // by node
	pendingLost []*memoryLease          // lost leases whose holders have not been notified yet
	partitioned bool
	changed     chan struct{} // closed at the next change
}

type memoryLease struct {
	holder lease.Holder
	epoch  uint64
	lost   chan struct{}
	m      *Memory
}

var (
	_ lease.Watcher  = (*Memory)(nil)
	_ lease.Acquirer = (*Memory)(nil)
)

var errPartitioned = errors.New("lease service unreachable")

// NewMemory returns a service with no leases.
func NewMemory() *Memory {
	return &Memory{leases: make(map[string]*memoryLease), changed: make(chan struct{})}
}

// update runs f under m.mu and wakes the watchers. Unless the service is partitioned, it also notifies
// the holders of lost leases.
func (m *Memory) update(f func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	f()
	if !m.partitioned {
		for _, l := range m.pendingLost {
			close(l.lost)
		}
		m.pendingLost = nil
	}
	close(m.changed)
	m.changed = make(chan struct{})
}

// Acquire implements lease.Acquirer.
func (m *Memory) Acquire(_ context.Context, h lease.Holder, epoch uint64) (l lease.Lease, err error) {
	m.update(func() {
		current := m.leases[h.Node]
		switch {
		case m.partitioned:
			err = errPartitioned
		case current == nil: // the lease is free
		case current.epoch > epoch:
			err = lease.ErrSuperseded
		case current.holder == h:
			l = current
		default: // take the lease over
			m.pendingLost = append(m.pendingLost, current)
		}
		if l == nil && err == nil {
			newLease := &memoryLease{holder: h, epoch: epoch, lost: make(chan struct{}), m: m}
			m.leases[h.Node] = newLease
			l = newLease
		}
	})
	return l, err
}

// Lost implements lease.Lease.
func (l *memoryLease) Lost() <-chan struct{} { return l.lost }

// Release implements lease.Lease.
func (l *memoryLease) Release(context.Context) (err error) {
	l.m.update(func() {
		if l.m.partitioned {
			err = errPartitioned
		} else if l.m.leases[l.holder.Node] == l {
			delete(l.m.leases, l.holder.Node)
		}
	})
	return err
}

// Expire ends the lease of h.
func (m *Memory) Expire(h lease.Holder) {
	m.update(func() {
		if l := m.leases[h.Node]; l != nil && l.holder == h {
			m.pendingLost = append(m.pendingLost, l)
			delete(m.leases, h.Node)
		}
	})
}

// SetPartitioned disconnects or reconnects all watchers and holders.
func (m *Memory) SetPartitioned(partitioned bool) { m.update(func() { m.partitioned = partitioned }) }

// Watch implements lease.Watcher.
func (m *Memory) Watch(ctx context.Context, notify func(lease.Change)) error {
	var tracker lease.Tracker
	for ctx.Err() == nil {
		m.mu.Lock()
		partitioned, changed := m.partitioned, m.changed
		holders := make([]lease.Holder, 0, len(m.leases))
		for _, l := range m.leases {
			holders = append(holders, l.holder)
		}
		m.mu.Unlock()
		if !partitioned {
			tracker.Update(holders, notify)
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
	return ctx.Err()
}
