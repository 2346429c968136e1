package redo

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

// still is a node whose tasks do not run: the test takes every step.
func still(t *testing.T, db table.Table, owner string, ended func(string) bool, parts int) *Table {
	atOnce := defaults
	atOnce.keep = 0
	n := New(db, Config{Families: "1", Owner: func() string { return owner }, Ended: ended, CarryEvery: time.Hour, Parts: parts, limits: atOnce})
	n.tasks.Close()
	return n
}

func key(id string) table.Key { return table.Key{Family: '1', ID: id} }

func put(id, cell, value string, stamp int64) []table.Write {
	return []table.Write{{Key: key(id), Stamp: stamp, Cells: []table.Cell{{Name: cell, Value: []byte(value)}}}}
}

func mustWrite(t *testing.T, n *Table, w []table.Write) {
	t.Helper()
	if errs := n.Write(t.Context(), w); errs != nil {
		t.Fatal(errs)
	}
}

func get(t *testing.T, n *Table, id string) string {
	t.Helper()
	c, err := n.Read(t.Context(), []table.Read{{Key: key(id), Plain: true}})
	if err != nil {
		t.Fatal(err)
	}
	s := ""
	for _, c := range c[0].Plain {
		s += c.Name + "=" + string(c.Value) + ";"
	}
	return s
}

func logOf(t *testing.T, n *Table, owner string) *log {
	t.Helper()
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, l := range n.logs {
		if l.owner == owner {
			return l
		}
	}
	t.Fatal("no log of " + owner)
	return nil
}

// TestReadBehindTrim: a reader that is half a segment behind reads on where the log was trimmed.
func TestReadBehindTrim(t *testing.T) {
	db := memtable.New()
	a, d := still(t, db.Share(), "a", nobody, 0), still(t, db.Share(), "d", nobody, 0)
	for i := range 250 {
		mustWrite(t, a, put("p", "c", fmt.Sprint(i), int64(i+1)))
	}
	get(t, d, "p") // d has read up to 250
	for i := 250; i < 260; i++ {
		mustWrite(t, a, put("p", "c", fmt.Sprint(i), int64(i+1)))
	}
	if err := a.carryOut(t.Context(), math.MaxInt); err != nil {
		t.Fatal(err)
	}
	mustWrite(t, a, put("p", "c", "last", 1000)) // acknowledged
	if got := get(t, d, "p"); got != "c=last;" {
		t.Errorf("d reads %q after \"last\" was acknowledged", got)
	}
	if got := get(t, d, "p"); got != "c=last;" {
		t.Errorf("second read: %q", got)
	}
}

// TestGuardedFails: the error of a guarded read stays, though the plain cells were read.
func TestGuardedFails(t *testing.T) {
	db := memtable.New()
	if ok, err := db.Change(t.Context(), table.Change{Key: key("p"), Set: []table.Cell{{Name: "head", Value: []byte("1")}}}); !ok || err != nil {
		t.Fatal(err)
	}
	way := db.Share()
	n := still(t, way, "a", nobody, 0)
	way.Fail(func(c memtable.Call) memtable.Fault {
		if c.Method == memtable.Read && c.Read.Key == key("p") && c.Read.Guarded {
			return memtable.Refuse
		}
		return memtable.None
	})
	c, err := n.Read(t.Context(), []table.Read{{Key: key("p")}})
	if err == nil && len(c[0].Guarded) == 0 {
		t.Errorf("no error, and no guarded cells")
	}
}

// TestCarryFails: what could not be carried out is carried out later.
func TestCarryFails(t *testing.T) {
	db := memtable.New()
	way := db.Share()
	a := still(t, way, "a", nobody, 0)
	var all []table.Write
	for i := range 1200 {
		all = append(all, put(fmt.Sprint("p", i), "c", "1", 1)...)
	}
	mustWrite(t, a, all)
	for i := range 300 {
		mustWrite(t, a, put("q", "c", fmt.Sprint(i), int64(i+1)))
	}
	var refused atomic.Bool
	way.Fail(func(c memtable.Call) memtable.Fault {
		if c.Method == memtable.Write && (c.Write.Key.Family == 'L' || refused.CompareAndSwap(false, true)) {
			return memtable.Refuse // one partition, and then the log
		}
		return memtable.None
	})
	if err := a.carryOut(t.Context(), math.MaxInt); err == nil {
		t.Fatal("it was to fail")
	}
	way.Fail(nil)
	mustWrite(t, a, put("q", "c", "more", 1000))
	for range 2 {
		if err := a.carryOut(t.Context(), math.MaxInt); err != nil {
			t.Fatal(err)
		}
		get(t, a, "q")
	}
	d := still(t, db.Share(), "d", nobody, 0)
	lost := 0
	for i := range 1200 {
		if get(t, d, fmt.Sprint("p", i)) == "" {
			lost++
		}
	}
	if lost > 0 {
		t.Errorf("%d of 1200 acknowledged writes are lost", lost)
	}
}

