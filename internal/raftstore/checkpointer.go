package raftstore

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/ledger"
	"github.com/quipudb/quipu/internal/raftstore/wal"
)

// checkpointer writes a checkpoint when the log or the ledger's unsaved changes have grown large
// enough, and then truncates the log. It also monitors free disk space. Below
// Config.MinFreeSpaceBytes, it starts no checkpoints and the node rejects writes.
type checkpointer struct {
	env
	replica    *replica
	peers      *peerTable
	server     *snapshotServer
	writes     WritePath
	onDiskFull func()

	task background.Task
	// coveredBytes is the part of backlogBytes that the current checkpoint covers. It is kept for a retry,
	// and is owned by the holder of the replica's checkpoint reference.
	coveredBytes int64

	backlogBytes    atomic.Int64        // log bytes that no checkpoint covers yet
	lowSpace        atomic.Bool         // free space is below the minimum
	noSnapshotSpace atomic.Bool         // the node needs a snapshot that does not fit
	activity        background.Activity // tracks log writes
	forced          atomic.Bool         // force was called
	failed          atomic.Bool         // the last checkpoint failed and must be retried
	delayResume     bool                // keep the writer paused until the next step; owned by the task
}

// WritePath is what the checkpointer needs from the code that writes and applies the log.
type WritePath interface {
	// OutOfSpace reports whether appends are paused because the disk is full. ResumeAppends retries them.
	OutOfSpace() bool
	ResumeAppends()
	// Wake continues the work that waits for a checkpoint.
	Wake()
	// RaftApplied returns the last index that raft knows to be applied. The caller holds a replica.Ref.
	RaftApplied() uint64
}

// newCheckpointer returns a checkpointer that keeps the log which peers and the server's transfers still
// need. It calls onDiskFull when diskFull becomes true.
func newCheckpointer(
	e env, r *replica, peers *peerTable, server *snapshotServer, writes WritePath, onDiskFull func(),
) *checkpointer {
	return &checkpointer{env: e, replica: r, peers: peers, server: server, writes: writes, onDiskFull: onDiskFull}
}

func (c *checkpointer) start() {
	c.checkFreeSpace()
	c.task = c.cfg.Background.Start("checkpointer", spaceCheckInterval, c.step)
}

// started returns false while Open is still replaying the log.
func (c *checkpointer) started() bool { return c.task != nil }

func (c *checkpointer) wake() {
	if c.started() {
		c.task.Wake()
	}
}

// recordWrite adds a log write to the backlog.
func (c *checkpointer) recordWrite(bytes int) {
	if !c.started() {
		return
	}
	c.backlogBytes.Add(int64(bytes))
	if c.activity.Record() {
		c.task.Wake()
	}
}

// wakeIfDue starts a checkpoint if one is due, unless a failed one is waiting for its retry. It is
// cheap enough for the write path.
func (c *checkpointer) wakeIfDue(l *ledger.DiskLedger) {
	if !c.failed.Load() && c.due(l) {
		c.wake()
	}
}

// force requests a checkpoint even if none is due.
func (c *checkpointer) force() {
	c.forced.Store(true)
	c.task.Wake()
}

// request asks for a checkpoint that covers index, and reports whether the caller should wait and call it
// again. It returns false once that checkpoint exists, or if checkpoints are failing or the disk is full.
func (c *checkpointer) request(index uint64) (pending bool) {
	forced := c.forced.Load() // read first: a checkpoint clears it after it has raised its index
	if c.replica.checkpointIndex() >= index || c.failed.Load() || c.lowSpace.Load() {
		return false
	}
	if !forced {
		c.force()
	}
	return true
}

func (c *checkpointer) due(l *ledger.DiskLedger) bool {
	return c.failed.Load() || c.forced.Load() || c.backlogBytes.Load() >= c.cfg.LogBytes || l.CheckpointDue()
}

// Failing reports whether the last checkpoint has failed.
func (c *checkpointer) Failing() bool { return c.failed.Load() }

// BacklogBytes returns the size of the log that no checkpoint covers yet.
func (c *checkpointer) BacklogBytes() int64 { return c.backlogBytes.Load() }

// diskFull reports whether free space was below the minimum at the last check, or too low for a snapshot
// that the node needs.
func (c *checkpointer) diskFull() bool { return c.lowSpace.Load() || c.noSnapshotSpace.Load() }

// maxBacklogFactor times Config.LogBytes is the backlog at which writes pause. It bounds the replay
// after a restart if checkpoints are slow or failing.
const maxBacklogFactor = 4

// backlogged reports whether new batches must wait for checkpoints to catch up.
func (c *checkpointer) backlogged() bool {
	return c.backlogBytes.Load() >= maxBacklogFactor*c.cfg.LogBytes || c.ledgerBacklogged()
}

// ledgerBacklogged reports whether the ledger holds too many unsaved changes. It returns false rather
// than wait for a reference to the state.
func (c *checkpointer) ledgerBacklogged() bool {
	ref, ok := c.replica.TryAcquire()
	if !ok {
		return false
	}
	defer ref.Release()
	return ref.Ledger.ShouldThrottle()
}

