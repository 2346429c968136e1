package bigtablestore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"cloud.google.com/go/bigtable"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
	"github.com/quipudb/quipu/internal/store/tablestore/tabletest"
	"github.com/quipudb/quipu/internal/testutil/bigtableemulator"
)

func emulate(t *testing.T) Config {
	s, err := bigtableemulator.Start("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Close)
	return Config{Project: "p", Instance: "i", Emulator: s.Address, Timeout: time.Minute}
}

func open(t *testing.T, cfg Config) *Table {
	db, err := Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := db.Close(); err != nil {
			t.Error(err)
		}
	})
	return db
}

// fail returns a table whose requests f may lose.
func fail(t *testing.T, f *faults) *Table {
	cfg := emulate(t)
	if err := Init(t.Context(), cfg); err != nil {
		t.Fatal(err)
	}
	cfg.dial = f.dial()
	return open(t, cfg)
}

func TestConformance(t *testing.T) {
	cfg := emulate(t)
	if err := Init(t.Context(), cfg); err != nil {
		t.Fatal(err)
	}
	tabletest.Run(t, func(t *testing.T) table.Table { return open(t, cfg) })
}

var key = table.Key{Family: 'C', ID: "default\x00hits"}

func set(name, value string) table.Change {
	return table.Change{Key: key, If: []table.Cell{{Name: name}}, Set: []table.Cell{{Name: name, Value: []byte(value)}}}
}

func settled(t *testing.T, db *Table) string {
	cells, err := db.Settle(t.Context(), table.Read{Key: key})
	if err != nil {
		t.Fatal(err)
	}
	var b strings.Builder
	for _, c := range cells {
		fmt.Fprintf(&b, "%s=%s ", c.Name, c.Value)
	}
	return strings.TrimSpace(b.String())
}

// TestUnknownChange loses a change in each way: it is sent once, and Settle tells what
// became of it for good.
func TestUnknownChange(t *testing.T) {
	for _, c := range []struct {
		name  string
		fault fault
		early bool // a late change arrives before Settle
		want  string
	}{
		{"the request is lost", lose, false, "first=1"},
		{"the answer is lost", loseAnswer, false, "a=1 first=1"},
		{"it arrives before it is settled", late, true, "a=1 first=1"},
		{"it arrives after it was settled", late, false, "first=1"},
	} {
		for _, fresh := range []bool{false, true} { // whether the row has no version yet
			t.Run(fmt.Sprintf("%s/fresh=%v", c.name, fresh), func(t *testing.T) {
				var f faults
				db := fail(t, &f)
				want := c.want
				if fresh {
					want = strings.TrimSpace(strings.TrimSuffix(want, "first=1"))
				} else if applied, err := db.Change(t.Context(), set("first", "1")); err != nil || !applied {
					t.Fatal(applied, err)
				}
				sent := f.called("CheckAndMutateRow")
				f.plan("CheckAndMutateRow", c.fault)
				if applied, err := db.Change(t.Context(), set("a", "1")); !errors.Is(err, table.ErrUnknown) || applied {
					t.Fatalf("the lost change: %v, %v", applied, err)
				}
				if n := f.called("CheckAndMutateRow") - sent; n != 1 {
					t.Errorf("the change was sent %d times", n)
				}
				if c.early {
					if err := f.deliver(); err != nil {
						t.Fatal(err)
					}
				}
				for range 2 {
					if got := settled(t, db); got != want {
						t.Errorf("settled to %q, want %q", got, want)
					}
					if err := f.deliver(); err != nil {
						t.Fatal(err)
					}
				}
				if applied, err := db.Change(t.Context(), set("b", "1")); err != nil || !applied {
					t.Errorf("a change after that: %v, %v", applied, err)
				}
			})
		}
	}
}

// TestVersionsNeverComeBack has an attempt to settle arrive after all is over, and behind it
// a change that was sent while what it wrote was the row's version.
func TestVersionsNeverComeBack(t *testing.T) {
	var f faults
	db := fail(t, &f)
	for _, name := range []string{"a", "b"} {
		if name == "a" {
			f.plan("MutateRow", late) // and then again, with success
		}
		f.plan("CheckAndMutateRow", late)
		if _, err := db.Change(t.Context(), set(name, "1")); !errors.Is(err, table.ErrUnknown) {
			t.Fatal(err)
		}
		if got := settled(t, db); got != "" {
			t.Fatalf("settled to %q before anything arrived", got)
		}
	}
	if err := f.deliver(); err != nil {
		t.Fatal(err)
	}
	if got := settled(t, db); got != "" {
		t.Errorf("%q arrived after it was settled", got)
	}
}

