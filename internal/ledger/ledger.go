// Package ledger is the deterministic state machine behind the raft store:
// counters, item sets, request ids, incarnations and their batch numbers, log
// time. The same entries give the same state, answers and checksum on every
// node. docs/reference/semantics.md says what each operation means; package model is the
// plain version to which this one is held.
//
// The state lies in Pebble; what is hot, and all that has changed since the
// last checkpoint, lies in memory. Pebble's own write-ahead log and memtable
// are not used: the raft log is the redo. A checkpoint writes all changes up
// to one index as sorted tables that are installed by one atomic, durable
// ingest, so that a fresh Open sees exactly one complete checkpoint and tells
// by Applied from where the log must be replayed.
//
// Invariants:
//
//  1. What Apply does depends on the entries alone, never on what happens to
//     be in memory, on a clock, or on a checkpoint under way.
//  2. An entry in memory is clean (Pebble holds it as it is) or belongs to one
//     generation: the present one, or the frozen one that a checkpoint is
//     writing. Only clean entries are evicted.
//  3. An entry of the frozen generation is copied before it is changed, so that
//     the checkpoint sees all values at its one index.
//  4. What is read from Pebble without the lock enters memory only if it is still
//     what is wanted, no checkpoint was installed meanwhile, and never over what
//     is there.
//
// One mutex guards the memory. Apply holds it for an entry, reads for a call,
// the checkpointer for short stretches. Apply waits for the disk only for what
// Load has not brought in.
//
// The raft store is the only caller. It orders entries, applies each once and
// in order, asks for checkpoints, cuts the log behind them, slows admission by
// Pressure, and proposes the sweeps that DueSweeps finds. Free disk space,
// clocks and leadership are its business.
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

// Options say where a ledger lives and how much it may use.
type Options struct {
	// FS and Dir say where the state lies. FS is vfs.Default if nil. The
	// folder is created.
	FS  vfs.FS
	Dir string
	// CacheBytes bounds what is kept hot in memory, 512 MiB if 0. What has
	// changed since the last checkpoint is kept beyond it if need be.
	CacheBytes int64
	// CheckpointBytes is how much may change, in bytes of memory, before
	// CheckpointDue says so. A restart reads what had changed, once or twice as
	// much, before it is ready. If 0 it is an eleventh of CacheBytes, and more
	// where the state has few names: see Ledger.changed.
	CheckpointBytes int64
	// PebbleCacheBytes is Pebble's block cache, 64 MiB if 0.
	PebbleCacheBytes int64
	// TableBytes is where a checkpoint's tables are split, 32 MiB if 0.
	TableBytes int64
	// NoCompactions keeps Pebble from working in the background, so that the same
	// calls leave the same files: for simulations, whose states are small.
	NoCompactions bool
	// Logger may be nil.
	Logger *slog.Logger
	// Fatal is told that the state on disk can't go on: the process must end.
	// It must not return to the caller; nil panics.
	Fatal func(error)
	// Damaged is told, while somebody reads, of a block that is not what was written. It must
	// not block; who reads gets an error.
	Damaged func(error)

	// fewNamesBytes is how much of what changes is free if the state has no names.
	fewNamesBytes int64
}

func (o *Options) defaults() {
	if o.FS == nil {
		o.FS = vfs.Default
	}
	for _, d := range []struct {
		value     *int64
		otherwise int64
	}{{&o.CacheBytes, 512 << 20}, {&o.CheckpointBytes, 0}, {&o.PebbleCacheBytes, 64 << 20}, {&o.TableBytes, 32 << 20}} {
		if *d.value <= 0 {
			*d.value = d.otherwise
		}
	}
	if o.CheckpointBytes == 0 {
		o.CheckpointBytes, o.fewNamesBytes = o.CacheBytes/11, o.CacheBytes/6
	}
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	if o.Fatal == nil {
		o.Fatal = func(err error) { panic(err) }
	}
	if o.Damaged == nil {
		o.Damaged = func(error) {}
	}
}

