package ledger

import (
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"
)

// hugePageBytes is the size of a huge page. Smaller allocations use the Go heap.
const hugePageBytes = 2 << 20

// allocEntryChunks allocates cache entries outside the Go heap, which is safe because they contain no
// pointers. The memory then does not count toward the garbage collector's heap target, and huge pages
// avoid the one or two TLB misses of a random lookup. The memory is unmapped when the cache is garbage
// collected.
func (c *nameCache) allocEntryChunks(chunks int) []*[chunkLength]cacheEntry {
	out := make([]*[chunkLength]cacheEntry, chunks)
	size := chunks * int(unsafe.Sizeof(*out[0]))
	if size < hugePageBytes {
		for i := range out {
			out[i] = new([chunkLength]cacheEntry)
		}
		return out
	}
	// Map an extra huge page for alignment. The padding is never touched, so it uses only address
	// space.
	mapped, err := unix.Mmap(-1, 0, size+hugePageBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		for i := range out {
			out[i] = new([chunkLength]cacheEntry)
		}
		return out
	}
	runtime.AddCleanup(c, func(mapped []byte) { _ = unix.Munmap(mapped) }, mapped)
	skip := (hugePageBytes - int(uintptr(unsafe.Pointer(&mapped[0]))%hugePageBytes)) % hugePageBytes
	region := mapped[skip : skip+size]
	_ = unix.Madvise(region, unix.MADV_HUGEPAGE) // a failure only affects performance
	for i := range out {
		out[i] = (*[chunkLength]cacheEntry)(unsafe.Pointer(&region[i*int(unsafe.Sizeof(*out[0]))]))
	}
	return out
}
