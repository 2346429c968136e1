package storetest

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/ledger/model"
	"github.com/quipudb/quipu/internal/store"
)

// RunApart holds stores to the contract that have no log for all: each name stands for
// itself. The cases run side by side, since most of their time they wait for answers. The
// model judges them as the others, but for
//
//   - numbers: a name's revision only has to rise;
//   - times: they are real, so that only it is compared whether a name expires;
//   - what a name is: a counter stays one and a set stays one, also when deleted, so
//     that no case makes one of the other;
//   - lists: whole ones are compared, not pages.
func RunApart(t *testing.T, column string, open Open) {
	served := readTable(t).column(t, column)
	fresh := func(t *testing.T) *world { return newWorldApart(t, open, served) }
	for _, c := range []struct {
		name  string
		needs []string
		run   func(*world)
	}{
		{"answers", nil, answers},
		{"revisions", []string{"precondition"}, revisions},
		{"folded adds", []string{"bounds"}, foldedAdds},
		{"running values", []string{"add"}, runningValues},
		{"request ids", []string{"add", "request id"}, idsApart},
		{"moved request ids", []string{"request id"}, movedIDs},
		{"groups on a name", []string{"atomic group"}, groupsOnName},
		{"led groups", []string{"led group"}, ledGroups},
		{"items together", []string{"addItem"}, itemsTogether},
		{"lists", []string{"list"}, listsApart},
		{"expiry", []string{"expire"}, expiryApart},
		{"random", nil, randomApart},
		{"restart", nil, restartApart},
		{"concurrent", nil, concurrent},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			for _, row := range c.needs {
				if !served[row] {
					t.Skipf("the table denies %q to this store", row)
				}
			}
			c.run(fresh(t))
		})
	}
	for _, k := range kinds() {
		if served[k.String()] { // each in a store of its own: the model need not carry all names along
			t.Run("every "+k.String(), func(t *testing.T) {
				t.Parallel()
				fresh(t).everyOf(k)
			})
		}
	}
	t.Run("table", func(t *testing.T) { checkServed(fresh(t), served) })
}

// Request ids of these stores are judged by real time: no case may take as long as the
// window, or as the allowance.
const (
	longWindow = 2 * time.Hour
	longSkew   = time.Hour
)

func newWorldApart(t *testing.T, open Open, served map[string]bool) *world {
	w := &world{T: t, clock: &clock{real: true}, apart: &apart{served: served, kinds: make(map[[2]string]quipu.NameKind), seen: make(map[[2]string]uint64)}}
	cfg := Config{Now: w.clock.now, Window: longWindow, SkewAllowance: longSkew}
	w.subject = open(t, cfg)
	w.store = w.subject
	w.brief = testing.Short() || w.subject.Slow
	w.model = model.New(cfg.Settings())
	w.model.Begin(w.clock.now().UnixMilli(), "batches", batches)
	w.ids = quipu.NewIDSource(w.clock.now)
	return w
}

// apart is what a world knows of names that stand for themselves.
type apart struct {
	served map[string]bool
	kinds  map[[2]string]quipu.NameKind // what names were made
	seen   map[[2]string]uint64         // their highest revisions
}

// told is what of a result is the same in every store.
type told struct {
	code                                quipu.Code
	replayed, existed, changed, expires bool
	kind                                quipu.NameKind
	value, old, delta                   int64
	refusals                            int
}

func newTold(r *store.RecordResult) told {
	switch r.Code {
	case quipu.CodeOK, quipu.CodeWrongKind, quipu.CodeOverflow, quipu.CodeOutOfBounds, quipu.CodePrecondition:
		return told{r.Code, r.Replayed, r.Existed, r.Changed, r.ExpireAt != 0, r.Kind, r.Value, r.Old, r.Delta, r.Refusals.Count()}
	default:
		return told{code: r.Code} // how the name stands is not asked for
	}
}

func (a *apart) same(op *quipu.Op, got, want *store.RecordResult) bool {
	name := [2]string{op.Tenant, op.Name}
	if got.Code != quipu.CodeOK || got.Replayed {
		return newTold(got) == newTold(want)
	}
	if got.Kind != quipu.KindNone {
		if got.Revision < a.seen[name] {
			return false
		}
		a.seen[name] = got.Revision
	}
	return newTold(got) == newTold(want)
}

