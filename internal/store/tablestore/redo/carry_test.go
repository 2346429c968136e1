package redo

import (
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

// TestLogAgain: where many partitions are written the log holds them, and is written anew when most of
// it is out of date. They are carried out one after the other.
func TestLogAgain(t *testing.T) {
	db := memtable.New()
	a := still(t, db.Share(), "a", nobody, 0)
	a.cfg.limits = limits{each: 10, soonDue: 100, mostDue: 50_000, soonBytes: 1000, mostBytes: 1 << 20}
	carried := func() (n int) {
		for i := range 100 {
			c, err := db.Read(t.Context(), []table.Read{{Key: key(fmt.Sprint("p", i))}})
			if err != nil {
				t.Fatal(err)
			}
			n += len(c[0].Plain)
		}
		return n
	}
	first := func() uint64 {
		get(t, a, "p0")
		a.mu.Lock()
		defer a.mu.Unlock()
		return a.own.first()
	}
	for i := range 1000 {
		mustWrite(t, a, put(fmt.Sprint("p", i%100), "c", fmt.Sprint(i), int64(i+1)))
	}
	for step := range 12 {
		if err := a.carryOut(t.Context(), a.cfg.limits.each); err != nil {
			t.Fatal(err)
		}
		if got, want := carried(), min(10*(step+1), 100); got != want {
			t.Errorf("step %d: %d partitions have been written, want %d", step, got, want)
		}
		if n := first(); n < 3 && step > 0 { // the first one gives up what was older when the log became long
			t.Errorf("step %d: the log begins with segment %d, after 1000 records", step, n)
		}
		d := still(t, db.Share(), "d", nobody, 0)
		for i := range 100 {
			if got, want := get(t, d, fmt.Sprint("p", i)), fmt.Sprint("c=", 900+i, ";"); got != want {
				t.Fatalf("step %d: d reads %q of partition %d, want %q", step, got, i, want)
			}
		}
	}
	if n := a.Stats().Due; n != 0 {
		t.Errorf("%d cells are due", n)
	}
}

// TestMostIsLoggedOnce: where all partitions are written again and again, in any order and some seldom, few cells are
// logged again when the log is shortened, and all that is due stays there, also when another log is begun.
func TestMostIsLoggedOnce(t *testing.T) {
	db := memtable.New()
	way := db.Share()
	a := still(t, way, "a", nobody, 0)
	a.cfg.limits = limits{soonDue: 1 << 20, mostDue: 1 << 20, mostBytes: 1 << 20}
	logged := 0
	way.Fail(func(c memtable.Call) memtable.Fault {
		if isRecord(c) && len(c.Write.Cells[0].Value) > 0 { // no mark
			writes, err := decodeRecord(c.Write.Cells[0].Value)
			if err != nil {
				t.Error(err)
			}
			logged += len(writes)
		}
		return memtable.None
	})
	const partitions, written = 300, 30_000
	var last [partitions]int
	random := rand.New(rand.NewPCG(1, 1))
	for i := 1; i <= written; i++ {
		p := random.IntN(partitions)
		if i%2 == 0 {
			p = random.IntN(p + 1)
		}
		last[p] = i
		mustWrite(t, a, put(fmt.Sprint("p", p), "c", fmt.Sprint(i), int64(i)))
		if i%(written/4) == 0 {
			a.mu.Lock()
			a.abandon(a.own)
			a.mu.Unlock()
		}
		if i%20 == 0 {
			if err := a.carryOut(t.Context(), 0); err != nil {
				t.Fatal(err)
			}
		}
		if i%500 == 0 {
			d := still(t, db.Share(), "d", nobody, 0)
			for p, value := range last {
				if got, want := get(t, d, fmt.Sprint("p", p)), fmt.Sprintf("c=%d;", value); got != want && value > 0 {
					t.Fatalf("after %d writes d reads %q of partition %d, want %q", i, got, p, want)
				}
			}
		}
	}
	if logged > written*5/4 {
		t.Errorf("%d cells were logged for %d", logged, written)
	}
}

// TestSeldomCarried: partitions that are written all the time are brought up to date now and then, however often the log has
// to be shortened.
func TestSeldomCarried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		way := memtable.New()
		a := New(way, Config{
			Families: "1", Owner: func() string { return "a" }, Ended: nobody, CarryEvery: 30 * time.Second,
			limits: limits{each: 100, soonDue: 1 << 20, mostDue: 1 << 20, soonBytes: 1000, mostBytes: 1 << 20},
		})
		var carried atomic.Int64
		way.Fail(func(c memtable.Call) memtable.Fault {
			if isCounter(c) {
				carried.Add(1)
			}
			return memtable.None
		})
		const partitions, steps = 20, 4
		for i := range int(steps * 30 * time.Second / (10 * time.Millisecond)) {
			mustWrite(t, a, put(fmt.Sprint("p", i%partitions), "c", "1", int64(i+1)))
			time.Sleep(10 * time.Millisecond)
		}
		if n := carried.Load(); n < (steps-1)*partitions || n > (steps+1)*partitions {
			t.Errorf("%d partitions were written, want %d in each of %d steps", n, partitions, steps)
		}
		a.mu.Lock()
		if a.bytes > 10_000 {
			t.Errorf("the log holds %d bytes", a.bytes)
		}
		a.mu.Unlock()
		if err := a.Stop(t.Context()); err != nil {
			t.Error(err)
		}
	})
}

