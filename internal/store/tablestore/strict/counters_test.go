package strict

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/store/tablestore/guard"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

// calls counts the calls of a table by method.
type calls map[memtable.Method]int

func (c calls) count(t *memtable.Table) {
	t.Fail(func(call memtable.Call) memtable.Fault {
		c[call.Method]++
		return memtable.None
	})
}

func (c calls) want(t *testing.T, what string, reads, changes int) {
	t.Helper()
	if c[memtable.Read] != reads || c[memtable.Change] != changes {
		t.Errorf("%s: %d reads and %d changes, want %d and %d", what, c[memtable.Read], c[memtable.Change], reads, changes)
	}
	clear(c)
}

func op(kind quipu.Kind, value int64, o quipu.Options) quipu.Op {
	op := quipu.Op{Kind: kind, Tenant: name.Tenant(), Name: name.Name(), Value: value}
	if o != (quipu.Options{}) {
		op.Options = &o
	}
	return op
}

func add(value int64, o quipu.Options) quipu.Op { return op(quipu.KindAdd, value, o) }

var get = op(quipu.KindGet, 0, quipu.Options{})

func read(t *testing.T, c *Counters) quipu.Result {
	t.Helper()
	results := make([]quipu.Result, 1)
	if err := c.Read(t.Context(), []quipu.Op{get}, results); err != nil {
		t.Fatal(err)
	}
	return results[0]
}

// TestCost: how often the table is asked. A batch is one change, however many operations
// it has, and nothing is read while nobody else changes the counter.
func TestCost(t *testing.T) {
	db := memtable.New()
	mine, other := New(db, Config{}), New(db.Share(), Config{})
	n := make(calls)
	n.count(db)
	batch := func() {
		var b store.Batch
		for i := range 10_000 {
			o := add(int64(i%3), quipu.Options{})
			b.Add(&o, 0, true)
			if i%1000 == 0 {
				b.Add(&get, 0, true)
			}
		}
		mine.Do(t.Context(), name, &b)
		for _, r := range b.Results {
			if r.Code != quipu.CodeOK {
				t.Fatal(r)
			}
		}
	}
	batch()
	n.want(t, "the first batch", 1, 1)
	batch()
	n.want(t, "the second batch", 0, 1)
	if r := do(t.Context(), mine, add(1, quipu.Options{HasUpper: true, Upper: 5})); r.Code != quipu.CodeOutOfBounds || r.Value != 19998 {
		t.Errorf("%+v", r)
	}
	n.want(t, "a refused operation", 1, 0)

	do(t.Context(), other, add(1, quipu.Options{}))
	batch()
	n.want(t, "after a change of another node", 1, 2)
	do(t.Context(), other, add(1, quipu.Options{}))
	batch()
	n.want(t, "after one more", 1, 1)
	batch()
	n.want(t, "alone again", 1, 1)
	batch()
	n.want(t, "still alone", 0, 1)
	if r := read(t, other); r.Value != 6*9999+2 {
		t.Errorf("it stands at %d", r.Value)
	}
}

// TestIDs: a request id counts once through whichever node, is refused for another
// operation, and when it is too old or too far ahead.
func TestIDs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memtable.New()
		nodes := []*Counters{New(db, Config{Settings: settings}), New(db.Share(), Config{Settings: settings})}
		ids := quipu.NewIDSource(nil)
		for _, id := range []quipu.RequestID{ids.Next(), {Key: "k"}} {
			before := read(t, nodes[0]).Value
			for i := range 4 {
				r := do(t.Context(), nodes[i%2], add(5, quipu.Options{ID: id}))
				if r.Code != quipu.CodeOK || r.Value != before+5 || r.Replayed != (i > 0) {
					t.Errorf("attempt %d: %+v", i, r)
				}
			}
			for i, other := range []quipu.Op{
				add(6, quipu.Options{ID: id}), add(5, quipu.Options{ID: id, HasLower: true}), add(5, quipu.Options{ID: id, HasUpper: true}),
				op(quipu.KindSet, 5, quipu.Options{ID: id}), add(5, quipu.Options{ID: id, Expiry: quipu.Expiry{Mode: quipu.ExpiryRemove}}),
			} {
				if r := do(t.Context(), nodes[1], other); r.Code != quipu.CodeIDReused {
					t.Errorf("other operation %d under the same id: %+v", i, r)
				}
			}
			time.Sleep(30 * time.Second)
			if r := do(t.Context(), nodes[1], add(5, quipu.Options{ID: id})); !r.Replayed {
				t.Errorf("within the window: %+v", r)
			}
		}
		old := ids.Next()
		do(t.Context(), nodes[0], add(1, quipu.Options{ID: old}))
		time.Sleep(time.Minute)
		if r := do(t.Context(), nodes[1], add(1, quipu.Options{ID: old})); r.Code != quipu.CodeIDExpired {
			t.Errorf("behind the window: %+v", r)
		}
		ahead := quipu.NewIDSource(func() time.Time { return time.Now().Add(6 * time.Second) }).Next()
		if r := do(t.Context(), nodes[1], add(1, quipu.Options{ID: ahead})); r.Code != quipu.CodeIDAhead {
			t.Errorf("ahead: %+v", r)
		}
	})
}

