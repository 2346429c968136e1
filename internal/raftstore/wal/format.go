package wal

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"strconv"
	"strings"

	"github.com/cespare/xxhash/v2"

	"github.com/quipudb/quipu/internal/store"
)

// BlockBytes is the alignment of all writes. Each write starts and ends on a block boundary, so a torn
// write cannot affect earlier frames.
const BlockBytes = 4096

const (
	formatVersion = 2

	segmentMagic = "QUIPUWAL"
	frameMagic   = uint32(0x4d524651) // "QFRM", little endian
	segmentExt   = ".wal"
	spareExt     = ".spare"
)

// header is the first block of a segment. All integers are little endian.
//
//	   0  magic "QUIPUWAL"
//	   8  u32 format version, then zeros
//	  16  u64 segment number
//	  24  u64 term, u64 vote, u64 commit: hard state at activation
//	  48  u64 index of the next entry at activation
//	  56  u64 term of the entry before that index
//	  64  u64 number of the previous segment
//	  72  u64 end offset of the previous segment
//	  80  u64 size of the file
//	  88  zeros
//	4088  u64 checksum of the preceding bytes
//
// Data after the previous segment's end offset was unconfirmed when this segment was activated. If
// it was a complete frame, it was copied into this segment. A previous segment number of 0 means
// that the log starts here and all older segments are obsolete.
type header struct {
	number     uint64
	state      State
	firstIndex uint64
	prevTerm   uint64
	prevNumber uint64
	prevEnd    int64
	size       int64
}

const headerSumOffset = BlockBytes - 8

func (h *header) encode(block []byte) {
	clear(block[:BlockBytes])
	le := binary.LittleEndian
	copy(block, segmentMagic)
	le.PutUint32(block[8:], formatVersion)
	le.PutUint64(block[16:], h.number)
	putState(block[24:], h.state)
	le.PutUint64(block[48:], h.firstIndex)
	le.PutUint64(block[56:], h.prevTerm)
	le.PutUint64(block[64:], h.prevNumber)
	le.PutUint64(block[72:], uint64(h.prevEnd))
	le.PutUint64(block[80:], uint64(h.size))
	le.PutUint64(block[headerSumOffset:], xxhash.Sum64(block[:headerSumOffset]))
}

// errNoHeader means that a block is not a valid header for the expected segment number.
var errNoHeader = errors.New("no header")

func decodeHeader(block []byte, number uint64) (header, error) {
	le := binary.LittleEndian
	if len(block) < BlockBytes || string(block[:8]) != segmentMagic ||
		le.Uint64(block[headerSumOffset:]) != xxhash.Sum64(block[:headerSumOffset]) {
		return header{}, errNoHeader
	}
	if err := store.CheckFormat("the log", int(le.Uint32(block[8:])), formatVersion); err != nil {
		return header{}, err
	}
	h := header{
		number:     le.Uint64(block[16:]),
		state:      getState(block[24:]),
		firstIndex: le.Uint64(block[48:]),
		prevTerm:   le.Uint64(block[56:]),
		prevNumber: le.Uint64(block[64:]),
		prevEnd:    int64(le.Uint64(block[72:])),
		size:       int64(le.Uint64(block[80:])),
	}
	if h.number != number {
		return header{}, errNoHeader // stale header in a recycled file
	}
	return h, nil
}

func putState(b []byte, s State) {
	binary.LittleEndian.PutUint64(b[0:], s.Term)
	binary.LittleEndian.PutUint64(b[8:], s.Vote)
	binary.LittleEndian.PutUint64(b[16:], s.Commit)
}

func getState(b []byte) State {
	le := binary.LittleEndian
	return State{Term: le.Uint64(b), Vote: le.Uint64(b[8:]), Commit: le.Uint64(b[16:])}
}

// frame is one write, padded with zeros to a multiple of BlockBytes:
//
//	 0  u32 magic
//	 4  u8  kind, then zeros
//	 8  u32 payload length
//	12  u32 number of entries
//	16  u64 offset up to which the segment was durable before this write
//	24  u64 checksum of the previous frame, or chainStart
//	32  u64 checksum of segment number, frame offset, bytes [0, 32) and payload
//	40  payload: hard state (24 bytes), then for each entry
//	      u64 term, u64 index, u8 type, u32 length, data
type frame struct {
	kind         frameKind
	entries      uint32
	payload      []byte
	confirmedEnd int64
	prevSum      uint64
	sum          uint64
}

type frameKind uint8

const (
	frameAppend frameKind = iota + 1
	// frameMark is written by ConfirmLastFrame. It has no entries and only confirms the frames before
	// it.
	frameMark
	// frameCopy holds the unconfirmed entries that Open copied from the previous segment. It is
	// written before the header, so it does not prove that the segment was activated.
	frameCopy
)

const (
	// maxFrameBytes is well above any real write and well within the range of the length field.
	maxFrameBytes    = 1 << 30
	frameHeaderBytes = 40
	stateBytes       = 24
	entryHeaderBytes = 21
)

func padded(n int) int { return (n + BlockBytes - 1) &^ (BlockBytes - 1) }

