package client_test

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/naming"
	"github.com/quipudb/quipu/internal/store"
)

func decimal(t *testing.T, text string) quipu.Decimal {
	t.Helper()
	d, err := quipu.ParseDecimal(text)
	if err != nil {
		t.Fatal(err)
	}
	return d
}

// TestDecimals checks that the decimal methods are exact, and that the integer methods neither truncate nor change
// a counter that has a fraction.
func TestDecimals(t *testing.T) {
	ctx, c := t.Context(), newClient(t, client.Config{Servers: []string{serve(t, newAPIHandler(t))}})
	expect := func(want string) func(quipu.Decimal, error) {
		return func(got quipu.Decimal, err error) {
			t.Helper()
			if got.String() != want || err != nil {
				t.Errorf("got %v, %v; want %s", got, err, want)
			}
		}
	}
	expectNotInteger := func(got int64, err error) {
		t.Helper()
		if got != 0 || !errors.Is(err, quipu.ErrNotInteger) {
			t.Errorf("got %d, %v; want 0 and ErrNotInteger", got, err)
		}
	}
	const large = "9007199254740993.000000000000000001"
	expect(large)(c.AddDecimal(ctx, "n", decimal(t, large)))
	expectNotInteger(c.Get(ctx, "n"))
	expectNotInteger(c.Add(ctx, "n", 1))
	expectNotInteger(c.Reset(ctx, "n"))
	expectNotInteger(c.Delete(ctx, "n"))
	expect(large)(c.GetDecimal(ctx, "n"))
	page, err := c.List(ctx, client.ListOptions{})
	expect(large)(page.Counters[0].Value, err)
	expect(large)(c.ResetDecimal(ctx, "n"))

	if err := c.SetDecimal(ctx, "n", decimal(t, "-0.25")); err != nil {
		t.Fatal(err)
	}
	op := store.Op{Kind: store.KindAdd, Name: "n", Value: quipu.Int(5), Options: &store.Options{Saturate: true}}
	op.Options.Lower = new(decimal(t, "1.25"))
	op.Options.Upper = new(decimal(t, "1.5"))
	r, err := c.Do(ctx, op)
	expect("1.5")(r.Value, err)
	expect("-0.25")(r.Old, err)
	expect("1.75")(r.Delta(), err)
	op.Value = quipu.Int(-5)
	r, err = c.Do(ctx, op)
	expect("-0.25")(r.Delta(), err)
	expect("1.25")(c.DeleteDecimal(ctx, "n"))

	// A debit that stops at a lower bound must not clear a debt.
	expect("-50")(c.AddDecimal(ctx, "n", quipu.Int(-50)))
	r, err = c.Do(ctx, op)
	expect("-50")(r.Value, err)
	expect("0")(r.Delta(), err)
}

// TestWithHidden checks that one atomic batch can write visible and hidden names, and only through WithHidden.
func TestWithHidden(t *testing.T) {
	ctx, c := t.Context(), newClient(t, client.Config{Servers: []string{serve(t, newAPIHandler(t))}})
	const counter, set = naming.HiddenPrefix + "c", naming.HiddenPrefix + `s/{a="%"}`
	inOneHour := &store.Options{Expiry: store.Expiry{Mode: store.ExpirySet, Absolute: true, Ms: time.Now().Add(time.Hour).UnixMilli()}}
	ops := []store.Op{
		{Kind: store.KindAdd, Name: "visible", Value: quipu.Int(1)},
		{Kind: store.KindAdd, Name: counter, Value: quipu.Int(2), Options: inOneHour},
		{Kind: store.KindAddItem, Name: set, Member: "i"},
		{Kind: store.KindExpire, Name: set, Options: inOneHour},
	}
	if _, err := c.Atomic(ctx, ops); !errors.Is(err, quipu.ErrInvalid) {
		t.Fatalf("without WithHidden: got %v, want ErrInvalid", err)
	}
	hidden := c.WithHidden()
	if _, err := hidden.Atomic(ctx, ops); err != nil {
		t.Fatal(err)
	}

	var listed []string
	record := func(name string, ttlMs int64, err error) {
		t.Helper()
		if err != nil || naming.IsHidden(name) != (ttlMs > 0) || ttlMs > (2*time.Hour).Milliseconds() {
			t.Errorf("%q: got TTL %d ms, %v", name, ttlMs, err)
		}
		listed = append(listed, name)
	}
	for _, c := range []*client.Client{c, hidden} {
		for e, err := range c.Counters(ctx, "") {
			record(e.Name, e.TTLMs, err)
		}
		for e, err := range c.Sets(ctx) {
			record(e.Name, e.TTLMs, err)
		}
	}
	for item, err := range hidden.Items(ctx, set) {
		record(item, 0, err)
	}
	for tenant, err := range hidden.Tenants(ctx) {
		record(tenant, 0, err)
	}
	if want := []string{"visible", counter, set, "i", quipu.DefaultTenant}; !slices.Equal(listed, want) {
		t.Errorf("listed %q, want %q", listed, want)
	}
}

// TestFields checks the results of operations on the fields of a hash.
func TestFields(t *testing.T) {
	c := newClient(t, client.Config{Servers: []string{serve(t, newAPIHandler(t))}})
	for _, row := range []struct {
		kind                   store.Kind
		argument, old, updated string
		existed                bool
	}{
		{store.KindGetField, "0", "0", "0", false},
		{store.KindSetField, "0.75", "0", "0.75", false},
		{store.KindAddField, "-1.5", "0.75", "-0.75", true},
		{store.KindGetField, "0", "-0.75", "-0.75", true},
		{store.KindRemoveField, "0", "-0.75", "0", true},
	} {
		op := store.Op{Kind: row.kind, Name: "h", Member: "f", Value: decimal(t, row.argument)}
		r, err := c.Do(t.Context(), op)
		wrongFlags := r.MemberExisted != row.existed || r.Changed == row.kind.IsRead()
		if err != nil || r.Old.String() != row.old || r.Value.String() != row.updated || wrongFlags {
			t.Errorf("%v: got %+v, %v; want %+v", row.kind, r, err, row)
		}
	}
}

// TestResultFlags checks the flags that the client derives from a response.
func TestResultFlags(t *testing.T) {
	c := newClient(t, client.Config{Servers: []string{serve(t, newAPIHandler(t))}})
	item := func(kind store.Kind) store.Op { return store.Op{Kind: kind, Name: "s", Member: "i"} }
	counter := func(kind store.Kind) store.Op { return store.Op{Kind: kind, Name: "n"} }
	for i, row := range []struct {
		op                     store.Op
		changed, memberExisted bool
	}{
		{item(store.KindAddItem), true, false},
		{item(store.KindAddItem), false, true},
		{item(store.KindRemoveItem), true, true},
		{item(store.KindRemoveItem), false, false},
		{counter(store.KindReset), false, false},
		{counter(store.KindAdd), true, false},
		{counter(store.KindGet), false, false},
		{counter(store.KindReset), true, false},
		{counter(store.KindDelete), true, false},
		{counter(store.KindDelete), false, false},
	} {
		if r, err := c.Do(t.Context(), row.op); err != nil || r.Changed != row.changed || r.MemberExisted != row.memberExisted {
			t.Errorf("step %d (%v): got %+v, %v; want %+v", i, row.op.Kind, r, err, row)
		}
	}
}
