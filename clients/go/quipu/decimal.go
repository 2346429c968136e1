package quipu

import (
	"cmp"
	"math"
	"strconv"
	"strings"

	"github.com/cockroachdb/apd/v3"
)

const (
	// DecimalPlaces is the number of digits after the decimal point that a counter stores.
	DecimalPlaces = 18
	// FractionScale is the number of units of [Decimal.Fraction] in 1.
	FractionScale = 1_000_000_000_000_000_000

	maxDecimalBytes = 128 // the longest text that ParseDecimal accepts
	int64Digits     = 19
)

// Decimal is an exact fixed-point number with 18 decimal places and the range of an int64. The zero value is 0, and ==
// compares values. Create a Decimal with [Int] or [ParseDecimal], and print it with %v.
type Decimal struct {
	floor    int64
	fraction uint64 // less than FractionScale
}

// Int returns n as a Decimal.
func Int(n int64) Decimal { return Decimal{floor: n} }

// NewDecimal returns floor + fraction/10^18. It panics unless fraction is less than [FractionScale].
func NewDecimal(floor int64, fraction uint64) Decimal {
	if fraction >= FractionScale {
		panic("quipu: the fraction of a Decimal must be less than FractionScale")
	}
	return Decimal{floor, fraction}
}

// Floor returns the greatest integer that is not above d, so it returns -1 for -0.25. See also [Decimal.Int64].
func (d Decimal) Floor() int64 { return d.floor }

// Fraction returns d minus its floor, in units of 10^-18.
func (d Decimal) Fraction() uint64 { return d.fraction }

// decimalContext has enough precision for every Decimal, so only Quantize rounds.
var decimalContext = apd.Context{
	Precision: int64Digits + DecimalPlaces + 1, Rounding: apd.RoundHalfEven, Traps: apd.DefaultTraps,
	MaxExponent: apd.MaxExponent, MinExponent: apd.MinExponent,
}

var fractionScale = apd.NewBigInt(FractionScale)

// ParseDecimal parses a number of at most 128 bytes, such as "12", "-0.25" or "1.5e-3". It returns an [Error] with code
// [CodeInvalid] for any other text, including NaN and infinity, and for a number that a Decimal cannot hold exactly.
func ParseDecimal(s string) (Decimal, error) {
	d, exact, err := parseDecimal(s)
	if err == nil && !exact {
		return Decimal{}, Invalid("value", "%s has more than %d decimal places: round it first", s, DecimalPlaces)
	}
	return d, err
}

// RoundDecimal is like [ParseDecimal], but rounds to 18 decimal places, half to even.
func RoundDecimal(s string) (Decimal, error) {
	d, _, err := parseDecimal(s)
	return d, err
}

func parseDecimal(s string) (d Decimal, exact bool, err error) {
	if len(s) > maxDecimalBytes {
		return Decimal{}, false, Invalid("value", "has %d bytes: the limit for a number is %d", len(s), maxDecimalBytes)
	}
	if n, err := strconv.ParseInt(s, 10, 64); err == nil {
		return Int(n), true, nil
	}
	// ParseFloat checks the syntax more strictly than apd does. It also finds the extreme exponents, for which
	// exact rounding would be slow.
	f, err := strconv.ParseFloat(s, 64)
	switch {
	case strings.Trim(s, "0123456789+-.eE") != "" || err != nil && !math.IsInf(f, 0):
		return Decimal{}, false, Invalid("value", "%q is not a finite decimal number", s)
	case math.Abs(f) < 1e-20:
		mantissa, _, _ := strings.Cut(strings.ToLower(s), "e")
		return Decimal{}, !strings.ContainsAny(mantissa, "123456789"), nil
	case math.Abs(f) < 1e19:
		if d, exact, ok := quantize(s); ok {
			return d, exact, nil
		}
	}
	return Decimal{}, false, Invalid("value", "%s is out of range: its whole part must fit in a signed 64-bit integer", s)
}

func quantize(s string) (d Decimal, exact, ok bool) {
	var x apd.Decimal
	if _, _, err := x.SetString(s); err != nil {
		return Decimal{}, false, false
	}
	condition, err := decimalContext.Quantize(&x, &x, -DecimalPlaces)
	if err != nil {
		return Decimal{}, false, false
	}
	if x.Negative {
		x.Coeff.Neg(&x.Coeff)
	}
	var floor, fraction apd.BigInt
	floor.DivMod(&x.Coeff, fractionScale, &fraction) // Euclidean division, so the remainder is not negative
	return Decimal{floor.Int64(), fraction.Uint64()}, !condition.Inexact(), floor.IsInt64()
}

