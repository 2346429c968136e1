package items

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/ledger/model"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

var (
	name     = registry.NewName("t", "s")
	settings = model.Settings{RetentionMs: 60_000, MaxClockSkewMs: 5_000}
)

const (
	add    = quipu.KindAddItem
	remove = quipu.KindRemoveItem
	has    = quipu.KindHasItem
)

func do(ctx context.Context, s *Sets, kind quipu.Kind, item string, id quipu.RequestID) Answer {
	return s.Do(ctx, []Op{{Name: name, Kind: kind, Item: item, ID: id}})[0]
}

func count(t *testing.T, s *Sets) int64 {
	t.Helper()
	a := do(t.Context(), s, quipu.KindCount, "", quipu.RequestID{})
	if a.Code != quipu.CodeOK || a.Before != a.After || a.Existed != (a.After > 0) {
		t.Errorf("%+v", a)
	}
	return a.After
}

func list(t *testing.T, s *Sets, prefix string, limit int) []string {
	t.Helper()
	var all []string
	for after := ""; ; {
		page, more, err := s.List(t.Context(), name, prefix, after, limit)
		if err != nil || len(page) > limit || more && len(page) < limit {
			t.Fatalf("%d items, more: %v, %v", len(page), more, err)
		}
		if all = append(all, page...); !more {
			return all
		}
		after = page[len(page)-1]
	}
}

// faulty returns a way to the table on which some calls take their time, and some are
// refused, lost, late, or lose their answer.
func faulty(db *memtable.Table, seed uint64) *memtable.Table {
	way := db.Share()
	rng := rand.New(rand.NewPCG(seed, 99))
	var mu sync.Mutex
	way.Fail(func(memtable.Call) memtable.Fault {
		mu.Lock()
		n, wait := rng.IntN(200), time.Duration(rng.IntN(1000))*time.Microsecond
		mu.Unlock()
		if n%8 == 0 {
			time.Sleep(wait)
		}
		return memtable.Fault(max(0, n-195)) // each sort once in 200
	})
	return way
}

// TestManyBesideFew: a call of many items, which takes longer to look at than another node
// leaves the set alone, gets its turn all the same.
func TestManyBesideFew(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memtable.New()
		slow := db.Share()
		slow.Fail(func(memtable.Call) memtable.Fault {
			time.Sleep(100 * time.Microsecond)
			return memtable.None
		})
		ctx, stop := context.WithCancel(t.Context())
		var others sync.WaitGroup
		others.Go(func() {
			s := New(db, Config{})
			for i := 0; ctx.Err() == nil; i++ {
				do(ctx, s, add, fmt.Sprint("few", i), quipu.RequestID{})
				time.Sleep(5 * time.Millisecond)
			}
		})
		ops := make([]Op, 1000)
		for i := range ops {
			ops[i] = Op{Name: name, Kind: add, Item: fmt.Sprint("many", i)}
		}
		limited, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		answers := New(slow, Config{}).Do(limited, ops)
		stop()
		others.Wait()
		if i := slices.IndexFunc(answers, func(a Answer) bool { return a.Code != quipu.CodeOK }); i >= 0 {
			t.Errorf("item %d: %+v", i, answers[i])
		}
	})
}

