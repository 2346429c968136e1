package tablestore

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

// TestDatabaseForgets: a database that dies comes back without the last seconds. What living nodes have
// counted in spread counters is there again, and all else goes on.
func TestDatabaseForgets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memtable.New()
		var nodes []*Store
		var ways []*memtable.Table
		for i := range 3 {
			ways = append(ways, db.Share())
			nodes = append(nodes, open(t, ways[i], fmt.Sprint("n", i)))
		}
		ctx := context.Background()
		if err := nodes[0].SetMode(ctx, "strict", Strict); err != nil {
			t.Fatal(err)
		}
		of := func(o quipu.Op, tenant string) quipu.Op {
			o.Tenant = tenant
			return o
		}
		round := func(names ...string) {
			t.Helper()
			for _, s := range nodes {
				for _, name := range names {
					items := op(quipu.KindAddItem, name+" items")
					items.Item = s.cfg.Node
					for i, r := range do(t, s, add(name, 1), of(add(name, 1), "new "+name), of(add(name, 1), "strict"), items) {
						if r.Code != quipu.CodeOK {
							t.Fatalf("%s, operation %d: %s", s.cfg.Node, i, r.Code)
						}
					}
				}
			}
		}
		check := func(want map[string]int64) {
			t.Helper()
			for _, s := range nodes {
				for name, n := range want {
					if got := value(t, s, name); got != n {
						t.Errorf("%s: %s is %d, want %d", s.cfg.Node, name, got, n)
					}
				}
			}
		}
		round("old")
		lose := db.Checkpoint()
		round("old", "new")
		memtable.Die(lose, 20*time.Second, ways...)
		time.Sleep(5 * time.Second)
		check(map[string]int64{"old": 6, "new": 3})
		round("old", "new")
		check(map[string]int64{"old": 9, "new": 6})
		for tenant, want := range map[string]int{quipu.DefaultTenant: 4, "new new": 1, "strict": 2} {
			if page, err := nodes[2].List(ctx, store.ListRequest{Tenant: tenant, Limit: 10}); err != nil || len(page.Entries) != want {
				t.Errorf("tenant %q: %d names are listed, want %d: %v", tenant, len(page.Entries), want, err)
			}
		}
		if page, err := nodes[2].List(ctx, store.ListRequest{Target: store.ListTenants, Limit: 10}); err != nil || len(page.Entries) != 4 {
			t.Errorf("tenants: %+v, %v", page.Entries, err)
		}
	})
}

// TestAllRecover: when the database has started again one caller asks for what may be lost, for all.
func TestAllRecover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memtable.New()
		way := db.Share()
		s := open(t, way, "n")
		do(t, s, add("c", 1))
		way.Fail(func(memtable.Call) memtable.Fault { return memtable.Refuse })
		db.Checkpoint()()
		time.Sleep(5 * time.Second)
		way.Fail(func(memtable.Call) memtable.Fault {
			time.Sleep(20 * time.Millisecond)
			return memtable.None
		})
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		var all sync.WaitGroup
		for range 1000 {
			all.Go(func() {
				if err := s.Read(ctx, []quipu.Op{op(quipu.KindGet, "c")}, make([]quipu.Result, 1)); err != nil {
					t.Error(err)
				}
			})
		}
		all.Wait()
		way.Fail(nil)
	})
}

