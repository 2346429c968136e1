package registry

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

func init() { mostSkipped = 1 } // so that lives are numbered 1, 2, 3 …

func open(t *testing.T, db table.Table, node string) *Registry {
	t.Helper()
	r, err := Open(t.Context(), db, Config{Node: node})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		r.stop()
		r.wg.Wait()
	})
	return r
}

// alive asks the table whether a life goes on.
func alive(t *testing.T, db table.Table, s *Self) bool {
	t.Helper()
	name := liveCell + string(s.ID[:])
	contents, err := db.Read(t.Context(), []table.Read{{Key: partition, From: name, To: name + "\x00"}})
	if err != nil {
		t.Fatal(err)
	}
	return len(contents[0].Guarded) == 1
}

// show writes lives as "epoch node ending", by epoch.
func show(lives []Life) (s string) {
	for _, l := range lives {
		s += fmt.Sprintf("%d %s %d\n", l.Epoch, l.Node, l.Ending)
	}
	return s
}

func expect(t *testing.T, r *Registry, want string) {
	t.Helper()
	if err := r.Refresh(t.Context()); err != nil {
		t.Fatal(err)
	}
	if got := show(r.List()); got != want {
		t.Errorf("the registry lists\n%swant\n%s", got, want)
	}
}

func TestStartEndsFormerLife(t *testing.T) {
	db := memtable.New()
	a, b := open(t, db, "a"), open(t, db, "b")
	first := a.Self()
	if first.Epoch != 1 || b.Self().Epoch != 2 || !alive(t, db, first) {
		t.Fatalf("epochs %d and %d", first.Epoch, b.Self().Epoch)
	}
	again := open(t, db, "a")
	if alive(t, db, first) || !alive(t, db, again.Self()) || !alive(t, db, b.Self()) {
		t.Error("a start ends the former life of its node, and no other")
	}
	expect(t, b, "1 a 1\n2 b 0\n3 a 0\n")
	if b.Known() != 1 || b.Ending(first.ID) != 1 || b.EndingOf(1) != 1 || b.Ending(b.Self().ID) != 0 || b.EndingOf(3) != 0 {
		t.Errorf("%d endings known, that of life 1 is %d, %d", b.Known(), b.Ending(first.ID), b.EndingOf(1))
	}
	if err := b.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	expect(t, again, "1 a 1\n2 b 2\n3 a 0\n")
	if err := again.End(t.Context(), b.Self().ID); err != nil {
		t.Errorf("end what has ended: %v", err)
	}
	if err := again.End(t.Context(), ID{1}); err == nil {
		t.Error("a life that never was can be ended")
	}
}

// TestReplace has a node go on whose life others have ended, also where another
// process has begun one under its name: they must not end each other in turn.
func TestReplace(t *testing.T) {
	db := memtable.New()
	zombie := open(t, db, "a")
	old := zombie.Self()
	successor := open(t, db, "a")
	var wg sync.WaitGroup
	lives := make([]*Self, 5)
	for i := range lives {
		wg.Go(func() {
			var err error
			if lives[i], err = zombie.Replace(t.Context(), old); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	for _, l := range lives {
		if l != lives[0] || l == old {
			t.Fatalf("new lives %v for %v", lives, old)
		}
	}
	if !alive(t, db, lives[0]) || !alive(t, db, successor.Self()) || zombie.Self() != lives[0] {
		t.Error("the new life ended another, or does not go on")
	}
	expect(t, successor, "1 a 1\n2 a 0\n3 a 0\n")
}

// TestReplaceAfterFailure: a life may have begun though the node was not told so. The
// node then takes that one, and leaves none behind in which nobody lives.
func TestReplaceAfterFailure(t *testing.T) {
	db := memtable.New()
	own := db.Share()
	a, b := open(t, own, "a"), open(t, db, "b")
	old := a.Self()
	if err := b.End(t.Context(), old.ID); err != nil {
		t.Fatal(err)
	}
	own.Fail(func(c memtable.Call) memtable.Fault {
		switch c.Method {
		case memtable.Change:
			return memtable.LoseAnswer
		case memtable.Settle:
			return memtable.Refuse
		}
		return memtable.None
	})
	if _, err := a.Replace(t.Context(), old); err == nil {
		t.Fatal("a life begins though nobody knows whether it did")
	}
	own.Fail(nil)
	if _, err := a.Replace(t.Context(), old); err != nil {
		t.Fatal(err)
	}
	expect(t, b, "1 a 1\n2 b 0\n3 a 0\n")
}

// TestIdleNodeIsReplaced: a node that does nothing learns of its end by itself, so
// that its next operation need not fail.
func TestIdleNodeIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memtable.New()
		a, b := open(t, db, "a"), open(t, db, "b")
		old := a.Self()
		if err := b.End(t.Context(), old.ID); err != nil {
			t.Fatal(err)
		}
		// The first renewal finds the end, the second one what came of it: both nodes
		// renew at the same moment.
		time.Sleep(21 * time.Second)
		synctest.Wait()
		if a.Self() == old || !alive(t, db, a.Self()) {
			t.Error("the life that others have ended was not replaced")
		}
		if b.Known() != 1 {
			t.Error("a node does not hear of endings by itself")
		}
		for _, l := range b.List() {
			if age := time.Since(l.Seen); l.Ending == 0 && age > 12*time.Second {
				t.Errorf("life %d was seen %v ago", l.Epoch, age)
			}
		}
	})
}

