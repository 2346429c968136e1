// Package lsm stores the ledger of one shard in Pebble, a log-structured merge tree, whose sstables are blobs in the
// database. It implements the reads of kv.Storage. SlateDB has a similar design, on object stores.
//
// The shard's ring is the log, so Pebble's own log is off. A committed record goes through these steps:
//
//  1. Apply adds it to the overlay, which is in memory and takes precedence over Pebble (overlay.go).
//  2. A flush passes the overlay to Pebble, which writes sstables. Its file system uploads them as blobs (fs.go).
//  3. The flush uploads a root: a copy of Pebble's manifest, and the list of blobs (root.go).
//  4. One compare-and-swap stores the root and its ring offset in the shard's head.
//
// A new owner opens the root that the head names, and replays the later records. It copies no data. blobs.go has the
// rules for deleting blobs.
//
// Pebble never sees a transient error. The file system repeats a failed call until it succeeds or
// the Store stops, and a stopped Store returns no data. Neither a timeout nor a missing blob can
// therefore look like an absent key.
package lsm

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"github.com/cockroachdb/pebble/v2/objstorage/objstorageprovider"
	"golang.org/x/sync/semaphore"

	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/ledger/pebblekv"
	"github.com/quipudb/quipu/internal/tablestore/ring"
	"github.com/quipudb/quipu/internal/tablestore/table"
)

// ErrCorrupt means that a blob is missing or damaged. That is data loss only if the reader still
// owns the shard, because a successor deletes the blobs that it no longer needs.
var ErrCorrupt = errors.New("missing or corrupt blob")

var errClosed = errors.New("the shard's storage is closed")

const (
	compactionsPerNode = 2
	// filterBitsPerKey gives about 0.4 % false positives per sstable. Each costs a read of the database.
	filterBitsPerKey = 12
)

// Resources holds the memory and the compaction slots that the Stores of one node share.
type Resources struct {
	blocks      *pebble.Cache
	readahead   *readaheadCache
	compactions *semaphore.Weighted

	// Each overlay may use overlayReserve, and the part of overlayPool that the others leave free.
	overlayReserve, overlayPool int64
	overlayBytes, filterBytes   atomic.Int64 // the sums over all Stores
}

// NewResources returns the Resources for up to the given number of shards.
func NewResources(shards int, blockCacheBytes, overlayBytes int64) *Resources {
	reserved := overlayBytes / 4
	return &Resources{
		blocks:         pebble.NewCache(blockCacheBytes),
		readahead:      newReadaheadCache(),
		compactions:    semaphore.NewWeighted(compactionsPerNode),
		overlayReserve: reserved / int64(shards),
		overlayPool:    overlayBytes - reserved,
	}
}

// Close frees the block cache once all Stores are closed. It may be called only once.
func (r *Resources) Close() { r.blocks.Unref() }

// Config configures a Store. All fields but Discard are required.
type Config struct {
	Blobs     table.Blobs
	Resources *Resources
	// Shard, Fence and Checkpoint are those of the head right after the takeover.
	Shard      int
	Fence      table.Fence
	Checkpoint ring.Checkpoint
	// Discard opens an empty Store, whose first root replaces the data of Checkpoint.
	Discard bool
	// Commit stores a checkpoint in the head, and returns nil only if that is known to have succeeded. Calls are
	// sequential, and a failed call is repeated until the Store stops.
	Commit func(context.Context, ring.Checkpoint) error
	Logger *slog.Logger
}

// Store is the storage of a shard during one ownership. It is safe for concurrent use, except that calls of Apply must
// be sequential. The caller must call Close, even after the Store has stopped by itself.
type Store struct {
	resources *Resources
	blobs     *blobStore
	fs        *blobFS
	db        *pebble.DB
	scheduler *scheduler
	ctx       context.Context // canceled when the Store stops
	tasks     sync.WaitGroup
	closeOnce sync.Once
	// Each goroutine that reads Pebble holds one of these. They are separate so that slow scans cannot block commits.
	lookups, scanners *semaphore.Weighted

	flushDue       background.Signal
	lastSmallFlush time.Time // used only by the flusher

	mu sync.RWMutex
	// oldest is the first layer that is not yet in Pebble, and active is the layer that Apply changes. They are the same
	// layer, or adjacent layers.
	oldest, active *layer
	maxUUID        string // the largest UUIDv7 in Pebble

	compacting           atomic.Bool  // StartCompactions has been called
	droppedRange         atomic.Bool  // a flush has deleted a range since the last call of reclaim
	purgedAt             atomic.Int64 // see rootContents.PurgedAt
	flushes, filterBytes atomic.Int64
}

// Open opens the root of cfg.Checkpoint, and writes nothing. The caller must apply the records after the checkpoint
// before it reads. ctx limits only the call.
func Open(ctx context.Context, cfg Config) (*Store, error) {
	first := newLayer(cfg.Checkpoint.Offset)
	s := &Store{
		resources: cfg.Resources, scheduler: newScheduler(), flushDue: background.NewSignal(), oldest: first, active: first,
		lookups: semaphore.NewWeighted(maxReaders), scanners: semaphore.NewWeighted(maxReaders),
	}
	s.blobs = newBlobStore(context.Background(), cfg, s.flushDue)
	s.ctx = s.blobs.ctx
	detach := context.AfterFunc(ctx, func() { s.blobs.stop(ctx.Err()) })
	err := s.open(cfg)
	detach()
	if err != nil {
		s.blobs.stop(err) // keeps an earlier cause, which is more precise
		s.Close()
		return nil, s.Err()
	}
	return s, nil
}

