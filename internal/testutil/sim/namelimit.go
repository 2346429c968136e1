package sim

import (
	"context"
	"fmt"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/store"
)

// Every node limits limitedTenant to maxNames names. No name in that tenant expires.
const limitedTenant, maxNames = "limited", 3

func newTenantLimits() *limit.Tenants {
	limits := new(limit.Tenants)
	limits.Set(nil, limit.PerTenant{limitedTenant: maxNames})
	return limits
}

// exerciseNameLimit sets one name of limitedTenant, sometimes after deleting another. The same request
// then reads all possible names, which must agree with the result of the write.
func (s *Sim) exerciseNameLimit(client int, next func()) {
	const candidates = 2 * maxNames
	r := &request{sim: s, client: client}
	appendOp := func(kind store.Kind, name int, value int64) {
		r.ops = append(r.ops, store.Op{
			Kind: kind, Tenant: limitedTenant, Name: fmt.Sprint("n", name), Value: quipu.Int(value),
		})
	}
	first := store.OpGet
	if s.chance(30) {
		first = store.OpDelete
	}
	appendOp(first, s.rng.IntN(candidates), 0)
	written := s.rng.IntN(candidates)
	appendOp(store.OpSet, written, 1)
	for name := range candidates {
		appendOp(store.OpGet, name, 0)
	}
	s.startRequest(r, func(results []store.Result) {
		defer next()
		if results[0].Code != quipu.CodeOK {
			return
		}
		code, reads, names := results[1].Code, results[2:], 0
		for _, read := range reads {
			if read.Existed {
				names++
			}
		}
		applied := code == quipu.CodeOK && reads[written].Existed && names <= maxNames
		rejected := code == quipu.CodeTooManyNames && !reads[written].Existed && names == maxNames
		if !applied && !rejected {
			s.fail("write to n%d with a limit of %d names: got %v, then %d names, exists=%v",
				written, maxNames, code, names, reads[written].Existed)
		}
	})
}

// checkNameLimit returns an error if the node's replica has too many names in limitedTenant.
func (n *node) checkNameLimit() error {
	reader, _ := n.proc.store.Stale()
	size, err := reader.Size(context.Background(), limitedTenant)
	if err == nil && size > maxNames {
		err = fmt.Errorf("%s has %d names in tenant %s, want at most %d", n.name, size, limitedTenant, maxNames)
	}
	return err
}
