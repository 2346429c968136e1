package raftstore

import (
	"time"

	"github.com/quipudb/quipu/internal/background"
)

const (
	// pulseEvery, tendEvery and seekEvery are how often, in ticks, a node tells the
	// others how it stands, a leader looks after the membership, and a node that knows
	// of no leader looks for members that have moved. An idle one is up to a heartbeat,
	// or half an election timeout, late.
	pulseEvery = 20
	tendEvery  = 10
	seekEvery  = 20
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
	reads       *reads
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
	passed := t.schedule.pass(now, t.cfg.TickEvery)
	if passed == 0 {
		return t.schedule.next(1, now, t.cfg.TickEvery)
	}
	t.tickRaft(t.schedule.raftTicks(passed, now), now)
	if !t.incarnation.begun.Load() {
		t.incarnation.propose()
	}
	if err := t.incarnation.confirm(); err != nil {
		t.lifecycle.fail(err)
	}
	t.proposer.resend()
	t.proposer.rejectIfPartitioned()
	t.reads.request()
	t.reads.complete(true)
	found := t.schedule.leaderFound.Swap(false)
	if found || t.schedule.due(passed, pulseEvery) {
		t.status.broadcast()
	}
	if found {
		t.sweeper.wake()
	}
	if t.leader.id.Load() == 0 && t.schedule.due(passed, seekEvery) {
		t.discovery.wake()
	}
	if t.schedule.due(passed, tendEvery) && t.leader.isSelf.Load() {
		t.reconciler.reconcile()
	}
	t.membership.persistPeers()
	t.router.flush()
	t.driver.drive()
	return t.schedule.nextDelay(t.idle())
}

// idle reports whether nothing waits that is sent again or given up by the ticker.
func (t *ticker) idle() bool {
	return t.incarnation.settled() && t.outbox.underWay() == 0 && t.reads.none() && t.membership.unsavedAddrs.Load() == nil
}
