// Package ledger implements the deterministic state machine of the Raft store. It holds counters, item
// sets, request IDs, incarnations and cluster membership. The same log entries produce the same state,
// results and checksum on every node. docs/reference/semantics.md specifies the operations, and
// randomized tests compare this package with the reference implementation in package model.
//
// The Raft store applies each entry once and in order, schedules checkpoints, truncates the log after
// them, delays writes while [Ledger.ShouldThrottle] is true, and proposes the operations that
// [Ledger.DueSweeps] returns. It calls [Ledger.Reclaim] to free the space of deleted data. Free disk
// space, clocks and leadership are also its responsibility.
//
// # Terms
//
//   - A name is a counter or an item set within a tenant, like a key in Redis.
//   - A log entry ([Entry]) is one element of the Raft log. A cache entry holds one name in memory,
//     and its cache index is its position in the name cache.
//   - A keyspace is the numeric key prefix under which a tenant's names are stored. Dropping a tenant
//     assigns it a new keyspace.
//   - An incarnation is one run of a node. Its batches have consecutive sequence numbers.
//   - Log time is the largest entry timestamp applied so far minus the total rewind, in Unix
//     milliseconds. Only a rewind, which repairs the effect of a wrong clock, sets it back.
//   - A UUIDv7 request ID expires when the horizon, which trails log time by the retention, reaches
//     its timestamp. Any other request ID is an opaque key. Opaque keys are grouped into ID
//     generations by when they were used, and a whole generation expires at once.
//   - A change set holds the changes between two checkpoints. Apply writes to the current change set,
//     while a checkpoint writes the frozen one to disk. Change sets are numbered by their own
//     generation, which is unrelated to ID generations.
//
// # Storage
//
// The state is stored in Pebble. Recently used names and all changes since the last checkpoint are in
// memory. Pebble's WAL and memtable are unused, because the Raft log is the redo log. A checkpoint
// writes all changes up to one log index as sstables and installs them with one atomic, durable
// ingest. Open therefore always finds a complete checkpoint, and replay starts after [Ledger.Applied].
//
// # Invariants
//
//  1. The effect of Apply depends only on the log entries, never on the cache contents, a clock or a
//     running checkpoint.
//  2. A cache entry is either clean (identical to Pebble) or belongs to the current or the frozen
//     change set. Only clean entries are evicted.
//  3. A cache entry of the frozen change set is copied before it is modified, so that the checkpoint
//     sees all values as of one log index.
//  4. A value read from Pebble without the lock is cached only if its key is still needed and no
//     checkpoint was installed during the read. It never replaces a cached value.
//
// # Locking
//
// One mutex guards the in-memory state. Apply holds it for a whole log entry, reads for a whole call,
// and Checkpoint for short periods. Apply reads the disk only for data that Load has not cached.
package ledger

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/tidwall/btree"

	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/store"
)

// Options configures a Ledger. Only Dir is required.
type Options struct {
	// FS and Dir locate the state. FS defaults to vfs.Default. Dir is created if it is missing.
	FS  vfs.FS
	Dir string
	// CacheBytes limits the name cache (default 512 MiB). Dirty entries cannot be evicted, so they may
	// exceed the limit.
	CacheBytes int64
	// CheckpointBytes is the memory that changes may use before CheckpointDue returns true. A restart
	// rereads one to two times this amount. The default is CacheBytes/11, plus an allowance if the
	// state has few names (see checkpointDebt). Both stop growing at a CacheBytes of 512 MiB.
	CheckpointBytes int64
	// PebbleCacheBytes is the size of Pebble's block cache (default 64 MiB).
	PebbleCacheBytes int64
	// IDFilterBytes limits the filters over stored request IDs (default 32 MiB, for 16 million IDs).
	IDFilterBytes int64
	// TableBytes is the target size of a checkpoint's sstables (default 32 MiB).
	TableBytes int64
	// DisableCompactions turns off Pebble's compactions and other background reads, so that the same calls produce the
	// same files. It is meant for simulations, which have little state.
	DisableCompactions bool
	// Logger may be nil.
	Logger *slog.Logger
	// OnFatal is called after an unrecoverable storage error. It must terminate the process and not
	// return. The default panics.
	OnFatal func(error)
	// OnCorruption is called when a read finds a corrupt block. It must not block. The read itself
	// returns an error.
	OnCorruption func(error)

	// smallStateAllowance is the most that checkpointDebt discounts, in bytes.
	smallStateAllowance int64
}

