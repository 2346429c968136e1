package raftstore

import (
	"errors"
	"fmt"
	"math"
	"sync/atomic"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/raftstore/cluster"
	"github.com/quipudb/quipu/internal/raftstore/health"
	"github.com/quipudb/quipu/internal/raftstore/logclock"
	"github.com/quipudb/quipu/internal/raftstore/pipeline"
	"github.com/quipudb/quipu/internal/raftstore/replica"
	"github.com/quipudb/quipu/internal/raftstore/snapshot"
	"github.com/quipudb/quipu/internal/store"
)

// admission decides whether the node accepts writes, and how many batches may be in flight. It only
// reads the state of other components.
type admission struct {
	replica.Env
	incarnation *cluster.Incarnation
	leader      *cluster.Leader
	membership  *cluster.Membership
	handshake   *cluster.Handshake
	status      *statusExchange
	checkpoints *snapshot.Checkpointer
	pipeline    *pipeline.Pipeline
	clock       *logclock.Clock
	timekeeper  *timekeeper
	health      *health.Monitor
	repair      *repairRequester
}

// check returns CodeOK if the node accepts writes, and otherwise the code to reject them with.
func (a *admission) check() quipu.Code {
	switch {
	case a.Lifecycle.Stopped(), !a.incarnation.Active(), !a.clock.Synced():
		return quipu.CodeNotReady
	case a.checkpoints.DiskFull():
		return quipu.CodeDiskFull
	case a.status.diverged.Load():
		return quipu.CodeNotReady
	case a.leader.Partitioned():
		return quipu.CodeNoMajority
	case a.checkpoints.Failing() && a.checkpoints.Backlogged():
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
	case a.checkpoints.Backlogged():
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
	if err := a.Lifecycle.Err(); err != nil {
		return err
	}
	if a.checkpoints.DiskFull() {
		return quipu.ErrDiskFull
	}
	if a.status.diverged.Load() {
		return errors.New("replicas have diverged and no checksum has a majority")
	}
	leaderless := a.leader.LeaderlessFor()
	// A node that is still starting gets no grace period.
	if leaderless > a.Config.LeaderlessGrace || (leaderless > 0 && !a.incarnation.Active()) {
		if rejection := a.handshake.RecentRejection(); rejection != "" {
			return fmt.Errorf("no leader is known; %s", rejection)
		}
		return errors.New("no leader is known: a majority of the voters is unreachable")
	}
	if err := a.timekeeper.ready(); err != nil {
		return err
	}
	if !a.incarnation.Active() {
		return errors.New("the node is catching up with its cluster")
	}
	return a.health.Ready()
}

// problem returns the node's condition, apart from its speed.
func (a *admission) problem() health.Condition {
	switch {
	case a.status.diverged.Load():
		return health.Diverged
	case a.repair.corrupt():
		return health.Corrupt
	case a.checkpoints.DiskFull():
		return health.DiskFull
	case !a.incarnation.Active():
		return health.Starting
	}
	return health.Healthy
}

// capacitySignal notifies the pool that MaxInFlight has grown although no batch has completed.
type capacitySignal struct{ callback atomic.Pointer[func()] }

// notify is called when the leader is lost or the store starts to reject writes.
func (c *capacitySignal) notify() {
	if f := c.callback.Load(); f != nil {
		(*f)()
	}
}
