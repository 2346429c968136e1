package storetest

import (
	"fmt"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// testExpiry checks that a name is deleted at its expiry time, even if it is not written again.
func testExpiry(h *harness) {
	h.doAndCompare(add("soon", 1, withTTL(20)), add("later", 1, withTTL(40)),
		addItem("set", "i"), expireOp("set", withTTL(20)), add("never", 1))
	if got := h.checkRead(get("soon"))[0]; got.Value.Floor() != 1 || got.ExpireAt != epoch+20 {
		h.Errorf("got %+v, want value 1 and an expiry in 20ms", got)
	}
	h.checkState(quipu.DefaultTenant)
	h.advanceAndSweep(19 * time.Millisecond)
	page, err := h.store.List(h.Context(), store.ListRequest{Tenant: quipu.DefaultTenant, Limit: 1})
	if err != nil || page.Now != epoch+19 {
		h.Errorf("list 19ms after the last write: got time %d, %v; want %d", page.Now, err, epoch+19)
	}
	if got := h.doOne(get("soon")); !got.Existed {
		h.Errorf("1ms before expiry: got %+v, want the counter to exist", got)
	}
	h.advanceAndSweep(time.Millisecond)
	got := h.doAndCompare(get("soon"), op(store.OpCount, "set"), get("later"))
	if got[0].Existed || got[1].Existed || !got[2].Existed {
		h.Errorf("at expiry: got %+v, want only the third name to exist", got)
	}
	h.checkState(quipu.DefaultTenant)
	h.advanceAndSweep(20 * time.Millisecond)
	h.checkState(quipu.DefaultTenant)
	if n := h.model.Size(quipu.DefaultTenant); n != 1 {
		h.Errorf("model has %d remaining names, want 1", n)
	}
	// A name survives if its expiry is removed or extended.
	h.doAndCompare(add("persistent", 5, withTTL(20)), add("extended", 5, withTTL(20)))
	h.doAndCompare(expireOp("persistent", removeExpiry()), expireOp("extended", withTTL(60)))
	h.advanceAndSweep(40 * time.Millisecond)
	if got := h.doAndCompare(get("persistent"), get("extended")); got[0].Value.Floor() != 5 || got[1].Value.Floor() != 5 {
		h.Errorf("after the original expiry: got %+v, want value 5 for both", got)
	}
	h.checkState(quipu.DefaultTenant)

	// A recreated name starts empty, whether or not the store has swept it yet. Bypass the model,
	// because revisions depend on the timing of the sweep.
	for i := range 20 {
		name := fmt.Sprint("recreated", i)
		commit(h.store, newBatch(add(name, 5, withTTL(20))))
		h.clock.advance(20 * time.Millisecond)
		b := newBatch(get(name), add(name, 1))
		commit(h.store, b)
		for _, got := range opResults(b) {
			if got.Code != quipu.CodeOK || got.Existed || got.Old.Floor() != 0 || got.ExpireAt != 0 {
				h.Errorf("after expiry: got %+v, want no previous value or expiry", got)
			}
		}
	}
}
