package spread

import (
	"context"
	"math"
	"testing"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store/tablestore/redo"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

// loseCell has the database lose what a node has counted of a counter.
func (c *cluster) loseCell(name string, n *node) {
	c.Helper()
	cell := table.Cell{Name: nameOfCell(n.registry.Self().Epoch)}
	if errs := c.db.Write(c.Context(), []table.Write{{Key: named(name).Key(family), Cells: []table.Cell{cell}, Stamp: table.MaxStamp, Delete: true}}); errs != nil {
		c.Fatal(errs)
	}
}

// TestHeadOutlivesLog: a counter can be read, and counts on, where the database has lost what a node had
// counted there, which died with it, but not the head that had taken it in.
func TestHeadOutlivesLog(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.logged = true
		a, b := c.start("a", eager), c.start("b", eager)
		a.must(add("n", 1))
		lose := c.db.CheckpointOf(func(k table.Key) bool { return k.Family != family })
		a.must(add("n", 1))
		b.must(Op{Name: named("n"), Kind: quipu.KindReset})
		b.must(add("n", 5))
		a.kill()
		memtable.Die(lose, 20*time.Second, b.db)
		b.expect("n", 5)
		b.must(add("n", 1))
		b.expect("n", 6)
		c.start("a", eager).must(add("n", 1))
		b.closed("n")
		b.expect("n", 7)
	})
}

// TestLostCell: what a head had taken in counts on though the database has lost the cell.
func TestLostCell(t *testing.T) {
	inCluster(t, func(c *cluster) {
		n, other := c.start("n", Config{}), c.start("other", Config{})
		n.must(add("lost", 5))
		n.must(Op{Name: named("lost"), Kind: quipu.KindSet, Value: 7})
		c.loseCell("lost", n)
		other.must(add("lost", 1))
		other.expect("lost", 8)
		other.must(Op{Name: named("lost"), Kind: quipu.KindSet, Value: 20})
		other.expect("lost", 20)
	})
}

// TestCountsOutliveRegistry: what a node has counted stays where the database has lost that it began, and
// nothing else is left of it.
func TestCountsOutliveRegistry(t *testing.T) {
	for _, logged := range []bool{true, false} {
		inCluster(t, func(c *cluster) {
			c.logged = logged
			b := c.start("b", eager)
			b.must(add("n", 1))
			lose := c.db.CheckpointOf(func(k table.Key) bool { return k.Family == 'R' })
			for range 2 {
				a := c.start("a", eager)
				a.must(add("n", 1))
				a.kill()
			}
			b.expect("n", 3)
			time.Sleep(2 * time.Second)
			if c.partition("n").head.closing == 0 {
				t.Fatal("the head knows of no ending")
			}
			gone := c.start("a", eager)
			gone.must(add("n", 1))
			gone.kill()
			memtable.Die(lose, 20*time.Second, b.db)
			a := c.start("a", eager)
			a.must(add("n", 1))
			for _, n := range []*node{a, b, c.start("c", eager)} {
				n.expect("n", 5)
			}
			b.closed("n")
			a.must(add("n", 1))
			b.expect("n", 6)
			if cells := c.partition("n").cells; len(cells) > 2 {
				t.Errorf("%d cells are left, want those of two lives", len(cells))
			}
			if logged && a.logs.Stats().OtherLogs > 1 {
				t.Errorf("%d logs are left beside the node's own", a.logs.Stats().OtherLogs)
			}
		})
	}
}

// loseLife has one life of two end, and the database lose that the other one, which can't reach it, has begun.
func (c *cluster) loseLife() (ended, lost *node) {
	c.logged = true
	ended = c.start("a", eager)
	ended.must(add("n", 1))
	lose := c.db.CheckpointOf(func(k table.Key) bool { return k.Family == 'R' })
	lost = c.start("away", eager)
	lost.total("other")
	lost.db.Fail(func(memtable.Call) memtable.Fault { return memtable.Refuse })
	ended.kill()
	lose()
	return ended, lost
}

