package store

import (
	"encoding/binary"

	"github.com/quipudb/quipu"
)

// Bits in the field mask of encoded options.
const (
	OptionKey = 1 << iota
	OptionUUIDv7
	OptionLower
	OptionUpper
	OptionSaturate
	OptionExpiry
	OptionIf
	OptionReplace
	OptionRequireCounter
	OptionRequireItems
	OptionFractions
	OptionRequireHash
)

// AppendOptions appends the encoding of o to dst. It omits the request ID unless withID is true. The
// field mask determines which of the other fields are present:
//
//	field mask    uint16, little endian
//	request ID    uvarint length, key, uvarint ordinal
//	lower bound   varint
//	upper bound   varint
//	expiry        uint8 flags, varint milliseconds
//	precondition  see AppendPrecondition
//	fractions     uvarint each: of the value, the lower bound and the upper bound
//
// Log entries and stored fingerprints depend on this encoding, so it must never change.
func AppendOptions(dst []byte, o *quipu.Options, withID bool) []byte {
	fields := uint16(0)
	set := func(bit uint16, on bool) {
		if on {
			fields |= bit
		}
	}
	set(OptionKey, withID && !o.ID.IsZero())
	set(OptionUUIDv7, withID && o.ID.IsUUIDv7)
	set(OptionLower, o.HasLower)
	set(OptionUpper, o.HasUpper)
	set(OptionSaturate, o.Saturate)
	set(OptionExpiry, o.Expiry != (quipu.Expiry{}))
	set(OptionIf, o.If != (quipu.Precondition{}))
	set(OptionReplace, o.Replace)
	set(OptionRequireCounter, o.RequireKind == quipu.KindCounter)
	set(OptionRequireItems, o.RequireKind == quipu.KindItems)
	set(OptionRequireHash, o.RequireKind == quipu.KindHash)
	set(OptionFractions, o.HasFractions())
	dst = binary.LittleEndian.AppendUint16(dst, fields)
	if fields&OptionKey != 0 {
		dst = binary.AppendUvarint(dst, uint64(len(o.ID.Key)))
		dst = append(dst, o.ID.Key...)
		dst = binary.AppendUvarint(dst, uint64(o.ID.Ordinal))
	}
	if fields&OptionLower != 0 {
		dst = binary.AppendVarint(dst, o.Lower)
	}
	if fields&OptionUpper != 0 {
		dst = binary.AppendVarint(dst, o.Upper)
	}
	if fields&OptionExpiry != 0 {
		x := o.Expiry
		// Bits 0-1 hold the mode, and bits 2-5 hold the condition.
		bits := byte(x.Mode) | byte(x.Cond)<<2
		if x.Absolute {
			bits |= 1 << 6
		}
		if x.RequireExistingExpiry {
			bits |= 1 << 7
		}
		dst = append(dst, bits)
		dst = binary.AppendVarint(dst, x.Ms)
	}
	if fields&OptionIf != 0 {
		dst = AppendPrecondition(dst, o.If)
	}
	if fields&OptionFractions != 0 {
		dst = binary.AppendUvarint(dst, o.Fraction)
		dst = binary.AppendUvarint(dst, o.LowerFraction)
		dst = binary.AppendUvarint(dst, o.UpperFraction)
	}
	return dst
}

// AppendPrecondition appends the encoding of p to dst: a uint8 kind and a uvarint revision.
func AppendPrecondition(dst []byte, p quipu.Precondition) []byte {
	dst = append(dst, byte(p.Kind))
	return binary.AppendUvarint(dst, p.Revision)
}
