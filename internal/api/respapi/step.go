package respapi

import (
	"errors"

	"github.com/quipudb/quipu/internal/api/respapi/resp"
)

// This file has the steps of a burst that both drivers take, in this order:
//
//  1. Call startBurst, and do the I/O of the step that it returns.
//  2. If session.barrier is set, call runPendingBarrier and send the replies.
//  3. If session.protocolErr is set, call reportProtocolError.
//
// The drivers differ only in how they wait: the event loop never blocks, and a portable connection does.

// A burstStep is what a driver must do with a burst that has been planned.
type burstStep int

const (
	// stepNone means that the burst's replies have been rendered.
	stepNone burstStep = iota
	// stepRead reads into burst.results, and renders them.
	stepRead
	// stepSubmit passes the session's submission to the pool, and renders its results.
	stepSubmit
	// stepSubmitFlushes is like stepSubmit, but calls submitFlushes.
	stepSubmitFlushes

	// The following steps mean that there is no memory for a burst. Afterward, the driver calls startBurst again.

	// stepSendReplies sends the buffered replies, which the client may need before any memory becomes free.
	stepSendReplies
	// stepWaitForMemory reserves the result of startMemoryWait, and calls endMemoryWait.
	stepWaitForMemory
)

// burstEnd records what has ended the current burst, unless it was full.
type burstEnd struct {
	barrier     *command // to run after the burst
	barrierArgs [][]byte
	protocolErr error // to report after the burst
	incomplete  bool  // the input has no further complete command
}

// startBurst plans a burst from the input, and renders it unless it needs the store. It returns the driver's next step,
// and the number of bytes consumed.
func (s *session) startBurst() (step burstStep, n int) {
	n, barrier, args, err := s.planBurst()
	s.burstEnd = burstEnd{barrier: barrier, barrierArgs: args}
	switch {
	case err == nil:
	case errors.Is(err, resp.ErrIncomplete):
		s.incomplete = true
	case !errors.Is(err, errNeedsMemory):
		s.protocolErr = err
	case s.out.Len() > 0:
		return stepSendReplies, 0
	default:
		return stepWaitForMemory, 0
	}

	switch b := &s.burst; {
	case len(b.sub.Ops) == 0:
		s.render(nil)
		return stepNone, n
	case s.rejectIfOverLimit():
		return stepNone, n
	case !b.hasWrite && len(b.sub.Groups) == 0:
		b.newResults()
		return stepRead, n
	case len(b.flushes) > 0:
		return stepSubmitFlushes, n
	default:
		return stepSubmit, n
	}
}

// runPendingBarrier runs the barrier command that ended the burst. It may block until the deadline. The driver must
// then send the replies at once, so that no further listing is built for a client that has gone.
func (s *session) runPendingBarrier() {
	s.runBarrier(s.barrier, s.barrierArgs)
	s.barrier, s.barrierArgs = nil, nil
}

// reportProtocolError replies with the error that ended the burst, and makes the connection close.
func (s *session) reportProtocolError() {
	s.out.Error("ERR " + s.protocolErr.Error())
	s.protocolErr = nil
	s.client.closing = true
}
