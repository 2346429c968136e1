package strict

import (
	"context"
	"errors"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/store/tablestore/guard"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// Sweep looks at a page of all counters, from a cursor on, and takes away those that
// were deleted or have expired so long ago that no answer depends on them. The first
// cursor and the one behind the last page are empty. Nothing but space depends on it:
// it may be called by any node, at any time, or never.
func (c *Counters) Sweep(ctx context.Context, cursor string) (next string, err error) {
	now, err := c.clock.Now(ctx)
	if err != nil {
		return cursor, err
	}
	keys, heads, next, err := guard.Heads(ctx, c.table, family, cursor)
	if err != nil {
		return next, err
	}
	var gone []registry.Name
	for i, key := range keys {
		n, ok := registry.ParseName(key.ID)
		if found, err := find(heads[i]); err == nil && ok && c.over(found, now) {
			gone = append(gone, n)
		} // one that can't be read is told to who wants to use it
	}
	if len(gone) == 0 {
		return next, nil
	}
	if err := c.cfg.Unlist(ctx, gone); err != nil {
		return cursor, err
	}
	for _, n := range gone {
		if err := c.bury(ctx, n, now); err != nil && !errors.Is(err, guard.ErrMoved) {
			return cursor, err
		}
	}
	return next, nil
}

// over reports whether the counter is absent, has been for long, and all its request
// ids are too old to be asked for.
func (c *Counters) over(found *counter, now int64) bool {
	since := found.Time
	switch {
	case !found.head.Exists() || found.Kind == quipu.KindItems || found.Kind == quipu.KindCounter && found.ExpireAt == 0:
		return false
	case found.Kind == quipu.KindCounter:
		since = max(since, found.ExpireAt)
	}
	age := time.Duration(now-since) * time.Millisecond
	window := time.Duration(c.cfg.Settings.RetentionMs+c.cfg.Settings.MaxClockSkewMs) * time.Millisecond
	return age > graveAge+timesOff+window && found.Number < unused(now).LastRemoval
}

// bury removes a counter with all its cells.
func (c *Counters) bury(ctx context.Context, n registry.Name, now int64) error {
	m, err := c.left.Lock(ctx, n)
	if err != nil {
		return err
	}
	defer c.left.Unlock(n)
	m.last = nil
	key := n.Key(family)
	found, err := c.read(ctx, key, &store.Batch{})
	if err != nil || !c.over(found, now) {
		return err
	}
	for {
		cells, err := guard.Names(ctx, c.table, key, "t", "v")
		if err != nil {
			return err
		}
		if len(cells) < guard.Page {
			return c.writer.Remove(ctx, key, found.head, cells)
		}
		found.IDs -= len(cells)
		if found.head, err = c.writer.Change(ctx, found.head, found.encode(), table.Change{Key: key, Delete: cells}); err != nil {
			return err
		}
	}
}
