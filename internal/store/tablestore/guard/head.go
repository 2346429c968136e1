package guard

import (
	"bytes"
	"encoding/binary"
	"fmt"

	"github.com/quipudb/quipu/internal/store/tablestore/fields"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// headCell is the name of the head among the guarded cells.
const headCell = "h"

// maxMarks is how many writers a head remembers. One that others have pushed out
// while it did not know what became of its change can't find out any more.
const maxMarks = 16

// Head is the head of a partition as it was found or left; the zero Head is that of
// a partition which has none. It does not change.
type Head struct {
	// Body is what the partition's owner keeps in its head.
	Body []byte

	version uint64 // how many changes there were
	marks   []mark // the last change of each writer, the latest first
	dropped uint64 // the version of the last change whose mark had to go
	encoded []byte // nil if there is none
}

type writerID [8]byte

// mark is a writer's last change: its number among all of that writer, and the
// version that it made.
type mark struct {
	writer  writerID
	number  uint64
	version uint64
}

// Exists reports whether the partition has a head.
func (h *Head) Exists() bool { return h.encoded != nil }

// Is reports whether nothing has changed between two heads of a partition.
func (h *Head) Is(other *Head) bool { return bytes.Equal(h.encoded, other.encoded) }

// next is the head after a change.
func (h *Head) next(writer writerID, number uint64, body []byte) *Head {
	n := &Head{Body: body, version: h.version + 1, dropped: h.dropped}
	n.marks = append(make([]mark, 0, maxMarks+1), mark{writer, number, n.version})
	for _, m := range h.marks {
		if m.writer != writer {
			n.marks = append(n.marks, m)
		}
	}
	if len(n.marks) > maxMarks {
		n.dropped = n.marks[maxMarks].version
		n.marks = n.marks[:maxMarks]
	}
	n.encoded = n.append(nil)
	return n
}

// A head is encoded as
//
//	u8 format  uvarint version  uvarint version − dropped
//	u8 n of marks, each: 8 bytes writer, uvarint number, uvarint version − its version
//	body
const headFormat = 1

func (h *Head) append(dst []byte) []byte {
	dst = append(dst, headFormat)
	dst = binary.AppendUvarint(dst, h.version)
	dst = binary.AppendUvarint(dst, h.version-h.dropped)
	dst = append(dst, byte(len(h.marks)))
	for _, m := range h.marks {
		dst = append(dst, m.writer[:]...)
		dst = binary.AppendUvarint(dst, m.number)
		dst = binary.AppendUvarint(dst, h.version-m.version)
	}
	return append(dst, h.Body...)
}

// Find returns the head among the guarded cells of a partition, the zero Head if
// there is none. It keeps the cell's value.
func Find(cells []table.Cell) (*Head, error) {
	for _, c := range cells {
		if c.Name == headCell {
			return decode(c.Value)
		}
	}
	return &Head{}, nil
}

func decode(data []byte) (*Head, error) {
	r := fields.Read(data, headFormat)
	h := &Head{encoded: data, version: r.Uvarint()}
	h.dropped = h.version - r.Uvarint()
	n := r.Byte()
	r.Require(n <= maxMarks)
	h.marks = make([]mark, min(n, maxMarks))
	for i := range h.marks {
		m := &h.marks[i]
		copy(m.writer[:], r.Take(len(m.writer)))
		m.number = r.Uvarint()
		m.version = h.version - r.Uvarint()
	}
	h.Body = r.Rest()
	if err := r.Err(); err != nil {
		return nil, fmt.Errorf("a partition's head: %w", err)
	}
	return h, nil
}