func (o *Options) setDefaults() {
	if o.FS == nil {
		o.FS = vfs.Default
	}
	if o.CacheBytes <= 0 {
		o.CacheBytes = 512 << 20
	}
	if o.CheckpointBytes <= 0 {
		base := min(o.CacheBytes, 512<<20) // a larger cache must not make restarts slower
		o.CheckpointBytes = base / 11
		o.smallStateAllowance = base / 6
	}
	if o.PebbleCacheBytes <= 0 {
		o.PebbleCacheBytes = 64 << 20
	}
	if o.IDFilterBytes <= 0 {
		o.IDFilterBytes = 32 << 20
	}
	if o.TableBytes <= 0 {
		o.TableBytes = 32 << 20
	}
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	if o.OnFatal == nil {
		o.OnFatal = func(err error) { panic(err) }
	}
	if o.OnCorruption == nil {
		o.OnCorruption = func(error) {}
	}
}

// Ledger is the state machine. It is safe for concurrent use, but only one Apply and one Checkpoint
// may run at a time.
type Ledger struct {
	opts Options

	mu        sync.Mutex     // guards the fields below, except for atomics and as noted
	db        *pebble.DB     // nil once closed
	dbRefs    sync.WaitGroup // goroutines using db without mu; see acquireDB
	applyErr  error          // set permanently if an entry was only partly applied
	meta      meta
	checksums checksumRing
	stats     statCounters
	scratch   []byte // reusable key buffer

	maxNames func(tenant string) int64 // MaxNames of the batch being applied

	// Caches.
	cache          *nameCache
	tenants        map[string]*tenant
	lastTenant     *tenant                      // result of the most recent tenant lookup
	maxIdleTenants int                          // limit on cached tenants that have no cached names
	afterEviction  struct{ names, tenants int } // cache sizes after the last eviction
	idLookups      map[string]*store.Receipt    // request IDs read by Load, nil if absent; cleared when full
	itemLookups    map[itemKey]bool             // set memberships read by Load; cleared when full
	storedIDs      storedIDIndex

	// Changes that are not yet in Pebble.
	current     *changeSet // changes since the last freeze
	frozen      *changeSet // changes that a checkpoint is writing, or nil
	generation  uint32     // generation of current
	undoLog     []func()   // undo actions of the running all-or-nothing group, newest last
	undoEnabled bool       // whether changes must be recorded in undoLog

	// Expiry.
	cachedExpiries  btree.BTreeG[expiringName] // cached names that have an expiry, soonest first
	minStoredExpiry int64                      // lower bound on the expiry of uncached names
	sweepCursor     []byte                     // expiry index key to resume from; nil means minStoredExpiry
	nextExpiry      atomic.Int64

	// Checkpoints.
	installedCheckpoints uint64 // number of checkpoints installed since Open
	lastCheckpoint       struct{ index, term uint64 }
	purgedIDs            struct{ bucket, generation uint64 } // progress of purgeExpiredIDs; owned by Checkpoint

	// Reclamation.
	savedFirstLiveKeyspace uint64 // meta.firstLiveKeyspace as of the last checkpoint
	// dropCheckpoints counts the checkpoints that dropped a tenant. The checkpoint found by Open counts too.
	dropCheckpoints uint64
	reclaim         reclaimState

	// Backpressure.
	checkpointDue    atomic.Bool
	bytesSinceFreeze atomic.Int64 // checkpointDebt while frozen is set, otherwise 0
	frozenAt         atomic.Int64 // time of the last freeze, in nanoseconds since openedAt
	checkpointNanos  atomic.Int64 // duration of the last checkpoint, or 0 if it failed
	openedAt         time.Time    // immutable

	// Prefetching.
	prefetchSink uint64                // keeps the compiler from removing prefetch loads
	hints        [prefetchWidth]uint32 // likely cache indexes of the prefetched records' names
	hint         uint32                // the hint for the record being applied
}

// tenantState is the persistent state of a tenant.
type tenantState struct {
	id          uint64 // never reused, even after a drop
	keyspace    uint64 // replaced when the tenant is dropped
	nameCount   int64
	lastRemoval uint64 // number of the last operation that removed a name
}

// tenant is a cached tenant.
type tenant struct {
	tenantState
	name            string
	reserved        bool   // the name starts with "_", so dropAll skips the tenant
	owner           uint32 // likely index in nameCache.owners; validated by nameCache.owner
	dirtyGeneration uint32 // generation of the last change set that lists the tenant
}

