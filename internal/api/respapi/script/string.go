package script

import (
	"fmt"
	"math"
	"slices"
	"strings"

	lua "github.com/yuin/gopher-lua"
)

var stringLibrary = library{
	"byte":    (*VM).stringByte,
	"char":    (*VM).stringChar,
	"find":    func(vm *VM) int { return vm.search(true /* withPositions */) },
	"format":  (*VM).stringFormat,
	"gmatch":  (*VM).stringGMatch,
	"gsub":    (*VM).stringGSub,
	"len":     func(vm *VM) int { return vm.results(lua.LNumber(len(vm.stringArg(1)))) },
	"lower":   transform(func(b []byte) { changeCase(b, 'A', 'a') }),
	"match":   func(vm *VM) int { return vm.search(false /* withPositions */) },
	"rep":     (*VM).stringRep,
	"reverse": transform(slices.Reverse[[]byte]),
	"sub":     (*VM).stringSub,
	"upper":   transform(func(b []byte) { changeCase(b, 'a', 'A') }),
}

// transform returns a builtin that modifies a copy of its argument.
func transform(modify func([]byte)) builtin {
	return func(vm *VM) int {
		s := vm.stringArg(1)
		vm.chargeAlloc(len(s))
		b := []byte(s)
		modify(b)
		return vm.results(vm.newString(b))
	}
}

func changeCase(b []byte, from, to byte) {
	for i, c := range b {
		if c-from < 26 {
			b[i] = c - from + to
		}
	}
}

// positionArg returns an optional position in s, between 0 and len(s)+1. Negative arguments count from the end.
func (vm *VM) positionArg(n int, s string, absent int) int {
	position := int64(absent)
	if vm.hasArg(n) {
		position = truncate(vm.numberArg(n))
	}
	if position < 0 {
		position += int64(len(s)) + 1
	}
	return int(min(max(position, 0), int64(len(s))+1))
}

// substring returns the bytes from first to last, counted from 1.
func substring(s string, first, last int) string {
	last = min(last, len(s))
	return s[min(max(first-1, 0), last):last]
}

func (vm *VM) stringSub() int {
	s := vm.stringArg(1)
	vm.numberArg(2)
	vm.charge(stringSteps)
	return vm.results(lua.LString(substring(s, vm.positionArg(2, s, 1), vm.positionArg(3, s, -1))))
}

func (vm *VM) stringByte() int {
	s := vm.stringArg(1)
	first := vm.positionArg(2, s, 1)
	s = substring(s, first, vm.positionArg(3, s, first))
	if len(s) >= maxResults {
		vm.fail("stack overflow (string slice too long)")
	}
	vm.charge(len(s))
	for i := range len(s) {
		vm.l.Push(lua.LNumber(s[i]))
	}
	return len(s)
}

func (vm *VM) stringChar() int {
	b := make([]byte, vm.l.GetTop())
	for i := range b {
		c := vm.intArg(i + 1)
		if c < 0 || c > math.MaxUint8 {
			vm.failArg(i+1, "invalid value")
		}
		b[i] = byte(c)
	}
	return vm.results(vm.newString(b))
}

func (vm *VM) stringRep() int {
	s, count := vm.stringArg(1), max(vm.intArg(2), 0)
	vm.chargeAlloc(len(s) * count)
	return vm.results(lua.LString(strings.Repeat(s, count)))
}

func (vm *VM) stringFormat() int {
	format, out := vm.stringArg(1), buffer{vm: vm}
	for arg := 2; ; {
		literal, rest, found := strings.Cut(format, "%")
		out.write(literal)
		if !found {
			return vm.results(out.value())
		}
		if format, found = strings.CutPrefix(rest, "%"); found {
			out.write("%")
			continue
		}
		if arg > vm.l.GetTop() {
			vm.failArg(arg, "no value")
		}
		var d directive
		d, format = vm.parseDirective(rest)
		out.write(vm.formatArg(d, arg))
		arg++
	}
}