// TestComesBackBelow: a life that the database had lost comes back, and others have begun since that have
// higher numbers. What it counts is seen at once.
func TestComesBackBelow(t *testing.T) {
	for phase := range 10 { // between the moments at which x hears of others
		for done := false; !done; {
			inCluster(t, func(c *cluster) {
				a, away := c.loseLife()
				x := c.start("x", eager)
				if done = x.registry.Self().Epoch > away.registry.Self().Epoch; !done {
					return
				}
				x.end(a)
				x.closed("n")
				x.expect("n", 1)
				time.Sleep(time.Duration(phase) * time.Second)
				away.db.Fail(nil)
				away.must(add("n", 10))
				x.expect("n", 11)
			})
		}
	}
}

// TestDamagedAmongOthers: a counter that knows of an ending or a life that can't have been does not keep others
// from being read, nor does the registry take it over.
func TestDamagedAmongOthers(t *testing.T) {
	h := head{revision: 1, closing: 1 << 40}
	cell := appendCell(nil, amount{Int(1), 1})
	for _, damage := range []table.Cell{{Name: headName, Value: h.encode()}, {Name: nameOfCell(math.MaxUint64), Value: cell}, {Name: nameOfCell(0), Value: cell}} {
		inCluster(t, func(c *cluster) {
			a := c.start("a", Config{})
			a.must(add("good", 1))
			k := named("bad").Key(family)
			if damage.Name == headName {
				c.db.Change(c.Context(), table.Change{Key: k, Set: []table.Cell{damage}})
				c.db.Write(c.Context(), []table.Write{announcement(named("bad"), 1)})
			} else {
				c.db.Write(c.Context(), []table.Write{{Key: k, Stamp: 1, Cells: []table.Cell{damage}}})
			}
			ctx, cancel := context.WithTimeout(c.Context(), 10*time.Second)
			defer cancel()
			_, err := a.Read(ctx, []registry.Name{named("bad"), named("good")})
			if table.ReadError(err, 0) == nil || table.ReadError(err, 1) != nil {
				t.Errorf("%q: %v", damage.Name, err)
			}
			if b := c.start("b", Config{}); b.registry.Self().Epoch <= a.registry.Self().Epoch || b.registry.Known() > 0 {
				t.Errorf("%q: life %d follows %d, %d have ended", damage.Name, b.registry.Self().Epoch, a.registry.Self().Epoch, b.registry.Known())
			}
		})
	}
}

// TestReplacedByLowerEpoch: the database has lost that a node's life began and was ended by others. The node goes
// on under the next one, also if that has a lower number.
func TestReplacedByLowerEpoch(t *testing.T) {
	for range 10 { // half of them are lower
		inCluster(t, func(c *cluster) {
			b := c.start("b", eager)
			lose := c.db.CheckpointOf(func(k table.Key) bool { return k.Family == 'R' })
			a := c.start("a", eager)
			a.must(add("n", 1))
			b.end(a)
			if err := a.registry.Refresh(c.Context()); err != nil {
				t.Fatal(err)
			}
			lose()
			a.must(add("n", 1))
			b.closed("n")
			a.must(add("n", 1))
			b.expect("n", 3)
		})
	}
}

// TestReplacedAndLost: a node is started while its former process still lives. Then the database dies, and has lost what
// that one had counted last. It is there again.
func TestReplacedAndLost(t *testing.T) {
	for phase := range 40 { // between the moments at which the former process hears of its end
		inCluster(t, func(c *cluster) {
			c.logged = true
			b, a := c.start("b", eager), c.start("a", eager)
			time.Sleep(time.Duration(phase) * 250 * time.Millisecond)
			lose := c.db.CheckpointOf(func(k table.Key) bool { return k.Family != 'R' })
			a.must(add("n", 1))
			c.start("a", eager)
			time.Sleep(5 * time.Second)
			memtable.Die(lose, 10*time.Second, a.db, b.db)
			time.Sleep(time.Minute)
			if got := b.total("n"); got.Sum != Int(1) {
				t.Errorf("phase %d: %s are left", phase, got.Sum)
			}
		})
	}
}

