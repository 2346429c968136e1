package tablestore

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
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
	"github.com/quipudb/quipu/internal/store/tablestore/table"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

// open returns a node's store over a database of the test.
func open(t *testing.T, db table.Table, node string) *Store {
	t.Helper()
	return openWith(t, db, Config{Node: node, Deadline: time.Minute})
}

func openWith(t *testing.T, db table.Table, cfg Config) *Store {
	t.Helper()
	s, err := Open(context.Background(), db, cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})
	return s
}

func op(kind quipu.Kind, name string) quipu.Op {
	return quipu.Op{Kind: kind, Tenant: quipu.DefaultTenant, Name: name}
}

func add(name string, delta int64) quipu.Op {
	o := op(quipu.KindAdd, name)
	o.Value = delta
	return o
}

func set(name string, value int64) quipu.Op {
	o := op(quipu.KindSet, name)
	o.Value = value
	return o
}

// submit hands a batch to the store and returns a channel that is closed at its end.
func submit(s *Store, ops ...quipu.Op) (*store.Batch, chan struct{}) {
	b, ended := new(store.Batch), make(chan struct{})
	for i := range ops {
		b.Add(&ops[i], store.Hash(ops[i].Tenant, ops[i].Name), true)
	}
	s.Submit(b, func(*store.Batch) { close(ended) })
	return b, ended
}

// do submits a batch and returns its results; it fails if the batch as a whole did.
func do(t *testing.T, s *Store, ops ...quipu.Op) []store.RecordResult {
	t.Helper()
	b, ended := submit(s, ops...)
	<-ended
	if b.Code != quipu.CodeOK {
		t.Fatalf("the batch answers %v", b.Code)
	}
	return b.Results
}

func value(t *testing.T, s *Store, name string) int64 {
	t.Helper()
	r := make([]quipu.Result, 1)
	if err := s.Read(context.Background(), []quipu.Op{op(quipu.KindGet, name)}, r); err != nil {
		t.Fatal(err)
	}
	return r[0].Value
}

// hold keeps back the first call of a node that the test describes, until it is let go.
func hold(db *memtable.Table, held func(memtable.Call) bool) (reached, release chan struct{}) {
	reached, release = make(chan struct{}), make(chan struct{})
	var first atomic.Bool
	db.Fail(func(c memtable.Call) memtable.Fault {
		if held(c) && first.CompareAndSwap(false, true) {
			close(reached)
			<-release
		}
		return memtable.None
	})
	return reached, release
}

// direct returns a database in which counters are written to their own partitions at once.
func direct() *memtable.Table {
	db := memtable.New()
	db.KeepTogether()
	return db
}

func writes(name string) func(memtable.Call) bool {
	return func(c memtable.Call) bool {
		return c.Method == memtable.Write && c.Write.Key.Family == 'C' && c.Write.Key.ID == quipu.DefaultTenant+"\x00"+name
	}
}

// TestOrder: what comes later on a name waits for what is under way there, runs
// together then, and holds up no other name.
func TestOrder(t *testing.T) {
	db := direct()
	s := open(t, db, "n1")
	do(t, s, set("a", 1), add("b", 1), add("c", 1))
	reached, release := hold(db, writes("a"))
	_, adding := submit(s, add("a", 1))
	<-reached
	first, setting := submit(s, set("a", 10))
	second, again := submit(s, add("a", 5), op(quipu.KindGet, "a"))
	do(t, s, add("b", 1)) // another name does not wait
	select {
	case <-setting:
		t.Fatal("the set did not wait for the add before it")
	default:
	}
	close(release)
	<-adding
	<-setting
	<-again
	if old := first.Results[0].Old; old != 2 {
		t.Errorf("the set found %d, want 2", old)
	}
	if v := second.Results[1].Value; v != 15 {
		t.Errorf("the read behind them answers %d, want 15", v)
	}
}

