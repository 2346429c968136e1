package client_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
)

func serve(t testing.TB, h http.Handler) string {
	t.Helper()
	s := httptest.NewServer(h)
	t.Cleanup(s.Close)
	return s.URL
}

func newClient(t testing.TB, cfg client.Config) *client.Client {
	t.Helper()
	c, err := client.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.CloseIdle)
	return c
}

// newUnusedClient returns a client that must not send a request.
func newUnusedClient(t testing.TB) *client.Client {
	server := serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		t.Errorf("got a request for %s, want none", r.URL)
		w.WriteHeader(http.StatusForbidden)
	}))
	return newClient(t, client.Config{Servers: []string{server}})
}

// codeOf returns the code of err, which must be nil or have one.
func codeOf(err error) quipu.Code {
	if err == nil {
		return quipu.CodeOK
	}
	var e *quipu.Error
	if !errors.As(err, &e) {
		panic(err)
	}
	return e.Code
}

// lastFailure returns the failure of a call's last attempt.
func lastFailure(err error) error {
	var unknown *quipu.UnknownError
	if errors.As(err, &unknown) {
		return unknown.Cause
	}
	return err
}

// TestValidation checks the input that the client rejects without contacting a server.
func TestValidation(t *testing.T) {
	ctx, c := t.Context(), newUnusedClient(t)
	for name, ops := range map[string][]client.Op{
		"read before a write": {{Kind: client.KindGet, Name: "n"}, {Kind: client.KindReset, Tenant: c.Tenant(), Name: "n"}},
		"ID on one write":     {{Kind: client.KindAdd, Name: "n", ID: "1"}, {Kind: client.KindAdd, Name: "m"}},
	} {
		if _, err := c.Atomic(ctx, ops); !errors.Is(err, quipu.ErrInvalid) {
			t.Errorf("%s: got %v, want ErrInvalid", name, err)
		}
	}
	if _, err := c.Batch(ctx, make([]client.Op, client.MaxBatchOps+1)); !errors.Is(err, quipu.ErrTooLarge) {
		t.Errorf("too many operations: got %v, want ErrTooLarge", err)
	}
	for _, bad := range []client.Config{{Servers: []string{"localhost"}}, {Tenant: "\x00"}} {
		if _, err := client.New(bad); !errors.Is(err, quipu.ErrInvalid) {
			t.Errorf("New(%+v): got %v, want ErrInvalid", bad, err)
		}
	}
}

func TestEmptyID(t *testing.T) {
	ctx, c, id, one := t.Context(), newUnusedClient(t), client.WithID(""), quipu.Int(1)
	for i, err := range []error{
		errorOf(c.Add(ctx, "n", 1, id)),
		errorOf(c.Set(ctx, "n", 1, id)),
		errorOf(c.Reset(ctx, "n", id)),
		errorOf(c.Delete(ctx, "n", id)),
		errorOf(c.AddItems(ctx, "n", []string{"x"}, id)),
		errorOf(c.RemoveItems(ctx, "n", []string{"x"}, id)),
		errorOf(c.Consume(ctx, nil, one, id)),
		errorOf(c.Reserve(ctx, nil, one, 0, id)),
		errorOf(c.Settle(ctx, "", one)),
		errorOf(c.SetQuotaUsage(ctx, "n", "day", one, nil, id)),
		errorOf(c.DeleteQuota(ctx, "n", "day", id)),
		c.DeleteTenant(ctx, id),
	} {
		if !errors.Is(err, quipu.ErrInvalid) {
			t.Errorf("write %d: got %v, want ErrInvalid", i, err)
		}
	}
}

func TestEmptySubjectOrItem(t *testing.T) {
	c, empty := newUnusedClient(t), ""
	for _, event := range []quipu.Event{{Name: "n", Subject: &empty}, {Name: "n", Item: &empty}} {
		if _, err := c.SendEvents(t.Context(), quipu.Event{Name: "valid"}, event); !errors.Is(err, quipu.ErrInvalid) {
			t.Errorf("%+v: got %v, want ErrInvalid", event, err)
		}
	}
}

func errorOf(_ any, err error) error { return err }

// TestServerAddresses checks that New accepts URLs and host:port, and explains invalid addresses.
func TestServerAddresses(t *testing.T) {
	for address, want := range map[string]string{
		"localhost:8080":             "http://localhost:8080",
		"[::1]:8080":                 "http://[::1]:8080",
		"http://10.0.0.1:8080/":      "http://10.0.0.1:8080",
		"https://example.com/quipu/": "https://example.com/quipu",
	} {
		if got := newClient(t, client.Config{Servers: []string{address}}).Servers()[0]; got != want {
			t.Errorf("%q: got %q, want %q", address, got, want)
		}
	}
	for address, want := range map[string]string{
		"":                       "has no host",
		"http://":                "has no host",
		"localhost":              "has no valid port",
		"localhost:0":            "has no valid port",
		"http://localhost:65536": "has no valid port",
		"http:/localhost:8080":   "has no valid port",
		"localhost:http":         "is malformed",
		"redis://localhost:6380": "has an unsupported scheme",
		"localhost:8080?x=1":     "has a query or fragment",
	} {
		_, err := client.New(client.Config{Servers: []string{address}})
		if !errors.Is(err, quipu.ErrInvalid) || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want ErrInvalid containing %q", address, err, want)
		}
	}
}

