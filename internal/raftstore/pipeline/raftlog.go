package pipeline

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/quipudb/quipu/internal/raftstore/wal"
)

// raftLog implements raft.Storage on top of the write-ahead log. It caches the log's tail in memory:
// newly written entries until they are applied, and enough applied entries to serve slightly lagging
// followers. It is guarded by raftCore.mu.
type raftLog struct {
	log          *wal.Log
	members      *raftpb.ConfState // the configuration when the raft node was created
	applied      uint64
	tail         []*raftpb.Entry // the latest durable entries, contiguous
	tailBytes    int             // memory used by tail
	maxTailBytes int             // tailBytes above which applied entries are evicted
	catchUp      catchUpCache    // entries that precede tail
	// snapshot returns the metadata of the last checkpoint.
	snapshot func() (*raftpb.Snapshot, error)
}

var _ raft.Storage = (*raftLog)(nil)

// appendToTail caches newly written entries, replacing any cached entries that they overwrite.
func (l *raftLog) appendToTail(entries []*raftpb.Entry) {
	if len(entries) == 0 {
		return
	}
	first := entries[0].GetIndex()
	for n := len(l.tail) - 1; n >= 0 && l.tail[n].GetIndex() >= first; n-- {
		l.tailBytes -= sizeInMemory(l.tail[n])
		l.tail = slices.Delete(l.tail, n, n+1)
	}
	if n := len(l.tail); n > 0 && l.tail[n-1].GetIndex()+1 != first {
		l.tail, l.tailBytes = nil, 0
	}
	for _, e := range entries {
		l.tailBytes += sizeInMemory(e)
	}
	l.tail = append(l.tail, entries...)
}

// loadUncommitted caches the entries that Open does not apply. Raft would otherwise read them later, with
// raftCore.mu held. A slow read would then stall the node, and a failed one would make raft panic.
func (l *raftLog) loadUncommitted() error {
	for next := max(l.applied, l.log.State().Commit) + 1; next <= l.log.LastIndex(); {
		entries, err := l.read(next, l.log.LastIndex()+1, catchUpReadBytes)
		if err != nil {
			return err
		}
		l.appendToTail(entries)
		next += uint64(len(entries))
	}
	return nil
}

func sizeInMemory(e *raftpb.Entry) int {
	const overhead = 200 // approximate size of the Entry and its pointer fields
	return len(e.Data) + overhead
}

// appliedTo records the applied index and evicts entries that are no longer needed.
func (l *raftLog) appliedTo(index uint64) {
	l.applied = max(l.applied, index)
	for l.tailBytes > l.maxTailBytes && l.tail[0].GetIndex() <= l.applied {
		l.tailBytes -= sizeInMemory(l.tail[0])
		l.tail[0] = nil // frees the entry
		l.tail = l.tail[1:]
	}
}

// InitialState returns the hard state and the configuration. The stored commit index can be lower than
// the applied index, because it is only written together with later entries.
func (l *raftLog) InitialState() (*raftpb.HardState, *raftpb.ConfState, error) {
	s := l.log.State()
	s.Commit = max(s.Commit, l.applied)
	if s == (wal.State{}) {
		return nil, l.members, nil
	}
	return &raftpb.HardState{Term: &s.Term, Vote: &s.Vote, Commit: &s.Commit}, l.members, nil
}

// Entries returns the entries of [lo, hi), limited to maxSize bytes but at least one entry.
func (l *raftLog) Entries(lo, hi, maxSize uint64) ([]*raftpb.Entry, error) {
	if len(l.tail) > 0 && lo >= l.tail[0].GetIndex() {
		return limitEntries(l.tail[lo-l.tail[0].GetIndex():], hi, maxSize), nil
	}
	switch {
	case lo < l.log.FirstIndex():
		return nil, raft.ErrCompacted
	case lo <= l.applied: // for a follower; the local applier needs only later entries
		return l.catchUp.entries(lo, hi, maxSize)
	}
	return l.read(lo, hi, maxSize)
}

// limitEntries returns the entries before index hi, limited to maxSize bytes but at least one entry.
// It copies the slice, because raft retains the result while the tail is modified.
func limitEntries(entries []*raftpb.Entry, hi, maxSize uint64) []*raftpb.Entry {
	n, size := 0, uint64(0)
	for ; n < len(entries) && entries[n].GetIndex() < hi; n++ {
		size += uint64(len(entries[n].Data))
		if size > maxSize && n > 0 {
			break
		}
	}
	return slices.Clone(entries[:n])
}

// read is like Entries, but always reads from disk.
func (l *raftLog) read(lo, hi, maxSize uint64) ([]*raftpb.Entry, error) {
	stored, err := l.log.Entries(lo, hi, maxSize)
	if err != nil {
		return nil, fmt.Errorf("read log from entry %d: %w", lo, err)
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

// raftEntry converts a log entry to raft's representation.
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

// FirstIndex returns the index of the first available entry.
//
// Entry 1 is reported as truncated once it has been applied. This forces new members to start from a
// snapshot, since the log does not record the initial voter. Truncating the log is not enough: only
// whole segments are deleted, so entry 1 can reappear after a restart.
func (l *raftLog) FirstIndex() (uint64, error) {
	l.catchUp.justMissed = false // raft calls FirstIndex first whenever it prepares an append
	first := l.log.FirstIndex()
	if first == 1 && l.applied > 0 {
		first = 2
	}
	return first, nil
}

// Snapshot returns only the snapshot's metadata. The follower fetches the files itself.
func (l *raftLog) Snapshot() (*raftpb.Snapshot, error) {
	if l.catchUp.justMissed {
		return nil, raft.ErrSnapshotTemporarilyUnavailable
	}
	return l.snapshot()
}

// raftLogger adapts slog to raft.Logger. It logs raft's info messages at debug level. Fatal and Panic
// indicate a broken invariant, and both panic.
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
