package items

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store/tablestore/fields"
	"github.com/quipudb/quipu/internal/store/tablestore/guard"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

// fill adds n items of a kind of their own.
func fill(t *testing.T, s *Sets, kind string, n int) {
	t.Helper()
	ops := make([]Op, n)
	for i := range ops {
		ops[i] = Op{Name: name, Kind: add, Item: fmt.Sprint(kind, i)}
	}
	for _, a := range s.Do(t.Context(), ops) {
		if a.Code != quipu.CodeOK || !a.Changed {
			t.Fatalf("%+v", a)
		}
	}
}

// TestClearedOnce: a deletion that comes through two nodes takes nothing away that was
// added after one of them had answered, at whatever moment of the other that was.
func TestClearedOnce(t *testing.T) {
	for _, size := range []int{0, 3, 40} { // none, one bucket that is or becomes full, many
		moments := 0
		for moment := 0; moment <= moments; moment++ {
			db := memtable.New()
			cfg := Config{BucketItems: 8}
			first, second := New(db.Share(), cfg), New(db, cfg)
			fill(t, first, "old", size)
			id := quipu.NewIDSource(nil).Next()
			var made atomic.Int64
			db.Fail(func(memtable.Call) memtable.Fault {
				if made.Add(1) == int64(moment)+1 {
					a, err := first.Clear(t.Context(), name, id)
					if err != nil || a.Before != int64(size) {
						t.Errorf("size %d, moment %d: %+v, %v", size, moment, a, err)
					}
					fill(t, first, "new", 30)
				}
				return memtable.None
			})
			a, err := second.Clear(t.Context(), name, id)
			calls := int(made.Load())
			if err != nil || a.Before != int64(size) || a.Replayed != (calls > moment) {
				t.Errorf("size %d, moment %d of %d: the second answers %+v, %v", size, moment, calls, a, err)
			}
			moments = max(moments, calls)
			if moment < calls {
				if n := count(t, first); n != 30 {
					t.Errorf("size %d, moment %d: %d items are left of 30 that came later", size, moment, n)
				}
			}
		}
	}
}

// TestClearGoesOn: a deletion whose calls fail is repeated under its id, through one node
// or another, until it is done; its answer counts what all of them took away.
func TestClearGoesOn(t *testing.T) {
	db := memtable.New()
	cfg := Config{BucketItems: 400}
	fill(t, New(db.Share(), cfg), "old", 3000)
	id := quipu.NewIDSource(nil).Next()
	refused := errors.New("")
	for attempt := 1; ; attempt++ {
		way := db.Share()
		var changes atomic.Int64
		way.Fail(func(c memtable.Call) memtable.Fault {
			if c.Method == memtable.Change {
				changes.Add(1)
			}
			if changes.Load() > int64(10*attempt) {
				return memtable.Refuse
			}
			return memtable.None
		})
		a, err := New(way, cfg).Clear(t.Context(), name, id)
		if err != nil {
			refused = err
			continue
		}
		if a.Before != 3000 || attempt == 1 {
			t.Errorf("attempt %d answers %+v (before it %v)", attempt, a, refused)
		}
		break
	}
	s := New(db, cfg)
	if n := count(t, s); n != 0 {
		t.Errorf("%d items are left", n)
	}
	fill(t, s, "new", 1)
	if a, err := s.Clear(t.Context(), name, id); err != nil || !a.Replayed || a.Before != 3000 || count(t, s) != 1 {
		t.Errorf("a repeat answers %+v, %v", a, err)
	}
	if a := do(t.Context(), s, add, "x", id); a.Code != quipu.CodeIDReused {
		t.Errorf("an item with the id of a deletion: %+v", a)
	}
	adding := quipu.NewIDSource(nil).Next()
	do(t.Context(), s, add, "y", adding)
	if _, err := s.Clear(t.Context(), name, adding); !errors.Is(err, &quipu.Error{Code: quipu.CodeIDReused}) && count(t, s) != 2 {
		t.Errorf("a deletion with the id of an item: %v", err)
	}
}