// RoundFloat converts f through its shortest decimal form, so 0.1 becomes exactly 0.1. It rounds and fails
// like [RoundDecimal].
func RoundFloat(f float64) (Decimal, error) {
	if f == math.Trunc(f) && math.Abs(f) < 1<<53 {
		return Int(int64(f)), nil
	}
	return RoundDecimal(strconv.FormatFloat(f, 'e', -1, 64))
}

// Add returns d+e. ok is false if the whole part overflows.
func (d Decimal) Add(e Decimal) (sum Decimal, ok bool) {
	sum = Decimal{d.floor + e.floor, d.fraction + e.fraction}
	if sum.fraction >= FractionScale {
		sum = Decimal{sum.floor + 1, sum.fraction - FractionScale}
	}
	// An addition with carry has overflowed if the sign of the sum differs from the signs of both operands.
	return sum, (sum.floor^d.floor)&(sum.floor^e.floor) >= 0
}

// Sub returns d-e. ok is false if the whole part overflows.
func (d Decimal) Sub(e Decimal) (difference Decimal, ok bool) {
	difference = Decimal{d.floor - e.floor, d.fraction - e.fraction}
	if d.fraction < e.fraction {
		difference = Decimal{difference.floor - 1, difference.fraction + FractionScale}
	}
	return difference, (d.floor^e.floor)&(d.floor^difference.floor) >= 0
}

// Cmp returns -1, 0 or +1 if d is less than, equal to or greater than e.
func (d Decimal) Cmp(e Decimal) int {
	return cmp.Or(cmp.Compare(d.floor, e.floor), cmp.Compare(d.fraction, e.fraction))
}

// Sign returns -1, 0 or +1 if d is negative, zero or positive.
func (d Decimal) Sign() int { return d.Cmp(Decimal{}) }

// IsInteger reports whether d has no fraction.
func (d Decimal) IsInteger() bool { return d.fraction == 0 }

// Int64 returns d as an integer. If d has a fraction, it returns 0 and an [Error] with code [CodeNotInteger].
func (d Decimal) Int64() (int64, error) {
	if !d.IsInteger() {
		return 0, &Error{Code: CodeNotInteger, Message: "the value " + d.String() + " is not an integer"}
	}
	return d.floor, nil
}

// Float64 returns the float64 that is nearest to d.
func (d Decimal) Float64() float64 {
	f, _ := strconv.ParseFloat(d.String(), 64) // every Decimal is in range
	return f
}

// Append appends d to dst, without an exponent or trailing zeros.
func (d Decimal) Append(dst []byte) []byte {
	if d.IsInteger() {
		return strconv.AppendInt(dst, d.floor, 10)
	}
	var x apd.Decimal
	var fraction apd.BigInt
	x.Coeff.Mul(x.Coeff.SetInt64(d.floor), fractionScale)
	x.Coeff.Abs(x.Coeff.Add(&x.Coeff, fraction.SetUint64(d.fraction)))
	x.Negative, x.Exponent = d.floor < 0, -DecimalPlaces
	x.Reduce(&x)
	return x.Append(dst, 'f')
}

// String returns d in the format of Append.
func (d Decimal) String() string { return string(d.Append(nil)) }

// MarshalText implements [encoding.TextMarshaler].
func (d Decimal) MarshalText() ([]byte, error) { return d.Append(nil), nil }

// UnmarshalText implements [encoding.TextUnmarshaler] with [ParseDecimal].
func (d *Decimal) UnmarshalText(text []byte) (err error) {
	if n, err := strconv.ParseInt(string(text), 10, 64); err == nil && len(text) <= maxDecimalBytes {
		*d = Decimal{floor: n} // unlike the call below, this does not allocate a string
		return nil
	}
	*d, err = ParseDecimal(string(text))
	return err
}

// GobEncode implements [encoding/gob.GobEncoder].
func (d Decimal) GobEncode() ([]byte, error) { return d.MarshalText() }

// GobDecode implements [encoding/gob.GobDecoder].
func (d *Decimal) GobDecode(data []byte) error { return d.UnmarshalText(data) }

// MarshalJSON returns d as a JSON number with all of its digits.
func (d Decimal) MarshalJSON() ([]byte, error) { return d.MarshalText() }

// UnmarshalJSON accepts a JSON number, or a string that holds a number. A JSON null leaves d unchanged.
func (d *Decimal) UnmarshalJSON(data []byte) error {
	if string(data) == "null" {
		return nil
	}
	if n := len(data); n >= 2 && data[0] == '"' && data[n-1] == '"' {
		data = data[1 : n-1]
	}
	return d.UnmarshalText(data)
}
