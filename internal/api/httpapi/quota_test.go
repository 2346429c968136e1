package httpapi

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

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
		quotas = `{"quotas":[{"name":"a/b","step":"day","limit":2.5}]`
		check  = "GET /quotas/a%2Fb?step=day"
		day    = `{"name":"a/b","step":"day","period":"2030-01-15T00:00:00+05:30",` +
			`"resetAt":"2030-01-16T00:00:00+05:30","resetInMs":90500,"limit":2.5,`
		credits = `"name":"credits","step":"total"`
		times   = `"expiresAt":"2030-01-16T00:08:30+05:30","settleBy":"2030-01-17T00:08:30+05:30"`
	)
	one := func(fields string) string { return `{"quotas":[{"name":"x","step":"day","limit":9},{` + fields + `}]}` }
	batch := func(rest string) string {
		return `{"requests":[{"id":"a","consume":{"quotas":[{"name":"x","step":"day","limit":9}]}},` + rest + `]}`
	}
	for _, row := range []struct {
		request, body, key string
		status             int
		want               string // a part of the body
	}{
		{
			"POST /consume", quotas + `}`, "k", 200,
			`{"quotas":[` + day + `"used":1,"reserved":0,"remaining":1.5}],"replayed":false}`,
		},
		{
			"PUT /reservations/%2F", quotas + `,"amount":1.25}`, "", 200,
			`{"id":"/","state":"open","amount":1.25,"settled":0,` + times + `,"quotas":[` + day +
				`"used":1,"reserved":1.25,"remaining":0.25,"amount":1.25,"settled":0}]`,
		},
		{"POST /consume", quotas + `}`, "k", 200, `"used":1,"reserved":0,"remaining":1.5}],"replayed":true}`},
		{"POST /consume?int64=string", quotas + `}`, "k", 200, `"resetInMs":"90500","limit":"2.5","used":"1",`},
		{"POST /consume", quotas + `,"amount":2}`, "k", 422, "id-reused"},
		// Only the reservation is in the way.
		{"POST /consume", quotas + `}`, "", 409, `{"type":"urn:quipu:problem:quota-exceeded"`},
		{"POST /consume", quotas + `,"amount":2}`, "", 409, `{"type":"urn:quipu:problem:quota-exceeded"`},
		{
			"POST /consume", quotas + `}`, "", 409,
			`"not_applied","retryable":false,"quota":` + day + `"used":1,"reserved":1.25,`,
		},
		{
			"PUT /reservations/r", quotas + `}`, "", 409,
			`quota \"a/b\" exceeded: 1 requested, but 0.25 of 2.5 per day remaining`,
		},
		{"POST /consume", quotas + `,"amount":3}`, "", 409, `waiting cannot help","field":"amount"`},
		{check + "&limit=2.5&amount=0.25", "", "", 200, day + `"used":1,"reserved":1.25,"remaining":0.25}`},
		{check + "&limit=2.5&amount=0.26", "", "", 409, `"quota":` + day},
		{check + "&limit=2&int64=string", "", "", 200, `"limit":"2","used":"1","reserved":"1.25","remaining":"0"`},
		{"GET /quotas/x?step=month&limit=1&startDate=2020-03-31", "", "", 200, `"period":"2029-12-31T00:00:00+05:30"`},
		{"GET /quotas", "", "", 200, `{"quotas":[` + day + `"used":1,"reserved":1.25,"remaining":0.25}],"cursor":""}`},
		{"GET /quotas?prefix=b", "", "", 200, `{"quotas":[],"cursor":""}`},
		{
			"GET /reservations", "", "", 200,
			`{"reservations":[{"id":"/","amount":1.25,"expiresAt":"2030-01-16T00:08:30+05:30"}],"cursor":""}`,
		},
		{"GET /metrics/quotas", "", "", 200, `# HELP quipu_quota_limit Limit of the last admitted request.
# TYPE quipu_quota_limit gauge
quipu_quota_limit{quota="a/b",step="day"} 2.5
# HELP quipu_quota_reserved Amount of the open reservations.
# TYPE quipu_quota_reserved gauge
quipu_quota_reserved{quota="a/b",step="day"} 1.25
# HELP quipu_quota_used Amount used in the current period.
# TYPE quipu_quota_used gauge
quipu_quota_used{quota="a/b",step="day"} 1
`},
		{"POST /reservations/%2F/settle", `{}`, "", 400, `"field":"amount"`},
		{
			"POST /reservations/%2F/settle", `{"amount":2}`, "", 200,
			`"used":3,"reserved":0,"remaining":0,"amount":1.25,"settled":2}]`,
		},
		{
			"POST /reservations/%2F/settle", `{"amount":0}`, "", 409,
			`"reservation":{"id":"/","state":"settled","amount":1.25,"settled":2,`,
		},
		{"PUT /reservations/%2F", quotas + `,"amount":1.25}`, "", 409, `problem:reservation-closed`},
		{"GET /reservations/%2F", "", "", 200, `"state":"settled"`},
		{"GET /reservations", "", "", 200, `{"reservations":[],"cursor":""}`},
		{"GET /reservations/r", "", "", 404, `problem:no-reservation`},
		{"POST /reservations/r/settle", `{"amount":0}`, "", 404, `problem:no-reservation`},

		{
			"PUT /reservations/s",
			`{"quotas":[{"name":"calls","step":"day","limit":9},{` + credits + `,"limit":900,"amount":500}]}`, "", 200,
			`"amount":1,"settled":0},{` + credits +
				`,"limit":900,"used":0,"reserved":500,"remaining":400,"amount":500,"settled":0}]`,
		},
		{"GET /quotas/credits?step=total&limit=900&amount=401", "", "", 409, `remaining while open reservations hold 500"`},
		{
			"PUT /quotas/credits?step=total", `{"used":0.5}`, "set", 200,
			`{` + credits + `,"limit":900,"used":0.5,"reserved":500,`,
		},
		{"DELETE /quotas/credits?step=total", "", "", 409, `problem:reservation-open`},
		{"POST /reservations/s/settle", `{"amount":420}`, "", 400, `give each its own amount","field":"amount"`},
		{"POST /reservations/s/settle", `{"amount":1,"quotas":[{` + credits + `}]}`, "", 400, `"field":"quotas/0/amount"`},
		{
			"POST /reservations/s/settle", `{"amount":1,"quotas":[{` + credits + `,"amount":420}]}`,
			"", 200, `"used":420.5,"reserved":0`,
		},
		{"DELETE /quotas/credits?step=total", "", "set", 422, `id-reused`},
		{"DELETE /quotas/credits?step=total", "", "", 200, `{"deleted":true}`},
		{"DELETE /quotas/credits?step=total", "", "", 200, `{"deleted":false}`},
		{"PUT /quotas/credits?step=total", `{"used":1}`, "", 404, `problem:no-quota`},
		{"PUT /quotas/calls?step=day", `{"used":0,"ifUsed":"77"}`, "", 412, `"field":"ifUsed"`},
		{"PUT /quotas/calls?step=day", `{}`, "", 400, `"field":"used"`},
		{"PUT /quotas/calls?step=day", `{"used":-1}`, "", 400, `"field":"used"`},
		{"PUT /quotas/calls?step=day", `{"used":1,"ifUsed":-1}`, "", 400, `"field":"ifUsed"`},
		{"DELETE /quotas/calls", "", "", 400, `"field":"step"`},

		// The amount 0 is admitted, although a/b is above its limit.
		{"POST /consume", quotas + `,"amount":0}`, "", 200, `"used":3,`},
		{check + "&limit=2.5&amount=0", "", "", 200, `"used":3,`},
		{
			"POST /consume",
			`{"quotas":[{"name":"calls","step":"day","limit":9},{"name":"a/b","step":"day","limit":2.5,"amount":0}]}`,
			"", 200, `"used":2,"reserved":0,"remaining":7},` + day + `"used":3,`,
		},
		{"PUT /reservations/free", quotas + `,"amount":0}`, "", 200, `"state":"open","amount":0,`},
		{"DELETE /quotas/a%2Fb?step=day", "", "", 409, `problem:reservation-open`},
		{"PUT /reservations/free", quotas + `,"amount":0,"ttlMs":3600000}`, "", 422, `id-reused`},
		{"POST /reservations/free/settle", `{"amount":4}`, "", 200, `"used":7,`},

		{"POST /quota-batch", `{}`, "", 400, `"field":"requests"`},
		{
			"POST /quota-batch", batch(`{}` + strings.Repeat(",{}", limit.QuotaBatchRequests-1)),
			"", 413, `requests has more than 100`,
		},
		{"POST /quota-batch", batch(`{"consume":` + quotas + `}}`), "k", 400, `"field":"requests/1/id"`},
		{"POST /quota-batch", batch(`{"reserve":` + quotas + `}}`), "", 400, `"field":"requests/1/id"`},
		{"POST /quota-batch", batch(`{"id":"b"}`), "", 400, `only one of them`},
		{
			"POST /quota-batch", batch(`{"id":"b","consume":` + quotas + `},"settle":{"amount":1}}`),
			"", 400, `only one of them`,
		},
		{"POST /quota-batch", batch(`{"id":"b","settle":{"amount":-1}}`), "", 400, `"field":"requests/1/settle/amount"`},

		{"POST /consume", ``, "", 400, `"field":"quotas"`},
		{
			"POST /consume", `{"quotas":[{}` + strings.Repeat(",{}", limit.QuotasPerRequest) + `]}`,
			"", 413, `quotas has more than 8`,
		},
		{"POST /consume", one(`"name":"x","step":"day","limit":1`), "", 400, `more than once`},
		{"POST /consume", one(`"name":"y","step":"day","limit":1,"amount":-1`), "", 400, `"field":"quotas/1/amount"`},
		{"POST /consume", one(`"step":"day","limit":1`), "", 400, `"field":"quotas/1/name"`},
		{"POST /consume", one(`"name":"y","step":"decade","limit":1`), "", 400, `"field":"quotas/1/step"`},
		{"POST /consume", one(`"name":"y","step":"day"`), "", 400, `"field":"quotas/1/limit"`},
		{"POST /consume", one(`"name":"y","step":"day","limit":1e19`), "", 400, `"field":"quotas/1/limit"`},
		{
			"POST /consume", one(`"name":"y","step":"day","limit":1,"startDate":"2030-01-02"`), "",
			400, `"field":"quotas/1/startDate"`,
		},
		{
			"POST /consume", one(`"name":"y","step":"year","limit":1,"startDate":"2030-02-29"`),
			"", 400, `"field":"quotas/1/startDate"`,
		},
		{
			"POST /consume", one(`"name":"y","step":"year","limit":1,"start":"2030-02-01"`), "", 400, `"field":"quotas/1/start"`,
		},
		{"POST /consume", quotas + `,"amount":null}`, "", 400, `"field":"amount"`},
		{"POST /consume", quotas + `,"amount":-1e-18}`, "", 400, `"field":"amount"`},
		{"POST /consume", quotas + `}`, "a b", 400, `"field":"Idempotency-Key"`},
		{"PUT /reservations/r", quotas + `,"ttlMs":0}`, "", 400, `"field":"ttlMs"`},
		{"PUT /reservations/r", quotas + `,"timeoutMs":1}`, "", 400, `"field":"timeoutMs"`},
		{"PUT /reservations/%00", quotas + `}`, "", 400, `"field":"id"`},
		{check, "", "", 400, `"field":"limit"`},
		{check + "&limit=NaN", "", "", 400, `"field":"limit"`},
		{check + "&limit=1&amount=", "", "", 400, `"field":"amount"`},
		{check + "&limit=1&startDate=", "", "", 400, `"field":"startDate"`},
		{"GET /quotas?prefix=x", "", "", 200, `{"quotas":[],`},
	} {
		var header []string
		if row.key != "" {
			header = []string{"Idempotency-Key", row.key}
		}
		method, path, _ := strings.Cut(row.request, " ")
		status, body, got := doRequest(h, method, "/v1/tenants/t"+path, row.body, header...)
		if status != row.status || !strings.Contains(body, row.want) {
			t.Errorf("%s %s: got %d %s, want %d %s", row.request, row.body, status, body, row.status, row.want)
		}
		if got.Get("Idempotency-Replayed") != "" != strings.Contains(body, `"replayed":true}`) ||
			got.Get("Retry-After") != "" {
			t.Errorf("%s %s: got the headers %v with %s", row.request, row.body, got, body)
		}
	}
}

