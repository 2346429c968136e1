package redo

import (
	"encoding/binary"
	"fmt"

	"github.com/quipudb/quipu/internal/store/tablestore/fields"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// A log is a row of partitions, its segments, of so many records each:
//
//	family L, <log 16> <segment 8>
//	<number 8> <chunk 1>   plain   a part of the record: all that was written at once
//	<number 8> 0xff        plain   the record's mark: empty, or all of a small record
//	0xff 0xff              plain   the fence: the log is being closed
//
// Numbers begin with 1 and have no gaps: a record is written when the one before it has been
// acknowledged. Who has read up to a record reads on from its mark. If that is missing, so
// may be records behind it: the segment was deleted. So that each segment begins with a
// mark, that of a segment's last record stands in the next one too, from before the record.
//
// All logs are listed in one partition, of guarded cells; see listing.go.
const family = table.LogFamily

// perSegment records are in a segment. It is read at once. Only tests have fewer.
var perSegment uint64 = 256

const (
	// smallBytes bounds what a mark holds: who reads on from it reads it again.
	smallBytes = 1 << 10
	// chunkBytes bounds a cell, and recordBytes a record, but for one that holds a single large
	// cell: each is one request.
	chunkBytes  = 48 << 10
	recordBytes = 64 << 10

	markChunk = 0xff
	fenceName = "\xff\xff"
	lastName  = "\xff\xff\xff"
)

// segmentOf is where a record lies.
func segmentOf(number uint64) uint64 { return (number - 1) / perSegment }

func segmentKey(log string, segment uint64) table.Key {
	return table.Key{Family: family, ID: string(binary.BigEndian.AppendUint64([]byte(log), segment))}
}

func cellOf(number uint64, chunk byte) string {
	return string(append(binary.BigEndian.AppendUint64(make([]byte, 0, 9), number), chunk))
}

// recordFormat begins each record.
const recordFormat = 1

// How a write's first byte tells what follows.
const (
	deleteFlag = 1 << iota
	sameCells  // it has one cell, with the name of the one before
)

// encodeRecord appends writes, in the order in which they take effect.
func encodeRecord(b []byte, writes []table.Write) []byte {
	b = append(b, recordFormat)
	var stamp int64
	last := ""
	for i := range writes {
		w := &writes[i]
		var flags byte
		if w.Delete {
			flags |= deleteFlag
		}
		if len(w.Cells) == 1 && w.Cells[0].Name == last && last != "" {
			flags |= sameCells
		}
		b = append(b, flags, w.Key.Family)
		b = fields.AppendText(b, w.Key.ID)
		b = binary.AppendVarint(b, w.Stamp-stamp)
		stamp = w.Stamp
		if flags&sameCells == 0 {
			b = binary.AppendUvarint(b, uint64(len(w.Cells)))
		}
		for _, c := range w.Cells {
			if flags&sameCells == 0 {
				b = fields.AppendText(b, c.Name)
			}
			if !w.Delete {
				b = binary.AppendUvarint(b, uint64(len(c.Value)))
				b = append(b, c.Value...)
			}
			last = c.Name
		}
	}
	return b
}

// decodeRecord is the reverse. Nothing that it returns is part of b.
func decodeRecord(b []byte) (writes []table.Write, err error) {
	r := fields.Read(b, recordFormat)
	var stamp int64
	last := ""
	for r.More() {
		flags := r.Byte()
		w := table.Write{Key: table.Key{Family: r.Byte(), ID: r.Text()}, Delete: flags&deleteFlag != 0}
		stamp += r.Varint()
		w.Stamp = stamp
		cells := uint64(1)
		if flags&sameCells == 0 {
			cells = r.Uvarint()
		}
		if r.Require(cells > 0 && cells <= table.MaxWrite && flags < sameCells<<1); cells > table.MaxWrite {
			break
		}
		for range cells {
			if flags&sameCells == 0 {
				last = r.Text()
			}
			c := table.Cell{Name: last, Stamp: stamp}
			if !w.Delete {
				n := r.Uvarint()
				r.Require(n <= table.MaxCell)
				if n > table.MaxCell {
					break
				}
				c.Value = append(make([]byte, 0, n), r.Take(int(n))...)
			}
			w.Cells = append(w.Cells, c)
		}
		writes = append(writes, w)
	}
	if err := r.Err(); err != nil {
		return nil, fmt.Errorf("a record of a log: %w", err)
	}
	return writes, nil
}

// cellsOf deals a record out to cells.
func cellsOf(number uint64, record []byte) []table.Cell {
	if len(record) <= smallBytes {
		return []table.Cell{{Name: cellOf(number, markChunk), Value: record}}
	}
	cells := make([]table.Cell, 0, 2)
	for chunk := byte(0); len(record) > 0; chunk++ {
		n := min(len(record), chunkBytes)
		cells = append(cells, table.Cell{Name: cellOf(number, chunk), Value: record[:n]})
		record = record[n:]
	}
	return append(cells, table.Cell{Name: cellOf(number, markChunk), Value: []byte{}})
}

// tail is what a log was read to hold behind a record.
type tail struct {
	anchored bool // the mark of that record was there
	fenced   bool
	records  [][]byte // by number, from the next one on
	torn     bool     // there are others behind these, and some are missing between
}

// parseTail takes whole records from the cells of one segment, as long as they follow one
// another: what comes behind a gap was not acknowledged when the read began.
func parseTail(after uint64, cells []table.Cell) (t tail) {
	next := after + 1
	var record []byte
	for _, c := range cells {
		if c.Name == fenceName {
			t.fenced = true
			continue
		}
		if len(c.Name) != 9 {
			continue
		}
		number, chunk := binary.BigEndian.Uint64([]byte(c.Name)), c.Name[8]
		switch {
		case chunk == markChunk && number == after:
			t.anchored = true
		case number != next:
			t.torn = t.torn || number > next
		case chunk == markChunk:
			if len(c.Value) > 0 {
				record = c.Value
			}
			t.records = append(t.records, record)
			record = nil
			next++
		case chunk == 0:
			record = c.Value
		default:
			record = append(record[:len(record):len(record)], c.Value...)
		}
	}
	return t
}
