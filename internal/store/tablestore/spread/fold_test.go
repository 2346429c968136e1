package spread

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store/tablestore/redo"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

// These tests hold one rule each: they fail where it is left out.

// eager folds as soon as one life has ended.
var eager = Config{FoldAt: 1}

// closed waits until the lives that have ended are closed in a counter.
func (n *node) closed(name string) {
	n.c.Helper()
	if n.total(name); n.heads.lastLoss() != nil {
		time.Sleep(redo.LateNodes)
	}
	for range 5 {
		n.total(name)
		time.Sleep(n.cfg.Grace + time.Second)
	}
	p := n.c.partition(name)
	if known := n.registry.Known(); p.head.settled != known {
		n.c.Fatalf("lives are closed up to ending %d of %d", p.head.settled, known)
	}
}

// TestFolding: however often nodes start, a counter has few cells, and is the same.
func TestFolding(t *testing.T) {
	const starts = 200
	inCluster(t, func(c *cluster) {
		b := c.start("b", Config{})
		for i := range starts {
			a := c.start("a", Config{})
			a.must(add("n", 1))
			a.kill()
			if i%20 == 0 {
				time.Sleep(time.Minute)
			}
			b.expect("n", int64(i+1))
		}
		time.Sleep(time.Minute) // b hears of the last endings
		b.expect("n", starts)   // and meets them here
		time.Sleep(2 * time.Minute)
		b.expect("n", starts)
		if p := c.partition("n"); len(p.cells) > 5 || len(p.head.taken) > 5 || len(p.raw) > 100 {
			t.Errorf("after %d starts there are %d cells, %d lives in the head of %d bytes", starts, len(p.cells), len(p.head.taken), len(p.raw))
		}
	})
}

// TestLiveBetweenClosed: what a node counts stays when the cells of lives are deleted that
// began before it and after it.
func TestLiveBetweenClosed(t *testing.T) {
	inCluster(t, func(c *cluster) {
		first, live, last, b := c.start("a", Config{}), c.start("live", Config{}), c.start("z", Config{}), c.start("b", eager)
		for _, n := range []*node{first, live, last} {
			n.must(add("n", 1))
		}
		b.end(first)
		b.end(last)
		b.closed("n")
		b.expect("n", 3)
		if cells := c.partition("n").cells; len(cells) != 1 {
			t.Errorf("%d cells are left, want that of the node that lives", len(cells))
		}
		live.must(add("n", 1))
		b.expect("n", 4)
	})
}

// TestZombieIsToldNothing: a write that came after its life was closed counts nowhere,
// so nobody may be told that it was applied. The node goes on under a new life.
func TestZombieIsToldNothing(t *testing.T) {
	inCluster(t, func(c *cluster) {
		a, b := c.start("a", Config{}), c.start("b", eager)
		a.must(add("n", 1))
		reached, release := a.hold(memtable.Write, 1)
		answer := make(chan Answer)
		go func() { answer <- a.Do(c.Context(), []Op{add("n", 10)})[0] }()
		<-reached
		b.end(a)
		b.closed("n")
		release()
		if got := <-answer; got.Code != quipu.CodeUnknown {
			t.Errorf("a write after the end of its life is answered %s", got.Code)
		}
		b.expect("n", 1)
		if got := a.must(add("n", 100)); got.After.Sum != Int(101) {
			t.Errorf("the node's new life counts %s", got.After.Sum)
		}
		b.expect("n", 101)
	})
}

// TestAcknowledgedBeforeTheEnd: a life that ends while its last write is being
// answered loses nothing that was answered.
func TestAcknowledgedBeforeTheEnd(t *testing.T) {
	inCluster(t, func(c *cluster) {
		a, b := c.start("a", Config{}), c.start("b", eager)
		a.must(add("n", 1))
		// The node has read that it is not being closed; its answer is on the way.
		b.expect("n", 1)
		reads := 0
		reached, released := make(chan struct{}), make(chan struct{})
		a.db.Answered(func(call memtable.Call) {
			if counting(call, memtable.Read) {
				if reads++; reads == 1 {
					close(reached)
					<-released
				}
			}
		})
		answer := make(chan Answer)
		go func() { answer <- a.do(add("n", 10)) }()
		<-reached
		b.end(a)
		b.total("n")
		time.Sleep(time.Second)
		close(released)
		if got := <-answer; got.Code != quipu.CodeOK {
			t.Errorf("answered %s", got.Code)
		}
		b.closed("n")
		b.expect("n", 11)
	})
}

