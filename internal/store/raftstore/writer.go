package raftstore

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/quipudb/quipu/internal/store/raftstore/wal"
)

// message is raft's; the lanes of log and ledger get their work as such.
type message = raftpb.Message

// writer is what the lane of the log works with.
type writer struct {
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

// write works on the lane of the log.
func (s *Store) write() bool {
	if s.writer.full.Load() {
		return false
	}
	waiting := s.appends.claim()
	if waiting == nil {
		return false
	}
	for len(waiting) > 0 {
		n, err := s.writeSome(waiting)
		if errors.Is(err, wal.ErrNoSpace) {
			// Nothing was written and nobody was told anything: the others go on
			// without this node until there is room.
			s.writer.full.Store(true)
			s.appends.putBack(waiting)
			if s.checkpoints != nil {
				s.checkpoints.task.Wake() // which looks for room; no write will wake it
			}
			return true
		}
		if err != nil {
			s.fail(fmt.Errorf("write the log: %w", err))
			break
		}
		for _, m := range waiting[:n] {
			s.acknowledge(m)
		}
		waiting = waiting[n:]
	}
	s.appends.finish()
	s.flush()
	return true
}

// writeSome makes as many of the messages' entries durable as one write can
// hold, and says of how many messages.
func (s *Store) writeSome(ms []*message) (n int, err error) {
	w := &s.writer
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
	began := s.cfg.Now()
	w.mu.Lock()
	err = s.log.Append(state, w.entries)
	w.mu.Unlock()
	if err != nil {
		return 0, err
	}
	w.state = state
	now := s.cfg.Now()
	took := now.Sub(began)
	w.slow.Store(took > slowWrite)
	w.lastWrite.Store(int64(now.Sub(s.clock.started)))
	if !w.unmarked.Load() && !w.unmarked.Swap(true) {
		s.marker.Wake()
	}
	w.writes.Add(1)
	w.bytes.Add(uint64(bytes))
	written := wal.WrittenBytes(len(w.entries), bytes)
	if s.cfg.ObserveWrite != nil {
		s.cfg.ObserveWrite(written, took)
	}
	if s.checkpoints != nil {
		s.checkpoints.wrote(written)
	}
	if len(w.stored) > 0 {
		s.inbox.put(input{stored: append([]*raftpb.Entry(nil), w.stored...)})
	}
	return n, nil
}

// acknowledge delivers what was to follow the write of m: to other members, or to
// the own core.
func (s *Store) acknowledge(m *message) {
	for _, r := range m.GetResponses() {
		if r.GetTo() == s.id {
			s.inbox.put(input{message: r})
		} else {
			s.send(r)
		}
	}
}

// markAfter is how long the log is left without its durable end stated.
const markAfter = 10 * time.Millisecond

// markDurable states the log's durable end when nothing was written for a while,
// so that only the last write before a crash can be taken for torn. It reports
// after what time to look again.
func (s *Store) markDurable(now time.Time) (again time.Duration, err error) {
	w := &s.writer
	if !w.unmarked.Load() {
		return 0, nil
	}
	if quiet := now.Sub(s.clock.started) - time.Duration(w.lastWrite.Load()); quiet < markAfter {
		return markAfter - max(quiet, 0), nil
	}
	// The writer's own lane keeps others from writing meanwhile.
	if !s.appends.enter() {
		return markAfter, nil
	}
	defer s.appends.finish()
	w.unmarked.Store(false)
	w.mu.Lock()
	defer w.mu.Unlock()
	return 0, s.log.MarkDurable()
}

// campaign makes the member stand for election.
func campaign(node *raft.RawNode) { _ = node.Campaign() }
