package items

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store/tablestore/fields"
	"github.com/quipudb/quipu/internal/store/tablestore/guard"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// Clear removes the items that a set has, bucket by bucket from the root down. Before are
// those that it removed; one that is added meanwhile stays or goes. After an error some
// may be gone: call it again.
//
// With a request id it is done once, through whatever nodes it comes, and a repeat goes on
// where the last call ended. For that each bucket notes, by the same changes that take its
// items away, how far the deletion has come there; and whoever finds a bucket cleared does
// not touch it again, nor the children that it had not yet had.
func (s *Sets) Clear(ctx context.Context, n registry.Name, id quipu.RequestID) (Answer, error) {
	if _, err := s.trees.Lock(ctx, n); err != nil {
		return Answer{}, err
	}
	defer s.trees.Unlock(n)
	d := &deletion{sets: s, id: id}
	root := &clearing{bucket: &bucket{key: bucketKey(n, "")}}
	total, err := d.descend(ctx, []*clearing{root})
	if err != nil {
		return Answer{Before: d.removed.Load()}, err
	}
	if !id.IsZero() && root.state != clearedAll {
		root.removed = total
		if err := d.finish(ctx, root); err != nil {
			return Answer{Before: d.removed.Load()}, err
		}
		total = root.removed
	}
	return Answer{Replayed: root.replayed, Changed: total > 0, Existed: total > 0, Before: total}, nil
}

// deletion is one call of Clear.
type deletion struct {
	sets    *Sets
	id      quipu.RequestID // zero if there is none
	removed atomic.Int64    // by this call
	// above is a bucket that must not have changed when those below it are emptied, nil for none.
	above *bucket
}

// clearing is how far a deletion has come in a bucket.
type clearing struct {
	*bucket
	now      int64 // when it had been read
	state    clearState
	removed  int64 // items of this bucket; of all, in a root that is clearedAll
	noted    bool  // the bucket says so
	replayed bool  // another call has come to the end
}

type clearState byte

const (
	clearOpen     clearState = iota
	cleared                  // it had no children then
	clearedFrozen            // its children are to be cleared too
	clearedAll               // of the root: the deletion is done
)

// children returns the buckets below a frozen one.
func (b *bucket) children() []*clearing {
	all := make([]*clearing, len(digits))
	for i := range digits {
		child := &bucket{path: b.path + digits[i:i+1], key: b.key}
		child.key.ID += digits[i : i+1]
		all[i] = &clearing{bucket: child}
	}
	return all
}

// prune removes the items below a bucket that is about to be frozen. There are some only if the database has
// forgotten that it was frozen before: nobody has seen them since, and they may have been added again.
func (s *Sets) prune(ctx context.Context, b *bucket) error {
	d := &deletion{sets: s, above: b}
	_, err := d.descend(ctx, b.children())
	return err
}

// descend empties buckets, and then all below those that are frozen, and returns how many items they had.
func (d *deletion) descend(ctx context.Context, level []*clearing) (total int64, err error) {
	for len(level) > 0 {
		if err := d.clear(ctx, level); err != nil {
			return total, err
		}
		var next []*clearing
		for _, c := range level {
			total += c.removed
			if c.state == clearedFrozen {
				next = append(next, c.children()...)
			}
		}
		level = next
	}
	return total, nil
}

// clear empties the buckets of a level side by side.
func (d *deletion) clear(ctx context.Context, level []*clearing) error {
	if err := d.read(ctx, level); err != nil {
		return err
	}
	var g errgroup.Group // each bucket goes on if another fails
	g.SetLimit(atOnce)
	errs := make([]error, len(level))
	for i, c := range level {
		g.Go(func() error {
			errs[i] = d.empty(ctx, c)
			return nil
		})
	}
	g.Wait()
	return errors.Join(errs...) // of many, one may be unknown
}

// empty empties a bucket.
func (d *deletion) empty(ctx context.Context, c *clearing) error {
	for attempt := 0; c.state == clearOpen; {
		err := d.page(ctx, c)
		if err == nil {
			continue
		}
		if !errors.Is(err, guard.ErrMoved) {
			return err
		}
		if attempt++; table.Pause(ctx, attempt) != nil {
			return err
		}
		if err := d.read(ctx, []*clearing{c}); err != nil {
			return err
		}
	}
	return nil
}

