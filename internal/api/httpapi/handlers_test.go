package httpapi

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/naming"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/memstore"
	"github.com/quipudb/quipu/internal/wire"
)

func newMemoryPool(t testing.TB) *pool.Pool {
	t.Helper()
	p, err := pool.New(pool.Config{Store: memstore.New(memstore.Config{})})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Close)
	return p
}

func newTestHandler(t testing.TB) http.Handler {
	t.Helper()
	s, err := New(Config{Backend: newMemoryPool(t), AllowFlush: allowFlush})
	if err != nil {
		t.Fatal(err)
	}
	return s.Handler()
}

// doRequest sends a request to h and returns the response's status, body and header. The header
// arguments are alternating names and values.
func doRequest(h http.Handler, method, path, body string, header ...string) (int, string, http.Header) {
	r := httptest.NewRequestWithContext(context.Background(), method, path, strings.NewReader(body))
	for i := 0; i+1 < len(header); i += 2 {
		r.Header.Add(header[i], header[i+1])
	}
	if path == otlpPath && r.Header.Get("Content-Type") == "" {
		r.Header.Set("Content-Type", "application/json") // only this route requires it
	}
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	got, _ := io.ReadAll(w.Body)
	return w.Code, string(got), w.Header()
}

// TestItemsAPI checks the responses of the /items routes byte for byte.
func TestItemsAPI(t *testing.T) {
	h := newTestHandler(t)
	for _, row := range []struct {
		method, path, body string
		status             int
		want               string
	}{
		{"GET", "/items/test/count", "", 200, `{"count":0}`},
		{"POST", "/items", `[{"id":"item1","tenant":"test"}]`, 200, `{"message":"Success"}`},
		{"POST", "/items", `[{"id":"item1","tenant":"test"}]`, 200, `{"message":"Success"}`},
		{"GET", "/items/test/count", "", 200, `{"count":1}`},
		{"POST", "/items", `[{"id":"item2","tenant":"test"},{"id":"item3"}]`, 400, `{"message":"both values are required"}`},
		{
			"POST", "/items", `[{"id":"item2","tenant":"test"},{"id":"","tenant":"test"}]`, 400,
			`{"message":"both values are required"}`,
		},
		{"GET", "/items/test/count", "", 200, `{"count":1}`},
		{"POST", "/items", `[{"id":"item2","tenant":"test"},{"id":"item2","tenant":"other"}]`, 200, `{"message":"Success"}`},
		{"GET", "/items/test/count", "", 200, `{"count":2}`},
		{"POST", "/items", `[{"ID":"lamp","tenant":"shop"},{"ID":"desk","tenant":"shop"}]`, 200, `{"message":"Success"}`},
		{"GET", "/items/shop/count", "", 200, `{"count":2}`},
		{
			"POST", "/items", `[{"Id":"Lamp","Tenant":"shop"},{"id":"sofa","TENANT":"shop","color":"red"}]`,
			200, `{"message":"Success"}`,
		},
		{"POST", "/items", `[{"id":"rug","tenat":"shop"}]`, 400, `{"message":"both values are required"}`},
		{"GET", "/items/shop/count", "", 200, `{"count":4}`},
		{"POST", "/items", `[{"id":"/","tenant":"/"}]`, 200, `{"message":"Success"}`},
		{"GET", "/items/%2F/count", "", 200, `{"count":1}`},
	} {
		status, got, _ := doRequest(h, row.method, row.path, row.body)
		if status != row.status || got != row.want {
			t.Errorf("%s %s %s: got %d %q, want %d %q", row.method, row.path, row.body, status, got, row.status, row.want)
		}
	}
}