// TestAddsOverlap: plain adds to a counter don't wait for each other, since every batch
// holds some to the node's own.
func TestAddsOverlap(t *testing.T) {
	db := direct()
	s := open(t, db, "n1")
	do(t, s, add("a", 1))
	reached, release := hold(db, writes("a"))
	_, held := submit(s, add("a", 1))
	<-reached
	do(t, s, add("a", 1))
	close(release)
	<-held
	if v := value(t, s, "a"); v != 3 {
		t.Errorf("the counter stands at %d, want 3", v)
	}
}

// TestLateIsRefused: what waits longer than the deadline for its name is not applied.
func TestLateIsRefused(t *testing.T) {
	db := direct()
	var ahead atomic.Int64
	s := openWith(t, db, Config{Node: "n1", Deadline: time.Minute, Now: func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }})
	do(t, s, add("a", 1))
	reached, release := hold(db, writes("a"))
	_, held := submit(s, add("a", 1))
	<-reached
	b, waiting := submit(s, set("a", 100))
	ahead.Store(int64(2 * time.Minute))
	close(release)
	<-held
	<-waiting
	if b.Code != quipu.CodeDeadline {
		t.Errorf("it answers %v", b.Code)
	}
	if v := value(t, s, "a"); v != 2 {
		t.Errorf("the counter stands at %d, want 2", v)
	}
}

// TestModes: a tenant's mode is chosen before the first write, by any node, and stays.
// What the mode refuses is no write.
func TestModes(t *testing.T) {
	db := memtable.New()
	one, two := open(t, db.Share(), "n1"), open(t, db.Share(), "n2")
	ctx := context.Background()
	bounded := add("c", 1)
	bounded.Tenant, bounded.Options = "t", &quipu.Options{Upper: 5, HasUpper: true}
	if r := do(t, one, bounded); r[0].Code != quipu.CodeUnsupported {
		t.Errorf("a bound on a spread tenant: %v", r[0].Code)
	}
	if err := two.SetMode(ctx, "t", Strict); err != nil {
		t.Fatalf("nothing was written yet: %v", err)
	}
	if r := do(t, one, bounded); r[0].Code != quipu.CodeOK || r[0].NotUnique {
		t.Errorf("a bound on a strict tenant: %+v", r[0])
	}
	for _, s := range []*Store{one, two} {
		if err := s.SetMode(ctx, "t", Spread); !errors.Is(err, ErrInUse) {
			t.Errorf("another mode for a tenant in use: %v", err)
		}
		if err := s.SetMode(ctx, "t", Strict); err != nil {
			t.Errorf("the mode that it has: %v", err)
		}
		if m, err := s.Mode(ctx, "t"); m != Strict || err != nil {
			t.Errorf("%v, %v", m, err)
		}
	}
	if r := do(t, two, add("c", 1)); !r[0].NotUnique {
		t.Errorf("an add on a spread tenant: %+v", r[0])
	}
	if err := two.SetMode(ctx, quipu.DefaultTenant, Strict); !errors.Is(err, ErrInUse) {
		t.Errorf("a tenant in use that nobody chose a mode for: %v", err)
	}
	if err := one.SetMode(ctx, quipu.NodeTenant, Strict); !errors.Is(err, quipu.ErrReserved) {
		t.Errorf("the nodes' own tenant: %v", err)
	}
}

// TestModeAndFirstWrite: a mode that is chosen while the first write comes is that of the
// write, or is refused.
func TestModeAndFirstWrite(t *testing.T) {
	db := memtable.New()
	one, two := open(t, db.Share(), "n1"), open(t, db.Share(), "n2")
	ctx := context.Background()
	for i := range 100 {
		tenant := fmt.Sprint("t", i)
		var chosen error
		var wg sync.WaitGroup
		wg.Go(func() { chosen = one.SetMode(ctx, tenant, Strict) })
		o := add("c", 1)
		o.Tenant = tenant
		r := do(t, two, o)[0]
		wg.Wait()
		if refused := errors.Is(chosen, ErrInUse); chosen != nil && !refused || refused != r.NotUnique {
			t.Fatalf("the write answers %+v, the choice %v", r, chosen)
		}
		got := make([]quipu.Result, 1)
		if err := one.Read(ctx, []quipu.Op{{Kind: quipu.KindGet, Tenant: tenant, Name: "c"}}, got); err != nil || got[0].Value != 1 {
			t.Fatalf("the counter reads %+v, %v", got[0], err)
		}
	}
}

