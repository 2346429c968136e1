package raftstore

import (
	"errors"
	"fmt"
	"math"
	"sync/atomic"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// admission decides whether the node accepts writes, and how many batches may be in flight. It only
// reads the state of other components.
type admission struct {
	env
	incarnation *incarnation
	leader      *leaderState
	membership  *membership
	handshake   *handshake
	status      *statusExchange
	checkpoints *checkpointer
	pipeline    *pipeline
	clock       *clock
	timekeeper  *timekeeper
	health      *healthMonitor
	repair      *repairRequester
}

// check returns CodeOK if the node accepts writes, and otherwise the code to reject them with.
func (a *admission) check() quipu.Code {
	switch {
	case a.lifecycle.stopped(), !a.incarnation.Active(), !a.clock.Synced():
		return quipu.CodeNotReady
	case a.checkpoints.diskFull():
		return quipu.CodeDiskFull
	case a.status.diverged.Load():
		return quipu.CodeNotReady
	case a.leader.partitioned():
		return quipu.CodeNoMajority
	case a.checkpoints.Failing() && a.checkpoints.backlogged():
		return quipu.CodeBusy // checkpoints are failing, so the backlog may never clear
	}
	return quipu.CodeOK
}

// maxInFlight implements Store.MaxInFlight.
//
// While writes are being rejected there is no limit, so that they fail at once. While no leader is
// known, the limit is one more than the outbox holds. The extra batch gets no sequence number and can
// still be rejected if the node turns out to be partitioned. That in turn releases the writes queued
// behind it in the pool.
func (a *admission) maxInFlight() int {
	switch {
	case a.check() != quipu.CodeOK:
		return math.MaxInt
	case a.checkpoints.backlogged():
		return 0
	case a.leader.ID() == 0:
		return store.MaxCachedResults + 1
	case a.membership.SoleVoter(), a.pipeline.LowLatency():
		return 1 // pipelining smaller batches would cost more than it gains
	}
	return store.MaxCachedResults
}

// ready implements Store.Ready.
func (a *admission) ready() error {
	if err := a.lifecycle.err(); err != nil {
		return err
	}
	if a.checkpoints.diskFull() {
		return quipu.ErrDiskFull
	}
	if a.status.diverged.Load() {
		return errors.New("replicas have diverged and no checksum has a majority")
	}
	leaderless := a.leader.leaderlessFor()
	// A node that is still starting gets no grace period.
	if leaderless > a.cfg.LeaderlessGrace || (leaderless > 0 && !a.incarnation.Active()) {
		if id, reason, ok := a.handshake.recentRejection(); ok {
			return fmt.Errorf("no leader is known; member %d rejected this node: %s", id, reason)
		}
		return errors.New("no leader is known: a majority of the voters is unreachable")
	}
	if err := a.timekeeper.ready(); err != nil {
		return err
	}
	if !a.incarnation.Active() {
		return errors.New("the node is catching up with its cluster")
	}
	return a.health.ready()
}

// problem returns the node's condition, apart from its speed.
func (a *admission) problem() Condition {
	switch {
	case a.status.diverged.Load():
		return Diverged
	case a.repair.corrupt():
		return Corrupt
	case a.checkpoints.diskFull():
		return DiskFull
	case !a.incarnation.Active():
		return Starting
	}
	return Healthy
}

// capacitySignal notifies the pool that MaxInFlight has grown although no batch has completed.
type capacitySignal struct{ callback atomic.Pointer[func()] }

// notify is called when the leader is lost or the store starts to reject writes.
func (c *capacitySignal) notify() {
	if f := c.callback.Load(); f != nil {
		(*f)()
	}
}
