package store

import (
	"hash/maphash"
	"math/bits"

	"github.com/quipudb/quipu/clients/go/quipu"
)

// seed is random per process, so that clients cannot craft hash collisions.
var seed = maphash.MakeSeed()

// Hash hashes a tenant and a name for in-memory lookups. The hash differs between processes, so it
// must never be stored or sent.
func Hash(tenant, name string) uint64 {
	h := maphash.String(seed, name)
	if tenant != quipu.DefaultTenant {
		h ^= bits.RotateLeft64(maphash.String(seed, tenant), 23)
	}
	return h
}

// coalesceTable maps a counter to the record that its next plain add can be coalesced into. It is an
// open-addressing hash table with small slots, because accesses are random. Raising floor empties the
// table in constant time, so a large batch does not slow down later small batches.
type coalesceTable struct {
	slots []coalesceSlot // the length is a power of two; at most half are in use
	// Records have serial numbers that start at 1 and continue across batches. start is the last
	// serial number before the current batch. A slot is in use if its serial number is above floor.
	start, floor uint32
	used         int
}

type coalesceSlot struct {
	tag    uint32 // upper half of the hash
	serial uint32 // serial number of the record
}

// reset empties the table for a new batch. records is the length of the previous batch.
func (t *coalesceTable) reset(records int) {
	t.sealAll(records)
	t.start = t.floor
	if t.start > 1<<31 { // restart the serial numbers before they can wrap around
		clear(t.slots)
		t.start, t.floor = 0, 0
	}
}

// sealAll prevents coalescing into any existing record. records is the current length of the batch.
func (t *coalesceTable) sealAll(records int) {
	t.used = 0
	t.floor = t.start + uint32(records)
}

// slot returns the name's slot, or the free slot in which to insert the name.
func (t *coalesceTable) slot(b *Batch, hash uint64, tenant, name string) *coalesceSlot {
	mask, tag := uint64(len(t.slots)-1), uint32(hash>>32)
	for i := hash & mask; ; i = (i + 1) & mask {
		s := &t.slots[i]
		if s.serial <= t.floor {
			return s
		}
		if s.tag != tag {
			continue
		}
		if r := t.record(b, s); r.Hash == hash && r.Op.Name == name && r.Op.Tenant == tenant {
			return s
		}
	}
}

func (t *coalesceTable) record(b *Batch, s *coalesceSlot) *Record {
	return &b.Records[s.serial-t.start-1]
}

// find returns the index of the record that op can be coalesced into, if there is one.
func (t *coalesceTable) find(b *Batch, hash uint64, op *Op) (uint32, bool) {
	if t.used == 0 {
		return 0, false
	}
	s := t.slot(b, hash, op.Tenant, op.Name)
	if s.serial <= t.floor {
		return 0, false
	}
	r := t.record(b, s)
	return s.serial - t.start - 1, !r.sealed && r.Op.IntegerOnly == op.IntegerOnly && r.Ops < MaxCoalesced
}

// MaxCoalesced is the maximum number of operations in one record.
const MaxCoalesced = 1 << 30

// put makes the record at index the target for later plain adds to its counter.
func (t *coalesceTable) put(b *Batch, hash uint64, index uint32) {
	if 2*(t.used+1) > len(t.slots) {
		t.grow(b)
	}
	r := &b.Records[index]
	s := t.slot(b, hash, r.Op.Tenant, r.Op.Name)
	if s.serial <= t.floor {
		t.used++
	}
	*s = coalesceSlot{tag: uint32(hash >> 32), serial: t.start + index + 1}
}

// seal prevents further coalescing into the name's record, so that later adds are not reordered before
// an operation that uses the name.
func (t *coalesceTable) seal(b *Batch, hash uint64, tenant, name string) {
	if t.used == 0 {
		return
	}
	if s := t.slot(b, hash, tenant, name); s.serial > t.floor {
		t.record(b, s).sealed = true
	}
}

func (t *coalesceTable) grow(b *Batch) {
	old := t.slots
	t.slots = make([]coalesceSlot, max(64, 2*len(old)))
	mask := uint64(len(t.slots) - 1)
	t.used = 0
	for _, s := range old {
		if s.serial <= t.floor {
			continue
		}
		i := t.record(b, &s).Hash & mask
		for t.slots[i].serial > t.floor {
			i = (i + 1) & mask
		}
		t.slots[i] = s
		t.used++
	}
}