// TestQuotaBatch checks that each request has the same response alone and in a batch, also if it
// was first sent the other way.
func TestQuotaBatch(t *testing.T) {
	const quotas = `{"quotas":[{"name":"q","step":"day","limit":3}]`
	requests := []struct{ action, id, body string }{
		{"consume", "a", quotas + `}`}, {"consume", "a", quotas + `}`}, {"consume", "a", quotas + `,"amount":2}`},
		{"reserve", "a", quotas + `,"amount":2}`}, {"consume", "b", quotas + `}`},
		{"settle", "a", `{"amount":0.5}`}, {"settle", "a", `{"amount":1}`}, {"settle", "b", `{"amount":1}`},
		{"consume", "b", quotas + `}`}, {"consume", "01A00000-0000-7000-8000-00000000000A", quotas + `,"amount":0.1}`},
	}
	alone := func(h http.Handler) string {
		var results []string
		for _, r := range requests {
			method, path, field := "POST", "/consume", "consumption"
			switch r.action {
			case "reserve":
				method, path, field = "PUT", "/reservations/"+r.id, "reservation"
			case "settle":
				path, field = "/reservations/"+r.id+"/settle", "reservation"
			}
			status, body, _ := doRequest(h, method, "/v1/tenants/t"+path, r.body, "Idempotency-Key", r.id)
			if status != http.StatusOK {
				field = "error"
			}
			results = append(results, fmt.Sprintf(`{%q:%s}`, field, strings.TrimSpace(body)))
		}
		return `{"results":[` + strings.Join(results, ",") + `]}`
	}
	together := func(h http.Handler) string {
		var list []string
		for _, r := range requests {
			list = append(list, fmt.Sprintf(`{"id":%q,%q:%s}`, r.id, r.action, r.body))
		}
		_, body, _ := doRequest(h, "POST", "/v1/tenants/t/quota-batch", `{"requests":[`+strings.Join(list, ",")+`]}`,
			"Idempotency-Key", "k")
		return strings.TrimSpace(body)
	}
	first, second := newQuotaServer(t, nil).Handler(), newQuotaServer(t, nil).Handler()
	for range 2 {
		if got, want := together(first), alone(second); got != want || !strings.Contains(got, `"used":2.5`) {
			t.Errorf("got  %s\nwant %s", got, want)
		}
		first, second = second, first
	}
}

