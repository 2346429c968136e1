package storetest

import (
	"math"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// decimal parses a valid number.
func decimal(s string) quipu.Decimal {
	d, err := quipu.ParseDecimal(s)
	if err != nil {
		panic(err)
	}
	return d
}

func decimalOp(kind store.Kind, name, value string, opts ...option) store.Op {
	o := op(kind, name, opts...)
	o.Value = decimal(value)
	return o
}

func addDecimal(name, delta string, opts ...option) store.Op {
	return decimalOp(store.OpAdd, name, delta, opts...)
}

func between(lower, upper string) option {
	return func(o *store.Options) {
		o.Lower = new(decimal(lower))
		o.Upper = new(decimal(upper))
	}
}

func integerOnly(o store.Op) store.Op {
	o.IntegerOnly = true
	return o
}

// testFractions checks the arithmetic, bounds and request IDs of counters with a fraction.
func testFractions(h *harness) {
	const largest, smallest = "9223372036854775807.999999999999999999", "-9223372036854775808"
	for range 9 {
		h.doOne(addDecimal("x", "0.1"))
	}
	for i, c := range []struct {
		op                store.Op
		code              quipu.Code
		old, value, delta string
	}{
		{integerOnly(add("x", 1)), quipu.CodeNotInteger, "0.9", "0.9", "0"},
		{addDecimal("x", "0.1"), quipu.CodeOK, "0.9", "1", "0.1"},
		{integerOnly(add("x", 1)), quipu.CodeOK, "1", "2", "1"},
		{addDecimal("x", "-2.25", withKey("k")), quipu.CodeOK, "2", "-0.25", "-2.25"},
		{add("x", 1), quipu.CodeOK, "-0.25", "0.75", "1"},
		{addDecimal("x", "-2.25", withKey("k")), quipu.CodeOK, "2", "-0.25", "-2.25"},
		{addDecimal("x", "-2.5", withKey("k")), quipu.CodeIDReused, "0.75", "0.75", "0"},
		{addDecimal("x", "0.25", between("0", "0.999999999999999999")), quipu.CodeOutOfBounds, "0.75", "0.75", "0"},
		{addDecimal("x", "0.05", between("0.8", "0.8")), quipu.CodeOK, "0.75", "0.8", "0.05"},
		{add("x", 1, upper(1), saturate()), quipu.CodeOK, "0.8", "1", "0.2"},
		{add("x", -5, between("-0.5", "9"), saturate()), quipu.CodeOK, "1", "-0.5", "-1.5"},
		{reset("x"), quipu.CodeOK, "-0.5", "0", ""},
		{decimalOp(store.OpSet, "x", largest), quipu.CodeOK, "0", largest, ""},
		{addDecimal("x", "1e-18"), quipu.CodeOverflow, largest, largest, "0"},
		{add("x", 1, saturate()), quipu.CodeOK, largest, largest, "0"},
		{set("x", math.MinInt64), quipu.CodeOK, largest, smallest, ""},
		{addDecimal("x", "-1e-18"), quipu.CodeOverflow, smallest, smallest, "0"},
		{addDecimal("x", largest), quipu.CodeOK, smallest, "-0.000000000000000001", largest},
		{deleteOp("x"), quipu.CodeOK, "-0.000000000000000001", "0", ""},
		{add("x", 1), quipu.CodeOK, "0", "1", "1"},
	} {
		r := h.doOne(c.op)
		wrongDelta := c.op.Kind == store.OpAdd && r.Delta().String() != c.delta
		if r.Code != c.code || r.Old.String() != c.old || r.Value.String() != c.value || wrongDelta {
			h.Errorf("step %d: got %v, %v to %v, delta %v; want %v, %s to %s, delta %s",
				i, r.Code, r.Old, r.Value, r.Delta(), c.code, c.old, c.value, c.delta)
		}
	}

	// A rollback restores a fraction, and also the absence of one.
	h.doOne(addDecimal("y", "0.5"))
	atomic := store.Group{AllOrNothing: true}
	aborted := addGroup(newBatch(), atomic, addDecimal("x", "0.5"), addDecimal("y", "0.5"), add("z", 1, ifExists()))
	h.submitAndCompare(aborted)
	if r := h.checkRead(get("x"), get("y")); r[0].Value != decimal("1") || r[1].Value != decimal("0.5") {
		h.Errorf("after a rollback: got %v and %v, want 1 and 0.5", r[0].Value, r[1].Value)
	}
	h.checkState(quipu.DefaultTenant)
}

// testCoalescedAddsWithFraction checks the result of each coalesced add to a counter that has a fraction.
func testCoalescedAddsWithFraction(h *harness) {
	h.doOne(addDecimal("x", "0.5"))
	steps := []struct {
		op    store.Op
		code  quipu.Code
		value string
	}{
		{add("x", 1), quipu.CodeOK, "1.5"},
		{add("x", math.MaxInt64), quipu.CodeOverflow, "1.5"},
		{add("x", -2), quipu.CodeOK, "-0.5"},
		{integerOnly(add("x", 1)), quipu.CodeNotInteger, "-0.5"},
		{integerOnly(add("x", 1)), quipu.CodeNotInteger, "-0.5"},
		{add("x", 1), quipu.CodeOK, "0.5"},
		{addDecimal("x", "0.5"), quipu.CodeOK, "1"},
		{integerOnly(add("x", 1)), quipu.CodeOK, "2"},
		{integerOnly(add("x", 1)), quipu.CodeOK, "3"},
	}
	b := newBatch()
	var refs []store.OpRef
	for _, s := range steps {
		refs = append(refs, b.Add(&s.op, store.Hash(s.op.Tenant, s.op.Name), true /* coalesce */))
	}
	if records := len(h.submitAndCompare(b)); records != 5 {
		h.Errorf("got %d records, want 5", records)
	}
	old := decimal("0.5")
	for i, s := range steps {
		r := b.Result(refs[i], s.op.Value.Floor())
		if r.Code != s.code || r.Old != old || r.Value != decimal(s.value) {
			h.Errorf("add %d: got %v, %v to %v; want %v, %v to %s", i, r.Code, r.Old, r.Value, s.code, old, s.value)
		}
		old = decimal(s.value)
	}
}
