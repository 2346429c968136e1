package strict

import (
	"math"
	"testing"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/ledger/model"
)

func FuzzState(f *testing.F) {
	for _, s := range []state{
		{}, {NameState: unused(1_700_000_000_000)},
		{NameState: model.NameState{
			Kind: quipu.KindCounter, Value: math.MinInt64, Revision: 1, ExpireAt: math.MaxInt64, Number: math.MaxUint64, LastRemoval: 5,
			Time: 1_700_000_000_000, Horizon: 1_600_000_000_000, Generation: 7, GenerationStart: 1_700_000_000_000, IDs: 12,
		}, forgotten: -3, kept: 6},
	} {
		if got, err := decodeState(s.encode()); err != nil || got != s {
			f.Fatalf("%+v is read as %+v, %v", s, got, err)
		}
		f.Add(s.encode())
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		s, err := decodeState(data)
		if err != nil {
			return
		}
		if again, err := decodeState(s.encode()); err != nil || again != s {
			t.Fatalf("%+v is read as %+v, %v", s, again, err)
		}
	})
}
