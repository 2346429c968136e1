package storetest

import (
	"fmt"
	"strings"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// testLists checks that listings contain each entry once in byte order, and that Size agrees.
func testLists(h *harness) {
	var ops []quipu.Op
	for i := range 57 {
		ops = append(ops, set(fmt.Sprintf("c%02d", i), int64(i)))
	}
	longest := strings.Repeat("x", quipu.MaxNameBytes)
	names := []string{"é", "a/b", "日本", "~", " ", longest, longest[1:], "c", "c0", "\U0010ffff"}
	for _, name := range names {
		ops = append(ops, addItem(name, "i"), addItem(name, name), addItem(name, "j"), inTenant("other", set(name, 1)))
	}
	h.do(ops...)
	if got, want := len(h.list(store.ListRequest{Tenant: quipu.DefaultTenant, Limit: 1000})), 57+len(names); got != want {
		h.Errorf("got %d names, want %d", got, want)
	}
	for _, limit := range []int{1, 2, 7, 66, 67, 68} {
		for _, prefix := range []string{"", "c", "c0", "c1", "x", "é", "\U0010ffff", "none"} {
			for _, kind := range []quipu.NameKind{quipu.KindNone, quipu.KindCounter, quipu.KindItems} {
				h.list(store.ListRequest{Tenant: quipu.DefaultTenant, Prefix: prefix, Kind: kind, Limit: limit})
			}
			h.list(store.ListRequest{Target: store.ListTenants, Prefix: prefix, Limit: limit})
		}
		for _, after := range []string{"c", "c2", "c20", "c56", "zzz", "\U0010ffff"} {
			h.list(store.ListRequest{Tenant: quipu.DefaultTenant, After: after, Limit: limit})
		}
		for _, name := range append(names, "c00", "none") {
			h.list(store.ListRequest{Target: store.ListItems, Tenant: quipu.DefaultTenant, Name: name, Limit: limit})
		}
		h.list(store.ListRequest{Tenant: "none", Limit: limit})
	}
	tenants := h.list(store.ListRequest{Target: store.ListTenants, Limit: 10})
	if len(tenants) != 2 || tenants[0].Name != quipu.DefaultTenant || tenants[1].Name != "other" {
		h.Errorf("got tenants %+v, want default and other", tenants)
	}
	h.checkState(quipu.DefaultTenant, "other", "none")
	for i := range 57 {
		h.do(remove(fmt.Sprintf("c%02d", i)))
	}
	h.checkState(quipu.DefaultTenant)
	if d := h.doOne(op(quipu.KindDropTenant, "")); d.Old != int64(len(names)) {
		h.Errorf("dropTenant deleted %d names, want %d", d.Old, len(names))
	}
	h.checkState(quipu.DefaultTenant, "other")
	h.do(inTenant("_node", set("survivor", 1)))
	if d := h.doOne(sampleOp(quipu.KindDropAll, "")); d.Old != int64(len(names)) {
		h.Errorf("dropAll deleted %d names, want %d", d.Old, len(names))
	}
	h.checkState(quipu.DefaultTenant, "other", "_node")
	if got := h.list(store.ListRequest{Target: store.ListTenants, Limit: 10}); len(got) != 1 || got[0].Name != "_node" {
		h.Errorf("after dropAll: got tenants %+v, want only _node", got)
	}
}

// testExpiry checks that a name is deleted at its expiry time, even if it is not written again.
func testExpiry(h *harness) {
	h.do(add("soon", 1, withTTL(20)), add("later", 1, withTTL(40)), addItem("set", "i"), expireOp("set", withTTL(20)), add("never", 1))
	if got := h.read(get("soon"))[0]; got.Value != 1 || got.ExpireAt != epoch+20 {
		h.Errorf("got %+v, want value 1 and an expiry in 20ms", got)
	}
	h.checkState(quipu.DefaultTenant)
	h.advance(19 * time.Millisecond)
	if got := h.doOne(get("soon")); !got.Existed {
		h.Errorf("1ms before expiry: got %+v, want the counter to exist", got)
	}
	h.advance(time.Millisecond)
	if got := h.do(get("soon"), op(quipu.KindCount, "set"), get("later")); got[0].Existed || got[1].Existed || !got[2].Existed {
		h.Errorf("at expiry: got %+v, want only the third name to exist", got)
	}
	h.checkState(quipu.DefaultTenant)
	h.advance(20 * time.Millisecond)
	h.checkState(quipu.DefaultTenant)
	if n := h.model.Size(quipu.DefaultTenant); n != 1 {
		h.Errorf("got %d remaining names, want 1", n)
	}
	// A name survives if its expiry is removed or extended.
	h.do(add("persistent", 5, withTTL(20)), add("extended", 5, withTTL(20)))
	h.do(expireOp("persistent", removeExpiry()), expireOp("extended", withTTL(60)))
	h.advance(40 * time.Millisecond)
	if got := h.do(get("persistent"), get("extended")); got[0].Value != 5 || got[1].Value != 5 {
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
		for _, got := range b.Results[1:] {
			if got.Code != quipu.CodeOK || got.Existed || got.Old != 0 || got.ExpireAt != 0 {
				h.Errorf("after expiry: got %+v, want no previous value or expiry", got)
			}
		}
	}
}
