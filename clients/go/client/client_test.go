package client_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/api/httpapi"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

// newAPIHandler returns the HTTP API, backed by an in-memory store.
func newAPIHandler(t *testing.T) http.Handler {
	t.Helper()
	data := memstore.New(memstore.Config{})
	p, err := pool.New(pool.Config{Store: data})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.Close() })
	s, err := httpapi.New(httpapi.Config{Backend: p, RequestIDs: data, AllowFlush: func() bool { return true }})
	if err != nil {
		t.Fatal(err)
	}
	return s.Handler()
}

func serve(t *testing.T, h http.Handler) string {
	t.Helper()
	s := httptest.NewServer(h)
	t.Cleanup(s.Close)
	return s.URL
}

func newClient(t *testing.T, cfg client.Config) *client.Client {
	t.Helper()
	c, err := client.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.CloseIdle)
	return c
}

func TestOperations(t *testing.T) {
	ctx := context.Background()
	c := newClient(t, client.Config{Servers: []string{serve(t, newAPIHandler(t))}, Tenant: "a/b"})
	if err := c.Ready(ctx); err != nil {
		t.Fatal(err)
	}
	if v, err := c.Add(ctx, "hits/ü", 5); v != 5 || err != nil {
		t.Fatalf("Add: got %d, %v; want 5", v, err)
	}
	if v, err := c.Add(ctx, "hits/ü", -7); v != -2 || err != nil {
		t.Fatalf("Add: got %d, %v; want -2", v, err)
	}
	if err := c.Set(ctx, "..", 9); err != nil {
		t.Fatal(err)
	}
	if old, err := c.Reset(ctx, ".."); old != 9 || err != nil {
		t.Fatalf("Reset: got %d, %v; want 9", old, err)
	}
	if v, err := c.Get(ctx, "absent"); v != 0 || err != nil {
		t.Fatalf("Get: got %d, %v; want 0", v, err)
	}
	if n, err := c.AddItems(ctx, "..", "x"); n != 0 || !errors.Is(err, quipu.ErrWrongKind) {
		t.Fatalf("AddItems on a counter: got %d, %v; want ErrWrongKind", n, err)
	}
	if n, err := c.AddItems(ctx, "set", "x", "y", "x"); n != 2 || err != nil {
		t.Fatalf("AddItems: got %d, %v; want 2", n, err)
	}
	if n, err := c.Count(ctx, "set"); n != 2 || err != nil {
		t.Fatalf("Count: got %d, %v; want 2", n, err)
	}
	if old, err := c.Delete(ctx, "set"); old != 2 || err != nil {
		t.Fatalf("Delete: got %d, %v; want 2", old, err)
	}

	// A rejected operation returns the current value together with the error.
	bounded := store.Op{Kind: store.KindAdd, Name: "quota", Value: quipu.Int(3), Options: &store.Options{Upper: new(quipu.Int(4))}}
	if r, err := c.Do(ctx, bounded); err != nil || r.Value != quipu.Int(3) {
		t.Fatalf("add within bounds: got %+v, %v; want value 3", r, err)
	}
	if r, err := c.Do(ctx, bounded); !errors.Is(err, quipu.ErrOutOfBounds) || r.Value != quipu.Int(3) {
		t.Fatalf("add out of bounds: got %+v, %v; want value 3 and ErrOutOfBounds", r, err)
	}
	saturated := bounded
	saturated.Options = &store.Options{Upper: new(quipu.Int(4)), Saturate: true}
	if r, err := c.Do(ctx, saturated); err != nil || r.Value != quipu.Int(4) || r.Delta().Floor() != 1 {
		t.Fatalf("saturating add: got %+v, %v; want value 4 and delta 1", r, err)
	}

	// Expiry, and a retry with an explicit request ID.
	id := c.NewID()
	expiry := store.Expiry{Mode: store.ExpirySet, Ms: 60_000}
	expiring := store.Op{Kind: store.KindAdd, Name: "e", Value: quipu.Int(1), Options: &store.Options{ID: id, Expiry: expiry}}
	first, err := c.Do(ctx, expiring)
	if err != nil || first.Now < time.Now().Add(-time.Hour).UnixMilli() || first.ExpireAt != first.Now+60_000 {
		t.Fatalf("add with expiry: got %+v, %v; want a TTL of up to 60s", first, err)
	}
	if retry, err := c.Do(ctx, expiring); err != nil || !retry.Replayed || retry.Value != quipu.Int(1) {
		t.Fatalf("retry: got %+v, %v; want replayed value 1", retry, err)
	}

	// A failed precondition aborts an atomic batch, but not an ordinary batch.
	_, err = c.Atomic(ctx, []store.Op{
		{Kind: store.KindAdd, Name: "e", Value: quipu.Int(1)},
		{Kind: store.KindSet, Name: "e", Value: quipu.Int(7), Options: &store.Options{If: store.Precondition{Kind: store.IfAbsent}}},
	})
	if !errors.Is(err, quipu.ErrPrecondition) {
		t.Fatalf("Atomic: got %v, want ErrPrecondition", err)
	}
	results, err := c.Batch(ctx, []store.Op{
		{Kind: store.KindAdd, Name: "e", Value: quipu.Int(1)},
		{Kind: store.KindSet, Name: "e", Value: quipu.Int(7), Options: &store.Options{If: store.Precondition{Kind: store.IfAbsent}}},
		{Kind: store.KindGet, Name: "e"},
	})
	if err != nil || results[0].Value != quipu.Int(2) || results[1].Code != quipu.CodePrecondition ||
		results[2].Value != quipu.Int(2) || !results[2].Existed {
		t.Fatalf("Batch: got %+v, %v; want value 2, a failed precondition and value 2", results, err)
	}

	other, err := c.WithTenant("other")
	if err != nil {
		t.Fatal(err)
	}
	if v, err := other.Get(ctx, "e"); v != 0 || err != nil {
		t.Fatalf("Get in another tenant: got %d, %v; want 0", v, err)
	}
	var names []string
	for counter, err := range c.Counters(ctx, "") {
		if err != nil {
			t.Fatal(err)
		}
		names = append(names, counter.Name)
	}
	if want := []string{"..", "e", "hits/ü", "quota"}; !slices.Equal(names, want) {
		t.Fatalf("Counters: got %q, want %q", names, want)
	}
}

