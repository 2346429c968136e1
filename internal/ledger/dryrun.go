package ledger

import (
	"context"

	"golang.org/x/sync/errgroup"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/store"
)

// Calls are evaluated one at a time, and a procedure can read data that its call does not declare, such as a name that it
// derives from another value. If that data is in a remote database, each call would wait for its own round trips.
//
// Once a call has waited for the database, the ledger therefore gives the remaining calls of the round a concurrent dry run.
// A dry run reads the state from before the round and writes nothing. Its only effect is to fill the caches, so no result
// depends on it. A round that needs no database has no dry runs. Calvin's reconnaissance queries are similar (Thomson et al., 2012).

// maxDryRuns limits the concurrent dry runs of a ledger.
const maxDryRuns = 32

// prefetchAfter is called after the evaluation of op has waited for the database. It reports whether it has prefetched the data
// of the later calls, which it does at most once per round, and for at most limit.CallReadTime.
func (f *fork) prefetchAfter(op *store.Op) bool {
	r := &f.round
	evaluator, ok := r.evaluator.(store.DryRunner)
	if !ok || r.prefetched || !evaluator.AllowsDryRun(&f.tx.call) {
		return false
	}
	r.prefetched = true
	ctx, cancel := context.WithTimeout(r.ctx, limit.CallReadTime)
	defer cancel()
	var group errgroup.Group
	group.SetLimit(maxDryRuns)
	for _, later := range r.pendingCalls() {
		var call store.Call
		if later == op || ctx.Err() != nil || !call.Decode(store.Payload(later)) || !evaluator.AllowsDryRun(&call) {
			continue
		}
		group.Go(func() error {
			defer func() { _ = recover() }() // the real evaluation handles a procedure that panics
			evaluator.Evaluate(nil, later.Tenant, &call, dryRun{ctx, f.parent, f.meta.time})
			return nil
		})
	}
	_ = group.Wait() // dry runs return no errors
	return true
}

// pendingCalls returns the calls that have not yet been replaced with their effects.
func (r *round) pendingCalls() (calls []*store.Op) {
	add := func(b *store.Batch) {
		for i := range b.Records {
			if op := &b.Records[i].Op; op.Kind == store.KindCall {
				calls = append(calls, op)
			}
		}
	}
	add(r.batch)
	for _, e := range r.laterEntries {
		if e.hasCalls() {
			add(e.Batch)
		}
	}
	return calls
}

// dryRun is a store.Tx that loads the data of writes, and then rejects them.
type dryRun struct {
	ctx    context.Context
	ledger *Ledger
	now    int64
}

// Now implements store.Tx.
func (d dryRun) Now() int64 { return d.now }

// Do implements store.Tx.
func (d dryRun) Do(ops []store.Op, _ bool, results []store.Result) {
	if err := d.do(ops, results); err != nil {
		store.FailAll(results, err)
	}
}

func (d dryRun) do(ops []store.Op, results []store.Result) error {
	if err := d.ctx.Err(); err != nil {
		return err
	}
	for i := range ops {
		if !ops[i].Kind.IsRead() {
			_ = d.ledger.Load(d.ctx, ops) // the operations fail anyway
			return quipu.ErrUnsupported
		}
	}
	return d.ledger.Read(d.ctx, d.now, ops, results)
}

// List implements store.Tx.
func (d dryRun) List(req store.ListRequest) (store.ListPage, error) {
	return d.ledger.List(d.ctx, d.now, req)
}
