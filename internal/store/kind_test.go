package store

import (
	"errors"
	"testing"

	"github.com/quipudb/quipu/clients/go/quipu"
)

// TestValidateFollowsKinds checks that each kind accepts exactly the arguments that its row lists.
func TestValidateFollowsKinds(t *testing.T) {
	set := map[Argument]func(*Op){
		ArgName:             func(op *Op) { op.Name = "n" },
		ArgItem | ArgField:  func(op *Op) { op.Member = "m" },
		ArgDelta | ArgValue: func(op *Op) { op.Value = quipu.NewDecimal(0, 1) },
		ArgIntegerOnly:      func(op *Op) { op.IntegerOnly = true },
		ArgBounds:           func(op *Op) { op.Options.Upper = new(quipu.Int(0)) },
		ArgExpiry:           func(op *Op) { op.Options.Expiry.Mode = ExpiryRemove },
		ArgNewName:          func(op *Op) { op.Options.NewName = "other" },
		ArgIfNew:            func(op *Op) { op.Options.If.Kind = IfItemAbsent },
	}
	for k := range OpSweep {
		for extra := range set {
			op := Op{Kind: k, Tenant: quipu.DefaultTenant, Options: new(Options)}
			for arg, setArg := range set {
				if k.Accepts(arg) || arg == extra {
					setArg(&op)
				}
			}
			if err := op.Validate(); (err == nil) != k.Accepts(extra) || err != nil && !errors.Is(err, quipu.ErrInvalid) {
				t.Errorf("%v with the argument %b: got error %v", k, extra, err)
			}
		}
	}
}

// TestValidateRejectsIgnoredOptions checks that an option is an error if its mode or kind would
// make the store ignore it.
func TestValidateRejectsIgnoredOptions(t *testing.T) {
	for _, o := range []Options{
		{Expiry: Expiry{Ms: 1000}},
		{Expiry: Expiry{Cond: ExpiryIfNone}},
		{Expiry: Expiry{Mode: ExpiryRemove, Absolute: true, Ms: 1000}},
		{If: Precondition{Revision: 7}},
		{If: Precondition{Kind: IfExists, Revision: 7}},
	} {
		op := Op{Kind: OpAdd, Tenant: quipu.DefaultTenant, Name: "n", Options: &o}
		if err := op.Validate(); !errors.Is(err, quipu.ErrInvalid) {
			t.Errorf("%+v: got %v, want ErrInvalid", o, err)
		}
	}
}
