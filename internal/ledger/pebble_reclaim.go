package ledger

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
)

// This file frees the disk space of deleted data. Pebble does so only as a side effect of further
// writes, which may never come. Deleted data leaves the disk in three stages:
//
//  1. A checkpoint writes tombstones for it. HasUnsavedGarbage reports when to start one.
//  2. If a tenant was dropped, a scan writes tombstones for its keys in the expiry index. That index is
//     ordered by time, so no range deletion can cover them.
//  3. Compactions merge the tombstones into the lowest level, which drops them along with the data.
//
// The work to do is derived from Pebble's files, so it survives restarts and travels with snapshots.
// None of it changes what the ledger reads, and members do it independently.

const (
	// A span of keys is compacted if it is smaller than smallSpanBytes, or if at least one part in
	// garbageDivisor is garbage. The work is therefore small, or proportional to the deleted data.
	smallSpanBytes = 8 << 20
	garbageDivisor = 10
	// manyRemovals is the number of removed names and items that justifies a checkpoint in a large state.
	manyRemovals = 1000
	// expiryKeysPerStep is the number of expiry index keys that one call of Reclaim scans.
	expiryKeysPerStep = 100_000
	// maxCompactWait limits how long one call of Reclaim waits for a compaction. Pebble runs its own
	// compactions first, and may have a long backlog. Close also waits for a compaction that has started.
	maxCompactWait = 10 * time.Second
)

// isWorthCompacting reports whether the garbage in a span of total bytes justifies rewriting the span.
func isWorthCompacting(garbage, total uint64) bool {
	return total < smallSpanBytes || garbage >= total/garbageDivisor
}

// reclaimState is the progress of Reclaim, which owns it.
type reclaimState struct {
	scannedDrops uint64 // pebbleCheckpoint.drops when the last scan of the expiry index began
	expiryCursor []byte // next key to scan, or nil between scans
	running      bool   // the last call returned true; no new scan begins, so that compaction gets its turn
	// The running pass compacts the tables that have keys up to this sequence number, so that it ends
	// even if deletions continue. It is 0 between passes.
	passLimit pebble.SeqNum
	// The kinds of garbage that the running pass removes.
	tombstones, excised bool
}

// HasUnsavedGarbage reports whether a checkpoint would let enough space be freed to justify its cost.
// If exhaustive is true, any amount is enough.
func (l *DiskLedger) HasUnsavedGarbage(exhaustive bool) (has bool, err error) {
	var removals int64
	var expired [2]KeyRange
	err = l.withStorage(func() { removals, expired = l.cache.current.removals, l.meta.expiredIDs() }, func() error {
		has, err = isWorthCheckpoint(l.disk.db, removals, expired, exhaustive)
		return err
	})
	return has, err
}

// isWorthCheckpoint implements HasUnsavedGarbage, given the number of removals and the expired request IDs.
func isWorthCheckpoint(db *pebble.DB, removals int64, expired [2]KeyRange, exhaustive bool) (bool, error) {
	if removals > 0 {
		size, err := db.EstimateDiskUsage(nameData.Start, nameData.End)
		if err != nil || exhaustive || removals >= manyRemovals || size < smallSpanBytes {
			return err == nil, err
		}
	}
	for _, span := range expired {
		found := false
		err := scan(db, span, func(_, _ []byte) error { found = true; return errStopScan })
		if err != nil {
			return false, err
		}
		if !found {
			continue
		}
		garbage, err := db.EstimateDiskUsage(span.Start, span.End)
		if err != nil || exhaustive || isWorthCompacting(garbage, db.Metrics().Table.Local.LiveSize) {
			return err == nil, err
		}
	}
	return false, nil
}

// Reclaim does a bounded part of the work of freeing the space of data that checkpoints have deleted.
// It reports whether the caller should call it again soon. Unless exhaustive is true, it leaves garbage
// that is small in relation to the live data around it.
//
// Reclaim may run concurrently with all other methods, but not with itself. It holds no lock during
// I/O. With DiskOptions.DisableCompactions, it only scans the expiry index.
func (l *DiskLedger) Reclaim(ctx context.Context, exhaustive bool) (more bool, err error) {
	err = l.withStorage(func() {}, func() error {
		more, err = l.disk.reclaimStep(ctx, exhaustive)
		return err
	})
	return more, err
}

func (s *pebbleStorage) reclaimStep(ctx context.Context, exhaustive bool) (more bool, err error) {
	last := s.last.Load()
	r := &s.reclaim
	if r.expiryCursor == nil && r.scannedDrops != last.drops && !r.running {
		r.expiryCursor, r.scannedDrops = []byte{PrefixExpiry}, last.drops
	}
	r.running = true
	if r.expiryCursor != nil {
		return true, s.deleteStaleExpiries(ctx, last.firstLiveKeyspace)
	}
	if !s.opts.DisableCompactions {
		more, err = s.compactNext(ctx, exhaustive)
	}
	if !more || err != nil {
		r.running, r.passLimit = false, 0
	}
	return more, err
}

