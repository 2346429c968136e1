package httpapi

import (
	"encoding/json"
	"log/slog"
	"maps"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu/internal/limit"
)

func TestEventsAndUsage(t *testing.T) {
	const tenant = "/v1/tenants/t"
	const events = `{"events":[{"id":"1","name":"c","labels":{"b":"2","a":"1"},"value":0.5},{"id":"2","name":"c"},` +
		`{"id":"3","name":"c","time":"0001-01-01T00:00:00Z"}]}`
	expectExchanges(t, []exchange{
		{"PUT", tenant + "/time-zone", `{"timeZone":"Local"}`, 400, `"field":"timeZone"`},
		{"PUT", tenant + "/time-zone", `{"timeZone":"Asia/Kolkata"}`, 200, `"fixed":true`},
		{"PUT", tenant + "/time-zone", `{"timeZone":"Asia/Kolkata"}`, 200, `"fixed":true`},
		{"PUT", tenant + "/time-zone", `{"timeZone":"UTC"}`, 409, `Asia/Kolkata`},
		{"PUT", "/v1/tenants/_t/time-zone", `{"timeZone":"UTC"}`, 403, `reserved`},
		{"POST", "/v1/tenants/_t/events", events, 403, `reserved`},
		{"POST", tenant + "/events", events, 200, `{"accepted":2,"duplicates":0,"rejected":1,`},
		{"POST", tenant + "/events", events, 200, `{"status":"duplicate"},{"status":"rejected","reason":"too-old"`},
		{"GET", tenant + "/usage?name=c&by=*", "", 200, `+05:30","labels":{"a":"1","b":"2"},"value":0.5}]}`},
		{"GET", tenant + "/usage?name=c&int64=string", "", 200, `"labels":{},"value":"1.5"}]}`},
		{"POST", tenant + "/events?int64=string", events, 200, `{"accepted":"0","duplicates":"2","rejected":"1",`},
		{"GET", tenant + "/time-zone?int64=string", "", 200, `"hourlyRetentionMs":"`},
		{"GET", tenant + "/usage?name=c&format=csv", "", 200, "T00:00:00+05:30,1.5\n"},
		{"GET", tenant + "/usage?name=c&format=xml", "", 400, `"field":"format"`},
		{"GET", tenant + "/usage/names", "", 200, `{"names":[{"name":"c","kind":"counter"}],"cursor":""}`},
	})
}

func TestRejectedEventsAreVisible(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		s, err := New(Config{Backend: newMemoryPool(t), Logger: slog.New(slog.NewTextHandler(&log, nil))})
		if err != nil {
			t.Fatal(err)
		}
		const events = `{"events":[{"id":"1","name":"c"},{"id":"1","name":"c","value":2},` +
			`{"id":"2","name":"d","labels":{"k":"v"},"time":"2999-01-01T00:00:00Z"},` +
			`{"id":"3","name":"d","time":"2999-01-01T00:00:00Z"}]}`
		for _, tenant := range []string{"a", "a", "b"} {
			doRequest(s.Handler(), "POST", "/v1/tenants/"+tenant+"/events", events)
		}
		for _, event := range []string{`{"id":"4","name":"c","subject":null}`, `{"name":"c"}`, `{`} {
			doRequest(s.Handler(), "POST", "/v1/tenants/a/events", `{"events":[`+event+`]}`)
		}
		want := map[string]uint64{
			"malformed": 3,
			"conflict":  3, "too-new": 6, "too-old": 0, "closed": 0, "erased": 0, "wrong-kind": 0,
			"overflow": 0, "too-many-names": 0,
		}
		if got := s.RejectedEvents(); !maps.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
		for _, line := range []string{
			"tenant=a name=c reason=conflict", "tenant=a name=d reason=too-new", "tenant=b name=d reason=too-new",
		} {
			if strings.Count(log.String(), line) != 1 {
				t.Errorf("want %q once in the log:\n%s", line, &log)
			}
		}
	})
}

