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
	"github.com/quipudb/quipu/internal/testutil/poll"
)

// RunTableStore is like [Run] for a table store, which has no global log and updates each name
// independently. The cases run in parallel because they mostly wait for the database. The comparison
// with the model is relaxed in these ways:
//
//   - A name's revision only has to be monotonic.
//   - The clock is real, so only the presence of an expiry is compared.
//   - A name keeps its kind even after deletion, so no case turns a counter into a set or vice versa.
//   - Whole listings are compared, not individual pages.
func RunTableStore(t *testing.T, column string, open Open) {
	supported := readMatrix(t).column(t, column)
	setup := func(t *testing.T) *harness { return newTableHarness(t, open, supported) }
	for _, c := range []testCase{
		{"basic operations", nil, testBasicOperations},
		{"revisions", []string{"precondition"}, testRevisions},
		{"coalesced adds", []string{"bounds"}, testCoalescedAdds},
		{"running totals", []string{"add"}, testRunningTotals},
		{"request IDs", []string{"add", "request ID"}, testTableRequestIDs},
		{"imported request IDs", []string{"request ID"}, testImportedIDs},
		{"single-name groups", []string{"atomic single-name group"}, testSingleNameGroups},
		{"duplicate request IDs in groups", []string{"atomic single-name group", "opaque key"}, testDuplicateIDsInGroups},
		{"conditional groups", []string{"conditional group"}, testConditionalGroups},
		{"atomic item adds", []string{"addItem"}, testAtomicItemAdds},
		{"lists", []string{"list"}, testTableLists},
		{"expiry", []string{"expire"}, testTableExpiry},
		{"random", nil, testTableRandom},
		{"restart", nil, testTableRestart},
		{"concurrent", nil, testConcurrentReads},
	} {
		if !c.appliesTo(supported) {
			continue
		}
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			c.run(setup(t))
		})
	}
	for _, k := range kinds() {
		if supported[k.String()] { // a new store for each kind keeps the model small
			t.Run("every "+k.String(), func(t *testing.T) {
				t.Parallel()
				setup(t).checkKind(k)
			})
		}
	}
	t.Run("support matrix", func(t *testing.T) { testSupportMatrix(setup(t), supported) })
}

// Table stores check request IDs against the real clock, so these settings must be much longer than
// any case.
const (
	tableRetention = 2 * time.Hour
	tableMaxSkew   = time.Hour
)

func newTableHarness(t *testing.T, open Open, supported map[string]bool) *harness {
	h := &harness{T: t, clock: &clock{real: true}, table: &tableState{
		supported: supported,
		kinds:     make(map[[2]string]quipu.NameKind),
		revisions: make(map[[2]string]uint64),
	}}
	cfg := Config{Now: h.clock.now, RequestIDRetention: tableRetention, MaxClockSkew: tableMaxSkew}
	h.subject = open(t, cfg)
	h.store = h.subject
	h.short = testing.Short() || h.subject.Slow
	h.model = model.New(cfg.Settings())
	h.model.Begin(h.clock.now().UnixMilli(), "batches", batchIncarnation)
	h.ids = quipu.NewIDSource(h.clock.now)
	return h
}

// tableState is the additional state that a harness needs for a table store.
type tableState struct {
	supported map[string]bool
	kinds     map[[2]string]quipu.NameKind // permanent kind of each (tenant, name)
	revisions map[[2]string]uint64         // highest revision seen for each (tenant, name)
}

// portableResult holds the parts of a result that must be equal in every store.
type portableResult struct {
	code                                quipu.Code
	replayed, existed, changed, expires bool
	kind                                quipu.NameKind
	value, old, delta                   int64
	overflows                           int
}

