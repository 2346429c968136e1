package ledger

import (
	"bytes"
	"cmp"
	"iter"
	"slices"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// WriteSet holds the changes between two checkpoints. It always includes the metadata. The slices that its
// methods return must not be modified, and are valid until Storage.Write returns.
type WriteSet struct {
	saved       saved // the metadata that later reads depend on
	sweptBefore int64
	changes     *changeSet

	// Captured by the freeze, because Apply modifies the originals in place.
	meta    []byte
	tenants []frozenTenant
	results []frozenResults

	kvs              kvBuffer // all pairs except the request IDs, which are in changes.ids
	complete         bool     // whether finish has run
	dropped          rangeFinder
	dropsTenant      bool
	tenantByKeyspace map[uint64]string
	lastKeyspace     uint64 // most recent key of tenantByKeyspace
	keyBuf, valueBuf []byte // reusable encoding buffers
}

// frozenTenant is a copy of a tenant's state for a checkpoint.
type frozenTenant struct {
	name string
	tenantState
}

// All iterates over the changed keys and their new values, in no particular order. A nil value is a deletion,
// and an empty value is not nil. Each key occurs once, and none is within Dropped or Expired.
func (w *WriteSet) All() iter.Seq2[[]byte, []byte] {
	return func(yield func(key, value []byte) bool) {
		expired := rangeFinder(w.Expired())
		for _, buf := range [...]*kvBuffer{&w.kvs, &w.changes.ids.kvBuffer} {
			for pos := range buf.positions() {
				key, value := buf.at(pos)
				if key[0] == undonePrefix || w.dropped.contains(key) || expired.contains(key) {
					continue
				}
				if !yield(key, value) {
					return
				}
			}
		}
	}
}

// Tenant returns the name of the tenant that a key from All belongs to. The key's family must be PrefixName.
func (w *WriteSet) Tenant(nameKey []byte) string { return w.tenantByKeyspace[keyspaceOf(nameKey)] }

// Dropped returns the ranges of names and items that this write set deletes. They are sorted and disjoint,
// and each lies within one key family. The ledger never uses their keys again.
func (w *WriteSet) Dropped() []KeyRange { return w.dropped }

// Expired returns three ranges, which begin at the start of the families PrefixExpiry, PrefixOpaque and
// PrefixUUID: the part of the expiry index that has been swept, and the request IDs that have expired. The
// ranges only grow from one write set to the next, and the ledger never uses their keys again. The storage may
// delete those keys at any time after this write set is durable.
func (w *WriteSet) Expired() []KeyRange {
	return []KeyRange{
		{[]byte{PrefixExpiry}, numberKey(PrefixExpiry, uint64(w.sweptBefore))},
		{[]byte{PrefixOpaque}, numberKey(PrefixOpaque, firstLiveIDGeneration(w.saved.idGeneration))},
		{[]byte{PrefixUUID}, uuidKeyStart(uint64(max(w.saved.horizon, 0)))},
	}
}

// firstLiveIDGeneration returns the oldest ID generation that has not expired, given the current generation.
func firstLiveIDGeneration(current uint64) uint64 { return max(current, 1) - 1 }

// newWriteSet captures the metadata, cached results, tenants and dropped ranges for a change set. previous
// describes the last checkpoint. The ledger's lock must be held.
func newWriteSet(changes *changeSet, m *meta, previous *saved) *WriteSet {
	w := &WriteSet{
		saved: m.saved(), sweptBefore: m.sweptBefore, changes: changes, meta: m.encode(nil),
		dropsTenant: len(changes.droppedKeyspaces) > 0, tenantByKeyspace: make(map[uint64]string),
	}
	for _, inc := range m.incarnations {
		w.results = inc.freezeResults(changes.generation, w.results)
	}
	changes.tenants.Scan(func(name string, t *tenant) bool {
		w.tenants = append(w.tenants, frozenTenant{name, t.tenantState})
		return true
	})
	drop := func(start, end []byte) { w.dropped = append(w.dropped, KeyRange{start, end}) }
	for _, keyspace := range changes.droppedKeyspaces {
		drop(numberKey(PrefixName, keyspace), numberKeyEnd(PrefixName, keyspace))
		drop(numberKey(PrefixItem, keyspace), numberKeyEnd(PrefixItem, keyspace))
	}
	for _, k := range changes.droppedSets {
		drop(appendItemKey(nil, k.keyspace, k.set, ""), appendItemKey(nil, k.keyspace, k.set+1, ""))
	}
	if m.firstLiveKeyspace != previous.firstLiveKeyspace {
		w.dropsTenant = true
		drop(numberKey(PrefixName, 0), numberKey(PrefixName, m.firstLiveKeyspace))
		drop(numberKey(PrefixItem, 0), numberKey(PrefixItem, m.firstLiveKeyspace))
	}
	return w
}

// addName appends the pairs for one changed name to w.kvs, and marks its cache entry as
// copied. The ledger's lock must be held.
func (w *WriteSet) addName(cache *nameCache, e *cacheEntry) {
	keyspace, name := cache.keyspace(e), cache.name(e)
	if keyspace != w.lastKeyspace {
		w.tenantByKeyspace[keyspace], w.lastKeyspace = cache.tenant(e).name, keyspace
	}
	w.keyBuf = appendNameKey(w.keyBuf[:0], keyspace, name)
	if state := cache.state(e); state.kind == quipu.KindNone {
		w.kvs.addDeletion(w.keyBuf)
	} else {
		w.valueBuf = appendNameValue(w.valueBuf[:0], &state)
		w.kvs.add(w.keyBuf, w.valueBuf)
	}

	// The expiry index is keyed by time, so a changed expiry needs its old key deleted.
	extra := cache.extra(e)
	if extra.indexedExpiry != 0 && extra.indexedExpiry != extra.expireAt {
		w.keyBuf = appendExpiryKey(w.keyBuf[:0], extra.indexedExpiry, keyspace, name)
		w.kvs.addDeletion(w.keyBuf)
	}
	if extra.expireAt != 0 {
		w.keyBuf = appendExpiryKey(w.keyBuf[:0], extra.expireAt, keyspace, name)
		w.kvs.add(w.keyBuf, []byte(cache.tenant(e).name))
	}
	extra.indexedExpiry = extra.expireAt // the index will match once the checkpoint is installed
	cache.setExtra(e, extra)

	e.flags |= entryCopied
}

// finish adds the metadata, items, cached results and tenants to w.kvs. All names must have been added. It
// does not need the ledger's lock.
func (w *WriteSet) finish() {
	if w.complete { // a failed checkpoint is being retried
		return
	}
	w.complete = true
	w.dropped = mergeRanges(w.dropped)
	w.kvs.add([]byte{PrefixMeta}, w.meta)
	for i := range w.changes.items.entries {
		if e := &w.changes.items.entries[i]; e.changed {
			w.keyBuf = appendItemKey(w.keyBuf[:0], e.set.keyspace, e.set.set, e.item)
			w.kvs.add(w.keyBuf, e.value)
		}
	}
	w.addResults()
	for i := range w.tenants {
		t := &w.tenants[i]
		w.kvs.add(appendTenantKey(nil, t.name), appendTenantValue(nil, &t.tenantState))
	}
}

// addResults adds the new cached results, and deletes those of the incarnations that have ended.
func (w *WriteSet) addResults() {
	added := make(map[string]bool) // an incarnation can end twice, or begin again after it was deleted
	for i := range w.results {
		w.valueBuf = appendResultsValue(w.valueBuf[:0], &w.results[i])
		w.kvs.add(w.results[i].key, w.valueBuf)
		added[string(w.results[i].key)] = true
	}
	for _, incarnation := range w.changes.endedIncarnations {
		for i := range store.MaxCachedResults {
			if key := appendResultsKey(nil, incarnation, i); !added[string(key)] {
				w.kvs.addDeletion(key)
				added[string(key)] = true
			}
		}
	}
}

// sortedRefs returns the pairs of w.kvs in key order. It omits the keys within w.dropped, whose keyspace or
// item set was dropped after they were written.
func (w *WriteSet) sortedRefs() []kvRef {
	refs := make([]kvRef, 0, len(w.changes.dirtyIndexes)+w.changes.items.count+len(w.tenants)+1)
	for pos := range w.kvs.positions() {
		if key, _ := w.kvs.at(pos); !w.dropped.contains(key) {
			refs = append(refs, kvRef{abbreviateKey(key), pos})
		}
	}
	const commonPrefixLen = 0
	w.kvs.sort(refs, commonPrefixLen)
	return refs
}

// mergeRanges sorts ranges and joins those that overlap.
func mergeRanges(ranges []KeyRange) []KeyRange {
	slices.SortFunc(ranges, func(a, b KeyRange) int {
		return cmp.Or(bytes.Compare(a.Start, b.Start), bytes.Compare(a.End, b.End))
	})
	var out []KeyRange
	for _, r := range ranges {
		if bytes.Compare(r.Start, r.End) >= 0 {
			continue
		}
		if n := len(out); n > 0 && bytes.Compare(r.Start, out[n-1].End) <= 0 {
			if bytes.Compare(r.End, out[n-1].End) > 0 {
				out[n-1].End = r.End
			}
			continue
		}
		out = append(out, r)
	}
	return out
}

// rangeFinder finds keys in sorted ranges that do not overlap.
type rangeFinder []KeyRange

func (r rangeFinder) contains(key []byte) bool {
	i, found := slices.BinarySearchFunc(r, key, func(x KeyRange, key []byte) int { return bytes.Compare(x.Start, key) })
	if found {
		return true
	}
	return i > 0 && bytes.Compare(key, r[i-1].End) < 0
}