// TestItems checks that Items lists a set that spans several pages.
func TestItems(t *testing.T) {
	c := newClient(t, client.Config{Servers: []string{serve(t, newAPIHandler(t))}})
	var want, got []string
	for i := range 2*limit.ListPage + 1 {
		want = append(want, fmt.Sprintf("item-%05d", i))
	}
	if n, err := c.AddItems(t.Context(), "set", want...); n != len(want) || err != nil {
		t.Fatalf("AddItems: got %d, %v; want %d", n, err, len(want))
	}
	for item, err := range c.Items(t.Context(), "set") {
		if err != nil {
			t.Fatal(err)
		}
		got = append(got, item)
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %d items, want the %d added items in order", len(got), len(want))
	}
	for item, err := range c.Items(t.Context(), "absent") {
		t.Errorf("absent set: got %q, %v; want no items", item, err)
	}
}

// TestLongItems checks that AddItems splits its input by size as well as by count.
func TestLongItems(t *testing.T) {
	c := newClient(t, client.Config{Servers: []string{serve(t, newAPIHandler(t))}})
	items := make([]string, client.MaxBatchOps)
	for i := range items {
		items[i] = fmt.Sprintf("%0512d", i)
	}
	if n, err := c.AddItems(t.Context(), strings.Repeat("s", 512), items...); n != len(items) || err != nil {
		t.Errorf("AddItems: got %d, %v; want %d", n, err, len(items))
	}
}

