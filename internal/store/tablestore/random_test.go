package tablestore

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/ledger/model"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/spread"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

// TestAgainstModel sends random batches through two nodes in turn, and holds each answer to that of the model, as far
// as docs/reference/guarantees.md says that they answer alike. Calls to the database fail meanwhile: some now and then, others
// until the deadline, and then the batch is sent again. QUIPU_SEEDS=n runs n seeds, QUIPU_SEED=s one.
func TestAgainstModel(t *testing.T) {
	for _, seed := range memtable.Seeds(10) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) { synctest.Test(t, func(t *testing.T) { againstModel(t, seed) }) })
	}
}

// trial is one run.
type trial struct {
	*testing.T
	*rand.Rand
	seed    uint64
	ways    [2]*memtable.Table
	nodes   [2]*Store
	model   *model.Model
	number  uint64 // of the model's last batch
	names   map[registry.Name]*judged
	sent    []quipu.Op // with request ids
	added   quipu.Op   // the last new operation
	moments []int64    // at which an answer changes by itself: no batch comes near them
	log     []string
	items   bool // names that are nothing yet become sets
}

// judged is what the model does not know of a name that stands for itself.
type judged struct {
	kind  quipu.NameKind // which stays when the name is deleted
	sum   spread.Int128  // of a spread tenant's counter, which may leave 64 bits
	first map[quipu.RequestID]quipu.Result
	vague bool // it may have become a set
}

// unit is an operation, or a group.
type unit struct {
	ops   []quipu.Op
	group *store.Group
	want  []quipu.Result
	at    []store.OpRef
}

var modelNode = [16]byte{1}

func newTrial(t *testing.T, seed uint64) *trial {
	settings := model.Settings{RetentionMs: limit.RequestIDRetention.Milliseconds(), MaxClockSkewMs: limit.MaxClockSkew.Milliseconds()}
	w := &trial{T: t, Rand: rand.New(rand.NewPCG(seed, 0)), seed: seed, model: model.New(settings), names: make(map[registry.Name]*judged)}
	w.model.Begin(time.Now().UnixMilli(), "model", modelNode)
	return w
}

func againstModel(t *testing.T, seed uint64) {
	w := newTrial(t, seed)
	db := memtable.New()
	if seed%2 == 0 {
		db.KeepTogether()
	}
	for i := range w.nodes {
		w.ways[i] = db.Share()
		w.nodes[i] = openWith(t, w.ways[i], Config{Node: fmt.Sprint("n", i), Deadline: 5 * time.Second, RenewEvery: time.Hour})
	}
	if err := w.nodes[0].SetMode(t.Context(), "strict", Strict); err != nil {
		t.Fatal(err)
	}
	for step := range 100 {
		w.pass()
		if known := w.step(step); t.Failed() {
			t.Fatalf("seed %d, step %d; the last operations were\n%s", seed, step, strings.Join(w.log[max(0, len(w.log)-40):], "\n"))
		} else if !known {
			return
		}
	}
}

// pass lets time pass, until no answer is about to change by itself.
func (w *trial) pass() {
	n := w.IntN(400)
	switch {
	case n == 0:
		time.Sleep(24 * time.Hour)
	case n < 5:
		time.Sleep(time.Duration(n) * time.Hour)
	default:
		time.Sleep(time.Duration(w.IntN(2000)) * time.Millisecond)
	}
	if n < 5 { // of an id that is no UUIDv7 nobody knows when it is forgotten
		w.sent = slices.DeleteFunc(w.sent, func(o quipu.Op) bool { return !o.Options.ID.IsUUIDv7 })
	}
	near := func(at int64) bool { return time.Until(time.UnixMilli(at)).Abs() < 3*time.Minute }
	for slices.ContainsFunc(w.moments, near) {
		time.Sleep(time.Minute)
	}
}

