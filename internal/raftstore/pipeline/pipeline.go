package pipeline

import (
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/ledger"
	"github.com/quipudb/quipu/internal/raftstore/cluster"
	"github.com/quipudb/quipu/internal/raftstore/replica"
	"github.com/quipudb/quipu/internal/raftstore/wal"
	"github.com/quipudb/quipu/internal/store"
)

// Pipeline runs the stages of the write path. Any number of goroutines may drive it concurrently;
// each stage is processed by one goroutine at a time.
type Pipeline struct {
	replica.Env
	replica    *replica.Replica
	attached   *attachment
	membership *cluster.Membership
	router     *cluster.Router
	reads      *ReadIndex
	schedule   *cluster.TickSchedule
	catchUp    *catchUpReader
	proposer   *proposer
	stepper    *stepper
	evaluator  *evaluator
	writer     *logWriter
	applier    *applier
	completer  *completer

	// There are two driver tasks, so that entries can be applied while later ones are written. The second
	// is woken only while the first is busy.
	tasks     [2]background.Task
	firstBusy atomic.Bool
	closed    bool // set within Replica.Quiesce
}

// attachment is the state on which the stages work. It is valid while a replica.Ref is held.
type attachment struct {
	log    *wal.Log
	ledger *ledger.DiskLedger
	core   *raftCore
}

// Submit sends an admitted batch through the pipeline. It calls done exactly once, on any goroutine.
func (p *Pipeline) Submit(b *store.Batch, done func(*store.Batch)) {
	p.proposer.enqueue(b, done)
	p.schedule.Wake()
	if b.Ops >= p.Config.BackgroundBatchOps {
		p.Wake()
		return
	}
	p.driveUnlessInCallback()
}

// The following methods queue an input for raft. It takes effect when the pipeline is next driven.

// Step queues a peer's message.
func (p *Pipeline) Step(m *raftpb.Message) { p.stepper.inbox.put(raftInput{message: m}) }

// ProposeForwarded queues a follower's encoded entry, which is dropped unless this node is the leader.
func (p *Pipeline) ProposeForwarded(from uint64, entry []byte, hasCalls bool) {
	p.stepper.inbox.put(raftInput{forwarded: entry, from: from, hasCalls: hasCalls})
}

// Call implements cluster.Raft.
func (p *Pipeline) Call(f func(*raft.RawNode)) { p.stepper.inbox.put(raftInput{call: f}) }

// Propose implements cluster.Raft.
func (p *Pipeline) Propose(f func(*raft.RawNode)) { p.stepper.inbox.put(raftInput{proposeOther: f}) }

// Tick queues n raft ticks.
func (p *Pipeline) Tick(n int, now time.Time) { p.stepper.tick(n, now) }

// Retry queues the batches and reads that may have been lost, and fails those that have waited too long.
func (p *Pipeline) Retry() {
	p.proposer.resend()
	p.proposer.rejectIfPartitioned()
	p.reads.requestIndex()
	p.reads.complete(true /* checkTimeouts */)
}

// Wake makes a background driver task run the stages.
func (p *Pipeline) Wake() {
	if p.firstBusy.Load() {
		p.tasks[1].Wake()
	} else {
		p.tasks[0].Wake()
	}
}

// driveUnlessInCallback is like Drive, but does nothing while completion callbacks are running.
// Their goroutine runs the stages again afterwards.
func (p *Pipeline) driveUnlessInCallback() {
	if !p.completer.inCallback.Load() {
		p.Drive()
	}
}

// maxRounds limits how many times a caller runs the stages before it hands off to the driver task.
const maxRounds = 16

// Drive runs the stages until no work is left. It leaves those that use the disk to the driver tasks in two
// cases:
//
//   - The node has peers. The caller may be delivering their messages or raft's ticks, which must continue
//     while the disk hangs.
//   - The disk is slow. The caller would read no requests while it waited, and each request would get its
//     own write instead of sharing one.
func (p *Pipeline) Drive() {
	for range maxRounds {
		useDisk := p.membership.SoleMember() && !p.writer.slow.Load()
		if !p.runStages(useDisk) {
			if !useDisk && p.hasDiskWork() {
				p.Wake()
			}
			return
		}
	}
	p.Wake()
}

// hasDiskWork reports whether a stage that uses the disk has work that no goroutine will pick up.
func (p *Pipeline) hasDiskWork() bool {
	return p.writer.queue.claimable() || p.applier.queue.claimable() ||
		p.membership.SoleVoter() && (p.proposer.queue.claimable() || p.evaluator.queue.claimable())
}

// driveUntilIdle is the step of the driver tasks.
func (p *Pipeline) driveUntilIdle() time.Duration {
	for p.runStages(true /* useDisk */) {
	}
	return background.Never
}

// runStages runs each stage once, skipping those that use the disk unless useDisk is set. It reports whether
// there was any work.
func (p *Pipeline) runStages(useDisk bool) (worked bool) {
	ref, ok := p.replica.TryAcquire()
	if !ok {
		return false // the store is closing, or the goroutine in the way will wake the driver task
	}
	if p.closed {
		ref.Release()
		return false
	}
	if useDisk || !p.membership.SoleVoter() { // a sole voter's proposer reserves log space
		worked = p.proposer.process()
	}
	if p.stepper.process() {
		worked = true
		if p.stepper.leaderChanged.CompareAndSwap(true, false) {
			p.proposer.resend()
			p.reads.requestIndex()
		}
		p.router.Flush()
	}
	if useDisk {
		worked = p.runDiskStages() || worked
	}
	ref.Release()
	worked = p.reads.complete(false /* checkTimeouts */) || worked
	return p.completer.process() || worked
}

func (p *Pipeline) runDiskStages() (worked bool) {
	if p.evaluator.inline() {
		worked = p.evaluator.process()
	}
	worked = p.writer.process() || worked
	return p.applier.process() || worked
}

// Drain runs the stages until all of them are idle, including those run by other goroutines. It
// returns early if the store fails, the log is out of space or the applier waits for a checkpoint.
func (p *Pipeline) Drain() {
	for p.Lifecycle.Err() == nil {
		p.driveUntilIdle()
		var idle, blocked bool
		p.replica.Quiesce(func() { // waits for stages running on other goroutines
			idle = p.proposer.queue.idle() && p.stepper.inbox.idle() && p.evaluator.queue.idle() &&
				p.writer.queue.idle() && p.applier.queue.idle() && p.completer.queue.idle()
			blocked = p.OutOfSpace() || p.attached.ledger.CheckpointOverdue()
		})
		p.Wake() // goroutines that failed to get a reference left their work queued
		if idle || blocked {
			return
		}
	}
}
