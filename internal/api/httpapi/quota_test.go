package httpapi

import (
	"encoding/json"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

const quotaPath = "/v1/tenants/t/quotas/a%2Fb"

// newQuotaServer returns a server whose clock stands at 23:58:29.5 in its time zone.
func newQuotaServer(t testing.TB, limits *limit.Tenants) *Server {
	now := func() time.Time { return time.Date(2030, 1, 15, 18, 28, 29, 500e6, time.UTC) }
	p, err := pool.New(pool.Config{Store: memstore.New(memstore.Config{Now: now})})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Close)
	s, err := New(Config{Backend: p, Limits: limits, Metering: metering.Config{TimeZone: "Asia/Kolkata"}})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func TestQuotaRoutes(t *testing.T) {
	h := newQuotaServer(t, nil).Handler()
	const (
		day    = `{"period":"2030-01-15T00:00:00+05:30","resetAt":"2030-01-16T00:00:00+05:30","resetInMs":90500,"limit":2.5,`
		denied = `quota-exceeded","title":"Too Many Requests","status":429,`
		refund = `{"step":"day","limit":2.5,"amount":5,"period":"2030-01-15T00:00:00+05:30"}`
	)
	for _, row := range []struct {
		path, body, key string
		status          int
		want            string
	}{
		{"/consume", `{"step":"day","limit":2.5}`, "k", 200, day + `"used":1,"remaining":1.5,"applied":1,"replayed":false}`},
		{"/consume", `{"step":"day","limit":2.5,"amount":1.25}`, "", 200, `"used":2.25,"remaining":0.25,"applied":1.25`},
		{"/consume", `{"step":"day","limit":2.5}`, "k", 200, day + `"used":1,"remaining":1.5,"applied":1,"replayed":true}`},
		{"/consume", `{"step":"day","limit":2.5,"amount":2}`, "k", 422, "id-reused"},
		{"/consume", `{"step":"day","limit":2.5}`, "", 429, denied + `"detail":"quota exceeded: 1 requested, but 0.25 of 2.5 remaining`},
		{"/consume", `{"step":"day","limit":2.5}`, "", 429, `"not_applied","retryable":false,"quota":` + day + `"used":2.25,"remaining":0.25,`},
		{"/consume", `{"step":"day","limit":2.5,"amount":3}`, "", 429, `can never be granted","field":"amount"`},
		{"?step=day&limit=2.5", "", "", 200, day + `"used":2.25,"remaining":0.25,"applied":0,"replayed":false}`},
		{"?step=day&limit=2&int64=string", "", "", 200, `"limit":"2","used":"2.25","remaining":"0"`},
		{"/consume?int64=string", `{"step":"day","limit":2.5}`, "k", 200, `"resetInMs":"90500","limit":"2.5","used":"1",`},
		{"/consume?int64=string", `{"step":"day","limit":2.5}`, "", 429, `"resetInMs":"90500","limit":"2.5","used":"2.25",`},
		{"?step=day&limit=2.5&amount=0.25", "", "", 200, `"used":2.25`},
		{"?step=day&limit=2.5&amount=0.26", "", "", 429, denied},
		{"/refund", refund, "k", 200, day + `"used":0,"remaining":2.5,"applied":2.25,"replayed":false}`},
		{"/refund", refund, "k", 200, `"applied":2.25,"replayed":true}`},

		{"/consume", ``, "", 400, `"field":"step"`},
		{"/consume", `{"step":"week","limit":1}`, "", 400, `"field":"step"`},
		{"/consume", `{"step":"day"}`, "", 400, `"field":"limit"`},
		{"/consume", `{"step":"day","limit":1e19}`, "", 400, `"field":"limit"`},
		{"/consume", `{"step":"day","limit":1,"amount":null}`, "", 400, `"field":"amount"`},
		{"/consume", `{"step":"day","limit":1,"amount":1e-19}`, "", 400, `"field":"amount"`},
		{"/consume", refund, "", 400, `"field":"period"`},
		{"/consume", `{"step":"day","limit":1}`, "a b", 400, `"field":"Idempotency-Key"`},
		{"/refund", `{"step":"day","limit":1}`, "", 400, `"field":"period"`},
		{"/refund", `{"step":"day","limit":1,"period":"2030-01-15T00:00:00Z"}`, "", 400, "begins at 2030-01-15T00:00:00+05:30"},
		{"?step=day", "", "", 400, `"field":"limit"`},
		{"?step=day&limit=NaN", "", "", 400, `"field":"limit"`},
		{"?step=day&limit=1&amount=", "", "", 400, `"field":"amount"`},
		{"?step=day&limit=1", "", "", 200, `"used":0,`},
	} {
		method, header := "POST", []string{}
		if row.path[0] == '?' {
			method = "GET"
		}
		if row.key != "" {
			header = []string{"Idempotency-Key", row.key}
		}
		status, body, got := doRequest(h, method, quotaPath+row.path, row.body, header...)
		if status != row.status || !strings.Contains(body, row.want) {
			t.Errorf("%s %s: got %d %s, want %d %s", row.path, row.body, status, body, row.status, row.want)
		}
		if (got.Get("Retry-After") == "91") != (status == 429) || got.Get("Idempotency-Replayed") != "" != strings.Contains(body, `:true}`) {
			t.Errorf("%s %s: got the headers %v with %s", row.path, row.body, got, body)
		}
	}
}

func TestQuotaRateLimit(t *testing.T) {
	for _, id := range []string{"consumeQuota", "refundQuota", "checkQuota"} {
		limits := new(limit.Tenants)
		limits.Set(limit.PerTenant{"t": 1}, nil)
		debt := make([]quipu.Op, 10_000)
		for i := range debt {
			debt[i].Tenant = "t"
		}
		limits.Admit(debt)
		method := map[bool]string{true: "GET", false: "POST"}[id == "checkQuota"]
		_, body, _ := doRequest(newQuotaServer(t, limits).Handler(), method, examples[id].path, examples[id].body)
		if !strings.Contains(body, "problem:rate-limited") {
			t.Errorf("%s: got %s, want rate-limited", id, body)
		}
	}
}

// FuzzQuotaRequests checks that any request gets a definite response, and that only a granted consume uses the quota.
func FuzzQuotaRequests(f *testing.F) {
	f.Add(`{"step":"day","limit":2.5,"amount":0.5}`, "1")
	f.Add(`{"step":"day","limit":0,"amount":9223372036854775807.9}`, "1e18")
	f.Add(`{"step":"month","limit":1,"period":"9998-12-01T00:00:00+05:30"}`, "-1")
	s := newQuotaServer(f, nil)
	s.cfg.AllowFlush = allowFlush
	h := s.newHandler(s.routeTable())
	f.Fuzz(func(t *testing.T, body, limit string) {
		if status, response, _ := doRequest(h, "DELETE", "/v1/tenants/t", ""); status != 200 {
			t.Fatalf("delete the tenant: got %d %s", status, response)
		}
		send := func(method, path, body string) (q struct{ Used, Applied, Limit quipu.Decimal }) {
			status, response, _ := doRequest(h, method, quotaPath+path, body)
			if status != 200 && status != 400 && status != 429 || status == 200 && json.Unmarshal([]byte(response), &q) != nil {
				t.Fatalf("%s: got %d %s", path, status, response)
			}
			return q
		}
		refunded, consumed := send("POST", "/refund", body), send("POST", "/consume", body)
		send("GET", "?step=day&limit="+url.QueryEscape(limit), "")
		var used quipu.Decimal
		for step := metering.Minute; step <= metering.Month; step++ {
			used, _ = used.Add(send("GET", "?limit=0&step="+step.String(), "").Used)
		}
		if refunded.Applied.Sign() != 0 || used != consumed.Applied || used.Cmp(consumed.Limit) > 0 {
			t.Errorf("used %v after the refund %+v and the consume %+v", used, refunded, consumed)
		}
	})
}