// step sends a batch, and compares its answers. It reports whether it is known what became of all.
func (w *trial) step(step int) bool {
	hard, n := w.IntN(6) == 0, w.IntN(2)
	units := w.units(hard)
	w.log = append(w.log, fmt.Sprintf("%v, node %d, until the deadline: %v", time.Now().UTC(), n, hard))
	w.ways[n].Fail(w.faults(step, hard))
	b := w.submit(w.nodes[n], units)
	w.ways[n].Fail(nil)
	for try := 0; hard && retryable(b); try++ {
		if try > 60 {
			w.Errorf("it is refused for ever: %v, %+v", b.Code, b.Results)
			return false
		}
		time.Sleep(time.Second)
		b = w.submit(w.nodes[w.IntN(2)], units)
	}
	if w.IntN(2) == 0 {
		w.ways[n].DeliverAll()
	}
	w.judgeAll(b, units)
	for _, u := range units {
		for i, o := range u.ops {
			got := b.Result(u.at[i], o.Value)
			x := o.Options
			o.Options = nil
			line := fmt.Sprintf("%+v, %+v, group %+v", o, x, u.group)
			o.Options = x
			w.log = append(w.log, fmt.Sprintf("%s\n    %+v", line, got))
			if got.Code == quipu.CodeUnknown {
				return false
			}
			if u.want != nil && !w.same(&o, got, u.want[i], hard, b.Results[u.at[i].Record()].Old, b.Records[u.at[i].Record()].Ops > 1) {
				w.Errorf("%s\n got %+v\nwant %+v", line, got, u.want[i])
			}
		}
	}
	return true
}

// same compares answers. again says that the operation was sent several times, folded that others were added with it to
// what the counter was before.
func (w *trial) same(o *quipu.Op, got, want quipu.Result, again bool, before int64, folded bool) bool {
	if again {
		got.Replayed = want.Replayed
	}
	if folded { // adds that came together count on from the nearest value
		got.Old = want.Old
		if before == math.MinInt64 || before == math.MaxInt64 {
			got.Value = want.Value
		}
	}
	a, b := newSeen(o, &got), newSeen(o, &want)
	switch {
	case o.ID().IsZero() && got.Code != quipu.CodeOverflow:
		return a == b
	case a == seen{} && !want.Existed && creates(o.Kind) == quipu.KindNone: // it found nothing, and did not look at the id
		return true
	default: // of several reasons to refuse it, it may tell another one
		return a == b || got.Code != quipu.CodeOK && want.Code != quipu.CodeOK
	}
}

// retryable reports whether something of the batch may go well another time.
func retryable(b *store.Batch) bool {
	return b.Code.Retryable() || slices.ContainsFunc(b.Results, func(r store.RecordResult) bool { return r.Code.Retryable() })
}

// seen is what of a result is the same in every store.
type seen struct {
	code                       quipu.Code
	replayed, existed, changed bool
	kind                       quipu.NameKind
	value, old                 int64
	expires                    bool
}

func newSeen(o *quipu.Op, r *quipu.Result) seen {
	switch {
	case r.Code == quipu.CodeOK && !r.Existed && r.Kind == quipu.KindNone && !r.Changed:
		return seen{} // it found nothing
	case r.Code == quipu.CodeOK && o.Item != "" && !o.ID().IsZero(): // the counts may be those of a replay: the present ones
		return seen{code: r.Code, replayed: r.Replayed, changed: r.Changed}
	case r.Code == quipu.CodeOK, r.Code == quipu.CodeWrongKind, r.Code == quipu.CodePrecondition, r.Code == quipu.CodeOutOfBounds:
		return seen{r.Code, r.Replayed, r.Existed, r.Changed, r.Kind, r.Value, r.Old, r.ExpireAt != 0}
	default:
		return seen{code: r.Code}
	}
}

func (w *trial) submit(s *Store, units []unit) *store.Batch {
	b := new(store.Batch)
	for i := range units {
		u := &units[i]
		u.at = u.at[:0]
		first := len(b.Records)
		for _, o := range u.ops {
			u.at = append(u.at, b.Add(&o, store.Hash(o.Tenant, o.Name), u.group == nil))
		}
		if u.group != nil {
			u.group.First, u.group.Count = first, len(u.ops)
			b.AddGroup(*u.group)
		}
	}
	ended := make(chan struct{})
	s.Submit(b, func(*store.Batch) { close(ended) })
	<-ended
	return b
}

