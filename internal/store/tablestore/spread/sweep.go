package spread

import (
	"context"
	"encoding/binary"
	"errors"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/quipudb/quipu/internal/store/tablestore/fields"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// sweeper deletes the request ids that are older than the window. One node does it at
// a time, that which has lived longest; nothing depends on that.
func (c *Counters) sweeper(ctx context.Context) {
	every := max(c.cfg.Window/8, time.Minute)
	for {
		select {
		case <-time.After(every):
		case <-ctx.Done():
			return
		}
		if !c.oldest() {
			continue
		}
		if err := c.sweep(ctx); err != nil && ctx.Err() == nil {
			c.cfg.Logger.Warn("old request ids were not all deleted; it is tried again later", "err", err)
		}
	}
}

// oldest reports whether no node has lived longer than this one.
func (c *Counters) oldest() bool {
	lives := c.registry.List() // by epoch
	i := slices.IndexFunc(lives, func(l registry.Life) bool { return l.Ending == 0 })
	return i >= 0 && lives[i].ID == c.registry.Self().ID
}

// sweepsAtOnce is how many counters are swept side by side: one that is counted with ids
// all the time leaves a slice a minute.
const sweepsAtOnce = 32

// sweep deletes the slices that have passed out of the window of every node whose
// clock is within the allowance.
func (c *Counters) sweep(ctx context.Context) error {
	horizon, err := c.horizon(ctx)
	if err != nil {
		return err
	}
	for cursor := ""; ; {
		ids, next, err := c.table.Scan(ctx, idsFamily, cursor, table.MaxWrite)
		if err != nil {
			return err
		}
		old := make(map[registry.Name][]uint64)
		for _, id := range ids {
			if n, slice, ok := parseSlice(id); ok && slice < horizon {
				old[n] = append(old[n], slice)
			}
		}
		work, each := errgroup.WithContext(ctx)
		work.SetLimit(sweepsAtOnce)
		for n, gone := range old {
			work.Go(func() error {
				err := c.forget(each, n, gone, horizon)
				if errors.Is(err, fields.ErrFormat) { // it keeps its ids; the others' go
					c.cfg.Logger.Warn("old request ids of a counter stay", "tenant", n.Tenant(), "name", n.Name(), "err", err)
					return nil
				}
				return err
			})
		}
		if err := work.Wait(); err != nil {
			return err
		}
		if cursor = next; cursor == "" {
			return nil
		}
	}
}

// horizon returns the first slice that is to stay. It never goes back, and ids before it
// are refused: so a clock that is far ahead must not decide it alone.
func (c *Counters) horizon(ctx context.Context) (uint64, error) {
	now, err := c.table.Now(ctx)
	if err != nil {
		return 0, err
	}
	if own := c.cfg.Now(); own.Before(now) {
		now = own
	}
	return sliceOf(now.Add(-c.cfg.Window - 2*c.cfg.SkewAllowance)), nil
}

// forget deletes old slices of a counter, after moving its horizon beyond them.
func (c *Counters) forget(ctx context.Context, n registry.Name, old []uint64, horizon uint64) error {
	if err := c.moveHorizon(ctx, n, horizon); err != nil {
		return err
	}
	for _, slice := range old {
		if err := c.empty(ctx, sliceKey(n, slice)); err != nil {
			return err
		}
	}
	return nil
}

func parseSlice(id string) (n registry.Name, slice uint64, ok bool) {
	end := len(id) - 9 // a zero byte and the slice
	if end < 0 || id[end] != 0 {
		return n, 0, false
	}
	n, ok = registry.ParseName(id[:end])
	return n, binary.BigEndian.Uint64([]byte(id[end+1:])), ok
}

func (c *Counters) moveHorizon(ctx context.Context, n registry.Name, horizon uint64) error {
	ctx, cancel := context.WithTimeout(ctx, choreTime)
	defer cancel()
	return c.change(ctx, n, func(_ *looked, next *head) bool {
		if next.horizon >= horizon {
			return false
		}
		next.horizon = horizon
		return true
	})
}

// empty deletes the plain cells of a partition that nobody needs any more.
func (c *Counters) empty(ctx context.Context, k table.Key) error {
	for {
		contents, err := c.table.Read(ctx, []table.Read{{Key: k, Limit: table.MaxWrite, Plain: true}})
		if err != nil || len(contents[0].Plain) == 0 {
			return err
		}
		if err := c.remove(ctx, k, contents[0].Plain, false); err != nil || len(contents[0].Plain) < table.MaxWrite {
			return err
		}
	}
}

// remove deletes plain cells, at most table.MaxWrite, whoever wrote them: their stamps
// are of other clocks, so that its own is far ahead. For between see table.Write.
func (c *Counters) remove(ctx context.Context, k table.Key, cells []table.Cell, between bool) error {
	stamp := c.registry.Self().Stamp() + (365 * 24 * time.Hour).Microseconds()
	for _, err := range c.table.Write(ctx, []table.Write{{Key: k, Cells: cells, Stamp: stamp, Delete: true, Between: between}}) {
		if err != nil {
			return err
		}
	}
	return nil
}
