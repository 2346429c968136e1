package tablestore

import (
	"math"
	"testing"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

// TestSumOfBatch: adds that come together and leave 64 bits are refused, and never counted the
// other way round.
func TestSumOfBatch(t *testing.T) {
	s := open(t, memtable.New(), "n1")
	do(t, s, add("a", 1))
	for _, deltas := range [][]int64{{1 << 62, 1 << 62}, {1 << 61, 1 << 61, 1 << 61, 1 << 61}} {
		var ops []quipu.Op
		for _, d := range deltas {
			ops = append(ops, add("a", d))
		}
		if r := do(t, s, ops...); r[0].Code != quipu.CodeOverflow {
			t.Errorf("%v: %+v", deltas, r[0])
		}
	}
	if v := value(t, s, "a"); v != 1 {
		t.Errorf("the counter is %d, want 1", v)
	}
	if r := do(t, s, add("b", -1), add("b", 1<<62), add("b", 1<<62)); r[0].Code != quipu.CodeOK || value(t, s, "b") != math.MaxInt64 {
		t.Errorf("up to the end of 64 bits: %+v", r[0])
	}
	r := store.Record{Op: add("a", -1<<62), Times: 2, Ops: 2}
	if sum, ok := batchSum(&r); !ok || sum != -1<<63 {
		t.Errorf("the least sum is %d, %v", sum, ok)
	}
}
