package snapshot

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/ledger"
	"github.com/quipudb/quipu/internal/raftstore/cluster"
	"github.com/quipudb/quipu/internal/raftstore/replica"
)

// Checkpointer writes a checkpoint when the log or the ledger's unsaved changes have grown large
// enough, and then truncates the log. It also monitors free disk space. Below
// Config.MinFreeSpaceBytes, it starts no checkpoints and the node rejects writes.
type Checkpointer struct {
	replica.Env
	replica    *replica.Replica
	peers      *cluster.Peers
	server     *Server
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
	forced          atomic.Bool         // Force was called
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

// NewCheckpointer returns a checkpointer that keeps the log which peers and the server's transfers still
// need. It calls onDiskFull when DiskFull becomes true.
func NewCheckpointer(
	e replica.Env, r *replica.Replica, peers *cluster.Peers, server *Server, writes WritePath, onDiskFull func(),
) *Checkpointer {
	return &Checkpointer{Env: e, replica: r, peers: peers, server: server, writes: writes, onDiskFull: onDiskFull}
}

// Start checks the free space, and starts the task. Call it after the log has been replayed.
func (c *Checkpointer) Start() {
	c.checkFreeSpace()
	c.task = c.Config.Background.Start("checkpointer", spaceCheckInterval, c.step)
}

// started returns false while Open is still replaying the log.
func (c *Checkpointer) started() bool { return c.task != nil }

// Wake makes the task check the free space, and write a checkpoint if one is due.
func (c *Checkpointer) Wake() {
	if c.started() {
		c.task.Wake()
	}
}

// RecordWrite adds a log write to the backlog.
func (c *Checkpointer) RecordWrite(bytes int) {
	if !c.started() {
		return
	}
	c.backlogBytes.Add(int64(bytes))
	if c.activity.Record() {
		c.task.Wake()
	}
}

// WakeIfDue starts a checkpoint if one is due, unless a failed one is waiting for its retry. It is
// cheap enough for the write path.
func (c *Checkpointer) WakeIfDue(l *ledger.DiskLedger) {
	if !c.failed.Load() && c.due(l) {
		c.Wake()
	}
}

// Force requests a checkpoint even if none is due.
func (c *Checkpointer) Force() {
	c.forced.Store(true)
	c.task.Wake()
}

// request asks for a checkpoint that covers index, and reports whether the caller should wait and call it
// again. It returns false once that checkpoint exists, or if checkpoints are failing or the disk is full.
func (c *Checkpointer) request(index uint64) (pending bool) {
	forced := c.forced.Load() // read first: a checkpoint clears it after it has raised its index
	if c.replica.CheckpointIndex() >= index || c.failed.Load() || c.lowSpace.Load() {
		return false
	}
	if !forced {
		c.Force()
	}
	return true
}

func (c *Checkpointer) due(l *ledger.DiskLedger) bool {
	return c.failed.Load() || c.forced.Load() || c.backlogBytes.Load() >= c.Config.LogBytes || l.CheckpointDue()
}

// Failing reports whether the last checkpoint has failed.
func (c *Checkpointer) Failing() bool { return c.failed.Load() }

// BacklogBytes returns the size of the log that no checkpoint covers yet.
func (c *Checkpointer) BacklogBytes() int64 { return c.backlogBytes.Load() }

// DiskFull reports whether free space was below the minimum at the last check, or too low for a snapshot
// that the node needs.
func (c *Checkpointer) DiskFull() bool { return c.lowSpace.Load() || c.noSnapshotSpace.Load() }

// maxBacklogFactor times Config.LogBytes is the backlog at which writes pause. It bounds the replay
// after a restart if checkpoints are slow or failing.
const maxBacklogFactor = 4

// Backlogged reports whether new batches must wait for checkpoints to catch up.
func (c *Checkpointer) Backlogged() bool {
	return c.backlogBytes.Load() >= maxBacklogFactor*c.Config.LogBytes || c.ledgerBacklogged()
}

// ledgerBacklogged reports whether the ledger holds too many unsaved changes. It returns false rather
// than wait for a reference to the state.
func (c *Checkpointer) ledgerBacklogged() bool {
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

func (c *Checkpointer) checkFreeSpace() {
	usage, err := c.Config.FS.GetDiskUsage(c.Config.Dir)
	if err != nil {
		if !errors.Is(err, vfs.ErrUnsupported) {
			c.Logger.Warn("cannot determine free disk space", "dir", c.Config.Dir, "error", err)
		}
		return
	}
	full := usage.AvailBytes < uint64(c.Config.MinFreeSpaceBytes)
	if previous := c.lowSpace.Swap(full); previous != full {
		if full {
			c.Logger.Error("low disk space; rejecting writes",
				"dir", c.Config.Dir, "free", usage.AvailBytes, "min_free", c.Config.MinFreeSpaceBytes)
			c.onDiskFull()
		} else {
			c.Logger.Info("disk space recovered; accepting writes", "dir", c.Config.Dir, "free", usage.AvailBytes)
		}
	}
}

func (c *Checkpointer) step() time.Duration {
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
	if err := c.Checkpoint(); err != nil {
		c.Logger.Error("checkpoint failed", "error", err, "retry_in", checkpointRetryDelay)
		return checkpointRetryDelay
	}
	return spaceCheckInterval
}

// Checkpoint writes one checkpoint and then truncates the log. A crash between the two is safe,
// because replay starts after the index stored in the checkpoint.
func (c *Checkpointer) Checkpoint() error {
	ref := c.replica.AcquireCheckpoint()
	defer ref.Release()
	start := c.Config.Now()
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
	c.WakeIfDue(ref.Ledger) // a waiting applier cannot ask for the next checkpoint
	if err := c.truncateLog(ref.State, index, term); err != nil {
		return err
	}
	c.Logger.Debug("checkpoint written", "index", index, "log_bytes", bytes, "duration", c.Config.Now().Sub(start))
	return nil
}

// truncateLog discards the log up to the checkpoint at index. It keeps the entries that live peers and
// running snapshot transfers need, unless the log has grown too large.
func (c *Checkpointer) truncateLog(state replica.State, index, term uint64) (err error) {
	log, limit := state.Log, index
	if c.Config.Transport != nil {
		// A checkpoint can fall within an apply request. Before an election, raft reads all entries of that request.
		limit = min(limit, c.writes.RaftApplied())
		if log.DiskBytes() < maxRetainedFactor*c.Config.LogBytes {
			limit = c.server.minIndex(c.peers.MinApplied(limit))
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
	if err := checkCovered(state.Ledger, index); err != nil {
		c.Lifecycle.Fail(err)
		return err
	}
	if err := log.Truncate(index, term); err != nil {
		return fmt.Errorf("truncate log at index %d: %w", index, err)
	}
	return nil
}

// retryTruncate discards the log that the last checkpoint had to keep for other members, if they no longer
// need it. It does nothing during a checkpoint, because a task must not wait for another task.
func (c *Checkpointer) retryTruncate() error {
	ref, ok := c.replica.TryAcquireCheckpoint()
	if !ok {
		return nil
	}
	defer ref.Release()
	index, term := ref.Ledger.CheckpointIndex()
	return c.truncateLog(ref.State, index, term)
}

// maxRetainedFactor times Config.LogBytes bounds the log that is kept for lagging members.
const maxRetainedFactor = 8

// FinalCheckpoint writes the checkpoint of a clean shutdown, unless nothing has changed or the disk is
// full.
func (c *Checkpointer) FinalCheckpoint() error {
	if c.replica.CheckpointIndex() == c.replica.AppliedIndex() || c.lowSpace.Load() {
		return nil
	}
	return c.Checkpoint()
}
