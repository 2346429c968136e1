package raftstore

import (
	"context"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/ledger"
)

// Dependencies is what a pipeline needs from the other layers.
type Dependencies struct {
	Replica     *replica
	Clock       *clock
	Cluster     Components
	Checkpoints *checkpointer
	// OnApply is called after entries have been applied, except by Replay.
	OnApply func(*ledger.DiskLedger)
	// OnLeaderLost is called when the node stops knowing a leader.
	OnLeaderLost func()
	// ReportCorruption records err if it indicates corruption, and reports whether it does.
	ReportCorruption func(err error) bool
}

// Init creates the stages of a zero pipeline. It is not a constructor, because some of the dependencies
// need the pipeline's address. Continue with Start, Attach and Replay.
func (p *pipeline) Init(e env, deps Dependencies) {
	c := deps.Cluster
	*p = pipeline{
		env: e, replica: deps.Replica, attached: new(attachment),
		membership: c.Membership, router: c.Router, schedule: c.Schedule, completer: newCompleter(),
	}
	inbox, outbox := new(combiningQueue[raftInput]), new(outbox)
	p.reads = &readIndex{
		env: e, incarnation: c.Incarnation, leader: c.Leader, membership: c.Membership, inbox: inbox,
		schedule: c.Schedule, driver: p,
	}
	p.writer = &logWriter{
		env: e, replica: p.replica, attached: p.attached, router: c.Router, inbox: inbox,
		checkpoints: deps.Checkpoints, driver: p, startTime: e.cfg.Now(),
	}
	p.proposer = &proposer{
		env: e, incarnation: c.Incarnation, clock: deps.Clock, leader: c.Leader, membership: c.Membership,
		router: c.Router, inbox: inbox, outbox: outbox, completer: p.completer, reserveLog: p.writer.reserve,
	}
	p.applier = &applier{
		env: e, attached: p.attached, incarnation: c.Incarnation, membership: c.Membership, inbox: inbox,
		outbox: outbox, completer: p.completer, reads: p.reads, checkpoints: deps.Checkpoints,
		onApply: deps.OnApply, abort: p.proposer.abort,
	}
	p.catchUp = &catchUpReader{
		env: e, replica: p.replica, attached: p.attached, inbox: inbox, driver: p,
		reportCorruption: deps.ReportCorruption,
	}
	p.evaluator = &evaluator{
		env: e, replica: p.replica, attached: p.attached, clock: deps.Clock, membership: c.Membership,
		inbox: inbox, driver: p, pauseApply: &p.applier.paused,
	}
	p.evaluator.ctx, p.evaluator.stop = context.WithCancel(context.Background())
	p.stepper = &stepper{
		env: e, attached: p.attached, clock: deps.Clock, leader: c.Leader, membership: c.Membership,
		peers: c.Peers, freshness: &freshnessTracker{reads: p.reads}, router: c.Router, outbox: outbox,
		reads: p.reads, schedule: c.Schedule, onLeaderLost: deps.OnLeaderLost, catchUp: p.catchUp,
		evaluator: p.evaluator, inbox: inbox, appends: &p.writer.queue, applies: &p.applier.queue,
		backoff: electionBackoff{electionTicks: e.cfg.ElectionTicks},
	}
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

// attach creates the raft node for a newly opened state, and updates the components that cache parts
// of it. Call it only within Replica.Open or Replica.Install.
func (p *pipeline) attach(state State) error {
	core, err := newRaftCore(p.id, p.cfg, state.Log, state.Ledger, p.logger)
	if err != nil {
		return err
	}
	*p.attached = attachment{log: state.Log, ledger: state.Ledger, core: core}
	p.writer.state = state.Log.State()
	p.stepper.leader.SetTerm(p.writer.state.Term)
	p.reads.setApplied(state.Ledger.Applied())
	p.membership.refresh(state.Ledger)
	return nil
}

// detach discards all work queued for or by a raft node that is being replaced. That is safe, because
// none of it has been acknowledged. Call it only within Replica.Install.
func (p *pipeline) detach() {
	p.writer.queue.discard()
	p.applier.queue.discard()
	p.stepper.inbox.discard()
	p.stepper.setLeader(0, false /* isSelf */) // the new raft node starts without a leader but does not report that
	p.reads.markLost()
	p.proposer.outbox.markLost()
}

// halt stops all writing and applying after a failure, and aborts the pending batches.
func (p *pipeline) halt() {
	p.evaluator.stop()
	p.stepper.inbox.close()
	p.writer.queue.close()
	p.applier.queue.close()
	p.proposer.abort(quipu.CodeUnknown)
	p.Wake() // the failing goroutine may never get to run the callbacks
}

// cancelCalls ends all evaluation of calls, so that the background tasks can stop promptly.
func (p *pipeline) cancelCalls() { p.evaluator.stop() }

// close stops the stages, and completes the pending batches and reads. The store must be closing, and
// its background tasks must have stopped.
func (p *pipeline) close() {
	p.replica.Quiesce(func() { p.closed = true })
	p.proposer.abort(quipu.CodeUnknown)
	p.completer.process()
	p.reads.complete(true /* checkTimeouts */)
}
