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

// Decimal is an exact fixed-point number with 18 decimal places: Whole + Fraction/10^18. As in [time.Unix], the
// fraction is never negative, so -0.25 has the whole part -1. The zero value is 0, and == compares values.
//
// Create a Decimal with [Int] or [ParseDecimal], and print it with %v. Do not use Whole as the value: see [Decimal.Int64].
type Decimal struct {
	Whole    int64
	Fraction uint64 // less than FractionScale
}

// Int returns n as a Decimal.
func Int(n int64) Decimal { return Decimal{Whole: n} }

func (d Decimal) isValid() bool { return d.Fraction < FractionScale }

var errInvalidFraction = Invalid("value", "has a fraction of 1 or more")

// decimalContext has enough precision for every Decimal, so only Quantize rounds.
var decimalContext = apd.Context{
	Precision: int64Digits + DecimalPlaces + 1, Rounding: apd.RoundHalfEven, Traps: apd.DefaultTraps,
	MaxExponent: apd.MaxExponent, MinExponent: apd.MinExponent,
}

var fractionScale = apd.NewBigInt(FractionScale)

// ParseDecimal parses a number of at most 128 bytes, such as "12", "-0.25" or "1.5e-3". It rounds to 18 decimal
// places, half to even. It returns an [Error] with code [CodeInvalid] for any other text, including NaN and infinity,
// and for a number whose whole part does not fit in an int64.
func ParseDecimal(s string) (Decimal, error) {
	if len(s) > maxDecimalBytes {
		return Decimal{}, Invalid("value", "has %d bytes: the limit for a number is %d", len(s), maxDecimalBytes)
	}
	if n, err := strconv.ParseInt(s, 10, 64); err == nil {
		return Decimal{Whole: n}, nil
	}
	// ParseFloat checks the syntax more strictly than apd does. It also finds the extreme exponents, for which
	// exact rounding would be slow.
	f, err := strconv.ParseFloat(s, 64)
	switch {
	case strings.Trim(s, "0123456789+-.eE") != "" || err != nil && !math.IsInf(f, 0):
		return Decimal{}, Invalid("value", "%q is not a finite decimal number", s)
	case math.Abs(f) < 1e-20:
		return Decimal{}, nil
	case math.Abs(f) < 1e19:
		if d, ok := roundDecimal(s); ok {
			return d, nil
		}
	}
	return Decimal{}, Invalid("value", "%s is out of range: its whole part must fit in a signed 64-bit integer", s)
}

func roundDecimal(s string) (d Decimal, ok bool) {
	var x apd.Decimal
	if _, _, err := x.SetString(s); err != nil {
		return Decimal{}, false
	}
	if _, err := decimalContext.Quantize(&x, &x, -DecimalPlaces); err != nil {
		return Decimal{}, false
	}
	if x.Negative {
		x.Coeff.Neg(&x.Coeff)
	}
	var whole, fraction apd.BigInt
	whole.DivMod(&x.Coeff, fractionScale, &fraction) // Euclidean division, so the remainder is not negative
	return Decimal{whole.Int64(), fraction.Uint64()}, whole.IsInt64()
}

// DecimalFromFloat converts f through its shortest decimal form, so 0.1 becomes exactly 0.1. It rounds and fails
// like [ParseDecimal].
func DecimalFromFloat(f float64) (Decimal, error) {
	if f == math.Trunc(f) && math.Abs(f) < 1<<53 {
		return Decimal{Whole: int64(f)}, nil
	}
	return ParseDecimal(strconv.FormatFloat(f, 'e', -1, 64))
}

// Add returns d+e. ok is false if the whole part overflows.
func (d Decimal) Add(e Decimal) (sum Decimal, ok bool) {
	sum = Decimal{d.Whole + e.Whole, d.Fraction + e.Fraction}
	if sum.Fraction >= FractionScale {
		sum = Decimal{sum.Whole + 1, sum.Fraction - FractionScale}
	}
	// An addition with carry has overflowed if the sign of the sum differs from the signs of both operands.
	return sum, (sum.Whole^d.Whole)&(sum.Whole^e.Whole) >= 0
}

// Sub returns d-e. ok is false if the whole part overflows.
func (d Decimal) Sub(e Decimal) (difference Decimal, ok bool) {
	difference = Decimal{d.Whole - e.Whole, d.Fraction - e.Fraction}
	if d.Fraction < e.Fraction {
		difference = Decimal{difference.Whole - 1, difference.Fraction + FractionScale}
	}
	return difference, (d.Whole^e.Whole)&(d.Whole^difference.Whole) >= 0
}

// Cmp returns -1, 0 or +1 if d is less than, equal to or greater than e.
func (d Decimal) Cmp(e Decimal) int {
	return cmp.Or(cmp.Compare(d.Whole, e.Whole), cmp.Compare(d.Fraction, e.Fraction))
}

// Sign returns -1, 0 or +1 if d is negative, zero or positive.
func (d Decimal) Sign() int { return d.Cmp(Decimal{}) }

// IsInteger reports whether d has no fraction.
func (d Decimal) IsInteger() bool { return d.Fraction == 0 }

// Int64 returns d as an integer. If d has a fraction, it returns 0 and an [Error] with code [CodeNotInteger].
func (d Decimal) Int64() (int64, error) {
	if !d.IsInteger() {
		return 0, &Error{Code: CodeNotInteger, Message: "the value " + d.String() + " is not an integer"}
	}
	return d.Whole, nil
}

// Float64 returns the float64 that is nearest to d.
func (d Decimal) Float64() float64 {
	f, _ := strconv.ParseFloat(d.String(), 64) // every Decimal is in range
	return f
}

// Append appends d to dst, without an exponent or trailing zeros.
func (d Decimal) Append(dst []byte) []byte {
	if d.IsInteger() {
		return strconv.AppendInt(dst, d.Whole, 10)
	}
	var x apd.Decimal
	var fraction apd.BigInt
	x.Coeff.Mul(x.Coeff.SetInt64(d.Whole), fractionScale)
	x.Coeff.Abs(x.Coeff.Add(&x.Coeff, fraction.SetUint64(d.Fraction)))
	x.Negative, x.Exponent = d.Whole < 0, -DecimalPlaces
	x.Reduce(&x)
	return x.Append(dst, 'f')
}

// String returns d in the format of Append.
func (d Decimal) String() string { return string(d.Append(nil)) }

// MarshalText implements [encoding.TextMarshaler].
func (d Decimal) MarshalText() ([]byte, error) {
	if !d.isValid() {
		return nil, errInvalidFraction
	}
	return d.Append(nil), nil
}

// UnmarshalText implements [encoding.TextUnmarshaler] with [ParseDecimal].
func (d *Decimal) UnmarshalText(text []byte) (err error) {
	if n, err := strconv.ParseInt(string(text), 10, 64); err == nil && len(text) <= maxDecimalBytes {
		*d = Decimal{Whole: n} // unlike the call below, this does not allocate a string
		return nil
	}
	*d, err = ParseDecimal(string(text))
	return err
}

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