// TestDividedMeanwhile: what was written while all else was carried out, and before the log was divided, stays when the log
// is shortened later.
func TestDividedMeanwhile(t *testing.T) {
	defer func(n uint64) { perSegment = n }(perSegment)
	perSegment = 4
	db := memtable.New()
	way := db.Share()
	a := still(t, way, "a", nobody, 0)
	a.cfg.limits = limits{soonDue: 1 << 20, mostDue: 1 << 20, soonBytes: 1000, mostBytes: 1 << 20}
	mustWrite(t, a, put("p", "c", "1", 1))
	once := false
	way.Fail(func(c memtable.Call) memtable.Fault {
		if isCounter(c) && !once {
			once = true
			mustWrite(t, a, put("seldom", "c", "1", 1))
			for i := range 100 {
				mustWrite(t, a, put("p", "c", "2", int64(i+2)))
			}
			get(t, a, "p")
		}
		return memtable.None
	})
	for _, most := range []int{100, 0} {
		if err := a.carryOut(t.Context(), most); err != nil {
			t.Fatal(err)
		}
		for i := range 100 {
			mustWrite(t, a, put("p", "c", "3", int64(i+200)))
		}
		get(t, a, "p")
	}
	if a.own.first() == 0 {
		t.Error("the log was not shortened")
	}
	if got := get(t, still(t, db.Share(), "d", nobody, 0), "seldom"); got != "c=1;" {
		t.Errorf("d reads %q", got)
	}
}

// TestUnprovenStays: what was acknowledged, and no look has proven yet, is due only later: it stays when the log before it
// is given up.
func TestUnprovenStays(t *testing.T) {
	defer func(n uint64) { perSegment = n }(perSegment)
	perSegment = 1
	for _, most := range []int{0, math.MaxInt} {
		db := memtable.New()
		a := still(t, db.Share(), "a", nobody, 0)
		a.cfg.limits = limits{soonDue: 1 << 20, mostDue: 1 << 20, mostBytes: 1 << 20}
		for i := range 200 {
			w := put(fmt.Sprint("p", i%20), "c", fmt.Sprint(i), int64(i+1))
			w[0].Followed = true
			mustWrite(t, a, w)
			if i%7 > 0 {
				continue
			}
			if err := a.carryOut(t.Context(), most); err != nil {
				t.Fatal(err)
			}
			d := still(t, db.Share(), "d", nobody, 0)
			for k := max(0, i-19); k <= i; k++ {
				if got, want := get(t, d, fmt.Sprint("p", k%20)), fmt.Sprintf("c=%d;", k); got != want {
					t.Fatalf("%d at most, after %d writes: d reads %q, want %q", most, i+1, got, want)
				}
			}
		}
		if a.own.first() == 0 {
			t.Error("the log was not shortened")
		}
	}
}

