package client_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// scriptedHandler serves the given responses in order, and then repeats the last one. Each response is
// a space-separated list of result codes, an HTTP status, or "lost" to close the connection.
func scriptedHandler(attempts *atomic.Int32, responses []string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		response := responses[min(int(attempts.Add(1)), len(responses))-1]
		status := 0
		if response == "lost" {
			panic(http.ErrAbortHandler)
		} else if n, _ := fmt.Sscan(response, &status); n == 1 {
			w.WriteHeader(status)
			return
		}
		var rows []string
		for code := range strings.FieldsSeq(response) {
			switch code {
			case "ok":
				rows = append(rows, `{"outcome":"applied","value":7,"changed":true}`)
			default:
				rows = append(rows, `{"outcome":"ignored","error":{"type":"urn:quipu:problem:`+code+`"}}`)
			}
		}
		fmt.Fprintf(w, "[%s]", strings.Join(rows, ","))
	}
}

// TestMixedOutcomes checks that each operation's final result accounts for all attempts. It also
// checks that a batch without request IDs is not resent if any part may have been applied.
func TestMixedOutcomes(t *testing.T) {
	for _, row := range []struct {
		ids       bool   // whether the client generates request IDs
		responses string // one per attempt; the call is canceled after the last
		want      string // the code of each result, or the code of the error
	}{
		{true, "ok deadline, deadline deadline", "ok deadline"},
		{true, "ok deadline, deadline ok", "ok ok"},
		{true, "ok deadline, unknown unknown", "ok unknown"},
		{true, "deadline unknown, deadline deadline", "unknown unknown"},
		{true, "ok deadline, lost", "ok unknown"},
		{true, "ok deadline, 429", "ok busy"},
		{true, "ok deadline, 403", "ok forbidden"},
		{true, "ok unknown, 403", "ok unknown"},
		{true, "lost, ok out-of-bounds", "ok unknown"},
		{true, "lost, 403", "unknown"},
		{true, "deadline deadline, 403", "forbidden"},
		{false, "deadline unknown", "deadline unknown"},
		{false, "unknown deadline", "unknown deadline"},
		{false, "ok deadline", "ok deadline"},
		{false, "deadline out-of-bounds, ok ok", "ok ok"},
	} {
		var attempts atomic.Int32
		responses := strings.Split(row.responses, ", ")
		ctx, cancel := context.WithCancel(t.Context())
		server := serve(t, scriptedHandler(&attempts, responses))
		c := newClient(t, client.Config{NoIDs: !row.ids, Servers: []string{server}, OnRetry: func(error) {
			if int(attempts.Load()) < len(responses) {
				return
			}
			if !row.ids {
				t.Errorf("%s: batch without IDs was resent", row.responses)
			}
			cancel()
		}})
		results, err := c.Batch(ctx, []store.Op{
			{Kind: store.KindAdd, Name: "a", Value: quipu.Int(1)},
			{Kind: store.KindAdd, Name: "b", Value: quipu.Int(1)},
		})
		cancel()
		var got []string
		for _, r := range results {
			got = append(got, r.Code.String())
			if r.Code == quipu.CodeOK && r.Value != quipu.Int(7) {
				t.Errorf("ids=%v, %s: got value %d, want 7", row.ids, row.responses, r.Value.Floor())
			}
		}
		if e := (*quipu.Error)(nil); errors.As(err, &e) {
			got = append(got, e.Code.String())
		}
		if want := strings.Fields(row.want); !slices.Equal(got, want) || int(attempts.Load()) != len(responses) {
			t.Errorf("ids=%v, %s: got %v after %d attempts, want %v", row.ids, row.responses, got, attempts.Load(), want)
		}
	}
}

// TestUnknownTakesPriority checks that an error covering several operations is ErrUnknown if any of
// them has an unknown outcome.
func TestUnknownTakesPriority(t *testing.T) {
	var attempts atomic.Int32
	c := newClient(t, client.Config{NoIDs: true, Servers: []string{serve(t, scriptedHandler(&attempts, []string{"ok deadline unknown"}))}})
	if n, err := c.AddItems(t.Context(), "s", "x", "y", "z"); n != 1 || !errors.Is(err, quipu.ErrUnknown) {
		t.Errorf("AddItems: got %d, %v; want 1 and ErrUnknown", n, err)
	}
	ops := slices.Repeat([]store.Op{{Kind: store.KindAddItem, Name: "s", Member: "x"}}, 3)
	if _, err := c.Atomic(t.Context(), ops); !errors.Is(err, quipu.ErrUnknown) {
		t.Errorf("Atomic: got %v, want ErrUnknown", err)
	}
}

// TestLostReads checks that a read whose response is lost is reported as not applied, rather than
// unknown.
func TestLostReads(t *testing.T) {
	for name, read := range map[string]func(context.Context, *client.Client) error{
		"get":   func(ctx context.Context, c *client.Client) error { _, err := c.Get(ctx, "n"); return err },
		"count": func(ctx context.Context, c *client.Client) error { _, err := c.Count(ctx, "n"); return err },
	} {
		var attempts atomic.Int32
		ctx, cancel := context.WithCancel(t.Context())
		server := serve(t, scriptedHandler(&attempts, []string{"lost"}))
		c := newClient(t, client.Config{Servers: []string{server}, OnRetry: func(error) { cancel() }})
		if err := read(ctx, c); !errors.Is(err, quipu.ErrNotReady) {
			t.Errorf("%s: got %v, want ErrNotReady", name, err)
		}
		cancel()
	}
}
