package ledger

import (
	"bytes"
	"context"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// This file serves reads and keeps disk I/O out of Apply, which holds the ledger's lock. Callers first
// ask whether an operation's data is in memory (Resident). If it is not, they fetch it without the lock
// (Load, LoadBatch). Skipping these steps affects only speed.

// Resident reports whether the operations can be applied without reading the disk. A hash collision
// causes a false positive once in billions of names, which only costs Apply a read.
//
// If hashes is not nil, it holds store.Hash(tenant, name) for each operation. If hints is not nil,
// Resident fills it with each name's cache index plus 1, or 0 if the index is unknown.
func (l *Ledger) Resident(ops []quipu.Op, hashes []uint64, hints []uint32) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := range ops {
		if i%prefetchWidth == 0 && hashes != nil {
			for _, hash := range hashes[i:min(i+prefetchWidth, len(ops))] {
				l.prefetchSink ^= l.cache.prefetch(hash)
			}
		}
		index, ok := l.resident(&ops[i], hashOf(ops, hashes, i))
		if !ok {
			return false
		}
		if hints != nil {
			hints[i] = index + 1 // noHint becomes 0
		}
	}
	return true
}

func hashOf(ops []quipu.Op, hashes []uint64, i int) uint64 {
	if hashes != nil {
		return hashes[i]
	}
	return store.Hash(ops[i].Tenant, ops[i].Name)
}

// resident reports whether op can be applied without reading the disk. It also returns the name's
// likely cache index, or noHint.
func (l *Ledger) resident(op *quipu.Op, hash uint64) (index uint32, ok bool) {
	t := l.cachedTenant(op.Tenant)
	if t == nil {
		return noHint, false
	}
	if op.Options != nil && !op.Options.ID.IsZero() && !l.isIDResident(op, hash) {
		return noHint, false
	}
	if op.Kind == quipu.KindDropTenant || op.Kind == quipu.KindDropAll || l.isDropped(t) {
		return noHint, true
	}
	if op.Item == "" {
		if index, ok = l.cache.candidate(hash); ok {
			return index, true
		}
		return noHint, l.isFullyCached(t)
	}
	if index, ok = l.findCached(t, hash, op.Name); !ok {
		return noHint, l.isFullyCached(t)
	}
	e := l.cache.entry(index)
	e.flags |= entryReferenced
	if e.kind == quipu.KindItems {
		_, ok = l.cachedItem(l.setOf(e), op.Item)
	}
	return index, ok
}

// maxCachedLookups limits the size of Ledger.idLookups and of Ledger.itemLookups.
const maxCachedLookups = 1 << 16

// Load caches the data that the operations need. It does not hold the lock while reading the disk.
func (l *Ledger) Load(ctx context.Context, ops []quipu.Op) error {
	for i := range ops {
		if err := ctx.Err(); err != nil {
			return err
		}
		op := &ops[i]
		if op.Kind == quipu.KindDropAll && op.ID().IsZero() {
			continue
		}
		if err := l.load(op, store.Hash(op.Tenant, op.Name)); err != nil {
			return err
		}
	}
	return nil
}

// load caches one operation's tenant, name, item and request ID.
func (l *Ledger) load(op *quipu.Op, hash uint64) error {
	if err := l.loadTenant(op.Tenant); err != nil {
		return err
	}
	if op.Kind == quipu.KindImportID {
		return l.loadID(op, hash) // the operation does not access the name
	}
	if err := l.loadName(op, hash); err != nil {
		return err
	}
	if op.Item != "" {
		if err := l.loadItem(op, hash); err != nil {
			return err
		}
	}
	if !op.ID().IsZero() {
		return l.loadID(op, hash)
	}
	return nil
}

// loadUnlocked reads from Pebble without holding the lock and caches the result. It calls:
//
//  1. missingKeys, with the lock held, to get the keys to read. If there are none, it returns.
//  2. read, without the lock.
//  3. install, with the lock held, to cache the result.
//
// Two events during step 2 invalidate the result and cause a retry. Apply may change the keys, because
// a dropped tenant gets a new keyspace and a recreated item set gets a new ID. Or a checkpoint may
// overwrite the values.
func loadUnlocked[T any](
	l *Ledger, missingKeys func() [][]byte, read func(r pebble.Reader, keys [][]byte) (T, error), install func(T),
) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	keys := missingKeys()
	for {
		if err := l.checkUsable(); err != nil || len(keys) == 0 {
			return err
		}
		db := l.acquireDB()
		checkpointsBefore := l.installedCheckpoints
		l.mu.Unlock()
		v, err := read(db, keys)
		l.releaseDB()
		l.mu.Lock()
		if err != nil {
			return err
		}
		currentKeys := missingKeys()
		if checkpointsBefore == l.installedCheckpoints && slices.EqualFunc(keys, currentKeys, bytes.Equal) {
			install(v)
			return nil
		}
		keys = currentKeys
	}
}

func (l *Ledger) loadTenant(name string) error {
	type found struct {
		state tenantState
		ok    bool
	}
	return loadUnlocked(l, func() [][]byte {
		if _, ok := l.tenants[name]; ok {
			return nil
		}
		return [][]byte{appendTenantKey(nil, name)}
	}, func(r pebble.Reader, keys [][]byte) (found, error) {
		s, ok, err := readTenantAt(r, keys[0])
		return found{s, ok}, err
	}, func(f found) {
		if f.ok {
			l.cacheTenant(name, f.state)
		}
	})
}

