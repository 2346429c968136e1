package store

import (
	"hash/maphash"
	"math/bits"
)

// AssignOrdinals sets the Ordinal of each request ID in ops. Operations with the same tenant, name and
// key are numbered in order, starting at 0. The API servers call it on the writes that share the ID of
// an HTTP request or Redis command. A write that has an ID of its own is not numbered.
func AssignOrdinals(ops []Op) {
	if len(ops) < 2 {
		return
	}
	// An open-addressing hash table of the last operation seen for each (tenant, name, key).
	last := make([]int32, 1<<bits.Len(uint(2*len(ops)))) // index into ops plus 1; 0 is an empty slot
	mask := uint64(len(last) - 1)
	for i := range ops {
		op := &ops[i]
		if op.Options == nil || op.Options.ID.IsZero() {
			continue
		}
		id := &op.Options.ID
		slot := (maphash.String(seed, op.Name) ^ bits.RotateLeft64(maphash.String(seed, id.Key), 32)) & mask
		for ; last[slot] != 0; slot = (slot + 1) & mask {
			prev := &ops[last[slot]-1]
			if prev.Options.ID.Key == id.Key && prev.Name == op.Name && prev.Tenant == op.Tenant {
				id.Ordinal = prev.Options.ID.Ordinal + 1
				break
			}
		}
		if last[slot] == 0 {
			id.Ordinal = 0
		}
		last[slot] = int32(i + 1)
	}
}