func TestSubjectsAndClosing(t *testing.T) {
	const tenant = "/v1/tenants/t"
	const events = `{"events":[{"id":"1","name":"c","subject":"a/b","labels":{"k":"x"},"value":2},` +
		`{"id":"2","name":"c","subject":"bob","labels":{"k":"y"},"value":3},{"id":"3","name":"c","labels":{"k":"z"}}]}`
	today := time.Now().UTC().Truncate(24 * time.Hour)
	closing := `{"before":"` + today.Format(time.DateOnly) + `"}`
	late := `{"events":[{"id":"4","name":"c","time":"` + today.Add(-time.Second).Format(time.RFC3339) + `"}]}`
	expectExchanges(t, []exchange{
		{
			"PUT", tenant + "/usage/closed", `{"before":"2020-01-01T10:30:00Z"}`, 400,
			`2020-01-01T10:00:00Z and 2020-01-01T11:00:00Z`,
		},
		{"PUT", tenant + "/usage/closed", `{}`, 400, `"field":"before"`},
		{"GET", "/v1/tenants", "", 200, `"tenants":[]`},
		{"DELETE", tenant + "/subjects/nobody", "", 200, `{"erased":"nobody"}`},
		{"POST", tenant + "/events", events, 200, `{"accepted":3,`},
		{"GET", tenant + "/usage?name=c&step=total&label=k=x&label=k=z", "", 200, `"labels":{},"value":3}]}`},
		{"GET", tenant + "/usage?name=c&by=subject&top=1", "", 200, `"subject":"bob","labels":{},"value":3}]}`},
		{"GET", tenant + "/usage?name=c&by=subject&limit=1", "", 200, `"subject":"a/b","labels":{},"value":2}]}`},
		{"GET", tenant + "/usage?name=c&by=subject&limit=1", "", 200, `"closed":false,"cursor":"`},
		{"GET", tenant + "/usage?name=c&by=subject,k&format=csv", "", 200, "start,end,subject,k,value\n"},
		{"GET", tenant + "/usage?name=c&limit=1&format=csv", "", 400, `"field":"limit"`},
		{"PUT", tenant + "/usage/closed", closing, 200, `"closedBefore":"` + today.Format(time.RFC3339)},
		{"PUT", tenant + "/usage/closed", `{"before":"2020-01-01"}`, 409, `cannot be reopened`},
		{"PUT", "/v1/tenants/_t/usage/closed", closing, 403, `reserved`},
		{"POST", tenant + "/events", late, 200, `"reason":"closed"`},
		{"DELETE", tenant + "/subjects/a%2Fb", "", 200, `{"erased":"a/b"}`},
		{"DELETE", "/v1/tenants/_t/subjects/a", "", 403, `reserved`},
		{"POST", tenant + "/events", events, 200, `{"accepted":0,"duplicates":3,`},
		{"GET", tenant + "/usage?name=c&subject=a%2Fb", "", 200, `"rows":[]}`},
		{"GET", tenant + "/usage?name=c&step=total", "", 200, `"value":6}]}`},
	})
}

// malformedEvents maps events to the field that the error must name.
var malformedEvents = map[string]string{
	`{"name":"c"}`: "id", `{"id":"2"}`: "name", `{"id":"2","name":"c{"}`: "name", `{"id":"2","name":"\u0001zone"}`: "name",
	`{"id":"2","name":"c","value":1,"item":"x"}`: "value", `{"id":"2","name":"c","value":1e19}`: "value",
	`{"id":"2","name":"c","value":null}`: "value", `{"id":"2","name":"c","item":""}`: "item",
	`{"id":"2","name":"c","time":"2026-03-01"}`: "time", `{"id":"2","name":"c","labels":{"a b":"c"}}`: "labels",
	`{"id":"2","name":"c","labels":{"a":1}}`: "labels/a", `{"id":"2","name":"c","delta":2}`: "delta",
	`{"id":"2","name":"c","subject":""}`: "subject", `{"id":"2","name":"c","labels":{"subject":"ann"}}`: "labels",
	`{"id":"2","name":"c","subject":"` + strings.Repeat("s", limit.SubjectBytes+1) + `"}`: "subject",
}

// TestMalformedEvents checks that a malformed event is named, and that the valid event before it changes nothing.
func TestMalformedEvents(t *testing.T) {
	const path, valid = "/v1/tenants/t/events", `{"id":"1","name":"c"},`
	exchanges := []exchange{
		{"POST", path, `{"events":[]}`, 400, "at least one"},
		{"POST", path, `{"events":[` + strings.Repeat(valid, limit.BatchOps) + `{}]}`, 413, "more than 10000"},
	}
	for event, field := range malformedEvents {
		exchanges = append(exchanges, exchange{
			"POST", path, `{"events":[` + valid + event + `]}`, 400, `"field":"events/1/` + field + `"`,
		})
	}
	expectExchanges(t, append(exchanges, exchange{"GET", "/v1/tenants", "", 200, `"tenants":[]`}))
}

// FuzzEvents checks that a body is either rejected without any change, or that a retry of it counts nothing.
func FuzzEvents(f *testing.F) {
	f.Add(`{"events":[{"id":"1","name":"c","labels":{"a":"b"},"value":-0.5},` +
		`{"id":"2","name":"s","item":"x","time":"2026-03-01T00:00:00Z"}]}`)
	for event := range malformedEvents {
		f.Add(`{"events":[` + event + `]}`)
	}
	h := newTestHandler(f)
	f.Fuzz(func(t *testing.T, body string) {
		if status, response, _ := doRequest(h, "DELETE", "/v1/tenants/t", ""); status != 200 {
			t.Fatalf("delete the tenant: got %d %s", status, response)
		}
		status, got, _ := doRequest(h, "POST", "/v1/tenants/t/events", body)
		if status != 200 {
			_, tenants, _ := doRequest(h, "GET", "/v1/tenants", "")
			if status != 400 && status != 413 || strings.Contains(tenants, `"t"`) {
				t.Fatalf("got %d %s, and then %s", status, got, tenants)
			}
			return
		}
		var first, retry eventsResponseJSON
		_, again, _ := doRequest(h, "POST", "/v1/tenants/t/events", body)
		if json.Unmarshal([]byte(got), &first) != nil || json.Unmarshal([]byte(again), &retry) != nil ||
			len(retry.Results) != len(first.Results) {
			t.Fatalf("got %s, and then %s", got, again)
		}
		for i, result := range first.Results {
			if result.Status != "rejected" && retry.Results[i].Status != "duplicate" {
				t.Fatalf("event %d: got %s, and then %s", i, got, again)
			}
		}
	})
}
