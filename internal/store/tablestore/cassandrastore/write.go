package cassandrastore

import (
	"context"
	"errors"
	"fmt"

	gocql "github.com/apache/cassandra-gocql-driver/v2"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// Many small writes go in unlogged batches: a request costs the server far more than a
// cell. 1,000 counters took a quarter of the time in batches of ten, and no less in
// larger ones. Within these sizes Cassandra's defaults neither warn nor refuse
// (unlogged_batch_across_partitions_warn_threshold, batch_size_warn_threshold); those of
// one partition are not looked at, but a mutation must fit in half a segment of the
// commit log.
const (
	batchPartitions = 10
	batchBytes      = 4 << 10
	partitionBytes  = 1 << 20
)

// batch is a part of a call's cells that is sent as one request.
type batch struct {
	cells      []plainCell
	partitions int
	bytes      int
}

// plainCell is a cell of a call's writes: their number, and that of the cell in it.
type plainCell struct{ write, cell int }

// batches deals the cells out. Those of one write may come to lie in several.
func batches(writes []table.Write) []batch {
	var all []batch
	for w := range writes {
		cells := writes[w].Cells
		if writes[w].Between && len(cells) > 1 {
			cells = cells[:1] // stands for all: a reader meets one deletion, and not one for each
		}
		for c := range cells {
			cell := &cells[c]
			bytes := len(cell.Name) + len(cell.Value) + len(writes[w].Key.ID)
			fits := false
			if n := len(all); n > 0 {
				last := &all[n-1]
				if c > 0 && last.partitions == 1 {
					fits = last.bytes+bytes <= partitionBytes
				} else {
					fits = last.bytes+bytes <= batchBytes && (c > 0 || last.partitions < batchPartitions)
				}
			}
			if !fits {
				all = append(all, batch{})
			}
			last := &all[len(all)-1]
			if c == 0 || !fits {
				last.partitions++
			}
			last.cells = append(last.cells, plainCell{w, c})
			last.bytes += bytes
		}
	}
	return all
}

// Write implements table.Table.
func (t *Table) Write(ctx context.Context, writes []table.Write) []error {
	if err := ctx.Err(); err != nil {
		return allFail(len(writes), err)
	}
	all := batches(writes)
	ends := make([]error, len(all))
	each(len(all), func(i int) { ends[i] = t.send(ctx, writes, all[i]) })
	return outcomes(len(writes), all, ends)
}

// outcomes tells what became of each write from what became of the requests. One whose cells
// went by several requests is unknown unless all of them were refused, or none.
func outcomes(writes int, all []batch, ends []error) []error {
	var errs []error
	for i, err := range ends {
		if err == nil {
			continue
		}
		if errs == nil {
			errs = make([]error, writes)
		}
		for _, c := range all[i].cells {
			if errs[c.write] == nil || errors.Is(err, table.ErrUnknown) {
				errs[c.write] = err
			}
		}
	}
	if errs == nil {
		return nil
	}
	for i, err := range ends {
		if err != nil {
			continue
		}
		for _, c := range all[i].cells {
			if refused := errs[c.write]; refused != nil && !errors.Is(refused, table.ErrUnknown) {
				errs[c.write] = fmt.Errorf("%w: a part of it was written: %w", table.ErrUnknown, refused)
			}
		}
	}
	return errs
}

func allFail(n int, err error) []error {
	errs := make([]error, n)
	for i := range errs {
		errs[i] = err
	}
	return errs
}

func (t *Table) send(ctx context.Context, writes []table.Write, b batch) error {
	statement := func(c plainCell) (string, []any) {
		w := &writes[c.write]
		cell, cql := &w.Cells[c.cell], t.cql.plainOf(w.Key.Family)
		if w.Between && len(w.Cells) > 1 {
			last := &w.Cells[len(w.Cells)-1]
			return cql.deleteBetween, []any{w.Stamp, partition(w.Key), []byte(cell.Name), []byte(last.Name)}
		}
		if w.Delete {
			return cql.delete, []any{w.Stamp, partition(w.Key), []byte(cell.Name)}
		}
		return cql.set, []any{w.Stamp, present(cell.Value), partition(w.Key), []byte(cell.Name)}
	}
	var err error
	if len(b.cells) == 1 {
		text, args := statement(b.cells[0])
		err = t.session.Query(text, args...).ExecContext(ctx)
	} else {
		q := t.session.Batch(gocql.UnloggedBatch)
		for _, c := range b.cells {
			text, args := statement(c)
			q.Query(text, args...)
		}
		err = q.ExecContext(ctx)
	}
	if err == nil {
		return nil
	}
	kind := onePartition
	if b.partitions > 1 {
		kind = manyPartitions
	}
	return fmt.Errorf("write %d cells to Cassandra: %w", len(b.cells), outcome(err, kind))
}

// present is a value as a column that is there: nil would be none.
func present(value []byte) []byte {
	if value == nil {
		return []byte{}
	}
	return value
}
