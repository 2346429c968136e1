package redo

import (
	"context"
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

// forgetful is a database that dies and comes back without the last seconds, and its nodes.
type forgetful struct {
	*testing.T
	db    *memtable.Table
	ways  []*memtable.Table
	nodes []*Table
	mu    sync.Mutex
	ended []string
}

func (f *forgetful) start() *Table {
	owner, way := fmt.Sprint("node ", len(f.nodes)), f.db.Share()
	n := New(way, Config{
		Families: "1", Owner: func() string { return owner },
		Ended: func(owner string) bool { f.mu.Lock(); defer f.mu.Unlock(); return slices.Contains(f.ended, owner) },
	})
	f.ways, f.nodes = append(f.ways, way), append(f.nodes, n)
	return n
}

// kill has a node end without a word.
func (f *forgetful) kill(i int) {
	f.ways[i].Close()
	ctx, end := context.WithCancel(context.Background())
	end()
	f.nodes[i].Stop(ctx)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.ended = append(f.ended, fmt.Sprint("node ", i))
}

func (f *forgetful) expect(n *Table, want string) {
	f.Helper()
	if got := get(f.T, n, "p"); got != want {
		f.Errorf("%s reads %q, want %q", n.cfg.Owner(), got, want)
	}
}

// TestDatabaseForgets: what living nodes have counted is there again when a database has lost it, and
// what comes after that is seen by all, and stays when its node dies.
func TestDatabaseForgets(t *testing.T) {
	for _, kept := range []int{0, 1, 30, 300, 700, 1000} { // records
		t.Run(fmt.Sprint("kept=", kept), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := &forgetful{T: t, db: memtable.New()}
				a, b := f.start(), f.start()
				write := func(from, to int) {
					for i := from; i < to; i++ {
						mustWrite(t, a, put("p", "c", fmt.Sprint(i), int64(i+1)))
					}
				}
				mustWrite(t, a, put("q", "c", "1", 1))
				write(0, kept)
				restore := f.db.Checkpoint()
				write(kept, 1000)
				last := "c=999;"
				f.expect(b, last)
				if kept == 1000 {
					time.Sleep(35 * time.Second) // it has lost that they were carried out
				}
				memtable.Die(restore, 20*time.Second, f.ways...)
				time.Sleep(5 * time.Second)
				f.expect(a, last)
				f.expect(b, last)
				f.expect(f.start(), last)
				mustWrite(t, a, put("p", "c", "after", 5000))
				f.expect(b, "c=after;")
				for i := range 1000 {
					mustWrite(t, a, put("r", "c", fmt.Sprint(i), int64(i+1)))
				}
				time.Sleep(2 * time.Minute) // in which the log is shortened
				f.kill(0)
				time.Sleep(5 * time.Minute)
				f.expect(b, "c=after;")
				if got := get(t, b, "q"); got != "c=1;" {
					t.Errorf("%q is left of what was carried out once", got)
				}
				f.expect(f.start(), "c=after;")
				for i := range f.nodes {
					if i > 0 {
						f.nodes[i].Stop(t.Context())
					}
				}
				f.finish("c=after;")
			})
		})
	}
}

// finish looks at what is left in the database when all nodes have ended.
func (f *forgetful) finish(want string) {
	f.Helper()
	contents, err := f.db.Read(f.Context(), []table.Read{{Key: key("p")}, {Key: listKey}})
	if err != nil {
		f.Fatal(err)
	}
	if got := contents[0].Plain; len(got) != 1 || got[0].Name+"="+string(got[0].Value)+";" != want {
		f.Errorf("the table holds %v, want %s", got, want)
	}
	if left, err := parseList(contents[1].Guarded); err != nil || len(left.logs) > 0 {
		f.Errorf("%d logs are left, %v", len(left.logs), err)
	}
}