// faults returns what becomes of the calls of a step: of the same ones the same, in whatever order they come.
func (w *trial) faults(step int, hard bool) func(memtable.Call) memtable.Fault {
	if !hard && w.IntN(2) == 0 {
		return nil
	}
	lost, from := w.IntN(2) == 0, w.IntN(4)
	var mu sync.Mutex
	calls, changes := make(map[string]int), 0
	return func(c memtable.Call) memtable.Fault {
		what := fmt.Sprint(c.Method)
		switch {
		case c.Write != nil:
			what += fmt.Sprint(c.Write.Key)
		case c.Read != nil:
			what += fmt.Sprint(c.Read.Key)
		case c.Change != nil:
			what += fmt.Sprint(c.Change.Key)
		}
		mu.Lock()
		defer mu.Unlock()
		calls[what]++
		changing := c.Write != nil || c.Change != nil
		if changing {
			changes++
		}
		h := fnv.New64a()
		fmt.Fprint(h, w.seed, step, what, calls[what])
		switch chance := h.Sum64() >> 20 % 50; {
		case hard && changes > from && changing && lost:
			return memtable.LoseAnswer
		case hard && changes > from:
			return memtable.Refuse
		case !hard && chance < 5:
			return memtable.Fault(1 + chance)
		}
		return memtable.None
	}
}

var (
	trialValues = []int64{0, 1, 1, 1, -1, 7, -7, 1 << 62, -1 << 62, math.MaxInt64, math.MaxInt64 - 2, math.MinInt64}
	forCounters = []quipu.Kind{quipu.KindAdd, quipu.KindAdd, quipu.KindAdd, quipu.KindAdd, quipu.KindSet, quipu.KindReset, quipu.KindGet, quipu.KindStat, quipu.KindDelete}
	forSets     = []quipu.Kind{quipu.KindAddItem, quipu.KindAddItem, quipu.KindAddItem, quipu.KindRemoveItem, quipu.KindRemoveItem, quipu.KindHasItem, quipu.KindCount, quipu.KindStat, quipu.KindDelete}
)

func pick[T any](r interface{ IntN(int) int }, from ...T) T { return from[r.IntN(len(from))] }

// units returns a batch. One that fails until the deadline has request ids, and each name once.
func (w *trial) units(hard bool) (units []unit) {
	w.items = w.IntN(2) == 0
	names := make(map[registry.Name]quipu.NameKind) // and what the batch makes of them
	unfit := func(o quipu.Op) bool {
		made, there := names[registry.NameOf(&o)]
		k, now := creates(o.Kind), w.judged(&o)
		plain := !o.ID().IsZero() && !o.ID().IsUUIDv7
		return now.vague || plain && now.kind == quipu.KindItems || there && (hard || o.Name[0] == 'l') || // a led group has no place among others on its names
			now.kind == quipu.KindNone && k != quipu.KindNone && made != quipu.KindNone && k != made // nobody knows who is first
	}
	for range 1 + w.IntN(8) {
		u := w.unit(hard)
		if slices.ContainsFunc(u.ops, unfit) {
			continue
		}
		for _, o := range u.ops {
			name := registry.NameOf(&o)
			names[name] = cmp.Or(names[name], creates(o.Kind))
		}
		units = append(units, u)
	}
	return units
}

func (w *trial) unit(keyed bool) unit {
	tenant := pick(w, "spread", "strict")
	var o quipu.Op
	switch n := w.IntN(30); {
	case n < 5 && !keyed:
		return w.group(tenant)
	case n < 10 && len(w.sent) > 0: // again, or its id for something else
		o = pick(w, w.sent...)
		if other := w.op(o.Tenant, o.Name); w.IntN(4) == 0 && !other.Kind.IsRead() && (o.Options.ID.IsUUIDv7 || other.Item == "") {
			o = withID(other, o.Options.ID)
		}
	case n < 17 && !keyed && w.added.IsPlainAdd(): // one more add to the same counter
		w.added.Value = pick(w, w.added.Value, pick(w, trialValues...))
		o = w.added
	default:
		o = w.op(tenant, pick(w, "a", "b", "c", "d", fmt.Sprint("new", len(w.log)/40)))
		if !o.Kind.IsRead() && (keyed || w.IntN(3) == 0) {
			o = withID(o, w.id(tenant == "strict" && needs(&o) != quipu.KindItems && w.judged(&o).kind == quipu.KindCounter))
			w.sent = append(w.sent[max(0, len(w.sent)-30):], o)
		}
		w.added = o
	}
	return unit{ops: []quipu.Op{o}}
}

