package pebblekv

import (
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/quipudb/quipu/internal/ledger/kv"
)

const (
	// filterBitsPerKey gives about 1 % false positives per sstable.
	filterBitsPerKey = 10
	// smallPairBytes is a low estimate of the compressed size of a key and its value.
	smallPairBytes = 8
)

// FilterBytes estimates the size of the Bloom filters that lookups use. It omits the expiry index,
// which is only scanned, and UUIDv7s, which are rarely looked up once they are old.
func FilterBytes(tables []pebble.SSTableInfo, bitsPerKey int64) int64 {
	var keys uint64
	for i := range tables {
		if family := tables[i].Smallest.UserKey[0]; family != kv.PrefixExpiry && family != kv.PrefixUUID {
			keys += tables[i].TableStats.NumEntries
		}
	}
	return int64(keys) * bitsPerKey / 8
}

// FiltersFit reports whether lookups should use the filters of the lowest level, which has nine tenths of all filters.
// A filter is about a hundred times as large as a block of data, so it saves reads only if it stays in the block cache.
func FiltersFit(filterBytes, cacheBytes int64) bool { return filterBytes < cacheBytes*3/4 }

// updateFiltersFit sets s.filtersFit. That affects only the speed of lookups, so an error just clears it.
func (s *Storage) updateFiltersFit() {
	levels, err := s.db.SSTables()
	tables := slices.Concat(levels...)
	for i, t := range tables {
		if LacksStats(t) { // as all tables do at first
			tables[i].TableStats.NumEntries = t.Size / smallPairBytes
		}
	}
	size := FilterBytes(tables, filterBitsPerKey)
	s.filtersFit.Store(err == nil && FiltersFit(size, s.opts.BlockCacheBytes))
}
