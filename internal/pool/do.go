package pool

import (
	"context"

	"github.com/quipudb/quipu/clients/go/quipu"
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
	c.Deadline, _ = ctx.Deadline()
	p.submitAndWait(ctx, &c.Submission, c.done)
	copy(results, c.Results)
	p.release(c)
}

// Call is like Do for deferrable [store.KindCall] operations of one tenant, and also returns their replies. The calls run in
// order, in as many commits as they need: Call submits deferred calls again.
func (p *Pool) Call(ctx context.Context, ops []store.Op) (results []store.Result, replies []string) {
	results, replies = make([]store.Result, len(ops)), make([]string, len(ops))
	pending := make([]int, len(ops)) // indexes of ops
	for i := range pending {
		pending[i] = i
	}
	c := newCall().(*call)
	c.Ops = make([]store.Op, 0, len(ops))
	c.Deadline, _ = ctx.Deadline()
	maxBytes := min(p.entryBytes, p.cfg.QueueBytes) / 2 // leaves room for the effects
	for len(pending) > 0 && c.failure == quipu.CodeOK {
		c.Ops = c.Ops[:0]
		bytes := 0
		for _, i := range pending {
			bytes += store.MaxEncodedOpSize(&ops[i])
			if bytes > maxBytes && len(c.Ops) > 0 {
				break
			}
			c.Ops = append(c.Ops, ops[i])
		}
		p.submitAndWait(ctx, &c.Submission, c.done)
		var deferred []int
		for j, i := range pending[:len(c.Ops)] {
			results[i], replies[i] = c.Results[j], c.Reply(j)
			if results[i].Code == store.CodeDeferred {
				deferred = append(deferred, i)
			}
		}
		pending = append(deferred, pending[len(c.Ops):]...)
		c.Resubmitted, c.Requests = true, -1
	}
	// After a submission has failed as a whole, later calls are not sent, because they would overtake its retry.
	for _, i := range pending {
		results[i] = store.Result{Code: c.failure}
		if c.failure == quipu.CodeUnknown {
			results[i].Code = quipu.CodeDeadline // this call is certainly not applied
		}
	}
	return results, replies
}

// submitAndWait submits s and waits until s.Done signals on done. It cancels s if ctx is done first.
func (p *Pool) submitAndWait(ctx context.Context, s *Submission, done <-chan struct{}) {
	p.Submit(s)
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
	if cap(c.Results) > reuse.MaxLen {
		c.Results, c.hashes, c.hints = nil, nil, nil
	}
	p.calls.Put(c)
}