// TestLogDamaged: a log of which a part is missing hides nothing for long, whoever notices it, and does
// not stay.
func TestLogDamaged(t *testing.T) {
	const records = 700
	for _, lost := range [][2]uint64{{1, 1}, {1, records}, {200, 300}, {256, 256}, {257, 257}, {500, records}, {records, records}} {
		for _, more := range []int{0, 1, 300} { // that the node writes before anybody looks
			for _, dies := range []bool{false, true} {
				if dies && lost[1] < records {
					continue // a database that dies loses what came last
				}
				t.Run(fmt.Sprint("lost=", lost, "/more=", more, "/dies=", dies), func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) {
						f := &forgetful{T: t, db: memtable.New()}
						a, b := f.start(), f.start()
						for i := range records {
							mustWrite(t, a, put("p", "c", fmt.Sprint(i), int64(i+1)))
						}
						f.expect(b, fmt.Sprintf("c=%d;", records-1))
						f.loseRecords(a, lost[0], lost[1])
						for i := range more {
							mustWrite(t, a, put("p", "c", fmt.Sprint(records+i), int64(records+i+1)))
						}
						want := fmt.Sprintf("c=%d;", records+more-1)
						if dies {
							time.Sleep(10 * time.Second)
							f.kill(0)
						}
						time.Sleep(time.Minute)
						if dies && more == 0 { // all may be lost that was not carried out
							want = ""
						}
						f.check(f.start(), want)
						f.check(b, want)
						mustWrite(t, b, put("p", "c", "after", 5000))
						f.expect(f.start(), "c=after;")
						for i := range f.nodes {
							if i > 0 || !dies {
								f.nodes[i].Stop(t.Context())
							}
						}
						last := f.start()
						f.mu.Lock()
						f.ended = []string{"node 0", "node 1", "node 2", "node 3"}
						f.mu.Unlock()
						time.Sleep(time.Minute)
						last.Stop(t.Context())
						f.finish("c=after;")
					})
				})
			}
		}
	}
}

// check is expect, where want is not empty.
func (f *forgetful) check(n *Table, want string) {
	f.Helper()
	if got := get(f.T, n, "p"); want != "" && got != want {
		f.Errorf("%s reads %q, want %q", n.cfg.Owner(), got, want)
	}
}

// loseRecords takes some of a node's records from the database.
func (f *forgetful) loseRecords(n *Table, from, to uint64) {
	n.mu.Lock()
	id := n.own.id
	n.mu.Unlock()
	for number := from; number <= to; number++ {
		for _, segment := range []uint64{segmentOf(number), segmentOf(number + 1)} {
			errs := f.db.Write(f.Context(), []table.Write{{Key: segmentKey(id, segment), Cells: []table.Cell{{Name: cellOf(number, markChunk)}}, Stamp: table.MaxStamp, Delete: true}})
			if errs != nil {
				f.Fatal(errs)
			}
		}
	}
}

// TestLogTornTwice: what a quorum's read misses, since it is no snapshot, is not lost: another record is
// missing each time.
func TestLogTornTwice(t *testing.T) {
	db := memtable.New()
	lag := &lagging{Table: db.Share()}
	a, b := still(t, db.Share(), "a", nobody, 0), still(t, lag, "b", nobody, 0)
	write := func(from, to int) {
		for i := from; i <= to; i++ {
			mustWrite(t, a, put("p", "c", fmt.Sprint(i), int64(i)))
		}
	}
	write(1, 10)
	for from := 11; from < 17; from += 2 {
		get(t, b, "p")
		write(from, from+1)
		lag.hidden = uint64(from)
	}
	get(t, b, "p")
	get(t, b, "p")
	if l := logOf(t, b, "a"); l.state != open {
		t.Error("a log that lacks nothing was closed")
	}
}

// lagging reads logs without one record, once.
type lagging struct {
	*memtable.Table
	hidden uint64
}

