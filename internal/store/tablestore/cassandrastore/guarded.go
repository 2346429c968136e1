package cassandrastore

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	gocql "github.com/apache/cassandra-gocql-driver/v2"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// Guarded cells. Cassandra orders the changes of one partition (Paxos), and each
// replica applies a change as a whole. What is left to us:
//
//  1. What was read stays. A change reaches the replicas one by one, and the next reader
//     may ask others. So each change writes its id beside the cells; who reads an id that
//     is not known to be settled makes the change settle, on a majority and as a whole,
//     before the cells are returned, and writes down that it is.
//  2. Deletions are seen. A deleted cell's row stays for a time without a value, since a
//     row that is not there could show no id.
//  3. An unknown change can be made impossible. A coordinator may hold a change for any
//     time and try it then. So each change expects the partition's fence as it was, and
//     Settle moves the fence.
//
// The ids, fences and rows without value go after remembered. A server that was away for
// longer must be built anew: the same rule by which Cassandra forgets deletions.
const remembered = 10 * 24 * time.Hour

// changeBytes bounds a change: a mutation must fit in half a segment of the commit log.
const changeBytes = 8 << 20

var (
	errTooLarge = fmt.Errorf("a change of more than %d MiB", changeBytes>>20)
	errNoAnswer = errors.New("no word from Cassandra whether the change was applied")
)

// Change implements table.Table.
func (t *Table) Change(ctx context.Context, c table.Change) (bool, error) {
	key := partition(c.Key)
	for {
		if err := ctx.Err(); err != nil {
			return false, err
		}
		fence := t.fences.get(key)
		applied, err := t.try(ctx, key, c, fence)
		if err != nil {
			return false, fmt.Errorf("change guarded cells in Cassandra: %w", err)
		}
		if applied {
			return true, nil
		}
		// It was not applied, and never will be: because of a cell, or because somebody
		// has moved the fence since we heard of it?
		now, err := t.fence(ctx, key)
		if err != nil {
			return false, fmt.Errorf("change guarded cells in Cassandra: %w", err)
		}
		if now == fence {
			return false, nil
		}
		t.fences.put(key, now)
	}
}

func (t *Table) try(ctx context.Context, key []byte, c table.Change, fence int64) (applied bool, err error) {
	ttl := int(remembered / time.Second)
	id := newID()
	b := t.session.Batch(gocql.LoggedBatch)
	b.Query(t.cql.ifFence, ttl, id, key, number(fence))

	expected := make(map[string][]byte, len(c.If))
	size := 0
	for _, cell := range c.If {
		expected[cell.Name] = cell.Value
		size += len(cell.Name) + len(cell.Value)
	}
	for _, cell := range c.Set {
		name := []byte(cell.Name)
		if value, ok := expected[cell.Name]; ok {
			b.Query(t.cql.setCellIf, present(cell.Value), key, name, value)
			delete(expected, cell.Name)
		} else {
			b.Query(t.cql.setCell, present(cell.Value), key, name)
		}
		size += len(cell.Name) + len(cell.Value)
	}
	for _, cell := range c.Delete {
		name := []byte(cell)
		if value, ok := expected[cell]; ok {
			b.Query(t.cql.deleteCellIf, ttl, key, name, value)
			delete(expected, cell)
		} else {
			b.Query(t.cql.deleteCell, ttl, key, name)
		}
		size += len(cell)
	}
	for name, value := range expected {
		b.Query(t.cql.ifCell, ttl, id, key, []byte(name), value)
	}
	if size > changeBytes {
		return false, errTooLarge
	}
	if applied, err = execute(ctx, b); applied {
		t.settled.add(id) // a majority has it
	}
	return applied, err
}

// execute runs a conditional batch. An error is table.ErrUnknown unless it is sure.
func execute(ctx context.Context, b *gocql.Batch) (applied bool, err error) {
	rows := b.IterContext(ctx)
	row := make(map[string]any)
	rows.MapScan(row)
	if err := rows.Close(); err != nil {
		return false, outcome(err, conditional)
	}
	applied, ok := row["[applied]"].(bool)
	if !ok {
		return false, fmt.Errorf("%w: %w", table.ErrUnknown, errNoAnswer)
	}
	return applied, nil
}

// Settle implements table.Table. Its price is that of a change.
func (t *Table) Settle(ctx context.Context, r table.Read) ([]table.Cell, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	key := partition(r.Key)
	for {
		// Each attempt has a fence of its own: an unknown one may still come, and must not
		// bring back a fence under which changes were sent.
		fence := newID()
		b := t.session.Batch(gocql.LoggedBatch)
		b.Query(t.cql.moveFence, int(remembered/time.Second), fence, key, fence) // always true
		_, err := execute(ctx, b)
		if err == nil {
			t.fences.put(key, fence)
			break
		}
		if !errors.Is(err, table.ErrUnknown) || ctx.Err() != nil {
			return nil, fmt.Errorf("settle guarded cells in Cassandra: %w", err)
		}
	}
	var guarded []table.Cell
	err := t.readGuarded(ctx, groups([]table.Read{r})[0], func(_ int, cells []table.Cell) { guarded = cells })
	return guarded, err
}

