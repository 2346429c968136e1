package ledger

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"math"
	"math/bits"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/quipudb/quipu/internal/store"
)

// copyEntry appends a cache entry's current state and its expiry index updates to c.records.
func (c *changeSet) copyEntry(cache *nameCache, e *cacheEntry) {
	extra, s, keyspace, name := cache.extra(e), cache.state(e), cache.keyspace(e), cache.name(e)
	c.key = appendNameKey(c.key[:0], keyspace, name)
	if s.kind == 0 {
		c.records.add(c.key, nil)
	} else {
		c.value = appendNameValue(c.value[:0], &s)
		c.records.add(c.key, c.value)
	}
	if extra.indexedExpiry != 0 && extra.indexedExpiry != extra.expireAt {
		c.records.add(appendExpiryKey(nil, extra.indexedExpiry, keyspace, name), nil)
	}
	if extra.expireAt != 0 {
		c.records.add(appendExpiryKey(nil, extra.expireAt, keyspace, name), []byte(cache.tenant(e).name))
		c.minExpiry = min(c.minExpiry, extra.expireAt)
	}
	e.flags |= entryCopied
	// The expiry index will have this value once the checkpoint is installed.
	extra.indexedExpiry = extra.expireAt
	cache.setExtra(e, extra)
}

// keyRange is [start, end).
type keyRange struct{ start, end []byte }

// copyChunk is the number of cache entries that a checkpoint processes per lock acquisition.
const copyChunk = 4096

// Checkpoint makes all applied entries durable and returns the index and term of the last one. It may
// run concurrently with Apply, but not with another Checkpoint.
//
// After an error, the previous checkpoint remains valid and no data is lost. The next call retries the
// failed checkpoint, so it does not include entries applied in the meantime.
func (l *Ledger) Checkpoint(ctx context.Context) (index, term uint64, err error) {
	start := time.Now()
	c, db, err := l.freeze()
	if err != nil {
		return 0, 0, err
	}
	defer l.dbRefs.Done()
	l.copyFrozen(c)
	tables := checkpointTables{ledger: l, format: db.TableFormat()}
	c.finish()
	err = tables.writeState(ctx, &c.records, c.points, c.rangeDeletes)
	var runs []idRun
	if err == nil {
		runs, err = tables.writeIDs(ctx, &c.ids)
	}
	if err == nil {
		err = db.Ingest(ctx, tables.paths)
	}
	if err != nil {
		for _, p := range tables.paths {
			l.opts.FS.Remove(p)
		}
		l.checkpointNanos.Store(0)
		return 0, 0, fmt.Errorf("checkpoint at entry %d: %w", c.index, err)
	}
	l.completeCheckpoint(c, runs, time.Since(start))
	if err := l.purgeExpiredIDs(ctx, db, c); err != nil {
		l.opts.Logger.Warn("failed to purge expired request IDs; retrying at the next checkpoint", "error", err)
	}
	return c.index, c.term, nil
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
	defer l.dbRefs.Done()
	if err := writeSnapshot(db, dir); err != nil {
		return 0, 0, fmt.Errorf("snapshot at entry %d: %w", index, err)
	}
	return index, term, nil
}

func writeSnapshot(db *pebble.DB, dir string) (err error) {
	defer recoverPebblePanic(&err)
	return db.Checkpoint(dir)
}

// withTimedLock calls f with l.mu held and records the longest hold time.
func (l *Ledger) withTimedLock(f func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	start := time.Now()
	f()
	l.stats.maxLockHold = max(l.stats.maxLockHold, uint64(time.Since(start)))
}

// freeze freezes the current change set and starts a new one. If a failed checkpoint left a frozen
// change set, freeze returns that instead. On success the caller must call l.dbRefs.Done.
func (l *Ledger) freeze() (c *changeSet, db *pebble.DB, err error) {
	l.withTimedLock(func() {
		if err = l.checkUsable(); err != nil {
			return
		}
		db = l.acquireDB()
		if c = l.frozen; c != nil {
			return
		}
		c = l.current
		m := &l.meta
		c.index, c.term, c.meta = m.index, m.term, m.encode(nil)
		c.horizon, c.idGeneration = m.horizon, m.idGeneration
		for _, inc := range m.incarnations {
			c.results = inc.freezeResults(c.generation, c.results)
		}
		c.tenants.Scan(func(name string, t *tenant) bool {
			c.frozenTenants = append(c.frozenTenants, frozenTenant{name, t.tenantState})
			return true
		})
		for _, keyspace := range c.droppedKeyspaces {
			c.rangeDeletes = append(c.rangeDeletes,
				keyRange{numberKey(prefixName, keyspace), numberKeyEnd(prefixName, keyspace)},
				keyRange{numberKey(prefixItem, keyspace), numberKeyEnd(prefixItem, keyspace)})
		}
		for _, k := range c.droppedSets {
			c.rangeDeletes = append(c.rangeDeletes,
				keyRange{appendItemKey(nil, k.keyspace, k.set, ""), appendItemKey(nil, k.keyspace, k.set+1, "")})
		}
		if m.flushKeyspace > 0 {
			c.rangeDeletes = append(c.rangeDeletes,
				keyRange{numberKey(prefixName, 0), numberKey(prefixName, m.flushKeyspace)},
				keyRange{numberKey(prefixItem, 0), numberKey(prefixItem, m.flushKeyspace)})
		}
		l.frozen = c
		l.frozenAt.Store(int64(time.Since(l.openedAt)))
		l.generation++
		l.current = newChangeSet(l.generation, c.ids.used)
		l.updateBackpressure()
	})
	return c, db, err
}