// changeSet holds the changes that one checkpoint writes.
type changeSet struct {
	generation uint32
	// bytes estimates the memory that the changes use.
	bytes        int64
	dirtyIndexes []uint32 // cache indexes of the changed names
	tenants      btree.Map[string, *tenant]
	items        map[setKey]*btree.Map[string, bool] // true if added, false if removed
	ids          idTable
	// names holds the created and removed names of each keyspace, for List.
	names             map[uint64]*btree.Map[string, struct{}]
	droppedKeyspaces  []uint64
	droppedSets       []setKey
	endedIncarnations [][16]byte
	// removals counts the removed names and items. A dropped tenant counts as manyRemovals, because the
	// number of its items is unknown. A rollback does not lower the count.
	removals int64

	// The checkpoint fills in the remaining fields.
	meta              []byte
	index, term       uint64
	horizon           int64    // request ID horizon at index
	idGeneration      uint64   // generation of opaque keys at index
	kvs               kvBuffer // keys and values to write, as of index
	sortedKVs         []kvRef  // kvs in key order
	firstLiveKeyspace uint64   // meta.firstLiveKeyspace if a dropAll has raised it, otherwise 0
	minExpiry         int64    // earliest expiry of the changed names, or math.MaxInt64
	keyBuf, valueBuf  []byte   // reusable encoding buffers
	frozenTenants     []frozenTenant
	results           []frozenResults
	rangeDeletes      []keyRange
}

// setKey identifies an item set.
type setKey struct{ keyspace, set uint64 }

type itemKey struct {
	setKey
	item string
}

// frozenTenant is a copy of a tenant's state for a checkpoint.
type frozenTenant struct {
	name string
	tenantState
}

// newChangeSet returns an empty change set with capacity for the given number of request IDs.
func newChangeSet(generation uint32, ids int) *changeSet {
	return &changeSet{
		generation: generation,
		items:      make(map[setKey]*btree.Map[string, bool]),
		ids:        newIDTable(ids),
		names:      make(map[uint64]*btree.Map[string, struct{}]),
		minExpiry:  math.MaxInt64,
	}
}

// Open opens or creates the state in opts.Dir. Names, items and request IDs are loaded on demand.
func Open(opts Options) (*Ledger, error) {
	opts.setDefaults()
	l := &Ledger{
		opts:           opts,
		cache:          newNameCache(),
		tenants:        make(map[string]*tenant),
		maxIdleTenants: 256,
		idLookups:      make(map[string]*store.Receipt),
		itemLookups:    make(map[itemKey]bool),
		generation:     cleanGeneration + 1,
		cachedExpiries: *btree.NewBTreeGOptions(lessExpiring, btree.Options{NoLocks: true}),
		openedAt:       time.Now(),
		hint:           noHint,
	}
	db, err := openPebble(&opts)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", opts.Dir, err)
	}
	l.db = db
	if err := removeTempTables(&opts); err != nil {
		db.Close()
		return nil, fmt.Errorf("remove temporary checkpoint files in %s: %w", opts.Dir, err)
	}
	if err := l.loadMeta(); err != nil {
		db.Close()
		return nil, err
	}
	l.current = newChangeSet(l.generation, 0)
	l.lastCheckpoint.index, l.lastCheckpoint.term = l.meta.index, l.meta.term
	l.savedFirstLiveKeyspace, l.dropCheckpoints = l.meta.firstLiveKeyspace, 1
	if l.minStoredExpiry, err = l.firstStoredExpiry(); err != nil {
		db.Close()
		return nil, err
	}
	if err := l.storedIDs.load(db, l.meta.time); err != nil {
		db.Close()
		return nil, fmt.Errorf("read %s: %w", opts.Dir, err)
	}
	l.updateNextExpiry()
	return l, nil
}

// openPebble opens the database. It reports missing or truncated files as errIncomplete.
func openPebble(opts *Options) (db *pebble.DB, err error) {
	defer recoverPebblePanic(&err)
	db, err = pebble.Open(opts.Dir, pebbleOptions(opts))
	if err != nil && (errors.Is(err, fs.ErrNotExist) || strings.Contains(err.Error(), "size mismatch")) {
		err = fmt.Errorf("%w: %w", errIncomplete, err)
	}
	return db, err
}

var errIncomplete = errors.New("state files are missing or truncated")