// Ledger is the state machine. Apply is called by one goroutine at a time; all
// other methods may run beside it, Checkpoint one at a time.
type Ledger struct {
	opts Options

	mu sync.Mutex
	db *pebble.DB // nil once closed
	// users are those who use db without the lock; see use.
	users   sync.WaitGroup
	table   *table
	tenants map[string]*tenant // those in memory; evict lets them go
	// idleTenants is how many of them may have no name in memory.
	idleTenants int
	// left is how many names and tenants the last eviction left in memory.
	left struct{ names, tenants int }
	// lastTenant is the one that was looked up last.
	lastTenant *tenant
	meta       meta
	present    *changes // since the last freeze
	frozen     *changes // being written, nil if no checkpoint runs
	failed     error    // why the last entry was applied in part; set once
	undo       []func() // of the atomic group under way, newest last
	undoing    bool
	sums       sums
	// loaded are request ids that Load has looked up in Pebble, nil where there
	// is none; emptied when full.
	loaded    map[string]*store.Use
	storedIDs storedIDs
	// forgotten are the ends of what was removed from Pebble of the request ids; it is
	// the checkpointer's.
	forgotten struct{ slice, generation uint64 }
	// items are memberships that were looked up in Pebble; emptied when full.
	items map[itemKey]bool
	// expiring orders the names in memory that expire.
	expiring btree.BTreeG[expiringName]
	// stored is a time before which no name that Pebble alone holds expires.
	stored int64
	// sweepFrom is the key of Pebble's expiry index behind which the next sweep
	// goes on; nil is the first of that time.
	sweepFrom []byte
	epoch     uint64 // checkpoints installed
	at        uint32 // generation of present

	checkpointed struct{ index, term uint64 }
	nextExpiry   atomic.Int64
	// For Ahead: bytes changed while a checkpoint is written, when that began, and how long
	// the last one took, 0 if it failed.
	meanwhile, frozenAt, lasted atomic.Int64
	opened                      time.Time
	due                         atomic.Bool
	stats                       counters
	scratch                     []byte
	touched                     uint64
	// hints are where touch found the names of the records, hint is that of the
	// present one.
	hints [stretch]uint32
	hint  uint32
}

// tenantState is what the state holds of a tenant.
type tenantState struct {
	number      uint64 // never used again, also not after a drop
	space       uint64 // holds its names until the next drop
	names       int64
	lastRemoval uint64
}

type tenant struct {
	tenantState
	name     string
	reserved bool
	owner    uint32 // of its space in the table, if it is there; see table.owner
	dirty    uint32 // generation in which it is listed as changed
}

// changes are what changed in one generation.
type changes struct {
	generation uint32
	// bytes is about what the changes keep in memory.
	bytes   int64
	entries []uint32 // numbers in the table
	tenants btree.Map[string, *tenant]
	items   map[setKey]*btree.Map[string, bool] // present or removed
	ids     idTable
	// names are those created or removed, for lists.
	names map[uint64]*btree.Map[string, struct{}]
	// spaces and sets were dropped, incarnations have ended.
	spaces []uint64
	sets   []setKey
	ended  [][16]byte

	// stale are keys of the expiry index whose names are gone.
	stale map[string]struct{}

	// Filled when frozen:
	meta        []byte
	index, term uint64
	horizon     int64   // of request ids at index
	untimed     uint64  // generation of untimed ones at index
	state       records // what is written, of entries as they were at index
	points      []place // of state, in the order in which they are written
	expireFrom  int64   // when the first of the entries expires, or math.MaxInt64
	key, value  []byte  // scratch
	tenantsThen []frozenTenant
	results     []frozenKept
	drops       []keyRange
}

type setKey struct{ space, set uint64 }

type itemKey struct {
	setKey
	item string
}

type frozenTenant struct {
	name string
	tenantState
}

// newChanges returns the changes of a new generation, with room for so many request
// ids.
func newChanges(generation uint32, ids int) *changes {
	return &changes{
		generation: generation,
		items:      make(map[setKey]*btree.Map[string, bool]),
		ids:        newIDTable(ids),
		names:      make(map[uint64]*btree.Map[string, struct{}]),
		stale:      make(map[string]struct{}),
		expireFrom: math.MaxInt64,
	}
}

