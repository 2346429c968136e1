package store

import (
	"math"
	"testing"

	"github.com/quipudb/quipu"
)

// TestReceiptMatches checks that a receipt matches only the operation that produced it.
func TestReceiptMatches(t *testing.T) {
	withID := func(o quipu.Options) *quipu.Options {
		o.ID = quipu.RequestID{Key: "k"}
		return &o
	}
	ops := []quipu.Op{
		{Kind: quipu.KindAdd, Value: 1, Options: withID(quipu.Options{})},
		{Kind: quipu.KindAdd, Value: 2, Options: withID(quipu.Options{})},
		{Kind: quipu.KindSet, Value: 1, Options: withID(quipu.Options{})},
		{Kind: quipu.KindReset, Options: withID(quipu.Options{})},
		{Kind: quipu.KindDelete, Options: withID(quipu.Options{})},
		{Kind: quipu.KindAddItem, Item: "a", Options: withID(quipu.Options{})},
		{Kind: quipu.KindAddItem, Item: "b", Options: withID(quipu.Options{})},
		{Kind: quipu.KindRemoveItem, Item: "a", Options: withID(quipu.Options{})},
		{Kind: quipu.KindAdd, Value: 1, Options: withID(quipu.Options{Upper: 5, HasUpper: true})},
		{Kind: quipu.KindAdd, Value: 1, Options: withID(quipu.Options{Upper: 5, UpperFraction: 1, HasUpper: true})},
		{Kind: quipu.KindAdd, Value: 1, Options: withID(quipu.Options{Fraction: 1})},
		{Kind: quipu.KindAdd, Value: 1, Options: withID(quipu.Options{Fraction: 2})},
		{Kind: quipu.KindAddItem, Item: "a", Options: withID(quipu.Options{If: quipu.Precondition{Kind: quipu.IfItemAbsent}})},
	}
	for i := range ops {
		receipt := NewReceipt(&ops[i], quipu.Result{})
		for j := range ops {
			if got, want := receipt.Matches(&ops[j]), i == j; got != want {
				t.Errorf("receipt of %+v matches %+v: got %v, want %v", ops[i], ops[j], got, want)
			}
		}
	}
}

// FuzzParseReceipt checks that ParseReceipt never panics and that valid receipts round-trip.
func FuzzParseReceipt(f *testing.F) {
	receipt := Receipt{Fingerprint: 7, Reply: ":1\r\n", Result: quipu.Result{
		Existed: true, Changed: true, Kind: quipu.KindCounter, Value: -1, Old: math.MaxInt64, Delta: math.MinInt64,
		Revision: math.MaxUint64, ExpireAt: 3, Now: 4, Fraction: quipu.FractionScale - 1, OldFraction: 1,
	}}
	if got, err := ParseReceipt(receipt.Append(nil)); err != nil || got != receipt {
		f.Fatalf("round trip: got %+v, %v; want %+v", got, err, receipt)
	}
	f.Add(receipt.Append(nil))
	f.Add((&Receipt{}).Append(nil))
	f.Add((&Receipt{Result: quipu.Result{Fraction: quipu.FractionScale}}).Append(nil))
	f.Fuzz(func(t *testing.T, data []byte) {
		receipt, err := ParseReceipt(data)
		if err != nil {
			return
		}
		if r := receipt.Result; max(r.Fraction, r.OldFraction) >= quipu.FractionScale {
			t.Fatalf("got %+v, want fractions below 1", r)
		}
		if got, err := ParseReceipt(receipt.Append(nil)); err != nil || got != receipt {
			t.Fatalf("round trip: got %+v, %v; want %+v", got, err, receipt)
		}
	})
}
