package ledger

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"iter"
	"math"
	"slices"
)

// recordBuffer is an append-only buffer of key-value records for Pebble. Records are packed into large
// chunks, so they need no individual allocation and no scanning by the garbage collector. Each record
// is padded to a multiple of recordAlign:
//
//	u32 key length, u32 value length plus 1 (0 for a deletion), key, value
//
// A record is addressed by its position, an offset in units of recordAlign.
type recordBuffer struct {
	chunks [][]byte // at most recordChunkBytes each, unless a single record is larger
}

const (
	recordHeaderBytes = 8
	recordAlign       = 8
	recordChunkBytes  = 1 << 20
	positionsPerChunk = recordChunkBytes / recordAlign
)

func recordBytes(key, value []byte) int {
	return (recordHeaderBytes + len(key) + len(value) + recordAlign - 1) &^ (recordAlign - 1)
}

// add appends a record and returns its position. A nil value means that the key is deleted.
func (r *recordBuffer) add(key, value []byte) (pos uint32) {
	last, size := len(r.chunks)-1, recordBytes(key, value)
	if last < 0 || len(r.chunks[last])+size > recordChunkBytes {
		if last++; last == math.MaxUint32/positionsPerChunk {
			panic("ledger: more than 32 GiB have changed since the last checkpoint")
		}
		r.chunks = append(r.chunks, make([]byte, 0, recordChunkBytes))
	}
	chunk := r.chunks[last]
	pos = uint32(last*positionsPerChunk + len(chunk)/recordAlign)
	end := len(chunk) + size
	chunk = binary.LittleEndian.AppendUint32(chunk, uint32(len(key)))
	length := uint32(0)
	if value != nil {
		length = uint32(len(value)) + 1
	}
	chunk = binary.LittleEndian.AppendUint32(chunk, length)
	chunk = append(append(chunk, key...), value...)
	r.chunks[last] = slices.Grow(chunk, end-len(chunk))[:end]
	return pos
}

// at returns the record at pos. The slices alias the buffer.
func (r *recordBuffer) at(pos uint32) (key, value []byte) {
	return decodeRecord(r.chunks[pos/positionsPerChunk][pos%positionsPerChunk*recordAlign:])
}

func decodeRecord(data []byte) (key, value []byte) {
	end := recordHeaderBytes + binary.LittleEndian.Uint32(data)
	key = data[recordHeaderBytes:end:end]
	if length := binary.LittleEndian.Uint32(data[4:]); length != 0 {
		value = data[end : end+length-1]
	}
	return key, value
}

// positions iterates over the positions of all records in insertion order.
func (r *recordBuffer) positions() iter.Seq[uint32] {
	return func(yield func(uint32) bool) {
		for n, chunk := range r.chunks {
			for offset := 0; offset < len(chunk); offset += recordBytes(decodeRecord(chunk[offset:])) {
				if !yield(uint32(n*positionsPerChunk + offset/recordAlign)) {
					return
				}
			}
		}
	}
}

// recordRef is a record's position and its abbreviated key. The abbreviation decides most comparisons
// without loading the record.
type recordRef struct {
	abbrev uint64
	pos    uint32
}

// abbreviateKey returns the first eight bytes of key, zero-padded, as an integer. If two abbreviations
// differ, they are ordered like their keys.
func abbreviateKey(key []byte) uint64 {
	if len(key) >= 8 {
		return binary.BigEndian.Uint64(key)
	}
	var b [8]byte
	copy(b[:], key)
	return binary.BigEndian.Uint64(b[:])
}

// sort sorts refs by key. All keys must share their first skip bytes, and each abbrev must equal
// abbreviateKey(key[skip:]). The algorithm is multikey quicksort with cached characters (Bentley and
// Sedgewick 1997; Ng and Kakehi 2007).
func (r *recordBuffer) sort(refs []recordRef, skip int) {
	slices.SortFunc(refs, func(a, b recordRef) int { return cmp.Compare(a.abbrev, b.abbrev) })
	for len(refs) > 0 {
		ties := 1
		for ties < len(refs) && refs[ties].abbrev == refs[0].abbrev {
			ties++
		}
		r.sortTies(refs[:ties], skip+8)
		refs = refs[ties:]
	}
}

// maxFullKeySort is the size up to which sortTies simply compares full keys.
const maxFullKeySort = 8

// sortTies sorts refs that have equal abbreviations, which end at key offset abbrevEnd.
func (r *recordBuffer) sortTies(refs []recordRef, abbrevEnd int) {
	if len(refs) < 2 {
		return
	}
	skip := 0
	if len(refs) > maxFullKeySort {
		skip = r.commonPrefixLen(refs)
	}
	if skip < abbrevEnd { // few refs, or the abbreviations are equal only because of zero padding
		slices.SortFunc(refs, func(a, b recordRef) int {
			x, _ := r.at(a.pos)
			y, _ := r.at(b.pos)
			return bytes.Compare(x, y)
		})
		return
	}
	abbrev := refs[0].abbrev
	for i := range refs {
		key, _ := r.at(refs[i].pos)
		refs[i].abbrev = abbreviateKey(key[skip:])
	}
	r.sort(refs, skip)
	for i := range refs {
		refs[i].abbrev = abbrev
	}
}

// commonPrefixLen returns the length of the longest common prefix of the keys.
func (r *recordBuffer) commonPrefixLen(refs []recordRef) int {
	first, _ := r.at(refs[0].pos)
	for _, p := range refs[1:] {
		key, _ := r.at(p.pos)
		for !bytes.HasPrefix(key, first) {
			first = first[:len(first)-1]
		}
	}
	return len(first)
}
