package pipeline

import (
	"sync"
	"time"
)

// FreshnessTracker tracks the last time at which the local ledger was known to contain every
// committed entry. It is safe for concurrent use.
type FreshnessTracker struct {
	reads *ReadIndex // supplies the applied index and term

	mu     sync.Mutex
	state  freshness
	commit uint64 // the highest that was observed, which can be ahead of state.commit
}

// freshness holds the commit index that the ledger is catching up to, and when it was last up to date.
type freshness struct {
	currentAt  time.Time // every entry committed by this time has been applied
	observedAt time.Time // when commit was observed
	commit     uint64
	term       uint64 // term of the leader that reported commit
}

// ObserveCommit records the commit index that the leader of a term had at the given time. The ledger's target
// does not move until the previous one has been applied, so that a node that is always slightly behind still makes
// progress.
func (t *FreshnessTracker) ObserveCommit(commit, term uint64, at time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.commit = max(t.commit, commit)
	if f := &t.state; t.reads.hasApplied(f) {
		*f = freshness{currentAt: f.observedAt, observedAt: at, commit: t.commit, term: term}
	}
}

// CommitIndex returns the highest observed commit index. On the leader, it is that of the last tick.
func (t *FreshnessTracker) CommitIndex() uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.commit
}

// CurrentAsOf returns the last time at which the ledger is known to have been up to date, or the zero
// time if there is none.
func (t *FreshnessTracker) CurrentAsOf() time.Time {
	t.mu.Lock()
	f := t.state
	t.mu.Unlock()
	if t.reads.hasApplied(&f) {
		return f.observedAt
	}
	return f.currentAt
}
