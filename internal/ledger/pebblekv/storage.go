// Package pebblekv stores a ledger in Pebble. It knows the key families of package kv, but not the encoding of values.
package pebblekv

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu/internal/ledger/kv"
)

// Options configures a Storage. Only Dir is required.
type Options struct {
	// FS and Dir locate the state. FS defaults to vfs.Default. Dir is created if it is missing.
	FS  vfs.FS
	Dir string
	// BlockCacheBytes is the size of Pebble's block cache (default 64 MiB).
	BlockCacheBytes int64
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
}

func (o *Options) setDefaults() {
	if o.FS == nil {
		o.FS = vfs.Default
	}
	if o.BlockCacheBytes <= 0 {
		o.BlockCacheBytes = 64 << 20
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

// Storage implements kv.Storage with a Pebble database.
//
// Pebble's WAL and memtable are unused. Write stores a write set as sstables, and installs them
// with one atomic, durable ingest. Open therefore always finds a complete checkpoint.
type Storage struct {
	opts Options
	db   *pebble.DB

	writes     atomic.Uint64                 // incremented after each change of the stored pairs
	storedIDs  atomic.Pointer[storedIDIndex] // immutable; only Write, IndexIDs and PurgeIDs replace it
	filtersFit atomic.Bool                   // see FiltersFit; as of Open or the last Write

	purgedIDs   struct{ window, generation uint64 } // owned by PurgeIDs
	pass        compactionPass                      // owned by Compact
	compactions atomic.Uint64
}

// Open opens or creates the database in opts.Dir.
func Open(opts Options) (*Storage, error) {
	opts.setDefaults()
	db, err := openPebble(&opts)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", opts.Dir, err)
	}
	if err := removeTempTables(&opts); err != nil {
		db.Close()
		return nil, fmt.Errorf("remove temporary checkpoint files in %s: %w", opts.Dir, err)
	}
	return newStorage(opts, db), nil
}

func newStorage(opts Options, db *pebble.DB) *Storage {
	s := &Storage{opts: opts, db: db}
	s.storedIDs.Store(&storedIDIndex{firstWindow: math.MaxUint64}) // excludes no ID until IndexIDs is called
	s.updateFiltersFit()
	return s
}

// Close closes the database, which must not be in use.
func (s *Storage) Close() error { return s.db.Close() }

// Snapshot copies the database to dir, which must not exist. The sstables are hard-linked, not copied.
func (s *Storage) Snapshot(dir string) (err error) {
	defer func() { err = markCorrupt(s.opts.Dir, err) }()
	defer recoverPebblePanic(&err)
	return s.db.Checkpoint(dir) // Pebble's term for a snapshot directory is "checkpoint"
}

// Metrics returns Pebble's metrics. It waits for writes of the manifest.
func (s *Storage) Metrics() *pebble.Metrics { return s.db.Metrics() }

// Fetch implements kv.Storage. It seeks the keys in order with one iterator, which reuses its open tables and blocks.
func (s *Storage) Fetch(ctx context.Context, keys [][]byte) (kv.KeyView, error) {
	v := &keyView{storage: s, writes: s.writes.Load(), keys: keys, values: make([][]byte, len(keys))}
	order := make([]int, len(keys))
	for i := range order {
		order[i] = i
	}
	slices.SortFunc(order, func(a, b int) int { return bytes.Compare(keys[a], keys[b]) })
	it, err := s.db.NewIter(&pebble.IterOptions{UseL6Filters: s.filtersFit.Load()})
	if err != nil {
		return nil, err
	}
	for _, i := range order {
		// A key is its own prefix, so SeekPrefixGE finds only that key, and can use the Bloom filters.
		if it.SeekPrefixGE(keys[i]) {
			value, _ := it.ValueAndErr() // it.Error also returns the error
			v.values[i] = append([]byte{}, value...)
		}
		if err := it.Error(); err != nil {
			it.Close()
			return nil, err
		}
		if ctx.Err() != nil {
			break
		}
	}
	if err := it.Close(); err != nil {
		return nil, err
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	return v, nil
}

// Get returns a copy of a key's value, or nil if the key is absent.
func (s *Storage) Get(key []byte) ([]byte, error) {
	data, closer, err := s.db.Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	value := append([]byte{}, data...)
	return value, closer.Close()
}

// GetSorted looks up the keys that refs point to, which must be sorted. For each stored key, it
// calls found with the key's value in keys and with its stored value, which is valid only during
// the call. It is cheaper than Fetch if the keys are dense.
func (s *Storage) GetSorted(keys *kv.Buffer, refs []kv.Ref, found func(tag, value []byte) error) error {
	if len(refs) == 0 {
		return nil
	}
	last, _ := keys.At(refs[len(refs)-1].Pos)
	it, err := s.db.NewIter(&pebble.IterOptions{UpperBound: append(bytes.Clone(last), 0)})
	if err != nil {
		return err
	}
	defer it.Close()
	for _, ref := range refs {
		key, tag := keys.At(ref.Pos)
		if !it.SeekGE(key) {
			break // no more keys, or an error
		}
		if !bytes.Equal(it.Key(), key) {
			continue
		}
		value, err := it.ValueAndErr()
		if err == nil {
			err = found(tag, value)
		}
		if err != nil {
			return err
		}
	}
	return it.Error()
}

// keyView holds the values as of the fetch. In the rare case that the storage has changed
// since, it reads a key again. The fetch has then already loaded most of the blocks for that read.
type keyView struct {
	storage      *Storage
	writes       uint64 // Storage.writes before the fetch
	keys, values [][]byte
}

func (v *keyView) Value(i int) ([]byte, error) {
	if v.storage.writes.Load() != v.writes {
		return v.storage.Get(v.keys[i])
	}
	return v.values[i], nil
}

func (v *keyView) Close() {}

// maxCopiedBytes limits the memory of a rangeView.
const maxCopiedBytes = 1 << 20

var pairBuffers = sync.Pool{New: func() any { return new(kv.Buffer) }}

// FetchRange implements kv.Storage. It copies the first limit pairs. If they exceed maxCopiedBytes,
// it only loads their blocks into Pebble's block cache.
func (s *Storage) FetchRange(ctx context.Context, r kv.Range, limit int) (kv.RangeView, error) {
	v := &rangeView{storage: s, writes: s.writes.Load(), part: r, pairs: pairBuffers.Get().(*kv.Buffer)}
	size := 0
	err := s.Scan(r, func(key, value []byte) error {
		if limit--; limit < 0 && !bytes.Equal(key, r.Start) {
			v.next = bytes.Clone(key)
			v.part.End = v.next
			return kv.ErrStopScan
		}
		size += kv.PairBytes(key, value)
		if size <= maxCopiedBytes {
			v.pairs.Add(key, value)
		} else {
			v.releasePairs()
		}
		return nil
	})
	if err = errors.Join(err, ctx.Err()); err != nil {
		return nil, err
	}
	return v, nil
}

// rangeView holds the pairs as of the fetch. Like keyView, it reads them again if the storage has changed.
type rangeView struct {
	storage *Storage
	writes  uint64 // Storage.writes before the fetch
	part    kv.Range
	pairs   *kv.Buffer // a copy of part, or nil if it is too large
	next    []byte     // nil if part extends to the end of the range
}

func (v *rangeView) Scan(visit func(key, value []byte) bool) (next []byte, err error) {
	if v.pairs == nil || v.storage.writes.Load() != v.writes {
		return v.scanStorage(visit)
	}
	for pos := range v.pairs.Positions() {
		if !visit(v.pairs.At(pos)) {
			return nil, nil
		}
	}
	return v.next, nil
}

func (v *rangeView) scanStorage(visit func(key, value []byte) bool) (next []byte, err error) {
	next = v.next
	err = v.storage.Scan(v.part, func(key, value []byte) error {
		if visit(key, value) {
			return nil
		}
		next = nil
		return kv.ErrStopScan
	})
	return next, err
}

func (v *rangeView) Close() { v.releasePairs() }

func (v *rangeView) releasePairs() {
	if v.pairs != nil {
		v.pairs.Reset()
		pairBuffers.Put(v.pairs)
		v.pairs = nil
	}
}

// Scan calls fn with each key and value in span, until fn returns an error.
func (s *Storage) Scan(span kv.Range, fn kv.VisitFunc) error {
	it, err := s.db.NewIter(&pebble.IterOptions{LowerBound: span.Start, UpperBound: span.End})
	if err != nil {
		return err
	}
	return scanAndClose(it, fn)
}

func scanAndClose(it *pebble.Iterator, fn kv.VisitFunc) error {
	for ok := it.First(); ok; ok = it.Next() {
		value, err := it.ValueAndErr()
		if err == nil {
			err = fn(it.Key(), value)
		}
		if errors.Is(err, kv.ErrStopScan) {
			break
		}
		if err != nil {
			it.Close()
			return err
		}
	}
	return it.Close() // also returns the error that ended the iteration
}

func openPebble(opts *Options) (db *pebble.DB, err error) {
	defer recoverPebblePanic(&err)
	if db, err = pebble.Open(opts.Dir, PebbleOptions(*opts)); err != nil {
		return nil, markCorrupt(opts.Dir, err)
	}
	// Until Pebble has written its manifest once, its snapshots have an empty one, and look corrupt. Open usually
	// writes it, but not after a crash during the previous Open. A flush always does.
	if err := db.Flush(); err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return db, nil
}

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

// l0CompactionThreshold makes Pebble compact level 0 after eight checkpoints, because it counts each of them twice. A
// checkpoint spans most keys, so that compaction rewrites the whole next level. A higher value makes this rarer, but
// a read must consult each checkpoint in level 0.
const l0CompactionThreshold = 16

// PebbleOptions returns the options for a database that holds a ledger, and has no log of its own.
func PebbleOptions(opts Options) *pebble.Options {
	opts.setDefaults()
	o := &pebble.Options{
		FS:                          &stateFS{opts.FS, opts.Dir, opts.OnFatal},
		FormatMajorVersion:          pebble.FormatTableFormatV6, // the first with a checksum for the footer
		DisableWAL:                  true,
		CacheSize:                   opts.BlockCacheBytes,
		L0CompactionThreshold:       l0CompactionThreshold,
		L0StopWritesThreshold:       math.MaxInt32, // ingestion ignores it, and the flush in Open must not stall
		MemTableSize:                1 << 20,       // never written to
		Logger:                      pebbleLogger{opts.Logger, opts.OnFatal},
		DisableTableStats:           opts.DisableCompactions, // Compact needs them
		CompactionConcurrencyRange:  func() (int, int) { return 1, 1 },
		MaxOpenFiles:                1000,
		DisableAutomaticCompactions: opts.DisableCompactions,
	}
	o.EventListener = &pebble.EventListener{DataCorruption: func(i pebble.DataCorruptionInfo) {
		opts.OnCorruption(fmt.Errorf("%s: %w", i.Path, i.Details))
	}}
	// This is MinLZ on most processors. It stores rollups in about 6 % less space than the default, Snappy.
	o.ApplyCompressionSettings(func() pebble.DBCompressionSettings { return pebble.DBCompressionFastest })
	for i := range o.Levels {
		o.Levels[i].FilterPolicy = bloom.FilterPolicy(filterBitsPerKey)
		o.Levels[i].FilterType = pebble.TableFilter
		// Start a new block before a large value, such as cached results. Otherwise each read of the small values
		// before it would decompress megabytes.
		o.Levels[i].BlockSizeThreshold = 1 // percent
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
	if len(args) == 1 {
		if _, isError := args[0].(error); isError { // keep the cause, such as a full disk, for errors.Is
			format = strings.NewReplacer("%v", "%w", "%s", "%w").Replace(format)
		}
	}
	l.fatal(fmt.Errorf("pebble: "+format, args...))
}