// frameBytes returns the size of a frame on disk, including padding.
func frameBytes(entries int, dataBytes int) int {
	return padded(frameHeaderBytes + stateBytes + entries*entryHeaderBytes + dataBytes)
}

// chainStart returns the value that a segment's first frame stores as the previous checksum.
func chainStart(number uint64) uint64 {
	var b [8]byte
	binary.LittleEndian.PutUint64(b[:], number)
	return xxhash.Sum64(b[:])
}

// frameSum returns the checksum of a frame. It uses xxHash, which is cheaper than copying the data and
// whose 64 bits make it very unlikely that a stale or torn frame passes.
func frameSum(number uint64, off int64, head, payload []byte) uint64 {
	var position [16]byte
	binary.LittleEndian.PutUint64(position[:], number)
	binary.LittleEndian.PutUint64(position[8:], uint64(off))
	var d xxhash.Digest
	d.Reset()
	d.Write(position[:])
	d.Write(head[:32])
	d.Write(payload)
	return d.Sum64()
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// entrySum returns the checksum that the in-memory index keeps for an entry's data. CRC-32C is
// hardware accelerated.
func entrySum(data []byte) uint32 { return crc32.Checksum(data, castagnoli) }

// sealFrame writes the frame header to the start of buf and returns the frame's checksum. The payload
// must already be in buf, after the space for the header.
func sealFrame(buf []byte, f frame, number uint64, off int64) uint64 {
	le := binary.LittleEndian
	payload := buf[frameHeaderBytes : frameHeaderBytes+len(f.payload)]
	clear(buf[:frameHeaderBytes])
	le.PutUint32(buf, frameMagic)
	buf[4] = byte(f.kind)
	le.PutUint32(buf[8:], uint32(len(payload)))
	le.PutUint32(buf[12:], f.entries)
	le.PutUint64(buf[16:], uint64(f.confirmedEnd))
	le.PutUint64(buf[24:], f.prevSum)
	sum := frameSum(number, off, buf, payload)
	le.PutUint64(buf[32:], sum)
	return sum
}

// frameLength returns the unpadded length of the frame at the start of data. It returns false if data
// does not start with a plausible frame header.
func frameLength(data []byte) (int64, bool) {
	le := binary.LittleEndian
	if len(data) < frameHeaderBytes || le.Uint32(data) != frameMagic || le.Uint32(data[8:]) < stateBytes {
		return 0, false
	}
	return frameHeaderBytes + int64(le.Uint32(data[8:])), true
}

// decodeFrame decodes the frame at the start of data, which was read from the given segment and
// offset. It returns false if the frame is invalid. The payload aliases data.
func decodeFrame(data []byte, number uint64, off int64) (frame, bool) {
	le := binary.LittleEndian
	n, ok := frameLength(data)
	if !ok || n > int64(len(data)) {
		return frame{}, false
	}
	payload := data[frameHeaderBytes:n]
	f := frame{
		kind: frameKind(data[4]), entries: le.Uint32(data[12:]), payload: payload,
		confirmedEnd: int64(le.Uint64(data[16:])), prevSum: le.Uint64(data[24:]), sum: le.Uint64(data[32:]),
	}
	if f.kind < frameAppend || f.kind > frameCopy || f.sum != frameSum(number, off, data, payload) {
		return frame{}, false
	}
	return f, true
}

// eachEntry calls fn with each entry of the frame and the offset of its data in the payload. The
// entry's data aliases the payload. It returns an error if the indexes are not consecutive.
func (f *frame) eachEntry(fn func(e Entry, at int) error) error {
	le := binary.LittleEndian
	at := stateBytes
	var prevIndex uint64
	for i := range f.entries {
		if len(f.payload)-at < entryHeaderBytes {
			return errors.New("truncated entry header")
		}
		h := f.payload[at:]
		e := Entry{Term: le.Uint64(h), Index: le.Uint64(h[8:]), Type: h[16]}
		if i > 0 && e.Index != prevIndex+1 {
			return fmt.Errorf("entry %d follows entry %d in one frame", e.Index, prevIndex)
		}
		prevIndex = e.Index
		n := int(le.Uint32(h[17:]))
		at += entryHeaderBytes
		if n > len(f.payload)-at {
			return fmt.Errorf("entry %d is truncated", e.Index)
		}
		e.Data = f.payload[at : at+n : at+n]
		if err := fn(e, at); err != nil {
			return err
		}
		at += n
	}
	if at != len(f.payload) {
		return errors.New("trailing bytes after the last entry")
	}
	return nil
}

func appendEntry(dst []byte, e *Entry) []byte {
	dst = binary.LittleEndian.AppendUint64(dst, e.Term)
	dst = binary.LittleEndian.AppendUint64(dst, e.Index)
	dst = append(dst, e.Type)
	dst = binary.LittleEndian.AppendUint32(dst, uint32(len(e.Data)))
	return append(dst, e.Data...)
}

func segmentName(number uint64) string { return fmt.Sprintf("%016x%s", number, segmentExt) }

func parseSegmentName(name string) (uint64, bool) {
	stem, ok := strings.CutSuffix(name, segmentExt)
	if !ok || len(stem) != 16 {
		return 0, false
	}
	n, err := strconv.ParseUint(stem, 16, 64)
	return n, err == nil
}