// failingOps is a backend whose operations fail with the given codes.
type failingOps struct {
	Backend
	codes [2]quipu.Code
}

func (b failingOps) Do(_ context.Context, _ []store.Op, _ []store.Group, results []store.Result) {
	results[0].Code, results[1].Code = b.codes[0], b.codes[1]
}

// TestQuotaBatchStatus checks that a batch has an error status only if that status is true of every request.
func TestQuotaBatchStatus(t *testing.T) {
	const body = `{"requests":[{"id":"a","settle":{"amount":1}},{"id":"b","settle":{"amount":1}}]}`
	for codes, want := range map[[2]quipu.Code]int{
		{quipu.CodeNotReady, quipu.CodeNotReady}:   503,
		{quipu.CodeUnknown, quipu.CodeUnknown}:     504,
		{quipu.CodeForbidden, quipu.CodeForbidden}: 403,
		{quipu.CodeNotReady, quipu.CodeUnknown}:    200,
		{quipu.CodeIDReused, quipu.CodeIDReused}:   200,
	} {
		s, err := New(Config{Backend: failingOps{untouchable{}, codes}})
		if err != nil {
			t.Fatal(err)
		}
		if status, response, _ := doRequest(s.Handler(), "POST", "/v1/tenants/t/quota-batch", body); status != want {
			t.Errorf("%v: got %d %s, want %d", codes, status, response, want)
		}
	}
}

