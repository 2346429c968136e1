package httpapi

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// TestExpectedCluster checks that a request for another cluster is not applied, and that the response does
// not reveal the node's cluster.
func TestExpectedCluster(t *testing.T) {
	const own, other = "0123456789abcdef0123456789abcdef", "ffffffffffffffffffffffffffffffff"
	const counter = "/v1/tenants/default/counters/hits"
	_, s := startServer(t, Config{ClusterID: own})
	for _, tc := range []struct {
		method, path, header string
		status               int
		body                 string
	}{
		{"GET", "/livez", "", 200, "ok"},
		{"GET", "/livez?cluster=" + own, "", 200, "ok"},
		{"GET", "/readyz?cluster=" + own, own, 200, "ready"},
		{"GET", "/livez?cluster=" + other, "", 503, "another cluster"},
		{"GET", "/readyz?cluster=" + other, own, 503, "another cluster"},
		{"GET", "/readyz?cluster=" + own, other, 503, "another cluster"},
		{"GET", "/readyz?cluster=", "", 503, "another cluster"},
		{"POST", counter + "/add", own, 200, `"value":1`},
		{"POST", counter + "/add", other, 503, `"outcome":"not_applied"`},
		{"POST", "/v1/tenants/default/counters/%2F/add", other, 503, `"outcome":"not_applied"`},
		{"GET", counter, other, 503, "another cluster"},
		{"GET", counter, "", 200, `"value":1`},
	} {
		r := httptest.NewRequest(tc.method, tc.path, strings.NewReader("{}"))
		if tc.header != "" {
			r.Header.Set(clusterHeader, tc.header)
		}
		w := httptest.NewRecorder()
		s.Handler().ServeHTTP(w, r)
		body := w.Body.String()
		if w.Code != tc.status || !strings.Contains(body, tc.body) {
			t.Errorf("%s %s for cluster %q: got %d %s, want %d with %q",
				tc.method, tc.path, tc.header, w.Code, body, tc.status, tc.body)
		}
		if w.Code != http.StatusOK && strings.Contains(body, own) {
			t.Errorf("%s %s: the response reveals the cluster ID: %s", tc.method, tc.path, body)
		}
	}
	if got := s.Stats().OtherCluster; got != 7 {
		t.Errorf("got %d requests for another cluster, want 7", got)
	}
}