// Open opens or creates the state in opts.Dir. Nothing is loaded in full.
func Open(opts Options) (*Ledger, error) {
	opts.defaults()
	l := &Ledger{
		opts: opts, table: newTable(), tenants: make(map[string]*tenant),
		loaded: make(map[string]*store.Use), items: make(map[itemKey]bool), at: 1, hint: noHint, idleTenants: 256,
		expiring: *btree.NewBTreeGOptions(lessExpiring, btree.Options{NoLocks: true}), opened: time.Now(),
	}
	db, err := openPebble(&opts)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", opts.Dir, err)
	}
	l.db = db
	if err := removeLeft(&opts); err != nil {
		db.Close()
		return nil, fmt.Errorf("remove what a checkpoint left in %s: %w", opts.Dir, err)
	}
	if err := l.loadMeta(); err != nil {
		db.Close()
		return nil, err
	}
	l.present = newChanges(l.at, 0)
	l.checkpointed.index, l.checkpointed.term = l.meta.index, l.meta.term
	if l.stored, err = l.firstStoredExpiry(); err != nil {
		db.Close()
		return nil, err
	}
	if err := l.storedIDs.read(db, l.meta.time); err != nil {
		db.Close()
		return nil, fmt.Errorf("read %s: %w", opts.Dir, err)
	}
	l.noteExpiry()
	return l, nil
}

// openPebble opens the state's store.
func openPebble(opts *Options) (db *pebble.DB, err error) {
	defer caught(&err)
	db, err = pebble.Open(opts.Dir, pebbleOptions(opts))
	if err != nil && (errors.Is(err, fs.ErrNotExist) || strings.Contains(err.Error(), "size mismatch")) {
		err = fmt.Errorf("%w: %w", errIncomplete, err)
	}
	return db, err
}

// errIncomplete: files of the state are missing, or cut off.
var errIncomplete = errors.New("the state is incomplete")

// caught is deferred where Pebble makes a folder, or only reads one. It panics when it can't
// make that durable, after it has given back what it holds: to us that is an error like
// others.
func caught(err *error) {
	if r := recover(); r != nil {
		cause, ok := r.(error)
		if !ok {
			panic(r)
		}
		*err = cause
	}
}

// pebbleOptions are Pebble's for a store that is written by ingests only.
func pebbleOptions(opts *Options) *pebble.Options {
	o := &pebble.Options{
		FS:                          &stateFS{opts.FS, opts.Dir, opts.Fatal},
		FormatMajorVersion:          pebble.FormatColumnarBlocks,
		DisableWAL:                  true,
		CacheSize:                   opts.PebbleCacheBytes,
		L0CompactionThreshold:       4,
		L0StopWritesThreshold:       64,
		MemTableSize:                1 << 20, // never written to
		Logger:                      pebbleLogger{opts.Logger, opts.Fatal},
		DisableTableStats:           true,
		CompactionConcurrencyRange:  func() (int, int) { return 1, 1 },
		MaxOpenFiles:                1000,
		DisableAutomaticCompactions: opts.NoCompactions,
	}
	o.EventListener = &pebble.EventListener{DataCorruption: func(i pebble.DataCorruptionInfo) {
		opts.Damaged(fmt.Errorf("%s: %w", i.Path, i.Details))
	}}
	for i := range o.Levels {
		o.Levels[i].FilterPolicy = bloom.FilterPolicy(10)
		o.Levels[i].FilterType = pebble.TableFilter
	}
	return o
}

// pebbleLogger sends Pebble's lines to our log and its fatal errors our way.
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

// Close waits for what reads or writes the disk and closes the state; it writes
// no checkpoint.
func (l *Ledger) Close() error {
	l.mu.Lock()
	db := l.db
	l.db = nil
	l.mu.Unlock()
	if db == nil {
		return nil
	}
	l.users.Wait()
	return db.Close()
}

// use returns Pebble for use without the lock, until l.users.Done. l.mu is held
// and the ledger usable.
func (l *Ledger) use() *pebble.DB {
	l.users.Add(1)
	return l.db
}

// errClosed: the ledger was closed.
var errClosed = errors.New("the ledger is closed")

// usable returns nil, or why the ledger answers nothing any more. l.mu is held.
func (l *Ledger) usable() error {
	if l.db == nil {
		return errClosed
	}
	return l.failed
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
	return l.checkpointed.index, l.checkpointed.term
}

// LogTime returns the greatest stamp so far, in milliseconds.
func (l *Ledger) LogTime() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.meta.time
}

// LastNumber returns the number of the last operation applied.
func (l *Ledger) LastNumber() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.meta.number
}

