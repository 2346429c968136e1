package ledger

import (
	"fmt"
	"math"
	"math/bits"

	"github.com/cespare/xxhash/v2"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// This file applies log entries. Each layer calls the next:
//
//   - Apply advances log time and dispatches on the type of the log entry.
//   - applyBatch uses the sequence number to skip duplicate and out-of-order batches.
//   - applyRecords loops over the batch. Groups and adds without options have their own paths.
//   - applyOnce uses the request ID to skip a retried operation.
//   - applyOp executes one operation on the name cache.
//
// A parameter named hash is the store.Hash of the tenant and name. A hint is a guess at a name's cache
// index, which saves a hash table lookup if it is right.

// diskError is the panic value that aborts an operation after a failed read. Apply and readAll recover
// it and return the error.
type diskError struct{ err error }

// Apply applies the next log entry. For a batch whose status is store.Applied or store.Duplicate, it
// fills e.Batch.Results in record order. The results of a duplicate are empty if they are no longer
// cached.
//
// The process should exit after an error. If a disk read failed, the entry may be partly applied in
// memory. The ledger then fails all further operations, so the partial state reaches neither the disk
// nor a reader.
func (l *Ledger) Apply(e *Entry) (status store.ApplyStatus, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.checkUsable(); err != nil {
		return 0, err
	}
	if e.Index != l.meta.index+1 {
		return 0, fmt.Errorf("entry %d is out of order: applied index is %d", e.Index, l.meta.index)
	}
	defer func() {
		if p := recover(); p != nil {
			d, ok := p.(diskError)
			if !ok {
				// A caller such as net/http may recover the panic, so disable the ledger first.
				l.applyErr = fmt.Errorf("panic while applying entry %d: %v", e.Index, p)
				panic(p)
			}
			err = fmt.Errorf("read the state for entry %d: %w", e.Index, d.err)
			l.applyErr = err
		}
	}()

	// Reject an unsupported version before changing any state.
	if e.Type == EntryVersion && e.Version > MaxVersion {
		return 0, fmt.Errorf("entry %d: %w", e.Index, errVersion)
	}
	l.meta.index, l.meta.term = e.Index, e.Term
	if e.Type == EntrySettings {
		l.meta.settings = e.Settings
	}
	l.advanceTime(e.Timestamp)
	status = store.Applied
	switch e.Type {
	case EntryBegin:
		status = l.beginIncarnation(e)
	case EntryMembers:
		if l.meta.allows(&e.Change) {
			l.meta.applyChange(&e.Change, e.ConfState)
		}
	case EntryNewCluster:
		l.resetCluster()
	case EntryVersion:
		l.meta.version = max(l.meta.version, e.Version)
	case EntryRewind:
		l.rewindTime(e.Rewind)
	case EntryBatch:
		status = l.applyBatch(e)
	}
	l.checksums.record(l.meta.index, l.meta.checksum)
	l.evict()
	l.updateBackpressure()
	l.updateNextExpiry()
	return status, nil
}

// One eviction pass scans at most evictScanBase cache entries, plus evictScanPerInsert for each name
// cached since the previous pass.
const (
	evictScanBase      = 1 << 14
	evictScanPerInsert = 4
)

// advanceTime advances log time, the request ID horizon and the generation of opaque keys.
func (l *Ledger) advanceTime(timestamp int64) {
	m := &l.meta
	before := m.time
	m.time = max(m.time, timestamp-m.rewind)
	m.horizon = max(m.horizon, m.time-m.settings.RetentionMs)
	if !m.hasIDGeneration {
		m.hasIDGeneration = true
		m.idGenerationStart = m.time
		m.idGeneration = 2 // lookups also check the previous generation
	}
	if age := m.time - m.idGenerationStart; age >= m.settings.RetentionMs {
		m.idGeneration++
		// Expire both generations only if the log was idle for a full retention period. If the
		// retention was just shortened, an old generation can still contain recent IDs.
		if age >= 2*m.settings.RetentionMs && m.time-before >= m.settings.RetentionMs {
			m.idGeneration++
		}
		m.idGenerationStart = m.time
	}
}

// beginIncarnation starts an incarnation and ends the node's previous one. It also deletes
// incarnations that ended before the horizon. It tolerates duplicate entries.
func (l *Ledger) beginIncarnation(e *Entry) store.ApplyStatus {
	if inc := l.meta.incarnations[e.Incarnation]; inc != nil {
		if inc.ended {
			return store.Fenced
		}
		return store.Duplicate
	}
	if e.Member.ID != 0 && !l.meta.register(e) {
		return store.Fenced
	}
	for id, inc := range l.meta.incarnations {
		switch {
		case inc.node == e.Node && !inc.ended:
			l.endIncarnation(inc)
		case inc.ended && inc.endedAt <= l.meta.horizon:
			delete(l.meta.incarnations, id)
		}
	}
	l.meta.incarnations[e.Incarnation] = &incarnation{id: e.Incarnation, node: e.Node, index: e.Index}
	return store.Applied
}

// resetCluster ends all incarnations and clears the membership. It keeps names and request IDs.
func (l *Ledger) resetCluster() {
	for _, inc := range l.meta.incarnations {
		l.endIncarnation(inc)
	}
	l.meta.membership = membership{}
}

// endIncarnation marks inc as ended and discards its cached results.
func (l *Ledger) endIncarnation(inc *incarnation) {
	inc.ended, inc.endedAt = true, l.meta.time
	inc.resultCache = [store.MaxCachedResults]cachedResults{}
	l.current.endedIncarnations = append(l.current.endedIncarnations, inc.id)
}

// applyBatch applies a batch if it has the next sequence number of a running incarnation.
func (l *Ledger) applyBatch(e *Entry) store.ApplyStatus {
	inc := l.meta.incarnations[e.Incarnation]
	b := e.Batch
	switch {
	case inc == nil:
		return store.Fenced
	case e.Sequence <= inc.lastSequence: // already applied, even if the incarnation has since ended
		b.Results = b.Results[:0]
		if cached := &inc.resultCache[e.Sequence%store.MaxCachedResults]; cached.sequence == e.Sequence {
			b.Results = append(b.Results, cached.results...)
		}
		return store.Duplicate
	case inc.ended:
		return store.Fenced
	case e.Sequence > inc.lastSequence+1:
		return store.Gap
	}
	l.applyRecords(b)
	inc.lastSequence = e.Sequence
	inc.cacheResults(e.Sequence, b.Results, l.generation)
	return store.Applied
}

// prefetchWidth is the number of lookups that are prefetched together.
const prefetchWidth = 32

// noHint is the hint for a name whose cache index is unknown.
const noHint = ^uint32(0)

// applyRecords applies the batch's records in order and fills b.Results.
func (l *Ledger) applyRecords(b *store.Batch) {
	l.maxNames = b.MaxNames
	defer func() { l.maxNames = nil }()
	n := len(b.Records)
	if cap(b.Results) < n {
		b.Results = make([]store.RecordResult, n)
	}
	b.Results = b.Results[:n]
	groups := b.Groups
	first, end := 0, 0 // range of prefetched records
	for i := 0; i < n; {
		if i >= end {
			first, end = i, min(i+prefetchWidth, n)
			l.prefetch(b.Records[first:end])
		}
		l.hint = l.hints[i-first]
		if len(groups) > 0 && groups[0].First == i {
			g := &groups[0]
			groups = groups[1:]
			l.applyGroup(g, b.Records[i:i+g.Count], b.Results[i:i+g.Count])
			for j := i; j < i+g.Count; j++ {
				l.updateChecksum(&b.Records[j], &b.Results[j])
			}
			i += g.Count
			continue
		}
		b.Results[i] = store.RecordResult{}
		r := &b.Records[i]
		switch {
		case l.tryFastAdd(r, &b.Results[i]):
			// The fast path applied the record.
		case r.Ops > 1:
			l.applyCoalesced(r, &b.Results[i])
		default:
			l.meta.opNumber++
			if r.Op.Options == nil {
				b.Results[i].Result = l.applyOp(&r.Op, r.Hash)
			} else {
				b.Results[i].Result = l.applyOnce(&r.Op, r.Hash)
			}
		}
		l.updateChecksum(r, &b.Results[i])
		i++
	}
}

// prefetch loads the memory that the records' lookups need into the CPU cache. It reads all hash table
// slots first and all cache entries second, so that the CPU cache misses overlap. It stores each
// name's likely cache index in l.hints.
func (l *Ledger) prefetch(records []store.Record) {
	for i := range records {
		l.hints[i] = noHint
		if h := records[i].Hint; h != 0 && l.cache.entries.has(h-1) {
			l.hints[i] = h - 1 // from Resident or LoadBatch; may be out of date
		} else if index, ok := l.cache.candidate(records[i].Hash); ok {
			l.hints[i] = index
		}
	}
	sink := uint64(0)
	for i, index := range l.hints[:len(records)] {
		if index != noHint {
			sink ^= l.cache.entry(index).hash
		}
		if o := records[i].Op.Options; o != nil && !o.ID.IsZero() {
			sink ^= l.current.ids.prefetch(idHash(&o.ID, records[i].Hash))
		}
	}
	l.prefetchSink = sink
}

// updateChecksum mixes a record's operation number, name, result code and value into the running
// checksum. From version 2 on, it also covers the tenant name, revision and expiry.
func (l *Ledger) updateChecksum(r *store.Record, res *store.RecordResult) {
	const multiplier = 0x9e3779b97f4a7c15 // 2^64 divided by the golden ratio
	h := xxhash.Sum64String(r.Op.Name)
	if l.meta.version >= 2 {
		if r.Op.Tenant != quipu.DefaultTenant {
			h ^= bits.RotateLeft64(xxhash.Sum64String(r.Op.Tenant), 17)
		}
		h += res.Revision*multiplier + uint64(res.ExpireAt)
	}
	h ^= uint64(len(r.Op.Tenant)) + uint64(res.Code)<<32 + uint64(res.Overflows.Count())<<40
	h = bits.RotateLeft64(h*multiplier, 31) ^ uint64(res.Value)
	l.meta.checksum = bits.RotateLeft64((l.meta.checksum^h)*multiplier, 29) + l.meta.opNumber
}

// applyOnce applies an operation and records its request ID, if it has one. A retry returns the
// original result instead.
func (l *Ledger) applyOnce(op *quipu.Op, hash uint64) quipu.Result {
	id := op.ID()
	if id.IsZero() {
		return l.applyOp(op, hash)
	}
	if l.isIDExpired(op) {
		return l.reject(op, hash, quipu.CodeIDExpired)
	}
	if stored := l.lookupID(op, hash); stored != nil {
		if !l.isSameOp(op, stored) {
			return l.reject(op, hash, quipu.CodeIDReused)
		}
		res := stored.Result
		res.Replayed = true
		return res
	}
	if id.IsUUIDv7 && id.Time() > l.meta.time+l.meta.settings.MaxClockSkewMs {
		return l.reject(op, hash, quipu.CodeIDAhead)
	}
	res := l.applyOp(op, hash)
	if res.Code == quipu.CodeOK {
		receipt := store.NewReceipt(op, res)
		l.recordID(op, hash, &receipt)
	}
	return res
}

// nameView is the state of a name as an operation sees it. An expired name does not exist.
type nameView struct {
	tenant *tenant     // nil if the tenant is missing or was dropped by dropAll
	index  uint32      // cache index of entry
	entry  *cacheEntry // nil only if tenant is nil
	nameState
	exists bool
}

// lookup returns the state of a name. It reads the disk on a cache miss.
func (l *Ledger) lookup(tenantName, name string, hash uint64) nameView {
	t, err := l.readTenant(tenantName)
	if err != nil {
		panic(diskError{err})
	}
	if t == nil || l.isDropped(t) {
		return nameView{}
	}
	ownerIndex, ok := l.cache.owner(t)
	index := l.hint
	if !ok || index == noHint || !l.cache.matches(index, hash, ownerIndex, name) {
		index, ok = l.cache.find(hash, ownerIndex, name)
	}
	if !ok {
		var s nameState
		if !l.isFullyCached(t) {
			if s, err = l.readName(t.keyspace, name); err != nil {
				panic(diskError{err})
			}
			l.stats.cacheMisses++
		}
		index = l.cacheName(hash, t, name, s)
	}
	return l.viewOf(t, index)
}

func (l *Ledger) viewOf(t *tenant, index uint32) nameView {
	e := l.cache.entry(index)
	e.flags |= entryReferenced
	v := nameView{tenant: t, index: index, entry: e}
	if e.kind != quipu.KindNone && !l.isExpired(l.cache.expireAt(e)) {
		v.nameState, v.exists = l.cache.state(e), true
	}
	return v
}

func (l *Ledger) isExpired(expireAt int64) bool { return expireAt != 0 && expireAt <= l.meta.time }

// isDropped reports whether dropAll has dropped the tenant's keyspace, and the tenant has not been
// written to since. Such a tenant has no names, whatever its nameCount says.
func (l *Ledger) isDropped(t *tenant) bool {
	return !t.reserved && t.keyspace < l.meta.firstLiveKeyspace
}

// lastRemoval returns the number of the last operation that removed one of the tenant's names.
func (l *Ledger) lastRemoval(t *tenant) uint64 {
	if l.isDropped(t) {
		return max(t.lastRemoval, l.meta.lastDropAll)
	}
	return t.lastRemoval
}

// prepareWrite creates the name's tenant and cache entry if needed, and removes an expired value.
func (l *Ledger) prepareWrite(op *quipu.Op, hash uint64, v nameView) nameView {
	t := l.writableTenant(op.Tenant)
	if v.entry == nil {
		v = l.lookup(op.Tenant, op.Name, hash)
	}
	if v.entry.kind != quipu.KindNone && !v.exists {
		l.removeName(t, v.index)
	}
	v.tenant = t
	return v
}

// removeName deletes a name. Its cache entry remains and records the absence.
func (l *Ledger) removeName(t *tenant, index uint32) {
	e := l.markDirty(index)
	if e.kind == quipu.KindItems {
		l.dropSet(l.setOf(e))
		l.current.removals += e.value
	}
	l.current.removals++
	l.setExpiry(index, 0)
	l.cache.setState(e, nameState{})
	l.markTenantDirty(t)
	t.nameCount--
	t.lastRemoval = l.meta.opNumber
	if !t.reserved {
		l.addUserNames(-1)
	}
	l.trackNameChange(e)
}

// createName turns the cache entry of an absent name into an empty counter or item set.
func (l *Ledger) createName(t *tenant, index uint32, kind quipu.NameKind) *cacheEntry {
	e := l.markDirty(index)
	s := nameState{kind: kind}
	if kind == quipu.KindItems {
		l.meta.lastSetID++
		s.set = l.meta.lastSetID
	}
	l.cache.setState(e, s)
	l.markTenantDirty(t)
	t.nameCount++
	if !t.reserved {
		l.addUserNames(1)
	}
	l.trackNameChange(e)
	return e
}

func (l *Ledger) addUserNames(n int64) {
	l.meta.userNames += n
	if l.undoEnabled {
		l.undoLog = append(l.undoLog, func() { l.meta.userNames -= n })
	}
}

// currentResult returns a result that describes the name's current state.
func (l *Ledger) currentResult(v *nameView) quipu.Result {
	res := quipu.Result{Now: l.meta.time, Revision: l.meta.opNumber}
	if v.exists {
		res.Existed = true
		res.Kind = v.kind
		res.Value, res.Old = v.value, v.value
		res.Revision = v.revision
		res.ExpireAt = v.expireAt
	}
	return res
}

// reject returns a result with the given code and the current state of the operation's name.
func (l *Ledger) reject(op *quipu.Op, hash uint64, code quipu.Code) quipu.Result {
	v := l.lookup(op.Tenant, op.Name, hash)
	res := l.currentResult(&v)
	res.Code = code
	return res
}

func (l *Ledger) meetsPrecondition(v *nameView, tenantName string, p quipu.Precondition) bool {
	switch p.Kind {
	case quipu.IfRevision:
		return v.exists && v.revision == p.Revision
	case quipu.IfExists:
		return v.exists
	case quipu.IfAbsent:
		if v.exists {
			return false
		}
		if p.Revision == 0 {
			return true
		}
		t, err := l.readTenant(tenantName)
		if err != nil {
			panic(diskError{err})
		}
		return t == nil || l.lastRemoval(t) <= p.Revision
	default:
		return true
	}
}

// requiredKind returns the kind that an existing name must have for op, or KindNone for any kind.
func requiredKind(op *quipu.Op) quipu.NameKind {
	switch op.Kind {
	case quipu.KindGet, quipu.KindAdd, quipu.KindReset:
		return quipu.KindCounter
	case quipu.KindCount, quipu.KindHasItem, quipu.KindAddItem, quipu.KindRemoveItem:
		return quipu.KindItems
	case quipu.KindSet:
		if op.Options == nil || !op.Options.Replace {
			return quipu.KindCounter
		}
	}
	return quipu.KindNone
}

var noOptions quipu.Options

// applyOp applies op as operation l.meta.opNumber. It ignores the request ID.
func (l *Ledger) applyOp(op *quipu.Op, hash uint64) quipu.Result {
	opts := op.Options
	if opts == nil {
		opts = &noOptions
	}
	switch op.Kind {
	case quipu.KindDropTenant:
		return l.dropTenant(op.Tenant)
	case quipu.KindDropAll:
		return l.dropAll()
	case quipu.KindImportID:
		return quipu.Result{Now: l.meta.time, Revision: l.meta.opNumber} // applyOnce records the ID
	}
	view := l.lookup(op.Tenant, op.Name, hash)
	res := l.currentResult(&view)
	if opts.If.Kind != quipu.IfAlways && !l.meetsPrecondition(&view, op.Tenant, opts.If) {
		res.Code = quipu.CodePrecondition
		return res
	}
	if view.exists {
		if k := requiredKind(op); k != quipu.KindNone && view.kind != k || opts.RequireKind != quipu.KindNone && view.kind != opts.RequireKind {
			res.Code = quipu.CodeWrongKind
			return res
		}
	}
	if (op.Kind == quipu.KindAdd || op.Kind == quipu.KindSet || op.Kind == quipu.KindAddItem) && l.exceedsMaxNames(op.Tenant, &view) {
		res.Code = quipu.CodeTooManyNames
		return res
	}
	switch op.Kind {
	case quipu.KindGet, quipu.KindStat, quipu.KindCount:
		// res already holds the result.
	case quipu.KindHasItem:
		res.Changed = view.exists && l.hasItem(setKey{view.tenant.keyspace, view.set}, op.Item)
	case quipu.KindAdd:
		value, code := addWithinBounds(view.value, op.Value, opts)
		if code != quipu.CodeOK {
			res.Code = code
			return res
		}
		res.Delta = store.ClampedDelta(view.value, value)
		l.writeCounter(op, hash, view, opts, &res, value)
	case quipu.KindSet:
		if view.exists && view.kind == quipu.KindItems {
			l.removeName(view.tenant, view.index)
			view.exists, view.nameState = false, nameState{}
			res.Old = 0
		}
		l.writeCounter(op, hash, view, opts, &res, op.Value)
	case quipu.KindReset:
		if view.exists {
			l.writeCounter(op, hash, view, opts, &res, 0)
		} else {
			l.prepareWrite(op, hash, view) // only removes an expired value and creates the tenant
		}
	case quipu.KindDelete:
		view = l.prepareWrite(op, hash, view)
		if view.exists {
			l.removeName(view.tenant, view.index)
			res.Value, res.Kind, res.ExpireAt, res.Revision = 0, quipu.KindNone, 0, l.meta.opNumber
		}
	case quipu.KindAddItem:
		l.addItem(op, l.prepareWrite(op, hash, view), &res)
	case quipu.KindRemoveItem:
		l.removeItem(op, l.prepareWrite(op, hash, view), &res)
	case quipu.KindExpire:
		view = l.prepareWrite(op, hash, view)
		if view.exists {
			l.applyExpire(view, opts, &res)
		}
	case quipu.KindSweep:
		if view.entry != nil && view.entry.kind != quipu.KindNone && !view.exists { // stored but expired
			l.removeName(view.tenant, view.index)
			res.Changed = true
		}
	default:
		res.Code = quipu.CodeInvalid
	}
	return res
}

// writeCounter sets a counter's value and expiry, creating the counter if needed.
func (l *Ledger) writeCounter(op *quipu.Op, hash uint64, v nameView, o *quipu.Options, res *quipu.Result, value int64) {
	v = l.prepareWrite(op, hash, v)
	var e *cacheEntry
	if v.exists {
		e = l.markDirty(v.index)
	} else {
		e = l.createName(v.tenant, v.index, quipu.KindCounter)
	}
	e.value, e.revision = value, l.meta.opNumber
	if o.Expiry.Mode != quipu.ExpiryKeep {
		if expireAt, update := l.newExpiry(o.Expiry, l.cache.expireAt(e)); update {
			l.setExpiry(v.index, expireAt)
		}
	}
	res.Kind = quipu.KindCounter
	res.Value = value
	res.Revision = l.meta.opNumber
	res.ExpireAt = l.cache.expireAt(e)
	if l.isExpired(res.ExpireAt) {
		l.removeName(v.tenant, v.index)
		res.Kind, res.ExpireAt = quipu.KindNone, 0
	}
}

func (l *Ledger) applyExpire(v nameView, o *quipu.Options, res *quipu.Result) {
	expireAt, update := l.newExpiry(o.Expiry, v.expireAt)
	if !update || o.Expiry.Mode == quipu.ExpiryRemove && v.expireAt == 0 {
		return
	}
	e := l.markDirty(v.index)
	l.setExpiry(v.index, expireAt)
	e.revision = l.meta.opNumber
	res.Changed, res.Revision, res.ExpireAt = true, l.meta.opNumber, expireAt
	if l.isExpired(expireAt) {
		l.removeName(v.tenant, v.index)
		res.Kind, res.ExpireAt = quipu.KindNone, 0
	}
}

// newExpiry evaluates x against the current expiry. If update is true, the expiry must be changed to
// expireAt, where 0 means none.
func (l *Ledger) newExpiry(x quipu.Expiry, current int64) (expireAt int64, update bool) {
	switch x.Mode {
	case quipu.ExpiryKeep:
		return 0, false
	case quipu.ExpiryRemove:
		return 0, true
	}
	expireAt = x.Ms
	if !x.Absolute {
		expireAt = l.meta.time + x.Ms
		if x.Ms > 0 && expireAt < l.meta.time { // overflow
			expireAt = math.MaxInt64
		}
	}
	if x.RequireExistingExpiry && current == 0 {
		return 0, false
	}
	switch x.Cond {
	case quipu.ExpiryIfNone:
		update = current == 0
	case quipu.ExpiryIfSome:
		update = current != 0
	case quipu.ExpiryIfLater:
		update = current != 0 && expireAt > current
	case quipu.ExpiryIfSooner:
		update = current == 0 || expireAt < current
	default:
		update = true
	}
	return max(expireAt, 1), update // 0 would mean no expiry
}

// addWithinBounds returns value+delta, subject to the bounds in o and the range of int64.
func addWithinBounds(value, delta int64, o *quipu.Options) (int64, quipu.Code) {
	sum := value + delta
	over := delta > 0 && sum < value
	under := delta < 0 && sum > value
	switch {
	case over || !under && o.HasUpper && sum > o.Upper:
		return saturateOrReject(o.Upper, math.MaxInt64, o.HasUpper, o.Saturate)
	case under || o.HasLower && sum < o.Lower:
		return saturateOrReject(o.Lower, math.MinInt64, o.HasLower, o.Saturate)
	default:
		return sum, quipu.CodeOK
	}
}

// saturateOrReject handles a sum that exceeds the caller's bound or, without one, int64Limit.
func saturateOrReject(bound, int64Limit int64, hasBound, saturate bool) (int64, quipu.Code) {
	switch {
	case saturate && hasBound:
		return bound, quipu.CodeOK
	case saturate:
		return int64Limit, quipu.CodeOK
	case hasBound:
		return 0, quipu.CodeOutOfBounds
	default:
		return 0, quipu.CodeOverflow
	}
}

// tryFastAdd is the fast path for the most common record: adds with a single delta and no options. It
// requires that prefetch found the counter, the counter has no expiry, and no add overflows. Otherwise
// it changes nothing and returns false. Its result equals that of the general path.
func (l *Ledger) tryFastAdd(r *store.Record, out *store.RecordResult) bool {
	if r.Op.Kind != quipu.KindAdd || r.Op.Options != nil || len(r.ExtraRuns) > 0 || l.hint == noHint {
		return false
	}
	t := l.cachedTenant(r.Op.Tenant)
	if t == nil || l.isDropped(t) {
		return false
	}
	ownerIndex, ok := l.cache.owner(t)
	if !ok || !l.cache.matches(l.hint, r.Hash, ownerIndex, r.Op.Name) {
		return false
	}
	e := l.cache.entry(l.hint)
	if e.kind != quipu.KindCounter || e.extra != 0 || addsBeforeOverflow(e.value, r.Op.Value, r.Times) != r.Times {
		return false
	}
	first := l.meta.opNumber + 1
	l.meta.opNumber += uint64(r.Times)
	e = l.markDirty(l.hint)
	e.flags |= entryReferenced
	old := e.value
	e.value += r.Op.Value * int64(r.Times)
	e.revision = l.meta.opNumber
	out.Result = quipu.Result{Existed: true, Kind: quipu.KindCounter, Value: e.value, Old: old, Revision: first, Now: l.meta.time}
	if r.Times == 1 {
		out.Delta = r.Op.Value // coalesced adds share no single Delta
	}
	return true
}

// applyCoalesced applies a record of coalesced adds, one run of equal deltas at a time.
func (l *Ledger) applyCoalesced(r *store.Record, out *store.RecordResult) {
	first := l.meta.opNumber + 1
	l.meta.opNumber = first // side effects are attributed to the first add
	v := l.lookup(r.Op.Tenant, r.Op.Name, r.Hash)
	out.Result = l.currentResult(&v)
	defer func() { l.meta.opNumber = first + uint64(r.Ops) - 1 }()
	if v.exists && v.kind != quipu.KindCounter {
		out.Code = quipu.CodeWrongKind
		return
	}
	if l.exceedsMaxNames(r.Op.Tenant, &v) {
		out.Code = quipu.CodeTooManyNames
		return
	}
	oldRevision := v.revision
	value := v.value
	position := uint32(0)   // number of adds processed
	appliedEnd := uint32(0) // position after the last add that did not overflow
	applyRun := func(delta int64, times uint32) {
		accepted := addsBeforeOverflow(value, delta, times)
		value += delta * int64(accepted)
		if accepted > 0 {
			appliedEnd = position + accepted
		}
		if accepted < times {
			if out.Overflows == nil {
				out.Overflows = &store.Overflows{PrevRevision: oldRevision}
			}
			out.Overflows.Add(position+accepted, times-accepted, delta)
		}
		position += times
	}
	applyRun(r.Op.Value, r.Times)
	for _, run := range r.ExtraRuns {
		applyRun(run.Delta, run.Times)
	}
	out.Revision = first
	if appliedEnd == 0 { // every add overflowed
		return
	}
	v = l.prepareWrite(&r.Op, r.Hash, v)
	var e *cacheEntry
	if v.exists {
		e = l.markDirty(v.index)
	} else {
		e = l.createName(v.tenant, v.index, quipu.KindCounter)
	}
	e.value, e.revision = value, first+uint64(appliedEnd)-1
	out.Kind, out.Value, out.ExpireAt = quipu.KindCounter, value, l.cache.expireAt(e)
}

// addsBeforeOverflow returns how often delta can be added to value without overflow, up to times. Once
// one add of a run overflows, the remaining adds do too.
func addsBeforeOverflow(value, delta int64, times uint32) uint32 {
	// Divide the distance to the int64 limit, which always fits in a uint64, by the size of delta.
	var maxAdds uint64
	switch {
	case delta > 0:
		maxAdds = (uint64(math.MaxInt64) - uint64(value)) / uint64(delta)
	case delta < 0:
		maxAdds = (uint64(value) - uint64(1)<<63) / (-uint64(delta))
	default:
		return times
	}
	return uint32(min(maxAdds, uint64(times)))
}

// dropTenant removes all names of a tenant in constant time.
func (l *Ledger) dropTenant(name string) quipu.Result {
	t := l.writableTenant(name)
	res := quipu.Result{Now: l.meta.time, Revision: l.meta.opNumber, Old: t.nameCount}
	l.markTenantDirty(t)
	if !t.reserved {
		l.addUserNames(-t.nameCount)
	}
	l.dropKeyspace(t.keyspace)
	if t.nameCount > 0 {
		l.current.removals += manyRemovals
	}
	t.keyspace = l.newKeyspace(t.reserved)
	t.nameCount = 0
	t.lastRemoval = l.meta.opNumber
	return res
}

// dropAll removes the names of all non-reserved tenants in constant time, by raising firstLiveKeyspace
// above their keyspaces. Each tenant gets a new keyspace on its next write.
func (l *Ledger) dropAll() quipu.Result {
	m := &l.meta
	res := quipu.Result{Now: m.time, Revision: m.opNumber, Old: m.userNames}
	if l.undoEnabled {
		keyspace, number, names := m.firstLiveKeyspace, m.lastDropAll, m.userNames
		l.undoLog = append(l.undoLog, func() { m.firstLiveKeyspace, m.lastDropAll, m.userNames = keyspace, number, names })
	}
	if m.userNames > 0 {
		l.current.removals += manyRemovals
	}
	m.firstLiveKeyspace = m.lastKeyspace + 1
	m.lastDropAll = m.opNumber
	m.userNames = 0
	return res
}