// TestIDUsedMeanwhile: an operation that comes through two nodes is not refused by the
// second for what the first has done, at whatever moment it did.
func TestIDUsedMeanwhile(t *testing.T) {
	for moment := range 4 {
		db := memtable.New()
		first, way := New(db, Config{}), db.Share()
		once := add(1, quipu.Options{ID: quipu.NewIDSource(nil).Next(), HasUpper: true, Upper: 1})
		do(t.Context(), first, add(0, quipu.Options{}))
		calls := 0
		way.Fail(func(memtable.Call) memtable.Fault {
			if calls++; calls == moment+1 {
				do(t.Context(), first, once)
			}
			return memtable.None
		})
		if r := do(t.Context(), New(way, Config{}), once); r.Code != quipu.CodeOK || r.Value != 1 {
			t.Errorf("moment %d: %+v", moment, r)
		}
	}
}

// TestRoomForIDs: a counter holds so many ids, refuses more, and has room again when the
// window has moved on. Their cells are gone then.
func TestRoomForIDs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memtable.New()
		c := New(db, Config{Settings: settings, MaxIDs: 1000})
		ids := quipu.NewIDSource(nil)
		next := map[string]func(i int) quipu.RequestID{
			"timed": func(int) quipu.RequestID { return ids.Next() },
			"keys":  func(i int) quipu.RequestID { return quipu.RequestID{Key: fmt.Sprint(time.Now().Unix(), "-", i)} },
		}
		value := int64(0)
		for _, sort := range []string{"timed", "keys", "timed"} {
			for range 3 {
				var b store.Batch
				for i := range 1100 {
					o := add(1, quipu.Options{ID: next[sort](i)})
					b.Add(&o, 0, true)
				}
				c.Do(t.Context(), name, &b)
				for i, r := range b.Results {
					if want := map[bool]quipu.Code{true: quipu.CodeOK, false: quipu.CodeIDsFull}[i < 1000]; r.Code != want {
						t.Fatalf("%s, operation %d: %+v", sort, i, r)
					}
				}
				if value += 1000; read(t, c).Value != value {
					t.Fatalf("it stands at %d, want %d", read(t, c).Value, value)
				}
				if r := do(t.Context(), c, add(0, quipu.Options{})); r.Code != quipu.CodeOK {
					t.Errorf("without an id: %+v", r)
				}
				time.Sleep(2*time.Minute + time.Second) // two windows, for keys without a time
			}
		}
		contents, err := db.Read(t.Context(), []table.Read{{Key: name.Key(family)}})
		if err != nil || len(contents[0].Guarded) != 1001 {
			t.Errorf("%d cells are left, %v", len(contents[0].Guarded), err)
		}
	})
}

// TestManyIDs: a batch with many request ids takes several changes, and none of its
// groups is torn.
func TestManyIDs(t *testing.T) {
	db := memtable.New()
	c := New(db, Config{})
	n := make(calls)
	n.count(db)
	do(t.Context(), c, add(0, quipu.Options{}))
	clear(n)
	ids := quipu.NewIDSource(nil)
	var b store.Batch
	fill := func(count int) {
		for range count {
			o := add(1, quipu.Options{ID: ids.Next()})
			b.Add(&o, 0, false)
		}
	}
	fill(200)
	b.AddGroup(store.Group{First: len(b.Records), Count: 100, AllOrNothing: true})
	fill(300)
	b.AddGroup(store.Group{First: len(b.Records), Count: 251, AllOrNothing: true})
	fill(252)
	c.Do(t.Context(), name, &b)
	value := int64(0)
	for i, r := range b.Results {
		if tooLarge := i >= 500 && i < 751; tooLarge {
			if r.Code != quipu.CodeTooLarge {
				t.Fatalf("operation %d of a group that is too large: %+v", i, r)
			}
			continue
		}
		if value++; r.Code != quipu.CodeOK || r.Value != value {
			t.Fatalf("operation %d: %+v, want value %d", i, r, value)
		}
	}
	n.want(t, "200, 250 with the group, 50, 1", 0, 4)
}

