package httpapi

import (
	"context"
	"net/http"
	"strings"
	"testing"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

// scriptedBackend returns a preset code for each operation. It imitates a table store, in which the
// operations of one request can fail independently.
type scriptedBackend struct {
	*pool.Pool
	codes []quipu.Code
}

func (b *scriptedBackend) Do(_ context.Context, _ []store.Op, _ []store.Group, results []store.Result) {
	for i := range results {
		results[i].Code = b.codes[i]
	}
}

// TestMixedOutcomes checks that the HTTP status never means "not applied, retry" if any operation of
// the request was applied or may have been.
func TestMixedOutcomes(t *testing.T) {
	p, err := pool.New(pool.Config{Store: memstore.New(memstore.Config{})})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Close)
	backend := &scriptedBackend{Pool: p}
	s, err := New(Config{Backend: backend})
	if err != nil {
		t.Fatal(err)
	}
	const (
		ok, deadline, busy, full   = quipu.CodeOK, quipu.CodeDeadline, quipu.CodeBusy, quipu.CodeDiskFull
		unknown, aborted, overflow = quipu.CodeUnknown, quipu.CodeAborted, quipu.CodeOverflow
	)
	for _, row := range []struct {
		codes         [2]quipu.Code
		batch, atomic int // expected statuses; 0 if an atomic request cannot produce these codes
	}{
		{[2]quipu.Code{ok, ok}, 200, 200},
		{[2]quipu.Code{deadline, ok}, 200, 0},
		{[2]quipu.Code{busy, ok}, 200, 0},
		{[2]quipu.Code{unknown, ok}, 200, 0},
		{[2]quipu.Code{deadline, unknown}, 200, 504},
		{[2]quipu.Code{deadline, deadline}, 503, 503},
		{[2]quipu.Code{busy, busy}, 429, 429},
		{[2]quipu.Code{full, full}, 507, 507},
		{[2]quipu.Code{unknown, unknown}, 504, 504},
		{[2]quipu.Code{aborted, overflow}, 200, 409},
		{[2]quipu.Code{overflow, unknown}, 200, 504},
	} {
		backend.codes = row.codes[:]
		const ops = `[{"op":"addItem","name":"s","item":"x"},{"op":"addItem","name":"s","item":"y"}]`
		for _, c := range []struct {
			path, body string
			want       int
		}{
			{"/v1/batch", ops, row.batch},
			{"/v1/batch?atomic=true", ops, row.atomic},
			{"/v1/tenants/t/sets/s/items", `{"items":["x","y"]}`, row.atomic},
			{"/items", `[{"id":"x","tenant":"t"},{"id":"y","tenant":"t"}]`, row.atomic},
		} {
			if c.want == 0 {
				continue
			}
			status, body, header := doRequest(s.Handler(), "POST", c.path, c.body)
			retryable := status == http.StatusTooManyRequests || status == http.StatusServiceUnavailable ||
				status == http.StatusInsufficientStorage
			if status != c.want || (header.Get("Retry-After") != "") != retryable {
				t.Errorf("%s, codes %v: got %d with Retry-After %q, want %d; body: %s",
					c.path, row.codes, status, header.Get("Retry-After"), c.want, body)
			}
		}
	}
}

// TestRetryOfRejectedWrite checks that a resent batch does not run a rejected write after the later writes of its name.
func TestRetryOfRejectedWrite(t *testing.T) {
	const (
		setOne     = `{"op":"set","name":"k","value":1}`
		boundedAdd = `{"op":"add","name":"k","delta":1,"upper":5}`
	)
	for _, row := range []struct{ rejected, later, want string }{
		{boundedAdd, setOne, "1"},
		{boundedAdd, `{"op":"reset","name":"k"}`, "0"},
		{`{"op":"add","name":"k","delta":1,"integerOnly":true}`, setOne, "1"},
		{`{"op":"add","name":"k","delta":9223372036854775805}`, setOne, "1"},
		{`{"op":"addItem","name":"k","item":"a"}`, `{"op":"delete","name":"k"}`, "0"},
		{`{"op":"set","name":"k","value":7,"ifRevision":0}`, `{"op":"delete","name":"k"}`, "0"},
		{boundedAdd, `{"op":"add","name":"k","delta":-3}`, "3.5"}, // the retry applies the first add, and says so
	} {
		h := newTestHandler(t)
		doRequest(h, "POST", "/v1/batch", `[{"op":"set","name":"k","value":5.5}]`)
		batch := "[" + row.rejected + "," + row.later + "]"
		for range 2 {
			doRequest(h, "POST", "/v1/batch", batch, "Idempotency-Key", "id")
		}
		_, got, _ := doRequest(h, "POST", "/v1/batch", `[{"op":"get","name":"k"}]`)
		if !strings.Contains(got, `"value":`+row.want+",") || strings.Contains(got, "error") {
			t.Errorf("after %s: got %s, want the value %s", batch, got, row.want)
		}
	}
}