func (l *lagging) Read(ctx context.Context, reads []table.Read) ([]table.Content, error) {
	contents, err := l.Table.Read(ctx, reads)
	for i := range contents {
		all := len(contents[i].Plain)
		contents[i].Plain = slices.DeleteFunc(contents[i].Plain, func(c table.Cell) bool {
			return l.hidden > 0 && reads[i].Key.Family == family && c.Name == cellOf(l.hidden, markChunk)
		})
		if len(contents[i].Plain) < all {
			l.hidden = 0
		}
	}
	return contents, err
}

// TestDiesWhileShortening: the database dies while the list of logs is changed, and is back before that
// call gives up: what was carried out just before is not there any more.
func TestDiesWhileShortening(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &forgetful{T: t, db: memtable.New()}
		a, b := f.start(), f.start()
		mustWrite(t, a, put("p", "c", "old", 1))
		for i := range 1200 {
			mustWrite(t, a, put("q", "c", fmt.Sprint(i), int64(i+1)))
		}
		time.Sleep(25 * time.Second)
		lose := f.db.Checkpoint()
		var died, away atomic.Bool
		for _, way := range f.ways {
			way.Fail(func(c memtable.Call) memtable.Fault {
				if c.Method == memtable.Change && died.CompareAndSwap(false, true) {
					away.Store(true)
					time.AfterFunc(8*time.Second, func() {
						lose()
						away.Store(false)
					})
					return memtable.Lose
				}
				if away.Load() {
					return memtable.Refuse
				}
				return memtable.None
			})
		}
		time.Sleep(2 * time.Minute)
		if !died.Load() {
			t.Fatal("the log was not shortened")
		}
		f.expect(a, "c=old;")
		f.expect(b, "c=old;")
		f.stop()
	})
}

// TestDiesDuringALook: one look lasts as long as the database is away. Its node, which had yet to give up the front
// of its log, learns of the death all the same.
func TestDiesDuringALook(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memtable.New()
		way := db.Share()
		a := still(t, way, "a", nobody, 0)
		a.cfg.limits.keep = mostLost
		mustWrite(t, a, put("p", "c", "old", 1))
		fill(t, a)
		lose := db.CheckpointOf(func(k table.Key) bool { return k == key("p") })
		if err := a.carryOut(t.Context(), math.MaxInt); err != nil {
			t.Fatal(err)
		}
		time.Sleep(mostLost - time.Second)
		get(t, a, "p")
		back := time.Now().Add(time.Minute)
		time.AfterFunc(time.Second, lose)
		way.Fail(func(memtable.Call) memtable.Fault {
			time.Sleep(time.Until(back))
			return memtable.None
		})
		time.Sleep(time.Second)
		a.carryOut(t.Context(), math.MaxInt)
		if got := get(t, still(t, db, "b", nobody, 0), "p"); got != "c=old;" {
			t.Errorf("%q is left", got)
		}
	})
}

// TestPartitionForgetsMore: servers forget different times: the list may still know that a log was
// shortened, when a partition has lost what was carried out before.
func TestPartitionForgetsMore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &forgetful{T: t, db: memtable.New()}
		a, b := f.start(), f.start()
		mustWrite(t, a, put("p", "c", "old", 1))
		fill(t, a)
		for a.Stats().Due > 0 {
			time.Sleep(10 * time.Millisecond)
		}
		time.Sleep(5 * time.Second)
		f.kill(0)
		memtable.Die(func() {
			f.db.Checkpoint()()
			f.db.Write(t.Context(), []table.Write{{Key: key("p"), Cells: []table.Cell{{Name: "c"}}, Stamp: 1, Delete: true}})
		}, 20*time.Second, f.ways...)
		time.Sleep(2 * time.Minute)
		f.expect(b, "c=old;")
		f.stop()
	})
}