// TestListedBeforeAcknowledged: a name whose first write was acknowledged is in every
// list, also if the node dies at once.
func TestListedBeforeAcknowledged(t *testing.T) {
	db := memtable.New()
	mine := db.Share()
	s := open(t, mine, "n1")
	do(t, s, add("known", 1))
	refused := 0
	tried := make(chan struct{})
	mine.Fail(func(c memtable.Call) memtable.Fault {
		if c.Method != memtable.Write || c.Write.Key.Family != familyNames || refused == 3 {
			return memtable.None
		}
		if refused++; refused == 3 {
			close(tried)
		}
		return memtable.Refuse
	})
	b, ended := submit(s, add("new", 1))
	select {
	case <-ended:
		t.Fatalf("acknowledged without being listed: %+v", b.Results)
	case <-tried:
	}
	<-ended
	page, err := open(t, db.Share(), "n2").List(context.Background(), store.ListRequest{Tenant: quipu.DefaultTenant, Limit: 10})
	if err != nil || len(page.Entries) != 2 {
		t.Errorf("%+v, %v", page, err)
	}
}

// TestGoneNamesAreDropped: each name of a rate limiter would else stay listed for ever.
func TestGoneNamesAreDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openWith(t, memtable.New(), Config{Node: "a", RenewEvery: time.Hour})
		if err := s.SetMode(t.Context(), quipu.DefaultTenant, Strict); err != nil {
			t.Fatal(err)
		}
		listed := func(want ...string) {
			t.Helper()
			names, _, err := s.names.listed.page(t.Context(), quipu.DefaultTenant, "", "", 10)
			if err != nil || !slices.Equal(names, want) {
				t.Errorf("%q are listed, %v, want %q", names, err, want)
			}
		}
		do(t, s, add("back", 1), add("gone", 1), add("here", 1))
		do(t, s, op(quipu.KindDelete, "back"), op(quipu.KindDelete, "gone"))
		time.Sleep(40 * time.Hour)
		listed("back", "gone", "here")
		do(t, s, add("back", 1))
		time.Sleep(40 * time.Hour)
		listed("back", "here")

		// It is made again just when it is dropped.
		do(t, s, add("gone", 1))
		if err := s.names.listed.drop(t.Context(), []registry.Name{registry.NewName(quipu.DefaultTenant, "gone")}); err != nil {
			t.Fatal(err)
		}
		listed("back", "gone", "here")
	})
}

// TestLongLists: pages over more names than one read of the directory brings are whole
// and in order, and a random name is any of them.
func TestLongLists(t *testing.T) {
	s := open(t, memtable.New(), "n1")
	var want []string
	var ops []quipu.Op
	for i := range 5000 {
		name := fmt.Sprintf("%d-%d", rand.IntN(10), i)
		want, ops = append(want, name), append(ops, add(name, 1))
	}
	do(t, s, ops...)
	slices.Sort(want)
	for _, limit := range []int{100, 1000} {
		var got []string
		for req := (store.ListRequest{Tenant: quipu.DefaultTenant, Limit: limit}); ; {
			page, err := s.List(context.Background(), req)
			if err != nil {
				t.Fatal(err)
			}
			for _, e := range page.Entries {
				got = append(got, e.Name)
			}
			if !page.More {
				break
			}
			req.After = page.After
		}
		if !slices.Equal(got, want) {
			t.Fatalf("pages of %d: %d names, want %d", limit, len(got), len(want))
		}
	}
	if n, err := s.Size(context.Background(), quipu.DefaultTenant); n != 5000 || err != nil {
		t.Errorf("%d names, %v", n, err)
	}
	seen := make(map[string]bool)
	for range 50 {
		name, ok, err := s.Random(context.Background(), quipu.DefaultTenant)
		if _, known := slices.BinarySearch(want, name); !ok || !known || err != nil {
			t.Fatalf("a random name: %q, %v, %v", name, ok, err)
		}
		seen[name] = true
	}
	if len(seen) < 30 {
		t.Errorf("50 random names are %d", len(seen))
	}
}

