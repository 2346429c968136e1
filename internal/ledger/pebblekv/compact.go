package pebblekv

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"

	"github.com/quipudb/quipu/internal/ledger/kv"
)

const (
	// A span of keys is compacted if it is smaller than smallSpanBytes, or if at least one part in
	// garbageDivisor is garbage. The work is therefore small, or proportional to the deleted data.
	smallSpanBytes = 8 << 20
	garbageDivisor = 10
	// maxCompactWait limits how long one call of Compact waits for a compaction. Pebble runs its own
	// compactions first, and may have a long backlog. Close also waits for a compaction that has started.
	maxCompactWait = 10 * time.Second
)

// isWorthCompacting reports whether the garbage in a span of total bytes justifies rewriting the span.
func isWorthCompacting(garbage, total uint64) bool {
	return total < smallSpanBytes || garbage >= total/garbageDivisor
}

// compactionPass is the progress of Compact.
type compactionPass struct {
	// The running pass compacts the tables that have keys up to this sequence number, so that it ends
	// even if deletions continue. It is 0 between passes.
	limit pebble.SeqNum
	// The kinds of garbage that the running pass removes.
	tombstones, excised bool
}

// IsWorthCheckpoint reports whether a checkpoint would let enough space be freed to justify its cost. hasRemovals tells
// whether it would delete a few names or items. If exhaustive is true, any amount is enough.
func (s *Storage) IsWorthCheckpoint(hasRemovals bool, r Retention, exhaustive bool) (bool, error) {
	if hasRemovals {
		size, err := s.db.EstimateDiskUsage(kv.NameData.Start, kv.NameData.End)
		if err != nil || exhaustive || size < smallSpanBytes {
			return err == nil, err
		}
	}
	opaque, uuids := r.expired()
	for _, span := range []kv.Range{opaque, uuids} {
		found := false
		err := s.Scan(span, func(_, _ []byte) error { found = true; return kv.ErrStopScan })
		if err != nil {
			return false, err
		}
		if !found {
			continue
		}
		garbage, err := s.db.EstimateDiskUsage(span.Start, span.End)
		if err != nil || exhaustive || isWorthCompacting(garbage, s.db.Metrics().Table.Local.LiveSize) {
			return err == nil, err
		}
	}
	return false, nil
}

// Compact does a bounded part of the work of freeing the space of deleted keys, which Pebble would
// do only as a side effect of further writes. It reports whether the caller should call it again
// soon. Unless exhaustive is true, it leaves garbage that is small in relation to the live data
// around it. It must not run concurrently with itself.
func (s *Storage) Compact(ctx context.Context, exhaustive bool) (more bool, err error) {
	if !s.opts.DisableCompactions {
		more, err = s.compactNext(ctx, exhaustive)
	}
	if !more || err != nil {
		s.pass.limit = 0
	}
	return more, err
}

// Compactions returns the number of compactions that Compact has requested.
func (s *Storage) Compactions() uint64 { return s.compactions.Load() }

// compactNext moves one table with garbage toward the lowest level, or rewrites it if it is there. It
// returns false if no such table is left, or if a new pass is not worth its cost.
func (s *Storage) compactNext(ctx context.Context, exhaustive bool) (more bool, err error) {
	levels, err := s.db.SSTables()
	if err != nil {
		return false, err
	}
	tables := slices.Concat(levels...)
	if slices.ContainsFunc(tables, LacksStats) {
		return true, nil // Pebble is still loading them in the background
	}
	r := &s.pass
	if r.limit == 0 {
		if err := r.begin(s.db, levels, exhaustive); err != nil {
			return false, err
		}
	}
	// Taking the upper levels first lets the lower ones be rewritten only once.
	i := slices.IndexFunc(tables, func(t pebble.SSTableInfo) bool {
		return t.SmallestSeqNum <= r.limit && (r.tombstones && t.TableStats.NumDeletions > 0 || r.excised && t.Virtual)
	})
	if i < 0 {
		return false, nil
	}
	// A compaction that fills the disk fails, and can make writes to the log and the manifest fail too.
	needed := compactionOutputBytes(levels, &tables[i])
	if usage, err := s.opts.FS.GetDiskUsage(s.opts.Dir); err == nil && usage.AvailBytes < needed {
		return false, fmt.Errorf("compacting table %s needs about %d bytes of free disk space, but only %d are available",
			tables[i].FileNum, needed, usage.AvailBytes)
	}
	// Pebble compacts whole tables, so one key selects the table.
	start := tables[i].Smallest.UserKey
	end := append(bytes.Clone(start), 0)
	if i >= len(tables)-len(levels[len(levels)-1]) {
		// Pebble rewrites a table in the lowest level only to merge another table into it. Deleting
		// range keys provides such a table and changes nothing, because the ledger has no range keys.
		err = s.ingestTable(ctx, func(w *sstable.Writer) error { return w.RangeKeyDelete(start, end) })
	}
	if err == nil {
		s.compactions.Add(1)
		ctx, cancel := context.WithTimeout(ctx, maxCompactWait)
		defer cancel()
		err = s.db.Compact(ctx, start, end, false /* parallelize */)
	}
	if err != nil && !errors.Is(err, context.DeadlineExceeded) {
		return false, fmt.Errorf("compact table %s: %w", tables[i].FileNum, err)
	}
	return true, nil
}