// TestNamesForgotten: what the database has lost of names and tenants, twice, living nodes don't take for
// there still.
func TestNamesForgotten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memtable.New()
		ways := []*memtable.Table{db.Share(), db.Share()}
		one, other := open(t, ways[0], "n1"), open(t, ways[1], "n2")
		if err := one.SetMode(t.Context(), quipu.DefaultTenant, Strict); err != nil {
			t.Fatal(err)
		}
		do(t, one, add("c", 1))
		time.Sleep(time.Minute)
		lose := db.CheckpointOf(func(k table.Key) bool { return k.Family == familyNames || k.Family == 'S' })
		item, elsewhere := op(quipu.KindAddItem, "s"), op(quipu.KindAddItem, "s")
		item.Item, elsewhere.Item, elsewhere.Tenant = "x", "x", "new"
		do(t, one, item, elsewhere)
		for range 2 {
			memtable.Die(lose, 20*time.Second, ways...)
			time.Sleep(time.Minute)
			lose = db.CheckpointOf(func(table.Key) bool { return false })
		}
		do(t, other, add("s", 5))
		expect(t, one, map[string]int64{"c": 1, "s": 5})
		elsewhere.Kind = quipu.KindHasItem
		do(t, one, elsewhere)
		elsewhere.Kind = quipu.KindAddItem
		do(t, one, elsewhere)
		if page, err := other.List(t.Context(), store.ListRequest{Target: store.ListTenants, Limit: 10}); err != nil || len(page.Entries) != 2 {
			t.Errorf("tenants: %+v, %v", page.Entries, err)
		}
	})
}

// TestListedAnew: a node that has only looked at a name, and not listed it, does so when it writes there: the
// database may have lost that others had.
func TestListedAnew(t *testing.T) {
	for _, mode := range []Mode{Spread, Strict} {
		synctest.Test(t, func(t *testing.T) {
			db := memtable.New()
			ways := []*memtable.Table{db.Share(), db.Share()}
			one, other := open(t, ways[0], "n1"), open(t, ways[1], "n2")
			if err := one.SetMode(t.Context(), quipu.DefaultTenant, mode); err != nil {
				t.Fatal(err)
			}
			lose := db.CheckpointOf(func(k table.Key) bool { return k.Family == familyNames })
			do(t, one, add("c", 1))
			memtable.Die(lose, 20*time.Second, ways...)
			time.Sleep(time.Minute)
			do(t, other, op(quipu.KindReset, "c"))
			do(t, other, add("c", 5))
			for _, what := range []store.ListTarget{store.ListNames, store.ListTenants} {
				if page, err := one.List(t.Context(), store.ListRequest{Target: what, Tenant: quipu.DefaultTenant, Limit: 10}); err != nil || len(page.Entries) != 1 {
					t.Errorf("%s, %v: %+v, %v", mode, what, page.Entries, err)
				}
			}
		})
	}
}

// TestMovedForgotten: where the database has lost that ids from another cluster are to be looked for, those
// that come later are found all the same.
func TestMovedForgotten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db, ids := memtable.New(), quipu.NewIDSource(nil)
		way := db.Share()
		one, other := open(t, way, "n1"), open(t, db.Share(), "n2")
		lose := db.Checkpoint()
		for range 2 {
			o := add("c", 1)
			o.Options = &quipu.Options{ID: ids.Next()}
			if _, err := one.ImportIDs(t.Context(), []store.UsedID{usedElsewhere(o, 1)}); err != nil {
				t.Fatal(err)
			}
			if r := do(t, other, o)[0]; !r.Replayed {
				t.Errorf("%+v", r)
			}
			memtable.Die(lose, 20*time.Second, way)
			time.Sleep(5 * time.Second)
		}
	})
}

// TestStopsWhileAway: a node that is stopped while the database is away, which has lost the last seconds, logs again what
// it has counted, if the database comes back before the node has to end.
func TestStopsWhileAway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memtable.New()
		ways := []*memtable.Table{db.Share(), db.Share()}
		one, other := openWith(t, ways[0], Config{Node: "n1"}), open(t, ways[1], "n2")
		do(t, one, add("c", 1))
		time.Sleep(time.Minute)
		lose := db.Checkpoint()
		do(t, one, add("c", 10))
		time.AfterFunc(time.Second, func() { one.Close() })
		memtable.Die(lose, 15*time.Second, ways...)
		time.Sleep(time.Minute)
		expect(t, other, map[string]int64{"c": 11})
	})
}