func newPortableResult(r *store.RecordResult) portableResult {
	switch r.Code {
	case quipu.CodeOK, quipu.CodeWrongKind, quipu.CodeOverflow, quipu.CodeOutOfBounds, quipu.CodePrecondition:
		return portableResult{r.Code, r.Replayed, r.Existed, r.Changed, r.ExpireAt != 0, r.Kind, r.Value, r.Old, r.Delta, r.Overflows.Count()}
	default:
		return portableResult{code: r.Code} // other failures need not report the name's state
	}
}

func (table *tableState) resultsMatch(op *quipu.Op, got, want *store.RecordResult) bool {
	name := [2]string{op.Tenant, op.Name}
	if got.Code != quipu.CodeOK || got.Replayed {
		return newPortableResult(got) == newPortableResult(want)
	}
	if got.Kind != quipu.KindNone {
		if got.Revision < table.revisions[name] {
			return false
		}
		table.revisions[name] = got.Revision
	}
	return newPortableResult(got) == newPortableResult(want)
}

// canRunAll is like canRun for a batch.
func (h *harness) canRunAll(ops []quipu.Op) bool {
	return !slices.ContainsFunc(ops, func(o quipu.Op) bool { return !h.canRun(&o, len(ops) == 1) })
}

// canRun reports whether the store supports o and is expected to agree with the model on it. This is
// always true for a log-based store. onlyOp is true if o is the only operation in its batch. canRun
// assumes that the caller will run o, and records the kind that o gives to its name.
func (h *harness) canRun(o *quipu.Op, onlyOp bool) bool {
	if h.table == nil {
		return true
	}
	table := h.table
	name := [2]string{o.Tenant, o.Name}
	isSet := table.kinds[name] == quipu.KindItems || o.Options != nil && o.Options.RequireKind == quipu.KindItems
	creates := quipu.KindNone
	switch o.Kind {
	case quipu.KindAdd, quipu.KindSet:
		creates = quipu.KindCounter
	case quipu.KindAddItem:
		creates = quipu.KindItems
	}
	switch o.Kind {
	case quipu.KindCount, quipu.KindHasItem, quipu.KindAddItem, quipu.KindRemoveItem:
		isSet = true
	}
	expires := o.Kind == quipu.KindExpire || o.Kind == quipu.KindSweep
	huge := max(o.Value, -o.Value) > 1<<40 || o.Value == math.MinInt64
	// Only counters that support bounds reject overflows as the model does.
	if !table.supported[o.Kind.String()] || expires && isSet && !table.supported["items with options"] || huge && !table.supported["bounds"] {
		return false
	}
	if opts := o.Options; opts != nil && !table.canUseOptions(o, opts, isSet) {
		return false
	}
	if known := table.kinds[name]; creates != quipu.KindNone && known != quipu.KindNone && creates != known {
		// The store rejects the change of kind. The model agrees only if the name currently exists.
		exists := false
		if onlyOp && (o.Options == nil || !o.Options.Replace) {
			r := make([]quipu.Result, 1)
			h.model.Read(h.clock.now().UnixMilli(), []quipu.Op{{Kind: quipu.KindStat, Tenant: o.Tenant, Name: o.Name}}, r)
			exists = r[0].Existed
		}
		return exists
	}
	switch {
	case creates != quipu.KindNone:
		table.kinds[name] = creates
	case !o.ID().IsZero() && table.kinds[name] == quipu.KindNone:
		table.kinds[name] = quipu.KindCounter // the store saves the ID in a counter
	}
	return true
}