// TestExpiry: who was told that a counter is gone never sees it again, also through a
// node whose time is behind.
func TestExpiry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memtable.New()
		slow := &slowClock{Table: db.Share(), behind: 10 * time.Second}
		c, late := New(db, Config{}), New(slow, Config{})
		do(t.Context(), c, add(5, quipu.Options{Expiry: quipu.Expiry{Mode: quipu.ExpirySet, Ms: 1000}}))
		time.Sleep(999 * time.Millisecond)
		if r := read(t, c); !r.Existed || r.Value != 5 {
			t.Errorf("before its time: %+v", r)
		}
		time.Sleep(time.Millisecond)
		if r := read(t, late); !r.Existed {
			t.Errorf("at its time, by a clock that is behind: %+v", r)
		}
		if r := read(t, c); r.Existed || r.Value != 0 || r.Code != quipu.CodeOK {
			t.Errorf("at its time: %+v", r)
		}
		if r := read(t, late); r.Existed {
			t.Errorf("seen again: %+v", r)
		}
		if r := do(t.Context(), late, add(1, quipu.Options{})); r.Existed || r.Value != 1 {
			t.Errorf("it did not begin anew: %+v", r)
		}
	})
}

// slowClock is a table whose time is behind that of others.
type slowClock struct {
	table.Table
	behind time.Duration
}

func (s *slowClock) Now(ctx context.Context) (time.Time, error) {
	now, err := s.Table.Now(ctx)
	return now.Add(-s.behind), err
}

// TestAbsent: a counter that was seen absent is known to have been there since, also if
// the times of the nodes differ; and long after, when nothing is left of it.
func TestAbsent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memtable.New()
		c := New(db, Config{Settings: settings})
		late := New(&slowClock{Table: db.Share(), behind: 10 * time.Minute}, Config{Settings: settings})
		create := func(seen uint64) quipu.Code {
			return do(t.Context(), late, add(1, quipu.Options{If: quipu.Precondition{Kind: quipu.IfAbsent, Revision: seen}})).Code
		}
		remove := op(quipu.KindDelete, 0, quipu.Options{})
		seen := read(t, c).Revision
		if code := create(seen); code != quipu.CodeOK {
			t.Errorf("it is absent: %v", code)
		}
		do(t.Context(), late, remove)
		if code := create(seen); code != quipu.CodePrecondition {
			t.Errorf("it was there since: %v", code)
		}
		seen = read(t, c).Revision
		if code := create(seen); code != quipu.CodeOK {
			t.Errorf("it is absent again: %v", code)
		}
		last := read(t, c).Revision
		do(t.Context(), late, remove)

		sweep := func() (left int) {
			for cursor := ""; ; {
				next, err := c.Sweep(t.Context(), cursor)
				if err != nil {
					t.Fatal(err)
				}
				if cursor = next; cursor == "" {
					break
				}
			}
			ids, _, err := db.Scan(t.Context(), family, "", 10)
			if err != nil {
				t.Fatal(err)
			}
			return len(ids)
		}
		time.Sleep(24 * time.Hour)
		if sweep() != 1 {
			t.Error("it was taken away too early")
		}
		time.Sleep(3 * time.Hour)
		if sweep() != 0 {
			t.Error("a counter that was deleted long ago is still there")
		}
		if code := create(seen); code != quipu.CodePrecondition {
			t.Errorf("nobody remembers whether it was there since: %v", code)
		}
		if r := do(t.Context(), late, add(1, quipu.Options{})); r.Existed || r.Revision <= last {
			t.Errorf("a revision is used again: %+v after %d", r, last)
		}
	})
}

// TestSweepKeeps: only what is over is taken away, with all its cells.
func TestSweepKeeps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memtable.New()
		c := New(db, Config{Settings: settings})
		ids := quipu.NewIDSource(nil)
		for name, expires := range map[string]int64{"stays": 0, "later": (200 * time.Hour).Milliseconds(), "over": 1000} {
			var b store.Batch
			for range 700 {
				o := add(1, quipu.Options{ID: ids.Next()})
				if o.Name = name; expires > 0 {
					o.Options.Expiry = quipu.Expiry{Mode: quipu.ExpirySet, Ms: expires}
				}
				b.Add(&o, 0, false)
			}
			c.Do(t.Context(), registry.NewName("t", name), &b)
		}
		if _, err := c.Claim(t.Context(), []registry.Name{registry.NewName("t", "set")}, quipu.KindItems); err != nil {
			t.Fatal(err)
		}
		time.Sleep(48 * time.Hour)
		if _, err := c.Sweep(t.Context(), ""); err != nil {
			t.Fatal(err)
		}
		left, _, err := db.Scan(t.Context(), family, "", 10)
		if got := fmt.Sprintf("%q", left); err != nil || got != `["t\x00later" "t\x00set" "t\x00stays"]` {
			t.Errorf("left are %s, %v", got, err)
		}
	})
}

