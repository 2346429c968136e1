package accesslog

import (
	"bytes"
	"encoding/binary"
	"io"
	"slices"
	"strings"

	"github.com/cespare/xxhash/v2"
)

const (
	// maxLineBytes is the length of the longest line that is parsed.
	maxLineBytes = 4 << 20
	readBytes    = 256 << 10
)

// line is a nonempty line of a log.
//
// Offsets and checksums refer to the normalized log, which has no empty lines, byte order marks, carriage
// returns or NUL bytes, and in which every line has a newline. Copies of a log therefore agree on them
// even if only one copy has holes or a final newline.
type line struct {
	text       string // truncated to maxLineBytes+1
	number     int64  // line number in the input, for error messages
	start      int64  // offset of the text
	prevSum    uint64 // checksum of the log before this line
	sum        uint64 // checksum of the log including this line
	terminated bool   // false for a last line that may still be incomplete
}

// end returns the offset of the next line.
func (l *line) end() int64 { return l.start + int64(len(l.text)) + 1 }

func (l *line) isComment() bool { return l.text[0] == '#' }

// extendSum returns the 63-bit checksum of a log with checksum sum, followed by one more line.
func extendSum(sum uint64, text string) uint64 {
	var b [16]byte
	binary.LittleEndian.PutUint64(b[:8], sum)
	binary.LittleEndian.PutUint64(b[8:], xxhash.Sum64String(text))
	return xxhash.Sum64(b[:]) >> 1
}

// scanner splits a log into lines. It can continue after io.EOF, if the log grows.
//
// A run of NUL bytes also ends a line. A log contains such holes after a crash, or if it was truncated
// while its writer kept the old offset.
type scanner struct {
	r         io.Reader
	rest      []byte // the bytes after the last complete line
	bytesRead int64
	newlines  int64
	offset    int64
	sum       uint64
}

// scan reads from the log once, and calls yield for each line that this completes.
func (s *scanner) scan(yield func(line)) error {
	old := len(s.rest)
	buf := slices.Grow(s.rest, readBytes)
	n, err := s.r.Read(buf[old : old+readBytes])
	buf = buf[:old+n]
	s.bytesRead += int64(n)
	last := bytes.LastIndexAny(buf[old:], "\n\x00")
	if last < 0 {
		s.rest = buf[:min(len(buf), maxLineBytes+1)]
		return err
	}
	data := string(buf[:old+last+1]) // all lines share this allocation
	s.rest = buf[:copy(buf, buf[len(data):])]

	for data != "" {
		text, after, hasNewline := strings.Cut(data, "\n")
		for data = after; text != ""; text = strings.TrimLeft(after, "\x00") {
			text, after, _ = strings.Cut(text, "\x00")
			if l, ok := s.newLine(text); ok {
				l.terminated = true
				s.offset, s.sum = l.end(), l.sum
				yield(l)
			}
		}
		if hasNewline {
			s.newlines++
		}
	}
	return err
}

// unterminated returns the text after the last complete line, if there is any, without consuming it.
func (s *scanner) unterminated() (line, bool) { return s.newLine(string(s.rest)) }

func (s *scanner) newLine(text string) (line, bool) {
	if len(text) > maxLineBytes {
		text = text[:maxLineBytes+1]
	} else {
		text = strings.TrimRight(strings.TrimPrefix(text, "\uFEFF"), "\r")
	}
	l := line{text: text, number: s.newlines + 1, start: s.offset, prevSum: s.sum, sum: extendSum(s.sum, text)}
	return l, text != ""
}
