package ledger

import (
	"context"
	"slices"

	"github.com/cockroachdb/pebble/v2"
)

// storedIDIndex summarizes the UUIDv7s in Pebble, so that checking a new ID rarely reads the
// disk.
//
// A new ID usually sorts after all stored IDs. A single maximum would not be enough, because one
// client with a fast clock would make all other clients' IDs look old. IDs are therefore grouped into
// buckets by timestamp. Each bucket has its own maximum and one Bloom filter per checkpoint.
//
// When the filters exceed their memory limit, the oldest buckets lose their filters. IDs up to the
// maximum of such a bucket are then looked up in Pebble.
type storedIDIndex struct {
	// firstBucket is the oldest bucket tracked. Any ID of an earlier bucket may be in Pebble.
	firstBucket uint64
	buckets     map[uint64]*idBucket // empty buckets are omitted
	bytes       int
}

// idBucket summarizes the stored IDs of one time bucket. Any ID up to maxUnfiltered may be in Pebble.
// The summaries cover all later IDs, up to maxID.
type idBucket struct {
	maxUnfiltered, maxID string
	summaries            []idSummary
}

// idSummary describes the IDs that one checkpoint wrote to one bucket.
type idSummary struct {
	minID, maxID string
	filter       bloomFilter
}

const (
	// A bucket spans 1<<bucketBits milliseconds, about 65 seconds.
	bucketBits = 16
	// bucketShift converts the upper 64 bits of a UUIDv7 to its bucket.
	bucketShift = uuidTimeShift + bucketBits
	// idSummaryBytes is the memory cost of an idSummary, excluding its filter.
	idSummaryBytes = 128
	// maxBuckets limits the number of buckets. It is enough for three days.
	maxBuckets = 4096
)

// bucketOf returns the time bucket of a UUIDv7.
func bucketOf(uuid string) uint64 {
	high, _ := splitUUID(uuid)
	return high >> bucketShift
}

// bucketStart returns the lower bound of a bucket's keys in Pebble.
func bucketStart(bucket uint64) []byte {
	return uuidKeyStart(bucket << bucketBits)
}

// mayContain reports whether the ID may be in Pebble. It has no false negatives.
func (s *storedIDIndex) mayContain(uuid string) bool {
	n := bucketOf(uuid)
	if n < s.firstBucket {
		return true
	}
	bucket := s.buckets[n]
	if bucket == nil || uuid > bucket.maxID {
		return false
	}
	for i := len(bucket.summaries) - 1; i >= 0; i-- {
		if summary := &bucket.summaries[i]; uuid >= summary.minID && uuid <= summary.maxID && summary.filter.mayContain(uuidHash(uuid)) {
			return true
		}
	}
	return uuid <= bucket.maxUnfiltered
}

// maxID returns the largest stored ID of a bucket, or "" if none is known.
func (s *storedIDIndex) maxID(bucket uint64) string {
	if known := s.buckets[bucket]; known != nil {
		return known.maxID
	}
	return ""
}

// load initializes the index with the largest stored ID of each bucket from the given log time on. The
// max clock skew keeps the number of such buckets small.
func (s *storedIDIndex) load(db *pebble.DB, time int64) error {
	s.firstBucket = uint64(max(time, 0)) >> bucketBits
	s.buckets = make(map[uint64]*idBucket)
	it, err := db.NewIter(&pebble.IterOptions{LowerBound: bucketStart(s.firstBucket), UpperBound: []byte{PrefixUUID + 1}})
	if err != nil {
		return err
	}
	for ok := it.Last(); ok; {
		uuid := string(it.Key()[1 : 1+uuidBytes])
		s.buckets[bucketOf(uuid)] = &idBucket{maxUnfiltered: uuid, maxID: uuid}
		ok = it.SeekLT(bucketStart(bucketOf(uuid)))
	}
	return it.Close()
}

// add records the IDs that a checkpoint wrote, and then enforces the memory limits.
func (s *storedIDIndex) add(summaries []idSummary, maxBytes int) {
	for _, summary := range summaries {
		n := bucketOf(summary.minID)
		if n < s.firstBucket {
			continue
		}
		bucket := s.buckets[n]
		if bucket == nil {
			bucket = new(idBucket)
			s.buckets[n] = bucket
		}
		bucket.maxID = max(bucket.maxID, summary.maxID)
		bucket.summaries = append(bucket.summaries, summary)
		s.bytes += summary.bytes()
	}
	if s.bytes <= maxBytes && len(s.buckets) <= maxBuckets {
		return
	}

	// Drop whole buckets and then filters, oldest first.
	numbers := make([]uint64, 0, len(s.buckets))
	for n := range s.buckets {
		numbers = append(numbers, n)
	}
	slices.Sort(numbers)
	for len(numbers) > maxBuckets {
		s.dropFilters(s.buckets[numbers[0]])
		delete(s.buckets, numbers[0])
		s.firstBucket = numbers[0] + 1
		numbers = numbers[1:]
	}
	for _, n := range numbers {
		if s.bytes <= maxBytes {
			return
		}
		s.dropFilters(s.buckets[n])
	}
}