// TestGoneNodesEnd: a node that crashed, and whose name no other takes, is ended by the
// others. One that nobody could hear is not, since the database was away.
func TestGoneNodesEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memtable.New()
		own := db.Share()
		a, b, gone := open(t, own, "a"), open(t, db, "b"), open(t, db.Share(), "gone")
		gone.stop()
		time.Sleep(goneAfter / 2)
		expect(t, a, "1 a 0\n2 b 0\n3 gone 0\n")
		time.Sleep(goneAfter)
		expect(t, a, "1 a 0\n2 b 0\n3 gone 1\n")

		for _, way := range []*memtable.Table{own, db} {
			way.Fail(func(memtable.Call) memtable.Fault { return memtable.Refuse })
		}
		time.Sleep(2 * goneAfter)
		own.Fail(nil)
		time.Sleep(5 * time.Minute)
		db.Fail(nil)
		time.Sleep(time.Minute)
		expect(t, b, "1 a 0\n2 b 0\n3 gone 1\n")
	})
}

func TestReachReadsWhatOthersKnow(t *testing.T) {
	db := memtable.New()
	a, b := open(t, db, "a"), open(t, db, "b")
	if err := a.Reach(t.Context(), mostLost+1, nil); err == nil {
		t.Error("an ending that never was is reached")
	}
	open(t, db, "b")
	if a.Known() != 0 || a.Knows(3) {
		t.Fatal("a node knows what it has not read")
	}
	if err := a.Reach(t.Context(), 1, []uint64{3}); err != nil || a.Ending(b.Self().ID) != 1 || !a.Knows(3) {
		t.Errorf("ending 1 is reached: %v, life 2 ended with %d", err, a.Ending(b.Self().ID))
	}
	reads := 0
	db.Fail(func(memtable.Call) memtable.Fault {
		reads++
		return memtable.None
	})
	if err := a.Reach(t.Context(), 1, []uint64{1, 2, 3}); err != nil || reads > 0 {
		t.Errorf("what is known is read %d times, %v", reads, err)
	}
}

// TestReachEntersWhatIsLost: the database has lost lives that counters still know, and how many had ended.
func TestReachEntersWhatIsLost(t *testing.T) {
	db := memtable.New()
	a, b := open(t, db, "a"), open(t, db, "b")
	if err := a.Reach(t.Context(), 2, []uint64{5, 2, 4, 5}); err != nil {
		t.Fatal(err)
	}
	expect(t, b, "0  1\n0  2\n1 a 0\n2 b 0\n4  4\n5  3\n")
	if c := open(t, db, "c"); c.Self().Epoch != 6 || b.First(4) != 1 || b.Next(2) != 4 {
		t.Errorf("epoch %d follows, the first that lives is %d, %d follows 2", c.Self().Epoch, b.First(4), b.Next(2))
	}
	if err := a.Reach(t.Context(), 3*maxEnded, nil); err != nil || a.Known() != 3*maxEnded {
		t.Errorf("%d endings are known, %v", a.Known(), err)
	}
}

// TestUnknownChanges begins and ends lives while the outcome of each change is
// unknown: none begins twice, none is lost.
func TestUnknownChanges(t *testing.T) {
	for _, fault := range []memtable.Fault{memtable.Lose, memtable.LoseAnswer, memtable.Late} {
		db := memtable.New()
		changes := 0
		db.Fail(func(c memtable.Call) memtable.Fault {
			if c.Method != memtable.Change {
				return memtable.None
			}
			if changes++; changes%2 == 1 {
				return fault
			}
			return memtable.None
		})
		for range 3 {
			open(t, db, "a")
		}
		b := open(t, db, "b")
		if err := b.Close(t.Context()); err != nil {
			t.Errorf("fault %d: %v", fault, err)
		}
		db.DeliverAll()
		db.Fail(nil)
		expect(t, open(t, db, "c"), "1 a 1\n2 a 2\n3 a 0\n4 b 3\n5 c 0\n")
	}
}

func TestManyAtOnce(t *testing.T) {
	const nodes, starts = 6, 5
	db := memtable.New()
	var wg sync.WaitGroup
	for n := range nodes {
		wg.Go(func() {
			for range starts {
				r, err := Open(context.Background(), db, Config{Node: fmt.Sprint(n)})
				if err != nil {
					t.Error(err)
					return
				}
				r.stop()
				r.wg.Wait()
			}
		})
	}
	wg.Wait()
	r := open(t, db, "last")
	epochs := make(map[uint64]bool)
	live := 0
	for _, l := range r.List() {
		epochs[l.Epoch] = true
		if l.Ending == 0 {
			live++
		}
	}
	if len(epochs) != nodes*starts+1 || live != nodes+1 || r.Known() != nodes*(starts-1) {
		t.Errorf("%d epochs, %d live, %d endings", len(epochs), live, r.Known())
	}
}

