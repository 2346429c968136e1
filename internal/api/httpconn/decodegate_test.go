package httpconn

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

func allowAll(context.Context, store.Kind, string) bool { return true }

func TestDecodeGateAlternatesTenants(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		gate := NewDecodeGate(1, time.Minute, allowAll)
		turns := make(chan string)
		for _, tenant := range []string{"n", "n", "n", "q"} {
			go func() {
				ticket := gate.Ticket()
				defer ticket.Release()
				for turn := 1; turn <= 2; turn++ {
					if err := ticket.Pace(t.Context(), turn*DecodeSlice, &store.Op{Tenant: tenant}); err != nil {
						t.Error(err)
					}
					turns <- tenant
				}
			}()
			synctest.Wait()
		}
		got := ""
		for range 8 {
			got += <-turns
			synctest.Wait()
		}
		if want := "nqnqnnnn"; got != want || len(gate.tenants) > 0 {
			t.Errorf("got turns %s and %d remaining tenants, want %s and none", got, len(gate.tenants), want)
		}
	})
}

func TestDecodeGateForgetsTenantAfterTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		gate, op := NewDecodeGate(1, time.Minute, allowAll), &store.Op{Tenant: "t"}
		holder, waiter := gate.Ticket(), gate.Ticket()
		if err := holder.Pace(t.Context(), DecodeSlice, op); err != nil {
			t.Fatal(err)
		}
		if err := waiter.Pace(t.Context(), DecodeSlice, op); !errors.Is(err, quipu.ErrBusy) {
			t.Errorf("got %v, want busy", err)
		}
		waiter.Release()
		holder.Release()
		if len(gate.tenants) > 0 {
			t.Errorf("got %d remaining tenants, want none", len(gate.tenants))
		}
	})
}
