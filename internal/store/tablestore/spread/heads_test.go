package spread

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

var reset = Op{Name: named("n"), Kind: quipu.KindReset}

// announces reports whether a call tells of a head's revision.
func announces(call memtable.Call) bool {
	return call.Method == memtable.Write && call.Write.Cells[0].Name == revisionName
}

// TestChangeIsAnnounced: who changed a counter is answered when all others can know.
func TestChangeIsAnnounced(t *testing.T) {
	inCluster(t, func(c *cluster) {
		a, b := c.start("a", Config{}), c.start("b", Config{})
		a.must(add("n", 1))
		a.db.Fail(func(call memtable.Call) memtable.Fault {
			if announces(call) {
				time.Sleep(time.Second)
			}
			return memtable.None
		})
		a.must(reset)
		b.expect("n", 0)
	})
}

// TestFoundChangeIsAnnounced: a change whose maker has died before others could know of it
// is shown to nobody, or to all from then on: also by who finds it made and changes nothing.
func TestFoundChangeIsAnnounced(t *testing.T) {
	inCluster(t, func(c *cluster) {
		a, b, d := c.start("a", Config{}), c.start("b", Config{}), c.start("d", Config{})
		a.must(add("n", 1))
		a.db.Fail(func(call memtable.Call) memtable.Fault {
			if announces(call) {
				return memtable.Lose
			}
			return memtable.None
		})
		once := reset
		once.ID = quipu.NewIDSource(nil).Next()
		if got := a.do(once); got.Code != quipu.CodeUnknown {
			t.Fatalf("answered %s", got.Code)
		}
		d.expect("n", 1)
		if got := b.must(once); !got.Replayed {
			t.Errorf("the reset was made twice: %+v", got)
		}
		d.expect("n", 0)
	})
}

// TestHeadAfterCells: where a counter is reset after its cells were read, and before its head is,
// both are read again.
func TestHeadAfterCells(t *testing.T) {
	inCluster(t, func(c *cluster) {
		a, b := c.start("a", Config{}), c.start("b", Config{})
		a.must(Op{Name: named("n"), Kind: quipu.KindSet, Value: 5})
		once := true
		b.db.Fail(func(call memtable.Call) memtable.Fault {
			if call.Method == memtable.Read && call.Read.Guarded && once {
				once = false
				a.must(add("n", 10))
				a.must(reset)
			}
			return memtable.None
		})
		b.expect("n", 0)
	})
}

// TestKnownHead: a head is read once, and again when it has changed.
func TestKnownHead(t *testing.T) {
	inCluster(t, func(c *cluster) {
		a, b := c.start("a", Config{}), c.start("b", Config{})
		counted := &countedTable{Table: b.db}
		b.Counters.table = counted
		for value := range int64(3) {
			a.must(Op{Name: named("n"), Kind: quipu.KindSet, Value: value})
			for _, reads := range []int{2, 1, 1} {
				counted.reads = 0
				b.expect("n", value)
				if counted.reads != reads {
					t.Errorf("%d is read by %d calls, want %d", value, counted.reads, reads)
				}
			}
		}
	})
}

// TestHeadsAreBounded: of many heads the first are forgotten, and those in use are not.
func TestHeadsAreBounded(t *testing.T) {
	var h heads
	for i := range 3 * maxHeads {
		h.put(named(fmt.Sprint(i)), head{revision: 1}, false, nil)
		h.put(named("used"), head{revision: uint64(i)}, false, nil)
	}
	if n := len(h.recent) + len(h.older); n > 2*maxHeads+1 {
		t.Errorf("%d heads are kept", n)
	}
	if now := h.find(named("used")); now.head == nil || now.head.revision != 3*maxHeads-1 {
		t.Errorf("the head in use is %v", now.head)
	}
	if now := h.find(named("0")); now.head != nil {
		t.Error("the first head is still there")
	}
}

// TestLostHeadIsForgotten: a node whose change of a head was under way when the database died, and lost it, does not
// go on with that head.
func TestLostHeadIsForgotten(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.logged = true
		a, b := c.start("a", Config{}), c.start("b", Config{})
		a.must(add("n", 1))
		b.must(add("n", 1))
		lose := c.db.Checkpoint()
		var away atomic.Bool
		changed := make(chan struct{})
		var once sync.Once
		for _, n := range []*node{a, b} {
			n.db.Fail(func(call memtable.Call) memtable.Fault {
				if n == a && call.Method == memtable.Write && call.Write.Key.Family == table.LogFamily {
					<-changed // the announcement arrives a little later than the change
				}
				if away.Load() {
					return memtable.Refuse
				}
				time.Sleep(5 * time.Millisecond)
				return memtable.None
			})
		}
		a.db.Answered(func(call memtable.Call) {
			if counting(call, memtable.Change) {
				once.Do(func() { away.Store(true); close(changed) })
			}
		})
		answer := make(chan Answer)
		go func() {
			ctx, cancel := context.WithTimeout(c.Context(), 30*time.Second)
			defer cancel()
			answer <- a.Do(ctx, []Op{{Name: named("n"), Kind: quipu.KindSet, Value: 100}})[0]
		}()
		time.Sleep(15 * time.Second)
		lose()
		away.Store(false)
		for range 100 { // others read all the time
			go a.Read(c.Context(), []registry.Name{named("other")})
			time.Sleep(2 * time.Millisecond)
		}
		if got := <-answer; got.Code != quipu.CodeOK {
			t.Errorf("the set is answered %s", got.Code)
		}
		time.Sleep(time.Minute)
		b.must(Op{Name: named("n"), Kind: quipu.KindSet, Value: 7})
		b.must(add("n", 1))
		b.expect("n", 8)
		a.expect("n", 8)
	})
}