func (s *Store) open(cfg Config) error {
	root, err := s.blobs.takeOver(cfg.Checkpoint)
	if err != nil {
		return err
	}
	if cfg.Discard {
		for path := range root.Tables {
			s.blobs.removeTable(path)
		}
		root.Files, root.Tables = nil, nil
	}
	s.purgedAt.Store(root.PurgedAt)
	if s.fs, err = newBlobFS(s.blobs, s.resources.readahead, root); err != nil {
		return err
	}
	if s.db, err = pebble.Open(dir, s.pebbleOptions(cfg.Logger)); err != nil {
		return err
	}
	return s.loadMaxUUID()
}

func (s *Store) pebbleOptions(logger *slog.Logger) *pebble.Options {
	o := pebblekv.PebbleOptions(pebblekv.Options{Logger: logger})
	o.FS, o.Cache = s.fs, s.resources.blocks
	o.EventListener = &pebble.EventListener{
		DataCorruption: func(i pebble.DataCorruptionInfo) {
			s.blobs.stop(fmt.Errorf("%w %s: %w", ErrCorrupt, s.blobs.find(i.Path).ID, i.Details))
		},
		BackgroundError: func(err error) {
			if !errors.Is(err, pebble.ErrCancelledCompaction) {
				s.blobs.stop(err)
			}
		},
	}
	// Pebble flushes a batch that exceeds the memtable directly, so idle shards need almost no memory.
	o.MemTableSize = 32 << 10
	o.MemTableStopWritesThreshold = math.MaxInt32 // Pebble's write stall cannot be canceled; see Backlogged
	o.MaxManifestFileSize = 1 << 10               // every root includes the manifest
	o.MaxOpenFiles = 10_000
	o.L0CompactionThreshold = 8 // four flushes
	o.LBaseMaxBytes = 8 << 20   // a flush spans all key families, so its compaction rewrites this whole level
	o.Experimental.FileCacheShards = 1
	o.Experimental.ReadSamplingMultiplier = -1 // reads start no compactions
	o.Experimental.CompactionScheduler = s.scheduler
	o.Local.ReadaheadConfig = objstorageprovider.NewReadaheadConfig()
	o.Local.ReadaheadConfig.Set(objstorageprovider.FadviseSequential, objstorageprovider.NoReadahead) // see blobReader
	for i := range o.Levels {
		o.Levels[i].FilterPolicy = bloom.FilterPolicy(filterBitsPerKey)
		o.TargetFileSizes[i] = min(int64(2<<20)<<i, 8<<20) // Pebble may double it
	}
	return o
}

// Start starts flushes and the deletion of blobs. Config.Commit must work from now on.
func (s *Store) Start() {
	s.run(s.runFlusher)
	s.run(s.blobs.runCollector)
	s.run(func() error { return s.scheduler.run(s.ctx, s.resources.compactions) })
	s.every(reclaimInterval, s.reclaim)
	s.every(expiryInterval, s.dropExpired)
}

// run starts a task, whose error stops the Store.
func (s *Store) run(task func() error) { s.tasks.Go(func() { s.blobs.stop(task()) }) }

// every runs step periodically. The first run is early, or a shard that often changes its owner would never get to it.
func (s *Store) every(interval time.Duration, step func() error) {
	const firstDelay = 10 * time.Second
	s.run(func() (err error) {
		for delay := firstDelay; err == nil && background.Sleep(s.ctx, delay); delay = interval {
			err = step()
		}
		return err
	})
}

// Done returns a channel that is closed when the Store has stopped.
func (s *Store) Done() <-chan struct{} { return s.ctx.Done() }

// Err returns the reason why the Store has stopped, or nil if it is running.
func (s *Store) Err() error { return context.Cause(s.ctx) }

// Close stops the Store without a flush, and waits for its goroutines. It is idempotent, and must not run concurrently
// with Apply or Import.
func (s *Store) Close() {
	s.closeOnce.Do(func() {
		s.blobs.stop(errClosed)
		s.tasks.Wait()
		_ = s.lookups.Acquire(context.Background(), maxReaders) // fails only if its context ends
		_ = s.scanners.Acquire(context.Background(), maxReaders)
		if s.db != nil {
			s.db.Close() // its files are in memory, and are discarded
		}
		stats := s.Stats()
		s.resources.overlayBytes.Add(-stats.OverlayBytes)
		s.resources.filterBytes.Add(-stats.FilterBytes)
	})
}

// Stats describes a Store. The counts start at Open.
type Stats struct {
	// OverlayBytes estimates the memory of the records that are not flushed.
	OverlayBytes int64
	// Blobs is the number of sstables in use, and BlobBytes is their size. ObsoleteBlobs await deletion.
	Blobs, BlobBytes, ObsoleteBlobs int64
	// FilterBytes estimates the size of the Bloom filters that should fit in the block cache.
	FilterBytes             int64
	Flushes, Compactions    int64
	BytesRead, BytesWritten int64 // of blobs
}

// Stats returns the current statistics. It does no I/O.
func (s *Store) Stats() Stats {
	stats := s.blobs.stats()
	stats.FilterBytes = s.filterBytes.Load()
	stats.Flushes = s.flushes.Load()
	stats.Compactions = s.scheduler.compactions.Load()
	s.mu.RLock()
	defer s.mu.RUnlock()
	stats.OverlayBytes = s.overlayBytes()
	return stats
}