// TestValidation checks that the client rejects invalid input, and options that the HTTP API cannot
// express, without contacting a server.
func TestValidation(t *testing.T) {
	c := newClient(t, client.Config{})
	ctx := context.Background()
	withID := func() *store.Options { return &store.Options{ID: c.NewID()} }
	ifLater := store.Expiry{Mode: store.ExpirySet, Cond: store.ExpiryIfLater, Ms: 1}
	for name, ops := range map[string][]store.Op{
		"unsupported kind": {{Kind: store.KindDropTenant}},
		"name too long":    {{Kind: store.KindAdd, Name: strings.Repeat("x", 513)}},
		"Replace":          {{Kind: store.KindSet, Name: "n", Options: &store.Options{Replace: true}}},
		"expiry condition": {{Kind: store.KindSet, Name: "n", Options: &store.Options{Expiry: ifLater}}},
		"IfExists":         {{Kind: store.KindSet, Name: "n", Options: &store.Options{If: store.Precondition{Kind: store.IfExists}}}},
		"ID on one write":  {{Kind: store.KindAdd, Name: "n", Options: withID()}, {Kind: store.KindAdd, Name: "m"}},
	} {
		if _, err := c.Atomic(ctx, ops); !errors.Is(err, quipu.ErrInvalid) {
			t.Errorf("%s: got %v, want ErrInvalid", name, err)
		}
	}
	if _, err := c.Batch(ctx, make([]store.Op, client.MaxBatchOps+1)); !errors.Is(err, quipu.ErrTooLarge) {
		t.Errorf("too many operations: got %v, want ErrTooLarge", err)
	}
	for _, bad := range []client.Config{{Servers: []string{"localhost"}}, {Tenant: "\x00"}} {
		if _, err := client.New(bad); !errors.Is(err, quipu.ErrInvalid) {
			t.Errorf("New(%+v): got %v, want ErrInvalid", bad, err)
		}
	}
}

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
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l.Close()
	dead := "http://" + l.Addr().String()
	c := newClient(t, client.Config{Servers: []string{dead, dead}, FailFast: true})
	_, err = c.Add(context.Background(), "n", 1)
	var e *quipu.Error
	if !errors.Is(err, client.ErrNoServer) || !errors.As(err, &e) || e.Outcome() != quipu.NotApplied {
		t.Fatalf("got %v, want ErrNoServer with outcome not applied", err)
	}
	// The client fails over to a running server.
	c = newClient(t, client.Config{Servers: []string{dead, serve(t, newAPIHandler(t))}, FailFast: true})
	if v, err := c.Add(context.Background(), "n", 1); v != 1 || err != nil {
		t.Fatalf("failover: got %d, %v; want 1", v, err)
	}

	// If one server responds and the other is down, the error comes from the server that responded.
	unready := serve(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, `{"type":"urn:quipu:problem:no-majority"}`, http.StatusServiceUnavailable)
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

// lossyHandler randomly closes the connection, either before or after it has served the request.
type lossyHandler struct {
	next                      http.Handler
	dropRequest, dropResponse float64 // probabilities
	dropped                   atomic.Int64
}

func (f *lossyHandler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	x := rand.Float64()
	if x < f.dropRequest {
		f.dropped.Add(1)
		panic(http.ErrAbortHandler)
	}
	if x < f.dropRequest+f.dropResponse {
		f.next.ServeHTTP(httptest.NewRecorder(), r)
		f.dropped.Add(1)
		panic(http.ErrAbortHandler)
	}
	f.next.ServeHTTP(w, r)
}

func TestExactlyOnceThroughFaults(t *testing.T) {
	f := &lossyHandler{next: newAPIHandler(t), dropRequest: 0.1, dropResponse: 0.2}
	var retries atomic.Int64
	c := newClient(t, client.Config{Servers: []string{serve(t, f), serve(t, f)}, OnRetry: func(error) { retries.Add(1) }})
	const callers, callsPerCaller = 8, 50
	var wg sync.WaitGroup
	for range callers {
		wg.Go(func() {
			for i := range callsPerCaller {
				var err error
				if i%5 == 0 {
					_, err = c.Atomic(context.Background(), []store.Op{
						{Kind: store.KindAdd, Name: "n", Value: quipu.Int(1)},
						{Kind: store.KindAdd, Name: "n", Value: quipu.Int(2)},
					})
				} else {
					_, err = c.Add(context.Background(), "n", 3)
				}
				if err != nil {
					t.Error(err)
				}
			}
		})
	}
	wg.Wait()
	if v, err := c.Get(context.Background(), "n"); v != callers*callsPerCaller*3 || err != nil {
		t.Fatalf("got counter %d, %v; want %d", v, err, callers*callsPerCaller*3)
	}
	if f.dropped.Load() == 0 || retries.Load() == 0 {
		t.Fatal("no request was dropped and retried")
	}
}