func TestScrapeQuotasInPages(t *testing.T) {
	const requests = limit.ListPage/2 + 1
	h := newQuotaServer(t, nil).Handler()
	for i := range requests {
		body := fmt.Sprintf(`{"quotas":[{"name":"\"%d","step":"day","limit":1},{"name":"\"%[1]d","step":"year","limit":1}]}`,
			i)
		doRequest(h, "POST", "/v1/tenants/t/consume", body)
	}
	_, body, _ := doRequest(h, "GET", "/v1/tenants/t/metrics/quotas", "")
	if got := strings.Count(body, `quipu_quota_used{quota="\"`); got != 2*requests || strings.Count(body, "# TYPE") != 3 {
		t.Errorf("got %d quotas, want %d: %.300s", got, 2*requests, body)
	}
	if _, body, _ := doRequest(h, "GET", "/v1/tenants/t/metrics", ""); body != "" {
		t.Errorf("the scrape of the counters has %.300s", body)
	}
}

func TestQuotaRateLimit(t *testing.T) {
	for _, route := range (quotaAPI{}).routes() {
		limits := new(limit.Tenants)
		limits.Set(limit.PerTenant{"t": 1}, nil)
		debt := make([]store.Op, 10_000)
		for i := range debt {
			debt[i].Tenant = "t"
		}
		limits.Admit(debt)
		_, body, _ := doRequest(newQuotaServer(t, limits).Handler(), route.method,
			examples[route.id].path, examples[route.id].body)
		if !strings.Contains(body, "problem:rate-limited") {
			t.Errorf("%s: got %s, want rate-limited", route.id, body)
		}
	}
}

