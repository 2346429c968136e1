package wal

import (
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// listing classifies the files in the log directory.
type listing struct {
	live      []*segment // the chain of segments with valid headers, oldest first; not yet open
	obsolete  []*segment // discarded by Restart, oldest first
	unused    []*segment // prepared but never activated
	spares    []string
	tmp       []string // partially zero-filled files
	maxNumber uint64   // highest segment number seen
}

// listSegments classifies the files in dir and checks that no live segment is missing. It modifies
// nothing.
func listSegments(fsys vfs.FS, dir string) (listing, error) {
	names, err := fsys.List(dir)
	if err != nil {
		return listing{}, readError(dir, 0, err)
	}
	slices.Sort(names)    // numbers have a fixed width, so this sorts numerically
	slices.Reverse(names) // newest first
	var files listing
	for _, base := range names {
		name := fsys.PathJoin(dir, base)
		switch {
		case strings.HasSuffix(base, ".tmp"):
			files.tmp = append(files.tmp, name)
			continue
		case strings.HasSuffix(base, spareExt):
			files.spares = append(files.spares, name)
			if n, ok := parseSegmentName(strings.TrimSuffix(base, spareExt)); ok {
				files.maxNumber = max(files.maxNumber, n)
			}
			continue
		}
		number, ok := parseSegmentName(base)
		if !ok {
			continue
		}
		files.maxNumber = max(files.maxNumber, number)
		if n := len(files.live); n > 0 && files.live[n-1].prevNumber == 0 {
			// A newer segment has no predecessor, so the log starts there.
			info, err := fsys.Stat(name)
			if err != nil {
				return listing{}, err
			}
			files.obsolete = append(files.obsolete, &segment{header: header{number: number, size: info.Size()}, name: name})
			continue
		}
		s, activated, err := readHeader(fsys, name, number)
		if err != nil {
			return listing{}, err
		}
		if activated {
			files.live = append(files.live, s)
		} else {
			files.unused = append(files.unused, s)
		}
	}
	slices.Reverse(files.live)
	slices.Reverse(files.obsolete)
	for i := 1; i < len(files.live); i++ {
		if s := files.live[i]; s.prevNumber != files.live[i-1].number {
			missing := fsys.PathJoin(dir, segmentName(s.prevNumber))
			return listing{}, &CorruptionError{
				File: missing, Reason: fmt.Sprintf("segment is missing, but %s refers to it", s.name),
			}
		}
	}
	// Truncate may have removed the predecessor of the first segment, but it never leaves it without a header.
	for _, s := range files.unused {
		if len(files.live) > 0 && s.number == files.live[0].prevNumber {
			return listing{}, &CorruptionError{
				File: s.name, Reason: fmt.Sprintf("invalid header, but %s refers to it", files.live[0].name),
			}
		}
	}
	return files, nil
}

// readHeader reads a segment's header and reports whether the segment was activated. An invalid header
// is corruption if the segment contains a frame that was written after activation.
func readHeader(fsys vfs.FS, name string, number uint64) (s *segment, activated bool, err error) {
	file, err := fsys.Open(name)
	if err != nil {
		return nil, false, readError(name, 0, err)
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return nil, false, readError(name, 0, err)
	}
	s = &segment{header: header{number: number, size: info.Size()}, name: name}
	block := make([]byte, BlockBytes)
	if _, err := file.ReadAt(block, 0); err != nil && !errors.Is(err, io.EOF) {
		return nil, false, readError(name, 0, err)
	}
	h, err := decodeHeader(block, number)
	switch {
	case err == nil && h.size != s.size:
		reason := fmt.Sprintf("file has %d bytes, but its header records %d", s.size, h.size)
		return nil, false, &CorruptionError{File: name, Offset: min(s.size, h.size), Reason: reason}
	case err == nil && (h.firstIndex == 0 || h.firstIndex > math.MaxInt64): // index arithmetic could wrap around
		return nil, false, &CorruptionError{File: name, Reason: fmt.Sprintf("first index %d is out of range", h.firstIndex)}
	case err == nil:
		s.header = h
		return s, true, nil
	case !errors.Is(err, errNoHeader):
		return nil, false, fmt.Errorf("%s: %w", name, err)
	}
	off, ok, err := findFrame(file, s, 0)
	if err != nil {
		return nil, false, err
	}
	if ok {
		return nil, false, &CorruptionError{
			File: name, Reason: fmt.Sprintf("invalid header followed by a valid frame at offset %d", off),
		}
	}
	return s, false, nil
}

// findFrame returns the offset of the first valid frame at or after from. It skips copy frames, which
// are written before the header.
func findFrame(file vfs.File, s *segment, from int64) (int64, bool, error) {
	r := frameReader{file: file, segment: s}
	for off := max(padded64(from), BlockBytes); off < s.size; off += BlockBytes {
		f, ok, err := r.read(off)
		if err != nil {
			return 0, false, err
		}
		if ok && f.kind != frameCopy {
			return off, true, nil
		}
	}
	return 0, false, nil
}

// frameReader reads a segment's frames through a sliding buffer. A segment may be mostly empty, and
// allocating memory for all of it would take longer than reading it.
type frameReader struct {
	file    vfs.File
	segment *segment
	buf     []byte
	off     int64 // file offset of buf
}

const readBufferBytes = 1 << 20

// read returns the frame at off, if there is one. Its payload is valid until
// the next call.
func (r *frameReader) read(off int64) (frame, bool, error) {
	head, err := r.bytes(off, frameHeaderBytes)
	if err != nil {
		return frame{}, false, err
	}
	n, ok := frameLength(head)
	if !ok || n > r.segment.size-off {
		return frame{}, false, nil
	}
	data, err := r.bytes(off, n)
	if err != nil {
		return frame{}, false, err
	}
	f, ok := decodeFrame(data, r.segment.number, off)
	return f, ok, nil
}

// bytes returns n bytes starting at off, or fewer at the end of the file.
func (r *frameReader) bytes(off, n int64) ([]byte, error) {
	if off < r.off || off+n > r.off+int64(len(r.buf)) {
		if want := max(n, min(readBufferBytes, r.segment.size-off)); int64(cap(r.buf)) < want {
			r.buf = make([]byte, want)
		}
		r.buf = r.buf[:cap(r.buf)]
		got, err := r.file.ReadAt(r.buf, off)
		if err != nil && !errors.Is(err, io.EOF) {
			r.buf = r.buf[:0]
			return nil, readError(r.segment.name, off, err)
		}
		r.buf, r.off = r.buf[:got], off
	}
	data := r.buf[off-r.off:]
	return data[:min(n, int64(len(data)))], nil
}

// scanResult summarizes the frames of a segment.
type scanResult struct {
	end          int64     // offset after the last valid frame
	confirmedEnd int64     // offset up to which the segment is known to be durable
	prevSum      uint64    // checksum of the last frame
	lastKind     frameKind // kind of the last frame, or 0 if there are no frames
	// tail holds the entries of the last frame if that frame is unconfirmed.
	tail   []Entry
	frames int
}

// hasUnconfirmedTail reports whether the last frame is an append that may exist only in the page
// cache.
func (sc *scanResult) hasUnconfirmedTail() bool {
	return sc.lastKind == frameAppend && sc.confirmedEnd < sc.end
}

// scanSegment reads a segment's frames in order. It calls onState with each hard state, and onEntry
// with each entry and the file offset of its data. knownEnd is the offset at which the frames must
// end, as recorded in the next segment's header, or 0 if it is unknown.
func scanSegment(
	fsys vfs.FS, s *segment, knownEnd int64, onEntry func(e Entry, off int64) error, onState func(State),
) (scanResult, error) {
	file, err := fsys.Open(s.name)
	if err != nil {
		return scanResult{}, readError(s.name, 0, err)
	}
	defer file.Close()
	corruption := func(off int64, format string, args ...any) error {
		return &CorruptionError{File: s.name, Offset: off, Reason: fmt.Sprintf(format, args...)}
	}
	sc := scanResult{end: BlockBytes, confirmedEnd: BlockBytes, prevSum: chainStart(s.number)}
	if knownEnd > s.size {
		return scanResult{}, corruption(s.size, "file ends before confirmed offset %d", knownEnd)
	}
	r := frameReader{file: file, segment: s}
	lastFrameOff := int64(0)
	for knownEnd == 0 || sc.end < knownEnd {
		if sc.end >= s.size {
			break
		}
		f, ok, err := r.read(sc.end)
		if err != nil {
			return scanResult{}, err
		}
		if !ok {
			if knownEnd > 0 {
				return scanResult{}, corruption(sc.end, "invalid frame before confirmed offset %d", knownEnd)
			}
			off, ok, err := findFrame(file, s, sc.end+BlockBytes)
			if err != nil {
				return scanResult{}, err
			}
			if ok {
				return scanResult{}, corruption(sc.end, "invalid frame followed by a valid frame at offset %d", off)
			}
			break // torn, or never written
		}
		if f.prevSum != sc.prevSum {
			return scanResult{}, corruption(sc.end, "frame does not chain to the previous frame's checksum")
		}
		if f.confirmedEnd > sc.end {
			return scanResult{}, corruption(sc.end, "frame confirms offset %d, which is past its own start", f.confirmedEnd)
		}
		sc.confirmedEnd = max(sc.confirmedEnd, f.confirmedEnd)
		next := sc.end + padded64(int64(frameHeaderBytes+len(f.payload)))
		if f.kind == frameCopy {
			// A copy frame is durable before the header is written, so the header confirms it.
			sc.confirmedEnd = next
		}
		at := sc.end + frameHeaderBytes
		onState(getState(f.payload))
		err = f.eachEntry(func(e Entry, off int) error { return onEntry(e, at+int64(off)) })
		if err != nil {
			return scanResult{}, corruption(sc.end, "%v", err)
		}
		sc.lastKind = f.kind
		sc.prevSum = f.sum
		lastFrameOff, sc.end = sc.end, next
		sc.frames++
	}
	if knownEnd > 0 && sc.end != knownEnd {
		return scanResult{}, corruption(knownEnd, "frame extends past the segment's recorded end, to offset %d", sc.end)
	}
	if knownEnd == 0 && sc.hasUnconfirmedTail() {
		r := frameReader{file: file, segment: s} // the entries will alias this reader's buffer
		f, ok, err := r.read(lastFrameOff)
		if err != nil {
			return scanResult{}, err
		}
		if !ok {
			return scanResult{}, corruption(lastFrameOff, "frame became invalid between two reads")
		}
		if err := f.eachEntry(func(e Entry, _ int) error { sc.tail = append(sc.tail, e); return nil }); err != nil {
			return scanResult{}, corruption(lastFrameOff, "%v", err)
		}
	}
	return sc, nil
}

// buildIndex scans all live segments and builds the in-memory index of entries. It returns the scan
// result of the last segment, except that its frame count covers all segments.
func (l *Log) buildIndex(files listing) (scanResult, error) {
	var last scanResult
	for i, s := range files.live {
		if i == 0 || s.firstIndex <= l.base {
			// This segment supersedes all earlier ones. For i > 0, that happens if a suffix was
			// overwritten from a lower index and a crash then interrupted Truncate.
			l.base, l.baseTerm, l.locations = s.firstIndex, s.prevTerm, nil
		}
		if s.firstIndex > l.base+uint64(len(l.locations)) {
			reason := fmt.Sprintf("segment starts at entry %d, but the previous segment ends at entry %d",
				s.firstIndex, l.base+uint64(len(l.locations))-1)
			return scanResult{}, &CorruptionError{File: s.name, Reason: reason}
		}
		l.locations = l.locations[:s.firstIndex-l.base]
		l.state = s.state
		knownEnd := int64(0)
		if i+1 < len(files.live) {
			knownEnd = files.live[i+1].prevEnd
		}
		sc, err := scanSegment(l.opts.FS, s, knownEnd, func(e Entry, off int64) error {
			if e.Index > l.base+uint64(len(l.locations)) {
				return fmt.Errorf("entry %d follows entry %d", e.Index, l.base+uint64(len(l.locations))-1)
			}
			if e.Index < l.base {
				// This entry overwrote an entry in a segment that has since been truncated.
				l.locations = l.locations[:0]
				if e.Index == l.base-1 {
					l.baseTerm = e.Term
				}
				return nil
			}
			l.locations = append(l.locations[:e.Index-l.base], locationOf(&e, s, off))
			return nil
		}, func(st State) { l.state = st })
		if err != nil {
			return scanResult{}, err
		}
		sc.frames += last.frames
		last = sc
	}
	return last, nil
}

// startupReserveBytes is the minimum space that Open leaves in the active segment. A member must
// append a few entries before it can serve reads, even if the disk is too full for a new segment.
const startupReserveBytes = 32 << 10

// recover loads the log from disk and leaves an active segment ready for appends.
func (l *Log) recover() error {
	fsys := l.opts.FS
	files, err := listSegments(fsys, l.dir)
	if err != nil {
		return err
	}
	l.base = 1
	last, err := l.buildIndex(files)
	if err != nil {
		return err
	}
	if err := l.checkEnd(files, last); err != nil {
		return err
	}
	// The log is intact. Nothing was modified before this point.
	if err := l.end.open(fsys, l.dir); err != nil {
		return err
	}
	l.maxNumber = files.maxNumber
	for _, name := range files.tmp {
		if err := fsys.Remove(name); err != nil {
			return fmt.Errorf("remove incomplete segment: %w", err)
		}
	}
	l.keepSpares(files)
	for _, s := range files.live {
		if s.file, err = fsys.OpenDurable(s.name); err != nil {
			return err
		}
		l.segments = append(l.segments, s)
		l.current = s
	}
	confirmed := len(files.live) > 0 && !last.hasUnconfirmedTail()
	if confirmed {
		err = l.resumeSegment(last)
	}
	if err == nil && (!confirmed || l.active().size-last.end < min(startupReserveBytes, l.opts.SegmentBytes/4)) {
		err = l.copyTail(last)
	}
	if err != nil {
		return err
	}
	// Obsolete segments can be removed only now that their replacement is known to be durable.
	l.obsolete = files.obsolete
	l.tryRecycle()
	return nil
}

// keepSpares registers reusable files as spares and removes the surplus.
func (l *Log) keepSpares(files listing) {
	candidates := slices.Clone(files.spares)
	for _, s := range files.unused {
		candidates = append(candidates, s.name)
	}
	for _, name := range candidates {
		info, err := l.opts.FS.Stat(name)
		if err == nil && info.Size() == l.opts.SegmentBytes && len(l.spares) < l.opts.MaxSpares+1 {
			l.spares = append(l.spares, name)
			continue
		}
		_ = l.opts.FS.Remove(name) // on failure, the next Open retries
	}
}

// resumeSegment prepares to append to the last segment. The block written last, a frameMark or the
// header, may exist only in the page cache. It is rewritten durably with the same bytes before any
// later frame, segment or END can depend on it.
func (l *Log) resumeSegment(last scanResult) error {
	s := l.active()
	l.off, l.prevSum = last.end, last.prevSum
	at := int64(0)
	if last.lastKind == frameMark {
		at = last.end - BlockBytes
	}
	block := alignedBuffer(BlockBytes)
	if _, err := s.file.ReadAt(block, at); err != nil {
		return readError(s.name, at, err)
	}
	if err := s.file.WriteDurable(block, at); err != nil {
		return l.fail(s.name, err)
	}
	if err := l.end.writeDurable(position{s.number, last.confirmedEnd}); err != nil {
		return l.fail(l.end.name, err)
	}
	return nil
}

// copyTail activates a new segment that starts with a copy of the unconfirmed entries, if any. After a
// crash before the header is written, the next Open finds those entries in the old segment.
func (l *Log) copyTail(last scanResult) error {
	// Skip entries that overwrote part of a segment that has since been truncated.
	for len(last.tail) > 0 && last.tail[0].Index < l.base {
		last.tail = last.tail[1:]
	}
	var bytes int
	for i := range last.tail {
		bytes += len(last.tail[i].Data)
	}
	size := frameBytes(len(last.tail), bytes)
	need := int64(size) + BlockBytes
	// Ask for a small segment, so that neither a full disk nor zero-filling holds up startup.
	s, err := l.allocator.allocate(need, true /* small */)
	if err != nil {
		return err
	}
	s.state, s.firstIndex = l.state, l.base+uint64(len(l.locations))
	if len(last.tail) > 0 {
		s.firstIndex = last.tail[0].Index
	}
	if s.prevTerm, err = l.Term(s.firstIndex - 1); err != nil {
		s.file.Close()
		return err
	}
	if len(l.segments) > 0 {
		s.prevNumber, s.prevEnd = l.active().number, last.confirmedEnd
	}
	off, prevSum := int64(BlockBytes), chainStart(s.number)
	if len(last.tail) > 0 {
		l.prevSum = prevSum
		prevSum = l.encode(frameCopy, l.state, last.tail, size, s.number, off)
		if err := s.file.WriteDurable(l.buf[:size], off); err != nil {
			s.file.Close()
			return l.fail(s.name, err)
		}
		l.locate(s, off, last.tail)
		l.publishStaged(last.tail)
		off += int64(size)
	}
	return l.activate(s, off, prevSum)
}

// Report describes a log that passed Verify.
type Report struct {
	Segments   int    `json:"segments"`
	FirstIndex uint64 `json:"firstIndex"`
	LastIndex  uint64 `json:"lastIndex"`
	LastTerm   uint64 `json:"lastTerm"` // of the entry at LastIndex
	Frames     int    `json:"records"`
	Bytes      int64  `json:"bytes"`
	// UnconfirmedEntries counts the entries in a valid last frame that no later write confirms. Such a
	// frame is normal after a crash.
	UnconfirmedEntries int   `json:"unconfirmedEntries"`
	State              State `json:"state"`
}

// Verify checks the log in dir without modifying it. The log must not be open. Verify returns a
// *CorruptionError for the first corruption it finds.
func Verify(dir string, fsys FS) (Report, error) {
	files, err := listSegments(fsys, dir)
	if err != nil {
		return Report{}, err
	}
	l := &Log{opts: Options{FS: fsys}, dir: dir, base: 1}
	last, err := l.buildIndex(files)
	if err != nil {
		return Report{}, err
	}
	if err := l.checkEnd(files, last); err != nil {
		return Report{}, err
	}
	r := Report{
		Segments: len(files.live), FirstIndex: l.base, LastIndex: l.base + uint64(len(l.locations)) - 1, State: l.state,
		UnconfirmedEntries: len(last.tail), Frames: last.frames,
	}
	for i := range files.live {
		end := last.end
		if i+1 < len(files.live) {
			end = files.live[i+1].prevEnd
		}
		r.Bytes += end
	}
	r.LastTerm, err = l.Term(r.LastIndex)
	return r, err
}
