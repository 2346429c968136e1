package items

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/quipudb/quipu/internal/store/tablestore/fields"
	"github.com/quipudb/quipu/internal/store/tablestore/guard"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// family is that of the buckets' partitions.
const family = 'X'

func bucketKey(n registry.Name, path string) table.Key {
	k := n.Key(family)
	k.ID += "\x00" + path
	return k
}

// cutPath is the reverse of bucketKey.
func cutPath(id string) (n registry.Name, path string, ok bool) {
	at := strings.LastIndexByte(id, 0)
	if at < 0 {
		return n, "", false
	}
	n, ok = registry.ParseName(id[:at])
	return n, id[at+1:], ok
}

// bucket is a bucket as it was found or left.
type bucket struct {
	path string
	key  table.Key
	head *guard.Head

	count     int64
	frozen    bool
	ids       int   // request ids that are noted here
	forgotten int64 // up to that time there are none
	changed   int64 // when it was last changed
}

// The head's body is encoded as
//
//	u8 format  u8 1 if frozen  uvarint count  uvarint n of ids
//	varint changed  varint changed − forgotten
const bucketFormat = 1

func (b *bucket) encode() []byte {
	frozen := byte(0)
	if b.frozen {
		frozen = 1
	}
	body := binary.AppendUvarint([]byte{bucketFormat, frozen}, uint64(b.count))
	body = binary.AppendUvarint(body, uint64(b.ids))
	body = binary.AppendVarint(body, b.changed)
	return binary.AppendVarint(body, b.changed-b.forgotten)
}

// read takes the bucket's head from what was read; without one it is empty.
func (b *bucket) read(content table.Content) (err error) {
	if b.head, err = guard.Find(content.Guarded); err != nil || !b.head.Exists() {
		return err
	}
	return b.decode(b.head.Body)
}

func (b *bucket) decode(body []byte) error {
	r := fields.Read(body, bucketFormat)
	frozen := r.Byte()
	count, ids := r.Uvarint(), r.Uvarint()
	changed := r.Varint()
	forgotten := changed - r.Varint()
	r.Require(frozen <= 1 && count <= math.MaxInt64 && ids <= math.MaxInt32)
	if err := r.Err(); err != nil {
		return fmt.Errorf("a bucket: %w", err)
	}
	b.frozen, b.count, b.ids, b.changed, b.forgotten = frozen == 1, int64(count), int(ids), changed, forgotten
	return nil
}

// maxCells is how many cells one change adds and removes beside request ids that are
// forgotten: a task more may come on top.
const maxCells = 400

// work carries out the tasks of a bucket, by as few changes as they fit in. Those that
// it leaves undone need another look.
func (s *Sets) work(ctx context.Context, b *bucket, tasks []*task, now int64) error {
	for len(tasks) > 0 {
		after := *b
		change := table.Change{Key: b.key}
		if slices.ContainsFunc(tasks, (*task).keyed) {
			if err := s.forget(ctx, &after, &change, now); err != nil {
				return err
			}
		}
		n, cells := 0, 0
		for ; n < len(tasks) && cells < maxCells; n++ {
			tasks[n].decide(&after, now, &s.cfg)
			cells += tasks[n].add(&after, &change)
		}
		full := false
		if cells > 0 {
			after.changed = now
			if !b.frozen && after.count >= int64(s.cfg.BucketItems) {
				if err := s.prune(ctx, b); err != nil {
					return err
				}
				after.frozen = true
			}
			var err error
			after.head, err = s.writer.Change(ctx, b.head, after.encode(), change)
			if errors.Is(err, table.ErrUnknown) {
				for _, t := range tasks[:n] {
					t.lose()
				}
			}
			if err != nil {
				return err
			}
			full = after.frozen && !b.frozen
			*b = after
		}
		for _, t := range tasks[:n] {
			t.done = true
		}
		if tasks = tasks[n:]; full {
			return nil
		}
	}
	return nil
}

// forget has the change take away a page of the request ids that are too old to be asked
// for, if there may be enough of them to be worth a look, or no room for others.
func (s *Sets) forget(ctx context.Context, b *bucket, c *table.Change, now int64) error {
	window := s.cfg.Settings.RetentionMs
	horizon := max(b.forgotten, now-window)
	if b.ids == 0 {
		b.forgotten = horizon
		return nil
	}
	if horizon-b.forgotten <= window/64 && b.ids+maxCells <= s.cfg.MaxIDs {
		return nil
	}
	cells, forgotten, err := guard.OldIDs(ctx, s.table, b.key, b.forgotten, horizon)
	if err != nil {
		return err
	}
	c.Delete = cells
	b.ids, b.forgotten = b.ids-len(cells), forgotten
	return nil
}