func withID(o quipu.Op, id quipu.RequestID) quipu.Op {
	x := quipu.Options{}
	if o.Options != nil {
		x = *o.Options
	}
	x.ID, o.Options = id, &x
	return o
}

// op returns an operation without a request id, now and then one that does not fit the name.
func (w *trial) op(tenant, name string) quipu.Op {
	o := quipu.Op{Tenant: tenant, Name: name}
	is := w.judged(&o).kind
	items := is == quipu.KindItems || is == quipu.KindNone && w.items
	if is != quipu.KindNone && w.IntN(8) == 0 {
		items = !items
	}
	cell := tenant == "strict" && is == quipu.KindCounter && !items
	if o.Kind = pick(w, forCounters...); items {
		o.Kind = pick(w, forSets...)
	} else if cell && w.IntN(10) == 0 {
		o.Kind = quipu.KindExpire
	}
	switch o.Kind {
	case quipu.KindAdd, quipu.KindSet:
		o.Value = pick(w, trialValues...)
	case quipu.KindAddItem, quipu.KindRemoveItem, quipu.KindHasItem:
		o.Item = pick(w, "x", "y", "z")
	}
	if !cell || o.Kind != quipu.KindExpire && w.IntN(3) > 0 {
		return o
	}
	x := quipu.Options{If: w.condition()}
	if o.Kind == quipu.KindAdd && w.IntN(2) == 0 {
		x.HasLower, x.HasUpper, x.Saturate, x.Lower, x.Upper = true, true, w.IntN(2) == 0, -5, 5
	}
	if o.Kind == quipu.KindExpire || (o.Kind == quipu.KindAdd || o.Kind == quipu.KindSet) && w.IntN(3) == 0 {
		x.Expiry = pick(w, quipu.Expiry{Mode: quipu.ExpiryRemove}, quipu.Expiry{Mode: quipu.ExpirySet, Ms: pick[int64](w, -1, 1_200_000, 18_000_000)})
	}
	o.Options = &x
	return o
}

func (w *trial) condition() quipu.Precondition {
	return quipu.Precondition{Kind: pick(w, quipu.IfAlways, quipu.IfAbsent, quipu.IfExists)}
}

// id returns a new request id, sometimes one that is too old or too far ahead, or just not.
func (w *trial) id(plain bool) quipu.RequestID {
	id := quipu.RequestID{Key: fmt.Sprint("key", w.Uint32()), Ordinal: uint32(w.IntN(2))}
	if plain && w.IntN(4) == 0 {
		return id
	}
	ms := time.Now().Add(pick(w, 0, 0, 0, 0, 0, 0, -limit.RequestIDRetention-time.Hour, time.Hour-limit.RequestIDRetention, limit.MaxClockSkew+time.Hour, limit.MaxClockSkew-time.Hour)).UnixMilli()
	w.moments = append(w.moments, ms+limit.RequestIDRetention.Milliseconds(), ms-limit.MaxClockSkew.Milliseconds())
	key := binary.BigEndian.AppendUint64(nil, uint64(ms)<<16|7<<12)
	id.Key, id.IsUUIDv7 = string(binary.BigEndian.AppendUint64(key, 1<<63|uint64(w.Uint32()))), true
	return id
}