func TestEpochs(t *testing.T) {
	var e *epochs
	expect := func(ending, want uint64) {
		t.Helper()
		if got := e.first(ending); got != want {
			t.Errorf("with lives %v, up to %d the first is %d, want %d", e.numbers, ending, got, want)
		}
	}
	e = newEpochs(nil)
	expect(0, 1)
	expect(5, 1)
	e = newEpochs([]Life{{Epoch: 0, Ending: 7}, {Epoch: 10}, {Epoch: 20, Ending: 1}})
	expect(1, 1)
	e = newEpochs([]Life{{Epoch: 10, Ending: 2}, {Epoch: 20, Ending: 1}, {Epoch: 30}, {Epoch: 40, Ending: 3}})
	expect(0, 1)
	expect(1, 1)
	expect(2, 21)
	expect(3, 21)
	e = newEpochs([]Life{{Epoch: 10, Ending: 2}, {Epoch: 20, Ending: 1}, {Epoch: 30, Ending: 4}, {Epoch: 40, Ending: 3}})
	expect(2, 21)
	expect(3, 21)
	expect(4, 41)
}

func TestStampsRise(t *testing.T) {
	clock := time.UnixMicro(1000)
	s := &Self{now: func() time.Time { return clock }}
	if a, b := s.Stamp(), s.Stamp(); a != 1000 || b != 1001 {
		t.Errorf("stamps %d, %d", a, b)
	}
	clock = clock.Add(-time.Hour)
	if c := s.Stamp(); c != 1002 {
		t.Errorf("stamp %d after the clock went back", c)
	}
	clock = time.UnixMicro(5000)
	if d := s.Stamp(); d != 5000 {
		t.Errorf("stamp %d at 5000 µs", d)
	}
}

func FuzzDecode(f *testing.F) {
	f.Add(endedCell+string(number(1)), encodeEnded(Life{Epoch: 3, Node: "a"}))
	f.Add(liveCell+"0123456789abcdef", encodeLive(3, "a"))
	f.Fuzz(func(t *testing.T, name string, value []byte) {
		c := table.Cell{Name: name, Value: value}
		if l, err := decodeEnded(c); err == nil && string(encodeEnded(l)) != string(value) {
			t.Errorf("%x comes back as %x", value, encodeEnded(l))
		}
		if l, err := decodeLive(c); err == nil && string(encodeLive(l.Epoch, l.Node)) != string(value) {
			t.Errorf("%x comes back as %x", value, encodeLive(l.Epoch, l.Node))
		}
	})
}

// TestDatabaseForgets: lives and endings that the database has lost are entered again, or were never.
func TestDatabaseForgets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memtable.New()
		a, gone := open(t, db, "a"), open(t, db, "b")
		restore := db.Checkpoint()
		b := open(t, db, "b") // ends the former one
		expect(t, a, "1 a 0\n2 b 1\n3 b 0\n")
		restore()
		time.Sleep(time.Minute)
		expect(t, a, "1 a 0\n2 b 0\n3 b 0\n")
		if a.Ending(gone.Self().ID) != 0 || a.EndingOf(2) != 0 || b.Self().Epoch != 3 {
			t.Error("an ending that was lost is still known")
		}
		c := open(t, db, "c")
		expect(t, a, "1 a 0\n2 b 0\n3 b 0\n4 c 0\n")

		restore = db.Checkpoint()
		d := open(t, db, "d")
		restore()
		e := open(t, db, "e") // takes its epoch
		if d.Self().Epoch != e.Self().Epoch {
			t.Errorf("epochs %d and %d", d.Self().Epoch, e.Self().Epoch)
		}
		time.Sleep(time.Minute)
		expect(t, c, "1 a 0\n2 b 0\n3 b 0\n4 c 0\n5 e 0\n6 d 0\n")
		if d.Self().Epoch != 6 {
			t.Errorf("epoch %d", d.Self().Epoch)
		}
	})
}

// TestEndingTaken: the database has lost an ending, and another life has ended with its number.
func TestEndingTaken(t *testing.T) {
	db := memtable.New()
	a, b, c := open(t, db, "a"), open(t, db, "b"), open(t, db, "c")
	lose := db.Checkpoint()
	if err := a.End(t.Context(), b.Self().ID); err != nil {
		t.Fatal(err)
	}
	lose()
	if err := c.End(t.Context(), c.Self().ID); err != nil {
		t.Fatal(err)
	}
	expect(t, a, "1 a 0\n2 b 0\n3 c 1\n")
}
