package lsm

import (
	"bytes"
	"context"
	"fmt"
	"unsafe"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/batchrepr"
	"github.com/tidwall/btree"

	"github.com/quipudb/quipu/internal/invariants"
	"github.com/quipudb/quipu/internal/ledger/kv"
)

const (
	// maxOverlayBytes limits an overlay even if the node has more memory, because a takeover must replay it.
	maxOverlayBytes = 48 << 20
	// entryBytes estimates the memory of an entry of a layer, without the key and the value.
	entryBytes = 64
)

// layer is the part of the overlay between two flushes. Layers link only to newer layers. A view keeps
// the layer that was oldest when its fetch began, and the garbage collector frees the layers before that.
type layer struct {
	start, end uint64                    // the ring offsets of the layer's records
	entries    btree.Map[string, []byte] // aliases the records; a nil value is a deletion
	dropped    []kv.Range                // the ledger never reads these keys again, so only the flush uses them
	expired    []kv.Range                // kv.WriteSet.Expired of the latest record
	bytes      int64

	hasData   bool // the layer holds more than the metadata, which every clock tick changes
	dropsMuch bool // dropped includes a tenant, or many request IDs
	requested bool // the layer is due for a flush, whatever its size

	next      *layer        // once it is set, the layer is immutable
	committed chan struct{} // closed when the head names a root that includes the layer
}

func newLayer(offset uint64) *layer {
	return &layer{start: offset, end: offset, committed: make(chan struct{})}
}

// get returns the newest value of key in l and the layers after it. Store.mu must be held.
func (l *layer) get(key []byte) (newest []byte, found bool) {
	for ; l != nil; l = l.next {
		if value, ok := l.entries.Get(unsafeString(key)); ok {
			newest, found = value, true
		}
	}
	return newest, found
}

// EncodeRecord returns a write set in the format of a Pebble batch.
func EncodeRecord(w *kv.WriteSet) []byte {
	var b pebble.Batch
	for key, value := range w.All() {
		put(&b, key, value)
	}
	deleteRanges(&b, w.Dropped)
	deleteRanges(&b, w.Expired)
	return b.Repr()
}

// put adds a pair to a batch without an index, which cannot fail.
func put(b *pebble.Batch, key, value []byte) {
	if value == nil {
		_ = b.Delete(key, nil)
	} else {
		_ = b.Set(key, value, nil)
	}
}

func deleteRanges(b *pebble.Batch, ranges []kv.Range) {
	for _, r := range ranges {
		_ = b.DeleteRange(r.Start, r.End, nil)
	}
}

// Apply adds a committed record from EncodeRecord to the overlay. end is the ring offset after the
// record. Apply does no I/O, and does not retain record.
func (s *Store) Apply(record []byte, end uint64) error {
	record = bytes.Clone(record) // also drops the spare capacity
	s.mu.Lock()
	defer s.mu.Unlock()
	if invariants.Enabled {
		s.active.checkRecord(record, end)
	}
	s.active.end, s.active.expired = end, nil
	return s.add(record)
}

// Delete deletes keys that the ledger never uses again, and waits for their flush. It needs no record in the ring.
func (s *Store) Delete(ctx context.Context, keys *kv.Buffer) error {
	var b pebble.Batch
	for pos := range keys.Positions() {
		key, _ := keys.At(pos)
		put(&b, key, nil)
	}
	s.mu.Lock()
	err := s.Err() // Close must release all of the overlay's memory
	if err == nil {
		err = s.add(b.Repr())
	}
	s.mu.Unlock()
	if err != nil {
		return err
	}
	return s.Flush(ctx)
}

// add adds a record to the active layer, which retains it. s.mu must be held.
func (s *Store) add(record []byte) error {
	l := s.active
	before := l.entries.Len() + len(l.dropped)
	if err := l.add(record); err != nil {
		s.blobs.stop(err) // a part of a record must not be flushed
		return err
	}
	added := int64(len(record) + entryBytes*(l.entries.Len()+len(l.dropped)-before))
	l.bytes += added
	s.resources.overlayBytes.Add(added)
	if s.isFlushDue() {
		s.flushDue.Notify()
	}
	return nil
}

func (l *layer) add(record []byte) error {
	for r := batchrepr.Read(record); len(r) > 0; {
		kind, key, value, _, err := r.Next()
		switch {
		case err != nil || len(key) == 0:
			return fmt.Errorf("malformed record before ring offset %d", l.end)
		case kind != pebble.InternalKeyKindRangeDelete:
			l.entries.Set(unsafeString(key), value)
			l.hasData = l.hasData || key[0] != kv.PrefixMeta
		case key[0] >= kv.PrefixExpiry:
			l.expired = append(l.expired, kv.Range{Start: key, End: value})
		default:
			l.dropped = append(l.dropped, kv.Range{Start: key, End: value})
			l.hasData = true
			l.dropsMuch = l.dropsMuch || key[0] == kv.PrefixName
		}
	}
	return nil
}

// overlayBytes returns the size of the overlay. s.mu must be held.
func (s *Store) overlayBytes() (n int64) {
	for l := s.oldest; l != nil; l = l.next {
		n += l.bytes
	}
	return n
}

// overlayLimit returns the size at which writes must wait. s.mu must be held.
func (s *Store) overlayLimit() int64 {
	r := s.resources
	others := r.overlayBytes.Load() - s.overlayBytes()
	return min(r.overlayReserve+max(r.overlayPool-others, 0), maxOverlayBytes)
}

// Backlogged reports whether the overlay is full, so that writes must wait. If so, a call of Config.Commit follows.
func (s *Store) Backlogged() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.overlayBytes() <= s.overlayLimit() {
		return false
	}
	if s.oldest == s.active { // no flush is running
		s.requestFlush()
	}
	return true
}

// overlayIter merges layers. It holds an iterator for each layer that has more entries, oldest layer first.
type overlayIter []*btree.MapIter[string, []byte]

// seekOverlay returns an iterator over l and the layers after it. Store.mu must be held while it is in use.
func seekOverlay(l *layer, start string) (o overlayIter) {
	for ; l != nil; l = l.next {
		if it := l.entries.Iter(); it.Seek(start) {
			o = append(o, &it)
		}
	}
	return o
}

// next returns the next key and its newest value.
func (o *overlayIter) next() (key string, value []byte, ok bool) {
	for _, it := range *o {
		if !ok || it.Key() <= key {
			key, value, ok = it.Key(), it.Value(), true
		}
	}
	remaining := (*o)[:0]
	for _, it := range *o {
		if it.Key() != key || it.Next() {
			remaining = append(remaining, it)
		}
	}
	*o = remaining
	return key, value, ok
}

// unsafeString returns a string that shares b's memory.
func unsafeString(b []byte) string { return unsafe.String(unsafe.SliceData(b), len(b)) }
