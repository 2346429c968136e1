// Package guard changes partitions of a table that many nodes change at once. All
// guarded cells of such a partition change together with one of them, its head,
// which counts the changes and notes who made the last ones. Therefore
//
//  1. a change applies only if nothing has changed since that from which it was
//     made: a value that has come back stands under another head;
//  2. the outcome of a change that the database does not know is found out, also
//     where others have changed the partition since.
//
// Package strict keeps its counters so, package items the buckets of its sets.
package guard

import (
	"context"
	crand "crypto/rand"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// ErrMoved says that the partition was not as the change expects, and that nothing
// was changed: read it again.
var ErrMoved = errors.New("the partition has changed")

// Writer changes partitions. It is safe for concurrent use, but a partition may have
// only one change of a writer under way.
type Writer struct {
	table   table.Table
	id      writerID
	changes atomic.Uint64
}

// NewWriter returns a writer that nobody was before.
func NewWriter(t table.Table) *Writer {
	w := &Writer{table: t}
	crand.Read(w.id[:]) // never fails (crypto/rand)
	return w
}

// Change makes a change of a partition whose head is before, and gives the head a
// new body. The change names any guarded cells but the head. The new head is
// returned, or ErrMoved, or table.ErrUnknown, or another error that says that nothing
// was changed. Unknown is what ctx ended before it could be found out.
func (w *Writer) Change(ctx context.Context, before *Head, body []byte, c table.Change) (*Head, error) {
	number := w.changes.Add(1)
	next := before.next(w.id, number, body)
	c.If = append(c.If, table.Cell{Name: headCell, Value: before.encoded})
	c.Set = append(c.Set, table.Cell{Name: headCell, Value: next.encoded})
	applied, err := w.table.Change(ctx, c)
	switch {
	case err == nil && applied:
		return next, nil
	case err == nil:
		return nil, ErrMoved
	case !errors.Is(err, table.ErrUnknown):
		return nil, err
	}
	for attempt := 0; ; attempt++ {
		cells, settleErr := w.table.Settle(ctx, HeadRead(c.Key))
		if settleErr == nil {
			if err := w.judge(before, cells, number); err != nil {
				return nil, err
			}
			return next, nil // maybe no longer the present one: the next change will find that
		}
		if table.Pause(ctx, attempt+1) != nil {
			return nil, fmt.Errorf("change a partition: %w", err)
		}
	}
}

// Remove takes away the head and the other cells that there are, if the head is still
// the same. After table.ErrUnknown the partition is there or not.
func (w *Writer) Remove(ctx context.Context, key table.Key, before *Head, others []string) error {
	applied, err := w.table.Change(ctx, table.Change{
		Key: key, If: []table.Cell{{Name: headCell, Value: before.encoded}}, Delete: append(others, headCell),
	})
	if errors.Is(err, table.ErrUnknown) {
		w.table.Settle(ctx, HeadRead(key)) // so that it is over, whatever came of it
	}
	if err == nil && !applied {
		return ErrMoved
	}
	return err
}

// judge returns nil if the settled cells show that the change with that number was
// applied.
func (w *Writer) judge(before *Head, cells []table.Cell, number uint64) error {
	found, err := Find(cells)
	if err != nil {
		return fmt.Errorf("%w: %w", table.ErrUnknown, err)
	}
	for _, m := range found.marks {
		if m.writer == w.id {
			if m.number == number {
				return nil
			}
			return ErrMoved // an earlier one of ours: ours would have taken its place
		}
	}
	if found.dropped > before.version {
		return fmt.Errorf("%w: %d others have changed the partition since", table.ErrUnknown, maxMarks)
	}
	return ErrMoved
}

// Heads reads the heads of a page of a family's partitions, for who looks at all of them now
// and then. The first cursor and the one behind the last page are empty.
func Heads(ctx context.Context, t table.Table, family byte, cursor string) (keys []table.Key, heads []table.Content, next string, err error) {
	const page = 200
	ids, next, err := t.Scan(ctx, family, cursor, page)
	if err != nil || len(ids) == 0 {
		return nil, nil, next, err
	}
	reads := make([]table.Read, len(ids))
	for i, id := range ids {
		keys = append(keys, table.Key{Family: family, ID: id})
		reads[i] = HeadRead(keys[i])
	}
	if heads, err = t.Read(ctx, reads); err != nil {
		return nil, nil, cursor, err
	}
	return keys, heads, next, nil
}

// HeadRead asks for the head of a partition; Find finds it among the cells.
func HeadRead(key table.Key) table.Read {
	return table.Read{Key: key, From: headCell, To: headCell + "\x00", Guarded: true}
}
