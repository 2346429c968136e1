package model

import (
	"math"
	"math/big"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// addWithinBounds returns value+delta, subject to the bounds in o and the range of a counter.
func addWithinBounds(value, delta quipu.Decimal, o *store.Options) (quipu.Decimal, quipu.Code) {
	lower, upper, largest := o.Lower, o.Upper, quipu.Int(math.MaxInt64)
	if o.Saturate && !o.Clamp { // widen the range to include the value
		if lower != nil && value.Cmp(*lower) < 0 {
			lower = &value
		}
		if upper != nil && value.Cmp(*upper) > 0 {
			upper = &value
		}
		if value.Cmp(largest) > 0 {
			largest = value
		}
	}
	total := new(big.Int).Add(units(value), units(delta))
	whole, fraction := new(big.Int).DivMod(total, big.NewInt(quipu.FractionScale), new(big.Int))
	switch {
	case upper != nil && total.Cmp(units(*upper)) > 0:
		return saturateOr(*upper, o, quipu.CodeOutOfBounds)
	case lower != nil && total.Cmp(units(*lower)) < 0:
		return saturateOr(*lower, o, quipu.CodeOutOfBounds)
	case whole.IsInt64():
		return quipu.NewDecimal(whole.Int64(), fraction.Uint64()), quipu.CodeOK
	case whole.Sign() > 0:
		return saturateOr(largest, o, quipu.CodeOverflow)
	default:
		return saturateOr(quipu.Int(math.MinInt64), o, quipu.CodeOverflow)
	}
}

// units returns d times quipu.FractionScale.
func units(d quipu.Decimal) *big.Int {
	n := new(big.Int).Mul(big.NewInt(d.Floor()), big.NewInt(quipu.FractionScale))
	return n.Add(n, new(big.Int).SetUint64(d.Fraction()))
}

func saturateOr(limit quipu.Decimal, o *store.Options, code quipu.Code) (quipu.Decimal, quipu.Code) {
	if o.Saturate || o.Clamp {
		return limit, quipu.CodeOK
	}
	return quipu.Decimal{}, code
}
