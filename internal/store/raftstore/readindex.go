package raftstore

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"sync"
	"time"

	"go.etcd.io/raft/v3"

	"github.com/quipudb/quipu"
)

// The applied state of a node without others holds all that was acknowledged, and nothing
// that is not durable: reads of it are linearizable as they are. In a cluster, also in one
// with a single voter, since the others answer what they have applied before it, a read
// first asks the leader up to which entry the log was committed, which the
// leader answers when a majority has confirmed that it still leads (the read
// index of Ongaro's thesis, section 6.4), and waits until this node has applied
// that entry. All reads that wait share one question.
type reads struct {
	env
	lifecycle   *lifecycle
	incarnation *incarnation
	leader      *leaderState
	membership  *membership
	inbox       *lane[input]
	schedule    *tickSchedule
	driver      driver

	mu sync.Mutex
	// next wait for a question that was not asked yet, asked for the answer of
	// the one that was, known for the entry that it named.
	next, asked []*read
	known       []*read
	question    uint64 // the last one asked
	askedAt     time.Time
	lost        bool
	index, term uint64 // of the last entry applied
}

// read is one caller that waits.
type read struct {
	until time.Time
	index uint64
	done  func(error) // called once, by whoever finds that it ended
}

// askAgainAfter is when a question counts as lost.
const askAgainAfter = 250 * time.Millisecond

// enqueue calls done once this node has applied every write that was acknowledged before the call,
// or with an error if that cannot be confirmed in time.
func (r *reads) enqueue(within time.Duration, done func(error)) {
	if r.membership.soleMember.Load() {
		done(r.lifecycle.err())
		return
	}
	r.mu.Lock()
	r.next = append(r.next, &read{until: r.cfg.Now().Add(within), done: done})
	r.mu.Unlock()
	r.schedule.wake()
	r.request()
	r.driver.driveUnlessInCallback()
}

// request asks the leader for the read index, unless a question is under way. It reports whether it
// did: the caller has to drive then.
func (r *reads) request() bool {
	now := r.cfg.Now()
	r.mu.Lock()
	under := len(r.asked) > 0
	if under && (r.lost || now.Sub(r.askedAt) >= askAgainAfter) {
		// Who asked first is served as well by a later answer.
		r.next, r.asked = append(r.asked, r.next...), nil
		under = false
	}
	if under || len(r.next) == 0 || r.leader.id.Load() == 0 {
		r.mu.Unlock()
		return false
	}
	r.asked, r.next = r.next, nil
	r.question++
	r.askedAt, r.lost = now, false
	question := r.requestContext(r.question)
	r.mu.Unlock()
	r.inbox.put(input{call: func(node *raft.RawNode) { node.ReadIndex(question) }})
	return true
}

// requestContext is what raft carries. The incarnation is part of it: an answer to
// a question of the node's former life would tell too early an entry.
func (r *reads) requestContext(n uint64) []byte {
	return binary.LittleEndian.AppendUint64(append([]byte(nil), r.incarnation.uid[:]...), n)
}

// handleReadState takes an answer of raft's.
func (r *reads) handleReadState(question []byte, index uint64) {
	if mine, ok := bytes.CutPrefix(question, r.incarnation.uid[:]); ok && len(mine) == 8 {
		r.confirmed(binary.LittleEndian.Uint64(mine), index)
	}
}

// missed tells that the question under way may have been lost.
func (r *reads) missed() {
	r.mu.Lock()
	r.lost = true
	r.mu.Unlock()
}

// confirmed is told the answer of a question.
func (r *reads) confirmed(question, index uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if question != r.question || len(r.asked) == 0 {
		return // it was asked again
	}
	for _, w := range r.asked {
		w.index = index
	}
	r.known = append(r.known, r.asked...)
	r.asked = nil
}

// applied notes up to where the ledger has applied.
func (r *reads) applied(index, term uint64) {
	r.mu.Lock()
	r.index, r.term = max(r.index, index), max(r.term, term)
	r.mu.Unlock()
}

// holds reports whether the ledger has applied what that leader said to be committed. A
// new one does not know all of that before an entry of its own term is.
func (r *reads) holds(f *freshness) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.index >= f.commit && r.term >= f.term
}

// none reports whether nobody waits.
func (r *reads) none() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.next)+len(r.asked)+len(r.known) == 0
}

// upTo returns up to where the ledger has applied.
func (r *reads) upTo() uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.index
}

// complete ends the reads whose entry was applied, and, to expire, those whose time
// is over: all, where the node is cut off. Where the store has failed or closes
// nobody waits any more. It reports whether it asked for others, as ask does.
func (r *reads) complete(expire bool) (asked bool) {
	refusal := errNoMajority
	over := r.lifecycle.stopped()
	if over {
		expire, refusal = true, errEnded
	}
	r.mu.Lock()
	if len(r.known) == 0 && !expire {
		r.mu.Unlock()
		return false
	}
	now := r.cfg.Now()
	over = over || expire && r.leader.partitioned()
	var current, late []*read
	keep := func(waiting []*read, known bool) []*read {
		rest := waiting[:0]
		for _, w := range waiting {
			switch {
			case known && w.index <= r.index:
				current = append(current, w)
			case expire && (over || w.until.Before(now)):
				late = append(late, w)
			default:
				rest = append(rest, w)
			}
		}
		clear(waiting[len(rest):])
		return rest
	}
	r.known = keep(r.known, true)
	if expire {
		r.next, r.asked = keep(r.next, false), keep(r.asked, false)
	}
	more := len(r.next) > 0 && len(r.asked) == 0
	r.mu.Unlock()
	for _, w := range current {
		w.done(nil)
	}
	for _, w := range late {
		w.done(refusal)
	}
	return more && r.request()
}

// errEnded ends reads that the store will not answer any more.
var errEnded = &quipu.Error{Code: quipu.CodeNotReady, Message: "the node is stopping or has failed"}

// errNoMajority ends reads that can't be known to be current.
var errNoMajority = &quipu.Error{
	Code:    quipu.CodeNoMajority,
	Message: "this node reaches no majority of its cluster, so that it can't know what was counted elsewhere; it answers stale reads",
}

// wait is WhenCurrent for callers that can wait.
func (r *reads) wait(ctx context.Context) error {
	if r.membership.soleMember.Load() {
		return r.lifecycle.err()
	}
	within := r.cfg.Deadline
	if until, ok := ctx.Deadline(); ok {
		within = time.Until(until) // contexts don't follow the store's clock
	}
	ended := make(chan error, 1)
	r.enqueue(within, func(err error) { ended <- err })
	select {
	case err := <-ended:
		return err
	case <-ctx.Done():
		if errors.Is(ctx.Err(), context.DeadlineExceeded) {
			return errNoMajority
		}
		return ctx.Err()
	}
}
