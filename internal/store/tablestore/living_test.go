package tablestore

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

// TestLivingStore: clients count through three nodes, while calls to the database fail or take long, all of it is away for a
// while, and nodes stop or are killed, and start again. In the end what was acknowledged is there once, what is unknown once
// or not at all, and every node tells so. QUIPU_SEEDS=n runs n seeds, QUIPU_SEED=s one.
func TestLivingStore(t *testing.T) {
	usual := 6
	if testing.Short() {
		usual = 2
	}
	for _, seed := range memtable.Seeds(usual) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := memtable.New()
				if seed%2 == 0 {
					db.KeepTogether()
				}
				l := &living{T: t, Chaos: memtable.NewChaos(seed), db: db, ids: quipu.NewIDSource(nil), sure: newTrial(t, seed), unsure: make(map[registry.Name]int64)}
				l.run()
			})
		})
	}
}

type living struct {
	*testing.T
	*memtable.Chaos
	db    *memtable.Table
	ids   *quipu.IDSource
	nodes [3]atomic.Pointer[livingNode]
	busy  sync.WaitGroup // clients, and killed nodes

	mu     sync.Mutex
	sure   *trial                  // its model has what was acknowledged
	unsure map[registry.Name]int64 // adds of 1 of which nobody knows
}

type livingNode struct {
	*pool.Pool
	store *Store
	way   *memtable.Table
}

func (n *livingNode) stop() {
	n.Close()
	n.store.Close()
}

func (l *living) run() {
	open(l.T, l.db.Share(), "setup").SetMode(l.Context(), "strict", Strict)
	for i := range l.nodes {
		l.begin(i)
	}
	for me := range 8 {
		l.busy.Go(func() { l.client(me) })
	}
	stop := make(chan struct{})
	go l.Deliver(stop)
	for range 8 {
		time.Sleep(time.Duration(l.IntN(int(40 * time.Second))))
		if i := l.IntN(len(l.nodes) + 1); i == len(l.nodes) {
			l.Away()
		} else {
			l.end(l.nodes[i].Load())
			l.begin(i)
		}
	}
	for i := range l.nodes { // from now on all goes well
		l.nodes[i].Load().way.Fail(nil)
		l.nodes[i].Load().way.Answered(nil)
	}
	l.busy.Wait()
	close(stop)
	time.Sleep(2 * time.Minute) // what has begun ends
	for i := range l.nodes {
		n := l.nodes[i].Load()
		l.soon("a node's own figure", func() bool { return l.once(n, quipu.NodeTenant, "last") == quipu.CodeOK })
		for name := range l.sure.names {
			l.soon(name, func() bool { return l.look(n, name) })
		}
		defer n.stop()
	}
}

// soon waits until something is done.
func (l *living) soon(what any, done func() bool) {
	for began := time.Now(); !done(); time.Sleep(time.Duration(l.IntN(int(time.Second)))) {
		if time.Since(began) > time.Hour {
			l.Errorf("it is refused for ever: %+v", what)
			return
		}
	}
}

// begin starts a node, as often as it takes.
func (l *living) begin(i int) {
	way := l.db.Share()
	l.Befall(way)
	s, err := Open(l.Context(), way, Config{Node: fmt.Sprint("n", i), Deadline: 5 * time.Second, RenewEvery: 10 * time.Second})
	if err != nil {
		l.begin(i)
		return
	}
	p, err := pool.New(pool.Config{Store: s, Deadline: 5 * time.Second})
	if err != nil {
		l.Fatal(err)
	}
	l.nodes[i].Store(&livingNode{p, s, way})
}

// end stops a node, or kills it: then what it has sent may still arrive.
func (l *living) end(n *livingNode) {
	if l.IntN(2) == 0 {
		n.stop()
		return
	}
	n.way.Fail(func(memtable.Call) memtable.Fault { return memtable.Refuse })
	l.busy.Go(n.stop)
}

func (l *living) node() *livingNode { return l.nodes[l.IntN(len(l.nodes))].Load() }

