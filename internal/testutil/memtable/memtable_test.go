package memtable

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
	"github.com/quipudb/quipu/internal/store/tablestore/tabletest"
)

func TestTable(t *testing.T) {
	tabletest.Run(t, func(t *testing.T) table.Table { return New() })
}

// TestTableWithUnknownOutcomes has the suite's counting go on under changes of which
// nobody knows the outcome.
func TestTableWithUnknownOutcomes(t *testing.T) {
	tabletest.Run(t, func(t *testing.T) table.Table {
		db := New()
		var calls atomic.Int32
		faults := []Fault{None, LoseAnswer, Lose, Late}
		db.Fail(func(c Call) Fault {
			if c.Method != Change || len(c.Change.Set) != 3 || !strings.HasPrefix(c.Change.Set[2].Name, "by-") {
				return None
			}
			return faults[int(calls.Add(1))%len(faults)]
		})
		return db
	})
}

func TestFaults(t *testing.T) {
	k := table.Key{Family: 'C', ID: "k"}
	a := []table.Cell{{Name: "a", Value: []byte("1")}}
	for _, c := range []struct {
		fault   Fault
		unknown bool
		now     bool // the effect is there when the call returns
		later   bool // and when late calls were delivered
	}{
		{None, false, true, true},
		{Refuse, false, false, false},
		{Lose, true, false, false},
		{LoseAnswer, true, true, true},
		{Late, true, false, true},
	} {
		db := New()
		db.Fail(func(Call) Fault { return c.fault })
		errs := db.Write(t.Context(), []table.Write{{Key: k, Cells: a, Stamp: 1}})
		applied, err := db.Change(t.Context(), table.Change{Key: k, If: []table.Cell{{Name: "a"}}, Set: a})
		if failed := c.fault != None; (errs != nil) != failed || (err != nil) != failed || applied == failed {
			t.Fatalf("fault %d: write %v, change %v, %v", c.fault, errs, applied, err)
		}
		if errors.Is(err, table.ErrUnknown) != c.unknown || errs != nil && errors.Is(errs[0], table.ErrUnknown) != c.unknown {
			t.Errorf("fault %d: write %v, change %v", c.fault, errs, err)
		}
		there := func() (plain, guarded bool) {
			contents, err := db.Share().Read(t.Context(), []table.Read{{Key: k}})
			if err != nil {
				t.Fatal(err)
			}
			return len(contents[0].Plain) > 0, len(contents[0].Guarded) > 0
		}
		if plain, guarded := there(); plain != c.now || guarded != c.now {
			t.Errorf("fault %d: at once there is the write %v, the change %v", c.fault, plain, guarded)
		}
		db.DeliverAll()
		if plain, guarded := there(); plain != c.later || guarded != c.later {
			t.Errorf("fault %d: later there is the write %v, the change %v", c.fault, plain, guarded)
		}
	}
}

// TestSettledChangeIsOver holds that a late change takes effect before its
// partition is settled, or never.
func TestSettledChangeIsOver(t *testing.T) {
	db := New()
	k := table.Key{Family: 'C', ID: "k"}
	db.Fail(func(c Call) Fault {
		if c.Method == Change {
			return Late
		}
		return None
	})
	if _, err := db.Change(t.Context(), table.Change{Key: k, If: []table.Cell{{Name: "a"}}, Set: []table.Cell{{Name: "a", Value: []byte("1")}}}); !errors.Is(err, table.ErrUnknown) {
		t.Fatal(err)
	}
	cells, err := db.Settle(t.Context(), table.Read{Key: k})
	if err != nil || len(cells) != 1 {
		t.Fatalf("settled to %v, %v", cells, err)
	}
	other := db.Share()
	if applied, err := other.Change(t.Context(), table.Change{Key: k, If: cells, Delete: []string{"a"}}); !applied || err != nil {
		t.Fatal(applied, err)
	}
	db.DeliverAll()
	if cells, err = other.Settle(t.Context(), table.Read{Key: k}); err != nil || len(cells) != 0 {
		t.Errorf("a settled change took effect: %v, %v", cells, err)
	}
}
