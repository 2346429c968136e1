package ledger

import (
	"errors"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/tidwall/btree"

	"github.com/quipudb/quipu"
)

// This file holds the primitives with which operations read and modify names, tenants and items. A
// read tries memory first and then Pebble. A modification is listed in the current change set, for the
// next checkpoint. Within an all-or-nothing group, it also appends its inverse to l.undoLog.
//
// The methods in this file require l.mu.

// btreeDegree is the degree of a change set's B-trees of names and items.
const btreeDegree = 32

// markDirty moves a cache entry into the current change set. It must be called before the entry is
// modified, because it first copies the old value if the running checkpoint needs it.
func (l *Ledger) markDirty(index uint32) *cacheEntry {
	e := l.cache.entry(index)
	if l.undoEnabled {
		before := l.cache.state(e)
		l.undoLog = append(l.undoLog, func() { l.cache.setState(l.cache.entry(index), before) })
	}
	if e.generation == l.generation {
		return e
	}
	if l.frozen != nil && e.generation == l.frozen.generation && e.flags&entryCopied == 0 {
		l.frozen.copyCacheEntry(l.cache, e)
	}
	e.generation = l.generation
	l.current.dirtyIndexes = append(l.current.dirtyIndexes, index)
	l.current.bytes += dirtyNameBytes
	if e.longName != 0 {
		l.current.bytes += int64(e.nameLen)
	}
	return e
}

// setExpiry changes a name's expiry. The caller must have called markDirty.
func (l *Ledger) setExpiry(index uint32, expireAt int64) {
	e := l.cache.entry(index)
	before := l.cache.expireAt(e)
	if before == expireAt {
		return
	}
	if l.undoEnabled {
		l.undoLog = append(l.undoLog, func() { l.moveExpiry(l.cache.entry(index), before) })
	}
	l.moveExpiry(e, expireAt)
}

// moveExpiry updates the expiry in e and in l.cachedExpiries, without recording an undo action.
func (l *Ledger) moveExpiry(e *cacheEntry, to int64) {
	extra := l.cache.extra(e)
	if extra.expireAt != 0 {
		l.cachedExpiries.Delete(l.expiringNameOf(e, extra.expireAt))
	}
	if to != 0 {
		x := l.expiringNameOf(e, to)
		x.name = strings.Clone(x.name)
		l.cachedExpiries.Set(x)
		if extra.expireAt == 0 {
			l.current.bytes += dirtyExpiryBytes + int64(len(x.name))
		}
	}
	extra.expireAt = to
	l.cache.setExtra(e, extra)
}

// expiringNameOf returns e's key in l.cachedExpiries. The name aliases the cache entry, so the caller
// must clone it before storing the key.
func (l *Ledger) expiringNameOf(e *cacheEntry, expireAt int64) expiringName {
	return expiringName{expireAt, l.cache.keyspace(e), l.cache.name(e), l.cache.tenant(e)}
}

// trackNameChange records that a name was created or removed, so that List visits it.
func (l *Ledger) trackNameChange(e *cacheEntry) {
	keyspace := l.cache.keyspace(e)
	names := l.current.names[keyspace]
	if names == nil {
		names = btree.NewMap[string, struct{}](btreeDegree)
		l.current.names[keyspace] = names
		l.current.bytes += treeBytes
	}
	// This needs no undo action, because List checks the cache entry.
	if name := l.cache.name(e); !containsName(names, name) {
		names.Set(strings.Clone(name), struct{}{})
		l.current.bytes += int64(len(name))
	}
}

func containsName(names *btree.Map[string, struct{}], name string) bool {
	_, ok := names.Get(name)
	return ok
}

// findCached returns the cache index of a name.
func (l *Ledger) findCached(t *tenant, hash uint64, name string) (uint32, bool) {
	o, ok := l.cache.owner(t)
	if !ok {
		return 0, false
	}
	return l.cache.find(hash, o, name)
}

// isFullyCached reports whether all of the tenant's names are cached. If so, a cache miss proves that
// a name does not exist. The caller must have checked isDropped.
func (l *Ledger) isFullyCached(t *tenant) bool {
	if t.nameCount == 0 {
		return true
	}
	o, ok := l.cache.owner(t)
	return ok && l.cache.owners[o].names == t.nameCount
}

// cacheName inserts a clean cache entry and returns its index.
func (l *Ledger) cacheName(hash uint64, t *tenant, name string, s nameState) uint32 {
	index := l.cache.insert(hash, t, name, s)
	if s.expireAt != 0 {
		l.cachedExpiries.Set(expiringName{s.expireAt, t.keyspace, strings.Clone(name), t})
	}
	return index
}

// onEvict hands the tracking of an evicted entry's expiry over to Pebble's expiry index.
func (l *Ledger) onEvict(e *cacheEntry) {
	if expireAt := l.cache.expireAt(e); expireAt != 0 {
		l.cachedExpiries.Delete(l.expiringNameOf(e, expireAt))
		l.updateMinStoredExpiry(expireAt)
	}
}

