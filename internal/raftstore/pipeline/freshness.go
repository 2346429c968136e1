package pipeline

import (
	"sync"
	"time"
)

// FreshnessTracker tracks the last time at which the local ledger was known to contain every
// committed entry. It is safe for concurrent use.
type FreshnessTracker struct {
	reads *ReadIndex // supplies the applied index and term

	mu    sync.Mutex
	state freshness
}

// freshness holds the commit index that the ledger is catching up to, and when it was last up to date.
type freshness struct {
	currentAt  time.Time // every entry committed by this time has been applied
	observedAt time.Time // when commit was observed
	commit     uint64
	term       uint64 // term of the leader that reported commit
}

// ObserveCommit records the commit index that the leader of a term had at the given time. It ignores
// the observation until the previous one has been applied, so that a node that is always slightly
// behind still makes progress.
func (t *FreshnessTracker) ObserveCommit(commit, term uint64, at time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if f := &t.state; t.reads.hasApplied(f) {
		*f = freshness{currentAt: f.observedAt, observedAt: at, commit: max(f.commit, commit), term: term}
	}
}

// CommitIndex returns the highest recorded commit index.
func (t *FreshnessTracker) CommitIndex() uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.state.commit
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