// TestAgainstMap: sets that grow over many buckets and shrink again are those that a map
// would be, through whichever node and whatever fails.
func TestAgainstMap(t *testing.T) {
	seeds := uint64(10)
	if testing.Short() {
		seeds = 2
	}
	for seed := range seeds {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				rng := rand.New(rand.NewPCG(seed, 1))
				db := memtable.New()
				var nodes []*Sets
				for i := range uint64(3) {
					nodes = append(nodes, New(faulty(db, seed*10+i), Config{BucketItems: 5}))
				}
				ids := quipu.NewIDSource(nil)
				want := make(map[string]bool)
				for step := range 60 {
					ops := make([]Op, 1+rng.IntN(30))
					for i := range ops {
						ops[i] = Op{Name: name, Kind: []quipu.Kind{add, add, remove, has, quipu.KindCount}[rng.IntN(5)]}
						if ops[i].Kind != quipu.KindCount {
							ops[i].Item = fmt.Sprint("item", rng.IntN(100))
						}
						if !ops[i].Kind.IsRead() && rng.IntN(3) == 0 {
							ops[i].ID = ids.Next()
						}
					}
					s := nodes[rng.IntN(len(nodes))]
					for i, got := range s.Do(t.Context(), ops) {
						before, there := int64(len(want)), want[ops[i].Item]
						changed := there
						switch ops[i].Kind {
						case add:
							want[ops[i].Item], changed = true, !there
						case remove:
							delete(want, ops[i].Item)
						}
						if w := (Answer{Changed: changed, Existed: before > 0, Before: before, After: int64(len(want))}); got != w {
							t.Fatalf("step %d, %v %s: %+v, want %+v", step, ops[i].Kind, ops[i].Item, got, w)
						}
					}
					if got := count(t, nodes[rng.IntN(len(nodes))]); got != int64(len(want)) {
						t.Fatalf("step %d: %d items, want %d", step, got, len(want))
					}
				}
				db = db.Share()
				for _, prefix := range []string{"", "item", "item1", "item99", "x"} {
					w := slices.DeleteFunc(slices.Sorted(maps.Keys(want)), func(s string) bool { return !strings.HasPrefix(s, prefix) })
					if got := list(t, New(db, Config{}), prefix, 1+rng.IntN(40)); !slices.Equal(got, w) {
						t.Errorf("with prefix %q: %v, want %v", prefix, got, w)
					}
				}
			})
		})
	}
}

// TestEachItemOnce: of all nodes that add an item at once, while buckets fill up, one is
// told that it was new; and the same for those that remove it.
func TestEachItemOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memtable.New()
		const items = 300
		for _, kind := range []quipu.Kind{add, remove} {
			var (
				mu      sync.Mutex
				changed = make(map[string]int)
				unknown int
				clients sync.WaitGroup
			)
			for client := range uint64(6) {
				clients.Go(func() {
					rng := rand.New(rand.NewPCG(client, 1))
					s := New(&backwards{Table: faulty(db, client)}, Config{BucketItems: 20})
					order := rng.Perm(items)
					for part := range slices.Chunk(order, 15) {
						var ops []Op
						for _, i := range part {
							ops = append(ops, Op{Name: name, Kind: kind, Item: fmt.Sprint(i)})
						}
						for i, a := range s.Do(context.Background(), ops) {
							mu.Lock()
							if a.Code != quipu.CodeOK {
								unknown++
							} else if a.Changed {
								changed[ops[i].Item]++
							}
							mu.Unlock()
						}
					}
				})
			}
			clients.Wait()
			for item, times := range changed {
				if times != 1 {
					t.Errorf("%v: item %s was changed %d times", kind, item, times)
				}
			}
			if len(changed) != items || unknown > 0 {
				t.Errorf("%v: %d items changed, %d answers are unknown", kind, len(changed), unknown)
			}
			want := map[quipu.Kind]int64{add: items}[kind]
			s := New(db, Config{})
			if got := count(t, s); got != want || len(list(t, s, "", 100)) != int(want) {
				t.Errorf("after %v there are %d items, want %d", kind, got, want)
			}
		}
	})
}

// backwards is a table that carries out the reads of one call from the last to the
// first, as any table may. between, if not nil, is called between two.
type backwards struct {
	table.Table
	between func()
}

func (b *backwards) Read(ctx context.Context, reads []table.Read) ([]table.Content, error) {
	contents := make([]table.Content, len(reads))
	for i := len(reads) - 1; i >= 0; i-- {
		c, err := b.Table.Read(ctx, reads[i:i+1])
		if err != nil {
			return nil, err
		}
		contents[i] = c[0]
		if b.between != nil {
			b.between()
		}
	}
	return contents, nil
}

// TestFrozenMeanwhile: an item that came into a bucket just before it was full is not put
// into the next one too by who had looked for it a moment before.
func TestFrozenMeanwhile(t *testing.T) {
	db := memtable.New()
	other := New(db, Config{BucketItems: 3})
	mine := &backwards{Table: db.Share()}
	mine.between = func() {
		mine.between = nil
		for _, item := range []string{"x", "y", "z"} {
			do(t.Context(), other, add, item, quipu.RequestID{})
		}
	}
	if a := do(t.Context(), New(mine, Config{BucketItems: 3}), add, "x", quipu.RequestID{}); a.Changed || a.After != 3 {
		t.Errorf("%+v", a)
	}
}

