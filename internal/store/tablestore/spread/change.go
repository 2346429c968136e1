package spread

import (
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"sync"

	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// locks let one goroutine of this node at a time change a head: it tells by the
// node's last mark there what became of its own change.
type locks struct {
	seed  maphash.Seed
	slots [1024]chan struct{}
}

func newLocks() *locks {
	l := &locks{seed: maphash.MakeSeed()}
	for i := range l.slots {
		l.slots[i] = make(chan struct{}, 1)
	}
	return l
}

// lock returns how to unlock; it fails if ctx ends first.
func (l *locks) lock(ctx context.Context, n registry.Name) (unlock func(), err error) {
	slot := l.slots[maphash.Comparable(l.seed, n)%uint64(len(l.slots))]
	select {
	case slot <- struct{}{}:
		return func() { <-slot }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// change changes a counter's head. f is told how the counter stands, and amends the
// next head, which holds all that the cells hold now; it returns false to leave all
// as it is. f is called again when the head has changed meanwhile. An error that is
// not table.ErrUnknown says that nothing was changed.
func (c *Counters) change(ctx context.Context, n registry.Name, f func(at *looked, next *head) bool) error {
	return c.changeWith(ctx, n, func(at *looked, next *head) ([]table.Cell, bool, error) {
		return nil, f(at, next), nil
	})
}

// changeWith is change for an f that may also fail, or set more guarded cells.
func (c *Counters) changeWith(ctx context.Context, n registry.Name, f func(at *looked, next *head) (more []table.Cell, change bool, err error)) error {
	unlock, err := c.locks.lock(ctx, n)
	if err != nil {
		return err
	}
	defer unlock()
	last := errors.New("it changes all the time")
	for try := 0; ; try++ {
		if ended := table.Pause(ctx, try); ended != nil {
			return fmt.Errorf("change counter %q: %w, %w", n.Name(), ended, last)
		}
		looks, err := c.fetch(ctx, []registry.Name{n}, true)
		if err != nil {
			return err
		}
		at := &looks[0]
		if at.err != nil {
			return at.err
		}
		next := at.takeIn(c.registry)
		more, change, err := f(at, &next)
		if err != nil || !change {
			return err
		}
		applied, err := c.replace(ctx, n, at.raw, &next, more)
		if applied || errors.Is(err, table.ErrUnknown) {
			return err
		}
		if err != nil {
			last = err
		}
	}
}

// replace makes next the counter's head if that is still what was read, sets more guarded
// cells with it, and announces it. It reports whether it did; only table.ErrUnknown leaves that open.
func (c *Counters) replace(ctx context.Context, n registry.Name, read []byte, next *head, more []table.Cell) (bool, error) {
	self, loss := c.registry.Self(), c.heads.lastLoss()
	stamp := self.Stamp()
	next.sign(self.Epoch, stamp)
	var announced error
	var beside sync.WaitGroup
	if c.apart {
		beside.Go(func() { announced = c.announce(ctx, n, next.revision) })
	}
	applied, err := c.table.Change(ctx, table.Change{
		Key: n.Key(family),
		If:  []table.Cell{{Name: headName, Value: read}},
		Set: append(more, table.Cell{Name: headName, Value: next.encode()}),
	})
	if errors.Is(err, table.ErrUnknown) {
		applied, err = c.settle(ctx, n, self, stamp)
	}
	beside.Wait()
	if !applied || err != nil {
		return false, err
	}
	if announced != nil {
		return false, fmt.Errorf("%w: it was made, but others may not know of it: %w", table.ErrUnknown, announced)
	}
	c.heads.put(n, *next, false, loss)
	return true, nil
}

// settle finds out whether a change was applied whose outcome was unknown. It fails
// with table.ErrUnknown.
func (c *Counters) settle(ctx context.Context, n registry.Name, self *registry.Self, stamp int64) (applied bool, err error) {
	for try := 0; ; try++ {
		if ended := table.Pause(ctx, try); ended != nil {
			return false, fmt.Errorf("change counter %q: %w: %w, %w", n.Name(), table.ErrUnknown, ended, err)
		}
		var cells []table.Cell
		if cells, err = c.table.Settle(ctx, table.Read{Key: n.Key(family), From: headName, To: beyondHead}); err != nil {
			continue
		}
		if len(cells) == 0 {
			return false, nil
		}
		var h head
		if h, err = decodeHead(cells[0].Value); err != nil {
			continue
		}
		if h.signed(self.Epoch) == stamp {
			return true, nil
		}
		if err = c.registry.Reach(ctx, h.closing, nil); err != nil {
			continue
		}
		if ending := c.registry.EndingOf(self.Epoch); ending > 0 && ending <= h.settled {
			return false, fmt.Errorf("change counter %q: %w: the incarnation was closed meanwhile, and its mark is gone", n.Name(), table.ErrUnknown)
		}
		return false, nil
	}
}