// canAll is can for a batch.
func (w *world) canAll(ops []quipu.Op) bool {
	return !slices.ContainsFunc(ops, func(o quipu.Op) bool { return !w.can(&o, len(ops) == 1) })
}

// can reports whether the store serves the operation, and the model means the same by
// it: always where there is a log. alone says that it is a batch by itself.
func (w *world) can(o *quipu.Op, alone bool) bool {
	if w.apart == nil {
		return true
	}
	a, name := w.apart, [2]string{o.Tenant, o.Name}
	set := a.kinds[name] == quipu.KindItems || o.Options != nil && o.Options.RequireKind == quipu.KindItems
	creates := quipu.KindNone
	switch o.Kind {
	case quipu.KindAdd, quipu.KindSet:
		creates = quipu.KindCounter
	case quipu.KindAddItem:
		creates = quipu.KindItems
	}
	switch o.Kind {
	case quipu.KindCount, quipu.KindHasItem, quipu.KindAddItem, quipu.KindRemoveItem:
		set = true
	}
	expires := o.Kind == quipu.KindExpire || o.Kind == quipu.KindSweep
	huge := max(o.Value, -o.Value) > 1<<40 || o.Value == math.MinInt64
	if !a.served[o.Kind.String()] || expires && set && !a.served["items with options"] || huge && !a.served["bounds"] {
		return false
	}
	if x := o.Options; x != nil && !a.takes(o, x, set) {
		return false
	}
	if known := a.kinds[name]; creates != quipu.KindNone && known != quipu.KindNone && creates != known {
		// Refused, if there is something now: else the model would make it the other.
		exists := false
		if alone && (o.Options == nil || !o.Options.Replace) {
			r := make([]quipu.Result, 1)
			w.model.Read(w.clock.now().UnixMilli(), []quipu.Op{{Kind: quipu.KindStat, Tenant: o.Tenant, Name: o.Name}}, r)
			exists = r[0].Existed
		}
		return exists
	}
	switch {
	case creates != quipu.KindNone:
		a.kinds[name] = creates
	case !o.ID().IsZero() && a.kinds[name] == quipu.KindNone:
		a.kinds[name] = quipu.KindCounter // where the id is kept
	}
	return true
}

// takes reports whether the options are served and don't depend on the moment.
func (a *apart) takes(o *quipu.Op, x *quipu.Options, set bool) bool {
	near := x.Expiry.Ms > 0 && x.Expiry.Ms < time.Hour.Milliseconds()
	if x.Expiry.Absolute {
		ahead := x.Expiry.Ms - time.Now().UnixMilli()
		near = ahead > -time.Hour.Milliseconds() && ahead < time.Hour.Milliseconds()
	}
	switch {
	case x.If.Revision != 0, x.If.Kind == quipu.IfRevision: // the model's number, not the store's
		return false
	case x.Expiry.Mode == quipu.ExpirySet && near:
		return false
	case o.Kind == quipu.KindSet && x.RequireKind == quipu.KindItems:
		return false // it depends on whether the name is there
	case set && !a.served["items with options"]:
		return *x == quipu.Options{RequireKind: x.RequireKind} // ids: see idsApart
	}
	for row, needed := range map[string]bool{
		"request id":   !x.ID.IsZero(),
		"plain key":    !x.ID.IsZero() && !x.ID.Timed,
		"precondition": x.If.Kind != quipu.IfAlways,
		"bounds":       x.HasLower || x.HasUpper || x.Saturate,
		"expiry":       x.Expiry.Mode == quipu.ExpirySet,
	} {
		if needed && !a.served[row] {
			return false
		}
	}
	return true
}