// closeAll has n close a log entirely.
func closeAll(t *testing.T, n *Table, owner string) {
	t.Helper()
	if err := n.current(t.Context()); err != nil {
		t.Fatal(err)
	}
	l := logOf(t, n, owner)
	for i := 0; i < 5 && n.logs[l.id] != nil; i++ {
		if err := n.closeLog(t.Context(), l); err != nil {
			t.Fatal(err)
		}
		if err := n.current(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	if !l.gone || n.logs[l.id] != nil {
		t.Fatal("not closed")
	}
}

// TestStruck: nothing is left in the list of logs that were struck off.
func TestStruck(t *testing.T) {
	db := memtable.New()
	last := still(t, db.Share(), "last", nobody, 0)
	for i := range 20 {
		owner := fmt.Sprint("life ", i)
		mustWrite(t, still(t, db.Share(), owner, nobody, 0), put("p", "c", fmt.Sprint(i), int64(i+1)))
		closeAll(t, last, owner)
	}
	mustWrite(t, last, put("p", "c", "last", 100))
	found, err := db.Read(t.Context(), []table.Read{{Key: listKey}})
	if err != nil || len(found[0].Guarded) != 1 || len(found[0].Guarded[0].Value) > 1000 {
		t.Errorf("the list is %v, %v", found, err)
	}
}

// TestRefusedAfterDrop: a record that was refused does not have earlier ones count, which are to be written again.
func TestRefusedAfterDrop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memtable.New()
		way := db.Share()
		a, b := still(t, way, "a", nobody, 0), still(t, db.Share(), "b", nobody, 0)
		mustWrite(t, a, put("p", "c", "0", 1))
		closeAll(t, b, "a") // a is paused, and does not know
		list, second := make(chan struct{}), make(chan struct{})
		var records atomic.Int32
		way.Fail(func(c memtable.Call) memtable.Fault {
			switch {
			case c.Method == memtable.Read && c.Read.Key == listKey:
				<-list
			case toLog(c):
				if n := records.Add(1); n == 2 {
					<-second
				}
				if records.Load() >= 2 {
					return memtable.Refuse // and all after it
				}
			}
			return memtable.None
		})
		done := make(chan []error, 1)
		go func() { done <- a.Write(context.Background(), put("p", "c", "1", 2)) }()
		synctest.Wait()
		go a.Write(context.Background(), put("q", "c", "1", 2))
		synctest.Wait()
		close(list)
		synctest.Wait()
		close(second)
		time.Sleep(time.Second)
		select {
		case errs := <-done:
			if got := get(t, b, "p"); errs == nil && got != "c=1;" {
				t.Errorf("the write was acknowledged, and b reads %q", got)
			}
		default: // it waits
		}
		way.Fail(nil)
		time.Sleep(time.Minute)
	})
}

// TestDropTwice: records are written again in their order, also where a second log is given up meanwhile.
func TestDropTwice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memtable.New()
		way := db.Share()
		a, b := still(t, way, "a", nobody, 0), still(t, db.Share(), "b", nobody, 0)
		mustWrite(t, a, put("p", "c", "0", 1))
		closeAll(t, b, "a")
		list := make(chan struct{})
		var lose atomic.Bool
		way.Fail(func(c memtable.Call) memtable.Fault {
			switch {
			case c.Method == memtable.Read && c.Read.Key == listKey:
				<-list
			case toLog(c) && lose.Load() && strings.Contains(string(c.Write.Cells[0].Value), "p0"):
				return memtable.Lose // the first record
			}
			return memtable.None
		})
		done := make(chan []error, 3)
		for i := range 3 {
			go func() {
				errs := a.Write(context.Background(), put(fmt.Sprint("p", i), "c", "1", 2))
				if got := get(t, b, fmt.Sprint("p", i)); errs == nil && got != "c=1;" {
					t.Errorf("write %d was acknowledged, and b reads %q", i, got)
				}
				done <- errs
			}()
			synctest.Wait()
		}
		lose.Store(true)
		close(list)
		time.Sleep(20 * time.Second)
		lose.Store(false)
		time.Sleep(time.Minute)
	})
}