// readName reads a name from Pebble. It returns the zero state if the name does not exist.
func (l *Ledger) readName(keyspace uint64, name string) (nameState, error) {
	l.scratch = appendNameKey(l.scratch[:0], keyspace, name)
	return readNameAt(l.db, l.scratch)
}

func readNameAt(r pebble.Reader, key []byte) (nameState, error) {
	data, closer, err := r.Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return nameState{}, nil
	}
	if err != nil {
		return nameState{}, err
	}
	defer closer.Close()
	return decodeNameValue(data)
}

// cachedTenant returns a tenant, or nil if it is not cached. It checks the previous result first,
// because consecutive operations usually have the same tenant.
func (l *Ledger) cachedTenant(name string) *tenant {
	if t := l.lastTenant; t != nil && t.name == name {
		return t
	}
	t := l.tenants[name]
	if t != nil {
		l.lastTenant = t
	}
	return t
}

// readTenant returns a tenant from the cache or from Pebble, or nil if it does not exist.
func (l *Ledger) readTenant(name string) (*tenant, error) {
	if t := l.cachedTenant(name); t != nil {
		return t, nil
	}
	l.scratch = appendTenantKey(l.scratch[:0], name)
	s, ok, err := readTenantAt(l.db, l.scratch)
	if err != nil || !ok {
		return nil, err
	}
	return l.cacheTenant(name, s), nil
}

func readTenantAt(r pebble.Reader, key []byte) (tenantState, bool, error) {
	data, closer, err := r.Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return tenantState{}, false, nil
	}
	if err != nil {
		return tenantState{}, false, err
	}
	defer closer.Close()
	s, err := decodeTenantValue(data)
	return s, err == nil, err
}

func (l *Ledger) cacheTenant(name string, s tenantState) *tenant {
	name = strings.Clone(name)
	t := &tenant{tenantState: s, name: name, reserved: quipu.IsReserved(name)}
	l.tenants[name] = t
	return t
}

// evict shrinks the name cache toward its limit and evicts tenants that have no cached names. The scan
// length grows with the number of insertions since the last call, so that eviction keeps up with
// bursts of new names.
func (l *Ledger) evict() {
	newNames := max(l.cache.count-l.afterEviction.names, 0)
	newTenants := max(len(l.tenants)-l.afterEviction.tenants, 0)
	defer func() { l.afterEviction.names, l.afterEviction.tenants = l.cache.count, len(l.tenants) }()
	l.cache.evict(l.opts.CacheBytes, evictScanBase+evictScanPerInsert*newNames, l.onEvict)

	// A tenant is busy, and must stay cached, if it has cached names or belongs to a change set.
	busy := len(l.cache.ownerByKeyspace) + l.current.tenants.Len()
	if l.frozen != nil {
		busy += l.frozen.tenants.Len()
	}
	idle := len(l.tenants) - busy              // lower bound on the number of evictable tenants
	if idle <= max(l.maxIdleTenants, busy/8) { // too few idle tenants to be worth a scan
		return
	}
	scanned := 0
	for name, t := range l.tenants { // random order is safe: eviction never affects results
		scanned++
		if scanned > evictScanBase/4+evictScanPerInsert*newTenants || idle <= l.maxIdleTenants {
			return
		}
		_, hasNames := l.cache.ownerByKeyspace[t.keyspace]
		if hasNames || t.dirtyGeneration == l.generation || l.frozen != nil && t.dirtyGeneration == l.frozen.generation {
			continue
		}
		delete(l.tenants, name)
		idle--
		if l.lastTenant == t {
			l.lastTenant = nil
		}
	}
}

// writableTenant returns the tenant for a write. It creates a missing tenant, and assigns a new
// keyspace to a tenant that dropAll has dropped.
func (l *Ledger) writableTenant(name string) *tenant {
	t, err := l.readTenant(name)
	if err != nil {
		panic(diskError{err})
	}
	switch {
	case t == nil:
		// A rollback leaves the new tenant in place, with no names.
		l.meta.lastTenantID++
		t = l.cacheTenant(name, tenantState{id: l.meta.lastTenantID, keyspace: l.newKeyspace(quipu.IsReserved(name))})
		l.markTenantDirty(t)
	case l.isDropped(t):
		l.markTenantDirty(t)
		t.lastRemoval = l.lastRemoval(t)
		t.keyspace, t.nameCount = l.newKeyspace(t.reserved), 0
	}
	return t
}

func (l *Ledger) newKeyspace(reserved bool) uint64 {
	l.meta.lastKeyspace++
	if reserved {
		return l.meta.lastKeyspace | reservedKeyspaceBit
	}
	return l.meta.lastKeyspace
}