const (
	// spaceCheckInterval is how often free space is checked while the log is being written.
	spaceCheckInterval = 500 * time.Millisecond
	// checkpointRetryDelay is the wait after a failed checkpoint.
	checkpointRetryDelay = time.Second
)

func (c *checkpointer) checkFreeSpace() {
	usage, err := c.cfg.FS.GetDiskUsage(c.cfg.Dir)
	if err != nil {
		if !errors.Is(err, vfs.ErrUnsupported) {
			c.logger.Warn("cannot determine free disk space", "dir", c.cfg.Dir, "error", err)
		}
		return
	}
	full := usage.AvailBytes < uint64(c.cfg.MinFreeSpaceBytes)
	if previous := c.lowSpace.Swap(full); previous != full {
		if full {
			c.logger.Error("low disk space; rejecting writes",
				"dir", c.cfg.Dir, "free", usage.AvailBytes, "min_free", c.cfg.MinFreeSpaceBytes)
			c.onDiskFull()
		} else {
			c.logger.Info("disk space recovered; accepting writes", "dir", c.cfg.Dir, "free", usage.AvailBytes)
		}
	}
}

func (c *checkpointer) step() time.Duration {
	c.checkFreeSpace()
	// A writer that runs out of space wakes this task at once. Resume it only on every second step, so
	// that the two do not wake each other in a busy loop.
	paused := c.writes.OutOfSpace()
	c.delayResume = paused && !c.delayResume
	if paused && !c.delayResume && !c.lowSpace.Load() {
		c.writes.ResumeAppends()
	}
	if c.lowSpace.Load() || c.delayResume {
		return spaceCheckInterval
	}
	ref := c.replica.Acquire()
	due := c.due(ref.Ledger)
	ref.Release()
	if !due {
		if c.activity.TrySleep() {
			return background.Never
		}
		return spaceCheckInterval // keep checking free space while there are writes
	}
	if err := c.checkpoint(); err != nil {
		c.logger.Error("checkpoint failed", "error", err, "retry_in", checkpointRetryDelay)
		return checkpointRetryDelay
	}
	return spaceCheckInterval
}

// checkpoint writes one checkpoint and then truncates the log. A crash between the two is safe,
// because replay starts after the index stored in the checkpoint.
func (c *checkpointer) checkpoint() error {
	ref := c.replica.AcquireCheckpoint()
	defer ref.Release()
	start := c.cfg.Now()
	if c.coveredBytes == 0 {
		c.coveredBytes = c.backlogBytes.Load()
	}
	bytes := c.coveredBytes
	index, term, err := ref.Ledger.Checkpoint(context.Background())
	c.failed.Store(err != nil)
	c.writes.Wake() // the applier may be waiting
	if err != nil {
		return err
	}
	c.forced.Store(false)
	c.backlogBytes.Add(-bytes)
	c.coveredBytes = 0
	c.wakeIfDue(ref.Ledger) // a waiting applier cannot ask for the next checkpoint
	if err := c.truncateLog(ref.Log, index, term); err != nil {
		return err
	}
	c.logger.Debug("checkpoint written", "index", index, "log_bytes", bytes, "duration", c.cfg.Now().Sub(start))
	return nil
}

// truncateLog discards the log up to the checkpoint at index. It keeps the entries that live peers and
// running snapshot transfers need, unless the log has grown too large.
func (c *checkpointer) truncateLog(log *wal.Log, index, term uint64) (err error) {
	limit := index
	if c.cfg.Transport != nil {
		// A checkpoint can fall within an apply request. Before an election, raft reads all entries of that request.
		limit = min(limit, c.writes.RaftApplied())
		if log.DiskBytes() < maxRetainedFactor*c.cfg.LogBytes {
			limit = c.server.minIndex(c.peers.minApplied(limit))
		}
	}
	if limit < index {
		index = limit
		if index < log.FirstIndex() {
			return nil
		}
		if term, err = log.Term(index); err != nil {
			return fmt.Errorf("truncate log at index %d: %w", index, err)
		}
	}
	if err := log.Truncate(index, term); err != nil {
		return fmt.Errorf("truncate log at index %d: %w", index, err)
	}
	return nil
}

// retryTruncate discards the log that the last checkpoint had to keep for other members, if they no longer
// need it. It does nothing during a checkpoint, because a task must not wait for another task.
func (c *checkpointer) retryTruncate() error {
	ref, ok := c.replica.TryAcquireCheckpoint()
	if !ok {
		return nil
	}
	defer ref.Release()
	index, term := ref.Ledger.CheckpointIndex()
	return c.truncateLog(ref.Log, index, term)
}

// maxRetainedFactor times Config.LogBytes bounds the log that is kept for lagging members.
const maxRetainedFactor = 8

// finalCheckpoint writes the checkpoint of a clean shutdown, unless nothing has changed or the disk is
// full.
func (c *checkpointer) finalCheckpoint() error {
	if c.replica.checkpointIndex() == c.replica.appliedIndex() || c.lowSpace.Load() {
		return nil
	}
	return c.checkpoint()
}
