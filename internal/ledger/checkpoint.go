package ledger

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"math/bits"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// This file implements checkpoints. Apply changes only memory, and lists its changes in the current
// change set. A checkpoint writes them to Pebble as of one log index, while Apply continues:
//
//  1. freeze sets the change set aside ("freezes" it) and gives Apply a new, empty one.
//  2. copyFrozen copies the values of the changed names out of the name cache, because the change set
//     holds only their cache indexes. If Apply is about to modify a name that has not been copied yet,
//     markDirty copies it first (copy-on-write).
//  3. buildSortedKVs adds the other changes and sorts the resulting key-value pairs.
//  4. checkpointTables writes the pairs and the request IDs to sstables (Pebble's sorted data files).
//     Pebble ingests these files in one atomic step, which commits the checkpoint.
//  5. completeCheckpoint marks the cache entries clean, so that they can be evicted.
//
// Steps 1, 2 and 5 hold the ledger's lock for short periods. Steps 3 and 4 run without it.

// Checkpoint makes all applied log entries durable and returns the index and term of the last one. It
// may run concurrently with Apply, but not with another Checkpoint.
//
// After an error, the previous checkpoint remains valid and no data is lost. The next call is a retry,
// which covers only the log entries of the failed attempt.
func (l *Ledger) Checkpoint(ctx context.Context) (index, term uint64, err error) {
	start := time.Now()
	changes, db, err := l.freeze()
	if err != nil {
		return 0, 0, err
	}
	defer l.releaseDB()

	l.copyFrozen(changes)
	changes.buildSortedKVs()

	tables := checkpointTables{ledger: l, format: db.TableFormat()}
	err = tables.writeState(ctx, &changes.kvs, changes.sortedKVs, changes.rangeDeletes)
	var idSummaries []idSummary
	if err == nil {
		idSummaries, err = tables.writeIDs(ctx, &changes.ids)
	}
	if err == nil {
		err = db.Ingest(ctx, tables.paths)
	}
	if err != nil {
		for _, p := range tables.paths {
			l.opts.FS.Remove(p)
		}
		l.checkpointNanos.Store(0) // turns off the gradual slowdown in ShouldThrottle
		return 0, 0, fmt.Errorf("checkpoint at entry %d: %w", changes.index, err)
	}

	// The checkpoint is now durable.
	l.completeCheckpoint(changes, idSummaries, time.Since(start))
	if err := l.purgeExpiredIDs(ctx, db, changes); err != nil {
		l.opts.Logger.Warn("failed to purge expired request IDs; retrying at the next checkpoint", "error", err)
	}
	return changes.index, changes.term, nil
}

// Snapshot writes the last checkpoint to dir, which must not exist, and returns its index and term.
// Open can read the result. The sstables are hard-linked, not copied. Snapshot must not run
// concurrently with Checkpoint.
func (l *Ledger) Snapshot(dir string) (index, term uint64, err error) {
	l.mu.Lock()
	if err := l.checkUsable(); err != nil {
		l.mu.Unlock()
		return 0, 0, err
	}
	db := l.acquireDB()
	index, term = l.lastCheckpoint.index, l.lastCheckpoint.term
	l.mu.Unlock()
	defer l.releaseDB()
	if err := writeSnapshot(db, dir); err != nil {
		return 0, 0, fmt.Errorf("snapshot at entry %d: %w", index, err)
	}
	return index, term, nil
}

func writeSnapshot(db *pebble.DB, dir string) (err error) {
	defer recoverPebblePanic(&err)
	return db.Checkpoint(dir) // Pebble's term for a snapshot directory is "checkpoint"
}

// withMeasuredLock calls f with l.mu held, and updates the metric for the longest hold time.
func (l *Ledger) withMeasuredLock(f func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	start := time.Now()
	f()
	l.stats.maxLockHold = max(l.stats.maxLockHold, uint64(time.Since(start)))
}

// freeze freezes the current change set and starts a new one. If a failed checkpoint left a frozen
// change set, freeze returns that instead. On success the caller must call l.releaseDB.
func (l *Ledger) freeze() (c *changeSet, db *pebble.DB, err error) {
	l.withMeasuredLock(func() {
		if err = l.checkUsable(); err != nil {
			return
		}
		db = l.acquireDB()
		if l.frozen != nil {
			c = l.frozen
			return
		}

		// Capture the metadata, cached results and tenants now, because Apply modifies them in place.
		c = l.current
		m := &l.meta
		c.index, c.term = m.index, m.term
		c.meta = m.encode(nil)
		c.horizon, c.idGeneration = m.horizon, m.idGeneration
		for _, inc := range m.incarnations {
			c.results = inc.freezeResults(c.generation, c.results)
		}
		c.tenants.Scan(func(name string, t *tenant) bool {
			c.frozenTenants = append(c.frozenTenants, frozenTenant{name, t.tenantState})
			return true
		})
		if m.firstLiveKeyspace != l.savedFirstLiveKeyspace {
			c.firstLiveKeyspace = m.firstLiveKeyspace
		}
		c.addRangeDeletes()

		// Direct all later changes to a new change set.
		l.frozen = c
		l.frozenAt.Store(int64(time.Since(l.openedAt)))
		l.generation++
		l.current = newChangeSet(l.generation, c.ids.count) // expect as many request IDs as last time
		l.updateBackpressure()
	})
	return c, db, err
}

