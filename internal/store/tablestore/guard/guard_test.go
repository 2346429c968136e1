package guard_test

import (
	"context"
	"errors"
	"testing"

	"github.com/quipudb/quipu/internal/store/tablestore/guard"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

var key = table.Key{Family: 'S', ID: "p"}

func head(t *testing.T, db table.Table) *guard.Head {
	t.Helper()
	contents, err := db.Read(t.Context(), []table.Read{guard.HeadRead(key)})
	if err != nil {
		t.Fatal(err)
	}
	h, err := guard.Find(contents[0].Guarded)
	if err != nil {
		t.Fatal(err)
	}
	return h
}

// write gives the partition a new body, whatever it has.
func write(t *testing.T, w *guard.Writer, db table.Table, body string) *guard.Head {
	t.Helper()
	h, err := w.Change(t.Context(), head(t, db), []byte(body), table.Change{Key: key})
	if err != nil {
		t.Fatal(err)
	}
	return h
}

// TestOutcome: it is found out what became of a change, however it failed, also when
// others have given the partition its former body back before anybody looks.
func TestOutcome(t *testing.T) {
	for _, c := range []struct {
		name    string
		fault   memtable.Fault
		applied bool
	}{
		{"no fault", memtable.None, true}, {"refused", memtable.Refuse, false}, {"lost", memtable.Lose, false},
		{"answer lost", memtable.LoseAnswer, true}, {"late", memtable.Late, true},
	} {
		for _, others := range []bool{false, true} {
			db := memtable.New()
			mine, other := db.Share(), db.Share()
			w, o := guard.NewWriter(mine), guard.NewWriter(other)
			before := write(t, o, other, "a")
			mine.Fail(func(call memtable.Call) memtable.Fault {
				switch call.Method {
				case memtable.Change:
					return c.fault
				case memtable.Settle:
					if others {
						write(t, o, other, "b")
						write(t, o, other, "a")
					}
				}
				return memtable.None
			})
			next, err := w.Change(t.Context(), before, []byte("mine"), table.Change{Key: key, Set: []table.Cell{{Name: "x", Value: []byte("1")}}})
			// A change that is late when others come first will not be applied.
			applied := c.applied && !(others && c.fault == memtable.Late)
			if (err == nil) != applied || errors.Is(err, table.ErrUnknown) {
				t.Errorf("%s, others %v: %v", c.name, others, err)
			}
			contents, readErr := db.Read(t.Context(), []table.Read{{Key: key, From: "x"}})
			if readErr != nil || (len(contents[0].Guarded) == 1) != applied {
				t.Errorf("%s, others %v: the cell is %v (%v), the answer was %v", c.name, others, contents, readErr, err)
			}
			mine.Fail(nil)
			if applied {
				_, err := w.Change(t.Context(), next, nil, table.Change{Key: key})
				if moved := others && c.fault != memtable.None; errors.Is(err, guard.ErrMoved) != moved || err != nil && !moved {
					t.Errorf("%s, others %v: the next change: %v", c.name, others, err)
				}
			}
		}
	}
}

// TestEarlierChange: one change is not taken for another of the same writer that was
// made from the same head, was given up, and comes late.
func TestEarlierChange(t *testing.T) {
	db := memtable.New()
	w := guard.NewWriter(db)
	before := write(t, w, db, "a")
	faults := []memtable.Fault{memtable.Late, memtable.Lose}
	ctx, cancel := context.WithCancel(t.Context())
	db.Fail(func(call memtable.Call) memtable.Fault {
		switch {
		case call.Method == memtable.Change:
			f := faults[0]
			faults = faults[1:]
			return f
		case call.Method == memtable.Settle && len(faults) == 1:
			cancel() // nobody waits for the first one any more
			return memtable.Refuse
		}
		return memtable.None
	})
	if _, err := w.Change(ctx, before, []byte("first"), table.Change{Key: key}); !errors.Is(err, table.ErrUnknown) {
		t.Fatalf("the first change: %v", err)
	}
	if _, err := w.Change(t.Context(), before, []byte("second"), table.Change{Key: key}); !errors.Is(err, guard.ErrMoved) {
		t.Errorf("the second change, which was lost: %v", err)
	}
	if got := string(head(t, db).Body); got != "first" {
		t.Errorf("the partition has %q", got)
	}
}

// TestForgottenWriter: who was pushed out by many others is told that nobody knows, not
// something wrong; one whose change lies before theirs is told the truth.
func TestForgottenWriter(t *testing.T) {
	db := memtable.New()
	mine := db.Share()
	w := guard.NewWriter(mine)
	others := 0
	mine.Fail(func(call memtable.Call) memtable.Fault {
		switch call.Method {
		case memtable.Change:
			return memtable.LoseAnswer
		case memtable.Settle:
			for range others {
				write(t, guard.NewWriter(db), db, "other")
			}
		}
		return memtable.None
	})
	others = 15
	if _, err := w.Change(t.Context(), head(t, db), nil, table.Change{Key: key}); err != nil {
		t.Errorf("after 15 others: %v", err)
	}
	others = 16
	if _, err := w.Change(t.Context(), head(t, db), nil, table.Change{Key: key}); !errors.Is(err, table.ErrUnknown) {
		t.Errorf("after 16 others: %v", err)
	}
	others = 0
	fresh := guard.NewWriter(mine)
	mine.Fail(func(call memtable.Call) memtable.Fault {
		if call.Method == memtable.Change {
			return memtable.Lose
		}
		return memtable.None
	})
	if _, err := fresh.Change(t.Context(), head(t, db), nil, table.Change{Key: key}); !errors.Is(err, guard.ErrMoved) {
		t.Errorf("a lost change of a writer that was never there: %v", err)
	}
}

// TestRemove: a partition is removed only as it was seen.
func TestRemove(t *testing.T) {
	db := memtable.New()
	w := guard.NewWriter(db)
	before := write(t, w, db, "a")
	now := write(t, w, db, "b")
	if err := w.Remove(t.Context(), key, before, nil); !errors.Is(err, guard.ErrMoved) {
		t.Errorf("with an old head: %v", err)
	}
	if err := w.Remove(t.Context(), key, now, nil); err != nil {
		t.Error(err)
	}
	if head(t, db).Exists() {
		t.Error("the head is still there")
	}
}
