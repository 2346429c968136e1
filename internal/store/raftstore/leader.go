package raftstore

import (
	"sync/atomic"
	"time"
)

// leaderState is this node's view of the current leader. The stepper updates it, and other
// components read it without locking.
type leaderState struct {
	cfg *Config

	id      atomic.Uint64 // the leader's raft ID, or 0 if no leader is known
	isSelf  atomic.Bool   // this node is the leader
	term    atomic.Uint64
	changes atomic.Uint64 // number of times that a new leader became known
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

// partitioned reports whether there has been no leader for so long that callers should
// hear it. Until then batches wait for the next one: a leader's death is latency.
// They are told early enough to hear that nothing was applied, and why, before
// their deadline makes it unknown.
func (l *leaderState) partitioned() bool {
	return l.leaderlessFor() > l.cfg.Deadline/2
}

// leaderlessFor returns for how long no leader has been known, 0 if one is.
func (l *leaderState) leaderlessFor() time.Duration {
	if since := l.lostAt.Load(); since != nil {
		return l.cfg.Now().Sub(*since)
	}
	return 0
}
