package store

import (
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
		{Kind: OpAdd, Value: quipu.Int(1), Options: withID(Options{})},
		{Kind: OpAdd, Value: quipu.Int(2), Options: withID(Options{})},
		{Kind: OpSet, Value: quipu.Int(1), Options: withID(Options{})},
		{Kind: OpRename, Options: withID(Options{NewName: "a"})},
		{Kind: OpRename, Options: withID(Options{NewName: "b"})},
		{Kind: OpReset, Options: withID(Options{})},
		{Kind: OpDelete, Options: withID(Options{})},
		{Kind: OpAddItem, Member: "a", Options: withID(Options{})},
		{Kind: OpAddItem, Member: "b", Options: withID(Options{})},
		{Kind: OpRemoveItem, Member: "a", Options: withID(Options{})},
		{Kind: OpAdd, Value: quipu.Int(1), Options: withID(Options{Upper: new(quipu.Int(5))})},
		{Kind: OpAdd, Value: quipu.Int(1), Options: withID(Options{Upper: new(quipu.NewDecimal(5, 1))})},
		{Kind: OpAdd, Value: quipu.NewDecimal(1, 1), Options: withID(Options{})},
		{Kind: OpAdd, Value: quipu.NewDecimal(1, 2), Options: withID(Options{})},
		{Kind: OpAddItem, Member: "a", Options: withID(Options{If: Precondition{Kind: IfItemAbsent}})},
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
