package raftstore

import (
	"errors"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/ledger"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/store/raftstore/wal"
)

// proposer is the first pipeline stage. It assigns sequence numbers to batches, encodes them, and
// sends them to the leader until they are applied.
type proposer struct {
	env
	lifecycle   *lifecycle
	incarnation *incarnation
	clock       *clock
	leader      *leaderState
	membership  *membership
	router      *router
	inbox       *lane[input]
	outbox      *outbox
	completer   *completer
	reserveLog  func(bytes int) error

	queue lane[*job] // batches that have no sequence number yet
}

func (p *proposer) enqueue(b *store.Batch, done func(*store.Batch)) {
	j := p.completer.newProposal(b, done)
	j.entry = ledger.Entry{Type: ledger.EntryBatch, Incarnation: p.incarnation.uid, Batch: b}
	p.queue.put(j)
}

// process gives waiting batches their numbers, as many as may be under way, and
// proposes them or sends them to the leader. While none is known, or this one does
// not know the time yet, they wait without a number, so that they can still be
// refused.
func (p *proposer) process() bool {
	if p.outbox.room() <= 0 || p.leader.id.Load() == 0 || p.leader.isSelf.Load() && !p.clock.isSet() {
		return false
	}
	jobs := p.queue.claim()
	if jobs == nil {
		return false
	}
	n := 0
	for ; n < len(jobs) && p.outbox.room() > 0; n++ {
		j := jobs[n]
		if code := p.reserve(j.batch); code != quipu.CodeOK {
			p.completer.enqueue(j, code) // refused before it has a number
			continue
		}
		p.outbox.next(j)
		j.entry.Stamp = p.clock.stamp()
		entry, here := ledger.AppendEntry(j.data[:0], &j.entry), p.leader.isSelf.Load()
		j.data, j.lent = entry, !here
		p.outbox.add(j, p.cfg.Now()) // from now on others may send it, end it, and use the job again
		p.propose(entry, here)
	}
	if n == len(jobs) {
		p.queue.finish()
	} else {
		p.queue.putBack(jobs[n:])
	}
	if p.lifecycle.err() != nil { // meanwhile, and nobody else ends them
		p.abort(quipu.CodeUnknown)
	}
	p.router.flush()
	return true
}

// propose gives a numbered batch to the core here, or to whoever leads. Where
// nobody is known to, it waits in the outbox until somebody is.
func (p *proposer) propose(entry []byte, here bool) {
	leader := p.leader.id.Load()
	switch {
	case here:
		p.inbox.put(input{propose: entry})
	case leader != 0:
		p.cfg.Transport.Send(leader, kindForward, entry)
	default:
		p.outbox.missed()
	}
}

// resend sends again what may have been lost.
func (p *proposer) resend() {
	if p.leader.id.Load() == 0 {
		return
	}
	for _, entry := range p.outbox.again(p.cfg.Now()) {
		p.propose(entry, p.leader.isSelf.Load())
	}
}

// reserve makes sure that a lone node's log has room for the batch, so that it
// can be refused before it has a number. In a cluster the others' logs count as
// much; there the floor of free space is what refuses.
func (p *proposer) reserve(b *store.Batch) quipu.Code {
	switch {
	case !ledger.Holds(b):
		return quipu.CodeInvalid
	case !p.membership.soleVoter.Load():
		return quipu.CodeOK
	}
	switch err := p.reserveLog(b.Bytes + entryOverhead); {
	case err == nil:
		return quipu.CodeOK
	case errors.Is(err, wal.ErrNoSpace):
		return quipu.CodeDiskFull
	default:
		return quipu.CodeNotReady
	}
}

// entryOverhead bounds the encoding of an entry beside its batch's records.
const entryOverhead = 1 << 10

// rejectIfPartitioned ends the batches that wait for a number where the node is cut off.
func (p *proposer) rejectIfPartitioned() {
	if !p.leader.partitioned() {
		return
	}
	jobs := p.queue.claim()
	if jobs == nil {
		return
	}
	for _, j := range jobs {
		p.completer.enqueue(j, quipu.CodeNoMajority)
	}
	p.queue.finish()
}

// abort ends what is under way with the code, and what has no number yet as
// not applied.
func (p *proposer) abort(code quipu.Code) {
	for _, j := range p.outbox.drain() {
		p.completer.enqueue(j, code)
	}
	if jobs := p.queue.claim(); jobs != nil {
		for _, j := range jobs {
			p.completer.enqueue(j, quipu.CodeNotReady)
		}
		p.queue.finish()
	}
}