// TestHotStaysLogged: what is written all the time is not carried out where others wait for that, and is not lost
// when the log is written anew.
func TestHotStaysLogged(t *testing.T) {
	db := memtable.New()
	a := still(t, db.Share(), "a", nobody, 0)
	a.cfg.limits = limits{each: 10, soonDue: 1 << 20, mostDue: 1 << 20, soonBytes: 1000, mostBytes: 1 << 20}
	written := 0
	write := func(partitions int) {
		for i := range partitions {
			written++
			mustWrite(t, a, put(fmt.Sprint("p", i), "c", fmt.Sprint(written), int64(written)))
		}
	}
	write(100)
	for range 10 {
		write(50)
		if err := a.carryOut(t.Context(), a.cfg.limits.each); err != nil {
			t.Fatal(err)
		}
	}
	if n := a.Stats().Due; n != 50 {
		t.Errorf("%d cells are due, want those that were written all the time", n)
	}
	get(t, a, "p0")
	if n := a.own.first(); n == 0 {
		t.Error("the log was not shortened")
	}
	d := still(t, db.Share(), "d", nobody, 0)
	for i := range 50 {
		if got, want := get(t, d, fmt.Sprint("p", i)), fmt.Sprintf("c=%d;", written-49+i); got != want {
			t.Errorf("d reads %q of partition %d, want %q", got, i, want)
		}
	}
	for range 6 { // the first one finds out that they are written no more
		if err := a.carryOut(t.Context(), a.cfg.limits.each); err != nil {
			t.Fatal(err)
		}
	}
	if n := a.Stats().Due; n != 0 {
		t.Errorf("%d cells are due still", n)
	}
}

// isCounter says of a call that it writes a partition of a logged family, toLog that it writes to a
// log, isRecord that it adds something there.
func isCounter(c memtable.Call) bool { return c.Method == memtable.Write && c.Write.Key.Family == '1' }
func toLog(c memtable.Call) bool     { return c.Method == memtable.Write && c.Write.Key.Family == family }
func isRecord(c memtable.Call) bool  { return toLog(c) && !c.Write.Delete }

// TestLongNames: a log is not written anew more often where names are long.
func TestLongNames(t *testing.T) {
	for _, length := range []int{10, 100, 500} {
		synctest.Test(t, func(t *testing.T) {
			way := memtable.New()
			a := New(way, Config{
				Families: "1", Owner: func() string { return "a" }, Ended: nobody,
				limits: limits{each: 50, soonDue: 600 * (length + 20), mostDue: 800 * (length + 20), soonBytes: 10_000, mostBytes: 2000 * (length + 20)},
			})
			var logged atomic.Int64
			way.Fail(func(c memtable.Call) memtable.Fault {
				if isRecord(c) {
					logged.Add(int64(len(c.Write.Cells[0].Value)))
				}
				return memtable.None
			})
			const rounds, counters = 40, 500
			for round := range int64(rounds) {
				for from := 0; from < counters; from += 100 {
					var w []table.Write
					for i := range 100 {
						w = append(w, put(fmt.Sprintf("%0*d", length, from+i), "c", "123456", round+1)...)
					}
					mustWrite(t, a, w)
					time.Sleep(time.Millisecond)
				}
			}
			if written := int64(rounds * counters * (length + 10)); logged.Load() > 4*written {
				t.Errorf("names of %d bytes: %d bytes were logged for %d", length, logged.Load(), written)
			}
			if err := a.Stop(t.Context()); err != nil {
				t.Error(err)
			}
		})
	}
}

// TestPartitionsAway: a node does not wear itself out on partitions that take no writes, and writes
// them when they do.
func TestPartitionsAway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		way := memtable.New()
		a := New(way, Config{
			Families: "1", Owner: func() string { return "a" }, Ended: nobody,
			limits: limits{each: 50, soonDue: 100, mostDue: 100_000, soonBytes: 10_000, mostBytes: 1 << 20},
		})
		var refused atomic.Int64
		way.Fail(func(c memtable.Call) memtable.Fault {
			if isCounter(c) {
				refused.Add(1)
				return memtable.Refuse
			}
			return memtable.None
		})
		for i := range 200 {
			mustWrite(t, a, put(fmt.Sprint("p", i), "c", "1", 5))
		}
		time.Sleep(20 * time.Second)
		if n := refused.Load(); n == 0 || n > 1000 {
			t.Errorf("%d partitions were tried in 20 s", n)
		}
		way.Fail(nil)
		time.Sleep(time.Minute)
		if n := a.Stats().Due; n > 0 {
			t.Errorf("%d cells are due still", n)
		}
		if err := a.Stop(t.Context()); err != nil {
			t.Error(err)
		}
	})
}

