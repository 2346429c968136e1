package raftstore

import (
	"errors"
	"fmt"
	"math"
	"sync/atomic"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// admission decides whether the node accepts writes, and how many batches may be in flight. It only
// reads the state of other components.
type admission struct {
	env
	lifecycle   *lifecycle
	incarnation *incarnation
	leader      *leaderState
	membership  *membership
	handshake   *handshake
	status      *statusExchange
	checkpoints *checkpointer
	outbox      *outbox
	capacity    *capacitySignal
}

// check refuses what can't be served now.
func (a *admission) check() quipu.Code {
	switch {
	case a.lifecycle.stopped(), !a.incarnation.begun.Load():
		return quipu.CodeNotReady
	case a.checkpoints.diskFull():
		return quipu.CodeDiskFull
	case a.status.diverged.Load():
		return quipu.CodeNotReady
	case a.leader.partitioned():
		return quipu.CodeNoMajority
	case a.checkpoints.failed.Load() && a.checkpoints.backlogged():
		return quipu.CodeBusy // nobody knows for how long
	}
	return quipu.CodeOK
}

// maxInFlight implements store.Store. What would be refused need not wait for it. While
// no leader is known there is room for one more batch than may have a number. It is
// refused when the node has been cut off for long, and with it all that wait behind it,
// whatever the others come to.
func (a *admission) maxInFlight() int {
	switch {
	case a.check() != quipu.CodeOK:
		return math.MaxInt
	case a.checkpoints.backlogged():
		return 0
	case a.leader.lostAt.Load() != nil:
		return store.KeptResults + 1
	case a.membership.soleVoter.Load(), a.outbox.distance.near.Load():
		return 1 // more, smaller batches cost more than they gain
	}
	return store.KeptResults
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
		return errors.New("the members' states differ, and no majority agrees")
	}
	if without := a.leader.leaderlessFor(); without > a.cfg.LeaderlessAfter || without > 0 && !a.incarnation.begun.Load() {
		if id, reason, ok := a.handshake.recentRejection(); ok {
			return fmt.Errorf("no leader is known; member %d refused this node: %s", id, reason)
		}
		return errors.New("no leader is known: fewer than a majority of the cluster's voters is reached")
	}
	if !a.incarnation.begun.Load() {
		return errors.New("the node is catching up with its cluster")
	}
	return nil
}

// capacitySignal notifies the pool that MaxInFlight has grown although no batch has completed.
type capacitySignal struct{ callback atomic.Pointer[func()] }

// notify is called when the leader is lost or the store starts to reject writes.
func (c *capacitySignal) notify() {
	if f := c.callback.Load(); f != nil {
		(*f)()
	}
}