// TestFence: what comes to a log after it was read for the last time is shown by nobody, unless by all.
func TestFence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memtable.New()
		way := db.Share()
		a, d, e := still(t, db.Share(), "a", nobody, 0), still(t, db.Share(), "d", nobody, 0), still(t, way, "e", nobody, 0)
		mustWrite(t, a, put("p", "c", "0", 1))
		get(t, d, "p")
		get(t, e, "p")
		between := make(chan struct{})
		way.Fail(func(c memtable.Call) memtable.Fault {
			if c.Method == memtable.Read && c.Read.Key.Family == 'L' && c.Read.Key != listKey {
				<-between // the list was read, the log is read later
			}
			return memtable.None
		})
		shown := make(chan string)
		go func() { shown <- get(t, e, "p") }()
		synctest.Wait()
		if err := d.closeLog(t.Context(), logOf(t, d, "a")); err != nil {
			t.Fatal(err)
		}
		get(t, d, "p")
		w := put("p", "c", "1", 2)
		w[0].Followed = true
		mustWrite(t, a, w) // it does not know yet
		close(between)
		first := <-shown
		if then := get(t, d, "p"); then != first {
			t.Errorf("e has shown %q, and then d shows %q", first, then)
		}
	})
}

// TestWriteEnds: a write ends with its context.
func TestWriteEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		way := memtable.New()
		a := still(t, way, "a", nobody, 0)
		mustWrite(t, a, put("p", "c", "0", 1))
		way.Fail(func(c memtable.Call) memtable.Fault {
			if c.Method == memtable.Write {
				return memtable.Lose
			}
			return memtable.None
		})
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		began := time.Now()
		a.Write(ctx, put("p", "c", "1", 2))
		if took := time.Since(began); took > 200*time.Millisecond {
			t.Errorf("a write with 100ms took %v", took)
		}
		way.Fail(nil)
		time.Sleep(time.Minute)
	})
}

// TestRoundOfAnother: who joins a round does not fail with him who carries it out.
func TestRoundOfAnother(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		way := memtable.New()
		a := still(t, way, "a", nobody, 0)
		hold := make(chan struct{})
		way.Fail(func(c memtable.Call) memtable.Fault {
			if c.Method == memtable.Read && c.Read.Key == listKey {
				<-hold
			}
			return memtable.None
		})
		go a.current(context.Background())
		synctest.Wait()
		short, cancel := context.WithTimeout(context.Background(), time.Millisecond)
		defer cancel()
		go a.current(short)
		synctest.Wait()
		end := make(chan error, 1)
		go func() { end <- a.current(context.Background()) }()
		time.Sleep(time.Second)
		close(hold)
		if err := <-end; err != nil {
			t.Errorf("a call without a deadline: %v", err)
		}
	})
}

// TestDeleteUnlogged: of a delete that could not be logged nobody says that it had no effect.
func TestDeleteUnlogged(t *testing.T) {
	db := memtable.New()
	way := db.Share()
	a := still(t, way, "a", nobody, 0)
	mustWrite(t, a, put("p", "c", "0", 1))
	if err := a.carryOut(t.Context(), math.MaxInt); err != nil {
		t.Fatal(err)
	}
	way.Fail(func(c memtable.Call) memtable.Fault {
		if toLog(c) {
			return memtable.Refuse
		}
		return memtable.None
	})
	w := put("p", "c", "", 5)
	w[0].Delete = true
	errs := a.Write(t.Context(), w)
	left, err := db.Read(t.Context(), []table.Read{{Key: key("p")}})
	if err != nil {
		t.Fatal(err)
	}
	if errs != nil && !errors.Is(errs[0], table.ErrUnknown) && len(left[0].Plain) == 0 {
		t.Errorf("%v: but the cell is gone", errs[0])
	}
}

// TestDeletedStays: a deleted cell stays away, in whatever order the logs are read.
func TestDeletedStays(t *testing.T) {
	db := memtable.New()
	a, b, d := still(t, db.Share(), "a", nobody, 0), still(t, db.Share(), "b", nobody, 0), still(t, db.Share(), "d", nobody, 0)
	back := 0
	for i := range 20 {
		id := fmt.Sprint("p", i)
		get(t, d, id)
		mustWrite(t, a, put(id, "c", "0", 1))
		w := put(id, "c", "", 5)
		w[0].Delete = true
		mustWrite(t, b, w)
		if get(t, d, id) != "" {
			back++
		}
	}
	if back > 0 {
		t.Errorf("%d of 20 deleted cells are shown", back)
	}
}