// TestExactUnderFaults: several nodes count on the same names through their pools while
// the database loses calls and answers, and one node is replaced. Acknowledged ≤ value ≤
// sent, and every keyed operation counts once however often it is sent.
func TestExactUnderFaults(t *testing.T) {
	for _, mode := range []Mode{Spread, Strict} {
		t.Run(mode.String(), func(t *testing.T) {
			const nodes, callers, each = 3, 8, 40
			db := memtable.New()
			if err := open(t, db.Share(), "setup").SetMode(context.Background(), "t", mode); err != nil {
				t.Fatal(err)
			}
			var plainSent, plainAcked, keyed atomic.Int64
			var wg sync.WaitGroup
			for node := range nodes {
				mine := db.Share()
				s := open(t, mine, fmt.Sprint("n", node))
				t.Cleanup(func() { mine.Fail(nil) })
				mine.Fail(func(c memtable.Call) memtable.Fault {
					if rand.IntN(12) > 0 {
						return memtable.None
					}
					return []memtable.Fault{memtable.Refuse, memtable.Lose, memtable.LoseAnswer, memtable.Late, memtable.Repeat}[rand.IntN(5)]
				})
				p, err := pool.New(pool.Config{Store: s, Deadline: time.Minute})
				if err != nil {
					t.Fatal(err)
				}
				defer p.Close()
				for range callers {
					wg.Go(func() {
						ids, r := quipu.NewIDSource(nil), make([]quipu.Result, 1)
						for i := range each {
							o := quipu.Op{Kind: quipu.KindAdd, Tenant: "t", Name: fmt.Sprint("plain", i%3), Value: 1}
							plainSent.Add(1)
							p.Do(context.Background(), []quipu.Op{o}, nil, r)
							if r[0].Code == quipu.CodeOK {
								plainAcked.Add(1)
							}
							o.Name, o.Options = fmt.Sprint("keyed", i%3), &quipu.Options{ID: ids.Next()}
							for r[0].Code = quipu.CodeBusy; r[0].Code.Retryable(); {
								p.Do(context.Background(), []quipu.Op{o}, nil, r)
							}
							if r[0].Code != quipu.CodeOK {
								t.Errorf("an add with a request id: %v", r[0].Code)
								return
							}
							keyed.Add(1)
							if i%10 == 9 {
								mine.DeliverAll()
							}
						}
					})
				}
			}
			wg.Wait()
			total := func(what string) (sum int64) {
				last, r := open(t, db.Share(), "last"+what), make([]quipu.Result, 1)
				for i := range 3 {
					if err := last.Read(context.Background(), []quipu.Op{{Kind: quipu.KindGet, Tenant: "t", Name: fmt.Sprint(what, i)}}, r); err != nil {
						t.Fatal(err)
					}
					sum += r[0].Value
				}
				return sum
			}
			if got := total("plain"); got < plainAcked.Load() || got > plainSent.Load() {
				t.Errorf("plain adds: %d counted, %d acknowledged, %d sent", got, plainAcked.Load(), plainSent.Load())
			}
			if got := total("keyed"); got != keyed.Load() {
				t.Errorf("adds with request ids: %d counted, want %d", got, keyed.Load())
			}
		})
	}
}

