package spread

import (
	"bytes"
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

func keyed(op Op, id quipu.RequestID) Op {
	op.ID = id
	return op
}

// TestRequestID sends one operation again and again, through several nodes: it counts
// once, and the first answer stays the answer.
func TestRequestID(t *testing.T) {
	inCluster(t, func(c *cluster) {
		a, b := c.start("a", Config{}), c.start("b", Config{})
		ids := quipu.NewIDSource(nil)
		for i, op := range []Op{
			add("n", 10), add("n", -3), add("n", 0),
			{Name: named("n"), Kind: quipu.KindSet, Value: 50},
			{Name: named("n"), Kind: quipu.KindReset},
			{Name: named("n"), Kind: quipu.KindReset}, // from 0 to 0: its id is used all the same
			add("n", 4),
			{Name: named("n"), Kind: quipu.KindDelete},
		} {
			op.ID = ids.Next()
			first := a.must(op)
			if first.Replayed {
				t.Errorf("operation %d is new, but answered as a replay", i)
			}
			first.Replayed = true
			for _, n := range []*node{b, a} {
				if again := n.must(op); again != first {
					t.Errorf("operation %d is answered %v, then %v", i, first, again)
				}
			}
			b.must(add("n", 100))                  // the head changes, its ids stay
			b.must(keyed(add("n", 0), ids.Next())) // they make room
			if again := a.must(op); again != first {
				t.Errorf("operation %d is answered %v, later %v", i, first, again)
			}
			other := op
			other.Kind, other.Sum, other.Times = quipu.KindAdd, Int(77), 1
			if got := b.do(other); got.Code != quipu.CodeIDReused {
				t.Errorf("operation %d: its id for another operation is answered %s", i, got.Code)
			}
			op.Name = named("other")
			if op.Kind != quipu.KindAdd {
				continue
			}
			if got := a.must(op); got.Replayed {
				t.Error("an id is known under another name")
			}
			op.ID.Ordinal++
			if got := a.must(op); got.Replayed {
				t.Error("an id is known with another ordinal")
			}
		}
		b.expect("n", 100) // since the deletion
		b.expect("other", 2*(10-3+0+4))
	})
}

// TestRequestIDsInOneCall has more operations with ids than one change takes, some of
// them twice.
func TestRequestIDsInOneCall(t *testing.T) {
	const n = maxOrdered + 50
	inCluster(t, func(c *cluster) {
		a, b := c.start("a", Config{}), c.start("b", Config{})
		ids := quipu.NewIDSource(nil)
		var ops []Op
		for range n {
			op := keyed(add("n", 1), ids.Next())
			ops = append(ops, op, op)
		}
		for i, got := range a.Do(c.Context(), ops) {
			if got.Code != quipu.CodeOK || got.Replayed != (i%2 == 1) || got.After.Sum != Int(int64(i/2+1)) {
				t.Fatalf("operation %d: %v", i, got)
			}
		}
		for i, got := range b.Do(c.Context(), ops) {
			if got.Code != quipu.CodeOK || !got.Replayed || got.After.Sum != Int(int64(i/2+1)) {
				t.Fatalf("operation %d again: %v", i, got)
			}
		}
		b.expect("n", n)
	})
}

// TestRequestIDWindow: an id has its time.
func TestRequestIDWindow(t *testing.T) {
	inCluster(t, func(c *cluster) {
		a := c.start("a", Config{Window: time.Hour, SkewAllowance: 10 * time.Minute})
		at := func(ago time.Duration) quipu.RequestID {
			return quipu.NewIDSource(func() time.Time { return time.Now().Add(-ago) }).Next()
		}
		for _, s := range []struct {
			id   quipu.RequestID
			want quipu.Code
		}{
			{at(0), quipu.CodeOK},
			{at(59 * time.Minute), quipu.CodeOK},
			{at(time.Hour), quipu.CodeIDExpired},
			{at(-10 * time.Minute), quipu.CodeOK},
			{at(-11 * time.Minute), quipu.CodeIDAhead},
			{quipu.RequestID{Key: "mine"}, quipu.CodeUnsupported},
		} {
			if got := a.do(keyed(add("n", 1), s.id)); got.Code != s.want {
				t.Errorf("an id of %v: %s, want %s", time.UnixMilli(s.id.Time()), got.Code, s.want)
			}
		}
		a.expect("n", 3)
	})
}

// TestRequestIDOutcomeUnknown: what became of an operation of which nobody knows is
// found by its id, through another node, and also if it takes effect only then.
func TestRequestIDOutcomeUnknown(t *testing.T) {
	for _, fault := range []memtable.Fault{memtable.Lose, memtable.LoseAnswer, memtable.Late} {
		inCluster(t, func(c *cluster) {
			a, b := c.start("a", Config{}), c.start("b", Config{})
			op := keyed(add("n", 10), quipu.NewIDSource(nil).Next())
			a.must(add("n", 1))
			a.db.Fail(func(call memtable.Call) memtable.Fault {
				switch {
				case counting(call, memtable.Change):
					return fault
				case call.Method == memtable.Settle:
					return memtable.Refuse
				}
				return memtable.None
			})
			if got := a.do(op); got.Code != quipu.CodeUnknown {
				t.Fatalf("fault %d: answered %s", fault, got.Code)
			}
			if got := b.must(op); got.Before.Sum != Int(1) || got.After.Sum != Int(11) || got.Replayed != (fault == memtable.LoseAnswer) {
				t.Errorf("fault %d: then %v", fault, got)
			}
			a.db.DeliverAll()
			b.expect("n", 11)
		})
	}
}

// TestRequestIDsNotKept: while the ids used before can't be copied nothing is applied, and
// it is told so, also where nobody knows what became of the copies.
func TestRequestIDsNotKept(t *testing.T) {
	inCluster(t, func(c *cluster) {
		a, ids := c.start("a", Config{}), quipu.NewIDSource(nil)
		a.must(keyed(add("n", 1), ids.Next()))
		a.db.Fail(func(call memtable.Call) memtable.Fault {
			if call.Method == memtable.Write && call.Write.Key.Family == idsFamily {
				return memtable.Lose
			}
			return memtable.None
		})
		if got := a.do(keyed(add("n", 10), ids.Next())); got.Code != quipu.CodeDeadline {
			t.Errorf("answered %s", got.Code)
		}
		a.expect("n", 1)
	})
}

// TestRequestIDMovedMeanwhile: an id that was used and has gone to its slice between
// the reading of the head and that of the slice, or after both, is not used again.
func TestRequestIDMovedMeanwhile(t *testing.T) {
	for _, held := range []memtable.Method{memtable.Read, memtable.Change} {
		inCluster(t, func(c *cluster) {
			a, b := c.start("a", Config{}), c.start("b", Config{})
			ids := quipu.NewIDSource(nil)
			op := keyed(add("n", 10), ids.Next())
			reached, released := make(chan struct{}), make(chan struct{})
			var done atomic.Bool // read by several calls at once
			b.db.Fail(func(call memtable.Call) memtable.Fault {
				inSlice := call.Method == memtable.Read && call.Read.Key.Family == idsFamily
				if (held == memtable.Read && inSlice || held == memtable.Change && counting(call, memtable.Change)) && !done.Swap(true) {
					close(reached)
					<-released
				}
				return memtable.None
			})
			answer := make(chan Answer)
			go func() { answer <- b.do(op) }()
			<-reached
			a.must(op)
			a.must(keyed(add("n", 100), ids.Next()))
			close(released)
			if got := <-answer; !got.Replayed || got.After.Sum != Int(10) {
				t.Errorf("held at method %d: %v", held, got)
			}
			a.expect("n", 110)
		})
	}
}

// TestOldRequestIDsGo: ids beyond the window are deleted, and then refused also by a
// node that believes them young.
func TestOldRequestIDsGo(t *testing.T) {
	inCluster(t, func(c *cluster) {
		cfg := Config{Window: time.Hour, SkewAllowance: time.Minute}
		a := c.start("a", cfg)
		cfg.Now = func() time.Time { return time.Now().Add(-24 * time.Hour) }
		slow := c.start("slow", cfg)
		ids := quipu.NewIDSource(nil)
		var old []Op
		for i := range 5 {
			op := keyed(add(fmt.Sprint(i%2), 1), ids.Next())
			a.must(op)
			a.must(keyed(add(fmt.Sprint(i%2), 1), ids.Next()))
			old = append(old, op)
			time.Sleep(time.Minute)
		}
		left := func() int {
			found, _, err := c.db.Scan(c.Context(), idsFamily, "", 1000)
			if err != nil {
				t.Fatal(err)
			}
			return len(found)
		}
		if left() == 0 {
			t.Fatal("no id has gone to a slice")
		}
		time.Sleep(2 * time.Hour)
		young := keyed(add("0", 100), ids.Next())
		a.must(young)
		a.must(keyed(add("0", 100), ids.Next()))
		time.Sleep(30 * time.Minute)
		if n := left(); n != 1 {
			t.Errorf("%d slices are left, want the young one", n)
		}
		for _, op := range old {
			if got := slow.do(op); got.Code != quipu.CodeIDExpired {
				t.Errorf("an id that was deleted is answered %s", got.Code)
			}
		}
		if got := a.must(young); !got.Replayed {
			t.Error("a young id was forgotten")
		}
		a.expect("0", 206)
		a.expect("1", 4)
	})
}

// TestOldRequestIDsGoWithoutTheOldestNode: a node that crashed and never comes back has
// lived longest for ever.
func TestOldRequestIDsGoWithoutTheOldestNode(t *testing.T) {
	inCluster(t, func(c *cluster) {
		cfg := Config{Window: time.Hour, SkewAllowance: time.Minute}
		gone := c.start("gone", cfg)
		a := c.start("a", cfg)
		gone.kill()
		gone.registry.Close(c.Context()) // fails: the life goes on
		ids := quipu.NewIDSource(nil)
		a.must(keyed(add("n", 1), ids.Next()))
		a.must(keyed(add("n", 1), ids.Next()))
		time.Sleep(2 * time.Hour)
		found, _, err := c.db.Scan(c.Context(), idsFamily, "", 1000)
		if err != nil || len(found) > 0 {
			t.Errorf("%d slices are left, %v", len(found), err)
		}
	})
}

// TestOldRequestIDsGoBesideABrokenCounter: one counter that can't be read does not keep
// the ids of the others.
func TestOldRequestIDsGoBesideABrokenCounter(t *testing.T) {
	inCluster(t, func(c *cluster) {
		a := c.start("a", Config{Window: time.Hour, SkewAllowance: time.Minute})
		ids := quipu.NewIDSource(nil)
		for i := range 20 {
			a.must(keyed(add(fmt.Sprint(i), 1), ids.Next()))
			a.must(keyed(add(fmt.Sprint(i), 1), ids.Next()))
		}
		broken := table.Change{Key: named("7").Key(family), Set: []table.Cell{{Name: headName, Value: []byte("?")}}}
		if ok, err := c.db.Change(c.Context(), broken); !ok || err != nil {
			t.Fatal(ok, err)
		}
		time.Sleep(2 * time.Hour)
		found, _, err := c.db.Scan(c.Context(), idsFamily, "", 1000)
		if err != nil || len(found) != 1 {
			t.Errorf("%d slices are left, want that of the broken counter: %v", len(found), err)
		}
	})
}

// TestClockAheadRefusesNoIDs: the node that deletes old ids has a clock that is years
// ahead. The others' ids must not be refused for it, then or later.
func TestClockAheadRefusesNoIDs(t *testing.T) {
	inCluster(t, func(c *cluster) {
		cfg := Config{Window: time.Hour, SkewAllowance: time.Minute}
		cfg.Now = func() time.Time { return time.Now().Add(10 * 365 * 24 * time.Hour) }
		c.start("ahead", cfg)
		cfg.Now = nil
		a := c.start("a", cfg)
		ids := quipu.NewIDSource(nil)
		first := keyed(add("n", 1), ids.Next())
		a.must(first)
		a.must(keyed(add("n", 1), ids.Next()))
		time.Sleep(30 * time.Minute)
		if got := a.must(first); !got.Replayed {
			t.Error("an id was forgotten")
		}
		a.must(keyed(add("n", 1), ids.Next()))
		a.expect("n", 3)
	})
}

// TestOrderedBesidePlain has adds with ids and plain ones on one counter, from all
// sides.
func TestOrderedBesidePlain(t *testing.T) {
	const each = 40
	inCluster(t, func(c *cluster) {
		ids := quipu.NewIDSource(nil)
		done := make(chan struct{})
		nodes := []*node{c.start("a", Config{}), c.start("b", Config{})}
		for _, n := range nodes {
			n.db.Fail(shaken)
			for _, with := range []bool{true, false} {
				go func() {
					defer func() { done <- struct{}{} }()
					for range each {
						op := add("n", 1)
						if with {
							op.ID = ids.Next()
						}
						ctx, cancel := context.WithTimeout(c.Context(), time.Minute)
						if got := n.Do(ctx, []Op{op})[0]; got.Code != quipu.CodeOK {
							t.Errorf("add: %s", got.Code)
						}
						cancel()
					}
				}()
			}
		}
		for range 2 * len(nodes) {
			<-done
		}
		nodes[0].expect("n", int64(2*len(nodes)*each))
	})
}

func FuzzDecodeCells(f *testing.F) {
	h := head{revision: 3, kind: counterKind, amount: amount{Int(-5), 7}, gone: 2, closing: 4, settled: 3, horizon: 9}
	h.taken = []taken{{cell{1, amount{Int(1 << 40), 2}}, 0}, {cell{9, amount{}}, 77}}
	f.Add(h.encode())
	op := Op{Kind: quipu.KindAdd, Sum: Int(4)}
	f.Add(usedIDs{idCell{1, 2, 3}: newRecord(&op, &Answer{After: Total{Exists: true, Ops: 1}})}.encodeFresh())
	f.Add(appendCell(nil, amount{Int(300), 12}))
	f.Fuzz(func(t *testing.T, value []byte) {
		if h, err := decodeHead(value); err == nil {
			again, err := decodeHead(h.encode())
			if err != nil || !bytes.Equal(again.encode(), h.encode()) {
				t.Errorf("head %x comes back as %x, %v", value, again.encode(), err)
			}
		}
		if used, err := decodeIDs(value); err == nil {
			for _, r := range used {
				r.fresh = true
			}
			again, err := decodeIDs(used.encodeFresh())
			if err != nil || len(again) != len(used) {
				t.Errorf("%d ids come back as %d, %v", len(used), len(again), err)
			}
		}
	})
}
