package storetest

import (
	"fmt"
	"math"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// checkCodes checks that the results have the wanted codes.
func (h *harness) checkCodes(label string, got []store.RecordResult, want ...quipu.Code) {
	h.Helper()
	if len(got) != len(want) {
		h.Errorf("%s: got %d results, want %d", label, len(got), len(want))
		return
	}
	for i := range want {
		if got[i].Code != want[i] {
			h.Errorf("%s, operation %d: got %v, want %v", label, i, got[i].Code, want[i])
		}
	}
}

// testAtomicGroups checks that an atomic group applies all of its operations or none.
func testAtomicGroups(h *harness) {
	const ok, aborted = quipu.CodeOK, quipu.CodeAborted
	atomic := func(ops ...store.Op) []store.RecordResult {
		h.Helper()
		return h.submitAndCompare(addGroup(newBatch(), store.Group{AllOrNothing: true}, ops...))
	}
	checkUnchanged := func(label string) {
		h.Helper()
		r := h.checkRead(get("a"), get("b"), op(store.OpCount, "s"))
		if r[0].Value.Floor() != 1 || r[1].Value.Floor() != 1 || r[2].Value.Floor() != 1 {
			h.Errorf("%s: got a=%d, b=%d, s=%d; want 1 each", label, r[0].Value.Floor(), r[1].Value.Floor(), r[2].Value.Floor())
		}
		h.checkState(quipu.DefaultTenant)
	}
	h.checkCodes("all applied", atomic(add("a", 1), addItem("s", "i"), add("b", 1)), ok, ok, ok)
	h.checkCodes("last operation rejected", atomic(add("a", 1), deleteOp("b"), removeItem("s", "i"), addItem("a", "i")),
		aborted, aborted, aborted, quipu.CodeWrongKind)
	checkUnchanged("last operation rejected")
	h.checkCodes("first operation rejected", atomic(add("a", 9, upper(5)), set("b", 1), reset("a")),
		quipu.CodeOutOfBounds, aborted, aborted)
	checkUnchanged("first operation rejected")
	h.checkCodes("overflow", atomic(set("a", math.MaxInt64), add("a", 1), addItem("s", "j")),
		aborted, quipu.CodeOverflow, aborted)
	checkUnchanged("overflow")
	h.checkCodes("expiry rollback", atomic(expireOp("a", withTTL(1)), expireOp("b", withTTL(-1)), add("a", 1, ifAbsent())),
		aborted, aborted, quipu.CodePrecondition)
	checkUnchanged("expiry rollback")
	h.checkCodes("drop rollback", atomic(op(store.OpDropTenant, ""), set("a", 5), add("b", 1, ifExists())),
		aborted, aborted, quipu.CodePrecondition)
	checkUnchanged("drop rollback")
	h.checkCodes("earlier writes are visible", atomic(deleteOp("a"), add("a", 1, ifAbsent()), get("a")), ok, ok, ok)
	checkUnchanged("earlier writes are visible")

	id1, id2 := h.ids.Next(), h.ids.Next()
	h.checkCodes("IDs on only some writes", atomic(add("a", 1, withID(id1)), add("b", 1)),
		quipu.CodeInvalid, quipu.CodeInvalid)
	h.checkCodes("rejected with IDs", atomic(add("k1", 1, withID(id1)), add("k2", 9, withID(id1), upper(5))),
		aborted, quipu.CodeOutOfBounds)
	h.checkCodes("IDs were not consumed", atomic(add("k1", 1, withID(id1)), add("k2", 2, withID(id1))), ok, ok)
	got := atomic(add("k1", 1, withID(id1)), add("k2", 2, withID(id1)), get("k1"))
	h.checkCodes("retry", got, ok, ok, ok)
	if !got[0].Replayed || !got[1].Replayed || got[2].Value.Floor() != 1 {
		h.Errorf("retry: got %+v, want two replays and value 1", got)
	}
	h.checkCodes("used and new IDs mixed", atomic(add("k1", 1, withID(id1)), add("k3", 1, withID(id1))),
		quipu.CodeIDReused, quipu.CodeIDReused)
	h.checkCodes("ID reused with a different delta", atomic(add("k1", 8, withID(id1)), add("k2", 2, withID(id1))),
		quipu.CodeIDReused, quipu.CodeIDReused)

	watched := func(watch store.Watch, ops ...store.Op) []store.RecordResult {
		h.Helper()
		group := store.Group{AllOrNothing: true, Watches: []store.Watch{watch}}
		return h.submitAndCompare(addGroup(newBatch(), group, ops...))
	}
	revision := h.checkRead(get("a"))[0].Revision
	watch := store.Watch{
		Tenant: quipu.DefaultTenant, Name: "a", If: store.Precondition{Kind: store.IfRevision, Revision: revision},
	}
	h.checkCodes("watch passes", watched(watch, add("k4", 1, withID(id2)), add("a", 0, withID(id2))), ok, ok)
	h.checkCodes("watch fails", watched(watch, add("b", 1), add("b", 1)), quipu.CodePrecondition, quipu.CodePrecondition)
	h.checkCodes("retry ignores the watch", watched(watch, add("k4", 1, withID(id2)), add("a", 0, withID(id2))), ok, ok)
	checkUnchanged("watches")

	// An aborted group does not affect other groups or operations in the same batch.
	b := newBatch(add("x", 1))
	addGroup(b, store.Group{AllOrNothing: true}, add("x", 1), add("x", 1, upper(2)))
	o := add("x", 10)
	b.Add(&o, hash(o), true /* coalesce */)
	addGroup(b, store.Group{AllOrNothing: true}, add("x", 1), add("x", 1))
	h.checkCodes("several groups", h.submitAndCompare(b), ok, aborted, quipu.CodeOutOfBounds, ok, ok, ok)
	if v := h.checkRead(get("x"))[0].Value.Floor(); v != 13 {
		h.Errorf("got x=%d, want 13", v)
	}
}

// testStoredRejections checks that a retry gets the original rejection, although a later write has removed its cause.
func testStoredRejections(h *harness) {
	h.doOne(addItem("s", "i"))
	id := func() option { return withID(h.ids.Next()) }
	alone := add("s", 1, id(), storeRejection())
	group := []store.Op{add("n", 1, id(), storeRejection()), add("s", 1, id(), storeRejection())}
	remove := deleteOp("s", id())
	for _, attempt := range []string{"first attempt", "retry"} {
		b := addGroup(newBatch(alone), store.Group{AllOrNothing: true}, group...)
		b.Add(&remove, hash(remove), false /* coalesce */)
		h.checkCodes(attempt, h.submitAndCompare(b),
			quipu.CodeWrongKind, quipu.CodeAborted, quipu.CodeWrongKind, quipu.CodeOK)
	}
	if r := h.checkRead(get("s"), get("n")); r[0].Existed || r[1].Existed {
		h.Errorf("got %+v, want neither name to exist", r)
	}
}

// testDuplicateIDsInGroups checks groups that contain the same request ID twice on one name.
func testDuplicateIDsInGroups(h *harness) {
	const ok, reused = quipu.CodeOK, quipu.CodeIDReused
	for i, id := range []store.RequestID{h.ids.Next(), {Key: "opaque-key"}} {
		name := fmt.Sprint("n", i)
		run := func(atomic bool, ops ...store.Op) []store.RecordResult {
			h.Helper()
			return h.submitAndCompare(addGroup(newBatch(), store.Group{AllOrNothing: atomic}, ops...))
		}
		event, different := add(name, 7, withID(id)), add(name, 8, withID(id))
		other := add(name, 1, withID(h.ids.Next()))
		h.checkCodes("different operations", run(true, different, event), quipu.CodeAborted, reused)
		for attempt := range 2 {
			got := run(true, event, other, event)
			h.checkCodes("identical operations", got, ok, ok, ok)
			if got[0].Replayed != (attempt == 1) || !got[2].Replayed || got[2].Value.Floor() != 7 {
				h.Errorf("attempt %d: got %+v, want the last operation to replay value 7", attempt+1, got)
			}
		}
		h.checkCodes("non-atomic", run(false, event, different, event), ok, reused, ok)
		if got := h.doOne(event); !got.Replayed {
			h.Errorf("retry outside a group: got %+v, want a replay", got)
		}
		if v := h.checkRead(get(name))[0].Value.Floor(); v != 8 {
			h.Errorf("got %s=%d, want 8", name, v)
		}
	}
}

// testNonAtomicGroups checks that in a group without AllOrNothing, a rejected operation does not
// affect the others, but a failed watch rejects them all.
func testNonAtomicGroups(h *harness) {
	const ok = quipu.CodeOK
	got := h.submitAndCompare(addGroup(newBatch(), store.Group{}, add("a", 1), addItem("a", "i"), add("a", 1), get("a")))
	h.checkCodes("one operation rejected", got, ok, quipu.CodeWrongKind, ok, ok)
	if got[3].Value.Floor() != 2 {
		h.Errorf("got a=%d, want 2", got[3].Value.Floor())
	}
	watch := []store.Watch{{Tenant: quipu.DefaultTenant, Name: "b", If: store.Precondition{Kind: store.IfAbsent}}}
	passing := addGroup(newBatch(), store.Group{Watches: watch}, set("b", 1), get("b"))
	h.checkCodes("watch passes", h.submitAndCompare(passing), ok, ok)
	failing := addGroup(newBatch(), store.Group{Watches: watch}, set("b", 2), get("b"))
	h.checkCodes("watch fails", h.submitAndCompare(failing), quipu.CodePrecondition, quipu.CodePrecondition)
	if v := h.checkRead(get("b"))[0].Value.Floor(); v != 1 {
		h.Errorf("got b=%d, want 1", v)
	}
}
