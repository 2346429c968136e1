package sim

import (
	"fmt"
	"slices"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/raftstore"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/storetest"
)

// exerciseCalls increments one counter with two concurrent requests. A request is either a plain add or a
// procedure that reads and then sets the counter. The history records both as adds, so a procedure that
// saw an outdated value is not linearizable.
func (s *Sim) exerciseCalls(client int, next func()) {
	const requests = 2
	add := store.Op{
		Kind:   store.OpAdd,
		Tenant: quipu.DefaultTenant,
		Name:   fmt.Sprint("called-", int(s.now/time.Second)),
		Value:  quipu.Int(1),
	}
	pending := requests
	for range requests {
		r := &request{sim: s, client: client, hasIDs: s.chance(70), ops: []store.Op{add}}
		var id store.RequestID
		if r.hasIDs {
			id = s.newRequestID()
			r.ops[0].Options = &store.Options{ID: id}
		}
		if s.chance(60) {
			r.ops[0] = storetest.Increment(add.Tenant, add.Name, add.Value.Floor()).Op(add.Tenant, id)
		}
		call := s.clients.linearizable.Invoke(client, add)
		s.startRequest(r, func(results []store.Result) {
			call.Return(results[0])
			if pending--; pending == 0 {
				next()
			}
		})
	}
}

// resultsOf returns the results of a submission. A call's result gets the value in its reply.
func (s *Sim) resultsOf(sub *pool.Submission) []store.Result {
	results := slices.Clone(sub.Results)
	for i := range results {
		if sub.Ops[i].Kind == store.OpCall && results[i].Code == quipu.CodeOK {
			var value int64
			if _, err := fmt.Sscan(results[i].Reply, &value); err != nil {
				s.fail("call on %s: got the reply %q, want a value", sub.Ops[i].Name, results[i].Reply)
			}
			results[i].Value = quipu.Int(value)
		}
	}
	return results
}

// Evaluate implements store.Evaluator. A procedure takes virtual time, during which other events run.
func (p *process) Evaluate(dst []byte, tenant string, call *store.Call, tx store.Tx) (reply []byte, commit bool) {
	if s := p.node.sim; !p.dead && !p.exclusive && !raftstore.IsSoleVoterForTest(p.store) {
		longest := time.Millisecond
		if s.chance(10) {
			longest = 200 * time.Millisecond
		}
		p.blocked++
		s.block(s.between(0, longest))
		p.blocked--
	}
	return storetest.Evaluator{}.Evaluate(dst, tenant, call, tx)
}
