package raftstore

import (
	"sync/atomic"
	"time"
)

// leaderState is this node's view of the current leader. The pipeline updates it, and other
// components read it without locking.
type leaderState struct {
	cfg *Config

	id      atomic.Uint64
	isSelf  atomic.Bool
	term    atomic.Uint64
	changes atomic.Uint64
	// These are pointers because a time stored as an integer loses its monotonic clock reading.
	changedAt atomic.Pointer[time.Time] // when id last changed
	lostAt    atomic.Pointer[time.Time] // when id became 0; nil while a leader is known
}

func newLeaderState(cfg *Config, now time.Time) *leaderState {
	l := &leaderState{cfg: cfg}
	l.changedAt.Store(&now)
	l.lostAt.Store(&now)
	return l
}

// ID returns the leader's raft ID, or 0 if no leader is known.
func (l *leaderState) ID() uint64 { return l.id.Load() }

// IsSelf reports whether this node is the leader.
func (l *leaderState) IsSelf() bool { return l.isSelf.Load() }

// Term returns this node's current term.
func (l *leaderState) Term() uint64 { return l.term.Load() }

// Changes returns how many times a new leader became known.
func (l *leaderState) Changes() uint64 { return l.changes.Load() }

// ChangedAt returns when the result of ID last changed.
func (l *leaderState) ChangedAt() time.Time { return *l.changedAt.Load() }

// SetTerm records this node's term.
func (l *leaderState) SetTerm(term uint64) (changed bool) { return l.term.Swap(term) != term }

// Set records the leader, or 0 for none. Calls must not be concurrent.
func (l *leaderState) Set(id uint64, isSelf bool) (changed bool) {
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

// partitioned reports whether the node has had no leader for so long that it should reject requests.
// Until then requests wait, so that an election only adds latency. The threshold is half the deadline,
// which lets callers get a definite "not applied" before a timeout makes the outcome unknown.
func (l *leaderState) partitioned() bool {
	return l.leaderlessFor() > l.cfg.Deadline/2
}

// leaderlessFor returns how long the node has had no leader, or 0 if it has one.
func (l *leaderState) leaderlessFor() time.Duration {
	if since := l.lostAt.Load(); since != nil {
		return l.cfg.Now().Sub(*since)
	}
	return 0
}