// TestUnreachable: while the database does not answer, nothing is applied or it is
// unknown, the node says why it is not ready, and it recovers by itself.
func TestUnreachable(t *testing.T) {
	db := memtable.New()
	s := openWith(t, db, Config{Node: "n1", Deadline: time.Second, RenewEvery: 100 * time.Millisecond})
	do(t, s, add("a", 1))
	db.Fail(func(memtable.Call) memtable.Fault { return memtable.Refuse })
	for _, name := range []string{"a", "new"} {
		for s.Ready() == nil {
			b, ended := submit(s, add(name, 1))
			<-ended
			if b.Code.Outcome() != quipu.NotApplied {
				t.Fatalf("an add to %q: %v", name, b.Code)
			}
		}
	}
	s.table.try() // one caller is served now and then all the same
	b, ended := submit(s, add("a", 1))
	select {
	case <-ended: // at once, since nobody has to wait for what is known
	default:
		t.Error("an add waits")
	}
	if <-ended; b.Code != quipu.CodeNotReady {
		t.Errorf("an add answers %v", b.Code)
	}
	r := make([]quipu.Result, 1)
	ctx, cancel := context.WithTimeout(context.Background(), s.cfg.Deadline)
	defer cancel()
	if err := s.Read(ctx, []quipu.Op{op(quipu.KindGet, "a")}, r); err == nil {
		t.Errorf("a read answers %+v", r[0])
	}
	db.Fail(nil)
	for s.Ready() != nil {
		time.Sleep(10 * time.Millisecond)
	}
	if r := do(t, s, add("a", 1)); r[0].Value != 2 {
		t.Errorf("afterwards an add answers %+v", r[0])
	}
	if err := s.Ready(); err != nil {
		t.Errorf("afterwards: %v", err)
	}
}

// TestReady: a database that answers reads and takes no writes is not ready, and a single
// failure says nothing, however long nobody has asked since.
func TestReady(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memtable.New()
		s := openWith(t, db, Config{Node: "a"})
		var refused atomic.Int32
		refuse := func(most int32) {
			db.Fail(func(c memtable.Call) memtable.Fault {
				if c.Method == memtable.Read || refused.Add(1) > most {
					return memtable.None
				}
				return memtable.Refuse
			})
		}
		refuse(1)
		for range 30 {
			time.Sleep(time.Second)
			if err := s.Ready(); err != nil {
				t.Fatalf("after one failure: %v", err)
			}
		}
		refuse(math.MaxInt32)
		for range 30 {
			time.Sleep(time.Second)
			value(t, s, "n")
		}
		if s.Ready() == nil {
			t.Error("ready, though nothing can be written")
		}
		db.Fail(nil)
		time.Sleep(15 * time.Second) // the registry of lives asks
		if err := s.Ready(); err != nil {
			t.Errorf("afterwards: %v", err)
		}
		do(t, s, add("n", 1))
	})
}

// TestCloseEndsTheLife: also where the node has tried in vain until then to have a write
// settled, since one partition is not served.
func TestCloseEndsTheLife(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := direct()
		own := db.Share()
		s, err := Open(t.Context(), own, Config{Node: "a"})
		if err != nil {
			t.Fatal(err)
		}
		own.Fail(func(c memtable.Call) memtable.Fault {
			if writes("n")(c) {
				return memtable.Lose
			}
			return memtable.None
		})
		b, ended := submit(s, add("n", 1))
		<-ended
		if b.Results[0].Code != quipu.CodeUnknown {
			t.Errorf("a write whose outcome nobody knows answers %v", b.Results[0].Code)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		for _, l := range open(t, db.Share(), "b").Lives(t.Context()) {
			if l.Node == "a" && l.Ending == 0 {
				t.Error("the node's life goes on")
			}
		}
	})
}

