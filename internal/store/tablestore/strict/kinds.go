package strict

import (
	"context"
	"errors"

	"golang.org/x/sync/errgroup"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/store/tablestore/guard"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// Claim notes what names are, a counter or a set, that were neither yet, and returns
// what they are. A name stays what it is: a counter that is not used as one that was deleted.
func (c *Counters) Claim(ctx context.Context, names []registry.Name, kind quipu.NameKind) ([]quipu.NameKind, error) {
	kinds, err := c.Kinds(ctx, names)
	if err != nil {
		return nil, err
	}
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(claims)
	for i, n := range names {
		if kinds[i] == quipu.KindNone {
			g.Go(func() (err error) {
				kinds[i], err = c.claim(ctx, n, kind)
				return err
			})
		}
	}
	return kinds, g.Wait()
}

// Kinds returns what names are, KindNone for one that is neither yet. A deleted counter
// is still one.
func (c *Counters) Kinds(ctx context.Context, names []registry.Name) ([]quipu.NameKind, error) {
	reads := make([]table.Read, len(names))
	for i, n := range names {
		reads[i] = guard.HeadRead(n.Key(family))
	}
	contents, err := c.table.Read(ctx, reads)
	if err != nil {
		return nil, err
	}
	kinds := make([]quipu.NameKind, len(names))
	for i := range contents {
		found, err := find(contents[i])
		if err != nil {
			return nil, err
		}
		kinds[i] = found.is()
	}
	return kinds, nil
}

// is returns what the name is, whether it exists or was deleted. One that was only ever
// deleted is nothing: its removals lie as far back as a new name's, see unused.
func (c *counter) is() quipu.NameKind {
	switch {
	case c.Kind == quipu.KindItems:
		return quipu.KindItems
	case !c.head.Exists(), c.Kind == quipu.KindNone && c.Number-c.LastRemoval >= uint64(graveAge.Microseconds()):
		return quipu.KindNone
	default:
		return quipu.KindCounter
	}
}

// claims bounds the names that one call of Claim works on at once.
const claims = 16

func (c *Counters) claim(ctx context.Context, n registry.Name, kind quipu.NameKind) (quipu.NameKind, error) {
	if _, err := c.left.Lock(ctx, n); err != nil {
		return quipu.KindNone, err
	}
	defer c.left.Unlock(n)
	for attempt := 0; ; attempt++ {
		found, err := c.read(ctx, n.Key(family), &store.Batch{})
		if err != nil {
			return quipu.KindNone, err
		}
		if is := found.is(); is != quipu.KindNone {
			return is, nil
		}
		now, err := c.clock.Now(ctx)
		if err != nil {
			return quipu.KindNone, err
		}
		s := found.state
		if !found.head.Exists() {
			s.NameState = unused(now)
			s.Time = now
		}
		if kind == quipu.KindItems {
			s.Kind = quipu.KindItems
		} else {
			s.LastRemoval = s.Number
		}
		_, err = c.writer.Change(ctx, found.head, s.encode(), table.Change{Key: n.Key(family)})
		if err == nil {
			return kind, nil
		}
		if !errors.Is(err, guard.ErrMoved) {
			return quipu.KindNone, err
		}
		if err := table.Pause(ctx, attempt+1); err != nil {
			return quipu.KindNone, err
		}
	}
}

// onSet answers an operation on a name that is an item set. How many items it has is
// not known here.
func onSet(op *quipu.Op, now int64) quipu.Result {
	r := quipu.Result{Kind: quipu.KindItems, Now: now}
	if op.Kind != quipu.KindStat && op.Kind != quipu.KindCount && op.Kind != quipu.KindHasItem {
		r.Code = quipu.CodeWrongKind
	}
	return r
}
