package wal

import (
	"errors"
	"fmt"
	"io/fs"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// allocator keeps one segment prepared ahead of the writer, either a spare or a new zero-filled file.
// It runs on its own goroutine, so that rotating to a new segment costs the writer only a header
// write.
type allocator struct {
	log *Log

	// usedPermille is the used fraction of the active segment, in thousandths. The writer sets it.
	usedPermille atomic.Int64

	allocMu       sync.Mutex // guards the fields below
	changed       *sync.Cond
	prepared      *segment
	requestedSize int64    // minimum size of the requested segment, or 0 if there is no request
	nextSize      int64    // default size of the next segment; grows to SegmentBytes
	allocErr      error    // error from the last allocation
	spares        []string // reusable files of SegmentBytes each
	maxNumber     uint64   // highest segment number in use
	waiters       int      // goroutines blocked in waitPrepared
	stopped       bool
	done          chan struct{}
}

func (a *allocator) init(l *Log) {
	a.log = l
	a.changed = sync.NewCond(&a.allocMu)
}

func (a *allocator) startAllocator() {
	a.nextSize = a.sizeAfter(a.log.active().size)
	if a.log.opts.Inline {
		return
	}
	a.done = make(chan struct{})
	go func() {
		defer close(a.done)
		a.run()
	}()
	a.prepare()
}

func (a *allocator) stopAllocator() {
	a.allocMu.Lock()
	a.stopped = true
	a.changed.Broadcast()
	a.allocMu.Unlock()
	if a.done != nil {
		<-a.done
	}
}

// prepare asks the background goroutine to prepare the next segment.
func (a *allocator) prepare() {
	a.allocMu.Lock()
	a.requestedSize = max(a.requestedSize, a.nextSize)
	a.changed.Broadcast()
	a.allocMu.Unlock()
}

// sizeAfter returns the size of the segment that follows a segment of the given size. Sizes grow in
// steps, so that each segment can be zero-filled before its predecessor is full.
func (a *allocator) sizeAfter(size int64) int64 { return min(8*size, a.log.opts.SegmentBytes) }

// waitPrepared blocks until a segment of at least size bytes is prepared. If the disk is too full, the
// error wraps ErrNoSpace.
func (a *allocator) waitPrepared(size int64) error {
	if a.log.opts.Inline {
		return a.prepareInline(size)
	}
	a.allocMu.Lock()
	defer a.allocMu.Unlock()
	a.allocErr = nil
	a.waiters++
	defer func() { a.waiters-- }()
	for a.prepared == nil || a.prepared.size < size {
		if a.allocErr != nil {
			return a.allocErr
		}
		if a.stopped || a.done == nil {
			return ErrClosed
		}
		a.requestedSize = max(a.requestedSize, padded64(size), a.nextSize)
		a.changed.Broadcast()
		a.changed.Wait()
	}
	return nil
}

// prepareInline implements waitPrepared for Options.Inline.
func (a *allocator) prepareInline(size int64) error {
	old := a.prepared
	if old != nil && old.size >= size {
		return nil
	}
	size = max(padded64(size), a.nextSize)
	s, err := a.allocate(size, false /* small */)
	if err != nil {
		return err
	}
	a.prepared, a.nextSize = s, a.sizeAfter(size)
	if old != nil {
		a.discard(old)
	}
	return nil
}

func padded64(n int64) int64 { return (n + BlockBytes - 1) &^ (BlockBytes - 1) }

// smallSegmentBytes is the space that a small segment has in addition to the size requested.
const smallSegmentBytes = 256 << 10

// takePrepared returns a segment of at least size bytes for the writer to activate. If the disk is too
// full for a regular segment and allowSmall is set, it allocates a small segment.
func (a *allocator) takePrepared(size int64, allowSmall bool) (*segment, error) {
	err := a.waitPrepared(size)
	if err != nil && !(allowSmall && errors.Is(err, ErrNoSpace)) {
		return nil, err
	}
	a.allocMu.Lock()
	s := a.prepared
	a.prepared = nil
	a.allocMu.Unlock()
	if err == nil && a.dropIfDamaged(s.name, s.size) {
		s.file.Close()
		return a.takePrepared(size, allowSmall)
	}
	if err == nil {
		return s, nil
	}
	if s != nil {
		// The prepared segment is too small. It cannot be kept for later, because segments must be
		// activated in numerical order.
		a.discard(s)
	}
	return a.allocate(size, true /* small */)
}

func (a *allocator) run() {
	a.allocMu.Lock()
	defer a.allocMu.Unlock()
	for {
		for !a.stopped && (a.requestedSize == 0 || a.prepared != nil && a.prepared.size >= a.requestedSize) {
			a.requestedSize = 0
			a.changed.Wait()
		}
		if a.stopped {
			return
		}
		size := a.requestedSize
		a.allocMu.Unlock()
		s, err := a.allocate(size, false /* small */)
		a.allocMu.Lock()
		var tooSmall *segment
		if err == nil {
			tooSmall, a.prepared = a.prepared, s
			a.nextSize = a.sizeAfter(max(size, a.nextSize))
		}
		a.allocErr, a.requestedSize = err, 0
		a.changed.Broadcast()
		if tooSmall != nil {
			a.allocMu.Unlock()
			a.discard(tooSmall)
			a.allocMu.Lock()
		}
	}
}

// discard recycles a segment that was never activated.
func (a *allocator) discard(s *segment) {
	s.file.Close()
	_ = a.recycleFile(s) // on failure, the next Open retries
}

// allocate returns a segment of at least size bytes, without a header. It prefers a spare. Otherwise,
// if small is set, it creates a small file, which is quick to fill and exempt from
// Options.MinFreeBytes.
func (a *allocator) allocate(size int64, small bool) (*segment, error) {
	opts := &a.log.opts
	a.allocMu.Lock()
	a.maxNumber++
	s := &segment{header: header{number: a.maxNumber, size: opts.SegmentBytes}}
	var from string
	if len(a.spares) > 0 && size <= opts.SegmentBytes {
		from, a.spares = a.spares[0], a.spares[1:] // oldest first, so that no spare keeps old entries forever
	}
	a.allocMu.Unlock()
	if from != "" && a.dropIfDamaged(from, s.size) {
		return a.allocate(size, small)
	}
	s.name = opts.FS.PathJoin(a.log.dir, segmentName(s.number))
	if from == "" {
		minFree := opts.MinFreeBytes
		s.size = size
		if small {
			halfSegment := (opts.SegmentBytes / 2) &^ (BlockBytes - 1) // rounded down to whole blocks
			s.size = padded64(size) + min(smallSegmentBytes, halfSegment)
			minFree = 0
		}
		from = s.name + ".tmp"
		throttle := !small && !opts.Inline
		if err := a.zeroFill(from, s.size, minFree, throttle); err != nil {
			_ = opts.FS.Remove(from)
			return nil, err
		}
	}
	if err := a.install(s, from); err != nil {
		return nil, wrapDiskError("create segment", err)
	}
	return s, nil
}

// dropIfDamaged removes a spare or prepared file and returns true if it is missing or has the wrong
// size. The file holds no data yet, but activating it would make the log corrupt.
func (a *allocator) dropIfDamaged(name string, size int64) bool {
	opts := &a.log.opts
	info, err := opts.FS.Stat(name)
	damaged := errors.Is(err, fs.ErrNotExist) || err == nil && info.Size() != size
	if damaged {
		opts.Logger.Warn("unused log segment is missing or has the wrong size", "file", name)
		_ = opts.FS.Remove(name) // on failure, the next Open retries
	}
	return damaged
}

// install durably renames the file from to the segment's name and opens it. On failure, a full-size
// file is kept as a spare.
func (a *allocator) install(s *segment, from string) error {
	fsys := a.log.opts.FS
	err := fsys.Rename(from, s.name)
	if err == nil {
		from = s.name
		err = SyncDir(fsys, a.log.dir)
	}
	if err == nil {
		s.file, err = fsys.OpenDurable(s.name)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) && s.size == a.log.opts.SegmentBytes {
		a.allocMu.Lock()
		a.spares = append(a.spares, from)
		a.allocMu.Unlock()
	}
	return err
}

const (
	// fillChunkBytes is the size of each write during zero-filling, and fillSyncBytes is the amount
	// written between syncs. Both are small enough that concurrent commits are barely delayed. Syncs
	// are less frequent because they also flush the file system's journal.
	fillChunkBytes = 256 << 10
	fillSyncBytes  = 4 << 20
	// cachedChunkBytes replaces both values if direct I/O is unavailable.
	cachedChunkBytes = 1 << 20
	// fillDelay is the sleep after each chunk, unless the segment will be needed soon.
	fillDelay = 20 * time.Millisecond
)

// zeroFill creates a file of the given size, provided that minFree bytes remain free. It writes actual
// zeros, because a durable write to blocks that are merely preallocated costs twice as much. It
// bypasses the page cache, which would use a tenth of a CPU while the log grows. If throttle is set,
// it sleeps between chunks to leave disk bandwidth for commits.
func (a *allocator) zeroFill(name string, size, minFree int64, throttle bool) error {
	fsys := a.log.opts.FS
	if usage, err := fsys.GetDiskUsage(a.log.dir); err == nil && usage.AvailBytes < uint64(minFree+size) {
		return fmt.Errorf("%w: %d bytes are free, but a segment needs %d and %d must remain free",
			ErrNoSpace, usage.AvailBytes, size, minFree)
	}
	f, err := fsys.Create(name, vfs.WriteCategoryUnspecified)
	if err != nil {
		return wrapDiskError("create segment", err)
	}
	direct := f.Fd() != vfs.InvalidFd && setDirect(f.Fd(), true) == nil
	zeros := alignedBuffer(int(min(cachedChunkBytes, size)))
	for filled, synced := int64(0), int64(0); filled < size && err == nil; {
		chunk, syncEvery := int64(fillChunkBytes), int64(fillSyncBytes)
		if !direct {
			chunk, syncEvery = cachedChunkBytes, cachedChunkBytes
		}
		n := min(size-filled, chunk)
		_, err = f.Write(zeros[:n])
		if direct && errors.Is(err, syscall.EINVAL) { // the file system rejects direct writes
			direct = false
			if err = setDirect(f.Fd(), false); err == nil {
				continue
			}
		}
		filled += n
		if err == nil && (filled-synced >= syncEvery || filled == size) {
			err = f.Sync()
			synced = filled
		}
		if a.isStopped() {
			err = ErrClosed
		}
		if err == nil && throttle && filled < size && !a.isUrgent(filled, size) {
			time.Sleep(fillDelay)
		}
	}
	if cerr := f.Close(); err == nil {
		err = cerr
	}
	return wrapDiskError("zero-fill segment", err)
}

func (a *allocator) isStopped() bool {
	a.allocMu.Lock()
	defer a.allocMu.Unlock()
	return a.stopped
}

// isUrgent reports whether zero-filling should run at full speed, because the writer is waiting or
// catching up. The target is to finish by the time the active segment is seven eighths full.
func (a *allocator) isUrgent(filled, size int64) bool {
	a.allocMu.Lock()
	defer a.allocMu.Unlock()
	const lead = 1.0 / 8
	filledFraction := float64(filled) / float64(size)
	usedFraction := float64(a.usedPermille.Load()) / 1000
	return a.waiters > 0 || filledFraction < usedFraction+lead
}

// wrapDiskError adds op to a non-nil err, and also wraps ErrNoSpace if the disk or quota is full.
func wrapDiskError(op string, err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT):
		return fmt.Errorf("%w: %s: %w", ErrNoSpace, op, err)
	default:
		return fmt.Errorf("%s: %w", op, err)
	}
}

