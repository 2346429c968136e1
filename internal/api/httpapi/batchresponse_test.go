package httpapi

import (
	"encoding/json/v2"
	"math"
	"math/rand/v2"
	"testing"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/wire"
)

var plainExecutor = &executor{backend: new(pool.Pool), writeError: new(Config).writeError}

// newResultJSON converts a result to the struct whose encoding encodeResults must reproduce.
func newResultJSON(op *store.Op, r *store.Result) wire.Result {
	resp := newWriteResponse(op, r)
	out := wire.Result{
		Outcome: r.Outcome().String(), Value: resp.Value, Applied: resp.Applied,
		Revision: resp.Revision, Replayed: resp.Replayed, Old: r.Old, Changed: resp.Changed,
		Existed: r.Existed, MemberExisted: r.MemberExisted, TTLMs: resp.TTLMs, ExpireAtMs: r.ExpireAt,
	}
	if r.Code != quipu.CodeOK {
		out.Error = &plainExecutor.opProblem(op, r).Problem
	}
	return out
}

// TestEncodeResults checks that the handwritten encoder matches json.Marshal byte for byte on random
// results of every code and kind.
func TestEncodeResults(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	ints := []int64{0, 1, -1, math.MaxInt64, math.MinInt64, 1 << 53}
	number := func() int64 { return ints[random.IntN(len(ints))] }
	fractions := []uint64{0, 0, 1, quipu.FractionScale / 2, quipu.FractionScale - 1}
	var codes []quipu.Code
	for c := range 256 {
		if quipu.Code(c).String() != "invalid-code" {
			codes = append(codes, quipu.Code(c))
		}
	}
	for range 3000 {
		ops := make([]store.Op, random.IntN(5))
		var results []store.Result
		rows := make([]wire.Result, len(ops))
		for i := range ops {
			ops[i].Kind = wire.BatchKinds[random.IntN(len(wire.BatchKinds))]
			r := store.Result{
				Replayed: random.IntN(2) == 0, Existed: random.IntN(2) == 0, Changed: random.IntN(2) == 0,
				Type:  store.NameType(random.IntN(4)),
				Value: quipu.NewDecimal(number(), fractions[random.IntN(len(fractions))]),
				Old:   quipu.NewDecimal(number(), fractions[random.IntN(len(fractions))]), MemberExisted: random.IntN(2) == 0,
				Revision: random.Uint64(), ExpireAt: number(), Now: number(),
			}
			if random.IntN(2) == 0 {
				r.Code = codes[random.IntN(len(codes))]
			}
			results = append(results, r)
			rows[i] = newResultJSON(&ops[i], &r)
		}
		for _, quoted := range []bool{false, true} {
			want, err := json.Marshal(rows, encodeOptions[quoted])
			if err != nil {
				t.Fatal(err)
			}
			if got := plainExecutor.encodeResults(ops, results, quoted); string(got) != string(want)+"\n" {
				t.Fatalf("got %s\nwant %s", got, want)
			}
		}
	}
}
