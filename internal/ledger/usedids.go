package ledger

import (
	"bytes"
	"context"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// VersionImportID is the first state machine version that supports quipu.KindImportID, which imports a
// request ID from another cluster.
const VersionImportID = 3

// UsedIDs returns a page of the retained request IDs in key order. cursor is the Next field of the
// previous page, or "" for the first page.
//
// The scan runs without the lock. This is safe because the in-memory IDs are in append-only chunks and
// a Pebble iterator is a snapshot.
func (l *Ledger) UsedIDs(ctx context.Context, cursor string, limit int) (page store.UsedIDPage, err error) {
	l.mu.Lock()
	if err := l.checkUsable(); err != nil {
		l.mu.Unlock()
		return page, err
	}
	m := &l.meta
	page.RetentionMs, page.MaxClockSkewMs = m.time-m.horizon, m.settings.MaxClockSkewMs
	spans, rewound := m.retainedIDs(), m.rewoundHorizons
	var ids kvBuffer
	for _, c := range [...]*changeSet{l.current, l.frozen} {
		if c != nil {
			ids.chunks = append(ids.chunks, c.ids.chunks...)
		}
	}
	it, err := l.acquireDB().NewIterWithContext(ctx, &pebble.IterOptions{LowerBound: spans[0].start, UpperBound: spans[1].end})
	l.mu.Unlock()
	defer l.releaseDB()
	if err != nil {
		return page, err
	}
	defer it.Close()

	smallest := smallestIDs{limit: limit + 1} // the extra ID shows whether there is a next page
	for _, span := range spans {
		if cursor >= string(span.start) {
			span.start = append([]byte(cursor), 0) // the smallest key after the cursor
		}
		smallest.addBuffered(&ids, span)
		if err := smallest.addStored(it, span); err != nil {
			return page, err
		}
	}
	if len(smallest.ids) > limit {
		smallest.ids = smallest.ids[:limit]
		page.Next = string(smallest.ids[limit-1].key)
	}
	err = l.fillIDPage(ctx, &page, smallest.ids, rewound)
	return page, err
}

// retainedIDs returns the key ranges of the request IDs that have not expired, in key order.
func (m *meta) retainedIDs() [2]keyRange {
	return [2]keyRange{
		{numberKey(PrefixOpaque, max(m.idGeneration, 1)-1), []byte{PrefixOpaque + 1}},
		{uuidKeyStart(uint64(max(m.horizon+1, 0))), []byte{PrefixUUID + 1}},
	}
}

// smallestIDs collects the request IDs with the smallest distinct keys, up to limit.
type smallestIDs struct {
	limit int
	ids   []encodedID // sorted by key
}

// encodedID is a request ID in its Pebble encoding.
type encodedID struct{ key, value []byte }

// add inserts an ID if it is among the smallest so far. If mustCopy is true, it copies key and value.
func (s *smallestIDs) add(key, value []byte, mustCopy bool) {
	full := len(s.ids) == s.limit
	if full && bytes.Compare(key, s.ids[s.limit-1].key) >= 0 {
		return
	}
	at, found := slices.BinarySearchFunc(s.ids, key, func(x encodedID, key []byte) int { return bytes.Compare(x.key, key) })
	if found {
		return
	}
	if full {
		s.ids = s.ids[:s.limit-1]
	}
	if mustCopy {
		key, value = bytes.Clone(key), bytes.Clone(value)
	}
	s.ids = slices.Insert(s.ids, at, encodedID{key, value})
}

func (s *smallestIDs) addBuffered(r *kvBuffer, span keyRange) {
	for pos := range r.positions() {
		if key, value := r.at(pos); bytes.Compare(key, span.start) >= 0 && bytes.Compare(key, span.end) < 0 {
			s.add(key, value, false /* mustCopy */)
		}
	}
}

func (s *smallestIDs) addStored(it *pebble.Iterator, span keyRange) error {
	ok := it.SeekGE(span.start)
	for n := 0; ok && n < s.limit && bytes.Compare(it.Key(), span.end) < 0; n++ {
		s.add(it.Key(), it.Value(), true /* mustCopy */)
		ok = it.Next()
	}
	return it.Error()
}

// fillIDPage decodes ids into page.IDs. It omits the IDs that were forgotten before a rewind.
func (l *Ledger) fillIDPage(ctx context.Context, page *store.UsedIDPage, ids []encodedID, rewound rewoundHorizons) error {
	page.IDs = make([]store.UsedID, 0, len(ids))
	tenants := make([]uint64, 0, len(ids))
	names := make(map[uint64]string)
	for _, x := range ids {
		id, generation, tenant, name, err := decodeIDKey(x.key)
		u := store.UsedID{ID: id, Name: name}
		if err == nil {
			u.Receipt, err = decodeIDValue(x.value, u.ID.Time())
		}
		if err != nil {
			return err
		}
		if id.IsUUIDv7 && generation != rewound.generation(id.Time()) {
			continue
		}
		names[tenant] = ""
		tenants = append(tenants, tenant)
		page.IDs = append(page.IDs, u)
	}
	if err := l.resolveTenantNames(ctx, names); err != nil {
		return err
	}
	for i := range page.IDs {
		page.IDs[i].Tenant = names[tenants[i]]
	}
	return nil
}

// decodeIDKey is the reverse of appendUUIDKey and appendOpaqueKey. It returns the generation only for
// a UUIDv7.
func decodeIDKey(key []byte) (id quipu.RequestID, generation, tenant uint64, name string, err error) {
	d := decoder{data: key}
	id.IsUUIDv7 = d.byte() == PrefixUUID
	if id.IsUUIDv7 {
		id.Key = string(d.take(uuidBytes))
	} else {
		d.take(8) // the generation
	}
	ordinal := d.uvarint()
	id.Ordinal, generation, tenant = uint32(ordinal), ordinal>>32, d.uvarint()
	if !id.IsUUIDv7 {
		id.Key = string(d.take(int(d.byte())))
	}
	return id, generation, tenant, string(d.data), d.err
}

// resolveTenantNames sets each value in names to the name of the tenant with that ID.
func (l *Ledger) resolveTenantNames(ctx context.Context, names map[uint64]string) error {
	remaining := len(names)
	resolve := func(number uint64, name string) {
		if known, wanted := names[number]; wanted && known == "" {
			names[number] = name
			remaining--
		}
	}
	l.mu.Lock()
	if err := l.checkUsable(); err != nil {
		l.mu.Unlock()
		return err
	}
	for name, t := range l.tenants {
		resolve(t.id, name)
	}
	db := l.acquireDB()
	l.mu.Unlock()
	defer l.releaseDB()
	if remaining == 0 {
		return nil
	}
	it, err := db.NewIterWithContext(ctx, &pebble.IterOptions{LowerBound: []byte{PrefixTenant}, UpperBound: []byte{PrefixTenant + 1}})
	if err != nil {
		return err
	}
	defer it.Close()
	for ok := it.First(); ok && remaining > 0; ok = it.Next() {
		t, err := decodeTenantValue(it.Value())
		if err != nil {
			return err
		}
		resolve(t.id, string(it.Key()[1:]))
	}
	return it.Error()
}
