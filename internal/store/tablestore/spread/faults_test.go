package spread

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

// shaken lets each call take a random time, so that others come between.
func shaken(memtable.Call) memtable.Fault {
	time.Sleep(rand.N(2 * time.Millisecond))
	return memtable.None
}

// countedTable counts calls.
type countedTable struct {
	table.Table
	writes, reads, others int
	partitions            int // read
}

func (t *countedTable) Write(ctx context.Context, writes []table.Write) []error {
	t.writes++
	return t.Table.Write(ctx, writes)
}

func (t *countedTable) Read(ctx context.Context, reads []table.Read) ([]table.Content, error) {
	t.reads++
	t.partitions += len(reads)
	return t.Table.Read(ctx, reads)
}

func (t *countedTable) Change(ctx context.Context, c table.Change) (bool, error) {
	t.others++
	return t.Table.Change(ctx, c)
}
