package storetest

import (
	"context"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/ledger/model"
	"github.com/quipudb/quipu/internal/store"
)

// elsewhere is another cluster, from which request ids come, or to which they go.
type elsewhere struct {
	*model.Model
	now    func() int64
	number uint64
}

func (w *world) elsewhere(late time.Duration) *elsewhere {
	w.Helper()
	page, err := w.store.UsedIDs(w.Context(), "", 1)
	if err != nil {
		w.Fatal(err)
	}
	e := &elsewhere{
		Model: model.New(model.Settings{WindowMs: page.WindowMs, SkewMs: page.SkewMs}),
		now:   func() int64 { return w.clock.now().Add(-late).UnixMilli() },
	}
	e.Begin(e.now(), "elsewhere", batches)
	return e
}

func (e *elsewhere) Load(context.Context, []quipu.Op) error { return nil }

func (e *elsewhere) Submit(b *store.Batch, done func(*store.Batch)) {
	e.number++
	e.Apply(e.now(), batches, e.number, b)
	done(b)
}

// submitter is what both have.
type submitter interface {
	Submit(*store.Batch, func(*store.Batch))
}

// oneOf runs one operation, which the model does not judge.
func oneOf(s submitter, o quipu.Op) quipu.Result {
	b, ended := batch(o), make(chan struct{})
	s.Submit(b, func(*store.Batch) { close(ended) })
	if <-ended; b.Code != quipu.CodeOK {
		return quipu.Result{Code: b.Code}
	}
	return b.Results[1].Result
}

// move has one store remember the ids that another lists, and returns how many were new.
func (w *world) move(list func(cursor string) (store.UsedPage, error), remember func([]store.UsedID) (int, error)) (fresh int) {
	w.Helper()
	for cursor := ""; ; {
		page, err := list(cursor)
		n := 0
		if err == nil {
			n, err = remember(page.IDs)
		}
		if err != nil {
			w.Fatal(err)
		}
		if fresh += n; page.Next == "" {
			return fresh
		}
		cursor = page.Next
	}
}

