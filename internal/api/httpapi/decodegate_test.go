package httpapi

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// newTestGate returns a gate with one slot.
func newTestGate() *decodeGate {
	gate := newDecodeGate(time.Minute)
	gate.shared = make(chan struct{}, 1)
	return gate
}

func parseTestBatch(body []byte) ([]store.Op, error) {
	return parseBatch(context.Background(), newTestGate(), body, store.RequestID{}, false)
}

// jsonArray returns a JSON array with n copies of element.
func jsonArray(element string, n int) []byte {
	return []byte("[" + strings.Join(slices.Repeat([]string{element}, n), ",") + "]")
}

func TestDecodeGateAlternatesTenants(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		gate := newTestGate()
		turns := make(chan string)
		for _, tenant := range []string{"n", "n", "n", "q"} {
			go func() {
				ticket := decodeTicket{gate: gate}
				defer ticket.release()
				for turn := 1; turn <= 2; turn++ {
					if err := ticket.pace(t.Context(), turn*decodeSlice, &store.Op{Tenant: tenant}); err != nil {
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

// TestDecodeGateDelaysOnlyLargeRequests also checks that failed requests return their slots.
func TestDecodeGateDelaysOnlyLargeRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		gate, ctx := newTestGate(), t.Context()
		parseVisible := func(ctx context.Context, gate *decodeGate, body []byte, id store.RequestID) ([]store.Op, error) {
			return parseBatch(ctx, gate, body, id, false)
		}
		for element, parse := range map[string]func(context.Context, *decodeGate, []byte, store.RequestID) ([]store.Op, error){
			`{"op":"add","tenant":"t","name":"c"}`: parseVisible,
			`{"id":"i","tenant":"t"}`:              parseItems,
		} {
			holder := decodeTicket{gate: gate}
			if err := holder.pace(ctx, decodeSlice, &store.Op{Tenant: "t"}); err != nil {
				t.Fatal(err)
			}
			if _, err := parse(ctx, gate, jsonArray(element, decodeSlice), store.RequestID{}); err != nil {
				t.Errorf("small request: %v", err)
			}
			large := jsonArray(element, 3*decodeSlice)
			if _, err := parse(ctx, gate, large, store.RequestID{}); !errors.Is(err, quipu.ErrBusy) {
				t.Errorf("large request while the slot is taken: got %v, want busy", err)
			}
			holder.release()
			if _, err := parse(ctx, gate, large[:len(large)-5], store.RequestID{}); !errors.Is(err, quipu.ErrInvalid) {
				t.Errorf("truncated request: got %v, want invalid", err)
			}
			if ops, err := parse(ctx, gate, large, store.RequestID{}); len(ops) != 3*decodeSlice || len(gate.tenants) > 0 {
				t.Errorf("got %d operations, error %v and %d remaining tenants", len(ops), err, len(gate.tenants))
			}
		}
	})
}
