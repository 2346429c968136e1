package pebblekv

import (
	"context"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/quipudb/quipu/internal/ledger/bloom"
	"github.com/quipudb/quipu/internal/ledger/kv"
)

// storedIDIndex summarizes the UUIDv7s in Pebble, so that checking a new ID rarely reads the
// disk.
//
// A new ID usually sorts after all stored IDs. A single maximum would not be enough, because one
// client with a fast clock would make all other clients' IDs look old. IDs are therefore grouped into
// windows by timestamp. Each window has its own maximum and one Bloom filter per checkpoint.
//
// When the filters exceed their memory limit, the oldest windows lose their filters. IDs up to the
// maximum of such a window are then looked up in Pebble.
type storedIDIndex struct {
	// firstWindow is the oldest window tracked. Any ID of an earlier window may be in Pebble.
	firstWindow uint64
	windows     map[uint64]*idWindow // empty windows are omitted
	bytes       int
}

// idWindow summarizes the stored IDs of one time window. Any ID up to maxUnfiltered may be in Pebble.
// The summaries cover all later IDs, up to maxID.
type idWindow struct {
	maxUnfiltered, maxID string
	summaries            []idSummary
}

// idSummary describes the IDs that one checkpoint wrote to one window.
type idSummary struct {
	minID, maxID string
	filter       bloom.Filter
}

const (
	// A window spans 1<<windowBits milliseconds, about 65 seconds.
	windowBits = 16
	// windowShift converts the upper 64 bits of a UUIDv7 to its window.
	windowShift = kv.UUIDTimeShift + windowBits
	// idSummaryBytes is the memory cost of an idSummary, excluding its filter.
	idSummaryBytes = 128
	// maxWindows limits the number of windows. It is enough for three days.
	maxWindows = 4096
)

// windowOf returns the time window of a UUIDv7.
func windowOf(uuid string) uint64 {
	high, _ := kv.SplitUUID(uuid)
	return high >> windowShift
}

// windowStart returns the lower bound of a window's keys in Pebble.
func windowStart(window uint64) []byte {
	return kv.UUIDKeyStart(window << windowBits)
}

// mayContain reports whether the ID may be in Pebble. It has no false negatives.
func (s *storedIDIndex) mayContain(uuid string) bool {
	n := windowOf(uuid)
	if n < s.firstWindow {
		return true
	}
	window := s.windows[n]
	if window == nil || uuid > window.maxID {
		return false
	}
	for i := len(window.summaries) - 1; i >= 0; i-- {
		summary := &window.summaries[i]
		if uuid >= summary.minID && uuid <= summary.maxID && summary.filter.MayContain(uuidHash(uuid)) {
			return true
		}
	}
	return uuid <= window.maxUnfiltered
}

// maxID returns the largest stored ID of a window, or "" if none is known.
func (s *storedIDIndex) maxID(window uint64) string {
	if known := s.windows[window]; known != nil {
		return known.maxID
	}
	return ""
}

// add records the IDs that a checkpoint wrote, and then enforces the memory limits.
func (s *storedIDIndex) add(summaries []idSummary, maxBytes int) {
	for _, summary := range summaries {
		n := windowOf(summary.minID)
		if n < s.firstWindow {
			continue
		}
		window := s.windows[n]
		if window == nil {
			window = new(idWindow)
			s.windows[n] = window
		}
		window.maxID = max(window.maxID, summary.maxID)
		window.summaries = append(window.summaries, summary)
		s.bytes += summary.bytes()
	}
	if s.bytes <= maxBytes && len(s.windows) <= maxWindows {
		return
	}

	// Drop whole windows and then filters, oldest first.
	numbers := make([]uint64, 0, len(s.windows))
	for n := range s.windows {
		numbers = append(numbers, n)
	}
	slices.Sort(numbers)
	for len(numbers) > maxWindows {
		s.dropFilters(s.windows[numbers[0]])
		delete(s.windows, numbers[0])
		s.firstWindow = numbers[0] + 1
		numbers = numbers[1:]
	}
	for _, n := range numbers {
		if s.bytes <= maxBytes {
			return
		}
		s.dropFilters(s.windows[n])
	}
}

// dropFilters frees a window's filters.
func (s *storedIDIndex) dropFilters(window *idWindow) {
	for i := range window.summaries {
		s.bytes -= window.summaries[i].bytes()
	}
	window.summaries, window.maxUnfiltered = nil, window.maxID
}

// dropBefore removes the windows before n, whose IDs have expired.
func (s *storedIDIndex) dropBefore(n uint64) {
	for old, window := range s.windows {
		if old < n {
			s.dropFilters(window)
			delete(s.windows, old)
		}
	}
	s.firstWindow = max(s.firstWindow, n)
}