// TestOtherEndingsBeforeTheLast: the database has lost two endings. When a node asks for them again there are as many,
// and the last is the same; but the one before is another life's.
func TestOtherEndingsBeforeTheLast(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.logged = true
		x, y, z, w, b := c.start("x", Config{}), c.start("y", Config{}), c.start("z", Config{}), c.start("w", Config{}), c.start("b", eager)
		for _, n := range []*node{x, y, z, w, b} {
			n.must(add("n", 1))
		}
		time.Sleep(time.Minute)
		lose := c.db.CheckpointOf(func(k table.Key) bool { return k.Family == 'R' })
		x.kill()
		x = c.start("x", Config{})
		y.kill()
		y = c.start("y", Config{})
		if err := w.registry.Refresh(c.Context()); err != nil { // as it does each 10 seconds
			t.Fatal(err)
		}
		w.db.Fail(func(memtable.Call) memtable.Fault { return memtable.Refuse })
		y.kill()
		z.kill()
		memtable.Die(lose, 20*time.Second, x.db, b.db)
		c.start("z", Config{})
		c.start("y", Config{})
		w.db.Fail(nil) // it connects a little later than the others
		w.expect("n", 5)
		for range 5 { // b closes what has ended
			b.total("n")
			time.Sleep(b.cfg.Grace + time.Second)
		}
		w.expect("n", 5)
		w.must(Op{Name: named("n"), Kind: quipu.KindReset})
		w.expect("n", 0)
		b.expect("n", 0)
	})
}

// TestSettledTooSoon: a life has ended, and its node has not heard of that when the database dies. What it has
// counted in the last seconds is there again: the life is not closed at once where that had begun before.
func TestSettledTooSoon(t *testing.T) {
	for outage := 25 * time.Second; outage < 35*time.Second; outage += 100 * time.Millisecond {
		inCluster(t, func(c *cluster) {
			c.logged = true
			a, b, d := c.start("a", Config{}), c.start("b", eager), c.start("d", eager)
			a.must(add("n", 1))
			lose := c.db.CheckpointOf(func(k table.Key) bool { return k.Family != 'R' })
			a.must(add("n", 10))
			b.end(a)
			b.total("n") // begins to close it
			time.Sleep(time.Second)
			go func() {
				for range 400 {
					time.Sleep(100 * time.Millisecond)
					d.Read(c.Context(), []registry.Name{named("n")})
				}
			}()
			a.db.Fail(func(memtable.Call) memtable.Fault { return memtable.Refuse })
			memtable.Die(lose, outage, b.db, d.db)
			time.Sleep(3 * time.Second)
			a.db.Fail(nil) // it connects a little later than the others
			time.Sleep(2 * time.Minute)
			if got := b.total("n"); got.Sum != Int(11) {
				t.Errorf("away for %v: %s", outage, got)
			}
		})
	}
}

// TestComesBackBetweenClosed: a life that the database had lost comes back when lives that began before it and after
// it are closed in a counter. What it counts there is seen at once, and stays.
func TestComesBackBetweenClosed(t *testing.T) {
	for phase := range 10 {
		for done := false; !done; {
			inCluster(t, func(c *cluster) {
				a, away := c.loseLife()
				z, x := c.start("z", eager), c.start("x", eager)
				if done = z.registry.Self().Epoch > away.registry.Self().Epoch; !done {
					return
				}
				z.must(add("n", 1))
				z.kill()
				x.end(a)
				x.end(z)
				x.closed("n")
				x.expect("n", 2)
				time.Sleep(time.Duration(phase) * time.Second)
				away.db.Fail(nil)
				away.do(add("other", 1)) // now it has heard
				away.must(add("n", 10))
				if got := x.total("n"); got.Sum != Int(12) {
					t.Errorf("phase %d, at once: %s", phase, got)
				}
				time.Sleep(time.Minute)
				away.Close()
				away.logs.Stop(c.Context()) // its log goes
				away.registry.Close(c.Context())
				time.Sleep(10 * time.Minute)
				if got := c.start("late", eager).total("n"); got.Sum != Int(12) {
					t.Errorf("phase %d, later: %s", phase, got)
				}
			})
		}
	}
}