// TestLargeLogIsClosed: a log with many partitions takes several steps, none of which is done twice, also where several nodes close it.
func TestLargeLogIsClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memtable.New()
		a := still(t, db.Share(), "a", nobody, 0)
		const counters = 200_000
		for i := 0; i < counters; i += loggedAtOnce {
			var w []table.Write
			for k := range loggedAtOnce {
				w = append(w, put(fmt.Sprint("p", i+k), "c", "1", 5)...)
			}
			mustWrite(t, a, w)
		}
		var written atomic.Int64
		var others []*Table
		for _, owner := range []string{"b", "c"} {
			way := db.Share()
			way.Fail(func(c memtable.Call) memtable.Fault {
				if isCounter(c) {
					time.Sleep(400 * time.Microsecond)
					written.Add(1)
				}
				return memtable.None
			})
			n := New(way, Config{Families: "1", Owner: func() string { return owner }, Ended: func(o string) bool { return o == "a" }})
			others = append(others, n)
		}
		time.Sleep(10 * time.Minute)
		for _, n := range others {
			if logs := n.Stats().OtherLogs; logs > 0 {
				t.Errorf("%d logs are left", logs)
			}
			if err := n.Stop(t.Context()); err != nil {
				t.Error(err)
			}
		}
		if n := written.Load(); n < counters || n > 3*counters/2 {
			t.Errorf("%d partitions were written for %d counters", n, counters)
		}
	})
}

// TestNothingLeft: a log that could not be begun leaves nothing behind.
func TestNothingLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		way := memtable.New()
		a := still(t, way, "a", nobody, 0)
		way.Fail(func(c memtable.Call) memtable.Fault {
			if isRecord(c) {
				return memtable.LoseAnswer
			}
			return memtable.None
		})
		for range 20 {
			if errs := a.Write(t.Context(), put("p", "c", "1", 1)); errs == nil || errors.Is(errs[0], table.ErrUnknown) {
				t.Errorf("a write without a log: %v", errs)
			}
		}
		time.Sleep(time.Minute)
		if ids, _, err := way.Scan(t.Context(), family, "", 1000); err != nil || len(ids) > 0 {
			t.Errorf("%d segments are left, %v", len(ids), err)
		}
	})
}

// TestShortenedLater: a log that could not be shortened is shortened later.
func TestShortenedLater(t *testing.T) {
	way := memtable.New()
	a := still(t, way, "a", nobody, 0)
	for i := range 1000 {
		mustWrite(t, a, put(fmt.Sprint("p", i), "c", fmt.Sprint(i), int64(i+1)))
	}
	way.Fail(func(c memtable.Call) memtable.Fault {
		if c.Method == memtable.Change {
			return memtable.Refuse
		}
		return memtable.None
	})
	if err := a.carryOut(t.Context(), math.MaxInt); err == nil {
		t.Error("the list could not be changed, and nobody says so")
	}
	way.Fail(nil)
	if err := a.carryOut(t.Context(), math.MaxInt); err != nil {
		t.Error(err)
	}
	get(t, a, "p0")
	if a.own.done != 1000 || a.bytes != 0 {
		t.Errorf("the log is carried out up to record %d, with %d bytes left", a.own.done, a.bytes)
	}
}

// TestFullList: a full list of logs empties, also where a log of a node's own is needed to close others.
func TestFullList(t *testing.T) {
	defer func(n int) { mostLogs = n }(mostLogs)
	mostLogs = 20
	synctest.Test(t, func(t *testing.T) {
		db := memtable.New()
		a := still(t, db.Share(), "a", nobody, 0)
		mustWrite(t, a, put("p", "c", "1", 1))
		own := a.own
		next := own.entry
		next.state, next.seen = closing, 1
		if ok, err := a.amend(t.Context(), own.id, own.entry, next); !ok || err != nil {
			t.Fatal(ok, err)
		}
		late := put("p", "c", "2", 2)
		late[0].Cells[0].Stamp = 2
		if err := a.writeCells(t.Context(), segmentKey(own.id, 0), cellsOf(2, encodeRecord(nil, late))); err != nil {
			t.Fatal(err)
		}
		for i := range mostLogs - 1 {
			id := fmt.Sprintf("%016d", i)
			if err := a.writeMark(t.Context(), id, 0); err != nil {
				t.Fatal(err)
			}
			if err := a.enlist(t.Context(), id, entry{owner: "dead"}); err != nil {
				t.Fatal(err)
			}
		}
		b := New(db.Share(), Config{Families: "1", Owner: func() string { return "b" }, Ended: func(o string) bool { return o != "b" }})
		if err := b.Load(t.Context()); err != nil {
			t.Fatal(err)
		}
		time.Sleep(3 * time.Minute)
		if n := b.Stats().OtherLogs; n > 0 {
			t.Errorf("%d logs are left", n)
		}
		if got := get(t, b, "p"); got != "c=2;" {
			t.Errorf("b reads %q", got)
		}
		if err := b.Stop(t.Context()); err != nil {
			t.Error(err)
		}
	})
}