func (l *living) client(me int) {
	for step := range 60 {
		time.Sleep(time.Duration(l.IntN(int(1500 * time.Millisecond))))
		tenant, unique, mine, items := pick(l, "spread", "strict"), fmt.Sprint(me, "-", step), fmt.Sprint("mine", me), fmt.Sprint("items", me)
		switch l.IntN(6) {
		case 0:
			l.once(l.node(), pick(l, tenant, quipu.NodeTenant), fmt.Sprint(step/10))
		case 1: // nobody else changes these
			l.look(l.node(), registry.NewName(tenant, pick(l, mine, items)))
		case 2: // it is counted once, for then the first name is there
			l.do([]store.Group{{Count: 3, AllOrNothing: true}},
				quipu.Op{Kind: quipu.KindSet, Tenant: tenant, Name: unique, Options: &quipu.Options{If: quipu.Precondition{Kind: quipu.IfAbsent}}},
				quipu.Op{Kind: quipu.KindAdd, Tenant: tenant, Name: "all", Value: 1},
				quipu.Op{Kind: quipu.KindAddItem, Tenant: tenant, Name: "set", Item: unique})
		default:
			var ops []quipu.Op
			for range 1 + l.IntN(6) {
				o := withID(pick(l,
					quipu.Op{Kind: quipu.KindAdd, Name: "all", Value: 1},
					quipu.Op{Kind: quipu.KindAdd, Name: fmt.Sprint("new", step/10), Value: 1},
					quipu.Op{Kind: quipu.KindAddItem, Name: "set", Item: unique},
					quipu.Op{Kind: quipu.KindDelete, Name: "never", Options: &quipu.Options{RequireKind: pick(l, quipu.KindNone, quipu.KindCounter, quipu.KindItems)}},
					quipu.Op{Kind: pick(l, quipu.KindAdd, quipu.KindSet), Name: mine, Value: int64(l.IntN(100))},
					quipu.Op{Kind: pick(l, quipu.KindReset, quipu.KindDelete), Name: mine},
					quipu.Op{Kind: pick(l, quipu.KindAddItem, quipu.KindRemoveItem), Name: items, Item: fmt.Sprint(l.IntN(5))},
					quipu.Op{Kind: quipu.KindDelete, Name: items, Options: &quipu.Options{RequireKind: pick(l, quipu.KindNone, quipu.KindItems)}},
				), l.ids.Next())
				o.Tenant = pick(l, "spread", "strict")
				if !slices.ContainsFunc(ops, func(p quipu.Op) bool { return p.Tenant == o.Tenant && p.Name == o.Name }) {
					ops = append(ops, o)
				}
			}
			l.do(nil, ops...)
		}
	}
}

// once adds 1 through a node, without a request id, to one of the counters that have its name.
func (l *living) once(n *livingNode, tenant, name string) quipu.Code {
	o, res := quipu.Op{Kind: quipu.KindAdd, Tenant: tenant, Name: n.store.cfg.Node + "/" + name, Value: 1}, make([]quipu.Result, 1)
	n.Do(l.Context(), []quipu.Op{o}, nil, res)
	l.mu.Lock()
	defer l.mu.Unlock()
	switch res[0].Code.Outcome() {
	case quipu.Applied:
		l.sure.apply(nil, o)
	case quipu.Unknown:
		l.unsure[registry.NameOf(&o)]++
	}
	return res[0].Code
}

// do sends operations until all are answered, and now and then once more: a request id gets the same answer.
func (l *living) do(groups []store.Group, ops ...quipu.Op) {
	first := make([]quipu.Result, len(ops))
	l.soon(ops, func() bool {
		res, again := make([]quipu.Result, len(ops)), l.IntN(5) == 0
		l.node().Do(l.Context(), ops, groups, res)
		for i, r := range res {
			switch before := &first[i]; {
			case r.Code.Retryable():
				again = true
			case before.Now == 0:
				*before = r
			case groups == nil && (r.Code != before.Code || r.Value != before.Value && ops[i].Item == ""): // of items it tells how many there are now
				l.Errorf("%+v: %+v, and then %+v", ops[i], *before, r)
			}
		}
		return !again
	})
	l.mu.Lock()
	defer l.mu.Unlock()
	for i, o := range ops {
		if first[i].Code != quipu.CodeOK && groups == nil {
			l.Errorf("%+v: %+v", o, first[i])
		}
		o.Options = nil
		l.sure.apply(nil, o)
	}
}

// look reports whether a node tells what a name comes to. That is certain from then on.
func (l *living) look(n *livingNode, name registry.Name) bool {
	ctx, cancel := context.WithTimeout(l.Context(), 5*time.Second)
	defer cancel()
	o, res := quipu.Op{Kind: quipu.KindStat, Tenant: name.Tenant(), Name: name.Name()}, make([]quipu.Result, 1)
	if n.Read(ctx, []quipu.Op{o}, res) != nil || res[0].Code != quipu.CodeOK {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if more := res[0].Value - l.sure.apply(nil, o)[0].Value; more < 0 || more > l.unsure[name] {
		l.Errorf("%s tells %+v of %v: that is %d too much, where %d are unknown", n.store.cfg.Node, res[0], name, more, l.unsure[name])
	} else if more > 0 {
		o.Kind, o.Value = quipu.KindAdd, more
		l.sure.apply(nil, o)
	}
	l.unsure[name] = 0
	return true
}