// TestSettings: all nodes have the settings of the first.
func TestSettings(t *testing.T) {
	db := memtable.New()
	ctx := context.Background()
	first, err := Open(ctx, db.Share(), Config{Node: "n1", Window: time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	defer first.Close()
	if _, err := Open(ctx, db.Share(), Config{Node: "n2", Window: 2 * time.Hour}); err == nil {
		t.Error("another window was taken")
	}
	if second := open(t, db.Share(), "n3"); second.cfg.Window != time.Hour {
		t.Errorf("the window is %v", second.cfg.Window)
	}
	if _, err := db.Change(ctx, table.Change{Key: settingsKey, Delete: []string{cellFormat}}); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(ctx, db.Share(), Config{Node: "n4"}); !errors.Is(err, errFormat) {
		t.Errorf("a database of an earlier build is opened: %v", err)
	}
}

// TestDeleteWithID: a set is deleted once under a request id, and a name that is nothing
// may still become a set when somebody has deleted it.
func TestDeleteWithID(t *testing.T) {
	for _, mode := range []Mode{Spread, Strict} {
		t.Run(mode.String(), func(t *testing.T) {
			db := memtable.New()
			one, other := open(t, db.Share(), "n1"), open(t, db.Share(), "n2")
			if err := one.SetMode(t.Context(), quipu.DefaultTenant, mode); err != nil {
				t.Fatal(err)
			}
			ids := quipu.NewIDSource(nil)
			remove := func(id quipu.RequestID, name string) quipu.Op {
				o := op(quipu.KindDelete, name)
				o.Options = &quipu.Options{ID: id}
				return o
			}
			item := op(quipu.KindAddItem, "s")
			item.Item = "x"
			do(t, one, add("first", 1))
			if r := do(t, one, remove(ids.Next(), "s"))[0]; r.Code != quipu.CodeOK || r.Existed {
				t.Errorf("a name that is nothing: %+v", r)
			}
			if r := do(t, one, item)[0]; !r.Changed {
				t.Fatalf("an item for a name that was deleted before it was anything: %+v", r)
			}
			id := ids.Next()
			if r := do(t, one, remove(id, "s"))[0]; !r.Existed || r.Old != 1 || r.Replayed {
				t.Errorf("the set: %+v", r)
			}
			do(t, one, item)
			if r := do(t, other, remove(id, "s"))[0]; !r.Existed || r.Old != 1 || !r.Replayed {
				t.Errorf("the set again: %+v", r)
			}
			if r := do(t, other, op(quipu.KindCount, "s"))[0]; r.Value != 1 {
				t.Errorf("the item that came later: %+v", r)
			}
			// A counter's id is found also where the node learns of its name when it is gone.
			do(t, one, remove(id, "first"))
			if r := do(t, other, remove(id, "first"))[0]; !r.Existed || r.Old != 1 || !r.Replayed {
				t.Errorf("a counter again: %+v", r)
			}
		})
	}
}

// TestOneNameUnreadable: of several names that are read, in both modes and of both kinds, the
// readable ones are told.
func TestOneNameUnreadable(t *testing.T) {
	for _, mode := range []Mode{Spread, Strict} {
		db := direct()
		s := openWith(t, db, Config{Node: "n1", Deadline: 10 * time.Second})
		if err := s.SetMode(t.Context(), quipu.DefaultTenant, mode); err != nil {
			t.Fatal(err)
		}
		item := op(quipu.KindAddItem, "set")
		item.Item = "x"
		do(t, s, add("good", 5), add("bad", 5), item)
		db.Fail(func(c memtable.Call) memtable.Fault {
			if c.Method == memtable.Read && c.Read.Key.ID == quipu.DefaultTenant+"\x00bad" {
				return memtable.Refuse
			}
			return memtable.None
		})
		r := make([]quipu.Result, 3)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		err := s.Read(ctx, []quipu.Op{op(quipu.KindGet, "good"), op(quipu.KindGet, "bad"), op(quipu.KindCount, "set")}, r)
		cancel()
		if err != nil || r[0].Value != 5 || r[1].Code != quipu.CodeDeadline || r[2].Value != 1 {
			t.Errorf("%v: %+v, %v", mode, r, err)
		}
		if _, err := s.List(t.Context(), store.ListRequest{Tenant: quipu.DefaultTenant, Limit: 10}); err == nil {
			t.Errorf("%v: a list without the name that can't be read", mode)
		}
		db.Fail(nil)
	}
}

// TestBecameSet: a node that has refused to count on a new name of a strict tenant serves it as
// the set that others have made of it.
func TestBecameSet(t *testing.T) {
	db := memtable.New()
	one, other := open(t, db, "n1"), open(t, db.Share(), "n2")
	if err := one.SetMode(t.Context(), quipu.DefaultTenant, Strict); err != nil {
		t.Fatal(err)
	}
	counted := add("x", 1)
	counted.Options = &quipu.Options{If: quipu.Precondition{Kind: quipu.IfExists}}
	if r := do(t, one, counted)[0]; r.Code != quipu.CodePrecondition {
		t.Fatalf("%+v", r)
	}
	item := op(quipu.KindAddItem, "x")
	item.Item = "i"
	if r := do(t, other, item)[0]; r.Code != quipu.CodeOK {
		t.Fatalf("%+v", r)
	}
	item.Kind = quipu.KindRemoveItem
	if r := do(t, one, item)[0]; r.Code != quipu.CodeOK || !r.Changed {
		t.Errorf("%+v", r)
	}
}

// TestServesBesideRegistry: an idle node that can't reach the registry of lives alone serves who comes then.
func TestServesBesideRegistry(t *testing.T) {
	for _, logged := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			db := memtable.New()
			if !logged {
				db = direct()
			}
			way := db.Share()
			s := openWith(t, way, Config{Node: "n", Deadline: 5 * time.Second})
			do(t, s, add("c", 1))
			for _, method := range []memtable.Method{memtable.Write, memtable.Read} {
				way.Fail(func(c memtable.Call) memtable.Fault {
					if c.Method == method && (c.Write != nil && c.Write.Key.Family == 'R' || c.Read != nil && c.Read.Key.Family == 'R') {
						return memtable.Refuse
					}
					return memtable.None
				})
				for range 3 {
					time.Sleep(time.Minute)
					b, ended := submit(s, add("c", 1))
					if <-ended; b.Code != quipu.CodeOK {
						t.Errorf("logged %v, method %d: an add is answered %s", logged, method, b.Code)
					}
					time.Sleep(time.Minute)
					if err := s.Read(t.Context(), []quipu.Op{op(quipu.KindGet, "c")}, make([]quipu.Result, 1)); err != nil {
						t.Errorf("logged %v, method %d: %v", logged, method, err)
					}
				}
			}
			way.Fail(nil)
		})
	}
}

