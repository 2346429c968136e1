package raftstore

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/quipudb/quipu/internal/store/raftstore/wal"
)

// raftLog lets raft read our log. The last entries are kept in memory as raft
// handed them out: all that are not applied yet, and so many of the others that
// a member that is a little behind needs no disk. It is guarded by core.mu.
type raftLog struct {
	log     *wal.Log
	members *raftpb.ConfState // as the state had it when the core was made
	applied uint64
	tail    []*raftpb.Entry // written, contiguous
	spare   int             // so many of its first entries need not be kept
	bytes   int             // that the others take
	keep    int             // so many of them stay, though they are applied
	past    past            // of what is before tail
	// snapshot tells what a member that needs one would get.
	snapshot func() (*raftpb.Snapshot, error)
}

var _ raft.Storage = (*raftLog)(nil)

// appended notes entries that were written. They may replace the last ones.
func (l *raftLog) appended(entries []*raftpb.Entry) {
	if len(entries) == 0 {
		return
	}
	first := entries[0].GetIndex()
	for n := len(l.tail) - 1; n >= l.spare && l.tail[n].GetIndex() >= first; n-- {
		l.bytes -= sizeInMemory(l.tail[n])
		l.tail = l.tail[:n]
	}
	if n := len(l.tail); n > 0 && l.tail[n-1].GetIndex()+1 != first {
		l.tail, l.spare, l.bytes = l.tail[:0], 0, 0
	}
	for _, e := range entries {
		l.bytes += sizeInMemory(e)
	}
	l.tail = append(l.tail, entries...)
}

func sizeInMemory(e *raftpb.Entry) int {
	const beside = 200 // the entry itself, its term and index
	return len(e.Data) + beside
}

// appliedTo notes up to where entries were applied, and lets go of what need
// not be kept.
func (l *raftLog) appliedTo(index uint64) {
	l.applied = max(l.applied, index)
	for l.spare < len(l.tail) && l.tail[l.spare].GetIndex() <= l.applied && l.bytes > l.keep {
		l.bytes -= sizeInMemory(l.tail[l.spare])
		l.spare++
	}
	if l.spare <= len(l.tail)/4 {
		return // rarely, so that what stays is not moved each time
	}
	rest := copy(l.tail, l.tail[l.spare:])
	clear(l.tail[rest:])
	l.tail, l.spare = l.tail[:rest], 0
}

// InitialState returns the hard state and the membership. What was applied is
// committed, though the commit index is written only with the next entry.
func (l *raftLog) InitialState() (*raftpb.HardState, *raftpb.ConfState, error) {
	s := l.log.State()
	s.Commit = max(s.Commit, l.applied)
	if s == (wal.State{}) {
		return nil, l.members, nil
	}
	return &raftpb.HardState{Term: &s.Term, Vote: &s.Vote, Commit: &s.Commit}, l.members, nil
}

// Entries returns the entries of [lo, hi), of at most maxSize bytes or one.
func (l *raftLog) Entries(lo, hi, maxSize uint64) ([]*raftpb.Entry, error) {
	if len(l.tail) > 0 && lo >= l.tail[0].GetIndex() {
		return upTo(l.tail[lo-l.tail[0].GetIndex():], hi, maxSize), nil
	}
	switch {
	case lo < l.log.FirstIndex():
		return nil, raft.ErrCompacted
	case lo <= l.applied: // this member's own ledger needs only later ones
		return l.past.entries(lo, hi, maxSize)
	}
	return l.read(lo, hi, maxSize)
}

// upTo returns the first entries before hi, of at most maxSize bytes or one. It is a
// copy: raft keeps the slice until the entries were applied, and the tail moves on.
func upTo(entries []*raftpb.Entry, hi, maxSize uint64) []*raftpb.Entry {
	n, size := 0, uint64(0)
	for ; n < len(entries) && entries[n].GetIndex() < hi; n++ {
		size += uint64(len(entries[n].Data))
		if size > maxSize && n > 0 {
			break
		}
	}
	return slices.Clone(entries[:n])
}

