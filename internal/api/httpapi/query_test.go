package httpapi

import (
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
)

// TestEveryQueryParameter sends each parameter of each route, including future ones, empty and misspelled.
func TestEveryQueryParameter(t *testing.T) {
	s, err := New(fullConfig(t))
	if err != nil {
		t.Fatal(err)
	}
	seed(s.cfg.Backend)
	for _, route := range s.routeTable() {
		example := examples[route.id]
		send := func(name, value string) (status int, body string) {
			path, raw, _ := strings.Cut(example.path, "?")
			query, _ := url.ParseQuery(raw)
			query.Set(name, value)
			status, body, _ = doRequest(s.Handler(), route.method, path+"?"+query.Encode(), example.body)
			return status, body
		}
		parameters := route.query
		if route.isV1() {
			parameters = append(slices.Clip(parameters), int64Param)
		}
		for _, q := range parameters {
			status, body := send(q.name, "")
			want, wantText := http.StatusBadRequest, q.name+" must"
			switch q.name {
			case "prefix", "cursor":
				want, wantText = http.StatusOK, ""
			case "job": // it selects the senders without a name
				wantText = "step is required"
			case "cluster":
				want, wantText = http.StatusServiceUnavailable, "another cluster"
			}
			if status != want || !strings.Contains(body, wantText) {
				t.Errorf("%s with an empty %s: got %d %s, want %d with %q", route.id, q.name, status, body, want, wantText)
			}
			for _, typo := range []string{q.name + "s", q.name[1:], strings.ToUpper(q.name)} {
				if status, body := send(typo, "1"); status != http.StatusBadRequest ||
					!strings.Contains(body, typo+" is not a parameter") {
					t.Errorf("%s with the parameter %s: got %d %s, want 400 with its name", route.id, typo, status, body)
				}
			}
		}
	}
}

func TestProbeIgnoresUnrelatedParameters(t *testing.T) {
	if status, body, _ := doRequest(newTestHandler(t), "GET", "/livez?verbose&_=1767225600", ""); status != http.StatusOK {
		t.Errorf("got %d %s, want 200", status, body)
	}
}