// TestSettleIsARead holds that settling costs a write only after an unknown change.
func TestSettleIsARead(t *testing.T) {
	var f faults
	db := fail(t, &f)
	if _, err := db.Change(t.Context(), set("a", "1")); err != nil {
		t.Fatal(err)
	}
	settled(t, db)
	if n := f.called("MutateRow"); n != 0 {
		t.Errorf("%d writes to settle nothing", n)
	}
	f.plan("CheckAndMutateRow", lose)
	if _, err := db.Change(t.Context(), set("b", "1")); !errors.Is(err, table.ErrUnknown) {
		t.Fatal(err)
	}
	f.plan("MutateRow", lose, loseAnswer)
	settled(t, db)
	settled(t, db)
	if n := f.called("MutateRow"); n != 3 {
		t.Errorf("%d writes to settle a change, two of them lost, want 3", n)
	}
}

func TestUnknownChangesAreBounded(t *testing.T) {
	var u unknownChanges
	for i := range maxUnknown {
		u.add(fmt.Sprint(i))
	}
	if _, some := u.of("more"); some {
		t.Error("a row without a change has an unknown one")
	}
	last, _ := u.of("7")
	u.add("7")
	u.settled("7", last)
	if _, some := u.of("7"); !some {
		t.Error("a change is forgotten that became unknown while the row was settled")
	}
	u.add("more")
	if _, some := u.of("other"); !some || len(u.rows) != maxUnknown {
		t.Errorf("%d rows are remembered, and others count as settled: %v", len(u.rows), !some)
	}
}

// TestWriteAgain loses writes in each way: the client sends them again by itself.
func TestWriteAgain(t *testing.T) {
	var f faults
	db := fail(t, &f)
	f.plan("MutateRows", lose, loseAnswer, lose)
	write := table.Write{Key: key, Cells: []table.Cell{{Name: "a", Value: []byte("1")}}, Stamp: 1}
	if errs := db.Write(t.Context(), []table.Write{write}); errs != nil {
		t.Fatal(errs)
	}
	f.plan("ReadRows", lose, loseAnswer)
	contents, err := db.Read(t.Context(), []table.Read{{Key: key}})
	if err != nil || len(contents[0].Plain) != 1 {
		t.Errorf("read %v, %v", contents, err)
	}
}

func TestErrorsByRow(t *testing.T) {
	f := faults{refuse: []int{1, 3}}
	db := fail(t, &f)
	var writes []table.Write
	for i := range 5 {
		writes = append(writes, table.Write{Key: table.Key{Family: 'C', ID: fmt.Sprint(i)}, Cells: []table.Cell{{Name: "a"}}, Stamp: 1})
	}
	errs := db.Write(t.Context(), writes)
	if len(errs) != len(writes) {
		t.Fatalf("%d errors for %d writes", len(errs), len(writes))
	}
	for i, err := range errs {
		if slices.Contains(f.refuse, i) != errors.Is(err, table.ErrUnknown) || err != nil && !strings.Contains(err.Error(), "told to refuse") {
			t.Errorf("write %d: %v", i, err)
		}
	}
}

func TestUnreachable(t *testing.T) {
	var f faults
	db := fail(t, &f)
	for _, method := range []string{"MutateRows", "ReadRows", "CheckAndMutateRow"} {
		f.plan(method, make([]fault, 1000)...)
		for i := range f.plans[method] {
			f.plans[method][i] = lose
		}
	}
	db.cfg.Timeout = 300 * time.Millisecond
	good := table.Write{Key: key, Cells: []table.Cell{{Name: "a"}}, Stamp: 1}
	errs := db.Write(t.Context(), []table.Write{good, good})
	if len(errs) != 2 || !errors.Is(errs[0], table.ErrUnknown) || !errors.Is(errs[1], table.ErrUnknown) {
		t.Errorf("write: %v, want two unknown outcomes", errs)
	}
	if _, err := db.Read(t.Context(), []table.Read{{Key: key}}); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("a read without an answer: %v", err)
	}
	if _, err := db.Change(t.Context(), set("a", "1")); err == nil || errors.Is(err, table.ErrUnknown) {
		t.Errorf("a change that was never sent: %v", err)
	}
}