// listed returns how many logs are on the list that have come so far.
func (f *forgetful) listed(s state) (n int) {
	contents, err := f.db.Read(f.Context(), []table.Read{{Key: listKey}})
	if err != nil {
		f.Fatal(err)
	}
	l, err := parseList(contents[0].Guarded)
	if err != nil {
		f.Fatal(err)
	}
	for _, e := range l.logs {
		if e.state == s {
			n++
		}
	}
	return n
}

// TestCarriedAndLost: what a dead node had logged was carried out just before the database died, which has lost
// that, but not that the list says so. It is there again at once, also if all nodes have died with it.
func TestCarriedAndLost(t *testing.T) {
	for _, all := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			f := &forgetful{T: t, db: memtable.New()}
			a, b := f.start(), f.start()
			mustWrite(t, a, put("p", "c", "old", 1))
			time.Sleep(20 * time.Second)
			lose := f.db.CheckpointOf(func(k table.Key) bool { return k == key("p") })
			f.kill(0)
			for f.listed(carried) == 0 {
				time.Sleep(100 * time.Millisecond)
			}
			f.expect(b, "c=old;")
			if all {
				f.kill(1)
			}
			memtable.Die(lose, 20*time.Second, f.ways...)
			n := f.start()
			f.expect(n, "c=old;")
			time.Sleep(2 * time.Minute)
			f.expect(n, "c=old;")
			f.expect(f.start(), "c=old;")
			f.stop()
		})
	}
}

// TestStoppedAndLost: a node has stopped in order just before the database died, which has lost what the
// node had carried out then, but not what became of its log.
func TestStoppedAndLost(t *testing.T) {
	for _, all := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			f := &forgetful{T: t, db: memtable.New()}
			a, b := f.start(), f.start()
			mustWrite(t, a, put("p", "c", "old", 1))
			fill(t, a)
			lose := f.db.CheckpointOf(func(k table.Key) bool { return k == key("p") })
			for i, n := range f.nodes {
				if i > 0 && !all {
					break
				}
				if err := n.Stop(t.Context()); err != nil {
					t.Error(err)
				}
			}
			if !all {
				f.expect(b, "c=old;")
			}
			memtable.Die(lose, 20*time.Second, f.ways...)
			f.expect(f.start(), "c=old;")
			time.Sleep(2 * time.Minute)
			f.expect(f.start(), "c=old;")
			f.stop()
			if held, err := f.db.Read(t.Context(), []table.Read{{Key: key("p")}}); err != nil || len(held[0].Plain) != 1 {
				t.Errorf("its partition holds %v, %v", held, err)
			}
		})
	}
}

// TestDiesWhileCarrying: what a long step has yet to carry out, or has in the seconds that are lost, is
// logged again soon.
func TestDiesWhileCarrying(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const counters = 10_000
		f := &forgetful{T: t, db: memtable.New()}
		a, b := f.start(), f.start()
		time.Sleep(25 * time.Second)
		lose := f.db.Checkpoint()
		var all []table.Write
		for i := range counters {
			all = append(all, put(fmt.Sprint(i), "c", "1", 1)...)
		}
		mustWrite(t, a, all)
		f.ways[0].Fail(func(c memtable.Call) memtable.Fault {
			if isCounter(c) {
				time.Sleep(time.Millisecond)
			}
			return memtable.None
		})
		for due := a.Stats().Due; due == counters || due == 0; due = a.Stats().Due {
			time.Sleep(100 * time.Millisecond)
		}
		memtable.Die(lose, 15*time.Second, f.ways...)
		time.Sleep(10 * time.Second)
		lost := 0
		for i := range counters {
			if get(t, b, fmt.Sprint(i)) == "" {
				lost++
			}
		}
		if lost > 0 {
			t.Errorf("%d of %d counters are lost to others", lost, counters)
		}
		f.stop()
	})
}

func (f *forgetful) stop() {
	for _, n := range f.nodes {
		stopInTime(n) // one that was killed can't
	}
}

// stopInTime stops a node, which has a minute for that.
func stopInTime(n *Table) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	return n.Stop(ctx)
}

