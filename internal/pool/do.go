package pool

import (
	"context"
	"time"

	"github.com/quipudb/quipu/internal/reuse"
	"github.com/quipudb/quipu/internal/store"
)

// call is a reusable Submission for Do.
type call struct {
	Submission
	done chan struct{} // buffered, so that Done does not block
}

func newCall() any {
	c := &call{done: make(chan struct{}, 1)}
	c.Done = func(*Submission) { c.done <- struct{}{} }
	return c
}

// Do submits ops, waits for them and fills in results, which must have the same length as ops.
// Failures are reported in the result codes. groups may be nil.
//
// If ctx is canceled first, the operations fail with CodeDeadline if they are still queued, or with
// CodeUnknown if their batch is in flight. Do may return slightly after the cancellation, because it
// waits until the pool no longer uses ops.
func (p *Pool) Do(ctx context.Context, ops []store.Op, groups []store.Group, results []store.Result) {
	c := p.calls.Get().(*call)
	c.Ops, c.Groups = ops, groups
	c.Deadline = deadlineOf(ctx)
	first, _ := ctx.Value(firstSubmissionKey{}).(*firstSubmission)
	if first != nil && first.arrival != 0 {
		c.Resubmitted, c.Requests = true, -1
		c.arrival, c.expiresAt = first.arrival, first.expiresAt
	}
	p.submitAndWait(ctx, &c.Submission, c.done)
	if first != nil {
		*first = firstSubmission{c.arrival, c.expiresAt}
	}
	copy(results, c.Results)
	p.release(c)
}

// WithResubmission returns a context for a request that may need several commits. Its calls of Do after
// the first are like [Submission.Resubmitted], and do not count as requests. They must be sequential,
// and for one tenant.
func WithResubmission(ctx context.Context) context.Context {
	return context.WithValue(ctx, firstSubmissionKey{}, new(firstSubmission))
}

type firstSubmissionKey struct{}

// firstSubmission is zero until a submission has been queued.
type firstSubmission struct {
	arrival   uint64
	expiresAt time.Duration
}

// submitAndWait submits s and waits until s.Done signals on done. It cancels s if ctx is done first.
func (p *Pool) submitAndWait(ctx context.Context, s *Submission, done <-chan struct{}) {
	p.submitAndGather(s)
	// Check done first, so that a completed call takes priority over a canceled context.
	select {
	case <-done:
	default:
		select {
		case <-done:
		case <-ctx.Done():
			p.cancel(s, done)
		}
	}
}

func (p *Pool) release(c *call) {
	c.Ops, c.Groups = nil, nil
	c.Resubmitted, c.Requests, c.arrival = false, 0, 0
	clear(c.Results)
	if cap(c.Results) > reuse.MaxLen {
		c.Results, c.hashes, c.hints = nil, nil, nil
	}
	p.calls.Put(c)
}