// canUseOptions reports whether the store supports opts and the result is independent of timing.
func (table *tableState) canUseOptions(o *quipu.Op, opts *quipu.Options, isSet bool) bool {
	expiresSoon := opts.Expiry.Ms > 0 && opts.Expiry.Ms < time.Hour.Milliseconds()
	if opts.Expiry.Absolute {
		ahead := opts.Expiry.Ms - time.Now().UnixMilli()
		expiresSoon = ahead > -time.Hour.Milliseconds() && ahead < time.Hour.Milliseconds()
	}
	switch {
	case opts.If.Revision != 0, opts.If.Kind == quipu.IfRevision: // the model's revisions differ from the store's
		return false
	case opts.Expiry.Mode == quipu.ExpirySet && expiresSoon:
		return false
	case o.Kind == quipu.KindSet && opts.RequireKind == quipu.KindItems:
		return false // the result depends on whether the name exists
	case isSet && !table.supported["items with options"]:
		return *opts == quipu.Options{RequireKind: opts.RequireKind} // testTableRequestIDs covers IDs on sets
	}
	for row, needed := range map[string]bool{
		"request ID":   !opts.ID.IsZero(),
		"opaque key":   !opts.ID.IsZero() && !opts.ID.IsUUIDv7,
		"precondition": opts.If.Kind != quipu.IfAlways,
		"bounds":       opts.HasLower || opts.HasUpper || opts.Saturate,
		"expiry":       opts.Expiry.Mode == quipu.ExpirySet,
	} {
		if needed && !table.supported[row] {
			return false
		}
	}
	return true
}

// listUnpaged fetches all pages of a listing and compares the combined entries with the model.
func (h *harness) listUnpaged(req store.ListRequest) []store.ListEntry {
	h.Helper()
	var got []store.ListEntry
	for after := req.After; ; {
		req := req
		req.After = after
		page, err := h.store.List(context.Background(), req)
		if err != nil {
			h.Fatalf("list %+v: %v", req, err)
		}
		if len(page.Entries) > req.Limit || page.More && page.After <= after {
			h.Fatalf("list %+v: page is too long or does not advance: %+v", req, page)
		}
		got = append(got, page.Entries...)
		after = page.After
		if !page.More {
			break
		}
	}
	all := req
	all.Limit = 1 << 20
	want := h.model.List(all).Entries
	if !slices.EqualFunc(got, want, func(a, b store.ListEntry) bool {
		return a.Name == b.Name && a.Kind == b.Kind && a.Value == b.Value && (a.ExpireAt == 0) == (b.ExpireAt == 0)
	}) {
		h.Fatalf("list %+v\n got %+v\nwant %+v", req, got, want)
	}
	return got
}

// testRunningTotals checks that each add in a batch returns the counter's value after that add.
func testRunningTotals(h *harness) {
	b := newBatch()
	deltas := make([]int64, 1000)
	refs := make([]store.OpRef, len(deltas))
	for i := range deltas {
		deltas[i] = int64(i%7 - 2)
		o := add("sum", deltas[i])
		refs[i] = b.Add(&o, hash(o), true /* coalesce */)
	}
	h.submitAndCompare(b)
	total := int64(0)
	for i, delta := range deltas {
		total += delta
		if got := b.Result(refs[i], delta).Value; got != total {
			h.Fatalf("add %d: got %d, want %d", i, got, total)
		}
	}
	// Interleave the adds with reads and with an add to another counter.
	got := h.doAndCompare(add("sum", 1), get("sum"), add("other", 5), add("sum", 1), get("sum"), get("other"))
	if got[1].Value != total+1 || got[4].Value != total+2 || got[5].Value != 5 {
		h.Errorf("reads between adds: got %+v, want values %d, %d and 5", got, total+1, total+2)
	}
}

