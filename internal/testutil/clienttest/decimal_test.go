package clienttest

import (
	"errors"
	"testing"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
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
	expect(large)(c.GetDecimal(ctx, "n"))
	expect(large)(collect(t, c.Counters(ctx, ""))[0].Value, nil)
	expect(large)(c.ResetDecimal(ctx, "n"))

	expect("0")(c.SetDecimal(ctx, "n", decimal(t, "-0.25")))
	op := client.Op{Kind: client.KindAdd, Name: "n", Value: quipu.Int(5), Saturate: true}
	op.Lower = new(decimal(t, "1.25"))
	op.Upper = new(decimal(t, "1.5"))
	r, err := c.Do(ctx, op)
	expect("1.5")(r.Value, err)
	expect("-0.25")(r.Old, err)
	expect("1.75")(r.Applied, err)
	op.Value = quipu.Int(-5)
	r, err = c.Do(ctx, op)
	expect("-0.25")(r.Applied, err)
	expect("1.25")(c.Set(ctx, "n", 0))

	// A debit that stops at a lower bound must not clear a debt.
	expect("-50")(c.AddDecimal(ctx, "n", quipu.Int(-50)))
	r, err = c.Do(ctx, op)
	expect("-50")(r.Value, err)
	expect("0")(r.Applied, err)
}
