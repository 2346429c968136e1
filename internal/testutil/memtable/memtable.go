// Package memtable is a table.Table in memory, for tests: the plain reference of
// what the contract allows, and no friendlier. Told to, it loses calls or their
// answers, lets writes and changes take effect long after the caller was told that
// nobody knows, and has readers see a partition in the middle of its changes.
//
// [New] makes a database; [Table.Share] gives each node its own way to it, with
// faults of its own.
package memtable

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// Table is one node's way to a database in memory.
type Table struct {
	data *data

	mu     sync.Mutex
	closed bool
	faults faults
	late   []func() // calls that take effect later, under data.mu
	unsure []*unsure
}

var _ table.Table = (*Table)(nil)

// data is what the database holds.
type data struct {
	together   atomic.Bool
	mu         sync.Mutex
	partitions map[table.Key]*partition
	dead       map[table.Key][]dead
	now        func() time.Time
	deaths     atomic.Int64 // in which it has lost something
	started    atomic.Int64 // when it was back from the last of them
}

// dead is what lay between two names, and stays away.
type dead struct {
	from, to string
	stamp    int64
}

type partition struct {
	plain   map[string]plainCell
	guarded map[string][]byte
}

type plainCell struct {
	value []byte
	stamp int64
}

// New returns an empty database.
func New() *Table {
	return &Table{data: &data{partitions: make(map[table.Key]*partition), dead: make(map[table.Key][]dead), now: time.Now}}
}

// Share returns another way to the same database, without faults.
func (t *Table) Share() *Table { return &Table{data: t.data} }

// SetNow makes now the database's time.
func (t *Table) SetNow(now func() time.Time) {
	t.data.mu.Lock()
	defer t.data.mu.Unlock()
	t.data.now = now
}

// KeepTogether has the database read both kinds of cells by one request, whichever are wanted.
func (t *Table) KeepTogether() { t.data.together.Store(true) }

// Apart implements table.Table.
func (t *Table) Apart() bool { return !t.data.together.Load() }

// LastStart implements table.Table: the database has started when it had forgotten something.
func (t *Table) LastStart(ctx context.Context) (uint64, error) {
	if err := t.begin(ctx, nil); err != nil {
		return 0, err
	}
	if fault := t.fault(Call{Method: LastStart}); fault != None {
		return 0, errRefused
	}
	return uint64(t.data.started.Load()), nil
}

// Write implements table.Table.
func (t *Table) Write(ctx context.Context, writes []table.Write) []error {
	errs := make([]error, len(writes))
	failed := false
	for i := range writes {
		errs[i] = t.write(ctx, &writes[i])
		failed = failed || errs[i] != nil
	}
	if !failed {
		return nil
	}
	return errs
}

func (t *Table) write(ctx context.Context, w *table.Write) error {
	if err := t.begin(ctx, checkWrite(w)); err != nil {
		return err
	}
	own := *w // the caller may use its slices again
	own.Cells = copyCells(w.Cells)
	call := Call{Method: Write, Write: &own}
	return t.run(call, t.fault(call), func() { t.data.write(&own) })
}

func (d *data) write(w *table.Write) {
	p := d.partition(w.Key)
	if n := len(w.Cells); w.Between && n > 0 {
		for name, old := range p.plain {
			if w.Cells[0].Name <= name && name <= w.Cells[n-1].Name && old.stamp <= w.Stamp {
				delete(p.plain, name)
			}
		}
		if w.Between { // as Cassandra: what lay between stays away
			d.dead[w.Key] = append(d.dead[w.Key], dead{w.Cells[0].Name, w.Cells[n-1].Name, w.Stamp})
		}
	}
	for _, c := range w.Cells {
		old, there := p.plain[c.Name]
		buried := slices.ContainsFunc(d.dead[w.Key], func(a dead) bool { return a.from <= c.Name && c.Name <= a.to && w.Stamp <= a.stamp })
		switch {
		case buried:
		case there && old.stamp > w.Stamp:
		case w.Delete:
			delete(p.plain, c.Name) // nothing stays that could stop an older write
		default:
			p.plain[c.Name] = plainCell{c.Value, w.Stamp}
		}
	}
	d.tidy(w.Key)
}