func TestNoServer(t *testing.T) {
	const dead = "127.0.0.1:1"
	c := newClient(t, client.Config{Servers: []string{dead, dead}, FailFast: true})
	_, err := c.Add(context.Background(), "n", 1)
	var e *quipu.Error
	if !errors.Is(err, client.ErrNoServer) || !errors.As(err, &e) || e.Outcome() != quipu.NotApplied {
		t.Fatalf("got %v, want ErrNoServer with outcome not applied", err)
	}
	// The client fails over to a running server.
	c = newClient(t, client.Config{Servers: []string{dead, serveScript(t, "ok")}, FailFast: true})
	if v, err := c.Add(context.Background(), "n", 1); v != 7 || err != nil {
		t.Fatalf("failover: got %d, %v; want 7", v, err)
	}

	// If one server responds and the other is down, the error comes from the server that responded.
	unready := serve(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, problem(503, "no-majority"), http.StatusServiceUnavailable)
	}))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	c = newClient(t, client.Config{Servers: []string{unready, dead}, OnRetry: func(err error) {
		if errors.Is(err, client.ErrNoServer) {
			cancel()
		}
	}})
	if _, err := c.Add(ctx, "n", 1); !errors.Is(err, quipu.ErrNoMajority) {
		t.Fatalf("got %v, want ErrNoMajority", err)
	}
}

// problem returns the body of an error response from Quipu.
func problem(status int, code string) string {
	outcome := quipu.NotApplied
	if code == "unknown" {
		outcome = quipu.Unknown
	}
	return fmt.Sprintf(`{"type":"%s%s","status":%d,"outcome":"%s"}`, quipu.ProblemPrefix, code, status, outcome)
}

// TestErrorResponses checks how the client classifies Quipu's errors.
func TestErrorResponses(t *testing.T) {
	for _, row := range []struct {
		status int
		body   string
		want   error
	}{
		{503, `{"type":"urn:quipu:problem:not-ready","status":503,"outcome":"unknown"}`, quipu.ErrUnknown},
		{400, problem(400, "overflow"), quipu.ErrOverflow},
		{409, `{"type":"urn:quipu:problem:overflow","status":409,"outcome":"new"}`, quipu.ErrUnknown},
		{409, `{"type":"urn:quipu:problem:new","status":409}`, quipu.ErrUnknown},
		{500, problem(500, "new"), quipu.ErrUnrecognized},
		{409, problem(409, "ok"), quipu.ErrUnrecognized},
		{
			409, `{"type":"urn:quipu:problem:new","status":409,"outcome":"not_applied","retryable":true}`,
			quipu.ErrUnrecognizedTemporary,
		},
		{503, problem(503, "not-ready"), quipu.ErrNotReady},
	} {
		ctx, cancel := context.WithCancel(context.Background())
		server := serve(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(row.status)
			w.Write([]byte(row.body))
		}))
		c := newClient(t, client.Config{OnRetry: func(error) { cancel() }, Servers: []string{server}})
		if _, err := c.Add(ctx, "n", 1); !errors.Is(err, row.want) {
			t.Errorf("%d %s: got %v, want %v", row.status, row.body, err, row.want)
		}
		cancel()
	}
}

// TestFailedDoIsNotApplied checks that the result of a failed call does not look like a success.
func TestFailedDoIsNotApplied(t *testing.T) {
	lost := serve(t, http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }))
	c := newClient(t, client.Config{Servers: []string{lost}, NoIDs: true})
	for name, want := range map[string]quipu.Code{"\xff": quipu.CodeInvalid, "n": quipu.CodeUnknown} {
		if r, err := c.Do(t.Context(), client.Op{Kind: client.KindAdd, Name: name}); err == nil || codeOf(r.Err) != want {
			t.Errorf("name %q: got %v, %v; want %v and an error", name, r.Err, err, want)
		}
	}
}

// TestInvalidUTF8 checks text that JSON would turn into another name or ID.
func TestInvalidUTF8(t *testing.T) {
	bad := "a\xff"
	ctx, c, one := t.Context(), newUnusedClient(t), quipu.Int(1)
	expectInvalid := func(_ any, err error) {
		t.Helper()
		if !errors.Is(err, quipu.ErrInvalid) {
			t.Errorf("got %v, want ErrInvalid", err)
		}
	}
	for _, op := range []client.Op{{Tenant: bad}, {Name: bad}, {Member: bad}, {ID: bad}} {
		expectInvalid(c.Do(ctx, op))
	}
	for _, e := range []quipu.Event{
		{ID: bad}, {Name: bad}, {Subject: &bad}, {Item: &bad}, {Labels: map[string]string{"a": bad}},
	} {
		expectInvalid(c.SendEvents(ctx, e))
	}
	expectInvalid(c.Consume(ctx, []quipu.Quota{{Name: bad}}, one))
	expectInvalid(c.Reserve(ctx, []quipu.Quota{{Name: bad}}, one, 0))
	expectInvalid(c.Settle(ctx, bad, one))
	expectInvalid(c.Settle(ctx, "r", one, quipu.QuotaAmount{Name: bad}))
}