// FuzzQuotaRequests checks that any request gets a definite response, and that only an admitted
// request changes a quota.
func FuzzQuotaRequests(f *testing.F) {
	f.Add(`{"quotas":[{"name":"a","step":"day","limit":2.5}],"amount":0.5}`, `{"amount":3}`)
	f.Add(`{"quotas":[{"name":"a","step":"year","limit":9,"startDate":"9999-12-31"}]}`, `{"amount":9223372036854775807.9}`)
	f.Add(`{"quotas":[{"name":"a","step":"day","limit":0}],"ttlMs":1}`, `{"amount":-1}`)
	f.Add(`{"quotas":[{"name":"a","step":"total","limit":9,"amount":2}]}`,
		`{"quotas":[{"name":"a","step":"total","amount":3}]}`)
	f.Add(`{"quotas":[{"name":"a","step":"total","limit":9}]}`, `{"used":9223372036854775807.9}`)
	s := newQuotaServer(f, nil)
	s.cfg.AllowFlush = allowFlush
	h := s.newHandler(s.routeTable())
	f.Fuzz(func(t *testing.T, body, settlement string) {
		if status, response, _ := doRequest(h, "DELETE", "/v1/tenants/t", ""); status != 200 {
			t.Fatalf("delete the tenant: got %d %s", status, response)
		}
		send := func(method, path, body string) (out quotasJSON) {
			status, response, _ := doRequest(h, method, "/v1/tenants/t"+path, body)
			if status >= 500 || status == 200 && json.Unmarshal([]byte(response), &out) != nil {
				t.Fatalf("%s: got %d %s", path, status, response)
			}
			return out
		}
		admitted := max(len(send("POST", "/consume", body).Quotas), len(send("PUT", "/reservations/r", body).Quotas))
		send("POST", "/reservations/r/settle", settlement)
		send("PUT", "/quotas/a?step=total", settlement)
		if listed := send("GET", "/quotas", "").Quotas; len(listed) != admitted {
			t.Errorf("got %+v after requests that were admitted by %d quotas", listed, admitted)
		}
		send("POST", "/quota-batch", `{"requests":[{"id":"s","reserve":`+body+`},{"id":"s","settle":`+settlement+`}]}`)
		send("DELETE", "/quotas/a?step=total", "")
	})
}
