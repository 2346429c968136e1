package pipeline

import (
	"context"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/ledger"
	"github.com/quipudb/quipu/internal/raftstore/cluster"
	"github.com/quipudb/quipu/internal/raftstore/logclock"
	"github.com/quipudb/quipu/internal/raftstore/replica"
	"github.com/quipudb/quipu/internal/raftstore/snapshot"
)

// Dependencies is what a pipeline needs from the other layers.
type Dependencies struct {
	Replica     *replica.Replica
	Clock       *logclock.Clock
	Cluster     cluster.Components
	Checkpoints *snapshot.Checkpointer
	// OnApply is called after entries have been applied, except by Replay.
	OnApply func(*ledger.DiskLedger)
	// OnLeaderLost is called when the node stops knowing a leader.
	OnLeaderLost func()
	// ReportCorruption records err if it indicates corruption, and reports whether it does.
	ReportCorruption func(err error) bool
}

// Init creates the stages of a zero pipeline. It is not a constructor, because some of the dependencies
// need the pipeline's address. Continue with Start, Attach and Replay.
func (p *Pipeline) Init(e replica.Env, deps Dependencies) {
	c := deps.Cluster
	*p = Pipeline{
		Env: e, replica: deps.Replica, attached: new(attachment),
		membership: c.Membership, router: c.Router, schedule: c.Schedule, completer: newCompleter(),
	}
	inbox, outbox := new(combiningQueue[raftInput]), new(outbox)
	p.reads = &ReadIndex{
		Env: e, incarnation: c.Incarnation, leader: c.Leader, membership: c.Membership, inbox: inbox,
		schedule: c.Schedule, driver: p,
	}
	p.writer = &logWriter{
		Env: e, replica: p.replica, attached: p.attached, router: c.Router, inbox: inbox,
		checkpoints: deps.Checkpoints, driver: p, startTime: e.Config.Now(),
	}
	p.proposer = &proposer{
		Env: e, incarnation: c.Incarnation, clock: deps.Clock, leader: c.Leader, membership: c.Membership,
		router: c.Router, inbox: inbox, outbox: outbox, completer: p.completer, reserveLog: p.writer.reserve,
	}
	p.applier = &applier{
		Env: e, attached: p.attached, incarnation: c.Incarnation, membership: c.Membership, inbox: inbox,
		outbox: outbox, completer: p.completer, reads: p.reads, checkpoints: deps.Checkpoints,
		onApply: deps.OnApply, abort: p.proposer.abort,
	}
	p.catchUp = &catchUpReader{
		Env: e, replica: p.replica, attached: p.attached, inbox: inbox, driver: p,
		reportCorruption: deps.ReportCorruption,
	}
	p.evaluator = &evaluator{
		Env: e, replica: p.replica, attached: p.attached, clock: deps.Clock, membership: c.Membership,
		inbox: inbox, driver: p, pauseApply: &p.applier.paused,
	}
	p.evaluator.ctx, p.evaluator.stop = context.WithCancel(context.Background())
	p.stepper = &stepper{
		Env: e, attached: p.attached, clock: deps.Clock, leader: c.Leader, membership: c.Membership,
		peers: c.Peers, freshness: &FreshnessTracker{reads: p.reads}, router: c.Router, outbox: outbox,
		reads: p.reads, schedule: c.Schedule, onLeaderLost: deps.OnLeaderLost, catchUp: p.catchUp,
		evaluator: p.evaluator, inbox: inbox, appends: &p.writer.queue, applies: &p.applier.queue,
		backoff: electionBackoff{electionTicks: e.Config.ElectionTicks},
	}
}

// Start starts the background tasks.
func (p *Pipeline) Start() {
	p.tasks[0] = p.Config.Background.Start("driver", background.Never, func() time.Duration {
		p.firstBusy.Store(true)
		defer p.firstBusy.Store(false)
		return p.driveUntilIdle()
	})
	p.tasks[1] = p.Config.Background.Start("second driver", background.Never, p.driveUntilIdle)
	p.evaluator.start()
	p.writer.start()
	p.catchUp.start()
}

// Attach creates the raft node for a newly opened state, and updates the components that cache parts
// of it. Call it only within Replica.Open or Replica.Install.
func (p *Pipeline) Attach(state replica.State) error {
	core, err := newRaftCore(p.ID, p.Config, state.Log, state.Ledger, p.Logger)
	if err != nil {
		return err
	}
	*p.attached = attachment{log: state.Log, ledger: state.Ledger, core: core}
	p.writer.state = state.Log.State()
	p.stepper.leader.SetTerm(p.writer.state.Term)
	p.reads.setApplied(state.Ledger.Applied())
	p.membership.Refresh(state.Ledger)
	return nil
}

// Detach discards all work queued for or by a raft node that is being replaced. That is safe, because
// none of it has been acknowledged. Call it only within Replica.Install.
func (p *Pipeline) Detach() {
	p.writer.queue.discard()
	p.applier.queue.discard()
	p.stepper.inbox.discard()
	p.stepper.setLeader(0, false /* isSelf */) // the new raft node starts without a leader but does not report that
	p.reads.markLost()
	p.proposer.outbox.markLost()
}

// Halt stops all writing and applying after a failure, and aborts the pending batches.
func (p *Pipeline) Halt() {
	p.evaluator.stop()
	p.stepper.inbox.close()
	p.writer.queue.close()
	p.applier.queue.close()
	p.proposer.abort(quipu.CodeUnknown)
	p.Wake() // the failing goroutine may never get to run the callbacks
}

// CancelCalls ends all evaluation of calls, so that the background tasks can stop promptly.
func (p *Pipeline) CancelCalls() { p.evaluator.stop() }

// Close stops the stages, and completes the pending batches and reads. The store must be closing, and
// its background tasks must have stopped.
func (p *Pipeline) Close() {
	p.replica.Quiesce(func() { p.closed = true })
	p.proposer.abort(quipu.CodeUnknown)
	p.completer.process()
	p.reads.complete(true /* checkTimeouts */)
}