// listApart compares a whole list.
func (w *world) listApart(req store.ListRequest) []store.ListEntry {
	w.Helper()
	var got []store.ListEntry
	for after := req.After; ; {
		req := req
		req.After = after
		page, err := w.store.List(context.Background(), req)
		if err != nil {
			w.Fatalf("list %+v: %v", req, err)
		}
		if len(page.Entries) > req.Limit || page.More && page.After <= after {
			w.Fatalf("list %+v: %+v", req, page)
		}
		got, after = append(got, page.Entries...), page.After
		if !page.More {
			break
		}
	}
	all := req
	all.Limit = 1 << 20
	want := w.model.List(all).Entries
	if !slices.EqualFunc(got, want, func(a, b store.ListEntry) bool {
		return a.Name == b.Name && a.Kind == b.Kind && a.Value == b.Value && (a.ExpireAt == 0) == (b.ExpireAt == 0)
	}) {
		w.Fatalf("list %+v\n got %+v\nwant %+v", req, got, want)
	}
	return got
}

// runningValues: each of many adds that come together is told its own value.
func runningValues(w *world) {
	b := batch()
	var values []func() int64
	total := int64(0)
	for i := range 1000 {
		o := add("sum", int64(i%7-2))
		p := b.Add(&o, hash(o), true)
		values = append(values, func() int64 { return b.Result(p, o.Value).Value })
	}
	w.submit(b)
	for i, value := range values {
		if total += int64(i%7 - 2); value() != total {
			w.Fatalf("add %d answers %d, want %d", i, value(), total)
		}
	}
	// A read between them, another name beside them.
	got := w.do(add("sum", 1), get("sum"), add("other", 5), add("sum", 1), get("sum"), get("other"))
	if got[1].Value != total+1 || got[4].Value != total+2 || got[5].Value != 5 {
		w.Errorf("reads between adds: %+v", got)
	}
}

// idsApart: an operation with a request id counts once, and a retry gets the first
// answer.
func idsApart(w *world) {
	expect := func(what string, o quipu.Op, code quipu.Code, value int64, replayed bool) {
		w.Helper()
		if got := w.one(o); got.Code != code || code == quipu.CodeOK && (got.Value != value || got.Replayed != replayed) {
			w.Errorf("%s: got %+v; want %v, value %d, replayed %v", what, got, code, value, replayed)
		}
	}
	const ok = quipu.CodeOK
	id, now := w.ids.Next(), w.clock.now().UnixMilli()
	expect("first", add("n", 2, withID(id)), ok, 2, false)
	w.do(add("n", 100))
	expect("again: the first answer", add("n", 2, withID(id)), ok, 2, true)
	expect("other delta", add("n", 3, withID(id)), quipu.CodeIDReused, 0, false)
	expect("other kind", set("n", 2, withID(id)), quipu.CodeIDReused, 0, false)
	expect("another name", add("m", 2, withID(id)), ok, 2, false)
	expect("another tenant", of("other", add("n", 2, withID(id))), ok, 2, false)
	second, third := id, id
	second.Ordinal, third.Ordinal = 1, 2
	expect("another ordinal", add("n", 2, withID(second)), ok, 104, false)
	got := w.do(add("n", 1), add("n", 5, withID(third)), add("n", 1), add("n", 5, withID(third)), get("n"))
	if got[1].Value != 110 || got[3].Value != 110 || !got[3].Replayed || got[4].Value != 111 {
		w.Errorf("twice in one batch: %+v", got)
	}
	w.do(remove("n"))
	expect("after delete", add("n", 2, withID(id)), ok, 2, true)
	expect("after delete: nothing was counted", get("n"), ok, 0, false)
	for _, o := range []quipu.Op{set("s", 5, withID(w.ids.Next())), reset("s", withID(w.ids.Next())), remove("s", withID(w.ids.Next()))} {
		w.do(set("s", 3))
		first := w.one(o)
		w.do(set("s", 7))
		if again := w.one(o); !again.Replayed || again.Value != first.Value || again.Old != first.Old {
			w.Errorf("%v again: %+v, first %+v", o.Kind, again, first)
		}
		expect("it was done once", get("s"), ok, 7, false)
	}
	// An item that was added once is not added again by a retry, nor removed again.
	in, out := w.ids.Next(), w.ids.Next()
	for what, o := range map[string]quipu.Op{"in": addItem("set", "a", withID(in)), "out": removeItem("set", "b", withID(out))} {
		commit(w.store, batch(removeItem("set", "a"), addItem("set", "b")))
		for again := range 2 {
			b := batch(o, item(quipu.KindHasItem, "set", "a"), item(quipu.KindHasItem, "set", "b"))
			commit(w.store, b)
			got := b.Results[1:]
			// The first time it does its part; then others have undone that, and it stays so.
			want := [2]bool{what == "in" && again == 0, what == "in" || again == 1}
			if !got[0].Changed || got[0].Replayed != (again == 1) || got[1].Changed != want[0] || got[2].Changed != want[1] {
				w.Errorf("item %s, time %d: %+v", what, again+1, got)
			}
			commit(w.store, batch(removeItem("set", "a"), addItem("set", "b")))
		}
	}
	// A set is deleted once, and what came later stays.
	gone := remove("gone", withID(w.ids.Next()))
	commit(w.store, batch(remove("gone", withID(w.ids.Next())), addItem("gone", "a"), addItem("gone", "b")))
	for again := range 2 {
		b := batch(gone, op(quipu.KindCount, "gone"), addItem("gone", "c"))
		commit(w.store, b)
		if r := b.Results[1:]; r[0].Code != ok || !r[0].Existed || r[0].Old != 2 || r[0].Replayed != (again == 1) || r[1].Value != int64(again) {
			w.Errorf("a set deleted, time %d: %+v", again+1, r)
		}
	}
	const far = 10 * time.Minute
	expect("too old", add("age", 1, withID(idAt(now-(longWindow+far).Milliseconds(), 1))), quipu.CodeIDExpired, 0, false)
	expect("old", add("age", 1, withID(idAt(now-(longWindow-far).Milliseconds(), 1))), ok, 1, false)
	expect("old, again", add("age", 1, withID(idAt(now-(longWindow-far).Milliseconds(), 1))), ok, 1, true)
	expect("ahead", add("age", 1, withID(idAt(now+(longSkew-far).Milliseconds(), 1))), ok, 2, false)
	expect("too far ahead", add("age", 1, withID(idAt(now+(longSkew+far).Milliseconds(), 1))), quipu.CodeIDAhead, 0, false)
}