// TestUnknownWithoutIDs checks that, without request IDs, a lost response yields ErrUnknown instead of
// a retry.
func TestUnknownWithoutIDs(t *testing.T) {
	f := &lossyHandler{next: newAPIHandler(t), dropRequest: 0.1, dropResponse: 0.2}
	url := serve(t, f)
	c := newClient(t, client.Config{Servers: []string{url}, NoIDs: true})
	acknowledged, unknown := int64(0), int64(0)
	for range 200 {
		_, err := c.Add(context.Background(), "n", 1)
		switch {
		case err == nil:
			acknowledged++
		case errors.Is(err, quipu.ErrUnknown):
			unknown++
		default:
			t.Fatal(err)
		}
	}
	v, err := c.Get(context.Background(), "n")
	if err != nil || v < acknowledged || v > acknowledged+unknown || unknown == 0 {
		t.Fatalf("got counter %d, %v; want %d to %d, with some unknown outcomes", v, err, acknowledged, acknowledged+unknown)
	}
}

// TestRejectionAfterLostResponse checks that a rejected retry is reported as unknown, because the
// first attempt may still be applied.
func TestRejectionAfterLostResponse(t *testing.T) {
	h := newAPIHandler(t)
	var n atomic.Int64
	c := newClient(t, client.Config{Servers: []string{serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if n.Add(1) == 1 {
			panic(http.ErrAbortHandler)
		}
		h.ServeHTTP(w, r)
	}))}})
	op := store.Op{Kind: store.KindAdd, Name: "n", Value: quipu.Int(2), Options: &store.Options{Upper: new(quipu.Int(1))}}
	r, err := c.Do(context.Background(), op)
	if !errors.Is(err, quipu.ErrUnknown) || r.Code != quipu.CodeUnknown {
		t.Fatalf("got %+v, %v; want ErrUnknown", r, err)
	}
	if _, err = c.Do(context.Background(), op); !errors.Is(err, quipu.ErrOutOfBounds) {
		t.Fatalf("got %v, want ErrOutOfBounds", err)
	}
}

// TestErrorResponses checks how the client classifies malformed responses and errors from Quipu or a
// proxy.
func TestErrorResponses(t *testing.T) {
	for _, row := range []struct {
		status int
		body   string
		want   error
	}{
		{200, "<html>", quipu.ErrUnknown},
		{200, "[]", quipu.ErrUnknown},
		{200, `[{"outcome":"from the future"}]`, quipu.ErrUnknown},
		{502, "bad gateway", quipu.ErrUnknown},
		{429, "slow down", quipu.ErrBusy},
		{403, "forbidden", quipu.ErrForbidden},
		{405, "method not allowed", quipu.ErrInvalid},
		{400, `{"type":"urn:quipu:problem:overflow","detail":"x"}`, quipu.ErrOverflow},
		{500, `{"type":"urn:quipu:problem:new","detail":"x"}`, quipu.ErrUnknown},
		{503, `{"type":"urn:quipu:problem:not-ready","detail":"x"}`, quipu.ErrNotReady},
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

// TestStale checks that WithStale requests stale reads, and tries the next server if a response is too
// old.
func TestStale(t *testing.T) {
	var staleReads atomic.Int32
	h := newAPIHandler(t)
	staleServer := serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Get("consistency") == "stale" {
			staleReads.Add(1)
			w.Header().Set("Age", "60")
			w.Write([]byte(`[{"outcome":"applied","value":4}]`))
			return
		}
		h.ServeHTTP(w, r)
	}))
	ctx := t.Context()
	c := newClient(t, client.Config{Servers: []string{staleServer, serve(t, h)}})
	if _, err := c.Add(ctx, "hits", 5); err != nil {
		t.Fatal(err)
	}
	if v, err := c.WithStale(time.Minute).Get(ctx, "hits"); v != 4 || err != nil || staleReads.Load() != 1 {
		t.Errorf("age within the limit: got %d, %v; want 4 from the stale server", v, err)
	}
	fresh := c.WithStale(59 * time.Second)
	if v, err := fresh.Get(ctx, "hits"); v != 5 || err != nil || staleReads.Load() != 2 {
		t.Errorf("age above the limit: got %d, %v; want 5 from the next server", v, err)
	}
	if v, err := fresh.Add(ctx, "hits", 1); v != 6 || err != nil {
		t.Errorf("Add: got %d, %v; want 6", v, err)
	}
	if n, err := fresh.Count(ctx, "set"); n != 0 || err != nil {
		t.Errorf("Count: got %d, %v; want 0", n, err)
	}
	if page, err := fresh.List(ctx, client.ListOptions{Prefix: "h"}); len(page.Counters) != 1 || err != nil {
		t.Errorf("List: got %+v, %v; want one counter", page, err)
	}
	if err := fresh.Ready(ctx); err != nil {
		t.Error(err)
	}
	if page, err := fresh.UsedIDs(ctx, "", 10); len(page.IDs) != 2 || err != nil {
		t.Errorf("UsedIDs, which has no stale reads: got %+v, %v; want the IDs of two adds", page, err)
	}
}

