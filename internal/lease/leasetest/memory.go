package leasetest

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/quipudb/quipu/internal/lease"
)

// Memory is the in-memory reference implementation of a lease service. Its leases expire only when
// Expire is called. It is safe for concurrent use.
type Memory struct {
	mu          sync.Mutex
	leases      map[string]*memoryLease // by node
	pendingLost []*memoryLease          // lost leases whose holders have not been notified yet
	partitioned bool
}

type memoryLease struct {
	holder lease.Holder
	epoch  uint64
	lost   chan struct{}
	m      *Memory
}

var errPartitioned = errors.New("lease service unreachable")

// NewMemory returns a service with no leases.
func NewMemory() *Memory {
	return &Memory{leases: make(map[string]*memoryLease)}
}

// update runs f under m.mu. Unless the service is partitioned, it also notifies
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

// SetPartitioned disconnects or reconnects all clients.
func (m *Memory) SetPartitioned(partitioned bool) { m.update(func() { m.partitioned = partitioned }) }

// List implements lease.Service.
func (m *Memory) List(context.Context) (map[string]string, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.partitioned {
		return nil, errPartitioned
	}
	holders := make(map[string]string)
	for node, l := range m.leases {
		holders[node] = l.holder.Incarnation
	}
	return holders, nil
}

// UnavailableFor implements lease.Service. It returns one second during a partition.
func (m *Memory) UnavailableFor() time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.partitioned {
		return time.Second
	}
	return 0
}

// Close does nothing.
func (m *Memory) Close() error { return nil }