// testTableRequestIDs checks that an operation with a request ID is applied once, and that a retry
// returns the original result.
func testTableRequestIDs(h *harness) {
	expect := func(label string, o quipu.Op, code quipu.Code, value int64, replayed bool) {
		h.Helper()
		if got := h.doOne(o); got.Code != code || code == quipu.CodeOK && (got.Value != value || got.Replayed != replayed) {
			h.Errorf("%s: got %+v; want %v, value %d, replayed %v", label, got, code, value, replayed)
		}
	}
	const ok = quipu.CodeOK
	id, now := h.ids.Next(), h.clock.now().UnixMilli()
	expect("first attempt", add("n", 2, withID(id)), ok, 2, notReplay)
	h.doAndCompare(add("n", 100))
	expect("retry returns the original result", add("n", 2, withID(id)), ok, 2, isReplay)
	expect("other delta", add("n", 3, withID(id)), quipu.CodeIDReused, 0, notReplay)
	expect("other kind", set("n", 2, withID(id)), quipu.CodeIDReused, 0, notReplay)
	expect("another name", add("m", 2, withID(id)), ok, 2, notReplay)
	expect("another tenant", inTenant("other", add("n", 2, withID(id))), ok, 2, notReplay)
	second, third := id, id
	second.Ordinal, third.Ordinal = 1, 2
	expect("another ordinal", add("n", 2, withID(second)), ok, 104, notReplay)
	got := h.doAndCompare(add("n", 1), add("n", 5, withID(third)), add("n", 1), add("n", 5, withID(third)), get("n"))
	if got[1].Value != 110 || got[3].Value != 110 || !got[3].Replayed || got[4].Value != 111 {
		h.Errorf("same ID twice in a batch: got %+v, want 110, replayed 110 and final value 111", got)
	}
	h.doAndCompare(deleteOp("n"))
	expect("retry after delete", add("n", 2, withID(id)), ok, 2, isReplay)
	expect("retry did not recreate the counter", get("n"), ok, 0, notReplay)
	for _, o := range []quipu.Op{set("s", 5, withID(h.ids.Next())), reset("s", withID(h.ids.Next())), deleteOp("s", withID(h.ids.Next()))} {
		h.doAndCompare(set("s", 3))
		first := h.doOne(o)
		h.doAndCompare(set("s", 7))
		if retry := h.doOne(o); !retry.Replayed || retry.Value != first.Value || retry.Old != first.Old {
			h.Errorf("retry of %v: got %+v, want a replay of %+v", o.Kind, retry, first)
		}
		expect("retry had no effect", get("s"), ok, 7, notReplay)
	}
	// Retrying an addItem or removeItem has no effect, even if the change has since been undone.
	addID, removeID := h.ids.Next(), h.ids.Next()
	for label, o := range map[string]quipu.Op{"add": addItem("set", "a", withID(addID)), "remove": removeItem("set", "b", withID(removeID))} {
		commit(h.store, newBatch(removeItem("set", "a"), addItem("set", "b")))
		for retry := range 2 {
			b := newBatch(o, item(quipu.KindHasItem, "set", "a"), item(quipu.KindHasItem, "set", "b"))
			commit(h.store, b)
			got := opResults(b)
			// Each attempt starts with the set {b}. Only the first attempt changes it.
			want := [2]bool{label == "add" && retry == 0, label == "add" || retry == 1}
			if !got[0].Changed || got[0].Replayed != (retry == 1) || got[1].Changed != want[0] || got[2].Changed != want[1] {
				h.Errorf("%s item, attempt %d: got %+v, want membership of a and b to be %v", label, retry+1, got, want)
			}
			commit(h.store, newBatch(removeItem("set", "a"), addItem("set", "b")))
		}
	}
	// Retrying the deletion of a set does not remove items that were added later.
	deleteSet := deleteOp("deleted", withID(h.ids.Next()))
	commit(h.store, newBatch(deleteOp("deleted", withID(h.ids.Next())), addItem("deleted", "a"), addItem("deleted", "b")))
	for retry := range 2 {
		b := newBatch(deleteSet, op(quipu.KindCount, "deleted"), addItem("deleted", "c"))
		commit(h.store, b)
		r := opResults(b)
		if r[0].Code != ok || !r[0].Existed || r[0].Old != 2 || r[0].Replayed != (retry == 1) || r[1].Value != int64(retry) {
			h.Errorf("delete set, attempt %d: got %+v, want old count 2 and current count %d", retry+1, r, retry)
		}
	}
	const margin = 10 * time.Minute
	expect("too old", add("age", 1, withID(idAt(now-(tableRetention+margin).Milliseconds(), 1))), quipu.CodeIDExpired, 0, notReplay)
	expect("old", add("age", 1, withID(idAt(now-(tableRetention-margin).Milliseconds(), 1))), ok, 1, notReplay)
	expect("retry of an old ID", add("age", 1, withID(idAt(now-(tableRetention-margin).Milliseconds(), 1))), ok, 1, isReplay)
	expect("ahead", add("age", 1, withID(idAt(now+(tableMaxSkew-margin).Milliseconds(), 1))), ok, 2, notReplay)
	expect("too far ahead", add("age", 1, withID(idAt(now+(tableMaxSkew+margin).Milliseconds(), 1))), quipu.CodeIDAhead, 0, notReplay)
}