// TestRoutes checks the responses to a sequence of requests. Each request sees the state left by
// the previous requests.
func TestRoutes(t *testing.T) {
	h := newTestHandler(t)
	const c = "/v1/tenants/default/counters/c"
	for _, row := range []struct {
		method, path, body string
		header             []string
		status             int
		want               string // substring of the body
	}{
		{"GET", c, "", nil, 404, `"type":"urn:quipu:problem:not-found"`},
		{"POST", c + "/add", "", nil, 200, `"value":1,"applied":1,"revision":`},
		{"POST", c + "/add", `{"delta":5}`, nil, 200, `"value":6`},
		{"POST", c + "/add", `{"delta":5,"upper":10}`, nil, 409, `"value":6`},
		{"POST", c + "/add", `{"delta":5,"upper":10,"overflow":"saturate"}`, nil, 200, `"value":10,"applied":4`},
		{"POST", c + "/add", `{"delta":9223372036854775807}`, nil, 409, `overflow`},
		{"POST", c + "/add", `{"delta":9223372036854775808}`, nil, 400, `"field":"delta"`},
		{"POST", c + "/add", `{"ttlMs":1.5}`, nil, 400,
			`ttlMs is malformed: expected an integer from -9223372036854775808 to 9223372036854775807","field":"ttlMs"`},
		{"POST", c + "/add", `{"dleta":1}`, nil, 400, `dleta is not a known field`},
		{"POST", c + "/add", `[1]`, nil, 400, `body is malformed: expected an object`},
		{"POST", "/v1/tenants/t/sets/s/items", `{"items":"a"}`, nil, 400, `items is malformed: expected an array`},
		{"POST", "/v1/batch", `[{"op":"add","name":5}]`, nil, 400, `0/name is malformed: expected a string`},
		{"POST", c + "/add", `{"delta":1,"delta":2}`, nil, 400, `malformed`},
		{"POST", c + "/add", "{\"delta\":\"\xff\"}", nil, 400, `malformed`},
		{"POST", c + "/add", `{`, nil, 400, `malformed`},
		{"PUT", c, `{"value":3}`, nil, 200, `"value":3,"old":10`},
		{"PUT", c, `{}`, nil, 400, `"field":"value"`},
		{"PUT", c, `{"value":3}`, []string{"If-Match", `"1"`}, 412, `precondition-failed`},
		{"PUT", c, `{"value":3}`, []string{"If-None-Match", "*"}, 412, `precondition-failed`},
		{"GET", c + "?int64=string", "", nil, 200, `"value":"3"`},
		{"POST", c + "/reset", "", nil, 200, `"value":0,"old":3`},
		{"DELETE", c, "", nil, 200, `"old":0`},
		{"POST", "/v1/tenants/default/counters/a%2Fb/add", "", nil, 200, `"value":1`},
		{"GET", "/v1/tenants/default/counters/a%2Fb", "", nil, 200, `"name":"a/b"`},
		{"POST", "/v1/tenants/%2F/counters/%2f/add", "", nil, 200, `"value":1`},
		{"GET", "/v1/tenants/%2F/counters/%2F", "", nil, 200, `"name":"/","value":1`},
		{"POST", "/v1/tenants/%2F/counters/%2F/add?int64=string", `{"delta":4}`, nil, 200, `"value":"5"`},
		{"PUT", "/v1/tenants/%2F/sets/%2E/items/%2F", "", nil, 200, `"changed":true`},
		{"GET", "/v1/tenants/%2F/sets/%2E/items", "", nil, 200, `{"items":["/"]`},
		{"DELETE", "/v1/tenants/%2F/sets/%2E", "", nil, 200, `"old":1`},
		{"GET", "/v1/tenants/_/counters/_", "", nil, 404, `not found`},
		{"DELETE", "/v1/tenants/%2F/counters/%2F", "", nil, 200, ``},
		{"GET", "/v1/tenants/default/counters?prefix=a&limit=1", "", nil, 200, `{"counters":[{"name":"a/b","value":1`},
		{"GET", "/v1/tenants/default/counters?limit=1001", "", nil, 400, `"field":"limit"`},
		{"GET", c + "?consistency=strong", "", nil, 400, `consistency must be stale`},
		{"POST", "/v1/tenants/_node/counters/x/add", "", nil, 403, `reserved`},
		{"POST", "/v1/tenants/default/counters/" + strings.Repeat("x", 513) + "/add", "", nil, 400, `the limit is 512`},
		{"POST", "/v1/tenants/t/sets/s/items", `{"items":["a","b","a"]}`, nil, 200, `"added":2`},
		{"GET", "/v1/tenants/t/sets/s/count", "", nil, 200, `{"count":2}`},
		{"GET", "/v1/tenants/t/sets/s/items/a", "", nil, 200, `{"member":true}`},
		{"DELETE", "/v1/tenants/t/sets/s/items/a", "", nil, 200, `"changed":true`},
		{"GET", "/v1/tenants/t/sets/s/items/a", "", nil, 404, `not-found`},
		{"GET", "/v1/tenants/t/sets/s/items", "", nil, 200, `{"items":["b"],"cursor":""}`},
		{"GET", "/v1/tenants/t/sets", "", nil, 200, `{"sets":[{"name":"s","count":1`},
		{"GET", "/v1/tenants/t/counters/s", "", nil, 409, `wrong-kind`},
		{"GET", "/v1/tenants", "", nil, 200, `{"tenants":["default","t"],"cursor":""}`},
		{"POST", "/v1/tenants/e/counters/c/add", `{"ttlMs":60000}`, nil, 200, `"ttlMs":60000`},
		{"GET", "/v1/tenants/e/counters", "", nil, 200, `"ttlMs":`},
		{"POST", "/v1/batch",
			`[{"op":"addItem","tenant":"e","name":"s","item":"i"},{"op":"expire","tenant":"e","name":"s","ttlMs":60000}]`,
			nil, 200, `"changed":true`},
		{"GET", "/v1/tenants/e/sets", "", nil, 200, `"ttlMs":`},
		{"DELETE", "/v1/tenants/e", "", nil, 200, `"value":0`},
		{"DELETE", "/v1/tenants/t", "", nil, 200, `"value":0`},
		{"POST", "/v1/batch",
			`[{"op":"add","name":"x","delta":2},{"op":"get","name":"x"},{"op":"addItem","name":"x","item":"i"}]`,
			nil, 200, `"outcome":"not_applied"`},
		{"POST", "/v1/batch?atomic=true", `[{"op":"add","name":"y"},{"op":"add","name":"x","upper":1}]`,
			nil, 409, `"outcome":"not_applied"`},
		{"GET", "/v1/tenants/default/counters/y", "", nil, 404, ``},
		{"POST", "/v1/batch", `[]`, nil, 400, `body`},
		{"POST", "/v1/batch", `[{"op":"add"}]`, nil, 400, `operation 0: name is empty`},
		{"GET", "/health", "", nil, 200, `{"status":"ok"}`},
		{"GET", "/readyz", "", nil, 200, `ready`},
		{"GET", "/nowhere", "", nil, 404, `not-found`},
	} {
		status, got, _ := doRequest(h, row.method, row.path, row.body, row.header...)
		if status != row.status || !strings.Contains(got, row.want) {
			t.Errorf("%s %.60s %s: got %d %s, want %d %s", row.method, row.path, row.body, status, got, row.status, row.want)
		}
	}
}

