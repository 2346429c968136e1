//go:build !linux

package ledger

// allocEntryChunks allocates cache entries on the Go heap.
func (c *nameCache) allocEntryChunks(chunks int) []*[chunkLength]cacheEntry {
	out := make([]*[chunkLength]cacheEntry, chunks)
	for i := range out {
		out[i] = new([chunkLength]cacheEntry)
	}
	return out
}
