package tablestore

import (
	"context"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
)

// run works on parts that the lanes have given free: each way of counting by itself, so
// that none waits for another.
func (s *Store) run(parts []*part) {
	var late, reads, absent, sums, sets, owned []*part
	cells := make(map[registry.Name][]*part)
	now := s.cfg.Now()
	for _, p := range parts {
		switch {
		case now.After(p.job.late):
			late = append(late, p)
		case p.led:
			s.work([]*part{p}, s.runLed)
		case p.reads:
			reads = append(reads, p)
		case p.kind == quipu.KindItems:
			sets = append(sets, p)
		case p.mode == Strict:
			cells[p.name] = append(cells[p.name], p)
		case p.own() && s.own.apart.Load():
			owned = append(owned, p)
		case p.kind == quipu.KindNone && !p.keyed:
			absent = append(absent, p)
		default:
			if p.kind == quipu.KindNone { // it is deleted with a request id, which a counter keeps; no items go there
				p.kind = quipu.KindCounter
			}
			sums = append(sums, p)
		}
	}
	s.work(late, refuseLate)
	s.work(absent, s.runAbsent)
	s.work(reads, s.runReads)
	s.work(sums, s.runSums)
	s.work(owned, s.runOwn)
	s.work(sets, s.runSets)
	for _, parts := range cells {
		s.work(parts, s.runCell)
	}
}

// work runs parts within the deadline, and then what has waited for their names.
func (s *Store) work(parts []*part, run func(context.Context, []*part)) {
	if len(parts) == 0 {
		return
	}
	s.crew.do(func() {
		ctx, cancel := context.WithTimeout(context.Background(), s.cfg.Deadline)
		run(ctx, parts)
		cancel()
		s.run(s.lanes.leave(parts, s.cfg.Now()))
		s.leave(parts)
	})
}

// refuseLate ends parts that have waited too long: nothing of them was applied.
func refuseLate(_ context.Context, parts []*part) {
	for _, p := range parts {
		p.refuse(quipu.CodeDeadline)
	}
}

// runAbsent answers operations that only take away, on names that are nothing yet.
func (s *Store) runAbsent(_ context.Context, parts []*part) {
	for _, p := range parts {
		for _, i := range p.records {
			p.job.batch.Results[i].Result = quipu.Result{Now: s.now()}
		}
	}
}

// now is what results tell as the time at which they were judged.
func (s *Store) now() int64 { return s.cfg.Now().UnixMilli() }

// runReads answers parts that change nothing.
func (s *Store) runReads(ctx context.Context, parts []*part) {
	var ops []quipu.Op
	for _, p := range parts {
		for _, i := range p.records {
			op := p.job.batch.Records[i].Op
			if !op.Kind.IsRead() {
				op = quipu.Op{Kind: quipu.KindStat, Tenant: op.Tenant, Name: op.Name}
			}
			ops = append(ops, op)
		}
	}
	results := make([]quipu.Result, len(ops))
	err := s.read(ctx, ops, results)
	for _, p := range parts {
		if err != nil {
			p.refuse(refusalOf(err))
			continue
		}
		for _, i := range p.records {
			r := &p.job.batch.Records[i]
			if !r.Op.Kind.IsRead() {
				results[0] = misfit(&r.Op, results[0])
			}
			p.job.batch.Results[i].Result = results[0]
			results = results[1:]
		}
	}
}

// runCell runs parts on one counter of a strict tenant as one batch. A batch may have
// thousands of such counters: they take turns, each with the deadline for itself.
func (s *Store) runCell(turn context.Context, parts []*part) {
	select {
	case s.changing <- struct{}{}:
		defer func() { <-s.changing }()
	case <-turn.Done():
		refuseLate(turn, parts)
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), s.cfg.Deadline)
	defer cancel()
	var b store.Batch
	for _, p := range parts {
		for _, g := range p.groups {
			g.First += len(b.Records)
			b.Groups = append(b.Groups, g)
		}
		for _, i := range p.records {
			r := p.job.batch.Records[i]
			if p.alien(&r.Op) {
				r.Op = quipu.Op{Kind: quipu.KindStat, Tenant: r.Op.Tenant, Name: r.Op.Name}
			}
			b.Records = append(b.Records, r)
		}
	}
	s.strict.Do(ctx, parts[0].name, &b)
	at := 0
	for _, p := range parts {
		for _, i := range p.records {
			res := b.Results[at]
			if op := &p.job.batch.Records[i].Op; p.alien(op) {
				res.Result = misfit(op, res.Result)
			}
			p.job.batch.Results[i] = res
			at++
		}
	}
}
