package ledger

import (
	"bytes"
	"context"
	"maps"
	"slices"

	"github.com/quipudb/quipu/internal/ledger/kv"
	"github.com/quipudb/quipu/internal/store"
)

// UsedIDs returns a page of up to limit retained request IDs in key order. cursor is the Next field of the
// previous page, or "" for the first page. The work per call is bounded, so a page may be empty although more
// IDs follow.
//
// The scan runs without the lock. This is safe because the in-memory IDs are in append-only chunks, and an ID
// that was not in those chunks at the start is in the storage.
func (l *Ledger) UsedIDs(ctx context.Context, cursor string, limit int) (page store.UsedIDPage, err error) {
	var (
		spans    [2]kv.Range
		rewound  rewoundWatermarks
		buffered kv.Buffer
		ids      []encodedID
	)
	err = l.withStorage(func() {
		m := l.meta
		page.RetentionMs, page.MaxClockSkewMs = m.time-m.watermark, m.settings.MaxClockSkewMs
		spans, rewound = m.retainedIDs(), m.rewoundWatermarks
		for _, changes := range [...]*changeSet{l.cache.current, l.cache.frozen} {
			if changes != nil {
				buffered.Share(&changes.ids.Buffer)
			}
		}
	}, func() (err error) {
		ids, page.Next, err = firstIDs(ctx, l.storage, &buffered, spans, cursor, limit)
		return err
	})
	size := 0
	for i := range ids {
		if size += len(ids[i].value); size > maxIDPageBytes {
			ids, page.Next = ids[:i], string(ids[i].key)
			break
		}
	}
	if err == nil {
		err = l.fillIDPage(ctx, &page, ids, rewound)
	}
	return page, err
}

// maxIDPageBytes limits the receipts in a page of UsedIDs. Only the replies of calls can reach it.
const maxIDPageBytes = 256 << 10

// firstIDs returns up to limit IDs within spans whose keys are not before from, and the key at which the next
// page starts. That key is empty if no IDs follow.
func firstIDs(
	ctx context.Context, storage kv.Storage, buffered *kv.Buffer, spans [2]kv.Range, from string, limit int,
) (ids []encodedID, next string, err error) {
	smallest := smallestIDs{limit: limit + 1} // the extra ID shows whether there is a next page
	for _, span := range spans {
		span.Start = []byte(max(string(span.Start), from))
		if bytes.Compare(span.Start, span.End) >= 0 || len(smallest.ids) > limit || next != "" {
			continue
		}
		unread, err := smallest.addStored(ctx, storage, span)
		if err != nil {
			return nil, "", err
		}
		if unread != nil {
			span.End, next = unread, string(unread)
		}
		smallest.addBuffered(buffered, span)
	}
	if len(smallest.ids) > limit {
		return smallest.ids[:limit], string(smallest.ids[limit].key), nil
	}
	return smallest.ids, next, nil
}

// retainedIDs returns the key ranges of the request IDs that have not expired, in key order.
func (m *meta) retainedIDs() [2]kv.Range {
	return [2]kv.Range{
		{Start: kv.NumberKey(kv.PrefixOpaque, firstLiveIDGeneration(m.idGeneration)), End: []byte{kv.PrefixOpaque + 1}},
		{Start: kv.UUIDKeyStart(uint64(max(m.watermark+1, 0))), End: []byte{kv.PrefixUUID + 1}},
	}
}

// smallestIDs collects the request IDs with the smallest distinct keys, up to limit.
type smallestIDs struct {
	limit int
	ids   []encodedID // sorted by key
}

// encodedID is a request ID in its storage encoding.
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

func (s *smallestIDs) addBuffered(r *kv.Buffer, span kv.Range) {
	for pos := range r.Positions() {
		if key, value := r.At(pos); bytes.Compare(key, span.Start) >= 0 && bytes.Compare(key, span.End) < 0 {
			s.add(key, value, false /* mustCopy */)
		}
	}
}

// addStored adds the first stored IDs of span, which must follow all IDs in s. If it gives up before s is full,
// it returns the start of the unread part.
func (s *smallestIDs) addStored(ctx context.Context, storage kv.Storage, span kv.Range) (unread []byte, err error) {
	for fetches := 0; fetches < maxParts && span.Start != nil && err == nil; fetches++ {
		span.Start, err = scanPart(ctx, storage, span, s.limit, func(key, value []byte) error {
			if s.add(key, value, true /* mustCopy */); len(s.ids) == s.limit {
				return kv.ErrStopScan
			}
			return nil
		})
	}
	return span.Start, err
}

// fillIDPage decodes ids into page.IDs. It omits the IDs that were forgotten before a rewind.
func (l *Ledger) fillIDPage(ctx context.Context, page *store.UsedIDPage, ids []encodedID, rewound rewoundWatermarks) error {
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
func decodeIDKey(key []byte) (id store.RequestID, generation, tenant uint64, name string, err error) {
	d := decoder{data: key}
	id.IsUUIDv7 = d.byte() == kv.PrefixUUID
	if id.IsUUIDv7 {
		id.Key = string(d.take(kv.UUIDBytes))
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
	unresolved := maps.Clone(names)
	resolve := func(id uint64, name string) {
		if _, ok := unresolved[id]; ok {
			names[id] = name
			delete(unresolved, id)
		}
	}
	return l.withStorage(func() {
		for name, t := range l.cache.tenants {
			resolve(t.id, name)
		}
	}, func() error {
		if len(unresolved) == 0 {
			return nil
		}
		return scanAll(ctx, l.storage, kv.Family(kv.PrefixTenant), func(key, value []byte) error {
			t, err := decodeTenantValue(value)
			if err != nil {
				return err
			}
			if resolve(t.id, string(key[1:])); len(unresolved) == 0 {
				return kv.ErrStopScan
			}
			return nil
		})
	})
}