// TestIdempotency checks that a request ID is applied once per counter, and that reused, expired
// and malformed IDs are rejected.
func TestIdempotency(t *testing.T) {
	h := newTestHandler(t)
	id := store.NewIDSource(nil).Next().String()
	add := func(path, body string) (int, string, http.Header) {
		return doRequest(h, "POST", path, body, "Idempotency-Key", id)
	}
	const c, d = "/v1/tenants/default/counters/c/add", "/v1/tenants/default/counters/d/add"
	if status, got, _ := add(c, `{"delta":5}`); status != 200 || !strings.Contains(got, `"value":5`) {
		t.Fatalf("first use: got %d %s, want 200 and value 5", status, got)
	}
	status, got, header := add(c, `{ "delta": 5 }`)
	if status != 200 || !strings.Contains(got, `"value":5`) ||
		header.Get("Idempotency-Replayed") != "true" || header.Get("Idempotency-Expires") == "" {
		t.Fatalf("replay: got %d %s %v, want 200, value 5 and both idempotency headers", status, got, header)
	}
	if status, got, _ := add(c, `{"delta":6}`); status != 422 || !strings.Contains(got, "id-reused") {
		t.Fatalf("different operation: got %d %s, want 422 id-reused", status, got)
	}
	if status, got, _ := add(d, `{"delta":5}`); status != 200 || !strings.Contains(got, `"replayed":false`) {
		t.Fatalf("different counter: got %d %s, want 200 and no replay", status, got)
	}
	old := "00000000-0000-7000-8000-000000000000"
	if status, got, _ := doRequest(h, "POST", c, "", "Idempotency-Key", old); status != 409 ||
		!strings.Contains(got, "id-expired") {
		t.Fatalf("expired ID: got %d %s, want 409 id-expired", status, got)
	}
	if status, got, _ := doRequest(h, "POST", c, "", "Idempotency-Key", "a b"); status != 400 ||
		!strings.Contains(got, "Idempotency-Key") {
		t.Fatalf("malformed ID: got %d %s, want 400 naming Idempotency-Key", status, got)
	}
}

