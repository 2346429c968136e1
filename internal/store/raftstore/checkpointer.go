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
	s    *Store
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

func newCheckpointer(s *Store) *checkpointer {
	c := &checkpointer{s: s}
	c.measure()
	c.task = s.tasks.Start("checkpointer", measurePeriod, c.step)
	return c
}

// wrote counts the log that lies behind the last checkpoint.
func (c *checkpointer) wrote(bytes int) {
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
	return c.failed.Load() || c.asked.Load() || c.behind.Load() >= c.s.cfg.LogBytes || c.s.ledger.CheckpointDue()
}

// diskFull reports whether free space is below the floor.
func (c *checkpointer) diskFull() bool { return c.full.Load() }

const (
	// measurePeriod is how often free space is looked at while there are writes.
	measurePeriod = 500 * time.Millisecond
	// retryAfter is the pause after a checkpoint that failed.
	retryAfter = time.Second
)

// measure looks at the free space.
func (c *checkpointer) measure() {
	usage, err := c.s.cfg.FS.GetDiskUsage(c.s.cfg.Dir)
	if err != nil {
		if !errors.Is(err, vfs.ErrUnsupported) {
			c.s.logger.Warn("free space can't be measured", "dir", c.s.cfg.Dir, "error", err)
		}
		return
	}
	full := usage.AvailBytes < uint64(c.s.cfg.FreeSpaceFloorBytes)
	if was := c.full.Swap(full); was != full {
		if full {
			c.s.logger.Error("free space is below the floor: writes are refused until there is room",
				"dir", c.s.cfg.Dir, "free", usage.AvailBytes, "floor", c.s.cfg.FreeSpaceFloorBytes)
			c.s.tellRoom()
		} else {
			c.s.logger.Info("there is room again: writes go on", "dir", c.s.cfg.Dir, "free", usage.AvailBytes)
		}
	}
}

func (c *checkpointer) step() time.Duration {
	c.measure()
	if !c.s.writer.full.Load() {
		c.starved = false
	} else if c.starved = !c.starved; !c.starved && !c.full.Load() {
		// The log's lane has rested for want of room. It tries again.
		c.s.writer.full.Store(false)
		c.s.driver.Wake()
	}
	if c.full.Load() || c.starved {
		return measurePeriod
	}
	c.s.parts.RLock()
	due := c.due()
	c.s.parts.RUnlock()
	switch {
	case due:
	case c.pace.rest():
		return background.Never
	default:
		return measurePeriod // there are writes: space is measured again
	}
	if err := c.checkpoint(); err != nil {
		c.s.logger.Error("checkpoint failed; the former one stands", "error", err, "retry", retryAfter)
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
	began := c.s.cfg.Now()
	if c.covered == 0 {
		c.covered = c.behind.Load()
	}
	bytes := c.covered
	index, term, err := c.s.ledger.Checkpoint(context.Background())
	if c.failed.Store(err != nil); err != nil {
		return err
	}
	c.asked.Store(false)
	c.behind.Add(-bytes)
	c.covered = 0
	if err := c.cut(index, term); err != nil {
		return err
	}
	c.s.logger.Debug("checkpoint", "entry", index, "log_bytes", bytes, "took", c.s.cfg.Now().Sub(began))
	return nil
}

// cut lets go of the log behind the checkpoint, but for what other members still
// need, within a bound.
func (c *checkpointer) cut(index, term uint64) (err error) {
	if keep := c.s.neededBehind(index); keep < index && c.s.log.HeldBytes() < keptLogs*c.s.cfg.LogBytes {
		if index = keep; index < c.s.log.FirstIndex() {
			return nil
		}
		if term, err = c.s.log.Term(index); err != nil {
			return fmt.Errorf("cut the log at entry %d: %w", index, err)
		}
	}
	if err := c.s.log.Cut(index, term); err != nil {
		return fmt.Errorf("cut the log at entry %d: %w", index, err)
	}
	return nil
}

// keptLogs bounds what is kept for members that lag: so many times LogBytes.
const keptLogs = 8

// last writes the checkpoint of an orderly stop, unless there is nothing new
// or no room.
func (c *checkpointer) last() error {
	applied, _ := c.s.ledger.Applied()
	if at, _ := c.s.ledger.CheckpointIndex(); at == applied || c.full.Load() {
		return nil
	}
	return c.checkpoint()
}