// recoverPebblePanic converts a panic with an error value into *err. Callers defer it when they make
// Pebble create a directory or open one read-only. If Pebble cannot sync the directory, it releases
// its resources and then panics, so recovering is safe.
func recoverPebblePanic(err *error) {
	if r := recover(); r != nil {
		cause, ok := r.(error)
		if !ok {
			panic(r)
		}
		*err = cause
	}
}

// pebbleOptions returns the options for a database that is written only by ingestion.
func pebbleOptions(opts *Options) *pebble.Options {
	o := &pebble.Options{
		FS:                          &stateFS{opts.FS, opts.Dir, opts.OnFatal},
		FormatMajorVersion:          pebble.FormatColumnarBlocks,
		DisableWAL:                  true,
		CacheSize:                   opts.PebbleCacheBytes,
		L0CompactionThreshold:       4,
		L0StopWritesThreshold:       64,
		MemTableSize:                1 << 20, // never written to
		Logger:                      pebbleLogger{opts.Logger, opts.OnFatal},
		DisableTableStats:           opts.DisableCompactions, // Reclaim needs them
		CompactionConcurrencyRange:  func() (int, int) { return 1, 1 },
		MaxOpenFiles:                1000,
		DisableAutomaticCompactions: opts.DisableCompactions,
	}
	o.EventListener = &pebble.EventListener{DataCorruption: func(i pebble.DataCorruptionInfo) {
		opts.OnCorruption(fmt.Errorf("%s: %w", i.Path, i.Details))
	}}
	for i := range o.Levels {
		o.Levels[i].FilterPolicy = bloom.FilterPolicy(10) // bits per key
		o.Levels[i].FilterType = pebble.TableFilter
	}
	return o
}

// pebbleLogger forwards Pebble's log messages to slog and its fatal errors to Options.OnFatal.
type pebbleLogger struct {
	log   *slog.Logger
	fatal func(error)
}

func (l pebbleLogger) Infof(format string, args ...any) {
	l.log.Debug("pebble", "text", fmt.Sprintf(format, args...))
}

func (l pebbleLogger) Errorf(format string, args ...any) {
	l.log.Error("pebble", "text", fmt.Sprintf(format, args...))
}

func (l pebbleLogger) Fatalf(format string, args ...any) {
	l.fatal(fmt.Errorf("pebble: "+format, args...))
}

// Close waits for in-flight disk operations and closes the ledger. It does not write a checkpoint.
func (l *Ledger) Close() error {
	l.mu.Lock()
	db := l.db
	l.db = nil
	l.mu.Unlock()
	if db == nil {
		return nil
	}
	l.dbRefs.Wait()
	return db.Close()
}

// acquireDB returns the database for use without the lock. The caller must hold l.mu, must have called
// checkUsable, and must call l.releaseDB when finished.
func (l *Ledger) acquireDB() *pebble.DB {
	l.dbRefs.Add(1)
	return l.db
}

// releaseDB ends a use of the database that began with acquireDB. It does not require l.mu.
func (l *Ledger) releaseDB() { l.dbRefs.Done() }

var errClosed = errors.New("ledger is closed")

// checkUsable returns an error if the ledger is closed or Apply has failed. l.mu must be held.
func (l *Ledger) checkUsable() error {
	if l.db == nil {
		return errClosed
	}
	return l.applyErr
}

// Applied returns the index and term of the last entry applied.
func (l *Ledger) Applied() (index, term uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.meta.index, l.meta.term
}

// CheckpointIndex returns the index and term of the last durable checkpoint.
func (l *Ledger) CheckpointIndex() (index, term uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.lastCheckpoint.index, l.lastCheckpoint.term
}

// LogTime returns log time in Unix milliseconds.
func (l *Ledger) LogTime() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.meta.time
}

// LastOpNumber returns the number of the last operation applied.
func (l *Ledger) LastOpNumber() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.meta.opNumber
}

// Checksum returns the applied index and the running checksum of all operations up to it.
func (l *Ledger) Checksum() (index, sum uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.meta.index, l.meta.checksum
}

// Settings returns the current settings.
func (l *Ledger) Settings() Settings {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.meta.settings
}

// defaultSettings returns the settings in effect before the first EntrySettings.
func defaultSettings() Settings {
	return Settings{RetentionMs: limit.RequestIDRetention.Milliseconds(), MaxClockSkewMs: limit.MaxClockSkew.Milliseconds()}
}