// Read implements table.Table.
func (t *Table) Read(ctx context.Context, reads []table.Read) ([]table.Content, error) {
	if err := t.begin(ctx, nil); err != nil {
		return nil, err
	}
	contents := make([]table.Content, len(reads))
	var errs table.ReadErrors
	fail := func(i int) {
		if errs == nil {
			errs = make(table.ReadErrors, len(reads))
		}
		errs[i] = errRefused
	}
	for i, r := range reads {
		call := Call{Method: Read, Read: &r}
		if fault := t.fault(call); fault != None {
			fail(i)
			continue
		}
		tear := t.tear(r)
		halves := [2]func(){
			func() { contents[i].Guarded = t.data.guarded(r) },
			func() { contents[i].Plain = t.data.plain(r) },
		}
		if r.Plain && t.Apart() {
			halves[0] = func() {}
		}
		if r.Guarded && t.Apart() {
			halves[1] = func() {}
		}
		if tear.PlainFirst {
			halves[0], halves[1] = halves[1], halves[0]
		}
		t.data.mu.Lock()
		deaths := t.data.deaths.Load()
		halves[0]()
		if tear.Between != nil {
			t.data.mu.Unlock()
			tear.Between()
			t.data.mu.Lock()
		}
		halves[1]()
		t.data.mu.Unlock()
		if t.answer(call); t.data.deaths.Load() > deaths {
			fail(i)
		}
	}
	if errs != nil {
		return contents, errs
	}
	return contents, nil
}

func (d *data) guarded(r table.Read) []table.Cell {
	p := d.partitions[r.Key]
	if p == nil {
		return nil
	}
	var cells []table.Cell
	for _, name := range within(maps.Keys(p.guarded), r) {
		cells = append(cells, table.Cell{Name: name, Value: present(p.guarded[name])})
	}
	return cells
}

func (d *data) plain(r table.Read) []table.Cell {
	p := d.partitions[r.Key]
	if p == nil {
		return nil
	}
	var cells []table.Cell
	for _, name := range within(maps.Keys(p.plain), r) {
		cells = append(cells, table.Cell{Name: name, Value: present(p.plain[name].value), Stamp: p.plain[name].stamp})
	}
	return cells
}

// present copies a value so that it is not nil, which would mean an absent cell.
func present(value []byte) []byte { return append([]byte{}, value...) }

// within returns the names that r asks for, in order.
func within(names iter.Seq[string], r table.Read) []string {
	var asked []string
	for name := range names {
		if name >= r.From && (r.To == "" || name < r.To) {
			asked = append(asked, name)
		}
	}
	slices.Sort(asked)
	if r.Limit > 0 && len(asked) > r.Limit {
		asked = asked[:r.Limit]
	}
	return asked
}

// unsure is a change whose caller was told ErrUnknown and which has not taken
// effect.
type unsure struct {
	change  table.Change
	applied bool
}

// Change implements table.Table.
func (t *Table) Change(ctx context.Context, c table.Change) (bool, error) {
	if err := t.begin(ctx, checkChange(&c)); err != nil {
		return false, err
	}
	own := unsure{change: table.Change{Key: c.Key, If: copyCells(c.If), Set: copyCells(c.Set), Delete: slices.Clone(c.Delete)}}
	call := Call{Method: Change, Change: &own.change}
	fault := t.fault(call)
	if fault == Late {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.unsure = append(t.unsure, &own)
		t.late = append(t.late, func() { t.settleOne(&own) })
		return false, fmt.Errorf("%w: told to be late", table.ErrUnknown)
	}
	err := t.run(call, fault, func() { own.applied = t.data.change(&own.change) })
	return own.applied && err == nil, err
}

func (d *data) change(c *table.Change) bool {
	p := d.partition(c.Key)
	defer d.tidy(c.Key)
	for _, want := range c.If {
		got, there := p.guarded[want.Name]
		if there != (want.Value != nil) || !bytes.Equal(got, want.Value) {
			return false
		}
	}
	for _, cell := range c.Set {
		p.guarded[cell.Name] = cell.Value
	}
	for _, name := range c.Delete {
		delete(p.guarded, name)
	}
	return true
}

// settleOne has a late change take effect, unless it has or never will. It runs
// under data.mu.
func (t *Table) settleOne(u *unsure) {
	if i := slices.Index(t.unsure, u); i >= 0 {
		t.unsure = slices.Delete(t.unsure, i, i+1)
		t.data.change(&u.change)
	}
}

