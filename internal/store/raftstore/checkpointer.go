package raftstore

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu/internal/background"
)

// checkpointer writes checkpoints when enough has changed or enough log has
// gathered, and cuts the log behind them. Below the floor of free space it
// starts none, and has writes refused until there is room again.
type checkpointer struct {
	env
	replica          *replica
	peers            *peerTable
	capacity         *capacitySignal
	writer           stallableWriter
	minSnapshotIndex func(limit uint64) uint64 // snapshotServer.minIndex

	task background.Task
	// mu is held while a checkpoint is written, or read for a snapshot: the state
	// is not replaced meanwhile. It is locked before Store.parts.
	mu      sync.Mutex
	behind  atomic.Int64 // bytes of entries since the last checkpoint began
	covered int64        // of these, what the one that failed will have when it is tried again
	full    atomic.Bool
	pace    pace // at which the log is written
	asked   atomic.Bool
	failed  atomic.Bool // the last one: it is tried again, due or not
	starved bool        // the log had no room at the last step; owned by the task
}

// stallableWriter is the part of logWriter that the checkpointer uses to recover from a full disk.
type stallableWriter interface {
	stalled() bool
	resume()
}

func (c *checkpointer) start() {
	c.measure()
	c.task = c.cfg.Background.Start("checkpointer", measurePeriod, c.step)
}

// started returns false while Open is still replaying the log.
func (c *checkpointer) started() bool { return c.task != nil }

func (c *checkpointer) wake() {
	if c.started() {
		c.task.Wake()
	}
}

// wrote counts the log that lies behind the last checkpoint.
func (c *checkpointer) wrote(bytes int) {
	if !c.started() {
		return
	}
	c.behind.Add(int64(bytes))
	if c.pace.stir() {
		c.task.Wake()
	}
}

// consider asks for a checkpoint if one is due. It is cheap. One that failed has its
// pause.
func (c *checkpointer) consider() {
	if !c.failed.Load() && c.due() {
		c.task.Wake()
	}
}

// now asks for a checkpoint whether it is due or not.
func (c *checkpointer) now() {
	c.asked.Store(true)
	c.task.Wake()
}

func (c *checkpointer) due() bool {
	return c.failed.Load() || c.asked.Load() || c.behind.Load() >= c.cfg.LogBytes || c.replica.ledger.CheckpointDue()
}

// diskFull reports whether free space is below the floor.
func (c *checkpointer) diskFull() bool { return c.full.Load() }

// aheadLogs bounds the log that a restart replays if checkpoints are slow or fail: so many
// times LogBytes.
const aheadLogs = 4

// backlogged reports whether checkpoints have to catch up before callers' batches go on.
func (c *checkpointer) backlogged() bool {
	return c.behind.Load() >= aheadLogs*c.cfg.LogBytes || c.ledgerBacklogged()
}

// ledgerBacklogged reports whether so much has changed that checkpoints have to catch up.
func (c *checkpointer) ledgerBacklogged() bool {
	if !c.replica.mu.TryRLock() {
		return false
	}
	defer c.replica.mu.RUnlock()
	return c.replica.ledger.Ahead()
}

const (
	// measurePeriod is how often free space is looked at while there are writes.
	measurePeriod = 500 * time.Millisecond
	// retryAfter is the pause after a checkpoint that failed.
	retryAfter = time.Second
)

// measure looks at the free space.
func (c *checkpointer) measure() {
	usage, err := c.cfg.FS.GetDiskUsage(c.cfg.Dir)
	if err != nil {
		if !errors.Is(err, vfs.ErrUnsupported) {
			c.logger.Warn("free space can't be measured", "dir", c.cfg.Dir, "error", err)
		}
		return
	}
	full := usage.AvailBytes < uint64(c.cfg.FreeSpaceFloorBytes)
	if was := c.full.Swap(full); was != full {
		if full {
			c.logger.Error("free space is below the floor: writes are refused until there is room",
				"dir", c.cfg.Dir, "free", usage.AvailBytes, "floor", c.cfg.FreeSpaceFloorBytes)
			c.capacity.notify()
		} else {
			c.logger.Info("there is room again: writes go on", "dir", c.cfg.Dir, "free", usage.AvailBytes)
		}
	}
}

func (c *checkpointer) step() time.Duration {
	c.measure()
	if !c.writer.stalled() {
		c.starved = false
	} else if c.starved = !c.starved; !c.starved && !c.full.Load() {
		c.writer.resume()
	}
	if c.full.Load() || c.starved {
		return measurePeriod
	}
	c.replica.mu.RLock()
	due := c.due()
	c.replica.mu.RUnlock()
	switch {
	case due:
	case c.pace.rest():
		return background.Never
	default:
		return measurePeriod // there are writes: space is measured again
	}
	if err := c.checkpoint(); err != nil {
		c.logger.Error("checkpoint failed; the former one stands", "error", err, "retry", retryAfter)
		return retryAfter
	}
	return measurePeriod
}

// checkpoint writes one checkpoint and cuts the log behind it. If we stop
// between the two, the next start replays nothing twice: the ledger tells what
// it holds.
func (c *checkpointer) checkpoint() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	began := c.cfg.Now()
	if c.covered == 0 {
		c.covered = c.behind.Load()
	}
	bytes := c.covered
	index, term, err := c.replica.ledger.Checkpoint(context.Background())
	if c.failed.Store(err != nil); err != nil {
		return err
	}
	c.asked.Store(false)
	c.behind.Add(-bytes)
	c.covered = 0
	if err := c.cut(index, term); err != nil {
		return err
	}
	c.logger.Debug("checkpoint", "entry", index, "log_bytes", bytes, "took", c.cfg.Now().Sub(began))
	return nil
}

// cut lets go of the log behind the checkpoint, but for what other members still
// need, within a bound.
func (c *checkpointer) cut(index, term uint64) (err error) {
	if keep := c.neededBehind(index); keep < index && c.replica.log.HeldBytes() < keptLogs*c.cfg.LogBytes {
		if index = keep; index < c.replica.log.FirstIndex() {
			return nil
		}
		if term, err = c.replica.log.Term(index); err != nil {
			return fmt.Errorf("cut the log at entry %d: %w", index, err)
		}
	}
	if err := c.replica.log.Cut(index, term); err != nil {
		return fmt.Errorf("cut the log at entry %d: %w", index, err)
	}
	return nil
}

// keptLogs bounds what is kept for members that lag: so many times LogBytes.
const keptLogs = 8

// neededBehind returns the entry behind which members that are heard still need
// the log, at most index.
func (c *checkpointer) neededBehind(index uint64) uint64 {
	if c.cfg.Transport == nil {
		return index
	}
	return c.minSnapshotIndex(c.peers.minApplied(index))
}

// last writes the checkpoint of an orderly stop, unless there is nothing new
// or no room.
func (c *checkpointer) last() error {
	applied, _ := c.replica.ledger.Applied()
	if at, _ := c.replica.ledger.CheckpointIndex(); at == applied || c.full.Load() {
		return nil
	}
	return c.checkpoint()
}
