package lsm

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"golang.org/x/sync/semaphore"

	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/ledger/pebblekv"
)

const (
	// Every reclaimInterval, tombstones are compacted if that frees one part in garbageDivisor of the bytes that it reads.
	reclaimInterval = 10 * time.Second
	garbageDivisor  = 10
	// maxCompactionBytes is about the most that compactAt reads, because Pebble limits the overlap of
	// each table that it writes.
	maxCompactionBytes = 256 << 20
	// Every purgeInterval, all tombstones are compacted.
	purgeInterval = 24 * time.Hour
	// Every expiryInterval, the expired request IDs are deleted.
	expiryInterval = time.Minute
	// After maxSlotTime, a compaction continues without its slot, so that a stuck one cannot block other shards.
	maxSlotTime = time.Minute
)

// StartCompactions allows compactions, which would otherwise slow down the takeover.
func (s *Store) StartCompactions() {
	s.compacting.Store(true)
	s.scheduler.started.Notify()
}

// scheduler implements pebble.CompactionScheduler and pebble.CompactionGrantHandle. It runs one
// compaction of its shard at a time, and the shards of a node take turns.
type scheduler struct {
	db                        pebble.DBForCompaction
	started, wanted, finished background.Signal
	compactions               atomic.Int64
}

func newScheduler() *scheduler {
	return &scheduler{started: background.NewSignal(), wanted: background.NewSignal(), finished: background.NewSignal()}
}

func (c *scheduler) run(ctx context.Context, slots *semaphore.Weighted) error {
	c.started.Wait(ctx)
	for c.wanted.Wait(ctx) && slots.Acquire(ctx, 1) == nil {
		release := sync.OnceFunc(func() { slots.Release(1) })
		if c.db.Schedule(c) {
			timer := time.AfterFunc(maxSlotTime, release)
			<-c.finished
			timer.Stop()
			c.compactions.Add(1)
			c.wanted.Notify() // Pebble does not ask again until it has declined an offer
		}
		release()
	}
	return ctx.Err()
}

// TrySchedule declines, because it must not wait for a slot. Pebble then expects a call of Schedule.
func (c *scheduler) TrySchedule() (bool, pebble.CompactionGrantHandle) {
	c.wanted.Notify()
	return false, nil
}

func (c *scheduler) Register(_ int, db pebble.DBForCompaction)         { c.db = db }
func (c *scheduler) Done()                                             { c.finished.Notify() }
func (c *scheduler) Unregister()                                       {}
func (c *scheduler) UpdateGetAllowedWithoutPermission()                {}
func (c *scheduler) Started()                                          {}
func (c *scheduler) MeasureCPU(pebble.CompactionGoroutineKind)         {}
func (c *scheduler) CumulativeStats(pebble.CompactionGrantHandleStats) {}

// dropExpired makes the next flush delete the expired ranges that still have keys. The ranges grow
// with every record, but a range deletion in every flush would slow down reads and compactions.
func (s *Store) dropExpired() error {
	s.mu.RLock()
	expired := s.active.expired
	s.mu.RUnlock()
	for _, r := range expired {
		err := s.read(s.ctx, s.scanners, bounds(r), 1, func(it *pebble.Iterator, _ int) {
			if it.First() {
				size, _ := s.db.EstimateDiskUsage(r.Start, r.End) // fails only if the Store has stopped
				s.mu.Lock()
				defer s.mu.Unlock()
				s.active.dropped = append(s.active.dropped, r)
				s.active.hasData = true
				s.active.dropsMuch = s.active.dropsMuch || size >= smallLayerBytes
			}
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// reclaim frees the space of deleted data, which Pebble would do only as a side effect of further
// writes. That also keeps scans from reading many deleted keys.
func (s *Store) reclaim() error {
	start := time.Now()
	purge := start.Sub(time.Unix(s.purgedAt.Load(), 0)).Abs() >= purgeInterval
	dropped := s.droppedRange.Swap(false)
	levels, err := s.db.SSTables()
	if dropped && err == nil && slices.ContainsFunc(levels[0], pebblekv.LacksStats) {
		s.droppedRange.Store(true) // the deletion is not visible yet
	}
	var newest pebble.SeqNum // tables with only later keys are left to the next call, so that this one ends
	for _, t := range slices.Concat(levels...) {
		newest = max(newest, t.LargestSeqNum)
	}
	for ; err == nil; levels, err = s.db.SSTables() {
		tables := slices.Concat(levels...) // upper levels first, so that the lower ones are rewritten only once
		s.countFilters(tables)
		i := slices.IndexFunc(tables, func(t pebble.SSTableInfo) bool {
			return t.SmallestSeqNum <= newest && t.TableStats.NumDeletions > 0 &&
				(purge || isWorthCompacting(levels, &t, dropped))
		})
		if i < 0 {
			if purge && !slices.ContainsFunc(tables, pebblekv.LacksStats) {
				s.purgedAt.Store(start.Unix())
			}
			return nil
		}
		isLowest := i >= len(tables)-len(levels[len(levels)-1])
		err := s.compactAt(tables[i].Smallest.UserKey, isLowest)
		if err != nil && !errors.Is(err, pebble.ErrCancelledCompaction) {
			return err
		}
	}
	return err
}

// isWorthCompacting compares the space that the tombstones of t free with the cost of compactAt.
// dropped tells whether a recent flush has deleted a range.
func isWorthCompacting(levels [][]pebble.SSTableInfo, t *pebble.SSTableInfo, dropped bool) bool {
	freed := pebblekv.DeletedBytes(t)
	for i := range levels[0] {
		if older := &levels[0][i]; dropped && older.LargestSeqNum < t.SmallestSeqNum {
			freed += older.Size // the range may cover it, but Pebble's estimate omits level 0
		}
	}
	// The output of each step is the input of the next, so the range of keys grows from level to level.
	first := string(t.Smallest.UserKey)
	last, cost := first, uint64(0)
	for _, tables := range levels {
		for i := range tables {
			if from, to := tables[i].Smallest.UserKey, tables[i].Largest.UserKey; string(from) <= last && first <= string(to) {
				first, last = min(first, string(from)), max(last, string(to))
				cost += tables[i].Size
			}
		}
	}
	return freed >= min(cost, maxCompactionBytes)/garbageDivisor
}

// compactAt merges the table that contains key into the next level, at each level in turn.
func (s *Store) compactAt(key []byte, rewriteLowest bool) error {
	end := append(bytes.Clone(key), 0)
	if rewriteLowest {
		// Pebble needs a table to merge into the lowest one. This provides one, and the ledger has no range keys to delete.
		if err := s.db.RangeKeyDelete(key, end, pebble.NoSync); err != nil {
			return err
		}
	}
	return s.db.Compact(s.ctx, key, end, false /* parallelize */)
}

// countFilters updates the size of the filters that lookups use.
func (s *Store) countFilters(tables []pebble.SSTableInfo) {
	size := pebblekv.FilterBytes(tables, filterBitsPerKey)
	s.resources.filterBytes.Add(size - s.filterBytes.Swap(size))
}
