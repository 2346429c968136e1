package raftstore

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/store/raftstore/wal"
)

// logWriter is the third pipeline stage. It makes raft's entries and hard state durable, then
// delivers the acknowledgments that depend on them.
type logWriter struct {
	env
	lifecycle   *lifecycle
	replica     *replica
	router      *router
	inbox       *combiningQueue[raftInput]
	checkpoints *checkpointer
	driver      driver
	epoch       time.Time // origin of lastWrite

	queue    combiningQueue[*message]
	markTask background.Task // runs markStep

	// mu serializes appends, reservations and durability marks on the log.
	mu sync.Mutex

	// Owned by the goroutine that has claimed the queue.
	state   wal.State       // raft's latest hard state
	entries []wal.Entry     // reused buffer for one write
	stored  []*raftpb.Entry // the same entries in raft's representation

	outOfSpace atomic.Bool  // see stalled
	slow       atomic.Bool  // the last write took longer than slowWrite
	unmarked   atomic.Bool  // the log was written after the last durability mark
	lastWrite  atomic.Int64 // nanoseconds since epoch

	writes, bytes atomic.Uint64 // totals for Stats
}

const (
	// maxWriteBytes is the size beyond which no more messages are added to a write.
	maxWriteBytes = 8 << 20
	// slowWrite is the write latency above which callers leave writes to the driver task. An API
	// server goroutine that waits for the disk cannot read from its connections.
	slowWrite = 5 * time.Millisecond
)

func (w *logWriter) start() {
	w.markTask = w.cfg.Background.Start("durability mark", background.Never, w.markStep)
}

// process writes and acknowledges all queued append requests, and reports whether there were any.
func (w *logWriter) process() bool {
	if w.outOfSpace.Load() {
		return false
	}
	msgs := w.queue.claim()
	if msgs == nil {
		return false
	}
	for len(msgs) > 0 {
		n, err := w.writeGroup(msgs)
		if errors.Is(err, wal.ErrNoSpace) {
			// Nothing was written or acknowledged, so a retry is safe. The other members continue
			// without this node until it has space.
			w.outOfSpace.Store(true)
			w.queue.requeue(msgs)
			w.checkpoints.wake() // it polls for free space and calls resume
			return true
		}
		if err != nil {
			w.lifecycle.fail(fmt.Errorf("write log: %w", err))
			break
		}
		for _, m := range msgs[:n] {
			w.acknowledge(m)
		}
		msgs = msgs[n:]
	}
	w.queue.release()
	w.router.flush()
	return true
}

// writeGroup persists a prefix of msgs with at most one durable write, and returns the prefix's
// length.
func (w *logWriter) writeGroup(msgs []*message) (n int, err error) {
	w.entries, w.stored = w.entries[:0], w.stored[:0]
	state := w.state
	mustSync := false
	bytes := 0
	for ; n < len(msgs); n++ {
		m := msgs[n]
		if len(m.Entries) > 0 && len(w.entries) > 0 {
			if m.Entries[0].GetIndex() != w.entries[len(w.entries)-1].Index+1 || bytes > maxWriteBytes {
				break // m overwrites entries of this write, or the write is full
			}
		}
		if m.Term != nil { // m carries a new hard state
			next := wal.State{Term: m.GetTerm(), Vote: m.GetVote(), Commit: m.GetCommit()}
			// A new term or vote must be durable now. A new commit index can wait for the next write.
			mustSync = mustSync || next.Term != state.Term || next.Vote != state.Vote
			state = next
		}
		for _, e := range m.Entries {
			w.entries = append(w.entries, wal.Entry{Term: e.GetTerm(), Index: e.GetIndex(), Type: uint8(e.GetType()), Data: e.Data})
			w.stored = append(w.stored, e)
			bytes += len(e.Data)
		}
	}
	if len(w.entries) == 0 && !mustSync {
		w.state = state
		return n, nil
	}
	start := w.cfg.Now()
	w.mu.Lock()
	err = w.replica.log.Append(state, w.entries)
	w.mu.Unlock()
	if err != nil {
		return 0, err
	}
	w.state = state
	now := w.cfg.Now()
	duration := now.Sub(start)
	w.slow.Store(duration > slowWrite)
	w.lastWrite.Store(int64(now.Sub(w.epoch)))
	if !w.unmarked.Load() && !w.unmarked.Swap(true) {
		w.markTask.Wake()
	}
	w.writes.Add(1)
	w.bytes.Add(uint64(bytes))
	written := wal.WrittenBytes(len(w.entries), bytes)
	if w.cfg.ObserveWrite != nil {
		w.cfg.ObserveWrite(written, duration)
	}
	w.checkpoints.recordWrite(written)
	if len(w.stored) > 0 {
		w.inbox.put(raftInput{stored: append([]*raftpb.Entry(nil), w.stored...)})
	}
	return n, nil
}

// acknowledge delivers the responses that raft attached to m, which must be durable by now.
func (w *logWriter) acknowledge(m *message) {
	for _, r := range m.GetResponses() {
		if r.GetTo() == w.id {
			w.inbox.put(raftInput{message: r})
		} else {
			w.router.send(r)
		}
	}
}

// reserve ensures that the log has space for an entry of the given size.
func (w *logWriter) reserve(bytes int) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.replica.log.Reserve(bytes)
}

// stalled reports whether the writer has stopped because the log is out of space.
func (w *logWriter) stalled() bool { return w.outOfSpace.Load() }

// resume makes a stalled writer try again.
func (w *logWriter) resume() {
	w.outOfSpace.Store(false)
	w.driver.wake()
}

// markDelay is how long the log must be idle before a durability mark is written.
const markDelay = 10 * time.Millisecond

// markStep is the step of the task that calls writeMarkIfIdle.
func (w *logWriter) markStep() time.Duration {
	w.replica.mu.RLock()
	retryIn, err := w.writeMarkIfIdle(w.cfg.Now())
	w.replica.mu.RUnlock()
	if err != nil {
		w.lifecycle.fail(fmt.Errorf("mark log durable: %w", err))
	}
	w.driver.drive() // process any appends that arrived while the queue was claimed
	if retryIn == 0 {
		return background.Never // the next write wakes it
	}
	return retryIn
}

// writeMarkIfIdle writes a durability mark, which records that the log's last write completed. Without
// the mark, recovery could mistake later corruption of that write for a torn write. It returns the
// delay after which to try again, or 0 if there is nothing left to mark.
func (w *logWriter) writeMarkIfIdle(now time.Time) (retryIn time.Duration, err error) {
	if !w.unmarked.Load() {
		return 0, nil
	}
	if idle := now.Sub(w.epoch) - time.Duration(w.lastWrite.Load()); idle < markDelay {
		return markDelay - max(idle, 0), nil
	}
	// Claim the queue to keep other goroutines from writing.
	if !w.queue.claimIfIdle() {
		return markDelay, nil
	}
	defer w.queue.release()
	w.unmarked.Store(false)
	w.mu.Lock()
	defer w.mu.Unlock()
	return 0, w.replica.log.ConfirmLastFrame()
}