// TestBatchOfReadsBesideRegistry: such a node serves a batch too that has nothing but reads.
func TestBatchOfReadsBesideRegistry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		way := direct()
		s := openWith(t, way, Config{Node: "n", Deadline: 5 * time.Second})
		do(t, s, add("c", 1))
		way.Fail(func(c memtable.Call) memtable.Fault {
			if c.Read != nil && c.Read.Key.Family == 'R' {
				return memtable.Refuse
			}
			return memtable.None
		})
		time.Sleep(time.Minute)
		for range 3 {
			b, ended := submit(s, op(quipu.KindGet, "c"))
			if <-ended; b.Code != quipu.CodeOK || b.Results[0].Value != 1 {
				t.Errorf("a read is answered %s", b.Code)
			}
			time.Sleep(time.Minute)
		}
		way.Fail(nil)
	})
}

// TestResetMakesNoCounter: a reset with a request id that finds nothing leaves the name free, also for the node
// that made it.
func TestResetMakesNoCounter(t *testing.T) {
	s := open(t, memtable.New(), "n1")
	reset, item := op(quipu.KindReset, "a"), op(quipu.KindAddItem, "a")
	reset.Options, item.Item = &quipu.Options{ID: quipu.NewIDSource(nil).Next()}, "x"
	do(t, s, reset, add("b", 1))
	if r := do(t, s, item); r[0].Code != quipu.CodeOK || r[0].Value != 1 {
		t.Errorf("%+v", r)
	}
	if _, known := s.names.known.get(registry.NewName(quipu.DefaultTenant, "b")); !known {
		t.Error("a counter is asked for again")
	}
}

