package ledger

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2/objstorage"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// exportTableBytes is the size of the keys and values at which Export starts a new sstable. It bounds
// the memory that Export uses for its output.
const exportTableBytes = 8 << 20

// Export reads the snapshot in dir and calls emit with a series of new sstables that hold only its live
// data. Import turns them into the state of a new cluster. emit must not retain the slice.
//
// Export omits deleted keys, names and request IDs that have expired at the snapshot's log time,
// tenants with neither names nor request IDs, and the cached results of batches.
func Export(ctx context.Context, dir string, fs vfs.FS, emit func(table []byte) error) (err error) {
	defer recoverPebblePanic(&err)
	s, m, err := openReadOnly(ctx, dir, fs)
	if err != nil {
		return err
	}
	defer s.db.Close()
	e := exporter{
		storage: s, meta: m, emit: emit, expiries: newExpiryFilter(s.db, m.firstLiveKeyspace),
		tenantsWithIDs: make(map[uint64]bool), expiredNames: make(map[uint64]nameCounts), expiredSets: make(map[setKey]bool),
	}
	// The request IDs come first, because they determine which tenants are needed.
	for _, span := range m.retainedIDs() {
		if err := e.copySpan(ctx, span, e.filterID); err != nil {
			return err
		}
	}
	return e.copySpan(ctx, nameData, e.filterNameData)
}

// Import creates a state in dir from files that hold the sstables of Export, and removes those files.
// They must be durable.
func Import(ctx context.Context, dir string, fs vfs.FS, tables []string) (err error) {
	defer recoverPebblePanic(&err)
	opts := DiskOptions{FS: fs, Dir: dir, DisableCompactions: true}
	opts.setDefaults()
	db, err := openPebble(&opts)
	if err != nil {
		return err
	}
	return errors.Join(db.Ingest(ctx, tables), db.Close())
}

// exporter holds the state of one Export call.
type exporter struct {
	storage  *pebbleStorage
	meta     *meta
	emit     func(table []byte) error
	expiries *expiryFilter

	tenantsWithIDs map[uint64]bool       // by tenant ID
	expiredNames   map[uint64]nameCounts // the omitted names, by keyspace
	expiredSets    map[setKey]bool
}

// exportFilter returns the value to export for a key, or keep == false to omit the key.
type exportFilter func(key, value []byte) (exported []byte, keep bool, err error)

// copySpan emits the keys of span that filter keeps.
func (e *exporter) copySpan(ctx context.Context, span KeyRange, filter exportFilter) error {
	var (
		table objstorage.MemObj
		w     *sstable.Writer
		size  int
	)
	flush := func() error {
		if w == nil {
			return nil
		}
		err := w.Close()
		if err == nil {
			err = e.emit(table.Data())
		}
		table, w, size = objstorage.MemObj{}, nil, 0
		return err
	}
	err := scan(e.storage.db, span, func(key, value []byte) error {
		value, keep, err := filter(key, value)
		if err != nil || !keep {
			return errors.Join(err, ctx.Err())
		}
		if w == nil {
			w = sstable.NewWriter(&table, writerOptions(&e.storage.opts, e.storage.db.TableFormat()))
		}
		if err := w.Set(key, value); err != nil {
			return err
		}
		if size += len(key) + len(value); size < exportTableBytes {
			return nil
		}
		return errors.Join(flush(), ctx.Err())
	})
	if err != nil {
		if w != nil {
			w.Close()
		}
		return err
	}
	return flush()
}

func (e *exporter) filterID(key, value []byte) ([]byte, bool, error) {
	id, generation, tenant, _, err := decodeIDKey(key)
	if err != nil || id.IsUUIDv7 && generation != e.meta.rewoundHorizons.generation(id.Time()) {
		return nil, false, err // the ID was forgotten before a rewind
	}
	e.tenantsWithIDs[tenant] = true
	return value, true, nil
}

// filterNameData removes expired names as sweep operations would. It relies on the key order: names
// precede the items, metadata and tenants that depend on them.
func (e *exporter) filterNameData(key, value []byte) ([]byte, bool, error) {
	switch key[0] {
	case PrefixName:
		s, err := decodeNameValue(value)
		if err != nil || !e.meta.isExpired(s.expireAt) {
			return value, true, err
		}
		keyspace, name := keyspaceOf(key), unsafeString(key[nameKeyOffset:])
		expired := e.expiredNames[keyspace]
		expired.count(name, 1)
		e.expiredNames[keyspace] = expired
		e.meta.opNumber++
		if keyspace&reservedKeyspaceBit == 0 {
			e.meta.userNames.count(name, -1)
		}
		if s.set != 0 {
			e.expiredSets[setKey{keyspace, s.set}] = true
		}
		return nil, false, nil
	case PrefixItem:
		set := setKey{keyspaceOf(key), binary.BigEndian.Uint64(key[1+8:])}
		return value, !e.expiredSets[set], nil
	case PrefixResults:
		return nil, false, nil // a new cluster ends all incarnations
	case PrefixMeta:
		return e.meta.encode(nil), true, nil
	case PrefixTenant:
		return e.filterTenant(key, value)
	case PrefixExpiry:
		expireAt, _, _, _ := parseExpiryKey(key)
		stale, err := e.expiries.isStale(key, value)
		return value, !stale && !e.meta.isExpired(expireAt), err
	}
	return value, true, nil
}

func (e *exporter) filterTenant(key, value []byte) ([]byte, bool, error) {
	t, err := decodeTenantValue(value)
	if err != nil {
		return nil, false, fmt.Errorf("tenant %q: %w", key[1:], err)
	}
	expired := e.expiredNames[t.keyspace]
	t.names.subtract(expired)
	if expired.visible() > 0 {
		t.lastRemoval = e.meta.opNumber
	}
	hasNames := t.names.all > 0 && t.keyspace >= e.meta.firstLiveKeyspace
	return appendTenantValue(nil, &t), hasNames || e.tenantsWithIDs[t.id], nil
}