// fill writes more records than two segments hold.
func fill(t *testing.T, n *Table) {
	t.Helper()
	for i := range 600 {
		mustWrite(t, n, put("q", "c", fmt.Sprint(i), int64(i+1)))
	}
}

// TestSegmentLost: a whole segment is gone, its first mark included, and the one before it is not.
func TestSegmentLost(t *testing.T) {
	for _, dies := range []bool{false, true} {
		t.Run(fmt.Sprint("dies=", dies), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := &forgetful{T: t, db: memtable.New()}
				a, b := f.start(), f.start()
				for i := range 300 {
					mustWrite(t, a, put("p", "c", fmt.Sprint(i), int64(i+1)))
				}
				f.expect(b, "c=299;")
				a.mu.Lock()
				lost := segmentKey(a.own.id, 1)
				a.mu.Unlock()
				want := "c=299;"
				if dies {
					f.kill(0)
					want = "c=255;"
				}
				memtable.Die(func() {
					f.db.Checkpoint()()
					f.db.Write(t.Context(), []table.Write{{Key: lost, Cells: []table.Cell{{Name: "\x00"}, {Name: lastName}}, Stamp: 2, Delete: true, Between: true}})
				}, 20*time.Second, f.ways...)
				time.Sleep(2 * time.Minute)
				f.expect(b, want)
				f.expect(f.start(), want)
				f.stop()
			})
		})
	}
}

// TestLoggedAgainPiecemeal: where some writes fail, what is due is logged again all the same, and then
// carried out.
func TestLoggedAgainPiecemeal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &forgetful{T: t, db: memtable.New()}
		a := f.start()
		var all []table.Write
		for i := range 50_000 {
			all = append(all, put(fmt.Sprint("counter ", i), "c", "123456", 1)...)
		}
		mustWrite(t, a, all)
		records := 0
		f.ways[0].Fail(func(c memtable.Call) memtable.Fault {
			if isRecord(c) {
				if records++; records%10 == 0 {
					return memtable.Refuse
				}
			}
			return memtable.None
		})
		a.mu.Lock()
		a.abandon(a.own)
		a.mu.Unlock()
		time.Sleep(5 * time.Minute)
		if due := a.Stats().Due; due > 0 {
			t.Errorf("%d cells are due still", due)
		}
		f.ways[0].Fail(nil)
		f.stop()
	})
}

// TestStopWhileAway: a node that stops while the database is away waits for it as long as it may.
func TestStopWhileAway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &forgetful{T: t, db: memtable.New()}
		a, b := f.start(), f.start()
		lose := f.db.Checkpoint()
		mustWrite(t, a, put("p", "c", "1", 1))
		stopped := make(chan error)
		time.AfterFunc(2*time.Second, func() { stopped <- stopInTime(a) })
		memtable.Die(lose, 10*time.Second, f.ways...)
		if err := <-stopped; err != nil {
			t.Error(err)
		}
		f.expect(b, "c=1;")
		f.stop()
	})
}

// TestDiesDuringACarry: the database dies while a call carries out, of which one write was acknowledged and
// another one hangs. The call ends after the node has found out that the database has lost something.
func TestDiesDuringACarry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &forgetful{T: t, db: memtable.New()}
		a, b := f.start(), f.start()
		mustWrite(t, a, put("z", "c", "1", 1))
		time.Sleep(25 * time.Second)
		lose := f.db.Checkpoint()
		mustWrite(t, a, put("q", "c", "1", 1))
		mustWrite(t, a, put("p", "c", "1", 1)) // acknowledged; carried out first, since it is taken from the list's end
		f.expect(b, "c=1;")
		var hung atomic.Bool
		release := make(chan struct{})
		f.ways[0].Fail(func(c memtable.Call) memtable.Fault {
			if isCounter(c) && c.Write.Key == key("q") && hung.CompareAndSwap(false, true) {
				<-release
				return memtable.Lose
			}
			return memtable.None
		})
		for !hung.Load() {
			time.Sleep(100 * time.Millisecond)
		}
		memtable.Die(lose, 6*time.Second, f.ways...)
		time.Sleep(2500 * time.Millisecond) // looks find out
		close(release)                      // 8.5 s after it began: callTime is 10 s
		time.Sleep(2 * time.Minute)
		f.expect(b, "c=1;")
		f.expect(f.start(), "c=1;")
		f.stop()
	})
}

