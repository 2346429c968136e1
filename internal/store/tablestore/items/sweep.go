package items

import (
	"context"
	"errors"
	"time"

	"github.com/quipudb/quipu/internal/store/tablestore/guard"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// Sweep looks at a page of all buckets, from a cursor on, and takes away those that have
// been empty for so long that no answer depends on them. The first cursor and the one
// behind the last page are empty. Nothing but space depends on it.
func (s *Sets) Sweep(ctx context.Context, cursor string) (next string, err error) {
	now, err := s.clock.Now(ctx)
	if err != nil {
		return cursor, err
	}
	keys, heads, next, err := guard.Heads(ctx, s.table, family, cursor)
	if err != nil {
		return next, err
	}
	for i, key := range keys {
		b := &bucket{key: key}
		if err := b.read(heads[i]); err != nil || !b.head.Exists() || !s.over(b, now) {
			continue // one that can't be read is told to who wants to use it
		}
		if err := s.bury(ctx, b); err != nil && !errors.Is(err, guard.ErrMoved) {
			return cursor, err
		}
	}
	return next, nil
}

// over reports whether a bucket is as if it had never been: a frozen one never is.
func (s *Sets) over(b *bucket, now int64) bool {
	age := time.Duration(now-b.changed) * time.Millisecond
	window := time.Duration(s.cfg.Settings.RetentionMs+s.cfg.Settings.MaxClockSkewMs) * time.Millisecond
	return b.count == 0 && !b.frozen && age > graveAge+window
}

// graveAge is how long an empty bucket stays at least: far longer than anybody waits for
// the outcome of a change.
const graveAge = 24 * time.Hour

// bury removes a bucket with its request ids, which are all too old to be asked for.
func (s *Sets) bury(ctx context.Context, b *bucket) error {
	for {
		cells, err := guard.Names(ctx, s.table, b.key, "t", "u")
		if err != nil {
			return err
		}
		if len(cells) < guard.Page {
			return s.writer.Remove(ctx, b.key, b.head, cells)
		}
		b.ids -= len(cells)
		if b.head, err = s.writer.Change(ctx, b.head, b.encode(), table.Change{Key: b.key, Delete: cells}); err != nil {
			return err
		}
	}
}
