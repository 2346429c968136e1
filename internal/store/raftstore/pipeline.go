package raftstore

import (
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/store"
)

// driver lets a component get the work that it has queued processed. It is implemented by pipeline.
type driver interface {
	// drive runs the stages on the calling goroutine.
	drive()
	// driveUnlessInCallback is like drive, but does nothing while completion callbacks are running.
	// Their goroutine runs the stages again afterwards.
	driveUnlessInCallback()
	// wake makes the background driver task run the stages.
	wake()
}

// pipeline runs the stages of the write path. Any number of goroutines may drive it concurrently;
// each stage is processed by one goroutine at a time.
type pipeline struct {
	env
	lifecycle *lifecycle
	replica   *replica
	router    *router
	reads     *readIndex
	schedule  *tickSchedule
	catchUp   *catchUpReader
	proposer  *proposer
	stepper   *stepper
	evaluator *evaluator
	writer    *logWriter
	applier   *applier
	completer *completer

	task background.Task // the driver task
}

func (p *pipeline) start() {
	p.task = p.cfg.Background.Start("driver", background.Never, p.driveUntilIdle)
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

func (p *pipeline) wake() { p.task.Wake() }

func (p *pipeline) driveUnlessInCallback() {
	if !p.completer.inCallback.Load() {
		p.drive()
	}
}

// maxRounds limits how many times a caller runs the stages before it hands off to the driver task.
const maxRounds = 16

// drive runs the stages until no work is left. If the disk is slow, it leaves log writes to the driver
// task. Otherwise the caller would read no messages while it waited, and each message would get its
// own write instead of sharing one.
func (p *pipeline) drive() {
	for range maxRounds {
		slow := p.writer.slow.Load()
		if !p.runStages(!slow) {
			if slow && !p.writer.queue.idle() {
				p.wake()
			}
			return
		}
	}
	p.wake()
}

// driveUntilIdle is the driver task's step.
func (p *pipeline) driveUntilIdle() time.Duration {
	for p.runStages(true /* mayWrite */) {
	}
	return background.Never
}

// runStages runs each stage once, skipping the log writer unless mayWrite is set. It reports whether
// there was any work.
func (p *pipeline) runStages(mayWrite bool) bool {
	if !p.replica.mu.TryRLock() {
		return false // the lock holder is closing the store or will wake the driver task
	}
	if p.replica.closed {
		p.replica.mu.RUnlock()
		return false
	}
	worked := p.proposer.process()
	if p.stepper.process() {
		worked = true
		if p.stepper.leaderChanged.CompareAndSwap(true, false) {
			p.proposer.resend()
			p.reads.requestIndex()
		}
		p.router.flush()
	}
	if p.evaluator.inline() {
		worked = p.evaluator.process() || worked
	}
	if mayWrite {
		worked = p.writer.process() || worked
	}
	worked = p.applier.process() || worked
	p.replica.mu.RUnlock()
	worked = p.reads.complete(false /* checkTimeouts */) || worked
	return p.completer.process() || worked
}

// drain runs the stages until all of them are idle, including those run by other goroutines. It
// returns early if the store fails or the log is out of space.
func (p *pipeline) drain() {
	for p.lifecycle.err() == nil {
		p.driveUntilIdle()
		p.replica.mu.Lock() // wait for stages running on other goroutines
		idle := p.proposer.queue.idle() && p.stepper.inbox.idle() && p.evaluator.queue.idle() &&
			p.writer.queue.idle() && p.applier.queue.idle() && p.completer.queue.idle()
		p.replica.mu.Unlock()
		p.wake() // goroutines that failed to get the read lock left their work queued
		if idle || p.writer.isOutOfSpace() {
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