// TestCost: many items are one change, and they are counted by reading the heads of their
// buckets, which are bounded.
func TestCost(t *testing.T) {
	db := memtable.New()
	s := New(db, Config{BucketItems: 100})
	const items = 5000
	ops := make([]Op, items)
	for i := range ops {
		ops[i] = Op{Name: name, Kind: add, Item: fmt.Sprint(i)}
	}
	var changes, reads atomic.Int32
	db.Fail(func(c memtable.Call) memtable.Fault {
		switch c.Method {
		case memtable.Change:
			changes.Add(1)
		case memtable.Read:
			if reads.Add(1); c.Read.To != c.Read.From+"\x00" {
				t.Errorf("more than a cell is read: %+v", c.Read)
			}
		}
		return memtable.None
	})
	for i, a := range s.Do(t.Context(), ops) {
		if !a.Changed || a.After != int64(i+1) {
			t.Fatalf("item %d: %+v", i, a)
		}
	}
	if n := changes.Load(); n > items/5 {
		t.Errorf("%d items took %d changes", items, n)
	}
	buckets, err := s.buckets(t.Context(), name, make(tree))
	if err != nil {
		t.Fatal(err)
	}
	for _, b := range buckets {
		if b.count >= 100+maxCells || b.frozen != (b.count >= 100) {
			t.Errorf("bucket %q holds %d items, frozen: %v", b.path, b.count, b.frozen)
		}
	}
	reads.Store(0)
	if got := count(t, s); got != items || int(reads.Load()) != len(buckets) {
		t.Errorf("%d items in %d buckets were counted by %d reads", got, len(buckets), reads.Load())
	}
}

// TestIDs: what changed the set is not done again under the same id, whatever has happened
// to the item since.
func TestIDs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memtable.New()
		nodes := []*Sets{New(db, Config{Settings: settings, BucketItems: 4}), New(db.Share(), Config{Settings: settings, BucketItems: 4})}
		ids := quipu.NewIDSource(nil)
		adding, removing := ids.Next(), ids.Next()
		check := func(what string, a Answer, want Answer) {
			t.Helper()
			want.Existed, want.Before, want.After = a.Existed, a.Before, a.After
			if a != want {
				t.Errorf("%s: %+v, want %+v", what, a, want)
			}
		}
		replay := Answer{Changed: true, Replayed: true}
		check("add", do(t.Context(), nodes[0], add, "x", adding), Answer{Changed: true})
		check("add again", do(t.Context(), nodes[1], add, "x", adding), replay)
		check("remove", do(t.Context(), nodes[0], remove, "x", removing), Answer{Changed: true})
		check("add again after the removal", do(t.Context(), nodes[1], add, "x", adding), replay)
		for i := range 20 { // x goes to another bucket from now on
			do(t.Context(), nodes[1], add, fmt.Sprint(i), quipu.RequestID{})
		}
		check("add with another id", do(t.Context(), nodes[0], add, "x", ids.Next()), Answer{Changed: true})
		check("remove again", do(t.Context(), nodes[1], remove, "x", removing), replay)
		check("another operation", do(t.Context(), nodes[1], add, "x", removing), Answer{Code: quipu.CodeIDReused})
		check("it is there", do(t.Context(), nodes[1], has, "x", quipu.RequestID{}), Answer{Changed: true})
		check("a key without a time", do(t.Context(), nodes[0], add, "x", quipu.RequestID{Key: "k"}), Answer{Code: quipu.CodeUnsupported})
		ahead := quipu.NewIDSource(func() time.Time { return time.Now().Add(6 * time.Second) }).Next()
		check("ahead", do(t.Context(), nodes[0], add, "x", ahead), Answer{Code: quipu.CodeIDAhead})
		time.Sleep(time.Minute)
		check("after the window", do(t.Context(), nodes[0], remove, "x", removing), Answer{Code: quipu.CodeIDExpired})
	})
}

// TestIDReusedAtOnce: one id with two items, from two callers whose operations were
// pooled.
func TestIDReusedAtOnce(t *testing.T) {
	s := New(memtable.New(), Config{})
	id := quipu.NewIDSource(nil).Next()
	got := s.Do(t.Context(), []Op{{Name: name, Kind: add, Item: "x", ID: id}, {Name: name, Kind: add, Item: "y", ID: id}, {Name: name, Kind: add, Item: "x", ID: id}})
	if !got[0].Changed || got[1].Code != quipu.CodeIDReused || !got[2].Replayed || got[2].After != 1 {
		t.Errorf("%+v", got)
	}
}