// read reads entries of [lo, hi) from the disk, of at most maxSize bytes or one.
func (l *raftLog) read(lo, hi, maxSize uint64) ([]*raftpb.Entry, error) {
	stored, err := l.log.Entries(lo, hi, maxSize)
	if err != nil {
		return nil, fmt.Errorf("read the log from entry %d: %w", lo, err)
	}
	if len(stored) == 0 {
		return nil, raft.ErrUnavailable
	}
	entries := make([]*raftpb.Entry, len(stored))
	for i := range stored {
		entries[i] = raftEntry(&stored[i])
	}
	return entries, nil
}

// raftEntry is a stored entry as raft has it.
func raftEntry(e *wal.Entry) *raftpb.Entry {
	return &raftpb.Entry{Term: &e.Term, Index: &e.Index, Type: raftpb.EntryType(e.Type).Enum(), Data: e.Data}
}

// Term returns the term of entry i.
func (l *raftLog) Term(i uint64) (uint64, error) {
	if i+1 < l.log.FirstIndex() {
		return 0, raft.ErrCompacted
	}
	if i > l.log.LastIndex() {
		return 0, raft.ErrUnavailable
	}
	return l.log.Term(i)
}

// LastIndex returns the index of the last entry written.
func (l *raftLog) LastIndex() (uint64, error) { return l.log.LastIndex(), nil }

// FirstIndex returns the index of the first entry that was not cut. The first of
// all counts as cut once it was applied: a member that begins with it would not
// know who founded the cluster, and needs a snapshot. The log itself may hold it
// again after a restart, since only whole segments are cut.
func (l *raftLog) FirstIndex() (uint64, error) {
	l.past.refused = false // raft asks for this before it asks for anything else of a member
	first := l.log.FirstIndex()
	if first == 1 && l.applied > 0 {
		first = 2
	}
	return first, nil
}

// Snapshot tells what a member whose entries were cut would get. It is fetched
// by that member itself, not sent within raft's message.
func (l *raftLog) Snapshot() (*raftpb.Snapshot, error) {
	if l.past.refused {
		return nil, raft.ErrSnapshotTemporarilyUnavailable
	}
	return l.snapshot()
}

// raftLogger sends raft's own lines to our log. A panic of raft is a broken
// invariant and ends the process.
type raftLogger struct{ log *slog.Logger }

func (l raftLogger) Debug(v ...any)                   { l.print(slog.LevelDebug, v) }
func (l raftLogger) Debugf(format string, v ...any)   { l.printf(slog.LevelDebug, format, v) }
func (l raftLogger) Info(v ...any)                    { l.print(slog.LevelDebug, v) }
func (l raftLogger) Infof(format string, v ...any)    { l.printf(slog.LevelDebug, format, v) }
func (l raftLogger) Warning(v ...any)                 { l.print(slog.LevelWarn, v) }
func (l raftLogger) Warningf(format string, v ...any) { l.printf(slog.LevelWarn, format, v) }
func (l raftLogger) Error(v ...any)                   { l.print(slog.LevelError, v) }
func (l raftLogger) Errorf(format string, v ...any)   { l.printf(slog.LevelError, format, v) }
func (l raftLogger) Fatal(v ...any)                   { panic(errors.New(fmt.Sprint(v...))) }
func (l raftLogger) Fatalf(format string, v ...any)   { panic(fmt.Errorf(format, v...)) }
func (l raftLogger) Panic(v ...any)                   { panic(errors.New(fmt.Sprint(v...))) }
func (l raftLogger) Panicf(format string, v ...any)   { panic(fmt.Errorf(format, v...)) }

func (l raftLogger) print(level slog.Level, v []any) {
	if l.log.Enabled(context.Background(), level) {
		l.log.Log(context.Background(), level, "raft", "text", fmt.Sprint(v...))
	}
}

func (l raftLogger) printf(level slog.Level, format string, v []any) {
	if l.log.Enabled(context.Background(), level) {
		l.log.Log(context.Background(), level, "raft", "text", fmt.Sprintf(format, v...))
	}
}
