package pool

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/store"
)

// inflightBatch is a batch together with the submissions that wait for it. The dispatcher owns it
// until submit, and the goroutine that completes the batch owns it afterwards. The expirer also
// accesses waiters while the batch is in Pool.inflight.
type inflightBatch struct {
	pool        *Pool
	batch       store.Batch
	candidates  []*Submission // taken from the queue for this batch
	cold        []*Submission // candidates left out because they need a load
	waiters     []waiter      // candidates included in the batch
	refs        []store.OpRef // one for each operation of each waiter
	ops         int           // total over waiters
	bytes       int           // total over waiters
	minDeadline time.Duration // minimum over candidates
	requests    int           // number of client requests
	internalOps int           // operations that did not come from clients
	started     time.Duration
	done        func(*store.Batch) // the complete method, bound once to avoid allocations
}

// waiter is a submission in an in-flight batch. Batch completion and the expirer race to claim it, and
// the winner calls Done. The loser must not access the submission, which may already be reused.
type waiter struct {
	s        *Submission
	deadline time.Duration
	firstRef uint32 // index into inflightBatch.refs
	claimed  uint32 // accessed atomically
}

// claim reports whether the caller won the right to complete the submission.
func (w *waiter) claim() bool { return atomic.CompareAndSwapUint32(&w.claimed, 0, 1) }

// pending reports whether the waiter is unclaimed.
func (w *waiter) pending() bool { return atomic.LoadUint32(&w.claimed) == 0 }

func (f *inflightBatch) reset() {
	f.batch.Reset()
	clear(f.candidates)
	clear(f.cold)
	clear(f.waiters)
	f.candidates, f.cold, f.waiters, f.refs = f.candidates[:0], f.cold[:0], f.waiters[:0], f.refs[:0]
	f.ops, f.bytes, f.minDeadline = 0, 0, background.Never
	f.requests, f.internalOps = 0, 0
}

// build adds the candidates to the batch, except for those whose data is not in memory.
func (f *inflightBatch) build() {
	for _, s := range f.candidates {
		f.minDeadline = min(f.minDeadline, s.expiresAt)
		if !s.loaded && !f.pool.store.Resident(s.Ops, s.hashes, s.hints) {
			f.cold = append(f.cold, s)
			continue
		}
		f.add(s)
	}
}

// add copies a submission's operations into the batch.
func (f *inflightBatch) add(s *Submission) {
	f.waiters = append(f.waiters, waiter{s: s, deadline: s.expiresAt, firstRef: uint32(len(f.refs))})
	f.ops += len(s.Ops)
	f.bytes += s.bytes
	switch {
	case s.Requests > 0:
		f.requests += s.Requests
	case s.Requests == 0:
		f.requests++
	default:
		f.internalOps += len(s.Ops)
	}
	next := 0
	for i := range s.Groups {
		g := s.Groups[i]
		f.addOps(s, next, g.First, true)
		first := len(f.batch.Records)
		f.addOps(s, g.First, g.First+g.Count, false)
		next = g.First + g.Count
		g.First = first
		f.batch.AddGroup(g)
	}
	f.addOps(s, next, len(s.Ops), true)
}

func (f *inflightBatch) addOps(s *Submission, from, to int, coalesce bool) {
	for i := from; i < to; i++ {
		ref := f.batch.Add(&s.Ops[i], s.hashes[i], coalesce)
		f.batch.SetHint(ref, s.hints[i])
		f.refs = append(f.refs, ref)
	}
}

// submit passes the batch to the store. The caller must not use f afterwards, because f may already
// have been completed and reused.
func (f *inflightBatch) submit(now time.Duration) {
	p := f.pool
	f.started = now
	if p.cfg.Meter != nil {
		p.cfg.Meter.Append(&f.batch, f.requests, f.ops-f.internalOps)
	}
	p.store.Submit(&f.batch, f.done)
}

// complete is the callback for Store.Submit. It delivers the results and recycles f.
func (f *inflightBatch) complete(b *store.Batch) {
	p := f.pool
	if p.cfg.Meter != nil {
		p.cfg.Meter.Done(b, f.requests, f.ops-f.internalOps)
	}
	p.stats.recordBatch(b)
	now := p.now()
	if p.cfg.Observe != nil {
		p.cfg.Observe(b.Ops, len(b.Records), b.Bytes, now-f.started)
	}
	p.mu.Lock()
	p.linger.start(len(f.waiters)+p.queue.len(), now-f.started, now)
	p.mu.Unlock()
	delivered := f.deliverResults(b)

	p.mu.Lock()
	i := slices.Index(p.inflight, f)
	if i < 0 {
		panic("pool: store completed a batch that is not in flight")
	}
	p.inflight = slices.Delete(p.inflight, i, i+1)
	p.free = append(p.free, f)
	p.markCompleted(delivered)
	more := !p.dispatching && !p.queue.empty() && !(p.committerScheduled && p.linger.target > p.queue.len())
	p.mu.Unlock()
	if more {
		p.committer.Wake() // do not build the next batch on the store's goroutine
	}
}

// deliverResults completes the submissions that have not expired, and returns their number.
func (f *inflightBatch) deliverResults(b *store.Batch) (delivered int) {
	p := f.pool
	replayed := uint64(0)
	for i := range f.waiters {
		w := &f.waiters[i]
		if !w.claim() {
			continue
		}
		delivered++
		s := w.s
		if b.Code != quipu.CodeOK {
			p.completeWithCode(s, b.Code)
			continue
		}
		s.resizeResults()
		refs := f.refs[w.firstRef:]
		for j := range s.Ops {
			s.Results[j] = b.Result(refs[j], s.Ops[j].Value)
			if s.Results[j].Replayed {
				replayed++
			}
		}
		s.Done(s)
	}
	if replayed > 0 {
		p.stats.replayed.Add(replayed)
	}
	return delivered
}
