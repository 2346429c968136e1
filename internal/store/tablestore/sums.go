package tablestore

import (
	"context"
	"math"
	"math/bits"
	"slices"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/store/tablestore/spread"
)

// runSums runs parts on counters of spread tenants in one flight. What only reads, or
// does not fit, is answered from how the counter stood beside it.
func (s *Store) runSums(ctx context.Context, parts []*part) {
	most := 0
	for _, p := range parts {
		most += len(p.records)
	}
	ops := make([]spread.Op, 0, most)
	for _, p := range parts {
		untold := s.logs == nil && p.untold() // what is logged is proven by a read in any case
		for _, i := range p.records {
			if r := &p.job.batch.Records[i]; p.changes(&r.Op) {
				op := sumOp(p, r)
				op.Untold = untold
				ops = append(ops, op)
			}
		}
	}
	answers, now := s.spread.Do(ctx, ops), s.now()
	var sets, open []*part
	for _, p := range parts {
		if answers[0].Code == quipu.CodeWrongKind {
			// It was a set before this node had heard of it, and nothing was counted.
			sets, answers = append(sets, p), answers[p.changing():]
			p.kind = quipu.KindItems
			s.names.known.put(p.fact)
			continue
		}
		if a := &answers[0]; a.Code == quipu.CodeOK && a.After.Kind == quipu.KindCounter {
			s.names.proven(p)
		}
		var left []int
		if answers, left = p.tellSums(answers, now); len(left) > 0 {
			open = append(open, &part{fact: p.fact, job: p.job, records: left})
		}
	}
	if slices.ContainsFunc(parts, func(p *part) bool { return p.own() && p.failed() }) {
		s.own.apart.Store(true)
	}
	if len(sets) > 0 {
		s.runSets(ctx, sets)
	}
	if len(open) > 0 {
		s.runReads(ctx, open)
	}
}

// untold reports whether nobody asks what the part's counter comes to: a node adds to its
// own figures each second, and never looks at the answer.
func (p *part) untold() bool {
	return p.name.Of(quipu.NodeTenant) && p.changing() == len(p.records)
}

// tellSums fills the part's results from the answers to what changes the counter, and
// returns the other parts' answers. A read is told how the counter stood behind the
// answer before it, or before the one behind it. A replay says neither, since its answer
// is an old one: the reads that know nothing else are left open.
func (p *part) tellSums(answers []spread.Answer, now int64) (others []spread.Answer, open []int) {
	var present quipu.Result
	known := false
	tell := func(i int) {
		op, res := &p.job.batch.Records[i].Op, &p.job.batch.Results[i]
		if res.Result = present; !p.fits(op) {
			res.Result = misfit(op, present)
		}
		res.Now = now
	}
	for _, i := range p.records {
		r, res := &p.job.batch.Records[i], &p.job.batch.Results[i]
		switch {
		case p.changes(&r.Op):
			a := &answers[0]
			answers = answers[1:]
			*res = sumResult(r, a)
			res.Now = now
			if a.Replayed {
				continue
			}
			present, known = stood(&a.Before, a), true
			for _, i := range open {
				tell(i)
			}
			present, open = stood(&a.After, a), nil
		case known:
			tell(i)
		default:
			open = append(open, i)
		}
	}
	return answers, open
}

func sumOp(p *part, r *store.Record) spread.Op {
	op := spread.Op{Name: p.name, Kind: r.Op.Kind, Value: r.Op.Value, ID: r.Op.ID()}
	if r.Op.Kind == quipu.KindAdd {
		sum, _ := batchSum(r)
		op.Sum, op.Times = spread.Int(sum), uint64(r.Ops)
	}
	return op
}

// batchSum is what a record adds, and whether that stays within 64 bits all the way:
// else its operations' values could not be told, and it is refused.
func batchSum(r *store.Record) (sum int64, ok bool) {
	add := func(delta int64, times uint32) bool {
		size, room := uint64(delta), math.MaxInt64-uint64(sum) // to the end of 64 bits
		if delta < 0 {
			size, room = -size, uint64(sum)+1<<63
		}
		if high, low := bits.Mul64(size, uint64(times)); high != 0 || low > room {
			return false
		}
		sum += delta * int64(times)
		return true
	}
	ok = add(r.Op.Value, r.Times)
	for _, run := range r.ExtraRuns {
		ok = ok && add(run.Delta, run.Times)
	}
	return sum, ok
}

// stood is how a counter stood at an operation, as a read of it answers.
func stood(t *spread.Total, a *spread.Answer) quipu.Result {
	if a.Code.Retryable() {
		return quipu.Result{Code: quipu.CodeDeadline} // nobody knows
	}
	return totalResult(t)
}

// totalResult is the answer of a read. One beyond 64 bits is an error.
func totalResult(t *spread.Total) quipu.Result {
	value, ok := t.Sum.Int64()
	res := quipu.Result{Existed: t.Exists, Value: value, Old: value, Revision: t.Ops}
	if t.Exists {
		res.Kind = quipu.KindCounter
	}
	if !ok {
		res.Code = quipu.CodeOverflow
	}
	return res
}

func sumResult(r *store.Record, a *spread.Answer) store.RecordResult {
	if a.Code != quipu.CodeOK {
		res := stood(&a.Before, a)
		res.Code = a.Code
		return store.RecordResult{Result: res}
	}
	if a.Untold {
		return store.RecordResult{}
	}
	// Applied: a value beyond 64 bits is told as the nearest.
	before, after := totalResult(&a.Before), totalResult(&a.After)
	res := quipu.Result{
		Replayed: a.Replayed, Existed: before.Existed, Kind: after.Kind, Value: after.Value, Old: before.Value, Revision: after.Revision,
	}
	if r.Op.Kind == quipu.KindAdd {
		res.NotUnique = true
		if r.Ops == 1 {
			res.Delta = r.Op.Value
		}
		res.Revision -= uint64(r.Ops - 1)
	}
	return store.RecordResult{Result: res}
}
