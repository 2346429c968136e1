package spread

import (
	"math"
	"math/big"
	"math/rand/v2"
	"testing"

	"github.com/quipudb/quipu/internal/store/tablestore/fields"
)

func (a Int128) big() *big.Int {
	b := new(big.Int).Lsh(big.NewInt(a.hi), 64)
	return b.Add(b, new(big.Int).SetUint64(a.lo))
}

// someInts have all that goes wrong at the ends of words.
func someInts() []Int128 {
	var all []Int128
	for _, hi := range []int64{0, 1, -1, 1 << 32, math.MaxInt64 / 2, math.MinInt64 / 2} {
		for _, lo := range []uint64{0, 1, 127, 128, 255, 256, math.MaxInt64, 1 << 63, math.MaxUint64} {
			all = append(all, Int128{hi, lo})
		}
	}
	for range 200 {
		all = append(all, Int128{rand.Int64() >> 2 >> rand.N(62), rand.Uint64() >> rand.N(64)})
	}
	return all
}

func TestInt128(t *testing.T) {
	smallest, largest := big.NewInt(math.MinInt64), big.NewInt(math.MaxInt64)
	for _, a := range someInts() {
		if a.String() != a.big().String() {
			t.Errorf("%x %x is written %s, want %s", a.hi, a.lo, a, a.big())
		}
		v, fits := a.Int64()
		want := a.big()
		if inside := want.Cmp(smallest) >= 0 && want.Cmp(largest) <= 0; inside != fits {
			t.Errorf("%s fits in 64 bits: %v", a, fits)
		} else if !inside && want.Sign() < 0 {
			want = smallest
		} else if !inside {
			want = largest
		}
		if v != want.Int64() {
			t.Errorf("%s as 64 bits is %d, want %s", a, v, want)
		}
		r := fields.Read(append(a.append([]byte{1}), 7), 1)
		if back, next := readInt128(r), r.Byte(); back != a || next != 7 || r.Err() != nil {
			t.Errorf("%s comes back as %s, %x, %v", a, back, next, r.Err())
		}
		for _, b := range someInts()[:40] {
			if got, want := a.Add(b).big(), new(big.Int).Add(a.big(), b.big()); got.Cmp(want) != 0 {
				t.Errorf("%s + %s = %s, want %s", a, b, got, want)
			}
			if got, want := a.Sub(b).big(), new(big.Int).Sub(a.big(), b.big()); got.Cmp(want) != 0 {
				t.Errorf("%s - %s = %s, want %s", a, b, got, want)
			}
		}
	}
}

func TestInt128IsShort(t *testing.T) {
	for v, want := range map[int64]int{0: 2, 1: 2, -1: 2, 127: 2, 128: 3, -128: 2, -129: 3, math.MaxInt64: 9} {
		if n := len(Int(v).append(nil)); n != want {
			t.Errorf("%d takes %d bytes, want %d", v, n, want)
		}
	}
}