// movedIDs: for operations that another cluster has applied the store answers as that one
// would, whatever it serves itself, and counts nothing; and what it tells of those that it
// has applied has another one do the same.
func movedIDs(w *world) {
	other := w.elsewhere(0)
	list := func(cursor string) (store.UsedPage, error) { return other.UsedIDs(cursor, 3), nil }
	remember := func(ids []store.UsedID) (int, error) { return w.store.Remember(w.Context(), ids) }
	id := func() option { return withID(w.ids.Next()) }
	several := [3]quipu.RequestID{}
	several[0] = w.ids.Next()
	several[1], several[2] = several[0], several[0]
	several[1].Ordinal, several[2].Ordinal = 1, 2
	ops := []quipu.Op{
		add("n", 2, id()), add("n", 5, id(), upper(9)), set("n", 3, id()), reset("n", id()), remove("n", id()), add("n", 1, withKey("plain-key")),
		expireOp("n", id(), expires(60_000)), of("t", add("n", -1, id())), add("seven", 7, id()),
		addItem("s", "a", id()), addItem("s", "a", id()), addItem("s", "b", withID(several[0])), addItem("s", "c", withID(several[1])), removeItem("s", "a", id()),
		remove("gone", id()),
	}
	first := make([]quipu.Result, len(ops))
	for i, o := range ops {
		first[i] = oneOf(other, o)
		first[i].Replayed = true
	}
	if n := w.move(list, remember); n != len(ops) {
		w.Errorf("%d of %d request ids were new", n, len(ops))
	}
	if n := w.move(list, remember); n != 0 {
		w.Errorf("%d request ids were new the second time", n)
	}
	repeat := func(s submitter) {
		w.Helper()
		for i, o := range ops {
			if got := oneOf(s, o); got != first[i] {
				w.Errorf("%v of %s again\n got %+v\nwant %+v", o.Kind, o.Name, got, first[i])
			}
			if o.Item != "" {
				o.Item += "'"
			} else {
				o.Kind, o.Value = quipu.KindAdd, o.Value+1
			}
			if got := oneOf(s, o); got.Code != quipu.CodeIDReused {
				w.Errorf("another operation than %v of %s: %+v", ops[i].Kind, o.Name, got)
			}
		}
	}
	repeat(w.store)
	for _, name := range []string{"n", "seven", "s"} {
		if got := oneOf(w.store, op(quipu.KindStat, name)); got.Existed {
			w.Errorf("%s was counted: %+v", name, got)
		}
	}
	// Items that were added together are a repeat together or not at all.
	for want, last := range map[quipu.Code]int{quipu.CodeOK: 1, quipu.CodeIDReused: 2} {
		b := group(batch(), store.Group{AllOrNothing: true}, addItem("s", "b", withID(several[0])), addItem("s", "c", withID(several[last])))
		commit(w.store, b)
		if b.Code != quipu.CodeOK || b.Results[1].Code != want || b.Results[2].Code != want || b.Results[1].Replayed != (want == quipu.CodeOK) {
			w.Errorf("items with ordinals 0 and %d: %v, %+v", last, b.Code, b.Results)
		}
	}
	// But a set in a database has not kept the id of an item that was there already.
	part := w.ids.Next()
	known, there := addItem("part", "a", withID(part)), addItem("part", "b", withID(quipu.RequestID{Key: part.Key, Ordinal: 1, Timed: true}))
	kept := store.Use{Content: store.ItemContent(known.Kind, store.ItemDigits(known.Item)), Result: quipu.Result{Existed: true, Changed: true, Kind: quipu.KindItems}}
	if _, err := remember([]store.UsedID{{Tenant: known.Tenant, Name: known.Name, ID: part, Use: kept}}); err != nil {
		w.Fatal(err)
	}
	b := group(batch(), store.Group{AllOrNothing: true}, known, there)
	commit(w.store, b)
	if b.Code != quipu.CodeOK || b.Results[1].Code != quipu.CodeOK || !b.Results[1].Replayed || b.Results[2].Code != quipu.CodeOK || b.Results[2].Replayed {
		w.Errorf("items of which one was there already: %v, %+v", b.Code, b.Results)
	}
	if got := oneOf(w.store, add("n", 4, id())); got.Code != quipu.CodeOK || got.Value != 4 || got.Replayed {
		w.Errorf("a new operation: %+v", got)
	}

	// On to a third one, with those that the store has taken itself.
	third := w.elsewhere(0)
	own := []quipu.Op{
		add("own", 2, id()), add("own", 5, id(), upper(9)), set("own", 3, id()), reset("own", id()), add("own", 4, withKey("its-own")), remove("own", id()),
		addItem("set", "a", id()), addItem("set", "b", id()), removeItem("set", "a", id()),
	}
	var taken []quipu.Op
	for _, o := range own {
		if !w.can(&o, true) {
			continue
		}
		if got := oneOf(w.store, o); got.Code != quipu.CodeOK {
			w.Fatalf("%v of %s: %+v", o.Kind, o.Name, got)
		}
		taken = append(taken, o)
	}
	list = func(cursor string) (store.UsedPage, error) { return w.store.UsedIDs(w.Context(), cursor, 4) }
	w.move(list, func(ids []store.UsedID) (int, error) { return store.SubmitUsed(w.Context(), third, ids) })
	repeat(third)
	for _, o := range taken {
		here, there := store.RecordResult{Result: oneOf(w.store, o)}, store.RecordResult{Result: oneOf(third, o)}
		if newTold(&here) != newTold(&there) || !here.Replayed || here.NotUnique != there.NotUnique {
			w.Errorf("%v of %s again\n here %+v\nthere %+v", o.Kind, o.Name, here, there)
		}
	}
}

// movedIDsAge: an id that came from elsewhere is known for as long as if it had been used here.
func movedIDsAge(w *world) {
	half := window / 2
	timed, plain := add("timed", 1, withID(idAt(epoch-half.Milliseconds(), 1))), add("plain", 1, withKey("key"))
	old := add("old", 1, withKey("old"))
	for late, o := range map[time.Duration]quipu.Op{half: timed, half + 1: plain, window: old} {
		other := w.elsewhere(late)
		oneOf(other, o)
		page := other.UsedIDs("", 1)
		n, err := w.store.Remember(w.Context(), page.IDs)
		if want := 1; err != nil || len(page.IDs) != 1 || n != want && late < window || n != 0 && late == window {
			w.Errorf("used %v ago: %d ids, %d new, %v", late, len(page.IDs), n, err)
		}
	}
	expect := func(what string, o quipu.Op, code quipu.Code, replayed bool) {
		w.Helper()
		if got := oneOf(w.store, o); got.Code != code || got.Replayed != replayed {
			w.Errorf("%s: %+v", what, got)
		}
	}
	expect("a key that was too old", old, quipu.CodeOK, false)
	w.clock.advance(half - time.Millisecond)
	expect("within the window", timed, quipu.CodeOK, true)
	expect("a key within the window", plain, quipu.CodeOK, true)
	w.clock.advance(time.Millisecond)
	expect("after the window", timed, quipu.CodeIDExpired, false)
	w.clock.advance(2 * window)
	expect("a key after two more", plain, quipu.CodeOK, false)
}