// TestClearUnreadable: a set with a bucket that can't be read is not told to be empty, also
// where that is found in the middle.
func TestClearUnreadable(t *testing.T) {
	db := memtable.New()
	s := New(db, Config{})
	fill(t, New(db.Share(), Config{}), "old", 3)
	key, spoilt := bucketKey(name, ""), false
	db.Fail(func(c memtable.Call) memtable.Fault {
		if c.Method == memtable.Change && !spoilt {
			spoilt = true
			other := db.Share()
			contents, err := other.Read(t.Context(), []table.Read{guard.HeadRead(key)})
			if err != nil {
				t.Fatal(err)
			}
			head := contents[0].Guarded[0]
			other.Change(t.Context(), table.Change{Key: key, If: []table.Cell{head}, Set: []table.Cell{{Name: head.Name, Value: []byte{99}}}})
		}
		return memtable.None
	})
	if a, err := s.Clear(t.Context(), name, quipu.RequestID{}); !errors.Is(err, fields.ErrFormat) {
		t.Errorf("%+v, %v", a, err)
	}
}

// TestClearPartlyUnknown: a deletion of which one bucket refused its part, and another may have
// done so, is unknown.
func TestClearPartlyUnknown(t *testing.T) {
	db := memtable.New()
	cfg := Config{BucketItems: 8}
	s, other := New(db, cfg), New(db.Share(), cfg)
	fill(t, other, "root", 8)
	fill(t, other, "below", 12)
	for i := range 8 {
		do(t.Context(), other, remove, fmt.Sprint("root", i), quipu.RequestID{})
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	refused := make(chan struct{}) // by the first bucket; then the others may go on
	var once sync.Once
	db.Fail(func(c memtable.Call) memtable.Fault {
		if c.Method == memtable.Settle {
			cancel() // so it stays unknown
			return memtable.Refuse
		}
		if c.Method != memtable.Change || strings.HasSuffix(c.Change.Key.ID, "\x00") {
			return memtable.None
		}
		fault := memtable.LoseAnswer
		once.Do(func() { fault = memtable.Refuse; close(refused) })
		<-refused
		return fault
	})
	if a, err := s.Clear(ctx, name, quipu.RequestID{}); a.Before != 0 || !errors.Is(err, table.ErrUnknown) {
		t.Errorf("%+v, %v", a, err)
	}
	if n := count(t, other); n == 0 || n == 12 {
		t.Errorf("%d items are left: the test shows nothing", n)
	}
}

// TestAfterDays: a copy of a deletion or an add, which sleeps for so long that its request id is
// forgotten, does nothing.
func TestAfterDays(t *testing.T) {
	for what, run := range map[string]func(s *Sets, id quipu.RequestID) error{
		"clear": func(s *Sets, id quipu.RequestID) error {
			_, err := s.Clear(t.Context(), name, id)
			return err
		},
		"add": func(s *Sets, id quipu.RequestID) error {
			a := do(t.Context(), s, add, "old", id)
			return (&quipu.Result{Code: a.Code}).Err()
		},
	} {
		db := memtable.New()
		cfg := Config{Settings: settings}
		slept, other := New(db, cfg), New(db.Share(), cfg)
		id := quipu.NewIDSource(nil).Next()
		var once sync.Once
		db.Fail(func(c memtable.Call) memtable.Fault {
			if c.Method != memtable.Read {
				return memtable.None
			}
			once.Do(func() {
				if err := run(other, id); err != nil {
					t.Errorf("%s: %v", what, err)
				}
				do(t.Context(), other, remove, "old", quipu.RequestID{})
				db.SetNow(func() time.Time { return time.Now().Add(72 * time.Hour) })
				later := New(db.Share(), cfg)
				if _, err := later.Sweep(t.Context(), ""); err != nil {
					t.Error(err)
				}
				fill(t, later, "new", 5)
			})
			return memtable.None
		})
		if err := run(slept, id); !errors.Is(err, quipu.ErrIDExpired) {
			t.Errorf("%s, days later: %v", what, err)
		}
		if n := count(t, other); n != 5 {
			t.Errorf("%s: %d items, want 5", what, n)
		}
	}
}
