package pool

import "time"

// Each caller of Do has its own goroutine. On a busy node, many of them are about to submit, but
// wait for a CPU. If commits are too fast to linger, the first caller would pay for a whole batch
// while the others cannot run. So the dispatcher gathers them: it yields its CPU before a small
// batch, as the writer of grpc-go does before a small flush. A yield returns at once if no other
// goroutine is ready to run.
//
// Only concurrent calls of Do turn gathering on. A caller of Submit or SubmitAll never yields,
// because it may be an event loop that serves many connections.

const (
	// gatherCallers is the number of pending submissions that proves concurrency. A lone caller can
	// have two, because it may submit again before the Done of its last submission has returned.
	gatherCallers = 3
	// gatherBatches is the number of batches that gather after the last such proof.
	gatherBatches = 16
	// gatherOps is the number of operations at which a batch is large enough.
	gatherOps = 64
)

// submitAndGather is like Submit, for a goroutine that has nothing to do but wait for s.
func (p *Pool) submitAndGather(s *Submission) {
	now, maxInFlight := p.lockAndEnqueue(s)
	if p.pending >= gatherCallers {
		p.gathersLeft = gatherBatches
	}
	p.scheduleCommitter(p.gatherAndDispatch(now, maxInFlight))
}

// gatherAndDispatch is like dispatch, but may first yield for as long as a small queue grows.
func (p *Pool) gatherAndDispatch(now time.Duration, maxInFlight capacity) time.Duration {
	if p.gathersLeft == 0 || p.dispatchDelay(now, maxInFlight.batches) > 0 {
		return p.dispatch(now, maxInFlight)
	}
	p.gathersLeft--
	p.dispatching = true
	deadline := now + maxLinger // on an overloaded node, each yield is slow
	for seen := 0; p.queue.len() > seen && p.usage.isSmall() && now < deadline; {
		seen = p.queue.len()
		p.mu.Unlock()
		p.yield()
		now, maxInFlight = p.now(), p.storeCapacity()
		p.mu.Lock()
	}
	p.dispatching = false
	// The queue may have expired, or the store may have lost its capacity. dispatch checks again.
	return p.dispatch(now, maxInFlight)
}

func (u queueUsage) isSmall() bool { return u.ops < gatherOps && u.bytes < smallBytes }
