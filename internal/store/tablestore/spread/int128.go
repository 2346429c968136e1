package spread

import (
	"fmt"
	"math"
	"math/big"
	"math/bits"

	"github.com/quipudb/quipu/internal/store/tablestore/fields"
)

// Int128 is a signed sum of 128 bits. Contributions are such sums: each adds up
// what many int64 came to, and only their total need fit in 64 bits.
type Int128 struct {
	hi int64
	lo uint64
}

// Int returns v as an Int128.
func Int(v int64) Int128 { return Int128{hi: v >> 63, lo: uint64(v)} }

// Add returns a + b.
func (a Int128) Add(b Int128) Int128 {
	lo, carry := bits.Add64(a.lo, b.lo, 0)
	hi, _ := bits.Add64(uint64(a.hi), uint64(b.hi), carry)
	return Int128{int64(hi), lo}
}

// Sub returns a - b.
func (a Int128) Sub(b Int128) Int128 {
	lo, borrow := bits.Sub64(a.lo, b.lo, 0)
	hi, _ := bits.Sub64(uint64(a.hi), uint64(b.hi), borrow)
	return Int128{int64(hi), lo}
}

// Int64 returns a, or the end of the range that it passes, and whether it fits.
func (a Int128) Int64() (v int64, fits bool) {
	switch {
	case a.hi == int64(a.lo)>>63:
		return int64(a.lo), true
	case a.hi < 0:
		return math.MinInt64, false
	default:
		return math.MaxInt64, false
	}
}

// String returns the decimal digits.
func (a Int128) String() string {
	if v, fits := a.Int64(); fits {
		return fmt.Sprint(v)
	}
	b := new(big.Int).Lsh(big.NewInt(a.hi), 64)
	return b.Or(b, new(big.Int).SetUint64(a.lo)).String()
}

// append writes a with as few bytes as hold it: their number, then the bytes, most
// significant first, in two's complement.
func (a Int128) append(b []byte) []byte {
	var all [16]byte
	for i := range 8 {
		all[i], all[8+i] = byte(a.hi>>(56-8*i)), byte(a.lo>>(56-8*i))
	}
	i := 0
	for i < 15 && (all[i] == 0 && all[i+1] < 0x80 || all[i] == 0xff && all[i+1] >= 0x80) {
		i++
	}
	return append(append(b, byte(16-i)), all[i:]...)
}

// readInt128 reads what append wrote.
func readInt128(r *fields.Reader) Int128 {
	n := int(r.Byte())
	if r.Require(n >= 1 && n <= 16); n < 1 {
		return Int128{}
	}
	digits := r.Take(n)
	a := Int(int64(int8(digits[0])))
	for _, d := range digits[1:] {
		a = Int128{a.hi<<8 | int64(a.lo>>56), a.lo<<8 | uint64(d)}
	}
	return a
}