// TestShownStays: what a dead node's late write added while its life was being closed,
// and somebody saw, is not gone afterwards. The change that closes the life was made
// from cells without it.
func TestShownStays(t *testing.T) {
	inCluster(t, func(c *cluster) {
		a, b, d := c.start("a", Config{}), c.start("b", eager), c.start("d", Config{FoldAt: 1000})
		a.must(add("n", 1))
		a.db.Fail(func(call memtable.Call) memtable.Fault {
			if counting(call, memtable.Write) {
				return memtable.Late
			}
			return memtable.None
		})
		if got := a.do(add("n", 10)); got.Code != quipu.CodeUnknown {
			t.Fatalf("answered %s", got.Code)
		}
		reached, release := b.hold(memtable.Change, 2) // the one that settles
		b.end(a)
		b.expect("n", 1)
		<-reached
		a.db.DeliverAll()
		seen := d.total("n")
		release()
		time.Sleep(2 * time.Minute)
		if now := d.total("n"); now.Sum != seen.Sum {
			t.Errorf("somebody saw %s, now it is %s", seen.Sum, now.Sum)
		}
	})
}

// TestLateWriteAfterClosing: nothing that comes after a life was closed counts, also
// for a node that has not heard of the ending, and while its cell is still there.
func TestLateWriteAfterClosing(t *testing.T) {
	inCluster(t, func(c *cluster) {
		a, b := c.start("a", Config{}), c.start("b", eager)
		d := c.start("d", Config{})
		a.must(add("n", 1))
		a.db.Fail(func(call memtable.Call) memtable.Fault {
			if counting(call, memtable.Write) {
				return memtable.Late
			}
			return memtable.None
		})
		if got := a.do(add("n", 10)); got.Code != quipu.CodeUnknown {
			t.Fatalf("answered %s", got.Code)
		}
		// From now on d does not hear of endings by itself.
		var behind, keep atomic.Bool
		behind.Store(true)
		keep.Store(true) // the cell, so that all have to pass over it
		for _, n := range []*node{b, d} {
			n.db.Fail(func(call memtable.Call) memtable.Fault {
				deletes := call.Method == memtable.Write && call.Write.Delete
				hears := n == d && call.Method == memtable.Read && call.Read.Key.Family == 'R'
				if deletes && keep.Load() || hears && behind.Load() {
					return memtable.Refuse
				}
				return memtable.None
			})
		}
		b.end(a)
		b.closed("n")
		a.db.DeliverAll()
		if d.registry.Known() != 0 {
			t.Fatal("the node has heard of the ending")
		}
		if cells := c.partition("n").cells; len(cells) != 1 || cells[0].sum != Int(11) {
			t.Fatalf("the late write did not reach the cell: %v", cells)
		}
		behind.Store(false)
		d.expect("n", 1)
		b.expect("n", 1)
		keep.Store(false)
		d.expect("n", 1)
		time.Sleep(time.Minute)
		if p := c.partition("n"); len(p.cells) > 0 {
			t.Errorf("the late cell was not deleted: %v", p.cells)
		}
	})
}

// TestSlowRead: a read that takes so long that lives are closed and their cells
// deleted meanwhile is not believed.
func TestSlowRead(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.db.KeepTogether()
		a, b, d := c.start("a", Config{}), c.start("b", eager), c.start("d", Config{})
		a.must(add("n", 1))
		slow := true
		d.db.Tear(func(r table.Read) memtable.Torn {
			if r.Key.Family != family || !slow {
				return memtable.Torn{}
			}
			slow = false
			return memtable.Torn{Between: func() { // the head is read, the cells are not
				b.end(a)
				b.closed("n")
			}}
		})
		d.expect("n", 1)
	})
}

