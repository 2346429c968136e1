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

// segmentMaker keeps one segment ready ahead of the writer: a spare one that
// was cut, or a new file filled with zeros. One goroutine makes segments, so
// that the writer only writes a header.
type segmentMaker struct {
	log *Log

	// used is how much of the active segment is, in thousandths; the writer tells.
	used atomic.Int64

	makerMu  sync.Mutex
	changed  *sync.Cond
	prepared *segment
	wanted   int64    // least size of the segment to be prepared, 0 if none is
	usual    int64    // size of the next one, up to SegmentBytes
	failure  error    // of the last attempt
	spares   []string // files of SegmentBytes to be used again
	number   uint64   // the highest in use
	waiters  int      // for a segment to be prepared
	stopped  bool
	done     chan struct{}
}

func (m *segmentMaker) init(l *Log) {
	m.log = l
	m.changed = sync.NewCond(&m.makerMu)
}

func (m *segmentMaker) start() {
	m.usual = m.next(m.log.active().size)
	if m.log.opts.Inline {
		return
	}
	m.done = make(chan struct{})
	go func() {
		defer close(m.done)
		m.run()
	}()
	m.prepare()
}

func (m *segmentMaker) stopMaking() {
	m.makerMu.Lock()
	m.stopped = true
	m.changed.Broadcast()
	m.makerMu.Unlock()
	if m.done != nil {
		<-m.done
	}
}

// prepare asks for a segment to be made.
func (m *segmentMaker) prepare() {
	m.makerMu.Lock()
	m.wanted = max(m.wanted, m.usual)
	m.changed.Broadcast()
	m.makerMu.Unlock()
}

// next is the size of a segment to follow one of the given size. After a small
// one they grow in steps, each of which is filled while the one before is used.
func (m *segmentMaker) next(size int64) int64 { return min(8*size, m.log.opts.SegmentBytes) }

// waitPrepared returns when a segment of at least so many bytes is ready, or an
// error that wraps ErrNoSpace if it can't be made.
func (m *segmentMaker) waitPrepared(size int64) error {
	if m.log.opts.Inline {
		return m.makeNow(size)
	}
	m.makerMu.Lock()
	defer m.makerMu.Unlock()
	m.failure = nil
	m.waiters++
	defer func() { m.waiters-- }()
	for m.prepared == nil || m.prepared.size < size {
		if m.failure != nil {
			return m.failure
		}
		if m.stopped || m.done == nil {
			return ErrClosed
		}
		m.wanted = max(m.wanted, padded64(size), m.usual)
		m.changed.Broadcast()
		m.changed.Wait()
	}
	return nil
}

// makeNow is waitPrepared where no goroutine makes segments.
func (m *segmentMaker) makeNow(size int64) error {
	former := m.prepared
	if former != nil && former.size >= size {
		return nil
	}
	size = max(padded64(size), m.usual)
	s, err := m.make(size, false)
	if err != nil {
		return err
	}
	m.prepared, m.usual = s, m.next(size)
	if former != nil {
		m.giveBack(former)
	}
	return nil
}

func padded64(n int64) int64 { return (n + BlockBytes - 1) &^ (BlockBytes - 1) }

// smallBytes is the size of a small segment, beside what it is made for.
const smallBytes = 256 << 10

// takePrepared hands the prepared segment to the writer, which has at least size
// bytes. Where there is none and no space, it makes a small one, if that will do.
func (m *segmentMaker) takePrepared(size int64, small bool) (*segment, error) {
	err := m.waitPrepared(size)
	if err != nil && !(small && errors.Is(err, ErrNoSpace)) {
		return nil, err
	}
	m.makerMu.Lock()
	s := m.prepared
	m.prepared = nil
	m.makerMu.Unlock()
	if err == nil {
		return s, nil
	}
	if s != nil {
		// It is too small, and can't wait: segments are begun in the order of
		// their numbers.
		m.giveBack(s)
	}
	return m.make(size, true)
}