// TestSetTakenForCounter: a node that was asked to count on a set, while the database did not say that it is one,
// does not refuse items then.
func TestSetTakenForCounter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memtable.New()
		item := op(quipu.KindAddItem, "s")
		item.Item = "x"
		do(t, open(t, db.Share(), "n1"), item)
		here := db.Share()
		s := openWith(t, here, Config{Node: "n2", Deadline: time.Second})
		here.Fail(func(c memtable.Call) memtable.Fault {
			if c.Method == memtable.Write && c.Write.Key.Family != familyNames {
				return memtable.Refuse
			}
			return memtable.None
		})
		_, ended := submit(s, add("s", 1))
		<-ended
		here.Fail(nil)
		item.Item = "y"
		if r := do(t, s, item); r[0].Code != quipu.CodeOK || r[0].Value != 2 {
			t.Errorf("%+v", r)
		}
	})
}

// TestRemovalBesideDeletion: an item that is removed from what is nothing yet, in one batch with a deletion that
// has a request id, leaves the name free and is no fault.
func TestRemovalBesideDeletion(t *testing.T) {
	s := open(t, memtable.New(), "n1")
	item, deletion := op(quipu.KindRemoveItem, "a"), op(quipu.KindDelete, "a")
	item.Item, deletion.Options = "x", &quipu.Options{ID: quipu.NewIDSource(nil).Next()}
	for i, r := range do(t, s, item, deletion, op(quipu.KindCount, "a")) {
		if r.Code != quipu.CodeOK || r.Existed {
			t.Errorf("%d: %+v", i, r)
		}
	}
	item.Kind = quipu.KindAddItem
	if r := do(t, s, item); r[0].Code != quipu.CodeOK || r[0].Value != 1 {
		t.Errorf("then an item is added: %+v", r)
	}
}

// TestRemovalMakesNothing: to take away what never was leaves the name free, also with a request id, and for who comes
// in the same batch.
func TestRemovalMakesNothing(t *testing.T) {
	for _, mode := range []Mode{Spread, Strict} {
		s, ids := open(t, memtable.New(), "n1"), quipu.NewIDSource(nil)
		if err := s.SetMode(t.Context(), quipu.DefaultTenant, mode); err != nil {
			t.Fatal(err)
		}
		removal, reset, item := op(quipu.KindRemoveItem, "a"), op(quipu.KindReset, "b"), op(quipu.KindAddItem, "b")
		removal.Item, removal.Options = "x", &quipu.Options{ID: ids.Next()}
		reset.Options, item.Item = &quipu.Options{ID: ids.Next()}, "x"
		do(t, s, removal)
		for i, r := range do(t, s, add("a", 1), reset, item) {
			if r.Code != quipu.CodeOK {
				t.Errorf("%v, operation %d: %+v", mode, i, r)
			}
		}
	}
}

// TestDeleteAbsentSet: to delete a set that never was, with a request id, finds nothing and is no fault.
func TestDeleteAbsentSet(t *testing.T) {
	s := open(t, memtable.New(), "n1")
	deletion := op(quipu.KindDelete, "a")
	deletion.Options = &quipu.Options{RequireKind: quipu.KindItems, ID: quipu.NewIDSource(nil).Next()}
	for range 2 {
		if r := do(t, s, deletion); r[0].Code != quipu.CodeOK || r[0].Existed {
			t.Errorf("%+v", r)
		}
	}
	item := op(quipu.KindAddItem, "a")
	item.Item = "x"
	if r := do(t, s, item); r[0].Code != quipu.CodeOK || r[0].Value != 1 {
		t.Errorf("then an item is added: %+v", r)
	}
}
