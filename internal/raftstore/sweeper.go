package raftstore

import (
	"context"
	"math"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/ledger"
	"github.com/quipudb/quipu/internal/raftstore/cluster"
	"github.com/quipudb/quipu/internal/raftstore/logclock"
	"github.com/quipudb/quipu/internal/raftstore/replica"
	"github.com/quipudb/quipu/internal/raftstore/snapshot"
	"github.com/quipudb/quipu/internal/store"
)

// minSweepDelay is the minimum wait when there is nothing to sweep, and the retry delay after a
// failure. Successful sweep batches run back to back.
const minSweepDelay = 10 * time.Millisecond

// sweeper runs on the leader and submits batches that remove expired counters and item sets. These
// batches also advance log time, so expiry takes effect even if no client writes.
type sweeper struct {
	replica.Env
	replica     *replica.Replica
	clock       *logclock.Clock
	leader      *cluster.Leader
	admission   *admission
	checkpoints *snapshot.Checkpointer
	submit      func(*store.Batch, func(*store.Batch))

	task background.Task
	// wakeThreshold is a log time. An earlier expiry makes wakeIfDue wake the task. It is the next
	// known expiry, math.MaxInt64 if there is none, or math.MinInt64 on a follower.
	wakeThreshold atomic.Int64
	inFlight      atomic.Bool // a sweep batch has been submitted and has not completed
	// lastFailed delays the next sweep batch, because an immediate retry would fail too.
	lastFailed atomic.Bool
	closed     atomic.Bool
}

func (s *sweeper) start() {
	s.task = s.Config.Background.Start("sweeper", minSweepDelay, s.step)
}

func (s *sweeper) wake() { s.task.Wake() }

// wakeIfDue wakes the sweeper if a name expires before the sweeper's next run. It is cheap enough for
// the write path.
func (s *sweeper) wakeIfDue(l *ledger.DiskLedger) {
	if expiry, ok := l.NextExpiry(); ok && expiry < s.wakeThreshold.Load() {
		s.wakeThreshold.Store(expiry)
		s.task.Wake()
	}
}

// close prevents further sweeps.
func (s *sweeper) close() { s.closed.Store(true) }

func (s *sweeper) step() time.Duration {
	if s.closed.Load() || s.inFlight.Load() {
		return background.Never // if a batch is in flight, its callback wakes the task
	}
	if s.lastFailed.Swap(false) {
		return minSweepDelay
	}
	if !s.leader.IsSelf() {
		s.wakeThreshold.Store(math.MinInt64) // keeps wakeIfDue from waking the task
		return background.Never              // the ticker wakes the task after an election
	}
	ref := s.replica.Acquire()
	ops := s.loadExpired(ref.Ledger)
	expiry, expiring := ref.Ledger.NextExpiry()
	now := s.logTime(ref.Ledger)
	ref.Release()
	if len(ops) > 0 {
		s.sweep(ops)
		return minSweepDelay
	}
	if !expiring {
		s.wakeThreshold.Store(math.MaxInt64) // makes wakeIfDue wake the task for any expiry
		return background.Never
	}
	s.wakeThreshold.Store(expiry)
	wait := min(max(expiry-now, 0), time.Hour.Milliseconds())
	return max(time.Duration(wait)*time.Millisecond, minSweepDelay)
}

// logTime returns the log time that a new entry would have.
func (s *sweeper) logTime(l *ledger.DiskLedger) int64 { return s.clock.Timestamp() - l.Rewind() }

// loadExpired returns operations that remove expired names, and loads those names into memory. It
// returns nil if writes are being rejected or paused, or after a read error, which it logs.
func (s *sweeper) loadExpired(l *ledger.DiskLedger) []store.Op {
	now := s.logTime(l)
	if expiry, ok := l.NextExpiry(); !ok || expiry > now {
		return nil
	}
	if s.admission.check() != quipu.CodeOK || s.checkpoints.Backlogged() {
		return nil
	}
	ctx := context.Background()
	ops, err := l.DueSweeps(ctx, now, ledger.MaxSweeps)
	if err == nil {
		err = l.Load(ctx, ops)
	}
	if err != nil {
		s.Logger.Error("cannot read expired names", "error", err)
		return nil
	}
	return ops
}

func (s *sweeper) sweep(ops []store.Op) {
	s.inFlight.Store(true)
	s.submit(ledger.SweepBatch(ops), func(b *store.Batch) {
		if b.Code != quipu.CodeOK {
			s.Logger.Debug("expiry sweep failed; will retry", "names", b.Ops, "code", b.Code.String())
		}
		s.lastFailed.Store(b.Code != quipu.CodeOK)
		s.inFlight.Store(false)
		s.task.Wake()
	})
}