// addRangeDeletes adds the key ranges of dropped tenants, of deleted item sets, and of the keyspaces
// below c.firstLiveKeyspace to c.rangeDeletes.
func (c *changeSet) addRangeDeletes() {
	deleteRange := func(start, end []byte) { c.rangeDeletes = append(c.rangeDeletes, keyRange{start, end}) }
	for _, keyspace := range c.droppedKeyspaces {
		deleteRange(numberKey(PrefixName, keyspace), numberKeyEnd(PrefixName, keyspace))
		deleteRange(numberKey(PrefixItem, keyspace), numberKeyEnd(PrefixItem, keyspace))
	}
	for _, k := range c.droppedSets {
		deleteRange(appendItemKey(nil, k.keyspace, k.set, ""), appendItemKey(nil, k.keyspace, k.set+1, ""))
	}
	if c.firstLiveKeyspace > 0 {
		deleteRange(numberKey(PrefixName, 0), numberKey(PrefixName, c.firstLiveKeyspace))
		deleteRange(numberKey(PrefixItem, 0), numberKey(PrefixItem, c.firstLiveKeyspace))
	}
}

// namesPerLock is the number of cached names that a checkpoint processes per lock acquisition.
const namesPerLock = 4096

// copyFrozen copies the frozen cache entries that markDirty has not already copied.
func (l *Ledger) copyFrozen(c *changeSet) {
	sortDistinct(c.dirtyIndexes) // visit the cache entries in memory order
	for chunk := range slices.Chunk(c.dirtyIndexes, namesPerLock) {
		l.withMeasuredLock(func() {
			for _, index := range chunk {
				if e := l.cache.entry(index); e.generation == c.generation && e.flags&entryCopied == 0 {
					c.copyCacheEntry(l.cache, e)
				}
			}
		})
	}
}

// copyCacheEntry appends the Pebble updates for one changed name to c.kvs, and marks its cache entry as
// copied. The ledger's lock must be held.
func (c *changeSet) copyCacheEntry(cache *nameCache, e *cacheEntry) {
	keyspace, name := cache.keyspace(e), cache.name(e)
	c.keyBuf = appendNameKey(c.keyBuf[:0], keyspace, name)
	if state := cache.state(e); state.kind == quipu.KindNone {
		c.kvs.addDeletion(c.keyBuf)
	} else {
		c.valueBuf = appendNameValue(c.valueBuf[:0], &state)
		c.kvs.add(c.keyBuf, c.valueBuf)
	}

	// The expiry index is keyed by time, so a changed expiry needs its old key deleted.
	extra := cache.extra(e)
	if extra.indexedExpiry != 0 && extra.indexedExpiry != extra.expireAt {
		c.kvs.addDeletion(appendExpiryKey(nil, extra.indexedExpiry, keyspace, name))
	}
	if extra.expireAt != 0 {
		c.kvs.add(appendExpiryKey(nil, extra.expireAt, keyspace, name), []byte(cache.tenant(e).name))
		c.minExpiry = min(c.minExpiry, extra.expireAt)
	}
	extra.indexedExpiry = extra.expireAt // the index will match once the checkpoint is installed
	cache.setExtra(e, extra)

	e.flags |= entryCopied
}

// sortDistinct sorts distinct numbers with a bitmap, about ten times faster than a comparison sort
// (Bentley, Programming Pearls, column 1).
func sortDistinct(numbers []uint32) {
	if len(numbers) == 0 {
		return
	}
	bitmap := make([]uint64, slices.Max(numbers)/64+1)
	for _, n := range numbers {
		bitmap[n/64] |= 1 << (n % 64)
	}
	sorted := numbers[:0] // appending overwrites numbers in place
	for i, word := range bitmap {
		for ; word != 0; word &= word - 1 { // clears the lowest set bit
			sorted = append(sorted, uint32(i*64+bits.TrailingZeros64(word)))
		}
	}
}