// TestTenants checks that Tenants and Sets return listings that span several pages.
func TestTenants(t *testing.T) {
	c := newClient(t, client.Config{Servers: []string{serve(t, newAPIHandler(t))}, Tenant: "t0000"})
	var ops []store.Op
	for i := range limit.ListPage + 1 {
		ops = append(ops, store.Op{Kind: store.KindAddItem, Name: fmt.Sprintf("s%04d", i), Member: "i"},
			store.Op{Kind: store.KindAdd, Tenant: fmt.Sprintf("t%04d", i), Name: "c", Value: quipu.Int(1)})
	}
	expiry := store.Expiry{Mode: store.ExpirySet, Ms: 60_000}
	ops = append(ops, store.Op{Kind: store.KindExpire, Name: "s0001", Options: &store.Options{Expiry: expiry}})
	if _, err := c.Batch(t.Context(), ops); err != nil {
		t.Fatal(err)
	}
	n := 0
	for tenant, err := range c.Tenants(t.Context()) {
		if want := fmt.Sprintf("t%04d", n); tenant != want || err != nil {
			t.Fatalf("got tenant %q, %v; want %q", tenant, err, want)
		}
		n++
	}
	if n != limit.ListPage+1 {
		t.Errorf("got %d tenants, want %d", n, limit.ListPage+1)
	}
	n = 0
	for set, err := range c.Sets(t.Context()) {
		if want := fmt.Sprintf("s%04d", n); err != nil || set.Name != want || set.Count != 1 || (set.TTLMs > 0) != (n == 1) {
			t.Fatalf("got set %+v, %v; want %q", set, err, want)
		}
		n++
	}
	if n != limit.ListPage+1 {
		t.Errorf("got %d sets, want %d", n, limit.ListPage+1)
	}
}

// TestDuplicateIDs checks that writes with the same explicit request ID are applied once, and that
// writes without one are each applied.
func TestDuplicateIDs(t *testing.T) {
	ctx := t.Context()
	c := newClient(t, client.Config{Servers: []string{serve(t, newAPIHandler(t))}})
	id := c.NewID()
	add := func(name string, delta int64, id store.RequestID) store.Op {
		return store.Op{Kind: store.KindAdd, Name: name, Value: quipu.Int(delta), Options: &store.Options{ID: id}}
	}
	var noID store.RequestID
	results, err := c.Batch(ctx, []store.Op{add("b", 7, id), add("b", 1, noID), add("b", 7, id), add("b", 1, noID), add("b", 8, id)})
	if err != nil || !results[2].Replayed || results[3].Value != quipu.Int(9) || results[4].Code != quipu.CodeIDReused {
		t.Errorf("batch: got %+v, %v; want a replay, value 9 and id-reused as the last results", results, err)
	}
	if _, err := c.Atomic(ctx, []store.Op{add("a", 7, id), add("a", 8, id)}); !errors.Is(err, quipu.ErrIDReused) {
		t.Errorf("atomic batch with different deltas: got %v, want ErrIDReused", err)
	}
	results, err = c.Atomic(ctx, []store.Op{add("a", 7, id), add("a", 7, id)})
	if err != nil || results[0].Replayed || !results[1].Replayed || results[1].Value != quipu.Int(7) {
		t.Errorf("atomic batch: got %+v, %v; want value 7 and its replay", results, err)
	}

	// Ordinals are not sent, so the server would treat this operation as a retry.
	second := id
	second.Ordinal = 1
	if results, err := c.Batch(ctx, []store.Op{add("o", 1, id), add("o", 1, second)}); !errors.Is(err, quipu.ErrInvalid) {
		t.Errorf("explicit ordinal: got %+v, %v; want ErrInvalid", results, err)
	}
}