// Settle implements table.Table. It settles the changes of this Table only, as
// drivers do.
func (t *Table) Settle(ctx context.Context, r table.Read) ([]table.Cell, error) {
	if err := t.begin(ctx, nil); err != nil {
		return nil, err
	}
	call := Call{Method: Settle, Read: &r}
	if fault := t.fault(call); fault != None {
		return nil, errRefused
	}
	t.mu.Lock()
	t.data.mu.Lock()
	for _, u := range slices.Clone(t.unsure) {
		if u.change.Key == r.Key {
			t.settleOne(u)
		}
	}
	cells, deaths := t.data.guarded(r), t.data.deaths.Load()
	t.data.mu.Unlock()
	t.mu.Unlock()
	if t.answer(call); t.data.deaths.Load() > deaths {
		return nil, errRefused
	}
	return cells, nil
}

// Scan implements table.Table.
func (t *Table) Scan(ctx context.Context, family byte, cursor string, limit int) (ids []string, next string, err error) {
	if limit < 1 {
		return nil, "", fmt.Errorf("scan with limit %d", limit)
	}
	if err := t.begin(ctx, nil); err != nil {
		return nil, "", err
	}
	call := Call{Method: Scan}
	if fault := t.fault(call); fault != None {
		return nil, "", errRefused
	}
	t.data.mu.Lock()
	for key := range t.data.partitions {
		if key.Family == family && (cursor == "" || key.ID > cursor[1:]) {
			ids = append(ids, key.ID)
		}
	}
	t.data.mu.Unlock()
	slices.Sort(ids)
	if len(ids) > limit {
		ids = ids[:limit]
		next = "=" + ids[limit-1]
	}
	t.answer(call)
	return ids, next, nil
}

// Now implements table.Table.
func (t *Table) Now(ctx context.Context) (time.Time, error) {
	if err := t.begin(ctx, nil); err != nil {
		return time.Time{}, err
	}
	if fault := t.fault(Call{Method: Now}); fault != None {
		return time.Time{}, errRefused
	}
	t.data.mu.Lock()
	defer t.data.mu.Unlock()
	return t.data.now(), nil
}

// Close implements table.Table. The database and other ways to it stay.
func (t *Table) Close() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.closed = true
	return nil
}

// begin returns why a call can't be taken, if so.
func (t *Table) begin(ctx context.Context, invalid error) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case invalid != nil:
		return invalid
	case t.closed:
		return errors.New("the table is closed")
	default:
		return ctx.Err()
	}
}

func (d *data) partition(k table.Key) *partition {
	p := d.partitions[k]
	if p == nil {
		p = &partition{plain: make(map[string]plainCell), guarded: make(map[string][]byte)}
		d.partitions[k] = p
	}
	return p
}

// tidy forgets a partition without cells.
func (d *data) tidy(k table.Key) {
	if p := d.partitions[k]; len(p.plain)+len(p.guarded) == 0 {
		delete(d.partitions, k)
	}
}

// copyCells copies cells with their values; an absent value stays nil.
func copyCells(cells []table.Cell) []table.Cell {
	own := make([]table.Cell, len(cells))
	for i, c := range cells {
		own[i] = table.Cell{Name: strings.Clone(c.Name), Value: bytes.Clone(c.Value)}
	}
	return own
}

// maxStamp is the last stamp that every driver can write.
const maxStamp = 9_000_000_000_000_000

func checkWrite(w *table.Write) error {
	if w.Stamp < 0 || w.Stamp > maxStamp {
		return fmt.Errorf("stamp %d is not a time in microseconds", w.Stamp)
	}
	if len(w.Cells) == 0 {
		return errors.New("a write without cells")
	}
	return check(w.Key, len(w.Cells), w.Cells)
}

func checkChange(c *table.Change) error {
	changed := make(map[string]bool)
	for _, cell := range c.Set {
		changed[cell.Name] = true
	}
	for _, name := range c.Delete {
		changed[name] = true
	}
	n := len(c.Set) + len(c.Delete)
	if len(changed) != n {
		return errors.New("a change names a cell twice")
	}
	if n == 0 {
		return errors.New("a change without changes")
	}
	return errors.Join(check(c.Key, n, c.Set), check(c.Key, len(c.If), c.If))
}

// check holds the limits of package table, which are the callers' to keep.
func check(k table.Key, n int, cells []table.Cell) error {
	if 1+len(k.ID) > table.MaxKey {
		return fmt.Errorf("a key of %d bytes", 1+len(k.ID))
	}
	if n > table.MaxWrite {
		return fmt.Errorf("%d cells in one call", n)
	}
	for _, c := range cells {
		if n := len(c.Name) + len(c.Value); n > table.MaxCell {
			return fmt.Errorf("cell %.40q has %d bytes", c.Name, n)
		}
	}
	return nil
}