// testSingleNameGroups checks groups whose operations all use the same name.
func testSingleNameGroups(h *harness) {
	const ok, aborted = quipu.CodeOK, quipu.CodeAborted
	run := func(g store.Group, ops ...quipu.Op) []store.RecordResult {
		h.Helper()
		return h.submitAndCompare(addGroup(newBatch(add("ungrouped", 1)), g, ops...))[1:] // omit the ungrouped add
	}
	atomic := store.Group{AllOrNothing: true}
	h.checkCodes("all applied", run(atomic, add("a", 1), get("a"), add("a", 2)), ok, ok, ok)
	h.checkCodes("last operation rejected", run(atomic, set("a", 9), add("a", 1, upper(5))), aborted, quipu.CodeOutOfBounds)
	h.checkCodes("non-atomic", run(store.Group{}, add("a", 1), add("a", 1, upper(3)), get("a")), ok, quipu.CodeOutOfBounds, ok)
	id := h.ids.Next()
	h.checkCodes("with a request ID", run(atomic, add("a", 1, withID(id))), ok)
	if got := run(atomic, add("a", 1, withID(id))); !got[0].Replayed {
		h.Errorf("retry: got %+v, want a replay", got)
	}
	watch := store.Group{AllOrNothing: true, Watches: []store.Watch{
		{Tenant: quipu.DefaultTenant, Name: "a", If: quipu.Precondition{Kind: quipu.IfAbsent}},
	}}
	h.checkCodes("watch fails", run(watch, set("a", 1), set("a", 2)), quipu.CodePrecondition, quipu.CodePrecondition)
	if v := h.checkRead(get("a"))[0].Value; v != 5 {
		h.Errorf("got a=%d, want 5", v)
	}
}

// testConditionalGroups checks that a multi-name group whose first operation has a precondition is
// atomic. It also checks that an atomic read sees all of the group's writes if it reads that first
// operation's counter first.
func testConditionalGroups(h *harness) {
	const ok, aborted = quipu.CodeOK, quipu.CodeAborted
	atomic := store.Group{AllOrNothing: true}
	h.doAndCompare(add("a", 5), set("counter", 1), addItem("set", "i"))
	create := addGroup(newBatch(), atomic, set("guard", 7, ifAbsent()), add("a", 1), set("b", 2), addItem("set", "i"), addItem("set", "j"))
	h.checkCodes("all applied", h.submitAndCompare(create), ok, ok, ok, ok, ok)
	conflict := addGroup(newBatch(), atomic, set("guard", 8, ifAbsent()), add("a", 1))
	h.checkCodes("precondition fails", h.submitAndCompare(conflict), quipu.CodePrecondition, aborted)
	b := addGroup(newBatch(), atomic, set("guard", 8, ifExists()), add("a", 1), add("set", 1))
	commit(h.store, b)
	h.checkCodes("add to a set", opResults(b), aborted, aborted, quipu.CodeWrongKind)
	for n := range int64(3) {
		b := addGroup(newBatch(), atomic, get("guard"), get("b"))
		commit(h.store, b)
		if r := opResults(b); r[0].Value != 7+n || r[1].Value != 2+10*n {
			h.Errorf("atomic read: got %+v, want values %d and %d", r, 7+n, 2+10*n)
		}
		next := addGroup(newBatch(), atomic, set("guard", 8+n, ifRevision(opResults(b)[0].Revision)), add("b", 10))
		for _, want := range []quipu.Code{ok, quipu.CodePrecondition} {
			commit(h.store, next)
			if got := opResults(next)[0].Code; got != want {
				h.Errorf("step %d: got %v, want %v", n, got, want)
			}
		}
	}
}

