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
type writer struct {
	env
	lifecycle   *lifecycle
	replica     *replica
	router      *router
	inbox       *lane[input]
	checkpoints *checkpointer
	driver      driver
	epoch       time.Time // origin of lastWrite

	queue    lane[*message]
	markTask background.Task // runs markStep
	// mu is held during a write, and while a lone node reserves room.
	mu      sync.Mutex
	state   wal.State // raft's hard state, as last given
	entries []wal.Entry
	stored  []*raftpb.Entry
	// full: there was no room; the lane rests until space was measured again.
	full atomic.Bool
	// slow: the last write took so long that callers should not do the next.
	slow atomic.Bool
	// unmarked: something was written since the log's durable end was stated.
	unmarked  atomic.Bool
	lastWrite atomic.Int64 // when, nanoseconds since the clock was started

	writes, bytes atomic.Uint64
}

const (
	// maxWriteBytes bounds one write of the log, unless one message has more.
	maxWriteBytes = 8 << 20
	// slowWrite is what a write may take before callers leave it to the driver: an
	// edge that waits for a slow disk reads from no connection.
	slowWrite = 5 * time.Millisecond
)

func (w *writer) start() {
	w.markTask = w.cfg.Background.Start("state the log's end", background.Never, w.markStep)
}

// process works on the lane of the log.
func (w *writer) process() bool {
	if w.full.Load() {
		return false
	}
	waiting := w.queue.claim()
	if waiting == nil {
		return false
	}
	for len(waiting) > 0 {
		n, err := w.writeGroup(waiting)
		if errors.Is(err, wal.ErrNoSpace) {
			// Nothing was written and nobody was told anything: the others go on
			// without this node until there is room.
			w.full.Store(true)
			w.queue.putBack(waiting)
			w.checkpoints.wake() // it polls for free space and calls resume
			return true
		}
		if err != nil {
			w.lifecycle.fail(fmt.Errorf("write the log: %w", err))
			break
		}
		for _, m := range waiting[:n] {
			w.acknowledge(m)
		}
		waiting = waiting[n:]
	}
	w.queue.finish()
	w.router.flush()
	return true
}

// writeGroup makes as many of the messages' entries durable as one write can
// hold, and says of how many messages.
func (w *writer) writeGroup(ms []*message) (n int, err error) {
	w.entries, w.stored = w.entries[:0], w.stored[:0]
	state, must, bytes := w.state, false, 0
	for ; n < len(ms); n++ {
		m := ms[n]
		if len(m.Entries) > 0 && len(w.entries) > 0 {
			if m.Entries[0].GetIndex() != w.entries[len(w.entries)-1].Index+1 || bytes > maxWriteBytes {
				break // it replaces entries of this write, or there are enough
			}
		}
		if m.Term != nil {
			now := wal.State{Term: m.GetTerm(), Vote: m.GetVote(), Commit: m.GetCommit()}
			// A commit index alone is written with the next entries.
			must = must || now.Term != state.Term || now.Vote != state.Vote
			state = now
		}
		for _, e := range m.Entries {
			w.entries = append(w.entries, wal.Entry{Term: e.GetTerm(), Index: e.GetIndex(), Type: uint8(e.GetType()), Data: e.Data})
			w.stored = append(w.stored, e)
			bytes += len(e.Data)
		}
	}
	if len(w.entries) == 0 && !must {
		w.state = state
		return n, nil
	}
	began := w.cfg.Now()
	w.mu.Lock()
	err = w.replica.log.Append(state, w.entries)
	w.mu.Unlock()
	if err != nil {
		return 0, err
	}
	w.state = state
	now := w.cfg.Now()
	took := now.Sub(began)
	w.slow.Store(took > slowWrite)
	w.lastWrite.Store(int64(now.Sub(w.epoch)))
	if !w.unmarked.Load() && !w.unmarked.Swap(true) {
		w.markTask.Wake()
	}
	w.writes.Add(1)
	w.bytes.Add(uint64(bytes))
	written := wal.WrittenBytes(len(w.entries), bytes)
	if w.cfg.ObserveWrite != nil {
		w.cfg.ObserveWrite(written, took)
	}
	w.checkpoints.wrote(written)
	if len(w.stored) > 0 {
		w.inbox.put(input{stored: append([]*raftpb.Entry(nil), w.stored...)})
	}
	return n, nil
}

// acknowledge delivers what was to follow the write of m: to other members, or to
// the own core.
func (w *writer) acknowledge(m *message) {
	for _, r := range m.GetResponses() {
		if r.GetTo() == w.id {
			w.inbox.put(input{message: r})
		} else {
			w.router.send(r)
		}
	}
}

// reserve ensures that the log has space for an entry of the given size.
func (w *writer) reserve(bytes int) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.replica.log.Reserve(bytes)
}

// stalled reports whether the writer has stopped because the log is out of space.
func (w *writer) stalled() bool { return w.full.Load() }

// resume makes a stalled writer try again.
func (w *writer) resume() {
	w.full.Store(false)
	w.driver.wake()
}

// markAfter is how long the log is left without its durable end stated.
const markAfter = 10 * time.Millisecond

// markStep is the step that states the log's durable end.
func (w *writer) markStep() time.Duration {
	w.replica.mu.RLock()
	again, err := w.markDurable(w.cfg.Now())
	w.replica.mu.RUnlock()
	if err != nil {
		w.lifecycle.fail(fmt.Errorf("state the log's end: %w", err))
	}
	w.driver.drive() // whoever found the lane busy left its work
	if again == 0 {
		return background.Never // the next write wakes it
	}
	return again
}

// markDurable states the log's durable end when nothing was written for a while,
// so that only the last write before a crash can be taken for torn. It reports
// after what time to look again.
func (w *writer) markDurable(now time.Time) (again time.Duration, err error) {
	if !w.unmarked.Load() {
		return 0, nil
	}
	if quiet := now.Sub(w.epoch) - time.Duration(w.lastWrite.Load()); quiet < markAfter {
		return markAfter - max(quiet, 0), nil
	}
	// The writer's own lane keeps others from writing meanwhile.
	if !w.queue.enter() {
		return markAfter, nil
	}
	defer w.queue.finish()
	w.unmarked.Store(false)
	w.mu.Lock()
	defer w.mu.Unlock()
	return 0, w.replica.log.MarkDurable()
}