// dropFilters frees a bucket's filters.
func (s *storedIDIndex) dropFilters(bucket *idBucket) {
	for i := range bucket.summaries {
		s.bytes -= bucket.summaries[i].bytes()
	}
	bucket.summaries, bucket.maxUnfiltered = nil, bucket.maxID
}

// dropBefore removes the buckets before n, whose IDs have expired.
func (s *storedIDIndex) dropBefore(n uint64) {
	for old, bucket := range s.buckets {
		if old < n {
			s.dropFilters(bucket)
			delete(s.buckets, old)
		}
	}
	s.firstBucket = max(s.firstBucket, n)
}

func (summary *idSummary) bytes() int { return idSummaryBytes + 8*len(summary.filter) }

// uuidHash returns the hash of a UUID for a bloomFilter.
func uuidHash(uuid string) uint64 {
	high, low := splitUUID(uuid)
	return mix(high^0x9e3779b97f4a7c15, low^0xbf58476d1ce4e5b9)
}

// MayContainID implements Storage.
func (s *pebbleStorage) MayContainID(uuid string) bool { return s.storedIDs.Load().mayContain(uuid) }

// loadStoredIDs replaces s.storedIDs with an index that starts at the given log time.
func (s *pebbleStorage) loadStoredIDs(time int64) error {
	index := new(storedIDIndex)
	err := index.load(s.db, time)
	if err == nil {
		s.storedIDs.Store(index)
	}
	return err
}

// updateStoredIDs replaces s.storedIDs with a modified copy, so that MayContainID needs no lock. The copy
// shares the summaries, which are only appended to.
func (s *pebbleStorage) updateStoredIDs(update func(*storedIDIndex)) {
	old := s.storedIDs.Load()
	index := &storedIDIndex{firstBucket: old.firstBucket, buckets: make(map[uint64]*idBucket, len(old.buckets)), bytes: old.bytes}
	for n, bucket := range old.buckets {
		clone := *bucket
		index.buckets[n] = &clone
	}
	update(index)
	s.storedIDs.Store(index)
}

// expiredIDs returns the key ranges that purgeExpiredIDs would excise after a checkpoint of m.
func (m *meta) expiredIDs() [2]KeyRange {
	return [2]KeyRange{
		{[]byte{PrefixOpaque}, numberKey(PrefixOpaque, firstLiveIDGeneration(m.idGeneration))},
		{[]byte{PrefixUUID}, bucketStart(uint64(max(m.horizon, 0)) >> bucketBits)},
	}
}

// purgeExpiredIDs excises expired request IDs from Pebble without reading them. It uses the horizon of
// the last checkpoint, not the current horizon, because replaying the log after it may need the
// IDs in between. If a crash interrupts it, a later call removes the remainder.
func (s *pebbleStorage) purgeExpiredIDs(ctx context.Context) error {
	c := s.last.Load()
	if bucket := uint64(max(c.horizon, 0)) >> bucketBits; bucket != s.purgedIDs.bucket { // lower after a rewind
		s.updateStoredIDs(func(index *storedIDIndex) { index.dropBefore(bucket) })
		if err := s.db.Excise(ctx, pebble.KeyRange{Start: []byte{PrefixUUID}, End: bucketStart(bucket)}); err != nil {
			return err
		}
		s.purgedIDs.bucket = bucket
	}
	// Keep the current and the previous generation of opaque keys.
	if first := firstLiveIDGeneration(c.idGeneration); first > s.purgedIDs.generation {
		if err := s.db.Excise(ctx, pebble.KeyRange{Start: []byte{PrefixOpaque}, End: numberKey(PrefixOpaque, first)}); err != nil {
			return err
		}
		s.purgedIDs.generation = first
	}
	// If a rewind has moved log time before the first bucket, every new ID is looked up until the index is rebuilt.
	if uint64(c.time)>>bucketBits < s.storedIDs.Load().firstBucket {
		return s.loadStoredIDs(c.time)
	}
	return nil
}
