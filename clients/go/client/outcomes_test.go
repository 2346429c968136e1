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
)

// scriptedHandler serves the given responses in order, and then repeats the last one. Each response is
// a space-separated list of result codes, an HTTP status with an optional problem code, or "lost" to
// close the connection.
func scriptedHandler(attempts *atomic.Int32, responses []string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		response := responses[min(int(attempts.Add(1)), len(responses))-1]
		status, code := 0, ""
		if response == "lost" {
			panic(http.ErrAbortHandler)
		} else if n, _ := fmt.Sscan(response, &status, &code); n > 0 {
			w.WriteHeader(status)
			if code != "" {
				fmt.Fprint(w, problem(status, code))
			}
			return
		}
		var rows []string
		for code := range strings.FieldsSeq(response) {
			switch code {
			case "ok":
				rows = append(rows, `{"outcome":"applied","value":7}`)
			default:
				rows = append(rows, `{"outcome":"ignored","error":`+problem(0, code)+`}`)
			}
		}
		fmt.Fprintf(w, "[%s]", strings.Join(rows, ","))
	}
}

func serveScript(t *testing.T, responses ...string) string {
	return serve(t, scriptedHandler(new(atomic.Int32), responses))
}

// TestMixedOutcomes checks that each operation's final result accounts for all attempts. It also
// checks that a write without a request ID is not resent if it may have been applied.
func TestMixedOutcomes(t *testing.T) {
	for _, row := range []struct {
		ids       bool   // whether the client generates request IDs
		responses string // one per attempt; the call is canceled after the last
		want      string // the code of each result
	}{
		{true, "ok deadline, deadline", "ok deadline"},
		{true, "ok deadline, ok", "ok ok"},
		{true, "ok deadline, unknown", "ok unknown"},
		{true, "ok deadline, ok ok", "ok unknown"}, // too many results
		{true, "deadline unknown, deadline deadline", "deadline unknown"},
		{true, "ok deadline, lost", "ok unknown"},
		{true, "ok deadline, 429 busy", "ok busy"},
		{true, "ok deadline, 429", "ok unknown"},
		{false, "429", "unknown unknown"},
		{true, "ok deadline, 403 forbidden", "ok forbidden"},
		{true, "ok unknown, 403 forbidden", "ok unknown"},
		{true, "lost, ok out-of-bounds", "ok unknown"},
		{true, "lost, 403 forbidden", "unknown unknown"},
		{true, "deadline deadline, 403 forbidden", "forbidden forbidden"},
		{true, "ok new", "ok unrecognized"},
		{true, "ok deadline, 500 new", "ok unrecognized"},
		{true, "lost, ok new", "ok unknown"},
		{false, "deadline unknown", "deadline unknown"},
		{false, "unknown deadline", "unknown deadline"},
		{false, "ok deadline, ok", "ok ok"},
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
		results, err := c.Batch(ctx, []client.Op{
			{Kind: client.KindAdd, Name: "a", Value: quipu.Int(1)},
			{Kind: client.KindAdd, Name: "b", Value: quipu.Int(1)},
		})
		cancel()
		var got []string
		for _, r := range results {
			got = append(got, codeOf(r.Err).String())
			if r.Err == nil && r.Value != quipu.Int(7) {
				t.Errorf("ids=%v, %s: got value %d, want 7", row.ids, row.responses, r.Value.Floor())
			}
		}
		unknown, failed := slices.Contains(got, "unknown"), row.want != "ok ok"
		inPart := failed && (unknown || slices.Contains(got, "ok"))
		if inPart && errors.As(err, new(*quipu.UnknownError)) {
			t.Errorf("%v offers one ID for several writes", err)
		}
		if (err != nil) != failed || errors.Is(err, quipu.ErrUnknown) != unknown ||
			errors.As(err, new(*client.BatchError)) != inPart {
			t.Errorf("ids=%v, %s: got the error %#v for the results %v", row.ids, row.responses, err, got)
		}
		if want := strings.Fields(row.want); !slices.Equal(got, want) || int(attempts.Load()) != len(responses) {
			t.Errorf("ids=%v, %s: got %v after %d attempts, want %v", row.ids, row.responses, got, attempts.Load(), want)
		}
	}
}

// TestUnknownTakesPriority checks that an error covering several operations is ErrUnknown if any of
// them has an unknown outcome.
func TestUnknownTakesPriority(t *testing.T) {
	c := newClient(t, client.Config{NoIDs: true, Servers: []string{serveScript(t, "ok deadline unknown")}})
	ops := slices.Repeat([]client.Op{{Kind: client.KindAddItem, Name: "s", Member: "x"}}, 3)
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
		ctx, cancel := context.WithCancel(t.Context())
		server := serveScript(t, "lost")
		c := newClient(t, client.Config{Servers: []string{server}, OnRetry: func(error) { cancel() }})
		if err := read(ctx, c); !errors.Is(err, quipu.ErrNotReady) {
			t.Errorf("%s: got %v, want ErrNotReady", name, err)
		}
		cancel()
	}
}