func (m *segmentMaker) run() {
	m.makerMu.Lock()
	defer m.makerMu.Unlock()
	for {
		for !m.stopped && (m.wanted == 0 || m.prepared != nil && m.prepared.size >= m.wanted) {
			m.wanted = 0
			m.changed.Wait()
		}
		if m.stopped {
			return
		}
		size := m.wanted
		m.makerMu.Unlock()
		s, err := m.make(size, false)
		m.makerMu.Lock()
		var tooSmall *segment
		if err == nil {
			tooSmall, m.prepared = m.prepared, s
			m.usual = m.next(max(size, m.usual))
		}
		m.failure, m.wanted = err, 0
		m.changed.Broadcast()
		if tooSmall != nil {
			m.makerMu.Unlock()
			m.giveBack(tooSmall)
			m.makerMu.Lock()
		}
	}
}

// giveBack takes back a segment that was never begun.
func (m *segmentMaker) giveBack(s *segment) {
	s.file.Close()
	m.reuse(s) // else the next open does
}

// make returns a segment of at least size bytes, without a header. A small one
// is ready at once, and may be made below the floor of free space.
func (m *segmentMaker) make(size int64, small bool) (*segment, error) {
	opts := &m.log.opts
	m.makerMu.Lock()
	m.number++
	s := &segment{header: header{number: m.number}, size: opts.SegmentBytes}
	var from string
	if n := len(m.spares); n > 0 && size <= opts.SegmentBytes {
		from, m.spares = m.spares[n-1], m.spares[:n-1]
	}
	m.makerMu.Unlock()
	spare := from
	s.name = opts.FS.PathJoin(m.log.dir, segmentName(s.number))
	if from == "" {
		floor := opts.FloorBytes
		if s.size = size; small {
			s.size, floor = padded64(size)+min(smallBytes, opts.SegmentBytes/2&^(BlockBytes-1)), 0
		}
		from = s.name + ".tmp"
		if err := m.fill(from, s.size, floor, !small && !opts.Inline); err != nil {
			opts.FS.Remove(from)
			return nil, err
		}
	}
	err := m.enter(s, from)
	if spare != "" && errors.Is(err, fs.ErrNotExist) {
		// Somebody removed it. A spare is a saving, no need: there is one less to try.
		opts.Logger.Warn("a spare segment is gone", "file", spare)
		return m.make(size, small)
	}
	if err != nil {
		return nil, noSpace("make a segment", err)
	}
	return s, nil
}

// enter gives a file of the right size the segment's name and opens it.
func (m *segmentMaker) enter(s *segment, from string) error {
	fsys := m.log.opts.FS
	err := fsys.Rename(from, s.name)
	if err == nil {
		from = s.name
		err = syncDir(fsys, m.log.dir)
	}
	if err == nil {
		s.file, err = fsys.OpenDurable(s.name)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) && s.size == m.log.opts.SegmentBytes {
		m.makerMu.Lock()
		m.spares = append(m.spares, from)
		m.makerMu.Unlock()
	}
	return err
}

const (
	// fillChunkBytes is how much is written at once while a segment is filled, and
	// fillSyncBytes after how much it is synced: so little that a commit beside it
	// hardly waits. A sync has the file system write its journal as well.
	fillChunkBytes = 256 << 10
	fillSyncBytes  = 4 << 20
	// cachedChunkBytes is both where writes go through the page cache.
	cachedChunkBytes = 1 << 20
	// fillPause is after each chunk, unless the segment will be needed soon.
	fillPause = 20 * time.Millisecond
)