func TestStamps(t *testing.T) {
	db := fail(t, new(faults))
	for _, stamp := range []int64{-1, table.MaxStamp + 1} {
		errs := db.Write(t.Context(), []table.Write{{Key: key, Cells: []table.Cell{{Name: "a"}}, Stamp: stamp}})
		if len(errs) != 1 || errs[0] == nil || errors.Is(errs[0], table.ErrUnknown) {
			t.Errorf("stamp %d: %v", stamp, errs)
		}
	}
	if errs := db.Write(t.Context(), []table.Write{{Key: key, Cells: []table.Cell{{Name: "a"}}, Stamp: table.MaxStamp}}); errs != nil {
		t.Errorf("the last stamp: %v", errs)
	}
}

// TestManyConditions has more names than fit into one request, of any bytes.
func TestManyConditions(t *testing.T) {
	var f faults
	db := fail(t, &f)
	c := table.Change{Key: key}
	for i := range 400 {
		name := fmt.Sprintf("%04d\x00\n\\|.*\xff%s", i, strings.Repeat("i", i%60))
		c.If = append(c.If, table.Cell{Name: name})
		c.Set = append(c.Set, table.Cell{Name: name, Value: []byte("1")})
	}
	if applied, err := db.Change(t.Context(), c); err != nil || !applied {
		t.Fatalf("all are absent: %v, %v", applied, err)
	}
	if n := f.called("ReadRows"); n < 2 || f.filter < 10_000 || f.filter > 20_480 {
		t.Errorf("%d requests, with filters of up to %d bytes; the service takes 20,480", n, f.filter)
	}
	c.If = slices.Clone(c.Set)
	for _, want := range []bool{true, false} {
		if applied, err := db.Change(t.Context(), c); err != nil || applied != want {
			t.Errorf("applied %v, %v; want %v", applied, err, want)
		}
		c.If[len(c.If)-1].Value = []byte("2") // the last is otherwise
	}
}

// TestManySingleCells reads many cells of one row singly, some twice, some absent, and one
// cell of many rows: neither takes a request for each.
func TestManySingleCells(t *testing.T) {
	var f faults
	db := fail(t, &f)
	single := func(k table.Key, name string) table.Read { return table.Read{Key: k, From: name, To: name + "\x00"} }
	other := table.Key{Family: 'C', ID: "other"}
	c := table.Change{Key: key}
	w := []table.Write{{Key: key, Stamp: 1}, {Key: other, Cells: []table.Cell{{Name: "010", Value: []byte("other")}}, Stamp: 1}}
	var reads []table.Read
	for i := range 300 {
		name := fmt.Sprintf("%03d", i)
		reads = append(reads, single(key, name))
		if i%2 == 0 {
			c.Set = append(c.Set, table.Cell{Name: name, Value: []byte("guarded " + name)})
		}
		if i%3 == 0 {
			w[0].Cells = append(w[0].Cells, table.Cell{Name: name, Value: []byte("plain " + name)})
		}
	}
	reads = append(reads, reads[6], single(other, "010"))
	if applied, err := db.Change(t.Context(), c); err != nil || !applied {
		t.Fatal(applied, err)
	}
	if errs := db.Write(t.Context(), w); errs != nil {
		t.Fatal(errs)
	}
	before := f.called("ReadRows")
	contents, err := db.Read(t.Context(), reads)
	if err != nil {
		t.Fatal(err)
	}
	if n := f.called("ReadRows") - before; n > 6 || f.filter > 20_480 {
		t.Errorf("%d requests for %d cells, with filters of up to %d bytes", n, len(reads), f.filter)
	}
	show := func(cells []table.Cell) string {
		if len(cells) == 0 {
			return ""
		}
		return fmt.Sprintf("%s=%s/%d", cells[0].Name, cells[0].Value, len(cells))
	}
	for i, got := range contents[:301] {
		name := reads[i].From
		n, _ := strconv.Atoi(name)
		plain, guarded := "", ""
		if n%2 == 0 {
			guarded = name + "=guarded " + name + "/1"
		}
		if n%3 == 0 {
			plain = name + "=plain " + name + "/1"
		}
		if show(got.Plain) != plain || show(got.Guarded) != guarded {
			t.Errorf("cell %s: plain %q, guarded %q; want %q, %q", name, show(got.Plain), show(got.Guarded), plain, guarded)
		}
	}
	if got := show(contents[301].Plain); got != "010=other/1" {
		t.Errorf("the cell of the other row: %q", got)
	}
	// One cell of many rows.
	reads = nil
	for i := range 100 {
		reads = append(reads, single(table.Key{Family: 'C', ID: fmt.Sprint(i)}, "head"))
	}
	before = f.called("ReadRows")
	if _, err := db.Read(t.Context(), reads); err != nil || f.called("ReadRows") != before+1 {
		t.Errorf("%d requests for one cell of %d rows, %v", f.called("ReadRows")-before, len(reads), err)
	}
}

