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
	// sweepPeriod is the least time between two sweeps.
	sweepPeriod = 10 * time.Millisecond
	// sweepOps bounds the names of one sweep.
	sweepOps = 1_000
)

// sweeper proposes the removal of names whose expiry has passed, where this node
// leads. An entry that does so moves log time as well, so that an expiry shows
// though nobody writes.
type sweeper struct {
	env
	replica     *replica
	clock       *clock
	leader      *leaderState
	admission   *admission
	checkpoints *checkpointer
	submit      func(*store.Batch, func(*store.Batch))

	task background.Task
	at   atomic.Int64 // log time at which it will look next
	busy atomic.Bool  // a sweep is under way
	// refused: the last one was, as the next one would be at once.
	refused atomic.Bool
	ended   atomic.Bool
}

func (w *sweeper) start() {
	w.task = w.cfg.Background.Start("sweeper", sweepPeriod, w.step)
}

func (w *sweeper) wake() { w.task.Wake() }

// consider wakes the sweeper if something expires before it would look. It is
// cheap.
func (w *sweeper) consider() {
	if due, ok := w.replica.ledger.NextExpiry(); ok && due < w.at.Load() {
		w.at.Store(due)
		w.task.Wake()
	}
}

// close has no sweep begin any more.
func (w *sweeper) close() { w.ended.Store(true) }

func (w *sweeper) step() time.Duration {
	if w.ended.Load() || w.busy.Load() {
		return background.Never // the end of the sweep under way wakes it
	}
	if w.refused.Swap(false) {
		return sweepPeriod
	}
	if !w.leader.isSelf.Load() {
		w.at.Store(math.MinInt64)
		return background.Never // the ticker wakes it when a leader was found
	}
	w.replica.mu.RLock()
	ops := w.due()
	due, expiring := w.replica.ledger.NextExpiry()
	w.replica.mu.RUnlock()
	if len(ops) > 0 {
		w.sweep(ops)
		return sweepPeriod
	}
	if !expiring {
		w.at.Store(math.MaxInt64)
		return background.Never
	}
	w.at.Store(due)
	wait := min(max(due-w.clock.stamp(), 0), time.Hour.Milliseconds())
	return max(time.Duration(wait)*time.Millisecond, sweepPeriod)
}

// due returns the removal of names that are due, and reads them into memory.
func (w *sweeper) due() []quipu.Op {
	now := w.clock.stamp()
	if due, ok := w.replica.ledger.NextExpiry(); !ok || due > now || w.admission.check() != quipu.CodeOK || w.checkpoints.backlogged() {
		return nil
	}
	ctx := context.Background()
	ops, err := w.replica.ledger.DueSweeps(ctx, now, sweepOps)
	if err == nil {
		err = w.replica.ledger.Load(ctx, ops)
	}
	if err != nil {
		w.logger.Error("expired names can't be read", "error", err)
		return nil
	}
	return ops
}

func (w *sweeper) sweep(ops []quipu.Op) {
	b := new(store.Batch)
	b.Reset()
	for i := range ops {
		b.Add(&ops[i], store.Hash(ops[i].Tenant, ops[i].Name), false)
	}
	w.busy.Store(true)
	w.submit(b, func(b *store.Batch) {
		if b.Code != quipu.CodeOK {
			w.logger.Debug("expired names were not swept; they will be", "names", len(ops), "code", b.Code.String())
		}
		w.refused.Store(b.Code != quipu.CodeOK)
		w.busy.Store(false)
		w.task.Wake()
	})
}