// TestRemovedMeanwhile: a removal that comes through two nodes is done once, at whatever
// moment of the second one the first was done, and the item added again by others.
func TestRemovedMeanwhile(t *testing.T) {
	for moment := range 5 {
		db := memtable.New()
		cfg := Config{BucketItems: 2}
		other := New(db, cfg)
		for _, item := range []string{"x", "y"} { // their bucket is full then
			do(t.Context(), other, add, item, quipu.RequestID{})
		}
		id := quipu.NewIDSource(nil).Next()
		theirs := Answer{Replayed: true}
		mine := &hooked{Table: db.Share(), after: moment, hook: func() {
			theirs = do(t.Context(), other, remove, "x", id)
			do(t.Context(), other, add, "x", quipu.RequestID{})
		}}
		if a := do(t.Context(), New(mine, cfg), remove, "x", id); !a.Changed || a.Replayed == theirs.Replayed {
			t.Errorf("moment %d: %+v, the other node was told %+v", moment, a, theirs)
		}
		if a := do(t.Context(), other, has, "x", quipu.RequestID{}); a.Changed != (mine.after < 0) {
			t.Errorf("moment %d: the item that was added later is there: %v", moment, a.Changed)
		}
	}
}

// hooked is a table that calls hook before one of its calls of Read.
type hooked struct {
	table.Table
	after int // so many calls; negative when the hook was called
	hook  func()
}

func (h *hooked) Read(ctx context.Context, reads []table.Read) ([]table.Content, error) {
	if h.after--; h.after == -1 {
		h.hook()
	}
	return h.Table.Read(ctx, reads)
}

// TestForgottenAhead: an id that a node has forgotten whose time is ahead is too old for
// all others too.
func TestForgottenAhead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memtable.New()
		cfg := Config{Settings: settings, BucketItems: 2}
		ahead, behind := New(db, cfg), New(&slowClock{db.Share()}, cfg)
		ids := quipu.NewIDSource(nil)
		id := ids.Next()
		do(t.Context(), ahead, add, "x", id)
		do(t.Context(), ahead, add, "y", quipu.RequestID{}) // the bucket is full then
		do(t.Context(), ahead, remove, "x", quipu.RequestID{})
		time.Sleep(62 * time.Second)
		do(t.Context(), ahead, remove, "y", ids.Next())
		if a := do(t.Context(), behind, add, "x", id); a.Code != quipu.CodeIDExpired {
			t.Errorf("%+v", a)
		}
	})
}

// slowClock is a table whose time is ten seconds behind.
type slowClock struct{ table.Table }

func (s *slowClock) Now(ctx context.Context) (time.Time, error) {
	now, err := s.Table.Now(ctx)
	return now.Add(-10 * time.Second), err
}

// TestRoomForIDs: a bucket holds so many ids, refuses more, and has room again when the
// window has moved on.
func TestRoomForIDs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memtable.New()
		s := New(db, Config{Settings: settings, MaxIDs: 100})
		ids := quipu.NewIDSource(nil)
		for round := range 4 {
			for i := range 101 {
				want := Answer{Changed: true, Existed: i%2 == 1, Before: int64(i % 2), After: int64(1 - i%2)}
				if i == 100 {
					want = Answer{Code: quipu.CodeIDsFull}
				}
				if a := do(t.Context(), s, []quipu.Kind{add, remove}[i%2], "x", ids.Next()); a != want {
					t.Fatalf("round %d, operation %d: %+v, want %+v", round, i, a, want)
				}
			}
			time.Sleep(time.Minute + time.Second)
		}
		contents, err := db.Read(t.Context(), []table.Read{{Key: bucketKey(name, "")}})
		if err != nil || len(contents[0].Guarded) != 101 {
			t.Errorf("%d cells are left, %v", len(contents[0].Guarded), err)
		}
	})
}