// name returns one that is of that kind, or may become it.
func (w *trial) name(tenant string, kind quipu.NameKind) string {
	for range 8 {
		name := pick(w, "a", "b", "c", "d")
		is := w.judged(&quipu.Op{Tenant: tenant, Name: name})
		if !is.vague && (is.kind == kind || is.kind == quipu.KindNone && w.items == (kind == quipu.KindItems)) {
			return name
		}
	}
	return fmt.Sprint(kind, len(w.log)) // a new one
}

// group returns one of a form that is served. Those on several names have names of their own, where no sum gets large.
func (w *trial) group(tenant string) unit {
	u := unit{group: &store.Group{AllOrNothing: true}}
	add := func(kind quipu.Kind, name, item string, value int) {
		u.ops = append(u.ops, quipu.Op{Kind: kind, Tenant: tenant, Name: name, Item: item, Value: int64(value)})
	}
	switch n := w.IntN(4); {
	case n == 0: // items together
		for range 1 + w.IntN(4) {
			add(quipu.KindAddItem, w.name(tenant, quipu.KindItems), pick(w, "x", "y", "z"), 0)
		}
	case n == 1: // led
		for _, name := range []string{"l0", "l1", "l2"} {
			add(pick(w, quipu.KindAdd, quipu.KindSet), name, "", w.IntN(20)-5)
		}
		add(quipu.KindAddItem, "ls", pick(w, "x", "y", "z"), 0)
		u.ops[0].Options = &quipu.Options{If: w.condition()}
	case n == 2: // read together
		add(quipu.KindGet, "l0", "", 0)
		add(quipu.KindGet, "l2", "", 0)
		add(quipu.KindStat, "l1", "", 0)
	case tenant == "spread":
		add(quipu.KindDelete, "l0", "", 0)
	default: // on one cell
		name, keyed := w.name(tenant, quipu.KindCounter), w.IntN(2) == 0
		u.group.AllOrNothing = w.IntN(2) == 0
		for range 1 + w.IntN(4) {
			o := w.op(tenant, name)
			if needs(&o) == quipu.KindItems {
				o = quipu.Op{Kind: quipu.KindAdd, Tenant: tenant, Name: name, Value: 1}
			}
			if keyed && !o.Kind.IsRead() {
				o = withID(o, w.id(true))
				if len(w.sent) > 0 && w.IntN(4) == 0 {
					o = withID(o, pick(w, w.sent...).Options.ID)
				}
				w.sent = append(w.sent, o)
			}
			u.ops = append(u.ops, o)
		}
		u.group.Watches = []store.Watch{{Tenant: tenant, Name: name, If: w.condition()}}
	}
	return u
}

func (w *trial) judged(o *quipu.Op) *judged {
	name := registry.NameOf(o)
	if w.names[name] == nil {
		w.names[name] = &judged{first: make(map[quipu.RequestID]quipu.Result)}
	}
	return w.names[name]
}

// apply has the model apply operations.
func (w *trial) apply(g *store.Group, ops ...quipu.Op) []quipu.Result {
	var b store.Batch
	for i := range ops {
		b.Add(&ops[i], 0, false)
	}
	if g != nil {
		b.AddGroup(store.Group{Count: len(ops), AllOrNothing: g.AllOrNothing, Watches: g.Watches})
	}
	w.number++
	w.model.Apply(time.Now().UnixMilli(), modelNode, w.number, &b)
	results := make([]quipu.Result, len(ops))
	for i := range ops {
		results[i] = b.Results[i].Result
		if at := results[i].ExpireAt; at != 0 {
			w.moments = append(w.moments, at)
		}
		if k := creates(ops[i].Kind); k != quipu.KindNone && results[i].Code == quipu.CodeOK {
			w.judged(&ops[i]).kind = k
		}
	}
	return results
}

