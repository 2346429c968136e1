package storetest

import (
	"slices"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// newLimitedBatch is like newBatch, but limits the default tenant to maxNames names. It also returns a
// reference to each operation.
func newLimitedBatch(maxNames int64, ops ...store.Op) (*store.Batch, []store.OpRef) {
	b := newBatch()
	b.MaxNames = func(tenant string) int64 { return map[string]int64{quipu.DefaultTenant: maxNames}[tenant] }
	var refs []store.OpRef
	for i := range ops {
		refs = append(refs, b.Add(&ops[i], store.Hash(ops[i].Tenant, ops[i].Name), true /* coalesce */))
	}
	return b, refs
}

// testNameLimit checks which writes succeed in a tenant that has reached its limit of names.
func testNameLimit(h *harness) {
	const ok, full = quipu.CodeOK, quipu.CodeTooManyNames
	expect := func(step string, maxNames int64, ops []store.Op, want ...quipu.Code) {
		h.Helper()
		b, refs := newLimitedBatch(maxNames, ops...)
		h.submitAndCompare(b)
		var got []quipu.Code
		for i, ref := range refs {
			got = append(got, b.Result(ref, ops[i].Value.Floor()).Code)
		}
		if !slices.Equal(got, want) {
			h.Errorf("%s: got %v, want %v", step, got, want)
		}
	}
	type ops = []store.Op
	once, retried := add("gone", 1, withKey("once")), add("c", 1, withKey("retried"))
	expect("filling", 2, ops{once, deleteOp("gone"), add("a", 1), addItem("s", "i")}, ok, ok, ok, ok)
	expect("new names", 2, ops{set("c", 1), addItem("c", "i"), retried, add("c", 1), add("c", 2)},
		full, full, full, full, full)
	expect("existing names", 2, ops{add("a", 1), set("a", 5), addItem("s", "j"), set("s", 1, replace())}, ok, ok, ok, ok)
	expect("writes that create nothing", 2, ops{reset("c"), deleteOp("c"), removeItem("c", "i"), once}, ok, ok, ok, ok)
	expect("another tenant", 2, ops{inTenant("other", add("c", 1)), inTenant("other", add("d", 1))}, ok, ok)
	expect("a lower limit", 1, ops{add("a", 1), deleteOp("s"), retried}, ok, ok, full)
	expect("a higher limit", 2, ops{retried}, ok)
	expect("add after a delete", 2, ops{add("d", 1), deleteOp("c"), add("d", 1)}, full, ok, ok)
	expect("add after an expiry", 2, ops{add("e", 1), set("d", 1, withTTL(-1)), add("e", 1)}, full, ok, ok)

	b, _ := newLimitedBatch(3)
	got := h.submitAndCompare(addGroup(b, store.Group{AllOrNothing: true}, add("a", 1), add("f", 1), add("g", 1)))
	if got[0].Code != quipu.CodeAborted || got[1].Code != quipu.CodeAborted || got[2].Code != full {
		h.Errorf("atomic group: got %+v, want the last add to abort the others", got)
	}
	expect("after a rollback", 3, ops{add("g", 1, withTTL(20)), add("h", 1)}, ok, full)
	h.advanceAndSweep(20 * time.Millisecond)
	expect("after a sweep", 3, ops{add("h", 1)}, ok)
	expect("after a drop", 1, ops{op(store.OpDropTenant, ""), add("x", 1), add("y", 1)}, ok, ok, full)
	h.checkState(quipu.DefaultTenant, "other")
}