// A directive is a conversion of C's printf, such as "%-5.2f".
type directive struct {
	flags     string
	width     int
	precision int // -1 if absent
	verb      byte
}

// parseDirective parses the text after a percent sign.
func (vm *VM) parseDirective(s string) (d directive, rest string) {
	vm.charge(20)
	rest = strings.TrimLeft(s, "-+ #0")
	d.flags = s[:len(s)-len(rest)]
	d.precision = -1
	if len(d.flags) > 5 {
		vm.chargeScan(len(s))
		vm.fail("invalid format (repeated flags)")
	}
	number := func() (n int) {
		for digits := 0; rest != "" && isDigit(rest[0]); digits++ {
			if digits == 2 {
				vm.fail("invalid format (width or precision too long)")
			}
			n = 10*n + int(rest[0]-'0')
			rest = rest[1:]
		}
		return n
	}
	d.width = number()
	if strings.HasPrefix(rest, ".") {
		rest = rest[1:]
		d.precision = number()
	}
	if rest == "" {
		vm.fail("invalid option '%%' to 'format'")
	}
	d.verb = rest[0]
	return d, rest[1:]
}

var quoteEscapes = strings.NewReplacer(`"`, `\"`, `\`, `\\`, "\n", "\\\n", "\r", `\r`, "\x00", `\000`)

func (vm *VM) formatArg(d directive, arg int) string {
	switch d.verb {
	case 'c':
		return d.pad(string([]byte{byte(vm.intArg(arg))}))
	case 's':
		s := vm.stringArg(arg)
		if d.precision >= 0 {
			s = s[:min(len(s), d.precision)]
		}
		return d.pad(s)
	case 'q':
		s := vm.stringArg(arg)
		vm.charge(len(s))
		return `"` + quoteEscapes.Replace(s) + `"`
	case 'd', 'i':
		return d.sprintf('d', truncate(vm.numberArg(arg)))
	case 'u', 'o', 'x', 'X':
		return d.formatUnsigned(vm.numberArg(arg))
	case 'e', 'E', 'f', 'g', 'G':
		x := vm.numberArg(arg)
		_, exponent := math.Frexp(x)
		vm.charge(2 * (max(exponent, -exponent) + d.precision + 10)) // the conversion may need arbitrary precision
		return d.formatFloat(x)
	}
	vm.fail("invalid option '%%%c' to 'format'", d.verb)
	return ""
}

func (d directive) formatUnsigned(x float64) string {
	n := uint64(truncate(x))
	if x >= 1<<63 && x < 1<<64 {
		n = uint64(x)
	}
	d.flags = strings.Map(func(flag rune) rune {
		if flag == '+' || flag == ' ' || flag == '#' && n == 0 {
			return -1 // C ignores these flags, and Go does not
		}
		return flag
	}, d.flags)
	if d.verb == 'u' {
		d.verb = 'd'
	}
	return d.sprintf(d.verb, n)
}

func (d directive) formatFloat(x float64) string {
	if isFinite(x) {
		if d.precision < 0 {
			d.precision = 6
		}
		return d.sprintf(d.verb, x)
	}
	s := string(appendNumber(nil, x, 0))
	if d.verb < 'a' {
		s = strings.ToUpper(s)
	}
	if s[0] != '-' && strings.Contains(d.flags, "+") {
		s = "+" + s
	}
	return d.pad(s)
}

func (d directive) sprintf(verb byte, value any) string {
	if d.precision < 0 {
		return fmt.Sprintf("%"+d.flags+"*"+string(verb), d.width, value)
	}
	return fmt.Sprintf("%"+d.flags+"*.*"+string(verb), d.width, d.precision, value)
}

// pad extends s to the width, which counts bytes.
func (d directive) pad(s string) string {
	padding := strings.Repeat(" ", max(d.width-len(s), 0))
	if strings.Contains(d.flags, "-") {
		return s + padding
	}
	return padding + s
}
