package ring

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"slices"

	"github.com/klauspost/compress/zstd"

	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/tablestore/table"
	"github.com/quipudb/quipu/internal/timeline"
)

// state is the content of table.Head.State. The records from the checkpoint's offset up to end are in the ring.
type state struct {
	checkpoint Checkpoint
	end        uint64
	timeline   timeline.Timeline // has a span for each takeover that was followed by a record
}

// maxTimelineSpans is small, because every update writes the timeline.
const maxTimelineSpans = 16

// stateFormat is the version of the state, of the records, and of the data that a checkpoint refers to.
const stateFormat = 4

// A state is stored as these big-endian fields:
//
//	u8 format, u64 offset of the checkpoint, u64 end, timeline, data of the checkpoint,
//	u32 CRC-32C of the preceding fields
const stateHeaderBytes = 1 + 8 + 8

func (s state) encode() []byte {
	data := binary.BigEndian.AppendUint64([]byte{stateFormat}, s.checkpoint.Offset)
	data = binary.BigEndian.AppendUint64(data, s.end)
	data = append(s.timeline.Encode(data), s.checkpoint.Data...)
	return binary.BigEndian.AppendUint32(data, crc32.Checksum(data, castagnoli))
}

func decodeState(data []byte) (state, error) {
	if len(data) == 0 {
		return state{}, nil // the shard is new
	}
	n := len(data) - crc32.Size
	if n < stateHeaderBytes || binary.BigEndian.Uint32(data[n:]) != crc32.Checksum(data[:n], castagnoli) {
		return state{}, fmt.Errorf("%w: the shard's head is corrupt", ErrLostWrites)
	}
	if err := store.CheckFormat("the ring", int(data[0]), stateFormat); err != nil {
		return state{}, err
	}
	spans, rest, err := timeline.Decode(data[stateHeaderBytes:n])
	return state{Checkpoint{binary.BigEndian.Uint64(data[1:]), rest}, binary.BigEndian.Uint64(data[1+8:]), spans}, err
}

// Timeline returns the timeline of a table.Head.State, and the offset after the last record. That offset never
// decreases, even across takeovers.
func Timeline(headState []byte) (t timeline.Timeline, end uint64, err error) {
	s, err := decodeState(headState)
	return s.timeline, s.end, err
}

// A record is compressed with Zstandard, gets a big-endian header, and is then divided into slots:
//
//	u32 CRC-32C of the remaining fields, u32 compressed length, u64 offset of the first slot, compressed record
const (
	lengthAt    = 4
	offsetAt    = 8
	headerBytes = 16

	// MaxRecordBytes is the size of the largest record. One slot is left for the header and for
	// incompressible data to grow.
	MaxRecordBytes = (table.MaxUpdateSlots - 1) * table.SlotBytes
)

var (
	castagnoli = crc32.MakeTable(crc32.Castagnoli)

	compressor      = newCompressor()
	decompressor, _ = zstd.NewReader(nil, zstd.WithDecoderMaxMemory(MaxRecordBytes)) // the options are valid
)

func newCompressor() *zstd.Encoder {
	e, _ := zstd.NewWriter(nil,
		zstd.WithEncoderLevel(zstd.SpeedFastest),
		zstd.WithWindowSize(1<<18),
		zstd.WithEncoderConcurrency(4),
		zstd.WithEncoderCRC(false)) // the record's header has a checksum
	// The first use creates a channel, which must not belong to a test with virtual time.
	e.EncodeAll([]byte{0}, nil)
	return e
}

// encodeRecord returns the slots of a record that starts at the given offset.
func encodeRecord(offset uint64, record []byte) (slots []table.Slot) {
	data := compressor.EncodeAll(record, make([]byte, headerBytes, headerBytes+len(record)/2))
	binary.BigEndian.PutUint32(data[lengthAt:], uint32(len(data)-headerBytes))
	binary.BigEndian.PutUint64(data[offsetAt:], offset)
	binary.BigEndian.PutUint32(data, crc32.Checksum(data[lengthAt:], castagnoli))
	for chunk := range slices.Chunk(data, table.SlotBytes) {
		slots = append(slots, table.Slot{Index: int(offset % table.RingSlots), Data: chunk})
		offset++
	}
	return slots
}

// recordDecoder assembles records from consecutive slots.
type recordDecoder struct {
	start uint64 // offset of the current record
	slots uint64 // number of its slots that are in data
	data  []byte
}

// add consumes the next slot, and calls visit if that slot completes a record.
func (d *recordDecoder) add(slot []byte, visit func(record []byte, end uint64) error) error {
	d.data = append(d.data, slot...)
	d.slots++
	data := d.data
	if len(data) < headerBytes || binary.BigEndian.Uint64(data[offsetAt:]) != d.start {
		return d.mismatch()
	}
	if len(data)-headerBytes < int(binary.BigEndian.Uint32(data[lengthAt:])) && len(slot) == table.SlotBytes {
		return nil // the record continues in the next slot
	}
	if binary.BigEndian.Uint32(data) != crc32.Checksum(data[lengthAt:], castagnoli) {
		return d.mismatch()
	}
	record, err := decompressor.DecodeAll(data[headerBytes:], nil)
	if err != nil {
		return d.mismatch()
	}
	*d = recordDecoder{start: d.start + d.slots}
	return visit(record, d.start)
}

func (d *recordDecoder) mismatch() error {
	return fmt.Errorf("%w at ring offset %d", ErrBadRecord, d.start)
}
