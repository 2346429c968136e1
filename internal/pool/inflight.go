package pool

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/reuse"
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

func (ib *inflightBatch) reset() {
	ib.batch.Reset()
	ib.batch.MaxNames = ib.pool.cfg.Limits.MaxNames()
	ib.candidates, ib.cold, ib.waiters = reuse.Reset(ib.candidates), reuse.Reset(ib.cold), reuse.Reset(ib.waiters)
	ib.refs = ib.refs[:0]
	ib.minDeadline = background.Never
	ib.ops, ib.bytes = 0, 0
	ib.requests, ib.internalOps = 0, 0
}

// build adds the candidates to the batch, except for those whose data is not in memory.
func (ib *inflightBatch) build() {
	for _, s := range ib.candidates {
		ib.minDeadline = min(ib.minDeadline, s.expiresAt)
		if !s.loaded && !ib.pool.store.Resident(s.Ops, s.hashes, s.hints) {
			ib.cold = append(ib.cold, s)
			continue
		}
		ib.add(s)
	}
}

// add copies a submission's operations into the batch.
func (ib *inflightBatch) add(s *Submission) {
	ib.waiters = append(ib.waiters, waiter{s: s, deadline: s.expiresAt, firstRef: uint32(len(ib.refs))})
	ib.ops += len(s.Ops)
	ib.bytes += s.bytes
	if s.Requests < 0 {
		ib.internalOps += len(s.Ops)
	} else {
		ib.requests += max(s.Requests, 1)
	}

	// Only operations outside groups may be coalesced.
	next := 0 // index of the first operation not yet added
	for i := range s.Groups {
		g := s.Groups[i]
		ib.addOps(s, next, g.First, true /* coalesce */)
		first := len(ib.batch.Records)
		ib.addOps(s, g.First, g.First+g.Count, false /* coalesce */)
		next = g.First + g.Count
		g.First = first // convert from an index into s.Ops to an index into the records
		ib.batch.AddGroup(g)
	}
	ib.addOps(s, next, len(s.Ops), true /* coalesce */)
}

func (ib *inflightBatch) addOps(s *Submission, from, to int, coalesce bool) {
	for i := from; i < to; i++ {
		ref := ib.batch.Add(&s.Ops[i], s.hashes[i], coalesce)
		ib.batch.SetHint(ref, s.hints[i])
		ib.refs = append(ib.refs, ref)
	}
}

// submit passes the batch to the store. The caller must not use ib afterwards, because ib may already
// have been completed and reused.
func (ib *inflightBatch) submit(now time.Duration) {
	p := ib.pool
	ib.started = now
	if p.cfg.Meter != nil {
		p.cfg.Meter.Append(&ib.batch, ib.requests, ib.ops-ib.internalOps)
	}
	p.store.Submit(&ib.batch, ib.done)
}

// complete is the callback for Store.Submit. It delivers the results and recycles ib.
func (ib *inflightBatch) complete(b *store.Batch) {
	p := ib.pool
	if p.cfg.Meter != nil {
		p.cfg.Meter.Done(b, ib.requests, ib.ops-ib.internalOps)
	}
	p.stats.recordBatch(b, ib.ops-ib.internalOps)
	now := p.now()
	if p.cfg.Observe != nil {
		p.cfg.Observe(b.Ops, len(b.Records), b.Bytes, now-ib.started)
	}
	p.mu.Lock()
	p.linger.start(len(ib.waiters)+p.queue.len(), now-ib.started, now)
	p.mu.Unlock()
	delivered := ib.deliverResults(b)

	p.mu.Lock()
	i := slices.Index(p.inflight, ib)
	if i < 0 {
		panic("pool: store completed a batch that is not in flight")
	}
	p.inflight = slices.Delete(p.inflight, i, i+1)
	p.free = append(p.free, ib)
	p.markCompleted(delivered)
	lingering := p.committerScheduled && p.linger.target > p.queue.len()
	wakeCommitter := !p.dispatching && !p.queue.empty() && !lingering
	p.mu.Unlock()
	if wakeCommitter {
		p.committer.Wake() // do not build the next batch on the store's goroutine
	}
}

// deliverResults completes the submissions that have not expired, and returns their number.
func (ib *inflightBatch) deliverResults(b *store.Batch) (delivered int) {
	p := ib.pool
	replayed := uint64(0)
	for i := range ib.waiters {
		w := &ib.waiters[i]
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
		refs := ib.refs[w.firstRef:]
		for j := range s.Ops {
			s.Results[j] = b.Result(refs[j], s.Ops[j].Value.Floor())
			if s.Results[j].Replayed {
				replayed++
			}
			if s.Results[j].Code == quipu.CodeTooManyNames {
				p.stats.tooManyNames.Add(1)
			}
		}
		s.Done(s)
	}
	if replayed > 0 {
		p.stats.replayed.Add(replayed)
	}
	return delivered
}