func (l *Ledger) loadName(op *quipu.Op, hash uint64) error {
	var t *tenant // set by the first callback
	return loadUnlocked(l, func() [][]byte {
		var ok bool
		if t, ok = l.tenants[op.Tenant]; !ok || l.isDropped(t) {
			return nil
		}
		if _, ok := l.findCached(t, hash, op.Name); ok || l.isFullyCached(t) {
			return nil
		}
		return [][]byte{appendNameKey(nil, t.keyspace, op.Name)}
	}, func(r pebble.Reader, keys [][]byte) (nameState, error) {
		return readNameAt(r, keys[0])
	}, func(s nameState) {
		l.cacheName(hash, t, op.Name, s)
		l.evict()
		l.updateNextExpiry()
	})
}

func (l *Ledger) loadItem(op *quipu.Op, hash uint64) error {
	var set setKey // set by the first callback
	return loadUnlocked(l, func() [][]byte {
		t, ok := l.tenants[op.Tenant]
		if !ok || l.isDropped(t) {
			return nil
		}
		index, ok := l.findCached(t, hash, op.Name)
		if !ok {
			return nil
		}
		e := l.cache.entry(index)
		if e.kind != quipu.KindItems {
			return nil
		}
		set = l.setOf(e)
		if _, known := l.cachedItem(set, op.Item); known {
			return nil
		}
		return [][]byte{appendItemKey(nil, set.keyspace, set.set, op.Item)}
	}, func(r pebble.Reader, keys [][]byte) (bool, error) {
		return readItemAt(r, keys[0])
	}, func(has bool) {
		if len(l.itemLookups) >= maxCachedLookups {
			clear(l.itemLookups)
		}
		l.itemLookups[itemKey{set, strings.Clone(op.Item)}] = has
	})
}

func (l *Ledger) loadID(op *quipu.Op, hash uint64) error {
	var keys [][]byte // set by the first callback
	return loadUnlocked(l, func() [][]byte {
		t, ok := l.tenants[op.Tenant]
		if !ok {
			return nil
		}
		if _, known := l.lookupIDInMemory(op, hash); known {
			return nil
		}
		keys = l.idKeys(op, t.id)
		return keys
	}, func(r pebble.Reader, keys [][]byte) ([]*store.Receipt, error) {
		out := make([]*store.Receipt, len(keys))
		for i, key := range keys {
			var err error
			if out[i], err = readIDAt(r, key, op.Options.ID.Time()); err != nil {
				return nil, err
			}
		}
		return out, nil
	}, func(found []*store.Receipt) {
		if len(l.idLookups) >= maxCachedLookups {
			clear(l.idLookups)
		}
		for i, key := range keys {
			l.idLookups[string(key)] = found[i]
		}
	})
}

// TryRead executes read-only operations at a single point in time. It returns false if that would
// require a disk read. now is the timestamp that the leader would assign, and determines
// Result.Now for computing TTLs. Whether a name has expired depends only on log time.
func (l *Ledger) TryRead(now int64, ops []quipu.Op, results []quipu.Result) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := range ops {
		if _, ok := l.resident(&ops[i], store.Hash(ops[i].Tenant, ops[i].Name)); !ok {
			return false
		}
	}
	return l.readAll(now, ops, results) == nil
}

// Read is like TryRead, but reads the disk if necessary.
func (l *Ledger) Read(ctx context.Context, now int64, ops []quipu.Op, results []quipu.Result) error {
	if l.TryRead(now, ops, results) {
		return nil
	}
	if err := l.Load(ctx, ops); err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.readAll(now, ops, results)
}

// readAll executes read-only operations without a log entry. l.mu must be held.
func (l *Ledger) readAll(now int64, ops []quipu.Op, results []quipu.Result) (err error) {
	defer func() {
		if p := recover(); p != nil {
			d, ok := p.(diskError)
			if !ok {
				panic(p)
			}
			err = d.err
		}
	}()
	if err := l.checkUsable(); err != nil {
		return err
	}
	now = max(now-l.meta.rewind, l.meta.time)
	names := l.cache.count
	for i := range ops {
		results[i] = l.applyOp(&ops[i], store.Hash(ops[i].Tenant, ops[i].Name))
		results[i].Now = now
	}
	if l.cache.count > names {
		l.evict() // reads also add cache entries, even for absent names
	}
	return nil
}

// LoadBatch caches the data that b needs and sets its records' hints. It is only an optimization.
func (l *Ledger) LoadBatch(b *store.Batch) error {
	prefetchEnd := 0
	for i := 0; ; i++ {
		// Under the lock, advance i to the next record that is not resident. Then load that record.
		l.mu.Lock()
		for i < len(b.Records) {
			if i == prefetchEnd {
				prefetchEnd = min(i+prefetchWidth, len(b.Records))
				for j := range b.Records[i:prefetchEnd] {
					l.prefetchSink ^= l.cache.prefetch(b.Records[i+j].Hash)
				}
			}
			index, ok := l.resident(&b.Records[i].Op, b.Records[i].Hash)
			if !ok {
				break
			}
			b.Records[i].Hint = index + 1 // noHint becomes 0
			i++
		}
		l.mu.Unlock()
		if i == len(b.Records) {
			return nil
		}
		if err := l.load(&b.Records[i].Op, b.Records[i].Hash); err != nil {
			return err
		}
	}
}
