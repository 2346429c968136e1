package snapshot

import (
	"context"
	"errors"
	"time"

	"github.com/quipudb/quipu/internal/ledger"
	"github.com/quipudb/quipu/internal/raftstore/replica"
)

const (
	// exhaustiveInterval is how often a round removes all deleted data, however little there is.
	exhaustiveInterval = 24 * time.Hour
	// After each step, the reclaimer waits reclaimPauseFactor times as long as the step took, and at
	// least minReclaimPause. It is therefore busy for at most a fifth of the time.
	reclaimPauseFactor = 4
	minReclaimPause    = 10 * time.Millisecond
)

// Reclaimer frees the disk space of deleted and expired data, even if no further writes arrive. It runs
// on every member. A round starts every Config.ReclaimInterval: it requests a checkpoint if that saves
// enough deletions, and then calls ledger.Reclaim until that is done. A round that finds nothing to do
// writes nothing.
type Reclaimer struct {
	replica.Env
	replica     *replica.Replica
	checkpoints *Checkpointer

	// Owned by the task.
	running        bool   // a round has begun
	exhaustive     bool   // the round removes all deleted data
	awaitedIndex   uint64 // log index that a checkpoint must cover before the round continues
	lastExhaustive time.Time
}

// NewReclaimer returns a reclaimer that has not started.
func NewReclaimer(e replica.Env, r *replica.Replica, checkpoints *Checkpointer) *Reclaimer {
	return &Reclaimer{Env: e, replica: r, checkpoints: checkpoints}
}

// Start schedules the first round.
func (r *Reclaimer) Start() {
	r.lastExhaustive = r.Config.Now()
	r.Config.Background.Start("reclaimer", r.Config.ReclaimInterval, r.step)
}

func (r *Reclaimer) step() time.Duration {
	start := r.Config.Now()
	if !r.running {
		r.exhaustive = start.Sub(r.lastExhaustive) >= exhaustiveInterval
	}
	// Holding a reference during a compaction would block writes behind a snapshot installation. Instead,
	// the installation closes this ledger, and the next round uses the new one.
	l := r.replica.Current().Ledger
	more, err := r.advance(l)
	r.running = more && err == nil
	switch {
	case err != nil && l == r.replica.Current().Ledger && r.Lifecycle.Err() == nil:
		r.Logger.Warn("cannot reclaim disk space", "error", err, "retry_in", r.Config.ReclaimInterval)
	case err == nil && !more && r.exhaustive:
		r.lastExhaustive = start
	}
	pause := max(reclaimPauseFactor*r.Config.Now().Sub(start), minReclaimPause)
	if r.running {
		return pause
	}
	return max(pause, r.Config.ReclaimInterval)
}

// advance does the next part of a round, and reports whether there is more to do.
func (r *Reclaimer) advance(l *ledger.DiskLedger) (more bool, err error) {
	if err := r.Lifecycle.Err(); err != nil {
		return false, err
	}
	if !r.running {
		if err := r.beginRound(l); err != nil {
			return false, err
		}
	}
	if r.checkpoints.request(r.awaitedIndex) {
		return true, nil
	}
	return l.Reclaim(context.Background(), r.exhaustive)
}

// beginRound truncates the log as far as possible, and decides whether the round needs a checkpoint.
func (r *Reclaimer) beginRound(l *ledger.DiskLedger) error {
	due, err := l.HasUnsavedGarbage(r.exhaustive)
	r.awaitedIndex = 0
	if due {
		r.awaitedIndex, _ = l.Applied()
	}
	return errors.Join(err, r.checkpoints.retryTruncate())
}
