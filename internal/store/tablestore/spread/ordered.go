package spread

import (
	"context"
	"errors"
	"slices"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// ordered carries out operations on one counter that are not all plain adds: in order,
// by a change of its head. Which ones, i says.
func (c *Counters) ordered(ctx context.Context, n registry.Name, ops []Op, i []int, answers []Answer) {
	for len(i) > 0 {
		some := i[:min(len(i), maxOrdered)]
		i = i[len(some):]
		if err := c.orderedOnce(ctx, n, ops, some, answers); err != nil {
			code := quipu.CodeDeadline
			if errors.Is(err, table.ErrUnknown) {
				code = quipu.CodeUnknown
			}
			for _, k := range some {
				answers[k] = Answer{Code: code}
			}
		}
	}
}

// maxOrdered bounds the operations of one change: their request ids have to fit in
// one cell.
const maxOrdered = 400

func (c *Counters) orderedOnce(ctx context.Context, n registry.Name, ops []Op, some []int, answers []Answer) error {
	keyed := slices.ContainsFunc(some, func(k int) bool { return !ops[k].ID.IsZero() })
	return c.changeWith(ctx, n, func(at *looked, next *head) ([]table.Cell, bool, error) {
		var used usedIDs
		if keyed {
			var err error
			if used, err = c.findIDs(ctx, n, at, ops, some); err != nil {
				return nil, false, err
			}
		}
		posted, err := c.findPosted(ctx, n, ops, some)
		if err != nil {
			return nil, false, err
		}
		changed := false
		var cells []table.Cell
		for _, k := range some {
			op := &ops[k]
			a, ok := c.judge(op, next, used)
			if !ok && !a.Replayed {
				a.Before, a.After = next.total(), next.total() // reads behind it are answered from that
			}
			if first := posted[op.Posting]; first != nil {
				a, ok = *first, false
			}
			if ok {
				a = next.apply(op)
				changed = changed || a.Before != a.After
				if a.Code == quipu.CodeOK && !op.ID.IsZero() {
					used[cellOf(op.ID)] = newRecord(op, &a)
					changed = true
				}
				if op.Posting.Number != 0 {
					cells = append(cells, table.Cell{Name: op.Posting.Cell(), Value: op.Posting.Encode(a.Code, newRecord(op, &a).append(nil))})
					changed = true
				}
			}
			answers[k] = a
		}
		if keyed && changed {
			cells = append(cells, table.Cell{Name: idsName, Value: used.encodeFresh()})
		}
		return cells, changed, nil
	})
}

// apply carries out an operation on a head that has taken in all cells.
func (h *head) apply(op *Op) Answer {
	if h.kind == itemsKind {
		return Answer{Code: quipu.CodeWrongKind}
	}
	before := h.total()
	if !h.holds(op.If) {
		return Answer{Code: quipu.CodePrecondition, Before: before, After: before}
	}
	if !before.Exists && (op.Kind == quipu.KindReset || op.Kind == quipu.KindDelete) {
		return Answer{Before: before, After: before}
	}
	h.kind = counterKind
	switch op.Kind {
	case quipu.KindAdd:
		h.amount = h.plus(amount{op.Sum, op.Times})
	case quipu.KindSet:
		h.amount = amount{Int(op.Value), h.ops + 1}
	case quipu.KindReset:
		h.amount = amount{Int128{}, h.ops + 1}
	case quipu.KindDelete:
		h.amount = amount{Int128{}, h.ops + 1}
		h.gone = h.ops
	default:
		return Answer{Code: quipu.CodeUnsupported}
	}
	return Answer{Before: before, After: h.total()}
}

// holds reports whether a precondition does.
func (h *head) holds(p quipu.Precondition) bool {
	exists := h.total().Exists
	switch p.Kind {
	case quipu.IfRevision:
		return exists && h.ops == p.Revision
	case quipu.IfAbsent:
		return !exists && (p.Revision == 0 || h.gone <= p.Revision)
	case quipu.IfExists:
		return exists
	default:
		return true
	}
}

// total is what the counter comes to if the head has taken in all cells.
func (h *head) total() Total {
	t := Total{Exists: h.ops > h.gone, Sum: h.sum, Ops: h.ops}
	if h.ops > 0 {
		t.Kind = quipu.KindCounter
	}
	return t
}
