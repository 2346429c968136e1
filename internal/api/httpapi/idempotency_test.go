package httpapi

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/quipudb/quipu/internal/store"
)

const keyTestCounter = "/v1/tenants/default/counters/c"

// If a reused connection closes before the response, net/http resends a POST that has either header.
func TestResendByNetHTTP(t *testing.T) {
	for _, header := range []string{keyHeader, prefixedKeyHeader} {
		t.Run(header, func(t *testing.T) {
			api := newTestHandler(t)
			var requests atomic.Int64
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if requests.Add(1) == 2 {
					api.ServeHTTP(httptest.NewRecorder(), r)
					panic(http.ErrAbortHandler)
				}
				api.ServeHTTP(w, r)
			}))
			defer server.Close()
			add := func(key string) string {
				req, _ := http.NewRequest("POST", server.URL+keyTestCounter+"/add", strings.NewReader(`{"delta":5}`))
				req.Header.Set(header, key)
				resp, err := server.Client().Do(req)
				if err != nil {
					t.Fatal(err)
				}
				defer resp.Body.Close()
				body, _ := io.ReadAll(resp.Body)
				return string(body)
			}
			add("opens-the-connection")
			if got := add("resent"); !strings.Contains(got, `"value":10,`) || requests.Load() != 3 {
				t.Errorf("got %s after %d requests, want the value 10 after 3", got, requests.Load())
			}
		})
	}
}

func TestPrefixedKeyHeader(t *testing.T) {
	h := newTestHandler(t)
	uuid := store.NewIDSource(nil).Next().String()
	for _, row := range []struct {
		name   string
		header []string
		want   string
	}{
		{"first use", []string{prefixedKeyHeader, "k"}, `"value":1,`},
		{"retry with the other header", []string{keyHeader, "k"}, `"value":1,`},
		{"retry with both", []string{keyHeader, `"k"`, prefixedKeyHeader, "k"}, `"value":1,`},
		{"different keys", []string{keyHeader, "a", prefixedKeyHeader, "b"}, `is \"b\", but Idempotency-Key is \"a\"`},
		{"keys that differ in case", []string{keyHeader, "a", prefixedKeyHeader, "A"}, `"field":"X-Idempotency-Key"`},
		{"empty", []string{prefixedKeyHeader, ""}, `"field":"X-Idempotency-Key"`},
		{"the other one is empty", []string{keyHeader, "", prefixedKeyHeader, "a"}, `"field":"Idempotency-Key"`},
		{"both are malformed", []string{keyHeader, "a b", prefixedKeyHeader, "a b"}, `"field":"X-Idempotency-Key"`},
		{"twice", []string{prefixedKeyHeader, "a", prefixedKeyHeader, "b"}, `"field":"X-Idempotency-Key"`},
		{"one UUIDv7 in two cases", []string{keyHeader, uuid, prefixedKeyHeader, strings.ToUpper(uuid)}, `"value":2,`},
	} {
		if _, got, _ := doRequest(h, "POST", keyTestCounter+"/add", "{}", row.header...); !strings.Contains(got, row.want) {
			t.Errorf("%s: got %s, want %s", row.name, got, row.want)
		}
	}
}

func TestMisspelledKeyHeader(t *testing.T) {
	h := newTestHandler(t)
	for _, name := range []string{
		"Idempotency_Key", "IdempotencyKey", "idempotent-key", "Idempotency-Id", "X-Idempotency-Token", "Indempotency-Key",
		"X_Idempotency_Key",
	} {
		_, got, _ := doRequest(h, "POST", keyTestCounter+"/add", "{}", name, "k")
		if !strings.Contains(got, "Idempotency-Key is missing") || !strings.Contains(got, http.CanonicalHeaderKey(name)) {
			t.Errorf("%s: got %s, want an error that names both headers", name, got)
		}
	}
	// Proxies add X-Request-Id to every request.
	for i, header := range [][]string{{"X-Request-Id", "k"}, {keyHeader, "k", "Idempotency-Id", "other"}} {
		want := fmt.Sprintf(`"value":%d,`, i+1)
		if _, got, _ := doRequest(h, "POST", keyTestCounter+"/add", "{}", header...); !strings.Contains(got, want) {
			t.Errorf("%q: got %s, want %s", header, got, want)
		}
	}
}

// TestLateAttemptOfItems checks that a repeated POST /items adds a removed item again, unless it has a key.
func TestLateAttemptOfItems(t *testing.T) {
	for want, header := range map[string][]string{`{"count":1}`: nil, `{"count":0}`: {keyHeader, "k"}} {
		h := newTestHandler(t)
		const body = `[{"id":"a","tenant":"t"}]`
		doRequest(h, "POST", "/items", body, header...)
		doRequest(h, "DELETE", "/v1/tenants/t/sets/items/items/a", "")
		status, _, _ := doRequest(h, "POST", "/items", body, header...)
		if _, got, _ := doRequest(h, "GET", "/items/t/count", ""); status != http.StatusOK || got != want {
			t.Errorf("header %q: got status %d and %s, want 200 and %s", header, status, got, want)
		}
	}
}
