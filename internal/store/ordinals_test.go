package store

import (
	"fmt"
	"math/rand/v2"
	"testing"
)

// TestAssignOrdinals checks that operations are numbered separately for each tenant, name and key.
func TestAssignOrdinals(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	ops := make([]Op, 3000)
	for i := range ops {
		ops[i] = Op{Kind: OpAdd, Tenant: fmt.Sprint("t", rng.IntN(3)), Name: fmt.Sprint("n", rng.IntN(10))}
		if rng.IntN(10) > 0 {
			ops[i].Options = &Options{ID: RequestID{Key: fmt.Sprint("k", rng.IntN(20)), Ordinal: 99}}
		}
	}
	AssignOrdinals(ops)
	seen := make(map[string]uint32)
	for i := range ops {
		if ops[i].Options == nil {
			continue
		}
		id := ops[i].Options.ID
		scope := ops[i].Tenant + ops[i].Name + id.Key
		if id.Ordinal != seen[scope] {
			t.Fatalf("operation %d (%s): got ordinal %d, want %d", i, scope, id.Ordinal, seen[scope])
		}
		seen[scope]++
	}
}