// judgeAll fills what the units are to answer; those that were refused for the moment have changed nothing.
func (w *trial) judgeAll(b *store.Batch, units []unit) {
	refused := func(u *unit) bool { return b.Result(u.at[0], 0).Code.Retryable() }
	for i := range units {
		for _, o := range units[i].ops { // the name is a set before the batch begins, also if the item is refused for its id
			if k := w.judged(&o); o.Kind == quipu.KindAddItem && k.kind == quipu.KindNone {
				k.kind, k.vague = quipu.KindItems, refused(&units[i])
			}
		}
	}
	for i := range units {
		u := &units[i]
		switch {
		case refused(u):
		case u.group != nil:
			u.want = w.apply(u.group, u.ops...)
			for _, o := range u.ops {
				w.judged(&o).sum = spread.Int(w.apply(nil, quipu.Op{Kind: quipu.KindStat, Tenant: o.Tenant, Name: o.Name})[0].Value)
			}
		case u.ops[0].Tenant == "spread" && beyond(&b.Records[u.at[0].Record()]):
			u.want = []quipu.Result{{Code: quipu.CodeOverflow}}
		default:
			u.want = []quipu.Result{w.judge(u.ops[0])}
		}
	}
}

// beyond reports whether adds that come together leave 64 bits: a spread tenant refuses them.
func beyond(r *store.Record) bool {
	sum, fits := spread.Int128{}, true
	for _, run := range append([]store.Run{{Delta: r.Op.Value, Times: r.Times}}, r.ExtraRuns...) {
		for range run.Times {
			sum = sum.Add(spread.Int(run.Delta))
			_, ok := sum.Int64()
			fits = fits && ok
		}
	}
	return !fits
}

func (w *trial) judge(o quipu.Op) quipu.Result {
	k := w.judged(&o)
	if made := creates(o.Kind); made != quipu.KindNone && k.kind != quipu.KindNone && made != k.kind {
		stat := w.apply(nil, quipu.Op{Kind: quipu.KindStat, Tenant: o.Tenant, Name: o.Name})
		if !stat[0].Existed {
			return quipu.Result{Code: quipu.CodeWrongKind}
		}
	}
	if id := o.ID(); !id.IsZero() && (o.Item != "" || k.kind == quipu.KindItems) {
		id.Key += "set" // those that were used when it was none are not known
		has := w.apply(nil, quipu.Op{Kind: quipu.KindHasItem, Tenant: o.Tenant, Name: o.Name, Item: o.Item})[0]
		changes := o.Kind == quipu.KindDelete || o.Kind == quipu.KindAddItem && !has.Changed || o.Kind == quipu.KindRemoveItem && has.Changed
		if _, used := k.first[id]; !used && !changes {
			id.Key += fmt.Sprint(w.number) // only what changes the set takes its id
		}
		o.Options = &quipu.Options{ID: id}
	}
	if o.Tenant == "strict" || k.kind == quipu.KindItems || needs(&o) == quipu.KindItems {
		res := w.apply(nil, o)[0]
		if res.Code == quipu.CodeOK && !o.ID().IsZero() && k.kind == quipu.KindItems {
			k.first[o.ID()] = res
		}
		return res
	}
	// A sum is not refused for what it comes to.
	asked := o
	if o.Kind == quipu.KindAdd {
		asked.Options = &quipu.Options{Saturate: true, ID: o.ID()}
	}
	res, before := w.apply(nil, asked)[0], k.sum
	switch {
	case res.Replayed:
		res = k.first[o.ID()]
		res.Replayed = true
		return res
	case res.Code != quipu.CodeOK:
		return res
	case o.Kind == quipu.KindAdd:
		k.sum = k.sum.Add(spread.Int(o.Value))
	case !o.Kind.IsRead():
		k.sum = spread.Int(o.Value)
	}
	var fits bool
	res.Old, _ = before.Int64()
	if res.Value, fits = k.sum.Int64(); o.Kind.IsRead() && !fits {
		res.Code = quipu.CodeOverflow
	}
	if k.sum != before && res.Existed || res.Kind == quipu.KindCounter {
		w.apply(nil, quipu.Op{Kind: quipu.KindSet, Tenant: o.Tenant, Name: o.Name, Value: res.Value})
		if res.Kind == quipu.KindNone {
			w.apply(nil, quipu.Op{Kind: quipu.KindDelete, Tenant: o.Tenant, Name: o.Name})
		}
	}
	if !o.ID().IsZero() {
		k.first[o.ID()] = res
	}
	return res
}