// deleteStaleExpiries scans the next part of the expiry index and deletes the keys of dropped tenants.
// It cannot conflict with a checkpoint, because such keys are never written again.
func (s *pebbleStorage) deleteStaleExpiries(ctx context.Context, firstLiveKeyspace uint64) error {
	var stale kvBuffer
	var next []byte
	filter, scanned := newExpiryFilter(s.db, firstLiveKeyspace), 0
	err := scan(s.db, KeyRange{s.reclaim.expiryCursor, []byte{PrefixExpiry + 1}}, func(key, value []byte) error {
		if scanned++; scanned > expiryKeysPerStep {
			next = bytes.Clone(key)
			return errStopScan
		}
		isStale, err := filter.isStale(key, value)
		if isStale {
			stale.addDeletion(key)
		}
		return err
	})
	if err == nil && len(stale.chunks) > 0 {
		err = s.ingestTable(ctx, func(w *sstable.Writer) error {
			for pos := range stale.positions() {
				key, _ := stale.at(pos)
				if err := w.Delete(key); err != nil {
					return err
				}
			}
			return nil
		})
	}
	if err != nil {
		return fmt.Errorf("delete expiry index keys of dropped tenants: %w", err)
	}
	s.reclaim.expiryCursor = next
	return nil
}

// expiryFilter recognizes the expiry index keys of dropped tenants. It reads only checkpointed state,
// so that the index stays complete for the state that a restart would find.
type expiryFilter struct {
	db                *pebble.DB
	firstLiveKeyspace uint64
	dropped           map[uint64]bool // by keyspace
}

func newExpiryFilter(db *pebble.DB, firstLiveKeyspace uint64) *expiryFilter {
	return &expiryFilter{db, firstLiveKeyspace, make(map[uint64]bool)}
}

func (f *expiryFilter) isStale(key, tenantName []byte) (bool, error) {
	_, keyspace, _, ok := parseExpiryKey(key)
	if !ok {
		return false, ErrMalformed
	}
	dropped, known := f.dropped[keyspace]
	if !known {
		var t tenantState
		value, err := get(f.db, appendTenantKey(nil, string(tenantName)))
		if value != nil && err == nil {
			t, err = decodeTenantValue(value)
		}
		if err != nil {
			return false, err
		}
		dropped = t.keyspace != keyspace || keyspace < f.firstLiveKeyspace
		f.dropped[keyspace] = dropped
	}
	return dropped, nil
}

// compactNext moves one table with garbage toward the lowest level, or rewrites it if it is there. It
// returns false if no such table is left, or if a new pass is not worth its cost.
func (s *pebbleStorage) compactNext(ctx context.Context, exhaustive bool) (more bool, err error) {
	levels, err := s.db.SSTables()
	if err != nil {
		return false, err
	}
	tables := slices.Concat(levels...)
	if slices.ContainsFunc(tables, lacksStats) {
		return true, nil // Pebble is still loading them in the background
	}
	r := &s.reclaim
	if r.passLimit == 0 {
		if err := r.beginPass(s.db, tables, exhaustive); err != nil {
			return false, err
		}
	}
	// Taking the upper levels first lets the lower ones be rewritten only once.
	i := slices.IndexFunc(tables, func(t pebble.SSTableInfo) bool {
		return t.SmallestSeqNum <= r.passLimit && (r.tombstones && t.TableStats.NumDeletions > 0 || r.excised && t.Virtual)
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
		s.reclaimCompactions.Add(1)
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
	return input - min(deletedBytes(t), input)
}

// deletedBytes estimates the space that the tombstones of t free.
func deletedBytes(t *pebble.SSTableInfo) uint64 {
	return t.TableStats.PointDeletionsBytesEstimate + t.TableStats.RangeDeletionsBytesEstimate
}

func lacksStats(t pebble.SSTableInfo) bool { return t.TableStats == pebble.SSTableInfo{}.TableStats }

// beginPass decides which kinds of garbage are worth removing. Excised garbage consists of the expired
// request IDs in files that also hold retained IDs. Pebble calls the remainder of such a file virtual.
func (r *reclaimState) beginPass(db *pebble.DB, tables []pebble.SSTableInfo, exhaustive bool) error {
	nameBytes, err := db.EstimateDiskUsage(nameData.Start, nameData.End)
	if err != nil {
		return err
	}
	deleted := uint64(0)
	for i := range tables {
		deleted += deletedBytes(&tables[i])
		r.passLimit = max(r.passLimit, tables[i].LargestSeqNum, 1)
	}
	m := db.Metrics()
	excised := m.Table.BackingTableSize - min(m.VirtualSize(), m.Table.BackingTableSize)
	r.tombstones = exhaustive || isWorthCompacting(deleted, nameBytes)
	r.excised = exhaustive || isWorthCompacting(excised, m.Table.Local.LiveSize)
	return nil
}

// ingestTable adds one sstable to Pebble, outside of a checkpoint.
func (s *pebbleStorage) ingestTable(ctx context.Context, fill func(*sstable.Writer) error) error {
	path := s.opts.FS.PathJoin(s.opts.Dir, "reclaim"+tempTableExt)
	s.opts.FS.Remove(path) // a leftover file may be a hard link to a table that is in use
	w, err := createTable(s.opts.FS, path, writerOptions(&s.opts, s.db.TableFormat()))
	if err != nil {
		return err
	}
	if err = errors.Join(fill(w), w.Close()); err == nil {
		err = s.db.Ingest(ctx, []string{path})
	}
	if err != nil {
		s.opts.FS.Remove(path)
	}
	return err
}
