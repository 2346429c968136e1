package raftstore

import (
	"time"

	"github.com/quipudb/quipu/internal/background"
)

// Intervals of the periodic work, in ticks. An idle node runs it up to one sleep late; see tickSchedule.
const (
	statusTicks    = 20 // status reports
	reconcileTicks = 10 // membership reconciliation, on the leader
	discoveryTicks = 20 // discovery, while no leader is known
)

// ticker is the task that triggers all time-based cluster work: raft ticks, resends, timeouts, status
// reports and membership reconciliation. It runs only on nodes that have a transport.
type ticker struct {
	env
	lifecycle   *lifecycle
	schedule    *tickSchedule
	incarnation *incarnation
	leader      *leaderState
	membership  *membership
	router      *router
	proposer    *proposer
	outbox      *outbox
	reads       *readIndex
	status      *statusExchange
	sweeper     *sweeper
	discovery   *discovery
	reconciler  *reconciler
	driver      driver
	tickRaft    func(n int, now time.Time)
}

func (t *ticker) start() { t.schedule.start(t.step) }

func (t *ticker) step() time.Duration {
	if t.lifecycle.failure.Load() != nil {
		return background.Never
	}
	// Open must not connect: the transport gets its hello from the store, and Open's caller has to
	// register the store as the transport's handler first.
	t.membership.startConnecting()
	now := t.cfg.Now()
	elapsed := t.schedule.advance(now, t.cfg.TickInterval)
	if elapsed == 0 {
		return t.schedule.sleep(1, now, t.cfg.TickInterval)
	}
	t.tickRaft(t.schedule.raftTicks(elapsed, now), now)

	// Retry or time out pending requests.
	if !t.incarnation.active.Load() {
		t.incarnation.propose()
	}
	if err := t.incarnation.confirm(); err != nil {
		t.lifecycle.fail(err)
	}
	t.proposer.resend()
	t.proposer.rejectIfPartitioned()
	t.reads.request()
	t.reads.complete(true /* expire */)

	// Run the periodic work that is due.
	newLeader := t.schedule.leaderFound.Swap(false)
	if newLeader || t.schedule.due(elapsed, statusTicks) {
		t.status.broadcast()
	}
	if newLeader {
		t.sweeper.wake()
	}
	if t.leader.id.Load() == 0 && t.schedule.due(elapsed, discoveryTicks) {
		t.discovery.wake()
	}
	if t.schedule.due(elapsed, reconcileTicks) && t.leader.isSelf.Load() {
		t.reconciler.reconcile()
	}
	t.membership.persistPeers()
	t.router.flush()
	t.driver.drive()
	return t.schedule.nextDelay(t.idle())
}

// idle reports whether there is nothing that the ticker may have to retry or time out.
func (t *ticker) idle() bool {
	return t.incarnation.confirmed() && t.outbox.inFlight() == 0 && t.reads.idle() &&
		t.membership.unsavedAddrs.Load() == nil
}
