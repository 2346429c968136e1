package store

import (
	"bytes"
	"encoding/binary"
	"math"
	"testing"

	"github.com/quipudb/quipu/clients/go/quipu"
)

// TestReceiptMatches checks that a receipt matches only the operation that produced it.
func TestReceiptMatches(t *testing.T) {
	withID := func(o Options) *Options {
		o.ID = RequestID{Key: "k"}
		return &o
	}
	ops := []Op{
		{Kind: KindAdd, Value: quipu.Int(1), Options: withID(Options{})},
		{Kind: KindAdd, Value: quipu.Int(2), Options: withID(Options{})},
		{Kind: KindSet, Value: quipu.Int(1), Options: withID(Options{})},
		{Kind: KindRename, Options: withID(Options{NewName: "a"})},
		{Kind: KindRename, Options: withID(Options{NewName: "b"})},
		{Kind: KindReset, Options: withID(Options{})},
		{Kind: KindDelete, Options: withID(Options{})},
		{Kind: KindAddItem, Member: "a", Options: withID(Options{})},
		{Kind: KindAddItem, Member: "b", Options: withID(Options{})},
		{Kind: KindRemoveItem, Member: "a", Options: withID(Options{})},
		{Kind: KindAdd, Value: quipu.Int(1), Options: withID(Options{Upper: new(quipu.Int(5))})},
		{Kind: KindAdd, Value: quipu.Int(1), Options: withID(Options{Upper: new(quipu.NewDecimal(5, 1))})},
		{Kind: KindAdd, Value: quipu.NewDecimal(1, 1), Options: withID(Options{})},
		{Kind: KindAdd, Value: quipu.NewDecimal(1, 2), Options: withID(Options{})},
		{Kind: KindAddItem, Member: "a", Options: withID(Options{If: Precondition{Kind: IfItemAbsent}})},
	}
	for i := range ops {
		receipt := NewReceipt(&ops[i], Result{})
		for j := range ops {
			if got, want := receipt.Matches(&ops[j]), i == j; got != want {
				t.Errorf("receipt of %+v matches %+v: got %v, want %v", ops[i], ops[j], got, want)
			}
		}
	}
}

// FuzzParseReceipt checks that ParseReceipt never panics and that valid receipts round-trip.
func FuzzParseReceipt(f *testing.F) {
	receipt := Receipt{Fingerprint: 7, Reply: ":1\r\n", Result: Result{
		Existed: true, Changed: true, Kind: KindCounter, MemberExisted: true, Revision: math.MaxUint64, ExpireAt: 3, Now: 4,
		Value: quipu.NewDecimal(-1, quipu.FractionScale-1), Old: quipu.NewDecimal(math.MaxInt64, 1),
	}}
	if got, err := ParseReceipt(receipt.Append(nil)); err != nil || got != receipt {
		f.Fatalf("round trip: got %+v, %v; want %+v", got, err, receipt)
	}
	f.Add(receipt.Append(nil))
	f.Add((&Receipt{}).Append(nil))
	largestFraction, one := binary.AppendUvarint(nil, quipu.FractionScale-1), binary.AppendUvarint(nil, quipu.FractionScale)
	f.Add(bytes.Replace(receipt.Append(nil), largestFraction, one, 1))
	f.Fuzz(func(t *testing.T, data []byte) {
		receipt, err := ParseReceipt(data)
		if err != nil {
			return
		}
		if got, err := ParseReceipt(receipt.Append(nil)); err != nil || got != receipt {
			t.Fatalf("round trip: got %+v, %v; want %+v", got, err, receipt)
		}
	})
}
