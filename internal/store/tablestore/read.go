package tablestore

import (
	"context"
	"strings"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store/tablestore/items"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// TryRead implements store.Reader: every answer is the database's.
func (s *Store) TryRead([]quipu.Op, []quipu.Result) bool { return false }

// Read implements store.Reader. Each answer holds all that was acknowledged before the
// call; those of several names are not of one moment. A name that can't be read answers so,
// and the others are told.
func (s *Store) Read(ctx context.Context, ops []quipu.Op, results []quipu.Result) error {
	if err := s.table.unread(s.cfg.Deadline); err != nil && !s.table.try() {
		return &quipu.Error{Code: quipu.CodeNotReady, Message: err.Error()}
	}
	return s.read(ctx, ops, results)
}

// read is Read, also while the database seems to be away. For a batch Submit has looked at that.
func (s *Store) read(ctx context.Context, ops []quipu.Op, results []quipu.Result) error {
	tenants := make(map[string]bool)
	for i := range ops {
		tenants[ops[i].Tenant] = true
	}
	modes, err := s.tenants.modes(ctx, tenants, false)
	if err != nil {
		return err
	}
	var sums, cells, sets []int
	loss := s.lastLoss()
	for i := range ops {
		known, ok := s.names.known.get(registry.NameOf(&ops[i]))
		switch {
		case ok && known.kind == quipu.KindItems && !known.lost(loss):
			sets = append(sets, i)
		case modes[ops[i].Tenant] == Strict:
			cells = append(cells, i)
		default:
			sums = append(sums, i)
		}
	}
	if err := s.readSums(ctx, sums, ops, results); err != nil {
		return err
	}
	if err := s.readCells(ctx, cells, ops, results); err != nil {
		return err
	}
	// What turned out to be a set is asked again, as one.
	for _, at := range [][]int{sums, cells} {
		for _, i := range at {
			if results[i].Kind == quipu.KindItems {
				sets = append(sets, i)
			}
		}
	}
	return s.readSets(ctx, sets, ops, results)
}

// readSums reads counters of spread tenants, those of ops that at lists.
func (s *Store) readSums(ctx context.Context, at []int, ops []quipu.Op, results []quipu.Result) error {
	if len(at) == 0 {
		return nil
	}
	names := make([]registry.Name, len(at))
	for n, i := range at {
		names[n] = registry.NameOf(&ops[i])
	}
	totals, err := s.spread.Read(ctx, names)
	if totals == nil {
		return err
	}
	now := s.now()
	for n, i := range at {
		if table.ReadError(err, n) != nil {
			results[i] = quipu.Result{Code: quipu.CodeDeadline}
			continue
		}
		if totals[n].Kind == quipu.KindItems {
			results[i] = quipu.Result{Kind: quipu.KindItems}
			continue
		}
		results[i] = judgeRead(&ops[i], quipu.KindCounter, totalResult(&totals[n]))
		results[i].Now = now
	}
	return nil
}

// readCells reads counters of strict tenants.
func (s *Store) readCells(ctx context.Context, at []int, ops []quipu.Op, results []quipu.Result) error {
	if len(at) == 0 {
		return nil
	}
	asked, found := make([]quipu.Op, len(at)), make([]quipu.Result, len(at))
	for n, i := range at {
		name := registry.NameOf(&ops[i])
		asked[n] = quipu.Op{Kind: ops[i].Kind, Tenant: name.Tenant(), Name: name.Name(), Item: ops[i].Item, Options: ops[i].Options}
	}
	if err := s.strict.Read(ctx, asked, found); err != nil {
		return err
	}
	for n, i := range at {
		results[i] = found[n]
	}
	return nil
}

// readSets reads sets of any tenant.
func (s *Store) readSets(ctx context.Context, at []int, ops []quipu.Op, results []quipu.Result) error {
	if len(at) == 0 {
		return nil
	}
	asked := make([]items.Op, len(at))
	for n, i := range at {
		asked[n] = items.Op{Name: registry.NameOf(&ops[i]), Kind: quipu.KindCount}
		if ops[i].Kind == quipu.KindHasItem {
			asked[n].Kind, asked[n].Item = quipu.KindHasItem, strings.Clone(ops[i].Item)
		}
	}
	answers, now := s.sets.Do(ctx, asked), s.now()
	for n, i := range at {
		if answers[n].Code.Retryable() {
			results[i] = quipu.Result{Code: quipu.CodeDeadline}
			continue
		}
		results[i] = judgeRead(&ops[i], quipu.KindItems, setResult(&answers[n]))
		results[i].Now = now
	}
	return nil
}

// judgeRead refuses a read that does not fit the name, which is of that kind where it
// exists.
func judgeRead(op *quipu.Op, kind quipu.NameKind, res quipu.Result) quipu.Result {
	if want := needs(op); want != quipu.KindNone && want != kind {
		return misfit(op, res)
	}
	return res
}
