package ledger

// bloomFilter is a blocked Bloom filter of 64-bit hashes: all bits of one hash are in one CPU cache line. The false positive
// rate is about 0.1%. The hashes must not be seeded, so that simulations are reproducible.
type bloomFilter []uint64

const (
	filterBlockWords = 8
	filterBitsPerKey = 16
	filterProbes     = 6 // bits set per key
)

func newBloomFilter(keys int) bloomFilter {
	return make(bloomFilter, (keys*filterBitsPerKey/64/filterBlockWords+1)*filterBlockWords)
}

// locate returns the block for a hash, and a second hash that selects bits in the block. Each probe consumes
// nine bits of the second hash: three select a word, and six a bit in that word.
func (f bloomFilter) locate(hash uint64) (block []uint64, probes uint64) {
	numBlocks := uint64(len(f) / filterBlockWords)
	blockIndex := ((hash >> 32) * numBlocks) >> 32 // scales 32 bits of the hash to [0, numBlocks) without dividing
	at := blockIndex * filterBlockWords
	return f[at : at+filterBlockWords], mix(hash, 0x94d049bb133111eb)
}

// prefetch loads the block for hash into the CPU cache. The caller must use the result.
func (f bloomFilter) prefetch(hash uint64) uint64 {
	block, _ := f.locate(hash)
	return block[0]
}

// add reports whether it changed the filter.
func (f bloomFilter) add(hash uint64) bool {
	block, probes := f.locate(hash)
	var newBits uint64
	for range filterProbes {
		word, bit := &block[probes>>6&7], uint64(1)<<(probes&63)
		newBits |= bit &^ *word
		*word |= bit
		probes >>= 9
	}
	return newBits != 0
}

func (f bloomFilter) mayContain(hash uint64) bool {
	block, probes := f.locate(hash)
	for range filterProbes {
		if block[probes>>6&7]&(1<<(probes&63)) == 0 {
			return false
		}
		probes >>= 9
	}
	return true
}