// TestReadBesideSettling: a reader who has read the head just before lives are closed there, and the cells just
// after they were deleted, lacks nothing that was acknowledged.
func TestReadBesideSettling(t *testing.T) {
	for _, logged := range []bool{false, true} {
		inCluster(t, func(c *cluster) {
			c.logged = logged
			a, b, d := c.start("a", Config{}), c.start("b", eager), c.start("d", Config{})
			a.must(add("n", 1))
			b.end(a)
			reached, release := b.hold(memtable.Change, 1) // that which says what is being closed
			b.total("n")
			<-reached
			a.must(add("n", 10)) // the change does not take it in
			release()
			time.Sleep(time.Second)
			reached, release = b.hold(memtable.Change, 1)
			select {
			case <-reached:
			case <-time.After(time.Hour):
				t.Fatal("the lives are not closed in a second step")
			}
			var once sync.Once
			d.db.Tear(func(r table.Read) memtable.Torn {
				if r.Key.Family != family || r.Plain {
					return memtable.Torn{}
				}
				return memtable.Torn{Between: func() { // the head is read, the cells are not
					once.Do(func() {
						release()
						time.Sleep(time.Second)
						if logged {
							d.total("other") // which reads the logs
						}
					})
				}}
			})
			op := add("n", 1)
			op.If = quipu.Precondition{Kind: quipu.IfAbsent}
			if got := d.do(op); got.Before.Sum != Int(11) {
				t.Errorf("logged %v: the counter is %s, want 11", logged, got.Before.Sum)
			}
		})
	}
}

// TestReaderBeforeClosing: a reader who has read the head just before lives are being
// closed there, and then a cell with a late write, shows that write. Nobody closes the
// life without it.
func TestReaderBeforeClosing(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.db.KeepTogether()
		a, b, d := c.start("a", Config{}), c.start("b", eager), c.start("d", Config{})
		a.must(add("n", 1))
		a.db.Fail(func(call memtable.Call) memtable.Fault {
			if counting(call, memtable.Write) {
				return memtable.Late
			}
			return memtable.None
		})
		if got := a.do(add("n", 10)); got.Code != quipu.CodeUnknown {
			t.Fatalf("answered %s", got.Code)
		}
		var once sync.Once
		d.db.Tear(func(r table.Read) memtable.Torn {
			if r.Key.Family != family {
				return memtable.Torn{}
			}
			return memtable.Torn{Between: func() {
				once.Do(func() {
					b.end(a)
					b.total("n")
					time.Sleep(d.cfg.Grace / 4)
					a.db.DeliverAll()
				})
			}}
		})
		seen := d.total("n")
		b.closed("n")
		if now := b.total("n"); now.Sum != seen.Sum || seen.Sum != Int(11) {
			t.Errorf("somebody saw %s, now it is %s", seen.Sum, now.Sum)
		}
	})
}

// TestTornRead: a reader who sees the cells as they were before a reset, and the head
// as it is after it, sees the reset.
func TestTornRead(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.db.KeepTogether()
		a, b := c.start("a", Config{}), c.start("b", Config{})
		a.must(add("n", 1))
		torn := true
		b.db.Tear(func(r table.Read) memtable.Torn {
			if r.Key.Family != family || !torn {
				return memtable.Torn{}
			}
			torn = false
			return memtable.Torn{PlainFirst: true, Between: func() {
				a.must(add("n", 10))
				a.must(reset)
			}}
		})
		b.expect("n", 0)
	})
}

// TestResetBesideAdd: an add that comes between a reset's reading and its change is
// neither lost nor counted twice.
func TestResetBesideAdd(t *testing.T) {
	inCluster(t, func(c *cluster) {
		a, b := c.start("a", Config{}), c.start("b", Config{})
		a.must(add("n", 1))
		reached, release := b.hold(memtable.Change, 1)
		answer := make(chan Answer)
		go func() { answer <- b.do(reset) }()
		<-reached
		a.must(add("n", 10))
		release()
		if got := <-answer; got.Before.Sum != Int(1) || got.After.Sum != Int(0) {
			t.Errorf("reset from %s to %s, want 1 to 0", got.Before.Sum, got.After.Sum)
		}
		b.expect("n", 10)
	})
}

// TestResetsInTurn: two resets that read the same take it only once.
func TestResetsInTurn(t *testing.T) {
	inCluster(t, func(c *cluster) {
		a, b := c.start("a", Config{}), c.start("b", Config{})
		a.must(add("n", 1))
		reached, release := b.hold(memtable.Change, 1)
		answer := make(chan Answer)
		go func() { answer <- b.do(reset) }()
		<-reached
		if got := a.must(reset); got.Before.Sum != Int(1) {
			t.Errorf("the first reset takes %s", got.Before.Sum)
		}
		a.must(add("n", 10))
		release()
		if got := <-answer; got.Before.Sum != Int(10) {
			t.Errorf("the second reset takes %s", got.Before.Sum)
		}
		b.expect("n", 0)
	})
}

