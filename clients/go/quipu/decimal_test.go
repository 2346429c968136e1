package quipu

import (
	"bytes"
	"encoding/gob"
	"encoding/json"
	"errors"
	"math"
	"math/big"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

var (
	minDecimal = Decimal{floor: math.MinInt64}
	maxDecimal = Decimal{math.MaxInt64, FractionScale - 1}
)

// parseCases maps the input of RoundDecimal to its result, or to "" for an error.
var parseCases = map[string]string{
	"0": "0", "-0": "0", "-0.0": "0", "+7": "7", "007": "7", "1.": "1", ".5": "0.5", "-.25": "-0.25", "1.500": "1.5",
	"1.5e-3": "0.0015", "1E2": "100", "1e+18": "1000000000000000000", "100.0": "100", "-10.5": "-10.5",

	// Rounding is half to even.
	"0.5e-18": "0", "-0.5e-18": "0", "0.51e-18": "0.000000000000000001",
	"-0.9e-18": "-0.000000000000000001", "0.9e-19": "0",
	"1.5e-18": "0.000000000000000002", "2.5e-18": "0.000000000000000002", "-2.5e-18": "-0.000000000000000002",
	"0.9999999999999999995": "1", "0.0000000000000000025" + strings.Repeat("0", 100) + "1": "0.000000000000000003",

	// The limits of the range apply after rounding.
	"9223372036854775807.9999999999999999994": "9223372036854775807.999999999999999999",
	"9223372036854775807.9999999999999999995": "", "9223372036854775808": "", "1e19": "",
	"-9223372036854775808.0000000000000000005": "-9223372036854775808", "-9223372036854775808.000000000000000001": "",

	"1e-400": "0", "1e-99999999999999999999": "0", "0e99999999999999999999": "0", "1e400": "",
	"-1e99999999999999999999":                 "",
	"0." + strings.Repeat("0", 100) + "1e101": "1", "1" + strings.Repeat("0", 100) + "e-101": "0.1",

	"": "", ".": "", "-": "", "e1": "", "1e": "", "1e1.5": "", "--1": "", "1.2.3": "",
	" 1": "", "1 ": "", "1,5": "", "1_0": "", "1_0.5": "",
	"0x10": "", "0x1p-2": "", "NaN": "", "Inf": "", "-Infinity": "", "１": "", strings.Repeat("0", maxDecimalBytes+1): "",
}

func TestRoundDecimal(t *testing.T) {
	for s, want := range parseCases {
		d, err := RoundDecimal(s)
		if want == "" && !errors.Is(err, ErrInvalid) || want != "" && (err != nil || d.String() != want) {
			t.Errorf("RoundDecimal(%q) = %v, %v; want %q", s, d, err, want)
		}
	}
}

func TestParseDecimalNeverRounds(t *testing.T) {
	for s, exact := range map[string]bool{
		"1e-18": true, "0.1000000000000000000000": true, "10e-19": true, "0e-400": true,
		"1e-19": false, "1e-20": false, "-1e-400": false, "1.0000000000000000001": false, "0.9999999999999999999": false,
	} {
		if d, err := ParseDecimal(s); (err == nil) != exact {
			t.Errorf("ParseDecimal(%q) = %v, %v; want success: %v", s, d, err, exact)
		}
	}
}

// units returns d times FractionScale.
func units(d Decimal) *big.Int {
	n := new(big.Int).Mul(big.NewInt(d.floor), big.NewInt(FractionScale))
	return n.Add(n, new(big.Int).SetUint64(d.fraction))
}

// checkUnits fails the test unless d has the given number of units, or ok is false and they are out of range.
func checkUnits(t *testing.T, d Decimal, ok bool, want *big.Int) {
	t.Helper()
	inRange := want.Cmp(units(minDecimal)) >= 0 && want.Cmp(units(maxDecimal)) <= 0
	if ok != inRange || ok && (units(d).Cmp(want) != 0 || d.fraction >= FractionScale) {
		t.Fatalf("got %#v (ok %v), want %v units (ok %v)", d, ok, want, inRange)
	}
}

var numberPattern = regexp.MustCompile(`^([+-]?(?:\d+\.?\d*|\.\d+))(?:[eE]([+-]?\d+))?$`)

// referenceUnits parses a number with math/big, and returns its units, rounded half to even.
func referenceUnits(s string) (n *big.Int, exact, ok bool) {
	match := numberPattern.FindStringSubmatch(s)
	if match == nil || len(s) > maxDecimalBytes {
		return nil, false, false
	}
	// Beyond 1,000, the exponent no longer affects the result. Atoi clamps, and returns 0 for "".
	exponent, _ := strconv.Atoi(match[2])
	x, _ := new(big.Rat).SetString(match[1] + "e" + strconv.Itoa(min(max(exponent, -1000), 1000)+DecimalPlaces))
	n, remainder := new(big.Int).DivMod(x.Num(), x.Denom(), new(big.Int))
	if c := remainder.Lsh(remainder, 1).Cmp(x.Denom()); c > 0 || c == 0 && n.Bit(0) == 1 {
		n.Add(n, big.NewInt(1))
	}
	return n, x.IsInt(), true
}

func FuzzParseDecimal(f *testing.F) {
	for s := range parseCases {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		d, err := RoundDecimal(s)
		want, exact, ok := referenceUnits(s)
		if ok {
			checkUnits(t, d, err == nil, want)
		} else if err == nil {
			t.Fatalf("RoundDecimal(%q) = %v, want an error", s, d)
		}
		if err != nil || !exact {
			d, err = Decimal{}, ErrInvalid
		}
		if got, gotErr := ParseDecimal(s); got != d || !errors.Is(gotErr, err) {
			t.Fatalf("ParseDecimal(%q) = %v, %v; want %v, %v", s, got, gotErr, d, err)
		}
	})
}

