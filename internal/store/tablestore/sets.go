package tablestore

import (
	"context"
	"errors"
	"slices"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/store/tablestore/items"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// place is an operation of a part.
type place struct {
	part   *part
	record int
}

func (p place) op() *quipu.Op               { return &p.part.job.batch.Records[p.record].Op }
func (p place) result() *store.RecordResult { return &p.part.job.batch.Results[p.record] }

// deletes reports whether the operation deletes its set.
func (p place) deletes() bool { return p.op().Kind == quipu.KindDelete && p.part.fits(p.op()) }

// runSets runs parts on sets in one flight. A delete is one for itself.
func (s *Store) runSets(ctx context.Context, parts []*part) {
	lines := make(map[registry.Name][]place)
	for _, p := range parts {
		for _, i := range p.records {
			lines[p.name] = append(lines[p.name], place{p, i})
		}
	}
	for len(lines) > 0 {
		var flight, deletes []place
		for name, line := range lines {
			n := slices.IndexFunc(line, place.deletes)
			if n < 0 {
				flight = append(flight, line...)
				delete(lines, name)
				continue
			}
			flight, deletes = append(flight, line[:n]...), append(deletes, line[n])
			if lines[name] = line[n+1:]; len(line) == n+1 {
				delete(lines, name)
			}
		}
		s.flySets(ctx, flight)
		for _, p := range deletes {
			p.result().Result = s.emptySet(ctx, p.part.name, p.op().ID())
		}
	}
}

func (s *Store) flySets(ctx context.Context, flight []place) {
	ops := make([]items.Op, len(flight))
	for i, p := range flight {
		ops[i] = items.Op{Name: p.part.name, Kind: quipu.KindCount}
		switch op := p.op(); op.Kind {
		case quipu.KindAddItem, quipu.KindRemoveItem, quipu.KindHasItem:
			ops[i].Kind, ops[i].Item, ops[i].ID = op.Kind, op.Item, op.ID()
		}
	}
	answers, now := s.sets.Do(ctx, ops), s.now()
	for i, p := range flight {
		res := setResult(&answers[i])
		if !p.part.fits(p.op()) {
			res = misfit(p.op(), res)
		}
		res.Now = now
		p.result().Result = res
	}
}

func setResult(a *items.Answer) quipu.Result {
	res := quipu.Result{Code: a.Code, Replayed: a.Replayed, Existed: a.Existed, Changed: a.Changed, Value: a.After, Old: a.Before}
	if a.After > 0 {
		res.Kind = quipu.KindItems
	}
	return res
}

// emptySet deletes a set by removing its items. When the deadline ends it some may be
// left.
func (s *Store) emptySet(ctx context.Context, name registry.Name, id quipu.RequestID) quipu.Result {
	a, err := s.sets.Clear(ctx, name, id)
	switch {
	case err == nil:
		return quipu.Result{Replayed: a.Replayed, Existed: a.Existed, Old: a.Before, Now: s.now()}
	case a.Before > 0, errors.Is(err, table.ErrUnknown):
		return quipu.Result{Code: quipu.CodeUnknown}
	default:
		return quipu.Result{Code: refusalOf(err)}
	}
}