// groupsOnName: operations on one name are one step where a group says so.
func groupsOnName(w *world) {
	const ok, aborted = quipu.CodeOK, quipu.CodeAborted
	run := func(g store.Group, ops ...quipu.Op) []store.RecordResult {
		w.Helper()
		return w.submit(group(batch(add("beside", 1)), g, ops...))[1:]
	}
	atomic := store.Group{AllOrNothing: true}
	w.codes("all applied", run(atomic, add("a", 1), get("a"), add("a", 2)), ok, ok, ok)
	w.codes("the last is refused", run(atomic, set("a", 9), add("a", 1, upper(5))), aborted, quipu.CodeOutOfBounds)
	w.codes("one is refused alone", run(store.Group{}, add("a", 1), add("a", 1, upper(3)), get("a")), ok, quipu.CodeOutOfBounds, ok)
	id := w.ids.Next()
	w.codes("with an id", run(atomic, add("a", 1, withID(id))), ok)
	if got := run(atomic, add("a", 1, withID(id))); !got[0].Replayed {
		w.Errorf("again: %+v", got)
	}
	watch := store.Group{AllOrNothing: true, Watches: []store.Watch{{Tenant: quipu.DefaultTenant, Name: "a", If: quipu.Precondition{Kind: quipu.IfAbsent}}}}
	w.codes("a watch fails", run(watch, set("a", 1), set("a", 2)), quipu.CodePrecondition, quipu.CodePrecondition)
	if v := w.read(get("a"))[0].Value; v != 5 {
		w.Errorf("a stands at %d, want 5", v)
	}
}

