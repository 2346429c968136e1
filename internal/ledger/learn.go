package ledger

import (
	"context"
	"math"
	"slices"

	"github.com/hashicorp/golang-lru/v2/simplelru"

	"github.com/quipudb/quipu/internal/ledger/kv"
)

// Two structures spare writes from looking up items in the storage. itemFilter proves that a new item
// is absent, and sumCache holds the fields of packed sums. Both learn the stored items in two ways:
//
//   - A checkpoint passes them its changes after it has written them, and before it discards its
//     change set. Until then, that change set takes precedence over anything out of date.
//   - A scan passes them the items that were stored earlier, for example before a restart.
//
// A scan reads a live view under the ledger's lock. It therefore either sees a checkpoint's change, or
// has moved past the item by the time that the checkpoint passes it on. No change falls between the two.
//
// Scanning every set after a restart would mostly be wasted. Instead, each lookup that a scan would have
// avoided earns credit for it. That bounds the cost of the scans by about the cost of the
// lookups, as in the ski rental problem (Karlin et al., "Competitive Snoopy Caching", 1988).

const (
	// One part of a scan has minScanItems to maxScanItems items, which it passes on with the lock held.
	minScanItems, maxScanItems = 256, 1024
	// itemsPerLookup is the credit for one lookup. Scanning that many items costs about as much.
	itemsPerLookup = 16
	// scanPartsPerLoad limits the delay that scans add to one request.
	scanPartsPerLoad = 4
	maxQueuedScans   = 1024
)

// itemScan is the progress of a scan of the stored items of one set.
type itemScan struct {
	set setKey
	// learn receives each item, and must not retain its arguments. It is nil once the scan is canceled.
	learn func(item string, value []byte)

	next   string // all items before it have been scanned
	done   bool
	credit int  // the number of further items that lookups have paid for
	queued bool // the scan is in the scanQueue, or a part is running
}

// covers reports whether the scan has passed the place of an item.
func (s *itemScan) covers(item string) bool { return s.done || item < s.next }

func (s *itemScan) cancel() { s.learn = nil }

// scanQueue holds the scans that have enough credit for a part.
type scanQueue []*itemScan

// addCredit changes the credit of s, and queues s if it is due.
func (q *scanQueue) addCredit(s *itemScan, items int) {
	s.credit = min(s.credit+items, scanPartsPerLoad*maxScanItems)
	if s.credit >= minScanItems && !s.queued && !s.done && len(*q) < maxQueuedScans {
		s.queued = true
		*q = append(*q, s)
	}
}

// pop returns the next scan that has not been canceled, or nil.
func (q *scanQueue) pop() *itemScan {
	for len(*q) > 0 {
		s := (*q)[0]
		*q = (*q)[1:]
		if s.learn != nil {
			return s
		}
	}
	return nil
}

// newSetLRU returns a map that orders its sets by last use, and never evicts by itself.
func newSetLRU[V any](onRemove func(setKey, V)) *simplelru.LRU[setKey, V] {
	m, _ := simplelru.NewLRU(math.MaxInt, onRemove) // fails only for a size below 1
	return m
}

// ContinueScans scans a few thousand stored items, if recent lookups show that this would save reads.
// It affects only speed, and may run concurrently with all methods. Load calls it. A user of
// LoadBatches should call it in the background after each release.
func (l *Ledger) ContinueScans(ctx context.Context) {
	for range scanPartsPerLoad {
		// A failed scan only costs lookups, and they report a lasting fault of the storage.
		if found, err := l.scanNextPart(ctx); !found || err != nil {
			return
		}
	}
}

// scanNextPart runs one part of the next scan, and reports whether a scan was due.
func (l *Ledger) scanNextPart(ctx context.Context) (found bool, err error) {
	var s *itemScan
	var items int
	take := func() {
		if s = l.cache.scans.pop(); s != nil {
			items = min(s.credit, maxScanItems)
		}
	}
	err = l.withStorage(take, func() error {
		if s == nil {
			return nil
		}
		l.allocateFilter()
		view, err := l.storage.FetchRange(ctx, s.set.itemsFrom(s.next), items)
		l.withMeasuredLock(func() {
			if err == nil {
				err = l.cache.learnPart(s, view)
				view.Close()
			}
			s.queued = false
			l.cache.scans.addCredit(s, -items)
		})
		return err
	})
	return s != nil, err
}

// allocateFilter gives an empty filter its memory. Otherwise its first items would cause a page fault
// each, with the lock held.
func (l *Ledger) allocateFilter() {
	f := &l.cache.filter
	l.mu.Lock()
	size, isEmpty := f.size, f.bits == nil
	l.mu.Unlock()
	if !isEmpty {
		return
	}
	bits := newFilterBits(size)
	for part := range slices.Chunk(bits, 1<<14) { // a goroutine cannot be preempted in clear
		clear(part)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if f.bits == nil && f.size == size {
		f.bits = bits
	}
}

// learnPart advances a scan past the items in view.
func (c *cache) learnPart(s *itemScan, view kv.RangeView) error {
	// A new item in the filter can cause a false positive for another item, which LoadBatches did not
	// fetch because the filter excluded it.
	if s.learn == nil || c.pins > 0 {
		return nil
	}
	next, err := view.Scan(func(key, value []byte) bool {
		s.learn(unsafeString(key[itemKeyOffset:]), scannedValue(value))
		return true
	})
	switch {
	case err != nil:
		return err
	case next == nil:
		s.done = true
	default:
		s.next = string(next[itemKeyOffset:])
	}
	return nil
}

// learnCheckpoint passes on the changes of a checkpoint that the storage has written.
func (l *Ledger) learnCheckpoint(w *writeSetBuilder) {
	items := &w.changes.items
	if len(items.entries) >= maxScanItems {
		l.allocateFilter()
	}
	for entries := range slices.Chunk(items.entries, namesPerLock) {
		l.withMeasuredLock(func() {
			for len(entries) > 0 {
				run := firstRun(entries)
				entries = entries[len(run):]
				l.cache.filter.update(items, run)
				l.cache.sums.update(items, run)
			}
		})
	}
	if len(w.Dropped) > 0 {
		l.withMeasuredLock(func() {
			forgetDropped(l.cache.filter.scans, w)
			forgetDropped(l.cache.sums.tables, w)
		})
	}
}

// firstRun returns the first entries that belong to the same set, up to prefetchWidth.
func firstRun(entries []itemEntry) []itemEntry {
	n := 1
	for n < min(len(entries), prefetchWidth) && entries[n].set == entries[0].set {
		n++
	}
	return entries[:n]
}

// forgetDropped removes the sets that a checkpoint has dropped. That only frees memory, because the key
// of a set is never used again.
func forgetDropped[V any](sets *simplelru.LRU[setKey, V], w *writeSetBuilder) {
	for _, set := range w.changes.droppedSets {
		sets.Remove(set)
	}
	if !w.dropsTenant {
		return
	}
	var key []byte
	for _, set := range sets.Keys() {
		key = appendItemKey(key[:0], set.keyspace, set.set, "")
		if w.Dropped.Contains(key) {
			sets.Remove(set)
		}
	}
}
