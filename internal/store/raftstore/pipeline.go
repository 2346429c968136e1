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
	reads     *reads
	schedule  *tickSchedule
	catchUp   *catchUpReader
	proposer  *proposer
	stepper   *stepper
	writer    *writer
	applier   *applier
	completer *completer

	task background.Task // the driver task
}

func (p *pipeline) start() {
	p.task = p.cfg.Background.Start("driver", background.Never, p.driveUntilIdle)
	p.writer.start()
	p.catchUp.start()
}

// submit sends an admitted batch through the pipeline.
func (p *pipeline) submit(b *store.Batch, done func(*store.Batch)) {
	p.proposer.enqueue(b, done)
	p.schedule.wake()
	if b.Ops >= p.cfg.HandoverOps {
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

// maxRounds is for how many rounds a caller works for others.
const maxRounds = 16

// drive works on all lanes until there is nothing to do. A disk that is slow is left to the
// driver: a goroutine that waited for it would read no message meanwhile, and each message
// would be a write of its own, where one write can take all that have come.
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

// driveUntilIdle is the driver's step.
func (p *pipeline) driveUntilIdle() time.Duration {
	for p.runStages(true) {
	}
	return background.Never
}

// runStages looks at each lane once, but at that of the log only if it may write, and reports
// whether there was anything to do.
func (p *pipeline) runStages(write bool) bool {
	if !p.replica.mu.TryRLock() {
		return false // a snapshot is being installed, which drives afterwards, or the store closes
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
			p.reads.request()
		}
		p.router.flush()
	}
	worked = write && p.writer.process() || worked
	worked = p.applier.process() || worked
	p.replica.mu.RUnlock()
	worked = p.reads.complete(false) || worked
	return p.completer.process() || worked
}

// drain works on the lanes until nothing is left to do on any, also for who else
// works on one, or until the log has no room.
func (p *pipeline) drain() {
	for p.lifecycle.err() == nil {
		p.driveUntilIdle()
		p.replica.mu.Lock() // waits for the others
		idle := p.proposer.queue.idle() && p.stepper.inbox.idle() && p.writer.queue.idle() && p.applier.queue.idle() && p.completer.queue.idle()
		p.replica.mu.Unlock()
		p.wake() // who was turned away by the lock left its work
		if idle || p.writer.full.Load() {
			return
		}
	}
}

// reset discards all work queued for or by a raft node that is being replaced. The caller must hold
// replica.mu for writing.
func (p *pipeline) reset() {
	p.writer.queue.empty()
	p.applier.queue.empty()
	p.stepper.inbox.empty()
	p.stepper.setLeader(0, false) // the new core knows of none from the beginning, and does not say so
}

// halt stops all writing and applying after a failure, and aborts the pending batches.
func (p *pipeline) halt() {
	p.stepper.inbox.close()
	p.writer.queue.close()
	p.applier.queue.close()
	p.proposer.abort(quipu.CodeUnknown)
	p.wake() // the failing goroutine may never get to run the callbacks
}
