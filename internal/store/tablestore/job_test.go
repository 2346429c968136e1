package tablestore

import (
	"slices"
	"testing"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

// TestLevel: items that are added together have one end, which is unknown where that of
// some is, or where it differs.
func TestLevel(t *testing.T) {
	const ok, deadline, unknown = quipu.CodeOK, quipu.CodeDeadline, quipu.CodeUnknown
	for _, row := range []struct{ codes, want [2]quipu.Code }{
		{[2]quipu.Code{ok, ok}, [2]quipu.Code{ok, ok}},
		{[2]quipu.Code{deadline, deadline}, [2]quipu.Code{deadline, deadline}},
		{[2]quipu.Code{ok, deadline}, [2]quipu.Code{unknown, unknown}},
		{[2]quipu.Code{deadline, unknown}, [2]quipu.Code{unknown, unknown}},
	} {
		b := new(store.Batch)
		for _, code := range row.codes {
			b.Records = append(b.Records, store.Record{Op: add("a", 1)})
			b.Results = append(b.Results, store.RecordResult{Result: quipu.Result{Code: code}})
		}
		(&job{batch: b}).level(&store.Group{Count: 2, AllOrNothing: true})
		got := []quipu.Code{b.Results[0].Code, b.Results[1].Code}
		if !slices.Equal(got, row.want[:]) {
			t.Errorf("%v becomes %v, want %v", row.codes, got, row.want)
		}
	}
}

// TestItemsTogetherInPart: where one of several items that are added together is refused for good, and another
// was added, nobody is told that nothing was applied.
func TestItemsTogetherInPart(t *testing.T) {
	s, id := open(t, memtable.New(), "n1"), quipu.NewIDSource(nil).Next()
	item := func(name, item string) quipu.Op {
		o := op(quipu.KindAddItem, name)
		o.Item, o.Options = item, &quipu.Options{ID: id}
		return o
	}
	do(t, s, item("a", "x"), op(quipu.KindCount, "b"))
	if r := together(s, item("a", "y"), item("b", "z")); r[0].Code != quipu.CodeUnknown {
		t.Errorf("an id that was used in one of two sets: %+v", r)
	}
	if r := together(s, item("a", "y"), item("a", "y")); r[0].Code != quipu.CodeIDReused {
		t.Errorf("an id that was used: %+v", r)
	}
}

// TestItemIDBesideItsMisuse: an item that was added under a request id is found again, also where the id comes for
// another item just before.
func TestItemIDBesideItsMisuse(t *testing.T) {
	s, id := open(t, memtable.New(), "n1"), quipu.NewIDSource(nil).Next()
	item := func(what string) quipu.Op {
		o := op(quipu.KindAddItem, "s")
		o.Item, o.Options = what, &quipu.Options{ID: id}
		return o
	}
	do(t, s, item("x"))
	if r := do(t, s, item("y"), item("x")); r[0].Code != quipu.CodeIDReused || !r[1].Replayed {
		t.Errorf("%+v", r)
	}
}

// TestItemsBesideWrongAdd: items that are added together to a set are not refused since somebody else wants to count
// there, through a node that has not heard of the set.
func TestItemsBesideWrongAdd(t *testing.T) {
	db := memtable.New()
	first, second := op(quipu.KindAddItem, "s"), op(quipu.KindAddItem, "s")
	first.Item, second.Item = "x", "y"
	do(t, open(t, db.Share(), "n1"), first)
	var b store.Batch
	for _, o := range []quipu.Op{add("s", 1), first, second} {
		b.Add(&o, store.Hash(o.Tenant, o.Name), false)
	}
	b.AddGroup(store.Group{First: 1, Count: 2, AllOrNothing: true})
	ended := make(chan struct{})
	open(t, db.Share(), "n2").Submit(&b, func(*store.Batch) { close(ended) })
	<-ended
	if r := b.Results; r[0].Code != quipu.CodeWrongKind || r[1].Code != quipu.CodeOK || r[2].Value != 2 {
		t.Errorf("%+v", r)
	}
}