// TestDiesBeforeLogIsClosed: the database dies between the last carrying out of a node that stops and the closing of its
// log, and is back before the time to stop is over.
func TestDiesBeforeLogIsClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &forgetful{T: t, db: memtable.New()}
		a, b := f.start(), f.start()
		time.Sleep(2 * time.Second)
		mustWrite(t, a, put("z", "c", "1", 1))
		lose := f.db.Checkpoint()
		mustWrite(t, a, put("p", "c", "1", 1))
		f.expect(b, "c=1;")
		carried, died := make(chan struct{}), make(chan struct{})
		var once, held atomic.Bool
		f.ways[0].Fail(func(c memtable.Call) memtable.Fault {
			if isCounter(c) {
				once.Store(true)
			}
			if once.Load() && c.Method == memtable.Read && c.Read.Key == listKey && a.Stats().Due == 0 {
				if held.CompareAndSwap(false, true) { // all is carried out: the next look is that before the log is closed
					close(carried)
				}
				<-died
				return memtable.Refuse
			}
			return memtable.None
		})
		stopped := make(chan error)
		go func() { stopped <- stopInTime(a) }()
		<-carried
		time.AfterFunc(time.Second, func() { close(died) })
		memtable.Die(lose, 6*time.Second, f.ways...)
		<-stopped
		time.Sleep(time.Minute)
		f.expect(b, "c=1;")
		f.stop()
	})
}

// TestAwayForLong: the database dies just after some counters were carried out, of more than one step takes, and
// is away until the node has tried to carry out the next ones.
func TestAwayForLong(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &forgetful{T: t, db: memtable.New()}
		b, few := f.start(), defaults
		few.each = 2
		way := f.db.Share()
		a := New(way, Config{Families: "1", Owner: func() string { return "a" }, Ended: nobody, limits: few})
		f.ways, f.nodes = append(f.ways, way), append(f.nodes, a)
		time.Sleep(25 * time.Second)
		lose := f.db.Checkpoint()
		time.Sleep(3 * time.Second)
		for _, id := range []string{"p", "q", "r", "s", "t", "u"} {
			mustWrite(t, a, put(id, "c", "1", 1))
		}
		f.expect(b, "c=1;")
		time.Sleep(2500 * time.Millisecond)
		if due := a.Stats().Due; due != 4 {
			t.Fatal(due, "cells are due")
		}
		memtable.Die(lose, 40*time.Second, f.ways...) // 5.5 s after the checkpoint
		time.Sleep(3 * time.Minute)
		for _, id := range []string{"p", "q", "r", "s", "t", "u"} {
			if got := get(t, b, id); got != "c=1;" {
				t.Errorf("%s is %q", id, got)
			}
		}
		f.stop()
	})
}

