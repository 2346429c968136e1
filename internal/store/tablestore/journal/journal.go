// Package journal writes down what several names are to go through together, before it is
// carried out: a table changes one partition at a time, and whoever begins may not come to
// the end. Each leading name has a journal of its own with one entry, the last. It is open
// until its operations have all been posted, and the next one is written only then: so
// anybody can finish what another has left.
//
// That an operation is posted once, package registry's Posting sees to. Package tablestore
// calls this one.
package journal

import (
	"context"
	"encoding/binary"
	"fmt"
	"strings"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store/tablestore/fields"
	"github.com/quipudb/quipu/internal/store/tablestore/guard"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// family is that of the journals' partitions.
const family = 'J'

// Journals are those of a table. They are safe for concurrent use; who writes or closes an
// entry has locked its journal.
type Journals struct {
	table  table.Table
	writer *guard.Writer
	now    func() time.Time
	locks  *guard.Cache[registry.Name, struct{}]
}

// New returns the journals of a table. now is the node's clock; it only tells how old an
// open entry is, about.
func New(t table.Table, now func() time.Time) *Journals {
	return &Journals{table: t, writer: guard.NewWriter(t), now: now, locks: guard.NewCache[registry.Name, struct{}](0)}
}

// Lock keeps this node's other callers from a leader's journal until unlock is called. It
// fails only if ctx ends first.
func (j *Journals) Lock(ctx context.Context, leader registry.Name) (unlock func(), err error) {
	if _, err := j.locks.Lock(ctx, leader); err != nil {
		return nil, err
	}
	return func() { j.locks.Unlock(leader) }, nil
}

// Entry is the last entry of a journal. It does not change.
type Entry struct {
	Leader registry.Name
	Number uint64 // 0: there is none
	// Ops are its operations while it is open, the leader's first.
	Ops []quipu.Op

	head    *guard.Head
	written time.Time
	pages   int
}

// Open reports whether the entry is still to be posted.
func (e *Entry) Open() bool { return len(e.Ops) > 0 }

// Is reports whether nothing was written between two readings of a journal.
func (e *Entry) Is(other *Entry) bool { return e.head.Is(other.head) }

// Last reads the last entry of a leader's journal.
func (j *Journals) Last(ctx context.Context, leader registry.Name) (*Entry, error) {
	contents, err := j.table.Read(ctx, []table.Read{{Key: leader.Key(family), Guarded: true}})
	if err != nil {
		return nil, err
	}
	e, err := parse(leader, contents[0].Guarded)
	if err != nil {
		return nil, fmt.Errorf("the journal of %q: %w", leader.Name(), err)
	}
	return e, nil
}

// Moved reports whether anything was written to a journal since an entry was read.
func (j *Journals) Moved(ctx context.Context, e *Entry) (bool, error) {
	contents, err := j.table.Read(ctx, []table.Read{guard.HeadRead(e.Leader.Key(family))})
	if err != nil {
		return false, err
	}
	head, err := guard.Find(contents[0].Guarded)
	return err == nil && !e.head.Is(head), err
}

func parse(leader registry.Name, cells []table.Cell) (*Entry, error) {
	head, err := guard.Find(cells)
	e := &Entry{Leader: leader, head: head}
	if err != nil || !head.Exists() {
		return e, err
	}
	if err := e.decode(head.Body); err != nil || e.pages == 0 {
		return e, err
	}
	var text []byte
	pages := 0
	for _, c := range cells {
		if strings.HasPrefix(c.Name, pageCell) {
			text = append(text, c.Value...)
			pages++
		}
	}
	if pages != e.pages {
		return e, fmt.Errorf("%d pages of %d: %w", pages, e.pages, fields.ErrFormat)
	}
	e.Ops, err = decodeOps(leader.Tenant(), text)
	return e, err
}

// Write writes the entry behind the last one, which is not open. guard.ErrMoved says that
// another was written meanwhile.
func (j *Journals) Write(ctx context.Context, last *Entry, ops []quipu.Op) (*Entry, error) {
	text := encodeOps(ops)
	now := j.now()
	// Where the database has forgotten entries their numbers don't come again: names may know them still.
	number := max(last.Number+1, uint64(now.UnixMicro()))
	next := &Entry{Leader: last.Leader, Number: number, Ops: ops, written: now}
	change := table.Change{Key: last.Leader.Key(family)}
	for ; len(text) > 0; next.pages++ {
		n := min(len(text), pageBytes)
		change.Set = append(change.Set, table.Cell{Name: pageName(next.pages), Value: text[:n]})
		text = text[n:]
	}
	var err error
	next.head, err = j.writer.Change(ctx, last.head, next.encode(), change)
	return next, err
}

// Close notes that an entry was posted. guard.ErrMoved says that somebody else has.
func (j *Journals) Close(ctx context.Context, e *Entry) error {
	closed := &Entry{Number: e.Number, written: e.written}
	change := table.Change{Key: e.Leader.Key(family)}
	for i := range e.pages {
		change.Delete = append(change.Delete, pageName(i))
	}
	_, err := j.writer.Change(ctx, e.head, closed.encode(), change)
	return err
}

// Left returns leaders whose entries have been open for longer than that, from a page of
// all journals. The first cursor and the one behind the last page are empty.
func (j *Journals) Left(ctx context.Context, age time.Duration, cursor string) (leaders []registry.Name, next string, err error) {
	keys, heads, next, err := guard.Heads(ctx, j.table, family, cursor)
	for i, key := range keys {
		var e Entry
		leader, ok := registry.ParseName(key.ID)
		head, err := guard.Find(heads[i].Guarded)
		if ok && err == nil && head.Exists() && e.decode(head.Body) == nil && e.pages > 0 && j.now().Sub(e.written) > age {
			leaders = append(leaders, leader)
		} // one that can't be read is told to who wants to use it
	}
	return leaders, next, err
}

// A journal's partition has its head and, while the entry is open, the entry's text in cells
// of pageBytes, whose names end with their number.
const (
	pageCell  = "w"
	pageBytes = 60 << 10
)

func pageName(n int) string {
	return string(binary.BigEndian.AppendUint16([]byte(pageCell), uint16(n)))
}

// The head's body is encoded as
//
//	u8 format  uvarint number  uvarint n of pages, 0 if it is closed  varint written, in ms
const entryFormat = 1

func (e *Entry) encode() []byte {
	b := binary.AppendUvarint([]byte{entryFormat}, e.Number)
	b = binary.AppendUvarint(b, uint64(e.pages))
	return binary.AppendVarint(b, e.written.UnixMilli())
}

func (e *Entry) decode(body []byte) error {
	r := fields.Read(body, entryFormat)
	number, pages, written := r.Uvarint(), r.Uvarint(), r.Varint()
	r.Require(pages <= table.MaxWrite)
	if err := r.Err(); err != nil {
		return err
	}
	e.Number, e.pages, e.written = number, int(pages), time.UnixMilli(written)
	return nil
}

// The operations are of one tenant, and have no options but the first one's precondition.
// Their text is
//
//	u8 format  u8 kind of the precondition  uvarint its revision
//	each: u8 kind  varint value  text name  text item
const opsFormat = 1

func encodeOps(ops []quipu.Op) []byte {
	var first quipu.Precondition
	if o := ops[0].Options; o != nil {
		first = o.If
	}
	b := binary.AppendUvarint([]byte{opsFormat, byte(first.Kind)}, first.Revision)
	for i := range ops {
		op := &ops[i]
		b = binary.AppendVarint(append(b, byte(op.Kind)), op.Value)
		b = fields.AppendText(fields.AppendText(b, op.Name), op.Item)
	}
	return b
}

func decodeOps(tenant string, text []byte) ([]quipu.Op, error) {
	r := fields.Read(text, opsFormat)
	first := quipu.Precondition{Kind: quipu.PreconditionKind(r.Byte()), Revision: r.Uvarint()}
	var ops []quipu.Op
	for r.More() {
		op := quipu.Op{Kind: quipu.Kind(r.Byte()), Tenant: tenant, Value: r.Varint(), Name: r.Text(), Item: r.Text()}
		r.Require(op.Kind.Valid())
		ops = append(ops, op)
	}
	r.Require(len(ops) > 0 && first.Kind <= quipu.IfExists)
	if err := r.Err(); err != nil {
		return nil, err
	}
	if first.Kind != quipu.IfAlways {
		ops[0].Options = &quipu.Options{If: first}
	}
	return ops, nil
}
