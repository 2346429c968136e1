package raftstore

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/ledger"
	"github.com/quipudb/quipu/internal/limit"
)

// maxRoundGrowth limits how many bytes evaluation may add to the batches of one round. An evaluated
// entry therefore has at most twice limit.EntryBytes, which the log and the transport accept.
const maxRoundGrowth = limit.EntryBytes

// maxGrowth returns how many bytes evaluation may add to batches with the given number of calls.
func maxGrowth(calls int) int { return min(calls*limit.EffectsBytes, maxRoundGrowth) }

// round is a list of batches that the leader evaluates and proposes together.
type round struct {
	batches []heldBatch
	// index and term are the log position of the first batch.
	index, term uint64
	// ctx is canceled when the node loses its leadership or stops.
	ctx    context.Context
	cancel context.CancelFunc

	entries []*raftpb.Entry // the result of the evaluation
}

// evaluator is the pipeline stage that runs the calls of a round. It holds neither the stepper's inbox nor
// raftCore.mu, so heartbeats, reads and elections continue.
//
// A sole voter runs it like any other stage. Other leaders use a dedicated task, because the goroutines
// that drive the pipeline also deliver raft's ticks and messages.
type evaluator struct {
	env
	lifecycle  *lifecycle
	replica    *replica
	clock      *clock
	membership *membership
	inbox      *combiningQueue[raftInput]
	driver     driver
	pauseApply sync.Locker // applier.paused

	queue combiningQueue[*round]
	task  background.Task
	ctx   context.Context // the parent of the rounds' contexts
	stop  context.CancelFunc
	busy  atomic.Int64 // total nanoseconds spent on rounds

	decoded []*ledger.Entry // reused by the goroutine that has claimed the queue
}

func (e *evaluator) start() {
	e.task = e.cfg.Background.Start("evaluator", background.Never, e.step)
}

// startRound queues batches for evaluation at the given log position. The ledger must have applied all
// earlier entries. The stepper gets the round back as an input, unless the round is canceled.
func (e *evaluator) startRound(batches []heldBatch, index, term uint64) *round {
	r := &round{batches: batches, index: index, term: term}
	r.ctx, r.cancel = context.WithCancel(e.ctx)
	e.queue.put(r)
	if !e.inline() {
		e.task.Wake()
	}
	return r
}

// inline reports whether the goroutines that drive the pipeline call process.
func (e *evaluator) inline() bool { return e.membership.soleVoter.Load() }

func (e *evaluator) step() time.Duration {
	e.replica.mu.RLock()
	e.process()
	e.replica.mu.RUnlock()
	e.driver.drive()
	return background.Never
}

// process evaluates the queued rounds and reports whether there were any. All but the last are canceled.
// The caller holds replica.mu for reading.
func (e *evaluator) process() bool {
	rounds := e.queue.claim()
	if rounds == nil {
		return false
	}
	for _, r := range rounds {
		start := e.cfg.Now()
		err := e.evaluate(r)
		e.busy.Add(int64(e.cfg.Now().Sub(start)))
		switch {
		case r.ctx.Err() != nil: // the proposers resend their batches to the next leader
		case err != nil: // the ledger is unreadable, so the applier would fail too
			e.lifecycle.fail(fmt.Errorf("evaluate calls at entry %d: %w", r.index, err))
		default:
			e.inbox.put(raftInput{evaluated: r})
		}
	}
	e.queue.release()
	return true
}

// evaluate sets r.entries.
func (e *evaluator) evaluate(r *round) error {
	// If this node is deposed, it must not apply its successor's entries during the evaluation. The stepper
	// cancels the round before it passes such entries to the applier.
	e.pauseApply.Lock()
	defer e.pauseApply.Unlock()
	if err := r.ctx.Err(); err != nil {
		return err
	}
	defer e.releaseDecoded()
	timestamp, calls := e.clock.timestamp(), 0
	var entries []*ledger.Entry
	for i := range r.batches {
		if len(entries) == len(e.decoded) {
			e.decoded = append(e.decoded, new(ledger.Entry))
		}
		entry := e.decoded[len(entries)]
		if err := ledger.DecodeEntry(r.batches[i].data(), entry); err != nil {
			e.logger.Error("dropping malformed batch", "member", r.batches[i].from, "error", err)
			continue
		}
		entry.Index, entry.Term, entry.Timestamp = r.index+uint64(len(entries)), r.term, timestamp
		entries, calls = e.decoded[:len(entries)+1], calls+entry.Batch.Calls
	}
	if err := e.replica.ledger.Evaluate(r.ctx, entries, e.cfg.Evaluator, maxGrowth(calls)); err != nil {
		return err
	}
	for _, entry := range entries {
		r.entries = append(r.entries, &raftpb.Entry{Data: ledger.AppendEntry(make([]byte, 0, entry.Batch.Bytes+entryOverhead), entry)})
	}
	return nil
}

// maxReusedEntries is the number of decoding buffers that the evaluator keeps between rounds.
const maxReusedEntries = 8

// releaseDecoded frees the decoding buffers of an unusually large round.
func (e *evaluator) releaseDecoded() {
	if len(e.decoded) > maxReusedEntries {
		e.decoded = nil
	}
}