// fill makes a file of zeros, really written: blocks that are only reserved
// cost a durable write twice. They are not copied into the page cache, which
// would take a tenth of a processor while the log grows. With pauses it leaves the disk
// to commits, as long as nobody waits for the segment or soon will.
func (m *segmentMaker) fill(name string, size, floor int64, pauses bool) error {
	fsys := m.log.opts.FS
	if usage, err := fsys.GetDiskUsage(m.log.dir); err == nil && usage.AvailBytes < uint64(floor+size) {
		return fmt.Errorf("%w: %d bytes are free, a segment takes %d and %d must stay free", ErrNoSpace, usage.AvailBytes, size, floor)
	}
	f, err := fsys.Create(name, vfs.WriteCategoryUnspecified)
	if err != nil {
		return noSpace("make a segment", err)
	}
	direct := f.Fd() != vfs.InvalidFd && setDirect(f.Fd(), true) == nil
	zeros := alignedBuffer(int(min(cachedChunkBytes, size)))
	for filled, synced := int64(0), int64(0); filled < size && err == nil; {
		chunk, unsynced := int64(fillChunkBytes), int64(fillSyncBytes)
		if !direct {
			chunk, unsynced = cachedChunkBytes, cachedChunkBytes
		}
		n := min(size-filled, chunk)
		_, err = f.Write(zeros[:n])
		if direct && errors.Is(err, syscall.EINVAL) { // the file system takes no direct writes after all
			direct = false
			if err = setDirect(f.Fd(), false); err == nil {
				continue
			}
		}
		filled += n
		if err == nil && (filled-synced >= unsynced || filled == size) {
			err, synced = f.Sync(), filled
		}
		if m.isStopped() {
			err = ErrClosed
		}
		if err == nil && pauses && filled < size && !m.needed(filled, size) {
			time.Sleep(fillPause)
		}
	}
	if cerr := f.Close(); err == nil {
		err = cerr
	}
	return noSpace("fill a segment", err)
}

func (m *segmentMaker) isStopped() bool {
	m.makerMu.Lock()
	defer m.makerMu.Unlock()
	return m.stopped
}

// needed reports whether somebody waits for the segment that is being filled, or would have
// to if the present one went on to be used as fast as it was: the next one is ready when
// seven eighths of it are.
func (m *segmentMaker) needed(filled, size int64) bool {
	m.makerMu.Lock()
	defer m.makerMu.Unlock()
	return m.waiters > 0 || float64(filled)/float64(size) < float64(m.used.Load())/1000+1./8
}

func noSpace(what string, err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT):
		return fmt.Errorf("%w: %s: %w", ErrNoSpace, what, err)
	default:
		return fmt.Errorf("%s: %w", what, err)
	}
}

// recycle keeps cut segments for use, as many as Spare, and removes the rest;
// oldest first, each durably, so that a gap between segments is damage. One
// that can't be taken away stays the first to go.
func (l *Log) recycle() error {
	l.recycling.Lock()
	defer l.recycling.Unlock()
	for {
		l.mu.Lock()
		if len(l.cut) == 0 {
			l.mu.Unlock()
			return nil
		}
		s := l.cut[0]
		l.mu.Unlock()
		l.closeUnread(s) // nothing that counts was written since its last sync
		if err := l.segmentMaker.reuse(s); err != nil {
			return fmt.Errorf("recycle %s: %w", s.name, err)
		}
		l.mu.Lock()
		l.cut = l.cut[1:]
		l.mu.Unlock()
	}
}

// closeUnread closes a segment that is not part of the log any more, once
// nobody reads it.
func (l *Log) closeUnread(s *segment) error {
	l.mu.Lock()
	for s.readers > 0 {
		l.unread.Wait()
	}
	file := s.file
	s.file = nil
	l.mu.Unlock()
	if file == nil {
		return nil
	}
	return file.Close()
}

// reuse makes the file of a closed segment a spare, or removes it. It may be
// called again after an error.
func (m *segmentMaker) reuse(s *segment) error {
	fsys := m.log.opts.FS
	m.makerMu.Lock()
	keep := len(m.spares) < m.log.opts.Spare && s.size == m.log.opts.SegmentBytes
	m.makerMu.Unlock()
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
	if err := syncDir(fsys, m.log.dir); err != nil {
		return err
	}
	if keep {
		m.makerMu.Lock()
		m.spares = append(m.spares, spare)
		m.makerMu.Unlock()
	}
	return nil
}

func syncDir(fsys vfs.FS, dir string) error {
	f, err := fsys.OpenDir(dir)
	if err != nil {
		return err
	}
	err = f.Sync()
	if cerr := f.Close(); err == nil {
		err = cerr
	}
	return err
}
