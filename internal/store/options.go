package store

import (
	"encoding/binary"

	"github.com/quipudb/quipu/clients/go/quipu"
)

// Bits in the field mask of encoded options.
const (
	OptionKey = 1 << iota
	OptionUUIDv7
	OptionLower
	OptionUpper
	OptionClamp
	OptionExpiry
	OptionIf
	OptionReplace
	OptionRequireCounter
	OptionRequireItems
	OptionRequireHash
	OptionNewName
	OptionPayload
	OptionSaturate
	OptionStoreRejection

	// OptionExtension is the last bit. It is reserved to announce a second mask, which the next
	// option will need. Until then, it is never set, and decoders must reject it.
	OptionExtension
)

// AppendOptions appends the encoding of o to dst. It omits ID and StoreRejection unless withID is true.
// The field mask determines which of the other fields are present:
//
//	field mask    uint16, little endian
//	request ID    uvarint length, key, uvarint ordinal
//	lower bound   see AppendDecimal
//	upper bound   see AppendDecimal
//	expiry        uint8 flags, varint milliseconds
//	precondition  see AppendPrecondition
//	new name      uvarint length, name
//	payload       uvarint length, bytes, uvarint fingerprint
//
// Log entries and stored fingerprints depend on this encoding, so it must never change.
func AppendOptions(dst []byte, o *Options, withID bool) []byte {
	fields := uint16(0)
	set := func(bit uint16, on bool) {
		if on {
			fields |= bit
		}
	}
	set(OptionKey, withID && !o.ID.IsZero())
	set(OptionUUIDv7, withID && o.ID.IsUUIDv7)
	set(OptionStoreRejection, withID && o.StoreRejection)
	set(OptionLower, o.Lower != nil)
	set(OptionUpper, o.Upper != nil)
	set(OptionSaturate, o.Saturate)
	set(OptionClamp, o.Clamp)
	set(OptionExpiry, o.Expiry != (Expiry{}))
	set(OptionIf, o.If != (Precondition{}))
	set(OptionReplace, o.Replace)
	set(OptionRequireCounter, o.RequireType == TypeCounter)
	set(OptionRequireItems, o.RequireType == TypeSet)
	set(OptionRequireHash, o.RequireType == TypeHash)
	set(OptionNewName, o.NewName != "")
	set(OptionPayload, o.Payload != "" || o.Fingerprint != 0)
	dst = binary.LittleEndian.AppendUint16(dst, fields)
	if fields&OptionKey != 0 {
		dst = AppendText(dst, o.ID.Key)
		dst = binary.AppendUvarint(dst, uint64(o.ID.Ordinal))
	}
	if fields&OptionLower != 0 {
		dst = AppendDecimal(dst, *o.Lower)
	}
	if fields&OptionUpper != 0 {
		dst = AppendDecimal(dst, *o.Upper)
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
	if fields&OptionNewName != 0 {
		dst = AppendText(dst, o.NewName)
	}
	if fields&OptionPayload != 0 {
		dst = binary.AppendUvarint(AppendText(dst, o.Payload), o.Fingerprint)
	}
	return dst
}

// AppendText appends the length of s as a uvarint, and s.
func AppendText(dst []byte, s string) []byte {
	return append(binary.AppendUvarint(dst, uint64(len(s))), s...)
}

// AppendDecimal appends the whole part of d as a varint, and its fraction as a uvarint.
func AppendDecimal(dst []byte, d quipu.Decimal) []byte {
	return binary.AppendUvarint(binary.AppendVarint(dst, d.Floor()), d.Fraction())
}

// AppendPrecondition appends the encoding of p to dst: a uint8 kind and a uvarint revision.
func AppendPrecondition(dst []byte, p Precondition) []byte {
	dst = append(dst, byte(p.Kind))
	return binary.AppendUvarint(dst, p.Revision)
}