// markTenantDirty adds t to the current change set. It must be called before t is modified.
func (l *Ledger) markTenantDirty(t *tenant) {
	if l.undoEnabled {
		before := t.tenantState
		l.undoLog = append(l.undoLog, func() { t.tenantState = before })
	}
	if t.dirtyGeneration != l.generation {
		t.dirtyGeneration = l.generation
		l.current.tenants.Set(t.name, t)
		l.current.bytes += dirtyTenantBytes + int64(len(t.name))
	}
}

// dropKeyspace schedules a range deletion of the keyspace for the next checkpoint.
func (l *Ledger) dropKeyspace(keyspace uint64) {
	if l.undoEnabled {
		n := len(l.current.droppedKeyspaces)
		l.undoLog = append(l.undoLog, func() { l.current.droppedKeyspaces = l.current.droppedKeyspaces[:n] })
	}
	l.current.droppedKeyspaces = append(l.current.droppedKeyspaces, keyspace)
	l.current.bytes += dropBytes
}

// dropSet schedules a range deletion of the set's items for the next checkpoint.
func (l *Ledger) dropSet(k setKey) {
	if l.undoEnabled {
		n := len(l.current.droppedSets)
		l.undoLog = append(l.undoLog, func() { l.current.droppedSets = l.current.droppedSets[:n] })
	}
	l.current.droppedSets = append(l.current.droppedSets, k)
	l.current.bytes += dropBytes
}

// setOf returns the key of e's item set.
func (l *Ledger) setOf(e *cacheEntry) setKey {
	return setKey{l.cache.keyspace(e), l.cache.extra(e).set}
}

// hasItem reports whether the set contains the item. It reads the disk on a cache miss.
func (l *Ledger) hasItem(k setKey, item string) bool {
	has, known := l.cachedItem(k, item)
	if known {
		return has
	}
	has, err := l.readItem(k, item)
	if err != nil {
		panic(diskError{err})
	}
	l.stats.cacheMisses++
	return has
}

// cachedItem looks up an item in memory. If known is false, the caller must read Pebble.
func (l *Ledger) cachedItem(k setKey, item string) (has, known bool) {
	for _, c := range [...]*changeSet{l.current, l.frozen} {
		if c == nil {
			continue
		}
		if set := c.items[k]; set != nil {
			if has, known = set.Get(item); known {
				return has, true
			}
		}
	}
	has, known = l.itemLookups[itemKey{k, item}]
	return has, known
}

func (l *Ledger) readItem(k setKey, item string) (bool, error) {
	l.scratch = appendItemKey(l.scratch[:0], k.keyspace, k.set, item)
	return readItemAt(l.db, l.scratch)
}

func readItemAt(r pebble.Reader, key []byte) (bool, error) {
	_, closer, err := r.Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	return true, closer.Close()
}

// setItem records the addition or removal of an item in the current change set.
func (l *Ledger) setItem(k setKey, item string, has bool) {
	set := l.current.items[k]
	if set == nil {
		set = btree.NewMap[string, bool](btreeDegree)
		l.current.items[k] = set
		l.current.bytes += treeBytes
	}
	item = strings.Clone(item)
	before, replaced := set.Set(item, has)
	bytes := dirtyItemBytes + int64(len(item))
	if !replaced {
		l.current.bytes += bytes
	}
	if l.undoEnabled {
		l.undoLog = append(l.undoLog, func() {
			if replaced {
				set.Set(item, before)
			} else {
				set.Delete(item)
				l.current.bytes -= bytes
			}
		})
	}
}

func (l *Ledger) addItem(op *quipu.Op, v nameView, res *quipu.Result) {
	var e *cacheEntry
	switch {
	case !v.exists:
		e = l.createName(v.tenant, v.index, quipu.KindItems)
	case l.hasItem(setKey{v.tenant.keyspace, v.set}, op.Item):
		return
	default:
		e = l.markDirty(v.index)
	}
	l.setItem(l.setOf(e), op.Item, true)
	e.value++
	e.revision = l.meta.opNumber
	res.Changed, res.Kind, res.Value, res.Revision = true, quipu.KindItems, e.value, e.revision
}

func (l *Ledger) removeItem(op *quipu.Op, v nameView, res *quipu.Result) {
	if !v.exists || !l.hasItem(setKey{v.tenant.keyspace, v.set}, op.Item) {
		return
	}
	e := l.markDirty(v.index)
	l.setItem(l.setOf(e), op.Item, false)
	l.current.removals++
	e.value--
	e.revision = l.meta.opNumber
	res.Changed, res.Value, res.Revision = true, e.value, e.revision
	if e.value == 0 {
		l.removeName(v.tenant, v.index)
		res.Kind, res.ExpireAt = quipu.KindNone, 0
	}
}

// rollBack undoes the changes of an all-or-nothing group, newest first.
func (l *Ledger) rollBack() {
	for _, f := range slices.Backward(l.undoLog) {
		f()
	}
}