// testAtomicItemAdds checks that items can be added to several sets atomically.
func testAtomicItemAdds(h *harness) {
	const ok = quipu.CodeOK
	atomic := store.Group{AllOrNothing: true}
	create := addGroup(newBatch(), atomic, addItem("s", "a"), addItem("s", "b"), inTenant("other", addItem("s", "a")), addItem("s", "a"))
	h.checkCodes("all applied", h.submitAndCompare(create), ok, ok, ok, ok)
	h.doAndCompare(set("counter", 1))
	// Bypass the model, because this rejection does not report the counter's value.
	b := addGroup(newBatch(), atomic, addItem("s", "c"), addItem("counter", "c"), addItem("t", "c"))
	commit(h.store, b)
	h.checkCodes("addItem to a counter", opResults(b), quipu.CodeAborted, quipu.CodeWrongKind, quipu.CodeAborted)
	h.checkState(quipu.DefaultTenant, "other")
}

// testTableLists checks that listings contain each name once in byte order, and that Size agrees.
func testTableLists(h *harness) {
	var ops []quipu.Op
	for i := range 57 {
		ops = append(ops, set(fmt.Sprintf("c%02d", i), int64(i)))
	}
	names := []string{"é", "a/b", "日本", "~", " ", "c", "c0", "\U0010ffff"}
	for _, name := range names {
		ops = append(ops, addItem(name, "i"), addItem(name, name), addItem(name, "j"), inTenant("other", set(name, 1)))
	}
	h.doAndCompare(ops...)
	for _, limit := range []int{1, 7, 1000} {
		for _, prefix := range []string{"", "c", "c1", "é", "\U0010ffff", "none"} {
			for _, kind := range []quipu.NameKind{quipu.KindNone, quipu.KindCounter, quipu.KindItems} {
				h.checkList(store.ListRequest{Tenant: quipu.DefaultTenant, Prefix: prefix, Kind: kind, Limit: limit})
			}
		}
		h.checkList(store.ListRequest{Target: store.ListTenants, Limit: limit})
		h.checkList(store.ListRequest{Target: store.ListTenants, Prefix: "o", Limit: limit})
		for _, after := range []string{"c", "c20", "c56", "\U0010ffff"} {
			h.checkList(store.ListRequest{Tenant: quipu.DefaultTenant, After: after, Limit: limit})
		}
		for _, name := range append(names, "none") {
			h.checkList(store.ListRequest{Target: store.ListItems, Tenant: quipu.DefaultTenant, Name: name, Limit: limit})
		}
		h.checkList(store.ListRequest{Tenant: "none", Limit: limit})
	}
	for i := range 50 {
		h.doAndCompare(deleteOp(fmt.Sprintf("c%02d", i)))
	}
	h.doAndCompare(deleteOp("é"), removeItem("~", "i"), removeItem("~", "j"), removeItem("~", "~"))
	h.checkState(quipu.DefaultTenant, "other", "none")
}

