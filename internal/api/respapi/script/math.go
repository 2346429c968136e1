package script

import (
	"fmt"
	"math"
	"math/bits"
	"strings"

	lua "github.com/yuin/gopher-lua"
)

// mathSteps is the cost of a function of floating-point numbers.
const mathSteps = 6

const radiansPerDegree = math.Pi / 180

var mathLibrary = library{
	"abs": unary(math.Abs), "ceil": unary(math.Ceil), "floor": unary(math.Floor), "sqrt": unary(math.Sqrt),
	"exp": unary(math.Exp), "log": unary(math.Log), "log10": unary(log10), "pow": binary(math.Pow),
	"sin": unary(math.Sin), "cos": unary(math.Cos), "tan": unary(math.Tan),
	"sinh": unary(math.Sinh), "cosh": unary(math.Cosh), "tanh": unary(math.Tanh),
	"asin": unary(math.Asin), "acos": unary(math.Acos), "atan": unary(math.Atan), "atan2": binary(math.Atan2),

	"deg":        unary(func(x float64) float64 { return x / radiansPerDegree }),
	"rad":        unary(func(x float64) float64 { return x * radiansPerDegree }),
	"max":        extreme(func(x, best float64) bool { return x > best }),
	"min":        extreme(func(x, best float64) bool { return x < best }),
	"fmod":       (*VM).mathFMod,
	"mod":        (*VM).mathFMod,
	"modf":       (*VM).mathModF,
	"frexp":      (*VM).mathFrexp,
	"ldexp":      func(vm *VM) int { return vm.results(lua.LNumber(math.Ldexp(vm.numberArg(1), vm.intArg(2)))) },
	"random":     (*VM).mathRandom,
	"randomseed": func(vm *VM) int { vm.random = uint64(uint32(vm.intArg(1)))<<16 | 0x330e; return 0 },
}

var mathConstants = constants{"huge": lua.LNumber(math.Inf(1)), "pi": lua.LNumber(math.Pi)}

func unary(f func(float64) float64) builtin {
	return func(vm *VM) int {
		vm.charge(mathSteps)
		return vm.results(lua.LNumber(f(vm.numberArg(1))))
	}
}

func binary(f func(a, b float64) float64) builtin {
	return func(vm *VM) int {
		vm.charge(mathSteps)
		return vm.results(lua.LNumber(f(vm.numberArg(1), vm.numberArg(2))))
	}
}

func extreme(isBetter func(x, best float64) bool) builtin {
	return func(vm *VM) int {
		best := vm.numberArg(1)
		for i := 2; i <= vm.l.GetTop(); i++ {
			if x := vm.numberArg(i); isBetter(x, best) {
				best = x
			}
		}
		return vm.results(lua.LNumber(best))
	}
}

// log10 is exact for powers of ten. math.Log10(1e15) is just below 15, so counting digits with it would be off by one.
func log10(x float64) float64 {
	y := math.Log10(x)
	if n := math.Round(y); isFinite(n) && x == math.Pow10(int(n)) {
		return n
	}
	return y
}

func (vm *VM) mathFMod() int {
	a, b := vm.numberArg(1), vm.numberArg(2)
	_, high := math.Frexp(a)
	_, low := math.Frexp(b)
	vm.charge(mathSteps + max(high-low, 0)) // math.Mod takes one iteration per bit of the quotient
	return vm.results(lua.LNumber(math.Mod(a, b)))
}

func (vm *VM) mathModF() int {
	x := vm.numberArg(1)
	whole, fraction := math.Modf(x)
	if math.IsInf(x, 0) {
		fraction = math.Copysign(0, x)
	}
	return vm.results(lua.LNumber(whole), lua.LNumber(fraction))
}

func (vm *VM) mathFrexp() int {
	fraction, exponent := math.Frexp(vm.numberArg(1))
	return vm.results(lua.LNumber(fraction), lua.LNumber(exponent))
}

// mathRandom uses the generator of POSIX lrand48, so a seed yields the same numbers as in Redis.
func (vm *VM) mathRandom() int {
	vm.random = (vm.random*0x5deece66d + 0xb) % (1 << 48)
	x := float64(vm.random>>17%math.MaxInt32) / math.MaxInt32
	low, args := 1, vm.l.GetTop()
	switch args {
	case 0:
		return vm.results(lua.LNumber(x))
	case 1:
	case 2:
		low = vm.intArg(1)
	default:
		vm.fail("wrong number of arguments")
	}
	high := vm.intArg(args)
	if low > high {
		vm.failArg(args, "interval is empty")
	}
	return vm.results(lua.LNumber(math.Floor(x*float64(high-low+1)) + float64(low)))
}

var bitLibrary = library{
	"tobit":   func(vm *VM) int { return vm.bitResult(vm.bitArg(1)) },
	"bnot":    func(vm *VM) int { return vm.bitResult(^vm.bitArg(1)) },
	"bswap":   func(vm *VM) int { return vm.bitResult(bits.ReverseBytes32(vm.bitArg(1))) },
	"band":    bitwise(func(a, b uint32) uint32 { return a & b }),
	"bor":     bitwise(func(a, b uint32) uint32 { return a | b }),
	"bxor":    bitwise(func(a, b uint32) uint32 { return a ^ b }),
	"lshift":  shift(func(x uint32, n int) uint32 { return x << n }),
	"rshift":  shift(func(x uint32, n int) uint32 { return x >> n }),
	"arshift": shift(func(x uint32, n int) uint32 { return uint32(int32(x) >> n) }),
	"rol":     shift(bits.RotateLeft32),
	"ror":     shift(func(x uint32, n int) uint32 { return bits.RotateLeft32(x, -n) }),
	"tohex":   (*VM).bitToHex,
}

// bitArg rounds an argument to an integer modulo 2^32. The addition moves that integer to the low bits of the mantissa.
func (vm *VM) bitArg(n int) uint32 {
	return uint32(math.Float64bits(vm.numberArg(n) + (1<<52 + 1<<51)))
}

func (vm *VM) bitResult(x uint32) int { return vm.results(lua.LNumber(int32(x))) }

func bitwise(f func(a, b uint32) uint32) builtin {
	return func(vm *VM) int {
		x := vm.bitArg(1)
		for i := 2; i <= vm.l.GetTop(); i++ {
			x = f(x, vm.bitArg(i))
		}
		return vm.bitResult(x)
	}
}

func shift(f func(x uint32, n int) uint32) builtin {
	return func(vm *VM) int { return vm.bitResult(f(vm.bitArg(1), int(vm.bitArg(2)%32))) }
}

func (vm *VM) bitToHex() int {
	vm.charge(12)
	s, digits := fmt.Sprintf("%08x", vm.bitArg(1)), 8
	if vm.l.GetTop() > 1 {
		digits = int(int32(vm.bitArg(2)))
	}
	if digits < 0 {
		s = strings.ToUpper(s)
		digits = -digits
	}
	return vm.results(lua.LString(s[8-min(digits, 8):]))
}