// recycle turns obsolete segments into spares, up to MaxSpares, and removes the rest. It proceeds
// oldest first and syncs each step, so that a gap between segments always indicates corruption. After
// an error, the next call resumes with the same segment.
func (l *Log) recycle() error {
	l.recycleMu.Lock()
	defer l.recycleMu.Unlock()
	for {
		l.mu.Lock()
		if len(l.obsolete) == 0 {
			l.mu.Unlock()
			return nil
		}
		s := l.obsolete[0]
		l.mu.Unlock()
		_ = l.closeSegment(s) // a close error is harmless: the file has no unsynced data that matters
		if err := l.allocator.recycleFile(s); err != nil {
			return fmt.Errorf("recycle %s: %w", s.name, err)
		}
		l.mu.Lock()
		l.obsolete = l.obsolete[1:]
		l.mu.Unlock()
	}
}

// closeSegment waits for the readers of s to finish and closes its file. The segment must no longer be
// part of the log.
func (l *Log) closeSegment(s *segment) error {
	l.mu.Lock()
	for s.readers > 0 {
		l.readersDone.Wait()
	}
	file := s.file
	s.file = nil
	l.mu.Unlock()
	if file == nil {
		return nil
	}
	return file.Close()
}

// recycleFile turns the file of a closed segment into a spare, or removes it. It is safe to retry
// after an error.
func (a *allocator) recycleFile(s *segment) error {
	fsys := a.log.opts.FS
	a.allocMu.Lock()
	keep := len(a.spares) < a.log.opts.MaxSpares && s.size == a.log.opts.SegmentBytes
	a.allocMu.Unlock()
	spare := s.name + spareExt
	var err error
	if keep {
		err = fsys.Rename(s.name, spare)
	} else {
		err = fsys.Remove(s.name)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := SyncDir(fsys, a.log.dir); err != nil {
		return err
	}
	if keep {
		a.allocMu.Lock()
		a.spares = append(a.spares, spare)
		a.allocMu.Unlock()
	}
	return nil
}