// TestLateAndDropped: what a closed log held more is read, also where this node's log is closed too.
func TestLateAndDropped(t *testing.T) {
	db := memtable.New()
	way := db.Share()
	a, b, c := still(t, db.Share(), "a", nobody, 0), still(t, way, "b", nobody, 0), still(t, db.Share(), "c", nobody, 0)
	mustWrite(t, a, put("p", "c", "0", 1))
	mustWrite(t, b, put("q", "c", "0", 1))
	get(t, b, "p")
	get(t, c, "p")
	mustWrite(t, a, put("p", "c", "1", 2)) // acknowledged, and proven
	if err := c.closeLog(t.Context(), logOf(t, c, "a")); err != nil {
		t.Fatal(err)
	}
	var once sync.Once
	way.Answered(func(call memtable.Call) {
		if toLog(call) {
			once.Do(func() { // b has written again what it found, and its log is closed
				if err := c.closeLog(context.Background(), logOf(t, c, "b")); err != nil {
					t.Error(err)
				}
			})
		}
	})
	if got := get(t, b, "p"); got != "c=1;" {
		t.Errorf("b reads %q after 1 was acknowledged", got)
	}
}

// TestReadMoreThanHeld: more partitions are read at once than there is room for.
func TestReadMoreThanHeld(t *testing.T) {
	a := still(t, memtable.New(), "a", nobody, 4)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	for _, n := range []int{5, 9, 13, 20, 50} {
		reads := make([]table.Read, n)
		for i := range reads {
			reads[i] = table.Read{Key: key(fmt.Sprint("p", n, i)), Plain: true}
		}
		if _, err := a.Read(ctx, reads); err != nil {
			t.Errorf("%d: %v", n, err)
			break
		}
	}
}

// TestDeletesAreTrimmed: a log of deletes alone is trimmed too.
func TestDeletesAreTrimmed(t *testing.T) {
	a := still(t, memtable.New(), "a", nobody, 0)
	w := put("p", "c", "", 5)
	w[0].Delete = true
	mustWrite(t, a, w)
	a.mu.Lock()
	a.bytes = defaults.mostBytes + 1 // as after so many of them
	a.mu.Unlock()
	if err := a.carryOut(t.Context(), math.MaxInt); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if errs := a.Write(ctx, put("p", "c", "1", 6)); errs != nil {
		t.Error(errs)
	}
}

// TestMissedDelete: a node that has missed a delete notices it.
func TestMissedDelete(t *testing.T) {
	db := memtable.New()
	a, d := still(t, db.Share(), "a", nobody, 0), still(t, db.Share(), "d", nobody, 0)
	mustWrite(t, a, put("p", "c", "0", 1))
	if err := a.carryOut(t.Context(), math.MaxInt); err != nil {
		t.Fatal(err)
	}
	get(t, d, "p")
	w := put("p", "c", "", 5)
	w[0].Delete = true
	mustWrite(t, a, w)
	for i := range 600 {
		mustWrite(t, a, put("q", "c", "0", int64(i+1)))
	}
	for range 2 {
		if err := a.carryOut(t.Context(), math.MaxInt); err != nil {
			t.Fatal(err)
		}
		mustWrite(t, a, put("q", "c", "0", 1000))
	}
	if got := get(t, d, "p"); got != "" {
		t.Errorf("d reads %q, which was deleted", got)
	}
}

// TestRecordsFit: a record is one request, or a part of it could be missing.
func TestRecordsFit(t *testing.T) {
	db := memtable.New()
	a, d := still(t, db.Share(), "a", nobody, 0), still(t, db.Share(), "d", nobody, 0)
	var many []table.Write
	for i := range 10_000 {
		many = append(many, put(fmt.Sprintf("%0100d", i), "c", "1", 5)...)
	}
	many = append(many, table.Write{Key: key("nothing"), Stamp: 5})
	large := put("large", "0", strings.Repeat("v", table.MaxCell-1), 5)
	for i := range 20 {
		large[0].Cells = append(large[0].Cells, table.Cell{Name: fmt.Sprint(i + 1), Value: make([]byte, table.MaxCell-2)})
	}
	for _, writes := range [][]table.Write{many, large} {
		for _, b := range split(writes) {
			if n := len(encodeRecord(nil, b.writes)); n > recordBytes+table.MaxCell {
				t.Errorf("a record of %d bytes", n)
			}
		}
		mustWrite(t, a, writes)
	}
	if got := get(t, d, fmt.Sprintf("%0100d", 9_999)); got != "c=1;" {
		t.Errorf("the last of many reads %q", got)
	}
	if got := get(t, d, "large"); len(got) < 21*(table.MaxCell-2) {
		t.Errorf("the large one has %d bytes", len(got))
	}
}
