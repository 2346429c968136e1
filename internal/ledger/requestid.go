package ledger

import (
	"errors"
	"unsafe"

	"github.com/cockroachdb/pebble/v2"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// This file stores and looks up request IDs. A lookup tries these sources in order:
//
//  1. the change sets, which hold the IDs used since the last checkpoint (idtable.go);
//  2. for a UUIDv7, l.storedIDs, which can usually prove that it is not in Pebble (storedids.go);
//  3. l.idLookups, which holds the IDs that Load has read from Pebble;
//  4. Pebble.
//
// An opaque key is looked up in both the current and the previous ID generation.

// noIDGeneration is the generation argument for a UUIDv7, which does not use ID generations.
const noIDGeneration = 0

// appendIDKey appends the Pebble key of op's request ID. UUIDv7s ignore generation. l.mu must be
// held.
func (l *Ledger) appendIDKey(dst []byte, op *quipu.Op, tenantID uint64, generation uint64) []byte {
	id := &op.Options.ID
	if id.IsUUIDv7 {
		return appendUUIDKey(dst, l.meta.rewoundHorizons.generation(id.Time()), tenantID, id.Ordinal, id.Key, op.Name)
	}
	return appendOpaqueKey(dst, generation, tenantID, id.Ordinal, id.Key, op.Name)
}

// lookupID returns the receipt stored under op's request ID, or nil if the ID is unused. It reads the
// disk on a cache miss.
func (l *Ledger) lookupID(op *quipu.Op, hash uint64) *store.Receipt {
	r, known := l.lookupIDInMemory(op, hash)
	if known {
		return r
	}
	r, err := l.readID(l.db, op)
	if err != nil {
		panic(diskError{err})
	}
	l.stats.cacheMisses++
	return r
}

// isIDResident reports whether lookupID can run without reading the disk.
func (l *Ledger) isIDResident(op *quipu.Op, hash uint64) bool {
	if id := &op.Options.ID; id.IsUUIDv7 && !l.storedIDs.mayContain(id.Key) {
		return true
	}
	_, known := l.lookupIDInMemory(op, hash)
	return known
}

// lookupIDInMemory is like lookupID, but returns known == false instead of reading the disk. hash is
// the store.Hash of op's tenant and name.
func (l *Ledger) lookupIDInMemory(op *quipu.Op, hash uint64) (r *store.Receipt, known bool) {
	id := &op.Options.ID
	if id.IsUUIDv7 && id.Time() <= l.meta.horizon {
		return nil, true // the ID will be rejected as expired
	}
	t := l.cachedTenant(op.Tenant)
	if t == nil {
		return nil, false
	}
	hash = idHash(id, hash)
	if r = l.lookupDirtyID(op, hash, t.id); r != nil {
		return r, true
	}
	if id.IsUUIDv7 {
		if !l.storedIDs.mayContain(id.Key) {
			return nil, true
		}
		return l.lookupLoadedID(op, t.id, noIDGeneration)
	}
	current, currentKnown := l.lookupLoadedID(op, t.id, l.meta.idGeneration)
	if current != nil {
		return current, true
	}
	previous, previousKnown := l.lookupLoadedID(op, t.id, l.meta.idGeneration-1)
	return previous, previous != nil || currentKnown && previousKnown
}

// lookupDirtyID looks up a request ID in the change sets. It builds the key only if the hash matches,
// which almost never happens for a new ID.
func (l *Ledger) lookupDirtyID(op *quipu.Op, hash, tenantID uint64) *store.Receipt {
	id := &op.Options.ID
	for _, c := range [...]*changeSet{l.current, l.frozen} {
		if c == nil || id.IsUUIDv7 && c.ids.allBefore(id.Key) || !c.ids.mayContain(hash) {
			continue
		}
		for _, generation := range [...]uint64{l.meta.idGeneration, l.meta.idGeneration - 1} {
			l.scratch = l.appendIDKey(l.scratch[:0], op, tenantID, generation)
			if value := c.ids.get(hash, l.scratch); value != nil {
				r, err := decodeIDValue(value, id.Time())
				if err != nil {
					panic(err) // recordID encoded this value, so it must be valid
				}
				return &r
			}
		}
	}
	return nil
}

// lookupLoadedID looks up a request ID among the lookups that Load has cached.
func (l *Ledger) lookupLoadedID(op *quipu.Op, tenantID, generation uint64) (r *store.Receipt, known bool) {
	l.scratch = l.appendIDKey(l.scratch[:0], op, tenantID, generation)
	r, known = l.idLookups[unsafe.String(&l.scratch[0], len(l.scratch))] // the string is not retained
	return r, known
}

// readID reads op's request ID from Pebble. It returns nil if the ID is unused.
func (l *Ledger) readID(r pebble.Reader, op *quipu.Op) (*store.Receipt, error) {
	t, err := l.readTenant(op.Tenant)
	if err != nil || t == nil {
		return nil, err
	}
	for _, key := range l.idKeys(op, t.id) {
		receipt, err := readIDAt(r, key, op.Options.ID.Time())
		if receipt != nil || err != nil {
			return receipt, err
		}
	}
	return nil, nil
}

// idKeys returns the keys under which op's request ID may be stored.
func (l *Ledger) idKeys(op *quipu.Op, tenantID uint64) [][]byte {
	if op.Options.ID.IsUUIDv7 {
		return [][]byte{l.appendIDKey(nil, op, tenantID, noIDGeneration)}
	}
	current := l.meta.idGeneration
	return [][]byte{l.appendIDKey(nil, op, tenantID, current), l.appendIDKey(nil, op, tenantID, current-1)}
}

func readIDAt(r pebble.Reader, key []byte, idTime int64) (*store.Receipt, error) {
	data, closer, err := r.Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	defer closer.Close()
	receipt, err := decodeIDValue(data, idTime)
	return &receipt, err
}

// isSameOp reports whether op is the operation that first used the request ID.
//
// Receipt.Matches also accepts the fingerprints of migrated IDs, but a member that predates
// VersionImportID does not. Until the cluster reaches that version, only store.Fingerprint is compared.
// Otherwise, an item crafted to match a fingerprint could make the members diverge.
func (l *Ledger) isSameOp(op *quipu.Op, r *store.Receipt) bool {
	if l.meta.version < VersionImportID {
		return r.Fingerprint == store.Fingerprint(op)
	}
	return r.Matches(op)
}

// isIDExpired reports whether op's request ID is too old to deduplicate. The age of an opaque key is
// known only for KindImportID, which carries the time of the ID's first use.
func (l *Ledger) isIDExpired(op *quipu.Op) bool {
	id := op.ID()
	if !id.IsUUIDv7 && op.Kind == quipu.KindImportID {
		return store.NewReceipt(op, quipu.Result{}).Result.Now <= l.meta.time-l.meta.settings.RetentionMs
	}
	return id.IsUUIDv7 && id.Time() <= l.meta.horizon
}

// recordID stores the request ID and result of an applied operation. hash is the store.Hash of op's
// tenant and name.
func (l *Ledger) recordID(op *quipu.Op, hash uint64, r *store.Receipt) {
	t := l.writableTenant(op.Tenant)
	generation := l.meta.idGeneration
	if r.Result.Now <= l.meta.idGenerationStart && op.Kind == quipu.KindImportID {
		generation-- // the migrated ID was first used before the current generation
	}
	l.scratch = l.appendIDKey(l.scratch[:0], op, t.id, generation)
	var value [maxIDValueBytes]byte
	v := appendIDValue(value[:0], r, op.Options.ID.Time())
	c := l.current
	id := &op.Options.ID
	pos := c.ids.add(idHash(id, hash), l.scratch, v)
	if id.IsUUIDv7 {
		c.ids.observeUUID(id.Key)
	}
	bytes := int64(kvBytes(l.scratch, v) + idSlotBytes)
	c.bytes += bytes
	if l.undoEnabled {
		l.undoLog = append(l.undoLog, func() {
			c.ids.undoAdd(pos)
			c.bytes -= bytes
		})
	}
}