func FuzzRoundFloat(f *testing.F) {
	for _, x := range []float64{
		0, math.Copysign(0, -1), 0.1, -0.30000000000000004, 2.5e-18, 1<<53 - 1, 1 << 53, 1 << 62, 1 << 63, -1 << 63,
		math.SmallestNonzeroFloat64, math.MaxFloat64, math.Inf(1), math.Inf(-1), math.NaN(),
	} {
		f.Add(x)
	}
	f.Fuzz(func(t *testing.T, x float64) {
		d, err := RoundFloat(x)
		if want, _, ok := referenceUnits(strconv.FormatFloat(x, 'g', -1, 64)); ok {
			checkUnits(t, d, err == nil, want)
		} else if !errors.Is(err, ErrInvalid) {
			t.Fatalf("RoundFloat(%v) = %v, %v; want ErrInvalid", x, d, err)
		}
	})
}

// FuzzDecimal checks the arithmetic and the conversions against math/big.
func FuzzDecimal(f *testing.F) {
	edges := []Decimal{
		{}, {0, 1}, {-1, FractionScale - 1}, {-1, 0}, {10, FractionScale / 2}, {floor: math.MaxInt64}, minDecimal, maxDecimal,
	}
	for _, d := range edges {
		for _, e := range edges {
			f.Add(d.floor, d.fraction, e.floor, e.fraction)
		}
	}
	f.Fuzz(func(t *testing.T, w1 int64, f1 uint64, w2 int64, f2 uint64) {
		d, e := Decimal{w1, f1 % FractionScale}, Decimal{w2, f2 % FractionScale}
		sum, ok := d.Add(e)
		checkUnits(t, sum, ok, new(big.Int).Add(units(d), units(e)))
		difference, ok := d.Sub(e)
		checkUnits(t, difference, ok, new(big.Int).Sub(units(d), units(e)))
		if d.Cmp(e) != units(d).Cmp(units(e)) || d.Sign() != units(d).Sign() {
			t.Errorf("%v and %v: got Cmp %d and Sign %d", d, e, d.Cmp(e), d.Sign())
		}

		exact := new(big.Rat).SetFrac(units(d), big.NewInt(FractionScale))
		if want, _ := exact.Float64(); d.Float64() != want {
			t.Errorf("%v: got the float %v, want %v", d, d.Float64(), want)
		}
		text := strings.TrimSuffix(strings.TrimRight(exact.FloatString(DecimalPlaces), "0"), ".")
		if parsed, err := ParseDecimal(text); string(d.Append([]byte("x"))) != "x"+text || parsed != d || err != nil {
			t.Errorf("%#v: got the text %v, want %s, which parses as %#v, %v", d, d, text, parsed, err)
		}
	})
}

func TestTenTenthsAreOne(t *testing.T) {
	tenth, err := RoundFloat(0.1)
	var sum Decimal
	for range 10 {
		sum, _ = sum.Add(tenth)
	}
	if err != nil || sum != (Decimal{floor: 1}) {
		t.Errorf("got %v, %v; want 1", sum, err)
	}
}

func TestDecimalJSON(t *testing.T) {
	values := []Decimal{{}, {}, {floor: 3}}
	if err := json.Unmarshal([]byte(`[9223372036854775807.999999999999999999, "-2.5e-1", null]`), &values); err != nil {
		t.Fatal(err)
	}
	const want = `[9223372036854775807.999999999999999999,-0.25,3]`
	if got, err := json.Marshal(values); string(got) != want || err != nil {
		t.Errorf("got %s, %v; want %s", got, err, want)
	}
	for _, invalid := range []string{`true`, `""`, `"NaN"`, `"null"`, `[1]`, `{}`, `1e19`, `1e-19`} {
		if err := json.Unmarshal([]byte(invalid), new(Decimal)); !errors.Is(err, ErrInvalid) {
			t.Errorf("%s: got error %v, want ErrInvalid", invalid, err)
		}
	}
}

func TestDecimalGob(t *testing.T) {
	want := [...]Decimal{{}, {-1, 1}, minDecimal, maxDecimal}
	var got [len(want)]Decimal
	var stream bytes.Buffer
	if err := gob.NewEncoder(&stream).Encode(want); err != nil {
		t.Fatal(err)
	}
	if err := gob.NewDecoder(&stream).Decode(&got); err != nil || got != want {
		t.Errorf("got %v, %v; want %v", got, err, want)
	}
}

func TestNewDecimalRejectsLargeFraction(t *testing.T) {
	defer func() {
		if recover() == nil {
			t.Error("NewDecimal accepted a fraction of 1")
		}
	}()
	NewDecimal(0, FractionScale)
}