// Checksum returns the running checksum over all that was applied, and the
// index it stands for.
func (l *Ledger) Checksum() (index, sum uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.meta.index, l.meta.checksum
}

// Settings returns the present settings.
func (l *Ledger) Settings() Settings {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.meta.settings
}

// defaultSettings hold until an entry changes them.
func defaultSettings() Settings {
	return Settings{WindowMs: limit.Window.Milliseconds(), SkewMs: limit.SkewAllowance.Milliseconds()}
}

// Stats tell what the ledger holds and has done.
type Stats struct {
	AppliedIndex    uint64
	CheckpointIndex uint64
	LastNumber      uint64
	// Checksum is the running one over all that was applied.
	Checksum uint64
	// HotEntries, HotBytes and DirtyBytes tell what is in memory.
	HotEntries, HotBytes, DirtyBytes int64
	// ColdApplies counts names, items and ids that Apply had to read from disk.
	ColdApplies uint64
	// Checkpoints, CheckpointNanos and LongestHoldNanos tell of checkpoints:
	// how many, how long the last took (0 if it failed), and the longest hold of the lock.
	Checkpoints, CheckpointNanos, LongestHoldNanos uint64
	// DiskBytes is what Pebble holds on disk.
	DiskBytes uint64
}

type counters struct {
	coldApplies, checkpoints, longestHold uint64 // guarded by mu
}

// Stats returns what the ledger holds and has done.
func (l *Ledger) Stats() Stats {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := Stats{
		AppliedIndex: l.meta.index, CheckpointIndex: l.checkpointed.index, LastNumber: l.meta.number, Checksum: l.meta.checksum,
		HotEntries: int64(l.table.count), HotBytes: l.table.bytes, DirtyBytes: l.present.bytes,
		ColdApplies: l.stats.coldApplies, Checkpoints: l.stats.checkpoints,
		CheckpointNanos: uint64(l.lasted.Load()), LongestHoldNanos: l.stats.longestHold,
	}
	if l.db != nil {
		s.DiskBytes = l.db.Metrics().DiskSpaceUsage()
	}
	return s
}

// What a change costs in memory, beside the texts that it keeps.
const (
	dirtyNameBytes   = entryBytes + 32
	dirtyExpiryBytes = 80
	dirtyItemBytes   = 96
	dirtyTenantBytes = 200
	dropBytes        = 200 // of a space or a set, as ranges of a checkpoint
	treeBytes        = 200 // of the names of a space, or of the items of a set
)

// CheckpointDue reports whether so much has changed that a checkpoint should
// be taken now.
func (l *Ledger) CheckpointDue() bool { return l.due.Load() }

// Ahead reports whether more has changed than the checkpoint that is being written keeps
// up with: whoever has new entries waits until it no longer is so. Of what may change
// before the next one half is free, and the rest is given out over the time that the last
// one took, so that callers are slowed down rather than stopped. It is cheap.
func (l *Ledger) Ahead() bool {
	half := l.opts.CheckpointBytes / 2
	beyond := l.meanwhile.Load() - half
	if beyond <= 0 || beyond >= half {
		return beyond > 0
	}
	passed := time.Since(l.opened) - time.Duration(l.frozenAt.Load())
	return float64(beyond)/float64(half) > float64(passed)/float64(l.lasted.Load())
}

// noteChanges is called at the end of each Apply. l.mu is held.
func (l *Ledger) noteChanges() {
	changed, meanwhile := l.changed(), int64(0)
	l.due.Store(l.frozen == nil && changed >= l.opts.CheckpointBytes)
	if l.frozen != nil {
		meanwhile = changed
	}
	l.meanwhile.Store(meanwhile)
}

// unreadBytes is what a name of the state adds to a restart that does not need it, in bytes
// of names that it does need.
const unreadBytes = 9

// changed is what has changed since the last checkpoint, as CheckpointBytes has it. A restart
// reads the names that had changed, and thereby nearly all blocks in which the state holds its
// names: the fewer these are, the more of them may change for nothing. So a million names that
// change again and again are written once in millions of changes, not each time.
func (l *Ledger) changed() int64 {
	names := int64(len(l.present.entries)) * dirtyNameBytes
	free := l.opts.fewNamesBytes - unreadBytes*l.meta.userNames
	return l.present.bytes - max(min(names, free), 0)
}
