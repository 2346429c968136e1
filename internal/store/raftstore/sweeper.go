package raftstore

import (
	"context"
	"math"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/store"
)

const (
	// sweepInterval is the delay that the sweeper requests between sweeps.
	sweepInterval = 10 * time.Millisecond
	// maxSweepOps is the maximum number of names that one sweep removes.
	maxSweepOps = 1_000
)

// sweeper runs on the leader and submits batches that remove expired counters and item sets. These
// batches also advance log time, so expiry takes effect even if no client writes.
type sweeper struct {
	env
	replica     *replica
	clock       *clock
	leader      *leaderState
	admission   *admission
	checkpoints *checkpointer
	submit      func(*store.Batch, func(*store.Batch))

	task      background.Task
	nextCheck atomic.Int64 // log time of the next scheduled step
	inFlight  atomic.Bool  // a sweep batch has been submitted and has not completed
	// lastFailed delays the next sweep, because an immediate retry would fail too.
	lastFailed atomic.Bool
	closed     atomic.Bool
}

func (s *sweeper) start() {
	s.task = s.cfg.Background.Start("sweeper", sweepInterval, s.step)
}

func (s *sweeper) wake() { s.task.Wake() }

// wakeIfDue wakes the sweeper if a name expires before its next step. It is cheap enough for the write
// path.
func (s *sweeper) wakeIfDue() {
	if expiry, ok := s.replica.ledger.NextExpiry(); ok && expiry < s.nextCheck.Load() {
		s.nextCheck.Store(expiry)
		s.task.Wake()
	}
}

// close prevents further sweeps.
func (s *sweeper) close() { s.closed.Store(true) }

func (s *sweeper) step() time.Duration {
	if s.closed.Load() || s.inFlight.Load() {
		return background.Never // the batch's callback wakes the task
	}
	if s.lastFailed.Swap(false) {
		return sweepInterval
	}
	if !s.leader.isSelf.Load() {
		s.nextCheck.Store(math.MinInt64) // keeps wakeIfDue from waking the task
		return background.Never          // the ticker wakes the task after an election
	}
	s.replica.mu.RLock()
	ops := s.loadExpired()
	expiry, expiring := s.replica.ledger.NextExpiry()
	s.replica.mu.RUnlock()
	if len(ops) > 0 {
		s.sweep(ops)
		return sweepInterval
	}
	if !expiring {
		s.nextCheck.Store(math.MaxInt64) // makes wakeIfDue wake the task for any expiry
		return background.Never
	}
	s.nextCheck.Store(expiry)
	wait := min(max(expiry-s.clock.timestamp(), 0), time.Hour.Milliseconds())
	return max(time.Duration(wait)*time.Millisecond, sweepInterval)
}

// loadExpired returns operations that remove expired names, and loads those names into memory. The
// caller holds replica.mu.
func (s *sweeper) loadExpired() []quipu.Op {
	now := s.clock.timestamp()
	if expiry, ok := s.replica.ledger.NextExpiry(); !ok || expiry > now {
		return nil
	}
	if s.admission.check() != quipu.CodeOK || s.checkpoints.backlogged() {
		return nil
	}
	ctx := context.Background()
	ops, err := s.replica.ledger.DueSweeps(ctx, now, maxSweepOps)
	if err == nil {
		err = s.replica.ledger.Load(ctx, ops)
	}
	if err != nil {
		s.logger.Error("cannot read expired names", "error", err)
		return nil
	}
	return ops
}

func (s *sweeper) sweep(ops []quipu.Op) {
	b := new(store.Batch)
	b.Reset()
	for i := range ops {
		b.Add(&ops[i], store.Hash(ops[i].Tenant, ops[i].Name), false /* coalesce */)
	}
	s.inFlight.Store(true)
	s.submit(b, func(b *store.Batch) {
		if b.Code != quipu.CodeOK {
			s.logger.Debug("expiry sweep failed; will retry", "names", len(ops), "code", b.Code.String())
		}
		s.lastFailed.Store(b.Code != quipu.CodeOK)
		s.inFlight.Store(false)
		s.task.Wake()
	})
}