// TestLostAnswerOfReset: a reset whose answer was lost is found by its mark, also when
// others have changed the head since; it is not made again.
func TestLostAnswerOfReset(t *testing.T) {
	for _, fault := range []memtable.Fault{memtable.LoseAnswer, memtable.Lose, memtable.Late} {
		inCluster(t, func(c *cluster) {
			a, b := c.start("a", Config{}), c.start("b", Config{})
			a.must(add("n", 1))
			var between atomic.Bool // read by several calls at once
			a.db.Fail(func(call memtable.Call) memtable.Fault {
				switch {
				case counting(call, memtable.Change) && !between.Load():
					return fault
				case counting(call, memtable.Settle) && !between.Load() && fault == memtable.LoseAnswer:
					between.Store(true)
					b.must(add("n", 10))
					b.must(Op{Name: named("n"), Kind: quipu.KindSet, Value: 100})
				}
				if call.Method == memtable.Settle {
					between.Store(true)
				}
				return memtable.None
			})
			got := a.must(reset)
			if got.Before.Sum != Int(1) {
				t.Errorf("fault %d: the reset took %s, want 1", fault, got.Before.Sum)
			}
			want := int64(0)
			if fault == memtable.LoseAnswer {
				want = 100
			}
			b.expect("n", want)
			a.db.DeliverAll()
			b.expect("n", want)
		})
	}
}

// TestOwnChangeBesideLostAnswer: a node that folds a counter beside a caller's reset of it
// does not write over the mark that tells what became of the reset.
func TestOwnChangeBesideLostAnswer(t *testing.T) {
	inCluster(t, func(c *cluster) {
		a, b := c.start("a", Config{}), c.start("b", Config{})
		a.must(add("n", 1))
		lost := false
		a.db.Fail(func(call memtable.Call) memtable.Fault {
			switch {
			case counting(call, memtable.Change) && !lost:
				lost = true
				return memtable.LoseAnswer
			case call.Method == memtable.Settle:
				b.must(add("n", 10))
				go a.change(c.Context(), named("n"), func(*looked, *head) bool { return true })
				time.Sleep(time.Second)
			}
			return memtable.None
		})
		if got := a.must(reset); got.Before.Sum != Int(1) {
			t.Errorf("the reset took %s, want 1", got.Before.Sum)
		}
		synctest.Wait()
		b.expect("n", 10)
	})
}

// TestMarkGoneWithLife: a node whose life was closed before it could look for its mark
// does not know what became of its change, and must not make it again.
func TestMarkGoneWithLife(t *testing.T) {
	inCluster(t, func(c *cluster) {
		a, b := c.start("a", Config{}), c.start("b", eager)
		a.must(add("n", 1))
		lost := false
		reached, released := make(chan struct{}), make(chan struct{})
		a.db.Fail(func(call memtable.Call) memtable.Fault {
			switch {
			case counting(call, memtable.Change) && !lost:
				lost = true
				return memtable.LoseAnswer
			case call.Method == memtable.Settle:
				close(reached)
				<-released
			}
			return memtable.None
		})
		answer := make(chan Answer)
		go func() {
			answer <- a.Do(c.Context(), []Op{{Name: named("n"), Kind: quipu.KindReset}})[0]
		}()
		<-reached
		b.end(a)
		b.must(add("n", 10))
		b.closed("n")
		close(released)
		if got := <-answer; got.Code != quipu.CodeUnknown {
			t.Errorf("answered %s from %s", got.Code, got.Before.Sum)
		}
		b.expect("n", 10)
	})
}

// TestManyCountersFold folds more counters than one call takes, found by one reader.
func TestManyCountersFold(t *testing.T) {
	const counters = 300
	inCluster(t, func(c *cluster) {
		b := c.start("b", Config{FoldAt: 2})
		var ops []Op
		for i := range counters {
			ops = append(ops, add(fmt.Sprint(i), 1))
		}
		for range 4 {
			a := c.start("a", Config{})
			a.Do(c.Context(), ops)
			a.kill()
		}
		c.start("a", Config{})
		if err := b.registry.Refresh(c.Context()); err != nil {
			t.Fatal(err)
		}
		b.Do(c.Context(), ops)
		time.Sleep(2 * time.Minute)
		synctest.Wait()
		for i := range counters {
			if p := c.partition(fmt.Sprint(i)); len(p.cells) != 1 {
				t.Fatalf("counter %d has %d cells", i, len(p.cells))
			}
			b.expect(fmt.Sprint(i), 5)
		}
	})
}