// Stats is a snapshot of a ledger's metrics.
type Stats struct {
	AppliedIndex    uint64
	CheckpointIndex uint64
	LastOpNumber    uint64
	// Checksum is the running checksum at AppliedIndex.
	Checksum uint64
	// CacheEntries and CacheBytes are the size of the name cache. DirtyBytes is the size of the
	// current change set.
	CacheEntries, CacheBytes, DirtyBytes int64
	// ApplyCacheMisses counts the names, items and request IDs that Apply read from disk.
	ApplyCacheMisses uint64
	// Checkpoints counts the checkpoints installed since Open.
	Checkpoints uint64
	// CheckpointNanos is the duration of the last checkpoint, or 0 if it failed.
	CheckpointNanos uint64
	// MaxLockHoldNanos is the longest time that a checkpoint has held the ledger's lock.
	MaxLockHoldNanos uint64
	// ReclaimCompactions counts the compactions that Reclaim has requested since Open.
	ReclaimCompactions uint64
	// DiskBytes is Pebble's disk usage.
	DiskBytes uint64
}

type statCounters struct {
	cacheMisses, checkpoints, maxLockHold uint64 // guarded by mu
	reclaimCompactions                    atomic.Uint64
}

// Stats returns the current metrics.
func (l *Ledger) Stats() Stats {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := Stats{
		AppliedIndex: l.meta.index, CheckpointIndex: l.lastCheckpoint.index,
		LastOpNumber: l.meta.opNumber, Checksum: l.meta.checksum,
		CacheEntries: int64(l.cache.count), CacheBytes: l.cache.bytes, DirtyBytes: l.current.bytes,
		ApplyCacheMisses: l.stats.cacheMisses, Checkpoints: l.stats.checkpoints,
		CheckpointNanos: uint64(l.checkpointNanos.Load()), MaxLockHoldNanos: l.stats.maxLockHold,
		ReclaimCompactions: l.stats.reclaimCompactions.Load(),
	}
	if l.db != nil {
		s.DiskBytes = l.db.Metrics().DiskSpaceUsage()
	}
	return s
}

// Estimated memory cost of each kind of change, excluding its strings.
const (
	dirtyNameBytes   = entryBytes + 32
	dirtyExpiryBytes = 80
	dirtyItemBytes   = 96
	dirtyTenantBytes = 200
	dropBytes        = 200 // range deletions for a keyspace or an item set
	treeBytes        = 200 // an empty B-tree of names or items
)

// CheckpointDue reports whether enough has changed that the caller should start a checkpoint.
func (l *Ledger) CheckpointDue() bool { return l.checkpointDue.Load() }

// ShouldThrottle reports whether changes are outpacing the running checkpoint. Callers should delay
// new entries while it returns true. It takes no lock.
//
// Half of CheckpointBytes is available immediately. The other half is released evenly over the
// duration of the previous checkpoint, so that writers slow down instead of stalling.
func (l *Ledger) ShouldThrottle() bool {
	half := l.opts.CheckpointBytes / 2
	excess := l.bytesSinceFreeze.Load() - half
	if excess <= 0 {
		return false
	}
	if excess >= half {
		return true
	}
	elapsed := time.Since(l.openedAt) - time.Duration(l.frozenAt.Load())
	used := float64(excess) / float64(half)
	released := float64(elapsed) / float64(l.checkpointNanos.Load()) // +Inf without a previous duration
	return used > released
}

// updateBackpressure publishes the values that CheckpointDue and ShouldThrottle read. l.mu must be
// held.
func (l *Ledger) updateBackpressure() {
	debt := l.checkpointDebt()
	l.checkpointDue.Store(l.frozen == nil && debt >= l.opts.CheckpointBytes)
	sinceFreeze := int64(0)
	if l.frozen != nil {
		sinceFreeze = debt
	}
	l.bytesSinceFreeze.Store(sinceFreeze)
}

// cleanNameRestartBytes is the restart cost of one unchanged name, expressed as the number of dirty
// bytes that cost the same.
const cleanNameRestartBytes = 9

// checkpointDebt returns the size of the current change set, for comparison with CheckpointBytes.
//
// A restart rereads the changed names, which touches nearly every block of names. That is cheap if the
// state has few names, so dirty names are discounted by an allowance that shrinks as the state grows.
// A million frequently updated names are then written only once per several million updates.
func (l *Ledger) checkpointDebt() int64 {
	nameBytes := int64(len(l.current.dirtyIndexes)) * dirtyNameBytes
	allowance := l.opts.smallStateAllowance - cleanNameRestartBytes*l.meta.userNames
	return l.current.bytes - max(min(nameBytes, allowance), 0)
}
