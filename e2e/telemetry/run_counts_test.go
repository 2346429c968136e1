//go:build integration

package telemetry

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"strings"
	"testing"

	"github.com/quipudb/quipu/e2e"
)

// shopCounts holds the counts of a wrappedShop. Its keys are "starts", and for each handler "handled NAME" and
// "middleware NAME". A count of 0 is left out.
type shopCounts map[string]int64

func (c shopCounts) add(key string, n int64) {
	if n != 0 {
		c[key] += n
	}
}

// parseCounts reads the counts from the Prometheus text format.
func (s *wrappedShop) parseCounts(text, requestMetric string) shopCounts {
	counts := make(shopCounts)
	counts.add("starts", int64(sumOf(text, "shop_starts_total")))
	for _, h := range s.handlers() {
		name := regexp.MustCompile(`="/?` + h.name + `"`)
		status := regexp.MustCompile(fmt.Sprintf(`status\w*="(%d|%dxx)"`, h.status, h.status/100))
		for line := range strings.Lines(text) {
			if !name.MatchString(line) {
				continue
			}
			counts.add("handled "+h.name, int64(sumOf(line, "shop_handled_total")))
			if status.MatchString(line) {
				counts.add("middleware "+h.name, int64(sumOf(line, requestMetric)))
			}
		}
	}
	return counts
}

// shownCounts returns the counts on the service's own /metrics.
func (s *wrappedShop) shownCounts() shopCounts {
	s.t.Helper()
	var text bytes.Buffer
	e2e.WaitFor(s.t, "the service's metrics", func() error { return fetch("http://"+s.metricsAddr+"/metrics", &text) })
	return s.parseCounts(text.String(), s.requestMetric)
}

// exportedSeries returns the samples in Quipu that have the shop's job and instance.
func (s *wrappedShop) exportedSeries() string {
	s.t.Helper()
	return strings.Join(e2e.Submatches(`(?m)^(.*instance="web".*job="shop".*\n)`, scrapeQuipu(s.t, s.balancer)), "")
}

// scrapeQuipu returns the totals of the default tenant. It retries while Quipu is unavailable.
func scrapeQuipu(t *testing.T, addr string) string {
	t.Helper()
	var text bytes.Buffer
	e2e.WaitFor(t, "Quipu's totals", func() error { return fetch("http://"+addr+"/v1/tenants/default/metrics", &text) })
	return text.String()
}

func (s *wrappedShop) exportedCounts() shopCounts {
	s.t.Helper()
	return s.parseCounts(s.exportedSeries(), cmp.Or(s.exportedAs, s.requestMetric))
}

// acknowledgedCounts returns the counts that the starts and the acknowledged requests account for.
func (s *wrappedShop) acknowledgedCounts() shopCounts {
	counts := shopCounts{"starts": s.starts}
	for _, h := range s.handlers() {
		counts.add("handled "+h.name, h.acknowledged.Load())
		counts.add("middleware "+h.name, h.acknowledged.Load())
	}
	return counts
}

// waitForCounts waits until read returns exactly want.
func (s *wrappedShop) waitForCounts(source string, read func() shopCounts, want shopCounts) {
	s.t.Helper()
	e2e.WaitFor(s.t, "the counts of "+source, func() error {
		if got := read(); !maps.Equal(got, want) {
			return fmt.Errorf("got %v, want %v", got, want)
		}
		return nil
	})
}

// restartAndScrape kills the idle service and quipu run, and starts them again. No request is then in flight, so the
// counts that it returns from /metrics are final.
func (s *wrappedShop) restartAndScrape() shopCounts {
	s.t.Helper()
	s.killServiceAndWrapper()
	s.start()
	return s.shownCounts()
}

// checkBounds compares counts with the starts and the requests so far.
func (s *wrappedShop) checkBounds(counts shopCounts) {
	s.t.Helper()
	if counts["starts"] != s.starts {
		s.t.Errorf("the count made at import is %d after %d starts", counts["starts"], s.starts)
	}
	for _, h := range s.handlers() {
		acknowledged, sent := h.acknowledged.Load(), h.sent.Load()
		handled, counted := counts["handled "+h.name], counts["middleware "+h.name]
		s.t.Logf("%s: %d acknowledged, %d handled, %d sent; the middleware has %d",
			h.name, acknowledged, handled, sent, counted)
		if handled < acknowledged || handled > sent {
			s.t.Errorf("%s: the handler's counter is %d, want %d to %d", h.name, handled, acknowledged, sent)
		}
		if counted > handled {
			s.t.Errorf("%s: the middleware has %d requests, but only %d were handled", h.name, counted, handled)
		}
		if counted < acknowledged && !s.countsLate {
			s.t.Errorf("%s: the middleware has %d requests, but %d were acknowledged", h.name, counted, acknowledged)
		}
	}
}