// TestKinds: a name is a counter or a set for ever, whoever asks first.
func TestKinds(t *testing.T) {
	db := memtable.New()
	c := New(db, Config{})
	names := []registry.Name{registry.NewName("t", "counter"), registry.NewName("t", "new"), name}
	counter := add(1, quipu.Options{})
	counter.Name = "counter"
	do(t.Context(), c, counter)
	unused := registry.NewName("t", "unused")
	if kinds, err := c.Claim(t.Context(), []registry.Name{unused}, quipu.KindCounter); err != nil || kinds[0] != quipu.KindCounter {
		t.Fatal(kinds, err)
	}
	names = append(names, unused)
	for range 2 {
		kinds, err := c.Claim(t.Context(), names, quipu.KindItems)
		if err != nil || fmt.Sprint(kinds) != "[counter set set counter]" {
			t.Fatal(kinds, err)
		}
	}
	if r := do(t.Context(), c, add(1, quipu.Options{})); r.Code != quipu.CodeWrongKind || r.Kind != quipu.KindItems {
		t.Errorf("an add to a set: %+v", r)
	}
	stat := get
	stat.Kind = quipu.KindStat
	results := make([]quipu.Result, 2)
	if err := c.Read(t.Context(), []quipu.Op{get, stat}, results); err != nil || results[0].Code != quipu.CodeWrongKind || results[1].Code != quipu.CodeOK || results[1].Kind != quipu.KindItems {
		t.Errorf("%+v, %v", results, err)
	}
	if r := do(t.Context(), c, quipu.Op{Kind: quipu.KindAddItem, Tenant: "t", Name: "counter", Item: "i"}); r.Code != quipu.CodeUnsupported {
		t.Errorf("an item for a counter: %+v", r)
	}
}

// TestOutage: an operation that can't be sent before its deadline is not applied, one
// that was sent is unknown, and both tell so in time.
func TestOutage(t *testing.T) {
	for fault, want := range map[memtable.Fault]quipu.Code{memtable.Refuse: quipu.CodeDeadline, memtable.LoseAnswer: quipu.CodeUnknown} {
		synctest.Test(t, func(t *testing.T) {
			db := memtable.New()
			c := New(db, Config{})
			do(t.Context(), c, add(1, quipu.Options{}))
			db.Fail(func(call memtable.Call) memtable.Fault {
				if call.Method == memtable.Change {
					return fault
				}
				return memtable.Refuse
			})
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			began := time.Now()
			if r := do(ctx, c, add(1, quipu.Options{})); r.Code != want || time.Since(began) > time.Second {
				t.Errorf("%+v after %v, want %v", r, time.Since(began), want)
			}
			db.Fail(nil)
			if r := do(t.Context(), c, add(1, quipu.Options{})); (r.Value == 3) != (fault == memtable.LoseAnswer) {
				t.Errorf("after the outage: %+v", r)
			}
		})
	}
}

// TestNewerFormat: what a newer program wrote is left alone.
func TestNewerFormat(t *testing.T) {
	db := memtable.New()
	c := New(db, Config{})
	do(t.Context(), c, add(1, quipu.Options{}))
	contents, err := db.Read(t.Context(), []table.Read{{Key: name.Key(family)}})
	if err != nil {
		t.Fatal(err)
	}
	head, err := guard.Find(contents[0].Guarded)
	if err != nil {
		t.Fatal(err)
	}
	newer := append([]byte{stateFormat + 1}, head.Body[1:]...)
	if _, err := guard.NewWriter(db).Change(t.Context(), head, newer, table.Change{Key: name.Key(family)}); err != nil {
		t.Fatal(err)
	}
	if r := do(t.Context(), New(db, Config{}), add(1, quipu.Options{})); r.Code != quipu.CodeNotReady {
		t.Errorf("%+v", r)
	}
	results := make([]quipu.Result, 1)
	if err := c.Read(t.Context(), []quipu.Op{get}, results); err != nil || results[0].Code != quipu.CodeNotReady {
		t.Errorf("a read: %+v, %v", results[0], err)
	}
}

// TestForgottenSet: a name that was a set, which the database has forgotten, can be a counter.
func TestForgottenSet(t *testing.T) {
	db := memtable.New()
	one, other := New(db, Config{}), New(db.Share(), Config{})
	lose := db.Checkpoint()
	one.Claim(t.Context(), []registry.Name{name}, quipu.KindItems)
	if r := do(t.Context(), one, add(1, quipu.Options{})); r.Code != quipu.CodeWrongKind {
		t.Errorf("%+v", r)
	}
	lose()
	do(t.Context(), other, add(1, quipu.Options{}))
	if r := do(t.Context(), one, add(1, quipu.Options{})); r.Code != quipu.CodeOK || r.Value != 2 {
		t.Errorf("%+v", r)
	}
}
