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
	"github.com/quipudb/quipu/internal/api/httpconn"
	"github.com/quipudb/quipu/internal/store"
)

// newTestGate returns a gate with one slot.
func newTestGate() *httpconn.DecodeGate {
	return httpconn.NewDecodeGate(1, time.Minute, mayAccess)
}

func parseTestBatch(body []byte) ([]store.Op, error) {
	return parseBatch(context.Background(), newTestGate(), body, store.RequestID{}, false)
}

// jsonArray returns a JSON array with n copies of element.
func jsonArray(element string, n int) []byte {
	return []byte("[" + strings.Join(slices.Repeat([]string{element}, n), ",") + "]")
}

// TestDecodeGateDelaysOnlyLargeRequests also checks that failed requests return their slots.
func TestDecodeGateDelaysOnlyLargeRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		gate, ctx := newTestGate(), t.Context()
		parseVisible := func(
			ctx context.Context, gate *httpconn.DecodeGate, body []byte, id store.RequestID,
		) ([]store.Op, error) {
			return parseBatch(ctx, gate, body, id, false)
		}
		type parseFunc func(context.Context, *httpconn.DecodeGate, []byte, store.RequestID) ([]store.Op, error)
		for element, parse := range map[string]parseFunc{
			`{"op":"add","tenant":"t","name":"c"}`: parseVisible,
			`{"id":"i","tenant":"t"}`:              parseItems,
		} {
			holder := gate.Ticket()
			if err := holder.Pace(ctx, httpconn.DecodeSlice, &store.Op{Tenant: "t"}); err != nil {
				t.Fatal(err)
			}
			if _, err := parse(ctx, gate, jsonArray(element, httpconn.DecodeSlice), store.RequestID{}); err != nil {
				t.Errorf("small request: %v", err)
			}
			large := jsonArray(element, 3*httpconn.DecodeSlice)
			if _, err := parse(ctx, gate, large, store.RequestID{}); !errors.Is(err, quipu.ErrBusy) {
				t.Errorf("large request while the slot is taken: got %v, want busy", err)
			}
			holder.Release()
			if _, err := parse(ctx, gate, large[:len(large)-5], store.RequestID{}); !errors.Is(err, quipu.ErrInvalid) {
				t.Errorf("truncated request: got %v, want invalid", err)
			}
			if ops, err := parse(ctx, gate, large, store.RequestID{}); len(ops) != 3*httpconn.DecodeSlice {
				t.Errorf("got %d operations and error %v", len(ops), err)
			}
		}
	})
}
