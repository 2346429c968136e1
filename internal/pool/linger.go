package pool

import "time"

// linger briefly delays the next batch until most callers from the previous batch have submitted
// again.
//
// A closed-loop client sends its next request as soon as it gets a result. Without a delay, the first
// such client would get a batch to itself while all the others wait, although a batch of one operation
// costs about as much as a batch of fifty. The pool lingers only if MaxInFlight is 1 and commits are
// slow enough. If the callers do not return in time, it skips lingering for an exponentially growing
// number of batches.
//
// All fields are guarded by Pool.mu.
type linger struct {
	target   int           // number of submissions to wait for, or 0 if not lingering
	deadline time.Duration // when to stop waiting
	delayed  bool          // the next batch has actually been delayed
	skip     int           // batches left before lingering is tried again
	penalty  int           // initial value of skip after the most recent timeout
}

const (
	// lingerThreshold is the minimum commit latency at which the pool lingers.
	lingerThreshold = 300 * time.Microsecond
	// maxLinger is the maximum delay. The delay is also limited to the latency of the last commit,
	// because beyond that a separate batch would have been faster.
	maxLinger = time.Millisecond

	minPenalty, maxPenalty = 2, 1024
)

// start is called when a batch completes. expected is the number of submissions in that batch plus the
// number in the queue.
func (l *linger) start(expected int, elapsed, now time.Duration) {
	l.target, l.delayed = 0, false
	switch {
	case l.skip > 0:
		l.skip--
	case expected > 1 && elapsed >= lingerThreshold:
		l.target, l.deadline = (3*expected+2)/4, now+min(maxLinger, elapsed) // three quarters
	}
}

// delay returns how much longer to delay the next batch, given the number of queued submissions.
func (l *linger) delay(queueLen int, now time.Duration) time.Duration {
	switch {
	case l.target == 0:
		return 0
	case queueLen >= l.target:
		if l.target = 0; l.delayed {
			l.penalty = 0 // lingering paid off
		}
		return 0
	case now >= l.deadline:
		l.penalty = min(max(2*l.penalty, minPenalty), maxPenalty)
		l.target, l.skip = 0, l.penalty
		return 0
	}
	l.delayed = true
	return l.deadline - now
}
