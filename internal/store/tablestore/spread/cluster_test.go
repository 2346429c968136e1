package spread

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store/tablestore/redo"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

// cluster is nodes that count in one table. Its tests run in virtual time: minutes of
// grace pass as soon as nobody has anything to do.
type cluster struct {
	*testing.T
	db *memtable.Table
	// logged has nodes write cells to logs first.
	logged bool
}

// inCluster runs f in virtual time.
func inCluster(t *testing.T, f func(*cluster)) {
	synctest.Test(t, func(t *testing.T) { f(&cluster{T: t, db: memtable.New()}) })
}

// node is one node, with a way of its own to the table.
type node struct {
	c        *cluster
	db       *memtable.Table
	registry *registry.Registry
	logs     *redo.Table // nil if they are not logged
	*Counters
}

// start starts a node, which ends the former life of that name. The former process,
// if any, goes on as a zombie.
func (c *cluster) start(name string, cfg Config) *node {
	c.Helper()
	n := &node{c: c, db: c.db.Share()}
	var err error
	if n.registry, err = registry.Open(c.Context(), n.db, registry.Config{Node: name}); err != nil {
		c.Fatal(err)
	}
	counted := table.Table(n.db)
	if c.logged {
		n.logs = Logged(n.db, n.registry, nil)
		counted = n.logs
	}
	n.Counters = New(counted, n.registry, cfg)
	c.Cleanup(func() {
		n.db.Fail(nil)
		n.Close()
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		if n.logs != nil {
			n.logs.Stop(ctx)
		}
		n.registry.Close(ctx)
	})
	return n
}

// kill ends the node's process at once. Its life goes on until somebody ends it.
func (n *node) kill() {
	n.db.Close()
	n.Close()
	if n.logs != nil {
		ended, end := context.WithCancel(context.Background())
		end()
		n.logs.Stop(ended)
	}
}

func named(name string) registry.Name { return registry.NewName("t", name) }

func add(name string, v int64) Op {
	return Op{Name: named(name), Kind: quipu.KindAdd, Sum: Int(v), Times: 1}
}

// do carries out one operation within 5 seconds.
func (n *node) do(op Op) Answer {
	ctx, cancel := context.WithTimeout(n.c.Context(), 5*time.Second)
	defer cancel()
	return n.Do(ctx, []Op{op})[0]
}

// must carries out one operation, which has to be applied.
func (n *node) must(op Op) Answer {
	n.c.Helper()
	a := n.do(op)
	if a.Code != quipu.CodeOK {
		n.c.Fatalf("%s %s: %s", op.Kind, op.Name.Name(), a.Code)
	}
	return a
}

// total reads one counter.
func (n *node) total(name string) Total {
	n.c.Helper()
	ctx, cancel := context.WithTimeout(n.c.Context(), 10*time.Minute) // longer than any hold
	defer cancel()
	totals, err := n.Read(ctx, []registry.Name{named(name)})
	if err != nil {
		n.c.Fatal(err)
	}
	return totals[0]
}

func (n *node) expect(name string, want int64) {
	n.c.Helper()
	if got := n.total(name); got.Sum != Int(want) {
		n.c.Errorf("%s is %s, want %d", name, got.Sum, want)
	}
}

// end ends the life of another node, as if it had been found dead.
func (n *node) end(other *node) {
	n.c.Helper()
	if err := n.registry.End(n.c.Context(), other.registry.Self().ID); err != nil {
		n.c.Fatal(err)
	}
}

// inMemory returns how many counters the node keeps its part of, and how many more it
// can't forget.
func (n *node) inMemory() (kept, unsure int) {
	n.mu.Lock()
	l := n.life
	n.mu.Unlock()
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.counters.Len(), len(l.unsure)
}

// partition reads all cells of a counter.
func (c *cluster) partition(name string) partition {
	c.Helper()
	contents, err := c.db.Read(c.Context(), []table.Read{{Key: named(name).Key(family)}})
	if err != nil {
		c.Fatal(err)
	}
	p, err := parse(contents[0])
	if err != nil {
		c.Fatal(err)
	}
	return p
}

// counting reports whether a call writes, reads or changes a counter.
func counting(call memtable.Call, m memtable.Method) bool {
	if call.Method != m {
		return false
	}
	switch m {
	case memtable.Write:
		return call.Write.Key.Family == family && !call.Write.Delete && call.Write.Cells[0].Name != revisionName
	case memtable.Change:
		return call.Change.Key.Family == family
	default:
		return call.Read.Key.Family == family
	}
}

// hold has the n-th such call of a node wait until release is called; reached is
// closed when it waits.
func (n *node) hold(m memtable.Method, nth int) (reached chan struct{}, release func()) {
	reached, released := make(chan struct{}), make(chan struct{})
	var calls atomic.Int64
	n.db.Fail(func(call memtable.Call) memtable.Fault {
		if counting(call, m) {
			if calls.Add(1) == int64(nth) {
				close(reached)
				<-released
			}
		}
		return memtable.None
	})
	return reached, func() { close(released) }
}

func (t Total) String() string { return fmt.Sprintf("%s by %d (%s)", t.Sum, t.Ops, t.Kind) }