// TestSettledAndLost: a node that has not heard that its life has ended counts just when others begin to close it, and
// nobody reads the counter until it is closed. Then the database dies, and loses that: what was counted stays.
func TestSettledAndLost(t *testing.T) {
	for _, logged := range []bool{true, false} {
		inCluster(t, func(c *cluster) {
			c.logged = logged
			a, b := c.start("a", Config{}), c.start("b", eager)
			a.must(add("n", 1))
			b.end(a)
			reached, release := b.hold(memtable.Change, 1)
			b.total("n")
			<-reached // b has read the counter, and is about to say that the life is being closed
			a.must(add("n", 10))
			release()
			time.Sleep(25 * time.Second)
			lose := c.db.CheckpointOf(func(k table.Key) bool { return k == named("n").Key(family) })
			for c.partition("n").head.settled == 0 {
				time.Sleep(100 * time.Millisecond)
			}
			time.Sleep(100 * time.Millisecond)
			memtable.Die(lose, 20*time.Second, a.db, b.db)
			b.expect("n", 11)
			b.closed("n")
			b.expect("n", 11)
		})
	}
}

// lateBy has the database die and lose what a node has counted, whose life has ended. The node reaches the database again
// so much later than the other one, b, which may have begun after the death: what it has counted is there.
func (c *cluster) lateBy(late time.Duration, restarted bool) (b *node) {
	c.logged = true
	a, b := c.start("a", Config{}), c.start("b", eager)
	a.must(add("n", 1))
	b.expect("n", 1)
	lose := c.db.CheckpointOf(func(k table.Key) bool { return k.Family != 'R' })
	a.must(add("n", 10))
	b.end(a)
	a.db.Fail(func(memtable.Call) memtable.Fault { return memtable.Refuse })
	memtable.Die(lose, 20*time.Second, b.db)
	if restarted {
		b.kill()
		b = c.start("b", eager)
	}
	for range int(late / time.Second) {
		b.total("n")
		time.Sleep(time.Second)
	}
	a.db.Fail(nil)
	time.Sleep(10 * time.Second)
	b.expect("n", 11)
	b.closed("n")
	b.expect("n", 11)
	return b
}

// TestReconnectsLate: what a node has counted is there also if it reaches the database again minutes later than the others.
func TestReconnectsLate(t *testing.T) {
	for _, late := range []time.Duration{redo.LateNodes / 2, redo.LateNodes - 10*time.Second} {
		for _, restarted := range []bool{false, true} {
			inCluster(t, func(c *cluster) { c.lateBy(late, restarted) })
		}
	}
}

// TestStartByOtherClock: nodes that begin after the death know of it also where the database's clock is wrong.
func TestStartByOtherClock(t *testing.T) {
	for _, ahead := range []time.Duration{-time.Hour, time.Hour} {
		inCluster(t, func(c *cluster) {
			c.db.SetNow(func() time.Time { return time.Now().Add(ahead) })
			c.lateBy(100*time.Second, true)
			time.Sleep(10 * time.Minute)
			last := c.start("c", Config{})
			if last.expect("n", 11); last.logs.LastLoss() != nil {
				c.Errorf("its clock is %s ahead: minutes later it still has just started", ahead)
			}
		})
	}
}

// TestLogOfLostLife: the database has lost that a life began, and not the log of its node, which died with it. The log is
// carried out and goes, also if nobody asks for what it holds.
func TestLogOfLostLife(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.logged = true
		b := c.start("b", Config{})
		b.expect("other", 0)
		lose := c.db.CheckpointOf(func(k table.Key) bool { return k.Family == 'R' })
		a := c.start("a", Config{})
		a.must(add("n", 1))
		a.kill()
		memtable.Die(lose, 20*time.Second, b.db)
		for c.start("a", Config{}).registry.Self().Epoch < a.registry.Self().Epoch {
		}
		time.Sleep(5 * time.Minute)
		if logs := b.logs.Stats().OtherLogs; logs > 0 {
			t.Errorf("%d logs are left", logs)
		}
		if cells := c.partition("n").cells; len(cells) != 1 {
			t.Errorf("the partition has %d cells", len(cells))
		}
	})
}