// TestShortenedAndClosed: a log is closed just after it was shortened. Then the database dies: its list has forgotten
// both, and the segments have not forgotten that they were deleted.
func TestShortenedAndClosed(t *testing.T) {
	for _, end := range []string{"stops", "crashes", "is damaged"} {
		t.Run(end, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := &forgetful{T: t, db: memtable.New()}
				a, b := f.start(), f.start()
				fill(t, a)
				time.Sleep(58 * time.Second)
				mustWrite(t, a, put("p", "c", "1", 1))
				f.expect(b, "c=1;")
				time.Sleep(time.Second)
				lose := f.db.CheckpointOf(func(k table.Key) bool { return k == key("p") || k == listKey })
				time.Sleep(1500 * time.Millisecond) // the log is shortened, and p carried out
				switch end {
				case "stops":
					if err := a.Stop(t.Context()); err != nil {
						t.Error(err)
					}
				case "is damaged":
					mustWrite(t, a, put("q", "c", "2", 1000))
					mustWrite(t, a, put("q", "c", "3", 1001))
					f.loseRecords(a, a.written-1, a.written-1)
					time.Sleep(3 * time.Second) // b finds that out
					fallthrough
				default:
					f.kill(0)
				}
				time.Sleep(3 * time.Second) // b closes it
				memtable.Die(lose, 20*time.Second, f.ways...)
				f.mu.Lock()
				f.ended = []string{"node 0"} // of one that has stopped the registry tells later
				f.mu.Unlock()
				time.Sleep(time.Minute)
				f.expect(b, "c=1;")
				f.expect(f.start(), "c=1;")
				f.stop()
			})
		})
	}
}

// mortal returns two nodes, of which the first one has ended when that is told.
func mortal(t *testing.T, db, way *memtable.Table) (a, b *Table, over *atomic.Bool) {
	over = new(atomic.Bool)
	ended := func(owner string) bool { return owner == "a" && over.Load() }
	return still(t, way, "a", ended, 0), still(t, db.Share(), "b", ended, 0), over
}

// TestEndedBeforeLoggedAgain: the database has lost what a node had logged. Before the node has logged that again its life
// is ended, as others do with one that the database has lost, and they close its next log. It is logged again all the same.
func TestEndedBeforeLoggedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memtable.New()
		way := db.Share()
		a, b, over := mortal(t, db, way)
		a.cfg.Owner = func() string {
			if over.Load() {
				return "a'"
			}
			return "a"
		}
		mustWrite(t, a, put("z", "c", "1", 1))
		lose := db.Checkpoint()
		mustWrite(t, a, put("p", "c", "1", 1))
		memtable.Die(lose, 20*time.Second, way)
		mustWrite(t, a, put("q", "c", "1", 1)) // in another log
		over.Store(true)
		for range 20 {
			b.caretake()
			time.Sleep(time.Second)
		}
		mustWrite(t, a, put("r", "c", "1", 1))
		if err := a.carryOut(t.Context(), math.MaxInt); err != nil {
			t.Error(err)
		}
		for _, id := range []string{"q", "r", "p"} {
			if got := get(t, b, id); got != "c=1;" {
				t.Errorf("%s is %q", id, got)
			}
		}
	})
}

// TestReadWhileAway: what a node has carried out just before the database dies is logged again though others have closed the
// log that held it, and somebody has asked the node for that counter while the database was away.
func TestReadWhileAway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memtable.New()
		way := db.Share()
		a, b, over := mortal(t, db, way)
		mustWrite(t, a, put("p", "c", "old", 1))
		time.Sleep(time.Minute)
		get(t, a, "p")
		lose := db.Checkpoint()
		mustWrite(t, a, put("p", "c", "new", 2))
		if err := a.carryOut(t.Context(), math.MaxInt); err != nil {
			t.Fatal(err)
		}
		over.Store(true)
		for range 8 {
			b.caretake()
			time.Sleep(time.Second)
		}
		get(t, a, "q") // a hears that its log was closed, and carried out
		way.Fail(func(memtable.Call) memtable.Fault { return memtable.Refuse })
		soon, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		a.Read(soon, []table.Read{{Key: key("p"), Plain: true}})
		cancel()
		lose()
		way.Fail(nil)
		get(t, a, "q")
		if err := a.carryOut(t.Context(), math.MaxInt); err != nil {
			t.Error(err)
		}
		if got := get(t, b, "p"); got != "c=new;" {
			t.Errorf("%q is left", got)
		}
	})
}