// TestClearAndSweep: a set that was cleared has no items, and long after nothing is left of
// it but its frozen buckets.
func TestClearAndSweep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memtable.New()
		cfg := Config{Settings: settings, BucketItems: 400}
		ops := make([]Op, 1500)
		ids := quipu.NewIDSource(nil)
		for i := range ops {
			ops[i] = Op{Name: name, Kind: add, Item: fmt.Sprint(i), ID: ids.Next()}
		}
		New(db, cfg).Do(t.Context(), ops)
		s := New(faulty(db, 1), cfg)
		removed := int64(0)
		for removed < int64(len(ops)) {
			a, _ := s.Clear(t.Context(), name, quipu.RequestID{}) // some fail: call it again
			removed += a.Before
			if left := count(t, s); left != int64(len(ops))-removed {
				t.Fatalf("%d were removed, %d are left of %d", removed, left, len(ops))
			}
		}
		cleared := time.Now()
		for _, c := range []struct {
			age  time.Duration
			left int
		}{{23 * time.Hour, 17}, {25 * time.Hour, 1}} {
			time.Sleep(c.age - time.Since(cleared))
			s.Sweep(t.Context(), "") // may fail
			if _, err := New(db, cfg).Sweep(t.Context(), ""); err != nil {
				t.Fatal(err)
			}
			buckets, _, err := db.Scan(t.Context(), family, "", 100)
			if err != nil || len(buckets) != c.left {
				t.Errorf("after %v there are %d buckets, want %d (%v)", c.age, len(buckets), c.left, err)
			}
		}
	})
}

// TestOutage: what can't be sent before its deadline is not applied, what was sent is
// unknown.
func TestOutage(t *testing.T) {
	for fault, want := range map[memtable.Fault]quipu.Code{memtable.Refuse: quipu.CodeDeadline, memtable.LoseAnswer: quipu.CodeUnknown} {
		synctest.Test(t, func(t *testing.T) {
			db := memtable.New()
			s := New(db, Config{})
			do(t.Context(), s, add, "x", quipu.RequestID{})
			db.Fail(func(call memtable.Call) memtable.Fault {
				switch call.Method {
				case memtable.Change:
					return fault
				case memtable.Settle:
					return memtable.Refuse
				}
				return memtable.None
			})
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			if a := do(ctx, s, add, "y", quipu.RequestID{}); a.Code != want {
				t.Errorf("%+v, want %v", a, want)
			}
		})
	}
}

func FuzzBucket(f *testing.F) {
	for _, b := range []bucket{{}, {count: 20_000, frozen: true, ids: 7, changed: 1_700_000_000_000, forgotten: 1_600_000_000_000}} {
		f.Add(b.encode())
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		var b, again bucket
		if b.decode(data) != nil {
			return
		}
		if err := again.decode(b.encode()); err != nil || again != b {
			t.Fatalf("%+v is read as %+v, %v", b, again, err)
		}
	})
}

// TestForgotten: where the database has lost the last changes of one bucket, but not those of others, items
// can be added and taken away as ever, and are counted once.
func TestForgotten(t *testing.T) {
	db := memtable.New()
	nodes := []*Sets{New(db, Config{BucketItems: 3}), New(db.Share(), Config{BucketItems: 3})}
	forgets := func(k table.Key) bool { return k == bucketKey(name, "") }
	lose := db.CheckpointOf(forgets)
	for i := range 15 {
		do(t.Context(), nodes[0], add, fmt.Sprint(i), quipu.RequestID{})
	}
	lose() // also that it was frozen
	for i := range 20 {
		a := do(t.Context(), nodes[i%2], add, fmt.Sprint(i), quipu.RequestID{})
		if n := count(t, nodes[1-i%2]); !a.Changed || a.After != int64(i+1) || n != a.After {
			t.Errorf("item %d: %+v, and then there are %d", i, a, n)
		}
	}
	contents, err := db.Read(t.Context(), []table.Read{{Key: bucketKey(name, ""), From: "i", To: "j"}})
	if err != nil {
		t.Fatal(err)
	}
	lose = db.CheckpointOf(forgets)
	for _, cell := range contents[0].Guarded { // they come again, below
		do(t.Context(), nodes[0], remove, cell.Name[1:], quipu.RequestID{})
		do(t.Context(), nodes[0], add, cell.Name[1:], quipu.RequestID{})
	}
	lose()
	for i, cell := range contents[0].Guarded {
		a := do(t.Context(), nodes[1], remove, cell.Name[1:], quipu.RequestID{})
		if again := do(t.Context(), nodes[0], has, cell.Name[1:], quipu.RequestID{}); !a.Changed || again.Changed {
			t.Errorf("item %d is taken away: %+v, and then %+v", i, a, again)
		}
	}
	if n, all := count(t, nodes[0]), list(t, nodes[1], "", 100); n != 17 || len(all) != 17 {
		t.Errorf("%d items, and %d are listed", n, len(all))
	}
}
