package httpapi

import (
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu/internal/auth/authtest"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

func newLimitedHandler(t *testing.T, rates, maxNames limit.PerTenant) http.Handler {
	t.Helper()
	cfg := Config{Limits: new(limit.Tenants)}
	cfg.Limits.Set(rates, maxNames)
	p, err := pool.New(pool.Config{Store: memstore.New(memstore.Config{}), Limits: cfg.Limits})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Close)
	cfg.Backend = p
	s, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return s.Handler()
}

// TestRateLimit checks that each kind of request is charged once, and is rejected without any effect.
func TestRateLimit(t *testing.T) {
	for _, row := range []struct{ method, path, body, retryAfter string }{
		{"POST", "/v1/tenants/a/counters/c/add", "", "1"},
		{"GET", "/v1/tenants/a/sets/s/items", "", "1"},
		{"GET", "/v1/tenants/a/counters?consistency=stale", "", "1"},
		{"GET", "/items/a/count", "", "1"},
		{"POST", "/v1/tenants/a/events", `{"events":[{"id":"1","name":"c"},{"id":"2","name":"c"}]}`, "2"},
		{"GET", "/v1/tenants/a/usage?name=c", "", "1"},
		{"GET", "/v1/tenants/a/usage/names", "", "1"},
		{"GET", "/v1/tenants/a/services", "", "1"},
		{"PUT", "/v1/tenants/a/usage/closed", `{"before":"1999-01-01"}`, "1"},
		{"DELETE", "/v1/tenants/a/subjects/ann", "", "1"},
		{"GET", "/v1/tenants/a/time-zone", "", "1"},
		{"PUT", "/v1/tenants/a/time-zone", `{"timeZone":"UTC"}`, "1"},
		{"POST", "/v1/tenants/a/sets/s/items", `{"items":["x","y"]}`, "2"},
		{"POST", "/items", `[{"id":"x","tenant":"free"},{"id":"x","tenant":"a"}]`, "1"},
		{"POST", "/v1/batch", `[{"op":"add","tenant":"free","name":"c"},{"op":"add","tenant":"a","name":"c"}]`, "1"},
		{"POST", "/v1/batch", string(jsonArray(`{"op":"get","tenant":"a","name":"c"}`, 7)), "7"},
	} {
		synctest.Test(t, func(t *testing.T) {
			h := newLimitedHandler(t, limit.PerTenant{"a": 1}, nil)
			if status, body, _ := doRequest(h, row.method, row.path, row.body); status != http.StatusOK {
				t.Fatalf("%v: got %d %s, want 200", row, status, body)
			}
			_, before, _ := doRequest(h, "GET", "/v1/tenants/free/counters", "")
			status, body, header := doRequest(h, row.method, row.path, row.body)
			if status != http.StatusTooManyRequests || header.Get("Retry-After") != row.retryAfter ||
				!strings.Contains(body, `tenant \"a\" has exceeded its limit of 1 `) || !strings.Contains(body, `"not_applied"`) {
				t.Errorf("%v: got %d, Retry-After %q, %s", row, status, header.Get("Retry-After"), body)
			}
			if _, after, _ := doRequest(h, "GET", "/v1/tenants/free/counters", ""); after != before {
				t.Errorf("%v: the rejected request changed %s to %s", row, before, after)
			}
			wait, _ := time.ParseDuration(row.retryAfter + "s")
			time.Sleep(wait)
			if status, body, _ := doRequest(h, row.method, row.path, row.body); status != http.StatusOK {
				t.Errorf("%v, after Retry-After: got %d %s, want 200", row, status, body)
			}
		})
	}
}

func TestNameLimit(t *testing.T) {
	h := newLimitedHandler(t, nil, limit.PerTenant{"a": 1})
	const message = `tenant \"a\" has reached its limit of 1 names`
	const batch = `[{"op":"add","tenant":"a","name":"c"},{"op":"add","tenant":"a","name":"new"}]`
	for _, row := range []struct {
		method, path, body string
		status             int
		want               string
	}{
		{"POST", "/v1/tenants/a/counters/c/add", "", 200, `"value":1`},
		{"POST", "/v1/tenants/a/counters/new/add", "", 409, message},
		{"POST", "/items", `[{"id":"x","tenant":"free"},{"id":"x","tenant":"a"}]`, 409, message},
		{"GET", "/items/free/count", "", 200, `{"count":0}`},
		{"POST", "/v1/batch?atomic=true", batch, 409, message},
		{"POST", "/v1/batch", batch, 200, message},
		{"GET", "/v1/tenants/a/counters/c", "", 200, `"value":2`},
		{"GET", "/v1/tenants/a/counters/new", "", 404, "not-found"},
	} {
		status, body, _ := doRequest(h, row.method, row.path, row.body)
		if status != row.status || !strings.Contains(body, row.want) {
			t.Errorf("%v: got %d %s", row, status, body)
		}
	}
}

// TestForbiddenRequestsAreNotCharged checks that a token can neither use up nor observe another tenant's limit.
func TestForbiddenRequestsAreNotCharged(t *testing.T) {
	limits := new(limit.Tenants)
	limits.Set(limit.PerTenant{"other": 1}, nil)
	s := newSecuredServer(t, authtest.New(t), func(c *Config) { c.Limits = limits })
	batch := string(jsonArray(`{"op":"add","tenant":"other","name":"c"}`, 1000))
	for i, row := range []struct {
		caller string
		status int
	}{{"write-t", 403}, {"write-all", 200}, {"write-t", 403}, {"write-all", 429}} {
		if status, body, _ := s.do(row.caller, "POST", "/v1/batch", batch); status != row.status {
			t.Errorf("request %d by %s: got %d %.100s, want %d", i, row.caller, status, body, row.status)
		}
	}
}