// ledGroups: an atomic group on several names is served where its first operation has a
// precondition, and reads see it as a whole.
func ledGroups(w *world) {
	const ok, aborted = quipu.CodeOK, quipu.CodeAborted
	all := store.Group{AllOrNothing: true}
	w.do(add("a", 5), set("counter", 1), addItem("set", "i"))
	w.codes("new", w.submit(group(batch(), all, set("led", 7, ifAbsent(0)), add("a", 1), set("b", 2), addItem("set", "i"), addItem("set", "j"))), ok, ok, ok, ok, ok)
	w.codes("not absent", w.submit(group(batch(), all, set("led", 8, ifAbsent(0)), add("a", 1))), quipu.CodePrecondition, aborted)
	b := group(batch(), all, set("led", 8, ifExists()), add("a", 1), add("set", 1))
	commit(w.store, b)
	w.codes("one is a set", b.Results[1:], aborted, aborted, quipu.CodeWrongKind)
	for n := range int64(3) {
		b := group(batch(), all, get("led"), get("b"))
		commit(w.store, b)
		if r := b.Results[1:]; r[0].Value != 7+n || r[1].Value != 2+10*n {
			w.Errorf("read together: %+v", r)
		}
		next := group(batch(), all, set("led", 8+n, ifRevision(b.Results[1].Revision)), add("b", 10))
		for _, want := range []quipu.Code{ok, quipu.CodePrecondition} {
			commit(w.store, next)
			if got := next.Results[1].Code; got != want {
				w.Errorf("step %d: %v, want %v", n, got, want)
			}
		}
	}
}

// itemsTogether: items for several sets may be sent as all or none.
func itemsTogether(w *world) {
	const ok = quipu.CodeOK
	all := store.Group{AllOrNothing: true}
	w.codes("new", w.submit(group(batch(), all, addItem("s", "a"), addItem("s", "b"), of("other", addItem("s", "a")), addItem("s", "a"))), ok, ok, ok, ok)
	w.do(set("counter", 1))
	// How the counter stands is not told here.
	b := group(batch(), all, addItem("s", "c"), addItem("counter", "c"), addItem("t", "c"))
	commit(w.store, b)
	w.codes("one is no set", b.Results[1:], quipu.CodeAborted, quipu.CodeWrongKind, quipu.CodeAborted)
	w.compare(quipu.DefaultTenant, "other")
}

// listsApart: lists hold each name once, in byte order, and sizes count them.
func listsApart(w *world) {
	var ops []quipu.Op
	for i := range 57 {
		ops = append(ops, set(fmt.Sprintf("c%02d", i), int64(i)))
	}
	names := []string{"é", "a/b", "日本", "~", " ", "c", "c0", "\U0010ffff"}
	for _, name := range names {
		ops = append(ops, addItem(name, "i"), addItem(name, name), addItem(name, "j"), of("other", set(name, 1)))
	}
	w.do(ops...)
	for _, limit := range []int{1, 7, 1000} {
		for _, prefix := range []string{"", "c", "c1", "é", "\U0010ffff", "none"} {
			for _, kind := range []quipu.NameKind{quipu.KindNone, quipu.KindCounter, quipu.KindItems} {
				w.list(store.ListRequest{Tenant: quipu.DefaultTenant, Prefix: prefix, Kind: kind, Limit: limit})
			}
		}
		w.list(store.ListRequest{What: store.Tenants, Limit: limit})
		w.list(store.ListRequest{What: store.Tenants, Prefix: "o", Limit: limit})
		for _, after := range []string{"c", "c20", "c56", "\U0010ffff"} {
			w.list(store.ListRequest{Tenant: quipu.DefaultTenant, After: after, Limit: limit})
		}
		for _, name := range append(names, "none") {
			w.list(store.ListRequest{What: store.Items, Tenant: quipu.DefaultTenant, Name: name, Limit: limit})
		}
		w.list(store.ListRequest{Tenant: "none", Limit: limit})
	}
	for i := range 50 {
		w.do(remove(fmt.Sprintf("c%02d", i)))
	}
	w.do(remove("é"), removeItem("~", "i"), removeItem("~", "j"), removeItem("~", "~"))
	w.compare(quipu.DefaultTenant, "other", "none")
}

