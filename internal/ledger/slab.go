package ledger

import "math"

// slab allocates values of one type and addresses them by index. Values never move.
type slab[T any] struct {
	chunks []*[chunkLength]T
	free   []uint32
	next   uint32 // lowest index that has never been allocated
	// allocChunks allocates several chunks at once. If it is nil, chunks are allocated one by one on
	// the Go heap.
	allocChunks func(chunks int) []*[chunkLength]T
}

const (
	chunkLength = 1 << 9
	// maxChunksPerAlloc limits one allocChunks call. The slab doubles until it reaches this step size,
	// so that small slabs stay small.
	maxChunksPerAlloc = 512
)

func (s *slab[T]) at(n uint32) *T { return &s.chunks[n/chunkLength][n%chunkLength] }

// has reports whether index n has ever been allocated.
func (s *slab[T]) has(n uint32) bool { return n < s.next }

// alloc returns the index of a zeroed value.
func (s *slab[T]) alloc() uint32 {
	if n := len(s.free); n > 0 {
		index := s.free[n-1]
		s.free = s.free[:n-1]
		return index
	}
	if s.next == math.MaxUint32-1 { // slot.ref reserves two values: 0 and tombstone
		panic("ledger: more than four billion names in memory")
	}
	if int(s.next/chunkLength) == len(s.chunks) {
		s.grow()
	}
	s.next++
	return s.next - 1
}

func (s *slab[T]) grow() {
	if s.allocChunks == nil {
		s.chunks = append(s.chunks, new([chunkLength]T))
		return
	}
	s.chunks = append(s.chunks, s.allocChunks(min(max(1, len(s.chunks)), maxChunksPerAlloc))...)
}

// release zeroes the value at index n and makes it available for reuse.
func (s *slab[T]) release(n uint32) {
	var zero T
	*s.at(n) = zero
	s.free = append(s.free, n)
}

// clear releases all values.
func (s *slab[T]) clear() {
	for n := uint32(0); n < s.next; n += chunkLength {
		clear(s.chunks[n/chunkLength][:min(s.next-n, chunkLength)])
	}
	s.free, s.next = s.free[:0], 0
}
