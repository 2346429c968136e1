package pool

import "time"

// linger briefly delays the next batch until most callers from the previous batch have submitted
// again.
//
// A closed-loop client sends its next request as soon as it gets a result. Without a delay, the first
// such client would get a batch to itself while all the others wait, although a batch of one operation
// costs about as much as a batch of fifty. The pool lingers only if MaxInFlight is 1 and commits take
// at least lingerThreshold. If the callers do not submit again in time, it skips lingering for an
// exponentially growing number of batches.
//
// All fields are guarded by Pool.mu.
type linger struct {
	target         int           // number of submissions to wait for, or 0 if not lingering
	deadline       time.Duration // when to stop waiting, on the pool's clock (see Pool.now)
	delayed        bool          // the next batch has actually been delayed
	skip           int           // batches left before lingering is tried again
	backoffBatches int           // initial value of skip after the most recent timeout
}

const (
	// lingerThreshold is the minimum commit latency at which the pool lingers.
	lingerThreshold = 300 * time.Microsecond
	// maxLinger is the maximum delay. The delay is also limited to the latency of the last commit,
	// because beyond that a separate batch would have been faster.
	maxLinger = time.Millisecond

	// The range of linger.backoffBatches.
	minBackoffBatches = 2
	maxBackoffBatches = 1024
)

// start decides whether to linger before the next batch. It is called when a batch completes. expected
// is the number of submissions in that batch plus the number in the queue.
func (l *linger) start(expected int, commitLatency, now time.Duration) {
	l.target, l.delayed = 0, false
	switch {
	case l.skip > 0:
		l.skip--
	case expected > 1 && commitLatency >= lingerThreshold:
		l.target = (3*expected + 2) / 4 // three quarters, rounded
		l.deadline = now + min(maxLinger, commitLatency)
	}
}

// delay returns how much longer to delay the next batch, given the number of queued submissions. If
// the target or the deadline has been reached, it also stops lingering and updates the backoff.
func (l *linger) delay(queueLen int, now time.Duration) time.Duration {
	switch {
	case l.target == 0:
		return 0
	case queueLen >= l.target:
		l.target = 0
		if l.delayed {
			l.backoffBatches = 0 // lingering paid off
		}
		return 0
	case now >= l.deadline:
		l.backoffBatches = min(max(2*l.backoffBatches, minBackoffBatches), maxBackoffBatches)
		l.skip = l.backoffBatches
		l.target = 0
		return 0
	}
	l.delayed = true
	return l.deadline - now
}