// TestResultsHaveOldValue checks Result.Old for the kinds whose response does not always include it.
func TestResultsHaveOldValue(t *testing.T) {
	c := newClient(t, client.Config{Servers: []string{serve(t, newAPIHandler(t))}})
	expiring := &store.Options{Expiry: store.Expiry{Mode: store.ExpirySet, Ms: 60_000}}
	for i, step := range []struct {
		op         store.Op
		old, value int64
	}{
		{store.Op{Kind: store.KindAdd, Name: "c", Value: quipu.Int(5)}, 0, 5},
		{store.Op{Kind: store.KindGet, Name: "c"}, 5, 5},
		{store.Op{Kind: store.KindExpire, Name: "c", Options: expiring}, 5, 5},
		{store.Op{Kind: store.KindAddItem, Name: "s", Member: "a"}, 0, 1},
		{store.Op{Kind: store.KindAddItem, Name: "s", Member: "b"}, 1, 2},
		{store.Op{Kind: store.KindAddItem, Name: "s", Member: "b"}, 2, 2},
		{store.Op{Kind: store.KindRemoveItem, Name: "s", Member: "a"}, 2, 1},
		{store.Op{Kind: store.KindRemoveItem, Name: "s", Member: "a"}, 1, 1},
		{store.Op{Kind: store.KindAddField, Name: "h", Member: "f", Value: quipu.Int(3)}, 0, 3},
		{store.Op{Kind: store.KindGetField, Name: "h", Member: "f"}, 3, 3},
	} {
		if r, err := c.Do(t.Context(), step.op); err != nil || r.Old != quipu.Int(step.old) || r.Value != quipu.Int(step.value) {
			t.Errorf("step %d: got %v to %v, %v; want %d to %d", i, r.Old, r.Value, err, step.old, step.value)
		}
	}
}

// TestFailedDoIsNotApplied checks that the result of a failed call does not look like a success.
func TestFailedDoIsNotApplied(t *testing.T) {
	lost := serve(t, http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }))
	c := newClient(t, client.Config{Servers: []string{lost}, NoIDs: true})
	for name, want := range map[string]quipu.Code{"": quipu.CodeInvalid, "n": quipu.CodeUnknown} {
		if r, err := c.Do(t.Context(), store.Op{Kind: store.KindAdd, Name: name}); err == nil || r.Code != want {
			t.Errorf("name %q: got %v, %v; want %v and an error", name, r.Code, err, want)
		}
	}
}

// TestAmbiguousInputIsRejected checks inputs that the server would read as something else.
func TestAmbiguousInputIsRejected(t *testing.T) {
	c := newClient(t, client.Config{Servers: []string{serve(t, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		t.Errorf("got a request for %s, want none", r.URL)
	}))}})
	ctx, malformed := t.Context(), quipu.NewDecimal(-1, 3*quipu.FractionScale)
	noRevision := &store.Options{If: store.Precondition{Kind: store.IfRevision}}
	_, doErr := c.Do(ctx, store.Op{Kind: store.KindAdd, Name: "n", Options: noRevision})
	_, eventErr := c.SendEvents(ctx, quipu.Event{ID: "e", Name: "n", Value: &malformed})
	_, consumeErr := c.Consume(ctx, store.RequestID{}, malformed, quipu.Quota{Name: "q", Step: "day", Limit: quipu.Int(9)})
	_, getErr := c.CheckQuota(ctx, quipu.Quota{Name: "q", Step: "day", Limit: malformed})
	for i, err := range []error{doErr, eventErr, consumeErr, getErr} {
		if !errors.Is(err, quipu.ErrInvalid) {
			t.Errorf("call %d: got %v, want ErrInvalid", i, err)
		}
	}
}
