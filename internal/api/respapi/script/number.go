package script

import (
	"errors"
	"math"
	"strconv"
	"strings"

	lua "github.com/yuin/gopher-lua"
)

// Significant digits of a number that is converted to a string.
const (
	luaDigits     = 14 // by tostring and concatenation
	commandDigits = 17 // as an argument of a command, or as a reply
)

const whitespace = " \t\n\v\f\r"

// appendNumber formats x as C's printf does for "%.*g".
func appendNumber(dst []byte, x float64, digits int) []byte {
	switch {
	case isSmallInteger(x):
		return strconv.AppendInt(dst, int64(x), 10)
	case isFinite(x):
		return strconv.AppendFloat(dst, x, 'g', digits, 64)
	case math.Signbit(x):
		dst = append(dst, '-')
	}
	if math.IsNaN(x) {
		return append(dst, "nan"...)
	}
	return append(dst, "inf"...)
}

func isSmallInteger(x float64) bool {
	return math.Abs(x) < 1e14 && x == math.Trunc(x) && (x != 0 || !math.Signbit(x))
}

func isFinite(x float64) bool { return !math.IsNaN(x) && !math.IsInf(x, 0) }

// formatSteps is the cost of appendNumber.
func formatSteps(x float64) int {
	if isSmallInteger(x) {
		return 3
	}
	return 12
}

// parseNumber accepts the syntax of C's strtod, surrounded by optional white space.
func parseNumber(s string) (x float64, ok bool) {
	s = strings.Trim(s, whitespace)
	unsigned := strings.TrimLeft(s, "+-")
	switch {
	case strings.Contains(s, "_"):
		return 0, false
	case len(s) == len(unsigned)+1 && strings.EqualFold(unsigned, "nan"):
		return math.NaN(), true
	case hasHexPrefix(unsigned) && !strings.ContainsAny(s, "pP"):
		s += "p0"
	}
	x, err := strconv.ParseFloat(s, 64)
	return x, err == nil || errors.Is(err, strconv.ErrRange)
}

func hasHexPrefix(s string) bool { return strings.HasPrefix(s, "0x") || strings.HasPrefix(s, "0X") }

// parseSteps is the cost of parseNumber. Long numbers and three-digit exponents can need
// arbitrary-precision arithmetic.
func parseSteps(s string) int {
	steps := 8 + len(s)/2
	if len(s) > 15 {
		steps += 4 * len(s)
	}
	if i := strings.LastIndexAny(s, "eE"); i >= 0 && len(strings.TrimLeft(s[i+1:], "+-")) > 2 {
		steps += 2000
	}
	return steps
}

// truncate converts x to an integer as Redis does on x86-64, where all values out of range become the smallest integer.
func truncate(x float64) int64 {
	if x >= -(1<<63) && x < 1<<63 {
		return int64(x)
	}
	return math.MinInt64
}

// toNumber converts a number or a numeric string.
func (vm *VM) toNumber(v lua.LValue) (x float64, ok bool) {
	switch v := v.(type) {
	case lua.LNumber:
		return float64(v), true
	case lua.LString:
		vm.charge(parseSteps(string(v)))
		return parseNumber(string(v))
	}
	return 0, false
}

// toString converts a string or a number.
func (vm *VM) toString(v lua.LValue) (s string, ok bool) {
	switch v := v.(type) {
	case lua.LString:
		return string(v), true
	case lua.LNumber:
		vm.charge(stringSteps + formatSteps(float64(v)))
		return string(appendNumber(make([]byte, 0, 32), float64(v), luaDigits)), true
	}
	return "", false
}
