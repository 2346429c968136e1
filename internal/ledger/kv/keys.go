package kv

import (
	"encoding/binary"
	"unsafe"
)

// Key prefixes. The keys with one prefix form a key family. Fixed-width integers are big-endian, so that
// keys sort numerically.
//
//	name                 'c' u64 keyspace, name
//	item or field        'i' u64 keyspace, u64 set ID, item or field
//	cached results       'k' 16-byte incarnation, u8 slot
//	metadata             'm'
//	tenant               't' name
//	expiry index         'x' u64 expiry, u64 keyspace, name
//	opaque key           'y' u64 generation, uvarint ordinal, uvarint tenant ID, u8 length, key, name
//	UUIDv7 request ID    'z' 16-byte UUIDv7, uvarint generation<<32 | ordinal, uvarint tenant ID, name
//
// Request IDs sort last, so that they can be written to separate sstables.
//
// A keyspace holds the names of one tenant. Dropping the tenant range-deletes the keyspace and assigns
// a new one. Keyspaces and tenant IDs are never reused, and neither is a set ID within a keyspace.
const (
	PrefixName    = 'c'
	PrefixItem    = 'i'
	PrefixResults = 'k'
	PrefixMeta    = 'm'
	PrefixTenant  = 't'
	PrefixExpiry  = 'x'
	PrefixOpaque  = 'y'
	PrefixUUID    = 'z'
)

// NameData spans all keys except the request IDs.
var NameData = Range{[]byte{0}, []byte{PrefixOpaque}}

// A UUIDv7 starts with a 48-bit timestamp in Unix milliseconds.
const (
	UUIDBytes     = 16
	uuidTimeBytes = 6
	UUIDTimeShift = 64 - 8*uuidTimeBytes // position of the timestamp in the UUID's upper 64 bits
)

// UUIDKeyStart returns the lower bound of the keys of UUIDv7s with the given timestamp.
func UUIDKeyStart(ms uint64) []byte {
	return NumberKey(PrefixUUID, ms<<UUIDTimeShift)[:1+uuidTimeBytes]
}

// SplitUUID returns the upper and lower 64 bits of a 16-byte UUID.
func SplitUUID(uuid string) (high, low uint64) {
	_ = uuid[15] // bounds check for the unsafe slice
	b := unsafe.Slice(unsafe.StringData(uuid), 16)
	return binary.BigEndian.Uint64(b), binary.BigEndian.Uint64(b[8:])
}

// Family returns the range of all keys with the given prefix.
func Family(prefix byte) Range { return Range{[]byte{prefix}, []byte{prefix + 1}} }

// KeyspaceOf returns the keyspace in the key of a name or an item.
func KeyspaceOf(key []byte) uint64 { return binary.BigEndian.Uint64(key[1:]) }

// NumberKey returns the smallest key that starts with prefix and n.
func NumberKey(prefix byte, n uint64) []byte {
	return binary.BigEndian.AppendUint64([]byte{prefix}, n)
}
