package cluster

import (
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu/internal/raftstore/replica"
)

// Leader is this node's view of the current leader. The pipeline updates it, and other
// components read it without locking.
type Leader struct {
	cfg *replica.Config

	id      atomic.Uint64
	isSelf  atomic.Bool
	term    atomic.Uint64
	changes atomic.Uint64
	// These are pointers because a time stored as an integer loses its monotonic clock reading.
	changedAt atomic.Pointer[time.Time] // when id last changed
	lostAt    atomic.Pointer[time.Time] // when id became 0; nil while a leader is known
}

func newLeader(cfg *replica.Config, now time.Time) *Leader {
	l := &Leader{cfg: cfg}
	l.changedAt.Store(&now)
	l.lostAt.Store(&now)
	return l
}

// ID returns the leader's raft ID, or 0 if no leader is known.
func (l *Leader) ID() uint64 { return l.id.Load() }

// IsSelf reports whether this node is the leader.
func (l *Leader) IsSelf() bool { return l.isSelf.Load() }

// Term returns this node's current term.
func (l *Leader) Term() uint64 { return l.term.Load() }

// Changes returns how many times a new leader became known.
func (l *Leader) Changes() uint64 { return l.changes.Load() }

// ChangedAt returns when the result of ID last changed.
func (l *Leader) ChangedAt() time.Time { return *l.changedAt.Load() }

// SetTerm records this node's term.
func (l *Leader) SetTerm(term uint64) (changed bool) { return l.term.Swap(term) != term }

// Set records the leader, or 0 for none. Calls must not be concurrent.
func (l *Leader) Set(id uint64, isSelf bool) (changed bool) {
	previous := l.id.Swap(id)
	l.isSelf.Store(isSelf)
	if previous == id {
		return false
	}
	now := l.cfg.Now()
	l.changedAt.Store(&now)
	if id == 0 {
		l.lostAt.Store(&now)
	} else {
		l.lostAt.Store(nil)
		l.changes.Add(1)
	}
	return true
}

// Partitioned reports whether the node has had no leader for so long that it should reject requests.
// Until then requests wait, so that an election only adds latency. The threshold is half the deadline,
// which lets callers get a definite "not applied" before a timeout makes the outcome unknown.
func (l *Leader) Partitioned() bool {
	return l.LeaderlessFor() > l.cfg.Deadline/2
}

// LeaderlessFor returns how long the node has had no leader, or 0 if it has one.
func (l *Leader) LeaderlessFor() time.Duration {
	if since := l.lostAt.Load(); since != nil {
		return l.cfg.Now().Sub(*since)
	}
	return 0
}