func (t *Table) fence(ctx context.Context, key []byte) (int64, error) {
	var fence int64
	err := t.session.Query(t.cql.readFence, key).ScanContext(ctx, &fence)
	if errors.Is(err, gocql.ErrNotFound) {
		return 0, nil
	}
	return fence, err
}

// guardedPart is what a read found in one partition.
type guardedPart struct {
	key   []byte
	cells []table.Cell
	rows  int // cells and deleted ones

	change    int64 // the last change that shows
	changedAt int64 // its stamp, by Cassandra
	settled   int64 // a change that somebody has seen settle
}

// readGuarded reads a group's guarded cells and hands them to put, for each read that
// asked for them.
func (t *Table) readGuarded(ctx context.Context, g *group, put func(read int, cells []table.Cell)) error {
	wide := *g
	for {
		parts, err := t.guardedParts(ctx, &wide)
		if err != nil {
			return fmt.Errorf("read guarded cells from Cassandra: %w", err)
		}
		if g.limit > 0 && crowded(parts, wide.limit, g.limit) {
			wide.limit *= 4
			continue
		}
		if err := t.settle(ctx, parts); err != nil {
			return fmt.Errorf("settle what was read from Cassandra: %w", err)
		}
		for _, p := range parts {
			if g.limit > 0 && len(p.cells) > g.limit {
				p.cells = p.cells[:g.limit]
			}
			for _, read := range g.reads[string(p.key)] {
				put(read, p.cells)
			}
		}
		return nil
	}
}

// crowded tells whether deleted cells took the places of others.
func crowded(parts []guardedPart, asked, limit int) bool {
	for _, p := range parts {
		if p.rows == asked && len(p.cells) < limit {
			return true
		}
	}
	return false
}

func (t *Table) guardedParts(ctx context.Context, g *group) ([]guardedPart, error) {
	// In one page: the next one would be of another moment.
	rows := t.query("key, name, value, change, writetime(change), settled, fence", t.cql.guarded, g).PageSize(0).IterContext(ctx)
	var parts []guardedPart
	var row guardedPart
	var name, value column
	var fence int64
	for rows.Scan(&row.key, &name, &value, &row.change, &row.changedAt, &row.settled, &fence) {
		if len(parts) == 0 || string(parts[len(parts)-1].key) != string(row.key) {
			next := row
			next.key = append([]byte(nil), row.key...)
			parts = append(parts, next)
			if fence != 0 {
				t.fences.put(next.key, fence)
			}
		}
		p := &parts[len(parts)-1]
		if name.bytes == nil {
			continue // no cells at all: the partition stands for itself
		}
		p.rows++
		if value.bytes != nil {
			p.cells = append(p.cells, table.Cell{Name: string(name.bytes), Value: value.bytes})
		}
	}
	return parts, rows.Close()
}

// settle makes sure that all that shows in these partitions is on a majority.
func (t *Table) settle(ctx context.Context, parts []guardedPart) error {
	var open []guardedPart
	for _, p := range parts {
		if p.change != 0 && p.change != p.settled && !t.settled.has(p.change) {
			open = append(open, p)
		}
	}
	errs := make([]error, len(open))
	each(len(open), func(i int) {
		p := open[i]
		var change int64
		if errs[i] = readSerially(ctx, t.session.Query(t.cql.settleChange, p.key).Consistency(t.serial), &change); errs[i] != nil {
			return
		}
		t.settled.add(p.change)
		// For other nodes, and for us when we have forgotten it. If it is lost, the next
		// reader does as we did.
		t.session.Query(t.cql.markSettled, p.changedAt, int(remembered/time.Second), p.change, p.key).Consistency(t.one).ExecContext(ctx)
	})
	return errors.Join(errs...)
}

// readSerially scans what a query at the serial level finds. Such a read completes the
// conditional write that it meets. Where others do the same, or write, it may be told that
// the outcome is unknown: then it has read nothing, and is repeated. So it is once if there is
// no answer: another server may give one.
func readSerially(ctx context.Context, q *gocql.Query, to ...any) error {
	for try, silences := 1, 0; ; try++ {
		err := q.ScanContext(ctx, to...)
		var met *gocql.RequestErrCASWriteUnknown
		again := errors.As(err, &met)
		if errors.Is(err, gocql.ErrTimeoutNoResponse) {
			silences++
			again = silences == 1
		}
		if !again || table.Pause(ctx, try) != nil {
			return err
		}
	}
}

// changeSet remembers some changes that are known to have settled.
type changeSet [1 << 16]atomic.Int64

func (s *changeSet) add(id int64)      { s[uint64(id)%uint64(len(s))].Store(id) }
func (s *changeSet) has(id int64) bool { return s[uint64(id)%uint64(len(s))].Load() == id }

// fences remembers where fences stood, for partitions that have one. A wrong one costs a
// change that is not applied, and tells the right one.
type fences struct {
	mu    sync.Mutex
	known map[string]int64
}

const mostFences = 10_000

func (f *fences) get(key []byte) int64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.known[string(key)]
}

func (f *fences) put(key []byte, fence int64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.known == nil || len(f.known) >= mostFences {
		f.known = make(map[string]int64)
	}
	f.known[string(key)] = fence
}

// newID returns a number that nothing else has, and that is not 0.
func newID() int64 { return rand.Int64() + 1 }

// number is a column: 0 is none.
func number(n int64) any {
	if n == 0 {
		return nil
	}
	return n
}