// TestLimits checks the exact limits on operations per batch and on body size.
func TestLimits(t *testing.T) {
	h := newTestHandler(t)
	ops := func(n int) string {
		return "[" + strings.Repeat(`{"op":"add","name":"x"},`, n-1) + `{"op":"add","name":"x"}]`
	}
	if status, got, _ := doRequest(h, "POST", "/v1/batch", ops(limit.BatchOps)); status != 200 {
		t.Fatalf("batch at the limit: got %d %.200s, want 200", status, got)
	}
	if status, _, _ := doRequest(h, "POST", "/v1/batch", ops(limit.BatchOps+1)); status != 413 {
		t.Fatalf("batch over the limit: got %d, want 413", status)
	}
	pad := func(n int) string { return `{"delta":1` + strings.Repeat(" ", n-len(`{"delta":1}`)) + "}" }
	if status, got, _ := doRequest(h, "POST", "/v1/tenants/default/counters/c/add", pad(limit.BodyBytes)); status != 200 {
		t.Fatalf("body at the limit: got %d %.200s, want 200", status, got)
	}
	if status, _, _ := doRequest(h, "POST", "/v1/tenants/default/counters/c/add", pad(limit.BodyBytes+1)); status != 413 {
		t.Fatalf("body over the limit: got %d, want 413", status)
	}
}

// TestStatuses checks the mapping from error codes to HTTP statuses and problem fields.
func TestStatuses(t *testing.T) {
	for code, want := range map[quipu.Code]int{
		quipu.CodeWrongKind: 409, quipu.CodeOverflow: 409, quipu.CodeOutOfBounds: 409,
		quipu.CodePrecondition: 412, quipu.CodeIDReused: 422,
		quipu.CodeIDExpired: 409, quipu.CodeInvalid: 400, quipu.CodeReserved: 403, quipu.CodeTooLarge: 413,
		quipu.CodeBusy: 429, quipu.CodeNotReady: 503, quipu.CodeDiskFull: 507, quipu.CodeUnknown: 504,
	} {
		p := newProblem(&quipu.Error{Code: code})
		if int(p.Status) != want || p.Type != quipu.ProblemPrefix+code.String() ||
			p.Outcome != code.Outcome().String() || p.Retryable != code.Retryable() {
			t.Errorf("%v: got %+v, want status %d and the code's type, outcome and retryability", code, p, want)
		}
	}
}

// FuzzBatch checks that parseBatch never panics or returns an invalid operation.
func FuzzBatch(f *testing.F) {
	f.Add([]byte(`[{"op":"add","name":"x","delta":2,"id":"k"}]`), false)
	f.Add([]byte(`[{"op":"add","name":"\u0001x","delta":-2.5e-1,"lower":-0.5,"upper":1e3,`+
		`"integerOnly":true,"expireAtMs":1}]`), true)
	f.Fuzz(func(t *testing.T, body []byte, allowHidden bool) {
		ops, err := parseBatch(context.Background(), newTestGate(), body, store.RequestID{}, allowHidden)
		if err != nil {
			return
		}
		for i := range ops {
			if err := wire.Validate(ops[i], true); err != nil || naming.IsHidden(ops[i].Name) && !allowHidden {
				t.Fatalf("parseBatch accepted invalid operation %d: %v", i, err)
			}
		}
	})
}

func BenchmarkParseBatch(b *testing.B) {
	var rows []string
	for i := range 1000 {
		rows = append(rows, fmt.Sprintf(`{"op":"add","name":"counter-%d","delta":%d}`, i, i))
	}
	body := []byte("[" + strings.Join(rows, ",") + "]")
	b.ReportAllocs()
	for b.Loop() {
		if _, err := parseTestBatch(body); err != nil {
			b.Fatal(err)
		}
	}
}

func allowFlush() bool { return true }
