package ledger

import (
	"bytes"
	"encoding/binary"
	"math/bits"

	"github.com/quipudb/quipu/internal/ledger/bloom"
	"github.com/quipudb/quipu/internal/ledger/kv"
	"github.com/quipudb/quipu/internal/store"
)

// idTable is a hash table of the request IDs in one change set and their results.
// Keys and values are already encoded for the storage.
type idTable struct {
	kv.Buffer
	slotTable          // refers to positions in kv.Buffer
	maxUUIDHigh uint64 // largest upper 64 bits of any UUIDv7 in the table
}

// idSlotBytes is the approximate memory cost of the slots per request ID.
const idSlotBytes = 16

// newIDTable returns an empty table sized for capacity request IDs.
func newIDTable(capacity int) idTable { return idTable{slotTable: newSlotTable(capacity)} }

// idHash hashes a request ID for idTable. nameHash is the store.Hash of the tenant and name. Its
// random seed keeps clients from forcing collisions.
func idHash(id *store.RequestID, nameHash uint64) uint64 {
	var high, low uint64
	if id.IsUUIDv7 {
		high, low = kv.SplitUUID(id.Key)
	} else {
		for rest := id.Key; rest != ""; rest = rest[min(8, len(rest)):] {
			var word [8]byte
			copy(word[:], rest)
			high, low = bloom.Mix(high^binary.LittleEndian.Uint64(word[:]), nameHash), low+1
		}
	}
	return bloom.Mix(high^nameHash, low^bits.RotateLeft64(nameHash, 32)) + uint64(id.Ordinal)*0x9e3779b97f4a7c15
}

// mayContain reports whether the table may contain an ID with this hash. It has no false negatives.
func (t *idTable) mayContain(hash uint64) bool {
	for range t.candidates(hash) {
		return true
	}
	return false
}

// get returns the value for key, or nil if the key is absent.
func (t *idTable) get(hash uint64, key []byte) []byte {
	for pos := range t.candidates(hash) {
		if k, v := t.At(pos); bytes.Equal(k, key) {
			return v
		}
	}
	return nil
}

// add inserts a key, which must be absent, and returns its position in the buffer.
func (t *idTable) add(hash uint64, key, value []byte) (pos uint32) {
	pos = t.Add(key, value)
	t.insert(hash, pos)
	return pos
}

// observeUUID updates maxUUIDHigh. It must be called for every UUIDv7 that is added.
func (t *idTable) observeUUID(uuid string) {
	high, _ := kv.SplitUUID(uuid)
	t.maxUUIDHigh = max(t.maxUUIDHigh, high)
}

// allBefore reports whether all UUIDv7s in the table sort before uuid. This is usually true of the
// frozen table, and saves a lookup.
func (t *idTable) allBefore(uuid string) bool {
	high, _ := kv.SplitUUID(uuid)
	return t.maxUUIDHigh < high
}