func (summary *idSummary) bytes() int { return idSummaryBytes + 8*len(summary.filter) }

// uuidHash returns the hash of a UUID for a bloom.Filter.
func uuidHash(uuid string) uint64 {
	high, low := kv.SplitUUID(uuid)
	return bloom.Mix(high^0x9e3779b97f4a7c15, low^0xbf58476d1ce4e5b9)
}

// MayContainID implements kv.Storage.
func (s *Storage) MayContainID(uuid string) bool { return s.storedIDs.Load().mayContain(uuid) }

// IndexIDs lets MayContainID exclude the IDs from the given log time on. It reads the largest
// stored ID of each window, and the max clock skew keeps the number of such windows small. It must
// not run concurrently with Write.
func (s *Storage) IndexIDs(time int64) error {
	index := &storedIDIndex{firstWindow: uint64(max(time, 0)) >> windowBits, windows: make(map[uint64]*idWindow)}
	it, err := s.db.NewIter(&pebble.IterOptions{
		LowerBound: windowStart(index.firstWindow),
		UpperBound: []byte{kv.PrefixUUID + 1},
	})
	if err != nil {
		return err
	}
	for ok := it.Last(); ok; {
		uuid := string(it.Key()[1 : 1+kv.UUIDBytes])
		index.windows[windowOf(uuid)] = &idWindow{maxUnfiltered: uuid, maxID: uuid}
		ok = it.SeekLT(windowStart(windowOf(uuid)))
	}
	if err = it.Close(); err == nil {
		s.storedIDs.Store(index)
	}
	return err
}

// updateStoredIDs replaces s.storedIDs with a modified copy, so that MayContainID needs no lock. The copy
// shares the summaries, which are only appended to.
func (s *Storage) updateStoredIDs(update func(*storedIDIndex)) {
	old := s.storedIDs.Load()
	index := &storedIDIndex{
		firstWindow: old.firstWindow,
		windows:     make(map[uint64]*idWindow, len(old.windows)),
		bytes:       old.bytes,
	}
	for n, window := range old.windows {
		clone := *window
		index.windows[n] = &clone
	}
	update(index)
	s.storedIDs.Store(index)
}

// Retention describes which request IDs a ledger retains.
type Retention struct {
	LogTime         int64
	Watermark       int64  // UUIDv7s at or before this time have expired
	FirstGeneration uint64 // opaque keys of earlier generations have expired
}

// firstWindow returns the oldest window that may hold a retained UUIDv7.
func (r Retention) firstWindow() uint64 { return uint64(max(r.Watermark, 0)) >> windowBits }

// expired returns the key ranges that PurgeIDs excises.
func (r Retention) expired() (opaque, uuids kv.Range) {
	return kv.Range{Start: []byte{kv.PrefixOpaque}, End: kv.NumberKey(kv.PrefixOpaque, r.FirstGeneration)},
		kv.Range{Start: []byte{kv.PrefixUUID}, End: windowStart(r.firstWindow())}
}

// PurgeIDs excises expired request IDs without reading them. It only logs an error, because a later call removes the
// remainder. It must not run concurrently with Write.
func (s *Storage) PurgeIDs(ctx context.Context, r Retention) {
	if err := s.purgeIDs(ctx, r); err != nil {
		s.opts.Logger.Warn("failed to purge expired request IDs; retrying at the next checkpoint", "error", err)
	}
}

func (s *Storage) purgeIDs(ctx context.Context, r Retention) error {
	opaque, uuids := r.expired()
	if window := r.firstWindow(); window != s.purgedIDs.window { // lower after a rewind
		s.updateStoredIDs(func(index *storedIDIndex) { index.dropBefore(window) })
		if err := s.excise(ctx, uuids); err != nil {
			return err
		}
		s.purgedIDs.window = window
	}
	if r.FirstGeneration > s.purgedIDs.generation {
		if err := s.excise(ctx, opaque); err != nil {
			return err
		}
		s.purgedIDs.generation = r.FirstGeneration
	}
	// If a rewind has moved log time before the first window, every new ID is looked up until the index is rebuilt.
	if uint64(r.LogTime)>>windowBits < s.storedIDs.Load().firstWindow {
		return s.IndexIDs(r.LogTime)
	}
	return nil
}

func (s *Storage) excise(ctx context.Context, r kv.Range) error {
	defer s.writes.Add(1)
	return s.db.Excise(ctx, pebble.KeyRange(r))
}
