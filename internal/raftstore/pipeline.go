package raftstore

import (
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/store"
)

// driver lets a component get the work that it has queued processed. It is implemented by pipeline.
type driver interface {
	// drive runs the stages on the calling goroutine. It uses the disk only if the node has no peers.
	drive()
	// driveUnlessInCallback is like drive, but does nothing while completion callbacks are running.
	// Their goroutine runs the stages again afterwards.
	driveUnlessInCallback()
	// wake makes a background driver task run the stages.
	wake()
}

// pipeline runs the stages of the write path. Any number of goroutines may drive it concurrently;
// each stage is processed by one goroutine at a time.
type pipeline struct {
	env
	lifecycle  *lifecycle
	replica    *replica
	membership *membership
	router     *router
	reads      *readIndex
	schedule   *tickSchedule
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
}

func (p *pipeline) start() {
	p.tasks[0] = p.cfg.Background.Start("driver", background.Never, func() time.Duration {
		p.firstBusy.Store(true)
		defer p.firstBusy.Store(false)
		return p.driveUntilIdle()
	})
	p.tasks[1] = p.cfg.Background.Start("second driver", background.Never, p.driveUntilIdle)
	p.evaluator.start()
	p.writer.start()
	p.catchUp.start()
}

// submit sends an admitted batch through the pipeline.
func (p *pipeline) submit(b *store.Batch, done func(*store.Batch)) {
	p.proposer.enqueue(b, done)
	p.schedule.wake()
	if b.Ops >= p.cfg.BackgroundBatchOps {
		p.wake()
		return
	}
	p.driveUnlessInCallback()
}

func (p *pipeline) wake() {
	if p.firstBusy.Load() {
		p.tasks[1].Wake()
	} else {
		p.tasks[0].Wake()
	}
}

func (p *pipeline) driveUnlessInCallback() {
	if !p.completer.inCallback.Load() {
		p.drive()
	}
}

// maxRounds limits how many times a caller runs the stages before it hands off to the driver task.
const maxRounds = 16

// drive runs the stages until no work is left. It leaves those that use the disk to the driver tasks in two
// cases:
//
//   - The node has peers. The caller may be delivering their messages or raft's ticks, which must continue
//     while the disk hangs.
//   - The disk is slow. The caller would read no requests while it waited, and each request would get its
//     own write instead of sharing one.
func (p *pipeline) drive() {
	for range maxRounds {
		useDisk := p.membership.soleMember.Load() && !p.writer.slow.Load()
		if !p.runStages(useDisk) {
			if !useDisk && p.hasDiskWork() {
				p.wake()
			}
			return
		}
	}
	p.wake()
}

// hasDiskWork reports whether a stage that uses the disk has work that no goroutine will pick up.
func (p *pipeline) hasDiskWork() bool {
	return p.writer.queue.claimable() || p.applier.queue.claimable() ||
		p.membership.soleVoter.Load() && (p.proposer.queue.claimable() || p.evaluator.queue.claimable())
}

// driveUntilIdle is the step of the driver tasks.
func (p *pipeline) driveUntilIdle() time.Duration {
	for p.runStages(true /* useDisk */) {
	}
	return background.Never
}

// runStages runs each stage once, skipping those that use the disk unless useDisk is set. It reports whether
// there was any work.
func (p *pipeline) runStages(useDisk bool) (worked bool) {
	if !p.replica.mu.TryRLock() {
		return false // the lock holder is closing the store or will wake the driver task
	}
	if p.replica.closed {
		p.replica.mu.RUnlock()
		return false
	}
	if useDisk || !p.membership.soleVoter.Load() { // a sole voter's proposer reserves log space
		worked = p.proposer.process()
	}
	if p.stepper.process() {
		worked = true
		if p.stepper.leaderChanged.CompareAndSwap(true, false) {
			p.proposer.resend()
			p.reads.requestIndex()
		}
		p.router.flush()
	}
	if useDisk {
		worked = p.runDiskStages() || worked
	}
	p.replica.mu.RUnlock()
	worked = p.reads.complete(false /* checkTimeouts */) || worked
	return p.completer.process() || worked
}

func (p *pipeline) runDiskStages() (worked bool) {
	if p.evaluator.inline() {
		worked = p.evaluator.process()
	}
	worked = p.writer.process() || worked
	return p.applier.process() || worked
}

// drain runs the stages until all of them are idle, including those run by other goroutines. It
// returns early if the store fails, the log is out of space or the applier waits for a checkpoint.
func (p *pipeline) drain() {
	for p.lifecycle.err() == nil {
		p.driveUntilIdle()
		p.replica.mu.Lock() // wait for stages running on other goroutines
		idle := p.proposer.queue.idle() && p.stepper.inbox.idle() && p.evaluator.queue.idle() &&
			p.writer.queue.idle() && p.applier.queue.idle() && p.completer.queue.idle()
		blocked := p.writer.isOutOfSpace() || p.replica.ledger.CheckpointOverdue()
		p.replica.mu.Unlock()
		p.wake() // goroutines that failed to get the read lock left their work queued
		if idle || blocked {
			return
		}
	}
}

// reset discards all work queued for or by a raft node that is being replaced. The caller must hold
// replica.mu for writing.
func (p *pipeline) reset() {
	p.writer.queue.discard()
	p.applier.queue.discard()
	p.stepper.inbox.discard()
	p.stepper.setLeader(0, false /* isSelf */) // the new raft node starts without a leader but does not report that
}

// halt stops all writing and applying after a failure, and aborts the pending batches.
func (p *pipeline) halt() {
	p.evaluator.stop()
	p.stepper.inbox.close()
	p.writer.queue.close()
	p.applier.queue.close()
	p.proposer.abort(quipu.CodeUnknown)
	p.wake() // the failing goroutine may never get to run the callbacks
}
