// Package timeline tells whether two logs have the same entry at an index, even after the entries have been deleted.
//
// A log that is restored from a disk snapshot soon regains its length, so the length does not show
// that it lost entries. However, another writer appends the new entries. A timeline records where each
// writer began, like the leader epoch file of Kafka (KIP-101) and the timeline history of PostgreSQL.
package timeline

import (
	"encoding/binary"
	"errors"
	"slices"
)

// Span is a run of consecutive entries that one writer appended. It ends where the next Span starts.
type Span struct {
	Start  uint64 // index of the first entry
	Writer uint64 // distinguishes the writers that may start at that index
}

// Timeline lists the latest spans of a log, oldest first. It is immutable.
type Timeline []Span

// With returns a timeline that ends with s, and has at most limit spans.
func (t Timeline) With(s Span, limit int) Timeline {
	return slices.Concat(t[max(0, len(t)+1-limit):], Timeline{s})
}

// Last returns the latest span, or the zero Span if there is none.
func (t Timeline) Last() Span {
	if len(t) == 0 {
		return Span{}
	}
	return t[len(t)-1]
}

// At returns the span of an entry that the log has. It returns false if the timeline does not go back that far.
func (t Timeline) At(index uint64) (Span, bool) {
	for _, s := range slices.Backward(t) {
		if s.Start <= index {
			return s, true
		}
	}
	return Span{}, false
}

// SharedLength returns the length of a log without its last spans, as far as those are missing from other. If the log
// has lost entries since it had the timeline other, that is the number of entries that survived.
func (t Timeline) SharedLength(length uint64, other Timeline) uint64 {
	for _, s := range slices.Backward(t) {
		if slices.Contains(other, s) {
			return length
		}
		length = s.Start
	}
	return 0
}

// A timeline is stored as these big-endian fields:
//
//	u16 number of spans, and for each span: u64 start, u64 writer
const countBytes, spanBytes = 2, 8 + 8

// Encode appends the encoding of t to dst.
func (t Timeline) Encode(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint16(dst, uint16(len(t)))
	for _, s := range t {
		dst = binary.BigEndian.AppendUint64(dst, s.Start)
		dst = binary.BigEndian.AppendUint64(dst, s.Writer)
	}
	return dst
}

// Decode returns the timeline at the start of data, and the remaining bytes.
func Decode(data []byte) (t Timeline, rest []byte, err error) {
	end := countBytes
	if len(data) >= countBytes {
		end += int(binary.BigEndian.Uint16(data)) * spanBytes
	}
	if len(data) < end {
		return nil, nil, errors.New("truncated timeline")
	}
	t = slices.Grow(t, end/spanBytes)
	for span := range slices.Chunk(data[countBytes:end], spanBytes) {
		t = append(t, Span{Start: binary.BigEndian.Uint64(span), Writer: binary.BigEndian.Uint64(span[8:])})
	}
	return t, data[end:], nil
}
