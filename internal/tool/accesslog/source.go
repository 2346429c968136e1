package accesslog

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
)

const (
	// sourceIDBytes is the longest prefix of the first line that is hashed into a source ID.
	sourceIDBytes = 4 << 10
	// checksumBytes is the longest suffix of a line that is hashed into its checksum.
	checksumBytes = 4 << 10
)

// sourceID returns the hex SHA-256 of the log's first line, or of its first sourceIDBytes if the line
// is longer. It returns false if those bytes have not all been written yet. If allowUnterminated is
// set, the line needs no newline.
func sourceID(log io.ReaderAt, allowUnterminated bool) (id string, ok bool, err error) {
	head := make([]byte, sourceIDBytes)
	n, err := log.ReadAt(head, 0)
	if err != nil && !errors.Is(err, io.EOF) {
		return "", false, err
	}
	head = head[:n]
	if i := bytes.IndexByte(head, '\n'); i >= 0 {
		head = head[:i]
	} else if n < sourceIDBytes && !(allowUnterminated && n > 0) {
		return "", false, nil
	}
	sum := sha256.Sum256(head)
	return hex.EncodeToString(sum[:]), true, nil
}

// lineChecksum returns 63 bits of the SHA-256 of the last checksumBytes of line. The line must not
// include its newline.
func lineChecksum(line []byte) int64 {
	sum := sha256.Sum256(line[max(0, len(line)-checksumBytes):])
	return int64(binary.BigEndian.Uint64(sum[:8]) >> 1)
}

// errNotLineEnd means that an offset is not at the end of a line, so it came from a different log.
var errNotLineEnd = errors.New("no line ends there")

// checksumBefore returns the checksum of the line that ends at offset.
func checksumBefore(log io.ReaderAt, offset int64) (int64, error) {
	// Read two extra bytes: this line's newline and the previous line's.
	start := max(0, offset-checksumBytes-2)
	tail := make([]byte, offset-start)
	if n, err := log.ReadAt(tail, start); n < len(tail) {
		if errors.Is(err, io.EOF) {
			return 0, fmt.Errorf("%w: the log is shorter", errNotLineEnd)
		}
		return 0, err
	}
	line, hasNewline := bytes.CutSuffix(tail, []byte{'\n'})
	if !hasNewline {
		// A line without a newline is valid only if it is still the end of the log.
		if n, _ := log.ReadAt(make([]byte, 1), offset); n != 0 {
			return 0, errNotLineEnd
		}
	}
	lineStart := bytes.LastIndexByte(line, '\n') + 1
	return lineChecksum(line[lineStart:]), nil
}

// stream implements io.ReaderAt on a reader that cannot seek, such as standard input. It buffers a
// sliding window that is large enough to reread one batch.
type stream struct {
	r           io.Reader
	retainBytes int    // bytes to retain before the most recently requested offset
	start       int64  // offset of window[0]
	window      []byte // the last bytes read
	chunk       []byte // buffer for one read from r
	err         error  // first error from r, including io.EOF
}

func newStream(r io.Reader, retainBytes int) *stream {
	return &stream{r: r, retainBytes: retainBytes, chunk: make([]byte, 256<<10)}
}

// ReadAt implements io.ReaderAt. It fails if offset is before the window.
func (s *stream) ReadAt(p []byte, offset int64) (int, error) {
	return s.read(p, offset, func() bool { return s.buffered(offset) >= len(p) })
}

// readLines is like ReadAt, but returns as soon as it has a complete line, so that the lines of a slow
// stream are counted as they arrive.
func (s *stream) readLines(p []byte, offset int64) (int, error) {
	return s.read(p, offset, func() bool {
		n := s.buffered(offset)
		return n >= len(p) || n > 0 && bytes.IndexByte(s.window[offset-s.start:], '\n') >= 0
	})
}

func (s *stream) read(p []byte, offset int64, hasEnough func() bool) (int, error) {
	if offset < s.start {
		return 0, fmt.Errorf("cannot seek back to offset %d in standard input", offset)
	}
	for s.err == nil && !hasEnough() {
		n, err := s.r.Read(s.chunk)
		s.window = append(s.window, s.chunk[:n]...)
		s.err = err
		// Discard old data in large steps, to amortize the cost of copying the rest.
		retainFrom := offset - int64(s.retainBytes)
		excess := int(min(retainFrom-s.start, int64(len(s.window))))
		if excess > s.retainBytes {
			s.window = append(s.window[:0], s.window[excess:]...)
			s.start += int64(excess)
		}
	}
	if s.buffered(offset) <= 0 {
		return 0, s.err
	}
	n := copy(p, s.window[offset-s.start:])
	if n < len(p) {
		return n, s.err
	}
	return n, nil
}

// buffered returns the number of bytes in the window at or after offset. It is negative if offset is
// beyond the window.
func (s *stream) buffered(offset int64) int { return int(s.start + int64(len(s.window)) - offset) }