// copyFrozen copies the frozen cache entries that markDirty has not already copied.
func (l *Ledger) copyFrozen(c *changeSet) {
	sortDistinct(c.entries) // visit the entries in memory order
	for at := 0; at < len(c.entries); at += copyChunk {
		l.withTimedLock(func() {
			for _, n := range c.entries[at:min(at+copyChunk, len(c.entries))] {
				if e := l.cache.entry(n); e.generation == c.generation && e.flags&entryCopied == 0 {
					c.copyEntry(l.cache, e)
				}
			}
		})
	}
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
	sorted := numbers[:0]
	for i, word := range bitmap {
		for ; word != 0; word &= word - 1 {
			sorted = append(sorted, uint32(i*64+bits.TrailingZeros64(word)))
		}
	}
}

// finish adds the metadata, items, cached results and tenants to c.records. It then builds c.points,
// which is sorted, has one record per key, and omits keys covered by a range deletion. Request IDs are
// written separately.
func (c *changeSet) finish() {
	if c.points != nil { // already done by a failed checkpoint
		return
	}
	c.records.add([]byte{prefixMeta}, c.meta)
	for k, set := range c.items {
		set.Scan(func(item string, has bool) bool {
			var value []byte
			if has {
				value = []byte{}
			}
			c.key = appendItemKey(c.key[:0], k.keyspace, k.set, item)
			c.records.add(c.key, value)
			return true
		})
	}
	for i := range c.results {
		c.records.add(c.results[i].key, appendResultsValue(nil, &c.results[i]))
	}
	for _, incarnation := range c.endedIncarnations {
		for i := range store.MaxCachedResults {
			c.records.add(appendResultsKey(nil, incarnation, i), nil)
		}
	}
	for i := range c.frozenTenants {
		t := &c.frozenTenants[i]
		c.records.add(appendTenantKey(nil, t.name), appendTenantValue(nil, &t.tenantState))
	}
	for key := range c.staleExpiryKeys {
		c.records.add([]byte(key), nil)
	}

	points := make([]recordRef, 0, len(c.entries)+len(c.frozenTenants)+1)
	for at := range c.records.positions() {
		key, _ := c.records.at(at)
		points = append(points, recordRef{abbreviateKey(key), at})
	}
	c.records.sort(points, 0)
	c.rangeDeletes = mergeRanges(c.rangeDeletes)
	rangeDeletes := rangeFinder(c.rangeDeletes)
	c.points = points[:0]
	var last []byte
	for _, p := range points {
		key, value := c.records.at(p.pos)
		switch {
		case rangeDeletes.contains(key):
		case !bytes.Equal(key, last):
			c.points = append(c.points, p)
			last = key
		case value != nil:
			// An expiry index key can be both deleted as stale and set again. The set wins.
			c.points[len(c.points)-1] = p
		}
	}
}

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

// completeCheckpoint marks the frozen entries clean and releases the frozen change set, after Pebble
// has ingested it.
func (l *Ledger) completeCheckpoint(c *changeSet, runs []idRun, elapsed time.Duration) {
	l.withTimedLock(func() {
		l.checkpointEpoch++
		l.lastCheckpoint.index, l.lastCheckpoint.term = c.index, c.term
		l.stats.checkpoints++
		l.checkpointNanos.Store(int64(elapsed))
		l.storedIDs.add(runs)
		// The checkpoint may have invalidated earlier lookups.
		clear(l.itemLookups)
		clear(l.idLookups)
	})
	for at := 0; at < len(c.entries); at += copyChunk {
		l.withTimedLock(func() {
			for _, n := range c.entries[at:min(at+copyChunk, len(c.entries))] {
				e := l.cache.entry(n)
				e.flags &^= entryCopied
				if e.generation == c.generation {
					e.generation = 0
				}
			}
		})
	}
	l.withTimedLock(func() {
		l.frozen = nil
		l.updateBackpressure()
		if c.minExpiry != math.MaxInt64 {
			l.lowerStoredExpiry(c.minExpiry)
		}
		l.updateNextExpiry()
	})
}