// compactionOutputBytes estimates the size of the files that a compaction of t writes before it can remove
// any file. Pebble merges t with the overlapping tables of the next level, which may be the whole state.
func compactionOutputBytes(levels [][]pebble.SSTableInfo, t *pebble.SSTableInfo) uint64 {
	level := slices.IndexFunc(levels, func(tables []pebble.SSTableInfo) bool {
		return slices.ContainsFunc(tables, func(other pebble.SSTableInfo) bool { return other.FileNum == t.FileNum })
	})
	input := t.Size
	for _, tables := range levels[level+1:] {
		for i := range tables {
			if bytes.Compare(tables[i].Smallest.UserKey, t.Largest.UserKey) <= 0 &&
				bytes.Compare(tables[i].Largest.UserKey, t.Smallest.UserKey) >= 0 {
				input += tables[i].Size
			}
		}
		if len(tables) > 0 {
			break
		}
	}
	return input - min(DeletedBytes(t), input)
}

// DeletedBytes estimates the space that the tombstones of t free.
func DeletedBytes(t *pebble.SSTableInfo) uint64 {
	return t.TableStats.PointDeletionsBytesEstimate + t.TableStats.RangeDeletionsBytesEstimate
}

// LacksStats reports whether Pebble has yet to load the statistics of t.
func LacksStats(t pebble.SSTableInfo) bool { return t.TableStats == pebble.SSTableInfo{}.TableStats }

// begin decides which kinds of garbage are worth removing. Excised garbage consists of the expired
// request IDs in files that also hold retained IDs. Pebble calls the remainder of such a file virtual.
func (r *compactionPass) begin(db *pebble.DB, levels [][]pebble.SSTableInfo, exhaustive bool) error {
	nameBytes, err := db.EstimateDiskUsage(kv.NameData.Start, kv.NameData.End)
	if err != nil {
		return err
	}
	tables := slices.Concat(levels...)
	deleted := uint64(0)
	for i := range tables {
		deleted += DeletedBytes(&tables[i])
		r.limit = max(r.limit, tables[i].LargestSeqNum, 1)
	}
	m := db.Metrics()
	excised := m.Table.BackingTableSize - min(m.VirtualSize(), m.Table.BackingTableSize)
	r.tombstones = exhaustive || isWorthCompacting(deleted, nameBytes)
	r.excised = exhaustive || isWorthCompacting(excised, m.Table.Local.LiveSize)

	// DeletedBytes counts only the data in lower levels, so it misses a tenant or set that was dropped while still in
	// level 0. Finding range deletions opens every table, so first check whether any deletions there could matter.
	hasDeletions := func(t *pebble.SSTableInfo) bool { return t.TableStats.NumDeletions > 0 }
	if r.tombstones || !isWorthCompacting(deleted+bytesBefore(levels[0], hasDeletions), nameBytes) {
		return nil
	}
	if levels, err = db.SSTables(pebble.WithProperties()); err != nil {
		return err
	}
	deletesRange := func(t *pebble.SSTableInfo) bool { return t.Properties.NumRangeDeletions > 0 }
	r.tombstones = isWorthCompacting(deleted+bytesBefore(levels[0], deletesRange), nameBytes)
	return nil
}

// bytesBefore returns the size of the tables that precede the last matching one. Level 0 is listed
// from oldest to newest.
func bytesBefore(tables []pebble.SSTableInfo, matches func(*pebble.SSTableInfo) bool) (size uint64) {
	var sum uint64
	for i := range tables {
		if matches(&tables[i]) {
			size = sum
		}
		sum += tables[i].Size
	}
	return size
}

// ingestTable adds one sstable to Pebble, outside of a checkpoint.
func (s *Storage) ingestTable(ctx context.Context, fill func(*sstable.Writer) error) error {
	path := s.opts.FS.PathJoin(s.opts.Dir, "reclaim"+tempTableExt)
	_ = s.opts.FS.Remove(path) // a leftover file may be a hard link to a table that is in use
	w, err := createTable(s.opts.FS, path, writerOptions(&s.opts, s.db.TableFormat()))
	if err != nil {
		return err
	}
	if err = errors.Join(fill(w), w.Close()); err == nil {
		err = s.db.Ingest(ctx, []string{path})
	}
	if err != nil {
		_ = s.opts.FS.Remove(path)
	}
	return err
}
