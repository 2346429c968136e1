package spread

import (
	"context"
	"sync"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
)

// Claim returns what names are, after making those that were nothing what is asked for. A
// name keeps its kind for ever. One becomes a counter by the first operation on it too, which
// costs no conditional change.
//
// Whoever makes a name a set notes that first, and then looks whether anybody has
// counted there; whoever counts there writes first, and then looks whether anybody
// noted that. So at least one of them sees the other, and a name that both see is a
// counter.
func (c *Counters) Claim(ctx context.Context, names []registry.Name, kind quipu.NameKind) ([]quipu.NameKind, error) {
	looks, err := c.fetch(ctx, names, false)
	if err != nil {
		return nil, err
	}
	kinds, errs := make([]quipu.NameKind, len(names)), make([]error, len(names))
	var wg sync.WaitGroup
	slots := make(chan struct{}, maxChanges)
	for i := range looks {
		kinds[i], errs[i] = looks[i].Kind, looks[i].err
		if kinds[i] != quipu.KindNone || errs[i] != nil {
			continue
		}
		claim := c.claimSet
		if kind == quipu.KindCounter {
			claim = c.claimCounter
		}
		wg.Go(func() {
			slots <- struct{}{}
			kinds[i], errs[i] = claim(ctx, names[i])
			<-slots
		})
	}
	wg.Wait()
	for _, err := range errs {
		if err != nil {
			return nil, err
		}
	}
	return kinds, nil
}

func (c *Counters) claimSet(ctx context.Context, n registry.Name) (kind quipu.NameKind, err error) {
	noted := false // and seen so, before what is read now was read
	for kind == quipu.KindNone && err == nil {
		err = c.change(ctx, n, func(at *looked, next *head) bool {
			switch {
			case at.head.kind == itemsKind:
				kind = quipu.KindItems
				return false
			case at.head.kind == claimedKind && !noted:
				noted = true // by another, who may be gone
				return false
			case at.head.kind == claimedKind && len(at.cells) == 0:
				next.kind = itemsKind
				return true
			case at.head.kind == claimedKind:
				next.kind = counterKind
				return true
			case at.unused():
				next.kind = claimedKind
				return true
			default:
				kind = quipu.KindCounter
				return false
			}
		})
	}
	return kind, err
}

// claimCounter has a name that is nothing yet look like a counter that was deleted.
func (c *Counters) claimCounter(ctx context.Context, n registry.Name) (kind quipu.NameKind, err error) {
	err = c.change(ctx, n, func(at *looked, next *head) bool {
		kind = quipu.KindCounter
		switch {
		case at.head.kind == itemsKind:
			kind = quipu.KindItems
			return false
		case at.head.kind == counterKind && !at.unused():
			return false
		}
		if next.kind = counterKind; next.ops == 0 {
			next.ops, next.gone = 1, 1
		}
		return true
	})
	return kind, err
}
