package ledger

import (
	"fmt"
	"math"
	"math/bits"

	"github.com/cespare/xxhash/v2"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// diskError is the panic value that aborts an operation after a failed read. Apply and readAll recover
// it and return the error.
type diskError struct{ err error }

// Apply applies the next log entry. For a batch whose status is store.Applied or store.Duplicate, it
// fills e.Batch.Results in record order.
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
	case EntryBatch:
		status = l.applyBatch(e)
	}
	l.checksums.record(l.meta.index, l.meta.checksum)
	l.evict()
	l.updateBackpressure()
	l.updateNextExpiry()
	return status, nil
}

// One eviction pass scans at most evictScanBase cache entries, plus evictScanPerInsert for each entry
// added since the previous pass.
const (
	evictScanBase      = 1 << 14
	evictScanPerInsert = 4
)

// advanceTime advances log time, the request ID horizon and the generation of untimed IDs.
func (l *Ledger) advanceTime(timestamp int64) {
	m := &l.meta
	before := m.time
	m.time = max(m.time, timestamp)
	m.horizon = max(m.horizon, m.time-m.settings.RetentionMs)
	if !m.hasIDGeneration {
		m.hasIDGeneration, m.idGenerationStart, m.idGeneration = true, m.time, 2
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

// prefetch loads the memory that the records' lookups need into the CPU cache. It reads all index
// slots and then all entries, so that the cache misses overlap. It stores each name's likely cache
// index in l.hints.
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
	const odd = 0x9e3779b97f4a7c15
	h := xxhash.Sum64String(r.Op.Name)
	if l.meta.version >= 2 {
		if r.Op.Tenant != quipu.DefaultTenant {
			h ^= bits.RotateLeft64(xxhash.Sum64String(r.Op.Tenant), 17)
		}
		h += res.Revision*odd + uint64(res.ExpireAt)
	}
	h ^= uint64(len(r.Op.Tenant)) + uint64(res.Code)<<32 + uint64(res.Overflows.Count())<<40
	h = bits.RotateLeft64(h*odd, 31) ^ uint64(res.Value)
	l.meta.checksum = bits.RotateLeft64((l.meta.checksum^h)*odd, 29) + l.meta.opNumber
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
	if r := l.lookupID(op, hash); r != nil {
		if !l.isSameOp(op, r) {
			return l.reject(op, hash, quipu.CodeIDReused)
		}
		res := r.Result
		res.Replayed = true
		return res
	}
	if id.Timed && id.Time() > l.meta.time+l.meta.settings.MaxClockSkewMs {
		return l.reject(op, hash, quipu.CodeIDAhead)
	}
	res := l.applyOp(op, hash)
	if res.Code == quipu.CodeOK {
		use := store.NewReceipt(op, res)
		l.recordID(op, hash, &use)
	}
	return res
}

// nameView is the state of a name as an operation sees it. An expired name does not exist.
type nameView struct {
	tenant *tenant     // nil if the tenant is missing or flushed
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
	if t == nil || l.isFlushed(t) {
		return nameView{}
	}
	o, ok := l.cache.owner(t)
	index := l.hint
	if !ok || index == noHint || !l.cache.matches(index, hash, o, name) {
		index, ok = l.cache.find(hash, o, name)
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

// isFlushed reports whether dropAll has dropped the tenant's keyspace.
func (l *Ledger) isFlushed(t *tenant) bool { return !t.reserved && t.keyspace < l.meta.flushKeyspace }

// lastRemoval returns the number of the last operation that removed one of the tenant's names.
func (l *Ledger) lastRemoval(t *tenant) uint64 {
	if l.isFlushed(t) {
		return max(t.lastRemoval, l.meta.flushNumber)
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
	}
	l.setExpiry(index, 0)
	l.cache.setState(e, nameState{})
	l.markTenantDirty(t)
	t.nameCount--
	t.lastRemoval = l.meta.opNumber
	if !t.reserved {
		l.addUserNames(-1)
	}
	l.recordNameChange(e)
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
	l.recordNameChange(e)
	return e
}

func (l *Ledger) addUserNames(n int64) {
	l.meta.userNames += n
	if l.recordUndo {
		l.undoLog = append(l.undoLog, func() { l.meta.userNames -= n })
	}
}

// currentResult returns a result that describes the name's current state.
func (l *Ledger) currentResult(v *nameView) quipu.Result {
	res := quipu.Result{Now: l.meta.time, Revision: l.meta.opNumber}
	if v.exists {
		res.Existed, res.Kind, res.Value, res.Old, res.Revision, res.ExpireAt = true, v.kind, v.value, v.value, v.revision, v.expireAt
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
	o := op.Options
	if o == nil {
		o = &noOptions
	}
	switch op.Kind {
	case quipu.KindDropTenant:
		return l.dropTenant(op.Tenant)
	case quipu.KindDropAll:
		return l.dropAll()
	case quipu.KindImportID:
		return quipu.Result{Now: l.meta.time, Revision: l.meta.opNumber}
	}
	v := l.lookup(op.Tenant, op.Name, hash)
	res := l.currentResult(&v)
	if o.If.Kind != quipu.IfAlways && !l.meetsPrecondition(&v, op.Tenant, o.If) {
		res.Code = quipu.CodePrecondition
		return res
	}
	if v.exists {
		if k := requiredKind(op); k != quipu.KindNone && v.kind != k || o.RequireKind != quipu.KindNone && v.kind != o.RequireKind {
			res.Code = quipu.CodeWrongKind
			return res
		}
	}
	switch op.Kind {
	case quipu.KindGet, quipu.KindStat, quipu.KindCount:
	case quipu.KindHasItem:
		res.Changed = v.exists && l.hasItem(setKey{v.tenant.keyspace, v.set}, op.Item)
	case quipu.KindAdd:
		value, code := addWithinBounds(v.value, op.Value, o)
		if code != quipu.CodeOK {
			res.Code = code
			return res
		}
		res.Delta = store.ClampedDelta(v.value, value)
		l.writeCounter(op, hash, v, o, &res, value)
	case quipu.KindSet:
		if v.exists && v.kind == quipu.KindItems {
			l.removeName(v.tenant, v.index)
			v.exists, v.nameState = false, nameState{}
			res.Old = 0
		}
		l.writeCounter(op, hash, v, o, &res, op.Value)
	case quipu.KindReset:
		if v.exists {
			l.writeCounter(op, hash, v, o, &res, 0)
		} else {
			l.prepareWrite(op, hash, v)
		}
	case quipu.KindDelete:
		v = l.prepareWrite(op, hash, v)
		if v.exists {
			l.removeName(v.tenant, v.index)
			res.Value, res.Kind, res.ExpireAt, res.Revision = 0, quipu.KindNone, 0, l.meta.opNumber
		}
	case quipu.KindAddItem:
		l.addItem(op, l.prepareWrite(op, hash, v), &res)
	case quipu.KindRemoveItem:
		l.removeItem(op, l.prepareWrite(op, hash, v), &res)
	case quipu.KindExpire:
		v = l.prepareWrite(op, hash, v)
		if v.exists {
			l.applyExpire(v, o, &res)
		}
	case quipu.KindSweep:
		if v.entry != nil && v.entry.kind != quipu.KindNone && !v.exists {
			l.removeName(v.tenant, v.index)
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
		if at, set := l.newExpiry(o.Expiry, l.cache.expireAt(e)); set {
			l.setExpiry(v.index, at)
		}
	}
	res.Kind, res.Value, res.Revision, res.ExpireAt = quipu.KindCounter, value, l.meta.opNumber, l.cache.expireAt(e)
	if l.isExpired(res.ExpireAt) {
		l.removeName(v.tenant, v.index)
		res.Kind, res.ExpireAt = quipu.KindNone, 0
	}
}

func (l *Ledger) applyExpire(v nameView, o *quipu.Options, res *quipu.Result) {
	at, set := l.newExpiry(o.Expiry, v.expireAt)
	if !set || o.Expiry.Mode == quipu.ExpiryRemove && v.expireAt == 0 {
		return
	}
	e := l.markDirty(v.index)
	l.setExpiry(v.index, at)
	e.revision = l.meta.opNumber
	res.Changed, res.Revision, res.ExpireAt = true, l.meta.opNumber, at
	if l.isExpired(at) {
		l.removeName(v.tenant, v.index)
		res.Kind, res.ExpireAt = quipu.KindNone, 0
	}
}

// newExpiry evaluates x against the current expiry. If set is true, the expiry becomes at, with 0
// meaning none.
func (l *Ledger) newExpiry(x quipu.Expiry, current int64) (at int64, set bool) {
	switch x.Mode {
	case quipu.ExpiryKeep:
		return 0, false
	case quipu.ExpiryRemove:
		return 0, true
	}
	at = x.Ms
	if !x.Absolute {
		if at = l.meta.time + x.Ms; x.Ms > 0 && at < l.meta.time {
			at = math.MaxInt64
		}
	}
	if x.AlsoIfSome && current == 0 {
		return 0, false
	}
	switch x.Cond {
	case quipu.ExpiryIfNone:
		set = current == 0
	case quipu.ExpiryIfSome:
		set = current != 0
	case quipu.ExpiryIfLater:
		set = current != 0 && at > current
	case quipu.ExpiryIfSooner:
		set = current == 0 || at < current
	default:
		set = true
	}
	return max(at, 1), set // 0 would mean no expiry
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
	if t == nil || l.isFlushed(t) {
		return false
	}
	o, ok := l.cache.owner(t)
	if !ok || !l.cache.matches(l.hint, r.Hash, o, r.Op.Name) {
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
	oldRevision := v.revision
	value, appliedEnd := v.value, uint32(0) // appliedEnd is the position after the last applied add
	position := uint32(0)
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
	if appliedEnd == 0 {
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
	t.keyspace, t.nameCount, t.lastRemoval = l.newKeyspace(t.reserved), 0, l.meta.opNumber
	return res
}

// dropAll removes the names of all non-reserved tenants in constant time, by raising flushKeyspace
// above their keyspaces. Each tenant gets a new keyspace on its next write.
func (l *Ledger) dropAll() quipu.Result {
	m := &l.meta
	res := quipu.Result{Now: m.time, Revision: m.opNumber, Old: m.userNames}
	if l.recordUndo {
		keyspace, number, names := m.flushKeyspace, m.flushNumber, m.userNames
		l.undoLog = append(l.undoLog, func() { m.flushKeyspace, m.flushNumber, m.userNames = keyspace, number, names })
	}
	m.flushKeyspace, m.flushNumber, m.userNames = m.lastKeyspace+1, m.opNumber, 0
	return res
}