// buildSortedKVs adds the metadata, items, cached results and tenants to c.kvs, and then sorts it.
// Request IDs are written separately.
func (c *changeSet) buildSortedKVs() {
	if c.sortedKVs != nil { // already done by a failed checkpoint
		return
	}
	c.kvs.add([]byte{PrefixMeta}, c.meta)
	for k, set := range c.items {
		set.Scan(func(item string, has bool) bool {
			c.keyBuf = appendItemKey(c.keyBuf[:0], k.keyspace, k.set, item)
			if has {
				c.kvs.add(c.keyBuf, []byte{}) // an item is a key with an empty value
			} else {
				c.kvs.addDeletion(c.keyBuf)
			}
			return true
		})
	}
	for i := range c.results {
		c.kvs.add(c.results[i].key, appendResultsValue(nil, &c.results[i]))
	}
	for _, incarnation := range c.endedIncarnations {
		for i := range store.MaxCachedResults {
			c.kvs.addDeletion(appendResultsKey(nil, incarnation, i))
		}
	}
	for i := range c.frozenTenants {
		t := &c.frozenTenants[i]
		c.kvs.add(appendTenantKey(nil, t.name), appendTenantValue(nil, &t.tenantState))
	}
	c.sortKVs()
}

// sortKVs sets c.sortedKVs to the pairs of c.kvs in key order, as an sstable requires. It keeps one
// pair per key and omits the keys that a range deletion covers.
func (c *changeSet) sortKVs() {
	refs := make([]kvRef, 0, len(c.dirtyIndexes)+len(c.frozenTenants)+1)
	for pos := range c.kvs.positions() {
		key, _ := c.kvs.at(pos)
		refs = append(refs, kvRef{abbreviateKey(key), pos})
	}
	const commonPrefixLen = 0
	c.kvs.sort(refs, commonPrefixLen)

	c.rangeDeletes = mergeRanges(c.rangeDeletes)
	rangeDeletes := rangeFinder(c.rangeDeletes)
	c.sortedKVs = refs[:0] // filter in place
	var prevKey []byte
	for _, ref := range refs {
		// A range deletion covers a key if its keyspace or item set was dropped after it was written.
		if key, _ := c.kvs.at(ref.pos); !rangeDeletes.contains(key) && !bytes.Equal(key, prevKey) {
			c.sortedKVs = append(c.sortedKVs, ref)
			prevKey = key
		}
	}
}

// keyRange is [start, end).
type keyRange struct{ start, end []byte }

// mergeRanges sorts ranges and joins those that overlap.
func mergeRanges(ranges []keyRange) []keyRange {
	slices.SortFunc(ranges, func(a, b keyRange) int {
		return cmp.Or(bytes.Compare(a.start, b.start), bytes.Compare(a.end, b.end))
	})
	var out []keyRange
	for _, r := range ranges {
		if bytes.Compare(r.start, r.end) >= 0 {
			continue
		}
		if n := len(out); n > 0 && bytes.Compare(r.start, out[n-1].end) <= 0 {
			if bytes.Compare(r.end, out[n-1].end) > 0 {
				out[n-1].end = r.end
			}
			continue
		}
		out = append(out, r)
	}
	return out
}

// rangeFinder finds keys in sorted ranges that do not overlap.
type rangeFinder []keyRange

func (r rangeFinder) contains(key []byte) bool {
	i, found := slices.BinarySearchFunc(r, key, func(x keyRange, key []byte) int { return bytes.Compare(x.start, key) })
	if found {
		return true
	}
	return i > 0 && bytes.Compare(key, r[i-1].end) < 0
}

// completeCheckpoint marks c's cache entries clean and releases c, after Pebble has ingested it.
// idSummaries describes the UUIDv7s that were written.
func (l *Ledger) completeCheckpoint(c *changeSet, idSummaries []idSummary, elapsed time.Duration) {
	l.withMeasuredLock(func() {
		l.installedCheckpoints++
		l.lastCheckpoint.index, l.lastCheckpoint.term = c.index, c.term
		l.stats.checkpoints++
		l.checkpointNanos.Store(int64(elapsed))
		l.storedIDs.add(idSummaries, int(l.opts.IDFilterBytes))
		if len(c.droppedKeyspaces) > 0 || c.firstLiveKeyspace > 0 {
			l.savedFirstLiveKeyspace = max(l.savedFirstLiveKeyspace, c.firstLiveKeyspace)
			l.dropCheckpoints++
		}
		// Cached reads from Pebble may now be out of date.
		clear(l.itemLookups)
		clear(l.idLookups)
	})
	for chunk := range slices.Chunk(c.dirtyIndexes, namesPerLock) {
		l.withMeasuredLock(func() {
			for _, index := range chunk {
				e := l.cache.entry(index)
				e.flags &^= entryCopied
				if e.generation == c.generation { // not modified since the freeze
					e.generation = cleanGeneration
				}
			}
		})
	}
	l.withMeasuredLock(func() {
		l.frozen = nil
		l.updateBackpressure()
		if c.minExpiry != never {
			l.updateMinStoredExpiry(c.minExpiry)
		}
		l.updateNextExpiry()
	})
}