// TestChangedBetween has another change come between looking and writing: one that the
// condition allows is no reason to refuse.
func TestChangedBetween(t *testing.T) {
	db := fail(t, new(faults))
	row := rowKey(key)
	seen, yes, err := db.expect(t.Context(), row, set("a", "1").If)
	if err != nil || !yes {
		t.Fatal(yes, err)
	}
	if applied, err := db.Change(t.Context(), set("other", "1")); err != nil || !applied {
		t.Fatal(applied, err)
	}
	if applied, err := db.replace(t.Context(), row, seen, set("a", "1")); err != nil || applied {
		t.Errorf("a change of a row that has changed since: %v, %v", applied, err)
	}
	if applied, err := db.Change(t.Context(), set("a", "1")); err != nil || !applied {
		t.Errorf("the same change, looking again: %v, %v", applied, err)
	}
}

// TestClocks has a row's version come from a clock far ahead.
func TestClocks(t *testing.T) {
	db := fail(t, new(faults))
	ahead := bigtable.NewMutation()
	ahead.Set(version, "", bigtable.Time(time.Now().Add(time.Hour)), []byte("AHEAD"))
	if err := db.rows.Apply(t.Context(), rowKey(key), ahead); err != nil {
		t.Fatal(err)
	}
	for i := range 3 {
		if applied, err := db.Change(t.Context(), set(fmt.Sprint(i), "1")); err != nil || !applied {
			t.Fatalf("change %d: %v, %v", i, applied, err)
		}
	}
	if seen, _, err := db.expect(t.Context(), rowKey(key), nil); err != nil || seen == "AHEAD" {
		t.Errorf("the version is still %q, %v", seen, err)
	}
}

// TestForgottenVersion holds that a row whose version was collected can be changed, and
// that versions alone make no partition.
func TestForgottenVersion(t *testing.T) {
	db := fail(t, new(faults))
	for i := range 2 {
		if applied, err := db.Change(t.Context(), set(fmt.Sprint(i), "1")); err != nil || !applied {
			t.Fatalf("change %d: %v, %v", i, applied, err)
		}
		collect := bigtable.NewMutation()
		collect.DeleteCellsInFamily(version)
		if err := db.rows.Apply(t.Context(), rowKey(key), collect); err != nil {
			t.Fatal(err)
		}
	}
	if applied, err := db.Change(t.Context(), table.Change{Key: key, Delete: []string{"0", "1"}}); err != nil || !applied {
		t.Fatal(applied, err)
	}
	for _, family := range []byte{key.Family, 0} {
		if ids, next, err := db.Scan(t.Context(), family, "", 10); len(ids) != 0 || next != "" || err != nil {
			t.Errorf("family %q has %q, %q, %v", family, ids, next, err)
		}
	}
}

func TestNowNeverGoesBack(t *testing.T) {
	db := fail(t, new(faults))
	var last time.Time
	for range 20 {
		now, err := db.Now(t.Context())
		if err != nil || now.Before(last) || time.Since(now).Abs() > time.Minute {
			t.Fatalf("%v after %v, %v", now, last, err)
		}
		last = now
	}
}

func TestOpenFails(t *testing.T) {
	cfg := emulate(t)
	for _, c := range []struct {
		name   string
		change func(*Config)
		want   []string
	}{
		{"no table", func(c *Config) {}, []string{"no table quipu in instance i of project p", "quipu store init"}},
		{"nothing given", func(c *Config) { *c = Config{Table: "a b", Timeout: -1} }, []string{"project:", "instance:", "table:", "timeout:"}},
		{"nobody there", func(c *Config) { c.Emulator, c.Timeout = "127.0.0.1:1", 5*time.Second }, []string{"127.0.0.1:1"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			cfg := cfg
			c.change(&cfg)
			_, err := Open(context.Background(), cfg)
			if err == nil {
				t.Fatal("no error")
			}
			for _, want := range c.want {
				if !strings.Contains(err.Error(), want) {
					t.Errorf("the error does not say %q: %v", want, err)
				}
			}
		})
	}
}