// testTableExpiry checks that names expire, and that a recreated name starts empty. It bypasses the
// model because the store uses the real clock.
func testTableExpiry(h *harness) {
	runOne := func(o quipu.Op) quipu.Result {
		b := newBatch(o)
		commit(h.store, b)
		return opResults(b)[0].Result
	}
	if got := runOne(add("soon", 5, withTTL(100))); got.Code != quipu.CodeOK || got.ExpireAt <= got.Now-1000 {
		h.Errorf("add with a short TTL: got %+v, want success with an expiry", got)
	}
	if got := runOne(add("later", 5, withTTL(time.Hour.Milliseconds()))); got.ExpireAt == 0 {
		h.Errorf("add with a long TTL: got %+v, want an expiry", got)
	}
	r := make([]quipu.Result, 1)
	poll.Until(h.T, "the counter to expire", func() bool {
		if err := h.store.Read(context.Background(), []quipu.Op{get("soon")}, r); err != nil {
			h.Fatal(err)
		}
		return !r[0].Existed
	})
	if got := runOne(add("soon", 1)); got.Existed || got.Value != 1 || got.ExpireAt != 0 {
		h.Errorf("add after expiry: got %+v, want a new counter with value 1 and no expiry", got)
	}
	if got := runOne(get("later")); got.Value != 5 || got.ExpireAt == 0 {
		h.Errorf("unexpired counter: got %+v, want value 5 with an expiry", got)
	}
	if got := runOne(expireOp("later", removeExpiry())); !got.Changed || got.ExpireAt != 0 {
		h.Errorf("remove expiry: got %+v, want Changed and no expiry", got)
	}
}

// tableTenants are the tenants that random batches use. The node tenant is excluded because its mode
// is fixed.
var tableTenants = []string{"default", "a", "b"}

// randomTableStep submits a random batch of supported operations.
func (h *harness) randomTableStep(g *Generator) {
	h.Helper()
	b := newBatch()
	// random returns a random operation and whether the store can run it. If name is not empty, the
	// operation uses that tenant and name.
	random := func(tenant, name string) (quipu.Op, bool) {
		o := g.Op()
		if o.Tenant == quipu.NodeTenant {
			o.Tenant = "a"
		}
		if name != "" {
			o.Tenant, o.Name = tenant, name
			if o.Item != "" || o.Kind == quipu.KindCount {
				return o, false // groups use only counters
			}
		}
		o.Value %= 1000 // spread counters do not reject overflows
		if opts := o.Options; opts != nil && opts.Expiry.Mode == quipu.ExpirySet && opts.Expiry.Cond >= quipu.ExpiryIfLater {
			return o, false // comparing expiries depends on the real clock
		}
		return o, h.canRun(&o, false /* onlyOp */)
	}
	for range 1 + g.Rand.IntN(12) {
		if !h.table.supported["atomic single-name group"] || g.Rand.IntN(6) > 0 {
			if o, ok := random("", ""); ok {
				b.Add(&o, hash(o), true /* coalesce */)
			}
			continue
		}
		tenant, name := pick(g.Rand, tableTenants), fmt.Sprint("g", g.Rand.IntN(4))
		var ops []quipu.Op
		for range 1 + g.Rand.IntN(4) {
			if o, ok := random(tenant, name); ok {
				ops = append(ops, o)
			}
		}
		if len(ops) > 0 {
			addGroup(b, store.Group{AllOrNothing: g.Rand.IntN(2) == 0}, ops...)
		}
	}
	h.submitAndCompare(b)
}

func (h *harness) tableGenerator(seed uint64) *Generator {
	return &Generator{
		Rand: rand.New(rand.NewPCG(seed, 12)), Now: func() int64 { return h.clock.now().UnixMilli() }, LastOpNumber: h.model.LastOpNumber,
		RetentionMs: (tableRetention + 10*time.Minute).Milliseconds(),
	}
}

// testTableRandom checks random batches against the model.
func testTableRandom(h *harness) {
	steps := 1500
	if h.short {
		steps = 100
	}
	g := h.tableGenerator(1)
	for i := range steps {
		h.randomTableStep(g)
		if i%100 == 99 {
			h.checkState(tableTenants...)
		}
	}
}

// testTableRestart checks that a store keeps its data and accepts writes after a restart.
func testTableRestart(h *harness) {
	if h.subject.Restart == nil {
		h.Log("not applicable: the store cannot be restarted")
		return
	}
	g := h.tableGenerator(2)
	for range 5 {
		for range 20 {
			h.randomTableStep(g)
		}
		h.subject.Restart()
		h.checkState(tableTenants...)
	}
}
