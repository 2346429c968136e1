package items

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/store/tablestore/fields"
	"github.com/quipudb/quipu/internal/store/tablestore/guard"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// task is what a call wants of one item.
type task struct {
	item    string
	hash    string // in hexadecimal digits: its beginnings are the paths of its buckets
	ops     []*Op
	answers []*Answer
	done    bool

	bucket  *bucket                    // where the item is, or where it would go
	present bool                       // it is there
	twice   *bucket                    // where it is too, above, nil if it is not
	known   map[quipu.RequestID][]byte // the ids of ops that were used before
	horizon int64                      // ids up to that time may have been forgotten

	wanted bool    // whether it is to be there
	notes  []noted // the ids that are to be noted
}

// noted is a request id and what is kept of its operation.
type noted struct {
	id   quipu.RequestID
	what []byte
}

func newTask(item string) *task {
	sum := sha256.Sum256([]byte(item))
	return &task{item: item, hash: hex.EncodeToString(sum[:])}
}

// way calls f for each bucket in which the item can be, from the root down to the one
// that may take it.
func (t *task) way(frozen tree, f func(path string)) {
	for depth := range len(t.hash) {
		path := t.hash[:depth]
		f(path)
		if !frozen[path] {
			return
		}
	}
}

// Guarded cells of a bucket, beside its head and its request ids.
func itemCell(item string) string { return "i" + item }

// itemThere is the value of an item's cell.
var itemThere = []byte{1}

// look reads the buckets in which the items can be, and finds each item's. If a bucket
// turns out to be frozen it looks again: an item could have come into it between the
// reading of its cell and that of the head.
func (c *call) look(ctx context.Context, tasks []*task) error {
	for {
		var (
			reads   []table.Read
			heads   []*bucket // of the reads, nil if the read is of an item
			items   []*task   // of the reads, nil if it is of a head
			places  []*bucket // of the reads
			buckets = make(map[string]*bucket)
		)
		for _, t := range tasks {
			t.present, t.twice = false, nil
			t.way(c.tree, func(path string) {
				b := buckets[path]
				if b == nil {
					b = &bucket{path: path, key: bucketKey(c.name, path)}
					buckets[path] = b
					reads, heads, items, places = append(reads, guard.HeadRead(b.key)), append(heads, b), append(items, nil), append(places, b)
				}
				cell := itemCell(t.item)
				reads = append(reads, table.Read{Key: b.key, From: cell, To: cell + "\x00", Guarded: true})
				heads, items, places = append(heads, nil), append(items, t), append(places, b)
				t.bucket = b
			})
		}
		contents, err := c.sets.table.Read(ctx, reads)
		if err != nil {
			return err
		}
		grown := false // or less than it was
		for i, content := range contents {
			if b := heads[i]; b != nil {
				if err := b.read(content); err != nil {
					return err
				}
				if b.frozen != c.tree[b.path] {
					c.tree.note(b)
					if grown = true; !b.frozen {
						break // what lies below it says nothing
					}
				}
			} else if len(content.Guarded) > 0 {
				t := items[i]
				if t.present {
					t.twice = t.bucket
				}
				t.bucket, t.present = places[i], true
			}
		}
		if grown {
			continue
		}
		for _, t := range tasks {
			t.way(c.tree, func(path string) { t.horizon = max(t.horizon, buckets[path].forgotten) })
		}
		c.root = buckets[""]
		return nil
	}
}

// lookUpIDs finds out which request ids were used before. It does so after look: no id
// of an item is noted any more in a frozen bucket in which the item was not seen, and none
// in its own bucket unless the head that was seen changes.
func (c *call) lookUpIDs(ctx context.Context, tasks []*task) error {
	var (
		reads []table.Read
		of    []*task
		ids   []quipu.RequestID
	)
	for _, t := range tasks {
		t.known = make(map[quipu.RequestID][]byte)
		for _, op := range t.ops {
			if op.ID.IsZero() {
				continue
			}
			cell := guard.IDCell(op.ID)
			t.way(c.tree, func(path string) {
				reads = append(reads, table.Read{Key: bucketKey(c.name, path), From: cell, To: cell + "\x00", Guarded: true})
				of, ids = append(of, t), append(ids, op.ID)
			})
		}
	}
	if len(reads) == 0 {
		return nil
	}
	contents, err := c.sets.table.Read(ctx, reads)
	if err != nil {
		return err
	}
	for i, content := range contents {
		if len(content.Guarded) > 0 {
			of[i].known[ids[i]] = content.Guarded[0].Value
		}
	}
	return nil
}

// what is kept of an operation under its request id: enough to tell it from another.
//
//	u8 format  u8 kind  first 8 digits of the item's hash
func (t *task) what(kind quipu.Kind) []byte {
	return append([]byte{noteFormat, byte(kind)}, t.hash[:8]...)
}

const noteFormat = 1

