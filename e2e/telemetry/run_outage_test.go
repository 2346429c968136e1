//go:build integration

package telemetry

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quipudb/quipu/e2e"
)

// TestMiddlewareAfterHorizon cuts a service under quipu run off from Quipu, until Quipu has forgotten its streams.
// Meanwhile the service answers requests, has its first errors, and is killed.
func TestMiddlewareAfterHorizon(t *testing.T) {
	onMiddlewares(t, func(t *testing.T, m middleware) {
		s := newWrappedShop(t, m)
		reachable := s.exportThroughProxy()
		s.start()
		s.send(&s.orders, 100)
		// An export whose outcome is unknown when the outage begins can be lost, so Quipu must have every count.
		s.waitForCounts("Quipu", s.exportedCounts, s.acknowledgedCounts())
		before := s.exportedCounts()
		streams := countStreams(s.exportedSeries())

		reachable.Store(false)
		s.killUnderLoad(e2e.Sized(1, 10))
		forgetIdleStreams(t, s.quipu.Nodes[0])
		totals := s.restartAndScrape()
		s.checkBounds(totals)
		s.waitForCounts("Quipu during the outage", s.exportedCounts, before)
		e2e.WaitUntil(t, "quipu run to log the outage", func() bool {
			return strings.Contains(s.exporter.output.String(), "cannot export metrics to Quipu")
		})

		baselines := countBaselines(t, s.quipu)
		reachable.Store(true)
		s.waitForCounts("Quipu", s.exportedCounts, totals)
		s.stop()
		s.waitForCounts("Quipu", s.exportedCounts, totals)
		if got := countBaselines(t, s.quipu) - baselines; got < streams {
			t.Errorf("Quipu took %d points as baselines, but should have forgotten %d streams", got, streams)
		}
		if text := scrapeQuipu(t, s.balancer); sumOf(text, "quipu_persist_errors_total") == 0 {
			t.Errorf("Quipu does not show the failed exports:\n%s", text)
		}
	})
}

// exportThroughProxy puts a proxy between quipu run and HAProxy. While reachable is false, it drops each request.
func (s *wrappedShop) exportThroughProxy() (reachable *atomic.Bool) {
	reachable = new(atomic.Bool)
	reachable.Store(true)
	forward := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: s.balancer})
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if !reachable.Load() {
			panic(http.ErrAbortHandler)
		}
		forward.ServeHTTP(w, req)
	}))
	s.t.Cleanup(proxy.Close)
	s.server = proxy.Listener.Addr().String()
	return reachable
}

// countStreams returns the number of counters and histograms that are above 0.
func countStreams(series string) int {
	return len(e2e.Submatches(`(?m)^(\w+_(?:total|count))\{.*\} [1-9]`, series))
}

// countBaselines returns how many points the nodes have taken as the baseline of a stream that they did not know.
func countBaselines(t *testing.T, c *e2e.Cluster) (sum int) {
	t.Helper()
	for _, n := range c.Nodes {
		samples, err := n.Metrics()
		if err != nil {
			t.Fatal(err)
		}
		sum += int(samples[`quipu_otlp_points_total{outcome="baseline"}`])
	}
	return sum
}

// forgetIdleStreams moves the horizon past the present, and checks with a stream of its own that Quipu has forgotten
// the streams that were idle meanwhile. The horizon only moves when points arrive, so another sender keeps exporting.
// The node has a short retention only during this call, because quipu run relies on the default.
func forgetIdleStreams(t *testing.T, node *e2e.Server) {
	t.Helper()
	node.Kill()
	node.Start("--otlp-retention", "1s")
	start := time.Now()
	sent := start.Add(time.Nanosecond)
	keepExporting := func() { e2e.PostOTLP(t, node, counterExport("busy", start, time.Now(), 1)) }

	e2e.PostOTLP(t, node, counterExport("idle", start, sent, 1))
	e2e.WaitFor(t, "the horizon to pass", func() error {
		keepExporting()
		retry := strings.NewReader(counterExport("idle", start, sent, 1))
		req, err := http.NewRequest(http.MethodPost, "http://"+node.HTTPAddr+"/v1/metrics", retry)
		if err != nil {
			return err
		}
		req.Header.Set("Content-Type", "application/json")
		var response struct{ PartialSuccess struct{ ErrorMessage string } }
		if err := node.Do(req, &response); err != nil {
			return err
		}
		if !strings.Contains(response.PartialSuccess.ErrorMessage, "older than the horizon") {
			return fmt.Errorf("an old point has the response %+v", response)
		}
		return nil
	})
	keepExporting() // each export does a step of the cleanup

	e2e.PostOTLP(t, node, counterExport("idle", start, time.Now(), 5))
	if got := sumOf(scrapeQuipu(t, node.HTTPAddr), "idle_total"); got != 1 {
		t.Fatalf("idle_total = %v, want 1: the point of a forgotten stream is only a baseline", got)
	}
	node.Restart()
}

// counterExport returns an OTLP request in which a service reports one cumulative counter. Both have the given name.
func counterExport(name string, start, at time.Time, value int) string {
	const cumulative = 2
	point := jsonObject{"startTimeUnixNano": start.UnixNano(), "timeUnixNano": at.UnixNano(), "asInt": value}
	sum := jsonObject{"isMonotonic": true, "aggregationTemporality": cumulative, "dataPoints": []jsonObject{point}}
	return toJSON(jsonObject{"resourceMetrics": []jsonObject{{
		"resource":     jsonObject{"attributes": otlpAttributes(map[string]string{"service.name": name})},
		"scopeMetrics": []jsonObject{{"metrics": []jsonObject{{"name": name, "sum": sum}}}},
	}}})
}