// read reads the heads of buckets, and then what they say of the deletion: in this order,
// so that a head which is still the same when it is changed has said no more. Only then it
// asks for the time: who has slept for days may find a bucket that has forgotten the deletion.
func (d *deletion) read(ctx context.Context, level []*clearing) error {
	reads, note := make([]table.Read, len(level)), guard.IDCell(d.id)
	for i, c := range level {
		reads[i] = guard.HeadRead(c.key)
	}
	contents, err := d.sets.table.Read(ctx, reads)
	if err != nil {
		return err
	}
	for i, c := range level {
		c.bucket = &bucket{path: c.path, key: c.key}
		if err := c.bucket.read(contents[i]); err != nil {
			return err
		}
	}
	if !d.id.IsZero() {
		for i := range reads {
			reads[i].From, reads[i].To = note, note+"\x00"
		}
		if contents, err = d.sets.table.Read(ctx, reads); err != nil {
			return err
		}
	}
	now, err := d.sets.clock.Now(ctx)
	if err != nil {
		return err
	}
	for i, c := range level {
		if c.now = now; d.id.IsZero() {
			continue
		}
		if d.id.Time() <= max(now-d.sets.cfg.Settings.RetentionMs, c.forgotten) {
			return &quipu.Error{Code: quipu.CodeIDExpired}
		}
		if c.state, c.removed, c.noted = clearOpen, 0, len(contents[i].Guarded) > 0; !c.noted {
			if d.id.Time() > now+d.sets.cfg.Settings.MaxClockSkewMs {
				return &quipu.Error{Code: quipu.CodeIDAhead}
			}
			continue
		}
		if err := c.decode(contents[i].Guarded[0].Value); err != nil {
			return err
		}
		c.replayed = c.state == clearedAll
	}
	if d.above != nil { // read later: so what was read below it is out of use
		return d.sets.unmoved(ctx, d.above)
	}
	return nil
}

// What a bucket notes of a deletion is, under its request id,
//
//	u8 format  u8 kind of the operation  u8 state  uvarint removed
func (c *clearing) encode() []byte {
	return binary.AppendUvarint([]byte{noteFormat, byte(quipu.KindDelete), byte(c.state)}, uint64(c.removed))
}

func (c *clearing) decode(value []byte) error {
	r := fields.Read(value, noteFormat)
	if r.Byte() != byte(quipu.KindDelete) {
		return &quipu.Error{Code: quipu.CodeIDReused}
	}
	c.state, c.removed = clearState(r.Byte()), int64(r.Uvarint())
	r.Require(c.state <= clearedAll && c.removed >= 0)
	return r.Err()
}

// page removes the first items of a bucket. guard.ErrMoved says that the bucket must be read
// again.
func (d *deletion) page(ctx context.Context, c *clearing) error {
	var items []string
	if c.count > 0 {
		var err error
		if items, err = guard.Names(ctx, d.sets.table, c.key, itemCell(""), "j"); err != nil {
			return err
		}
	}
	if n := int64(len(items)); n > c.count || n < c.count && n < guard.Page {
		return d.explain(ctx, c)
	}
	next := *c
	next.removed += int64(len(items))
	switch {
	case len(items) == guard.Page:
	case c.frozen:
		next.state = clearedFrozen
	case c.path == "":
		next.state = clearedAll
	default:
		next.state = cleared
	}
	if len(items) == 0 && d.id.IsZero() {
		*c = next // there is nothing to write
		return nil
	}
	if err := d.change(ctx, c, &next, items); err != nil {
		return err
	}
	d.removed.Add(int64(len(items)))
	return nil
}

// explain tells why a bucket has not as many items as its head said: the items were read
// later, so that others may have been quicker.
func (d *deletion) explain(ctx context.Context, c *clearing) error {
	if err := d.sets.unmoved(ctx, c.bucket); err != nil {
		return err
	}
	return fmt.Errorf("a bucket tells of %d items that are not there: %w", c.count, fields.ErrFormat)
}

// unmoved returns guard.ErrMoved if a bucket has changed since it was read.
func (s *Sets) unmoved(ctx context.Context, b *bucket) error {
	contents, err := s.table.Read(ctx, []table.Read{guard.HeadRead(b.key)})
	if err != nil {
		return err
	}
	if head, err := guard.Find(contents[0].Guarded); err != nil || !head.Is(b.head) {
		return cmp.Or(err, guard.ErrMoved)
	}
	return nil
}

// finish notes in the root that all buckets are cleared.
func (d *deletion) finish(ctx context.Context, root *clearing) error {
	for attempt := 0; ; attempt++ {
		next := *root
		next.state = clearedAll
		err := d.change(ctx, root, &next, nil)
		if !errors.Is(err, guard.ErrMoved) {
			return err
		}
		if table.Pause(ctx, attempt+1) != nil {
			return err
		}
		total := root.removed
		if err := d.read(ctx, []*clearing{root}); err != nil || root.state == clearedAll {
			return err
		}
		root.removed = total
	}
}

// change takes items from a bucket and notes there how far the deletion is then.
func (d *deletion) change(ctx context.Context, c, next *clearing, items []string) error {
	after, change := *c.bucket, table.Change{Key: c.key}
	after.count, after.changed = c.count-int64(len(items)), c.now
	if !d.id.IsZero() {
		if !c.noted {
			if err := d.sets.forget(ctx, &after, &change, c.now); err != nil {
				return err
			}
			if after.ids >= d.sets.cfg.MaxIDs {
				return &quipu.Error{Code: quipu.CodeIDsFull}
			}
			after.ids++
		}
		change.Set = []table.Cell{{Name: guard.IDCell(d.id), Value: next.encode()}}
	}
	change.Delete = slices.Concat(change.Delete, items)
	head, err := d.sets.writer.Change(ctx, c.head, after.encode(), change)
	if err != nil {
		return err
	}
	after.head = head
	next.bucket, next.noted = &after, !d.id.IsZero()
	*c = *next
	return nil
}