// NotedIDs are the cells in which sets keep their request ids. Of the answers only that the
// set was changed is kept.
var NotedIDs = guard.Noted{Family: family, From: "t", To: "u", Decode: func(partition string, c table.Cell) ([]store.UsedID, error) {
	set, path, _ := cutPath(partition)
	id, ok := guard.ParseIDCell(c.Name)
	if !ok || len(c.Value) < 2 || c.Value[0] != noteFormat {
		return nil, fmt.Errorf("a request id of set %q: %w", set.Name(), fields.ErrFormat)
	}
	used := store.UsedID{Tenant: set.Tenant(), Name: set.Name(), ID: id}
	kind := quipu.Kind(c.Value[1])
	if kind != quipu.KindDelete {
		used.Receipt = store.Receipt{Fingerprint: store.ItemFingerprint(kind, string(c.Value[2:])), Result: quipu.Result{Existed: true, Changed: true, Kind: quipu.KindItems}}
		return []store.UsedID{used}, nil
	}
	d := clearing{}
	if err := d.decode(c.Value); err != nil || path != "" || d.state != clearedAll {
		return nil, err // the root alone tells when a deletion was done
	}
	used.Receipt = store.Receipt{Fingerprint: store.ItemFingerprint(kind, ""), Result: quipu.Result{Existed: d.removed > 0, Old: d.removed}}
	return []store.UsedID{used}, nil
}}

func (t *task) keyed() bool {
	return slices.ContainsFunc(t.ops, func(op *Op) bool { return !op.ID.IsZero() })
}

// again returns a task that takes the item out of the upper one of two buckets that have it: the database
// has forgotten that this was done before it came into the lower one.
func (t *task) again() *task {
	return &task{item: t.item, hash: t.hash, bucket: t.twice, present: true, ops: []*Op{{Kind: quipu.KindRemoveItem}}, answers: []*Answer{{}}}
}

// decide runs the operations on the item as it was found, and fills their answers; b is
// its bucket.
func (t *task) decide(b *bucket, now int64, cfg *Config) {
	t.wanted, t.notes = t.present, nil
	for i, op := range t.ops {
		a := t.answers[i]
		*a = Answer{}
		if !op.ID.IsZero() {
			if *a = t.judge(op, b, now, cfg); a.Replayed || a.Code != quipu.CodeOK {
				continue
			}
		}
		there := t.wanted
		switch op.Kind {
		case quipu.KindAddItem:
			a.Changed, t.wanted = !there, true
		case quipu.KindRemoveItem:
			a.Changed, t.wanted = there, false
		default:
			a.Changed = there
		}
		if a.Changed && !op.ID.IsZero() {
			if b.ids+len(t.notes) >= cfg.MaxIDs {
				*a, t.wanted = Answer{Code: quipu.CodeIDsFull}, there
				continue
			}
			t.notes = append(t.notes, noted{op.ID, t.what(op.Kind)})
		}
	}
}

// judge looks an operation's request id up: the answer is empty if it is a new one.
func (t *task) judge(op *Op, b *bucket, now int64, cfg *Config) Answer {
	before, known := t.known[op.ID]
	for _, n := range t.notes {
		if n.id == op.ID {
			before, known = n.what, true
		}
	}
	switch {
	case op.ID.Time() <= max(now-cfg.Settings.RetentionMs, t.horizon, b.forgotten):
		return Answer{Code: quipu.CodeIDExpired}
	case known && bytes.Equal(before, t.what(op.Kind)):
		return Answer{Changed: true, Replayed: true} // only what changed the set is noted
	case known:
		return Answer{Code: quipu.CodeIDReused}
	case op.ID.Time() > now+cfg.Settings.MaxClockSkewMs:
		return Answer{Code: quipu.CodeIDAhead}
	default:
		return Answer{}
	}
}

// add puts into the change of the bucket what the task needs, and returns how many cells
// that are: none if the item stays as it was and no request id is to be noted.
func (t *task) add(b *bucket, c *table.Change) (cells int) {
	cell := itemCell(t.item)
	switch {
	case t.wanted && !t.present:
		c.If = append(c.If, table.Cell{Name: cell})
		c.Set = append(c.Set, table.Cell{Name: cell, Value: itemThere})
		b.count++
		cells++
	case t.present && !t.wanted:
		c.If = append(c.If, table.Cell{Name: cell, Value: itemThere})
		c.Delete = append(c.Delete, cell)
		b.count--
		cells++
	}
	for _, n := range t.notes {
		c.Set = append(c.Set, table.Cell{Name: guard.IDCell(n.id), Value: n.what})
	}
	b.ids += len(t.notes)
	return cells + len(t.notes)
}

// lose ends the task after a change of which nobody knows whether it was applied.
func (t *task) lose() {
	t.done = true
	if t.wanted == t.present && len(t.notes) == 0 {
		return // it had no part in it
	}
	for _, a := range t.answers {
		if a.Code == quipu.CodeOK && !a.Replayed {
			*a = Answer{Code: quipu.CodeUnknown}
		}
	}
}
