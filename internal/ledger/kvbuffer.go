package ledger

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"iter"
	"math"
	"slices"
)

// kvBuffer is an append-only buffer of key-value pairs. Pairs are packed into large
// chunks, so they need no individual allocation and no scanning by the garbage collector. Each pair
// is padded to a multiple of kvAlign:
//
//	u32 key length, u32 value length plus 1 (0 for a deletion), key, value
//
// A pair is addressed by its position, an offset in units of kvAlign.
type kvBuffer struct {
	chunks [][]byte // at most kvChunkBytes each, unless a single pair is larger
}

const (
	kvHeaderBytes     = 8
	kvAlign           = 8
	kvChunkBytes      = 1 << 20
	kvFirstChunkBytes = 1 << 10
	positionsPerChunk = kvChunkBytes / kvAlign
)

func kvBytes(key, value []byte) int {
	return (kvHeaderBytes + len(key) + len(value) + kvAlign - 1) &^ (kvAlign - 1)
}

// add appends a pair and returns its position. A nil value means that the key is deleted.
func (buf *kvBuffer) add(key, value []byte) (pos uint32) {
	last, size := len(buf.chunks)-1, kvBytes(key, value)
	if last < 0 || len(buf.chunks[last])+size > kvChunkBytes {
		last++
		if last == math.MaxUint32/positionsPerChunk {
			panic("ledger: more than 32 GiB have changed since the last checkpoint")
		}
		buf.chunks = append(buf.chunks, nil)
	}
	chunk := buf.chunks[last]
	if len(chunk)+size > cap(chunk) {
		capacity := kvChunkBytes
		if last == 0 { // the first chunk grows in steps, so that a small buffer stays small
			capacity = min(max(4*cap(chunk), kvFirstChunkBytes), kvChunkBytes)
		}
		chunk = append(make([]byte, 0, max(capacity, len(chunk)+size)), chunk...)
	}
	pos = uint32(last*positionsPerChunk + len(chunk)/kvAlign)
	end := len(chunk) + size
	chunk = binary.LittleEndian.AppendUint32(chunk, uint32(len(key)))
	length := uint32(0)
	if value != nil {
		length = uint32(len(value)) + 1
	}
	chunk = binary.LittleEndian.AppendUint32(chunk, length)
	chunk = append(append(chunk, key...), value...)
	buf.chunks[last] = chunk[:end] // add the padding
	return pos
}

// addDeletion appends a pair that deletes key.
func (buf *kvBuffer) addDeletion(key []byte) { buf.add(key, nil) }

// at returns the pair at pos. The slices alias the buffer.
func (buf *kvBuffer) at(pos uint32) (key, value []byte) {
	return decodeKV(buf.chunks[pos/positionsPerChunk][pos%positionsPerChunk*kvAlign:])
}

func decodeKV(data []byte) (key, value []byte) {
	end := kvHeaderBytes + binary.LittleEndian.Uint32(data)
	key = data[kvHeaderBytes:end:end]
	if length := binary.LittleEndian.Uint32(data[4:]); length != 0 {
		value = data[end : end+length-1]
	}
	return key, value
}

// positions iterates over the positions of all pairs in insertion order.
func (buf *kvBuffer) positions() iter.Seq[uint32] {
	return func(yield func(uint32) bool) {
		for n, chunk := range buf.chunks {
			for offset := 0; offset < len(chunk); offset += kvBytes(decodeKV(chunk[offset:])) {
				if !yield(uint32(n*positionsPerChunk + offset/kvAlign)) {
					return
				}
			}
		}
	}
}

// kvRef is a pair's position and its abbreviated key. The abbreviation decides most comparisons
// without loading the pair.
type kvRef struct {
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
func (buf *kvBuffer) sort(refs []kvRef, skip int) {
	slices.SortFunc(refs, func(a, b kvRef) int { return cmp.Compare(a.abbrev, b.abbrev) })
	for len(refs) > 0 {
		ties := 1
		for ties < len(refs) && refs[ties].abbrev == refs[0].abbrev {
			ties++
		}
		buf.sortTies(refs[:ties], skip+8)
		refs = refs[ties:]
	}
}

// maxFullKeySort is the size up to which sortTies simply compares full keys.
const maxFullKeySort = 8

// sortTies sorts refs that have equal abbreviations, which end at key offset abbrevEnd.
func (buf *kvBuffer) sortTies(refs []kvRef, abbrevEnd int) {
	if len(refs) < 2 {
		return
	}
	skip := 0
	if len(refs) > maxFullKeySort {
		skip = buf.commonPrefixLen(refs)
	}
	if skip < abbrevEnd { // few refs, or the abbreviations are equal only because of zero padding
		slices.SortFunc(refs, func(a, b kvRef) int {
			x, _ := buf.at(a.pos)
			y, _ := buf.at(b.pos)
			return bytes.Compare(x, y)
		})
		return
	}

	// Sort by the eight bytes after the common prefix, and then restore the caller's abbreviations.
	abbrev := refs[0].abbrev
	for i := range refs {
		key, _ := buf.at(refs[i].pos)
		refs[i].abbrev = abbreviateKey(key[skip:])
	}
	buf.sort(refs, skip)
	for i := range refs {
		refs[i].abbrev = abbrev
	}
}

// commonPrefixLen returns the length of the longest common prefix of the keys.
func (buf *kvBuffer) commonPrefixLen(refs []kvRef) int {
	first, _ := buf.at(refs[0].pos)
	for _, p := range refs[1:] {
		key, _ := buf.at(p.pos)
		for !bytes.HasPrefix(key, first) {
			first = first[:len(first)-1]
		}
	}
	return len(first)
}
