package redo

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
	"github.com/quipudb/quipu/internal/store/tablestore/tabletest"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

// node is one node's way to a database with logs.
func node(t *testing.T, db table.Table, owner string, ended func(string) bool) *Table {
	n := New(db, Config{Families: "1", Owner: func() string { return owner }, Ended: ended, CarryEvery: 100 * time.Millisecond})
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		if err := n.Stop(ctx); err != nil {
			t.Errorf("stop: %v", err)
		}
	})
	return n
}

func nobody(string) bool { return false }

// TestTable holds a table with logs to all that is asked of one without.
func TestTable(t *testing.T) {
	tabletest.Run(t, func(t *testing.T) table.Table { return node(t, memtable.New(), "a", nobody) })
}

// TestHeldBesideLogs: as many partitions as Config.Parts says are held beside those that logs hold.
func TestHeldBesideLogs(t *testing.T) {
	const parts = 1000
	db := memtable.New()
	way := db.Share()
	n := still(t, way, "a", nobody, parts)
	var all []table.Write
	for i := range 3 * parts {
		all = append(all, put(fmt.Sprint("logged ", i), "c", "1", 1)...)
	}
	mustWrite(t, n, all)
	for i := range parts / 2 {
		db.Write(t.Context(), put(fmt.Sprint("other ", i), "c", "1", 1))
	}
	reads := 0
	way.Fail(func(c memtable.Call) memtable.Fault {
		if c.Method == memtable.Read && c.Read.Key.Family == '1' {
			reads++
		}
		return memtable.None
	})
	for range 10 {
		for i := range parts / 2 {
			get(t, n, fmt.Sprint("other ", i))
		}
	}
	if reads > parts {
		t.Errorf("%d partitions were read %d times", parts/2, reads)
	}
}
