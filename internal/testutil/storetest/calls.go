package storetest

import (
	"strings"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// expectCall checks a call's code and the value at the start of its reply. value is "" if there must be no reply.
func (h *harness) expectCall(step string, got store.RecordResult, code quipu.Code, value string) {
	h.Helper()
	if first, _, _ := strings.Cut(got.Reply, " "); got.Code != code || first != value {
		h.Errorf("%s: got %v with the reply %q, want %v with the value %q", step, got.Code, got.Reply, code, value)
	}
}

// testCalls checks that a procedure sees exactly the operations before it, and that its writes apply together.
func testCalls(h *harness) {
	const tenant, ok = quipu.DefaultTenant, quipu.CodeOK
	var noID store.RequestID
	increment := Increment(tenant, "a", 10).Op(tenant, noID)
	got := h.doAndCompare(add("a", 1), increment, add("a", 1), increment, get("a"))
	h.expectCall("after an add", got[1], ok, "11")
	h.expectCall("after a call and an add", got[3], ok, "22")

	aborted := Procedure{Abort: true, Steps: []Step{{Ops: []store.Op{addItem("s", "i"), add("a", 100)}}}}
	got = h.doAndCompare(aborted.Op(tenant, noID), increment, op(store.OpCount, "s"))
	h.expectCall("aborted", got[0], quipu.CodeAborted, "122")
	h.expectCall("after an aborted call", got[1], ok, "32")

	partly := Procedure{Steps: []Step{
		{Ops: []store.Op{addItem("s", "i"), add("s", 1), add("a", 1, withTTL(20))}},
		{Ops: []store.Op{add("a", 100), addItem("s", "j"), add("s", 1)}, AllOrNothing: true},
		{List: &store.ListRequest{Target: store.ListItems, Tenant: tenant, Name: "s", Limit: 10}},
		{Ops: []store.Op{get("a")}},
	}}
	h.expectCall("rejected operations", h.doAndCompare(partly.Op(tenant, noID))[0], ok, "33")
	h.advanceAndSweep(20 * time.Millisecond)
	h.expectCall("after an expiry", h.doAndCompare(increment)[0], ok, "10")
	h.expectCall("no names", h.doAndCompare(Procedure{}.Op(tenant, noID))[0], ok, "0")

	watch := func(kind store.PreconditionKind) store.Group {
		return store.Group{Watches: []store.Watch{{Tenant: tenant, Name: "a", If: store.Precondition{Kind: kind}}}}
	}
	failing := addGroup(newBatch(), watch(store.IfAbsent), increment)
	h.expectCall("failed watch", h.submitAndCompare(failing)[0], quipu.CodePrecondition, "")
	passing := addGroup(newBatch(), watch(store.IfExists), add("a", 1), increment)
	h.expectCall("watch", h.submitAndCompare(passing)[1], ok, "21")

	b, _ := newLimitedBatch(2, Increment(tenant, "c", 1).Op(tenant, noID))
	h.expectCall("name limit", h.submitAndCompare(b)[0], ok, "0")
	h.checkState(tenant)
}

// testCallIDs checks that a request ID covers a call and its reply.
func testCallIDs(h *harness) {
	const tenant, ok = quipu.DefaultTenant, quipu.CodeOK
	for _, id := range []store.RequestID{{Key: "once"}, h.ids.Next()} {
		h.doOne(deleteOp("a"))
		aborted := Increment(tenant, "a", 5)
		aborted.Abort = true
		once := Increment(tenant, "a", 1).Op(tenant, id)
		got := h.doAndCompare(aborted.Op(tenant, id), once, add("a", 1), once, Increment(tenant, "a", 2).Op(tenant, id))
		h.expectCall("aborted", got[0], quipu.CodeAborted, "5")
		h.expectCall("first", got[1], ok, "1")
		h.expectCall("retry in the same batch", got[3], ok, "1")
		h.expectCall("another call", got[4], quipu.CodeIDReused, "")
		retry := h.doAndCompare(once, get("a"))
		if !retry[0].Replayed || retry[0].Reply != got[1].Reply || retry[1].Value.Floor() != 2 {
			h.Errorf("retry: got %+v, want the reply %q and the value 2", retry, got[1].Reply)
		}
	}
}
