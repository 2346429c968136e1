package store

import (
	"errors"
	"math"
	"testing"

	"github.com/quipudb/quipu/clients/go/quipu"
)

func TestValidateFractions(t *testing.T) {
	small, large := quipu.NewDecimal(0, 1), quipu.NewDecimal(0, 2)
	for name, op := range map[string]Op{
		"fraction for delete": {Kind: OpDelete, Value: small},
		"lower above upper":   {Kind: OpAdd, Options: &Options{Lower: &large, Upper: &small}},
	} {
		op.Tenant, op.Name = quipu.DefaultTenant, "x"
		if err := op.Validate(); !errors.Is(err, quipu.ErrInvalid) {
			t.Errorf("%s: got error %v, want ErrInvalid", name, err)
		}
	}
}

// TestDelta checks that a difference keeps its fraction, even if its whole part is clamped.
func TestDelta(t *testing.T) {
	lowest, highest := quipu.Int(math.MinInt64), quipu.NewDecimal(math.MaxInt64, 1)
	for _, test := range []struct{ old, value, want quipu.Decimal }{
		{quipu.Int(5), quipu.NewDecimal(3, 1), quipu.NewDecimal(-2, 1)},
		{lowest, highest, highest},
		{highest, lowest, quipu.NewDecimal(math.MinInt64, quipu.FractionScale-1)},
	} {
		if r := (Result{Old: test.old, Value: test.value}); r.Delta() != test.want {
			t.Errorf("got a delta of %v from %v to %v, want %v", r.Delta(), test.old, test.value, test.want)
		}
	}
}