// expiryApart: a name is gone when its time has come, and what is made anew keeps
// nothing of it. The model does not judge this: the moment is the store's.
func expiryApart(w *world) {
	one := func(o quipu.Op) quipu.Result {
		b := batch(o)
		commit(w.store, b)
		return b.Results[1].Result
	}
	if got := one(add("soon", 5, expires(100))); got.Code != quipu.CodeOK || got.ExpireAt <= got.Now-1000 {
		w.Errorf("an add that expires: %+v", got)
	}
	if got := one(add("later", 5, expires(time.Hour.Milliseconds()))); got.ExpireAt == 0 {
		w.Errorf("an add that expires later: %+v", got)
	}
	r := make([]quipu.Result, 1)
	for deadline := time.Now().Add(time.Minute); ; {
		if err := w.store.Read(context.Background(), []quipu.Op{get("soon")}, r); err != nil {
			w.Fatal(err)
		}
		if !r[0].Existed {
			break
		}
		if time.Now().After(deadline) {
			w.Fatalf("it never expires: %+v", r[0])
		}
	}
	if got := one(add("soon", 1)); got.Existed || got.Value != 1 || got.ExpireAt != 0 {
		w.Errorf("after the end of the name: %+v", got)
	}
	if got := one(get("later")); got.Value != 5 || got.ExpireAt == 0 {
		w.Errorf("one whose time has not come: %+v", got)
	}
	if got := one(expireOp("later", keepForever())); !got.Changed || got.ExpireAt != 0 {
		w.Errorf("its expiry is taken away: %+v", got)
	}
}

// tenantsApart are those that random batches go to. What belongs to nodes is always
// kept in the same way.
var tenantsApart = []string{"default", "a", "b"}

// stepApart submits a random batch of what is served.
func (w *world) stepApart(g *Generator) {
	w.Helper()
	b := batch()
	random := func(tenant, name string) (quipu.Op, bool) {
		o := g.Op()
		if o.Tenant == quipu.NodeTenant {
			o.Tenant = "a"
		}
		if name != "" {
			o.Tenant, o.Name = tenant, name
			if o.Item != "" || o.Kind == quipu.KindCount {
				return o, false // they are all counters
			}
		}
		o.Value %= 1000 // sums don't refuse what overflows
		if x := o.Options; x != nil && x.Expiry.Mode == quipu.ExpirySet && x.Expiry.Cond >= quipu.ExpiryIfLater {
			return o, false
		}
		return o, w.can(&o, false)
	}
	for range 1 + g.Rand.IntN(12) {
		if !w.apart.served["atomic group"] || g.Rand.IntN(6) > 0 {
			if o, ok := random("", ""); ok {
				b.Add(&o, hash(o), true)
			}
			continue
		}
		tenant, name := pick(g.Rand, tenantsApart), fmt.Sprint("g", g.Rand.IntN(4))
		var ops []quipu.Op
		for range 1 + g.Rand.IntN(4) {
			if o, ok := random(tenant, name); ok {
				ops = append(ops, o)
			}
		}
		if len(ops) > 0 {
			group(b, store.Group{AllOrNothing: g.Rand.IntN(2) == 0}, ops...)
		}
	}
	w.submit(b)
}

func (w *world) generatorApart(seed uint64) *Generator {
	return &Generator{
		Rand: rand.New(rand.NewPCG(seed, 12)), Now: func() int64 { return w.clock.now().UnixMilli() }, Number: w.model.Number,
		WindowMs: (longWindow + 10*time.Minute).Milliseconds(),
	}
}

// randomApart runs random batches.
func randomApart(w *world) {
	steps := 1500
	if w.brief {
		steps = 100
	}
	g := w.generatorApart(1)
	for i := range steps {
		w.stepApart(g)
		if i%100 == 99 {
			w.compare(tenantsApart...)
		}
	}
}

// restartApart: a store has after a restart what it had before, and goes on.
func restartApart(w *world) {
	if w.subject.Restart == nil {
		w.Skip("the store keeps nothing over a restart")
	}
	g := w.generatorApart(2)
	for range 5 {
		for range 20 {
			w.stepApart(g)
		}
		w.subject.Restart()
		w.compare(tenantsApart...)
	}
}
