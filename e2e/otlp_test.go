package e2e

import (
	"fmt"
	"io"
	"math/big"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// TestOTLPStateIsCopied checks that backup and restore preserve the deduplication of OTLP points. The
// data moves from one store to the next. On each, all earlier requests must change nothing, and the next request
// must add only its increase.
func TestOTLPStateIsCopied(t *testing.T) {
	onOneTableStore(t, func(t *testing.T, db database) {
		start := time.Now().Add(-time.Minute)
		exports := 0
		continueOn := func(stage string, s *server) {
			t.Helper()
			check := func(step string) {
				t.Helper()
				if err := scrapeTotals(t, s, "default").compare(totalsAfter(exports)); err != nil {
					t.Fatalf("%s, %s: %v", stage, step, err)
				}
			}
			check("before any request")
			for n := exports; n > 0; n-- {
				postOTLP(t, s, nthExport(start, n))
			}
			check("after resending the earlier requests")
			for range 2 {
				exports++
				postOTLP(t, s, nthExport(start, exports))
			}
			check("after new requests")
		}
		backUp := func(s *server) string {
			backup := filepath.Join(t.TempDir(), "backup.tar")
			s.mustRun("backup", backup)
			return backup
		}

		origin, restored, last := newServer(t), newServer(t), newServer(t)
		origin.start()
		continueOn("origin", origin)

		origin.mustRun("restore", backUp(origin), "--data", restored.dir, "--node", restored.name)
		restored.start()
		continueOn("restored backup", restored)

		tableNode := db.startRestored(t, backUp(restored), 4)
		continueOn("moved to the table store", tableNode)

		last.mustRun("restore", backUp(tableNode), "--data", last.dir, "--node", last.name)
		last.start()
		continueOn("moved back", last)
	})
}

// nthExport returns a sender's nth request, counting from 1. Each request also begins a new cumulative stream of
// "starts", which counts in full only if the copy has not moved the horizon past it.
func nthExport(start time.Time, n int) string {
	at := func(n int) int64 { return start.Add(time.Duration(n) * time.Second).UnixNano() }
	sinceStart := fmt.Sprintf(`"startTimeUnixNano": "%d", "timeUnixNano": "%d"`, at(0), at(n))
	sincePrevious := fmt.Sprintf(`"startTimeUnixNano": "%d", "timeUnixNano": "%d"`, at(n-1), at(n))
	const delta, cumulative = 1, 2
	sum := func(name string, temporality int, times, value string) string {
		const format = `{"name": %q, "sum": {"isMonotonic": true, "aggregationTemporality": %d, "dataPoints": [{%s, %s}]}}`
		return fmt.Sprintf(format, name, temporality, times, value)
	}
	histogram := func(name string, temporality int, times string, count int) string {
		return fmt.Sprintf(`{"name": %q, "histogram": {"aggregationTemporality": %d, "dataPoints": [
			{%s, "count": %d, "sum": %v, "explicitBounds": [0], "bucketCounts": [%[4]d, 0]}]}}`,
			name, temporality, times, count, -1.5*float64(count))
	}
	return `{"resourceMetrics": [{"scopeMetrics": [{"metrics": [` + strings.Join([]string{
		sum("requests", cumulative, sinceStart, fmt.Sprintf(`"asInt": %d`, 10*n)),
		sum("seconds", cumulative, sinceStart, fmt.Sprintf(`"asDouble": %de-1`, n)),
		sum("starts", cumulative, sincePrevious, `"asInt": 1`),
		sum("cost", delta, sincePrevious, `"asDouble": 0.1`),
		histogram("offset", cumulative, sinceStart, n),
		histogram("drift", delta, sincePrevious, 1),
	}, ",") + `]}]}]}`
}

// totalsAfter returns the totals of the first n results of nthExport.
func totalsAfter(n int) totals {
	want := make(totals)
	for range n {
		want.add("requests_total", 10)
		want.add("seconds_total", 0.1)
		want.add("starts_total", 1)
		want.add("cost_total", 0.1)
		for _, histogram := range []string{"offset", "drift"} {
			want.add(histogram+`_bucket{le="0"}`, 1)
			want.add(histogram+`_bucket{le="+Inf"}`, 1)
			want.add(histogram+"_count", 1)
			want.add(histogram+"_sum", -1.5)
		}
	}
	return want
}

// postOTLP sends a JSON request, all of whose points must be accepted. Like a sender, it retries after a failure.
func postOTLP(t *testing.T, s *server, body string) {
	t.Helper()
	var response struct{ PartialSuccess map[string]any }
	waitFor(t, "an export", func() error {
		req, err := http.NewRequest(http.MethodPost, "http://"+s.httpAddr+"/v1/metrics", strings.NewReader(body))
		if err != nil {
			return err
		}
		req.Header.Set("Content-Type", "application/json")
		return s.do(req, &response)
	})
	if len(response.PartialSuccess) > 0 {
		t.Fatalf("POST /v1/metrics: got %+v, want full success", response)
	}
}

// totals holds the exact value of each series. It does not use Quipu's own arithmetic.
type totals map[string]*big.Rat

// add adds the shortest decimal form of value to a series.
func (ts totals) add(series string, value float64) {
	if ts[series] == nil {
		ts[series] = new(big.Rat)
	}
	decimal, _ := new(big.Rat).SetString(fmt.Sprint(value))
	ts[series].Add(ts[series], decimal)
}

// compare returns an error that lists the series that are wrong, missing or unexpected.
func (ts totals) compare(want totals) error {
	var differences strings.Builder
	for series, value := range want {
		if got := ts[series]; got == nil {
			fmt.Fprintf(&differences, "\n%s is missing", series)
		} else if got.Cmp(value) != 0 {
			fmt.Fprintf(&differences, "\n%s = %s, want %s", series, got.FloatString(18), value.FloatString(18))
		}
	}
	for series := range ts {
		if want[series] == nil {
			fmt.Fprintf(&differences, "\n%s is unexpected", series)
		}
	}
	if differences.Len() > 0 {
		return fmt.Errorf("wrong totals:%s", &differences)
	}
	return nil
}

// scrapeTotals reads a tenant's totals as Prometheus would. It retries while the node is unavailable.
func scrapeTotals(t *testing.T, s *server, tenant string) totals {
	t.Helper()
	var text []byte
	waitFor(t, "a scrape", func() error {
		resp, err := s.client.Get("http://" + s.httpAddr + "/v1/tenants/" + tenant + "/metrics")
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		if text, err = io.ReadAll(resp.Body); err == nil && resp.StatusCode != http.StatusOK {
			err = fmt.Errorf("%s: %s", resp.Status, text)
		}
		return err
	})
	return parseTotals(t, string(text))
}

// parseTotals parses the Prometheus text format without rounding the values to float64.
func parseTotals(t *testing.T, text string) totals {
	t.Helper()
	ts := make(totals)
	for line := range strings.Lines(text) {
		if strings.HasPrefix(line, "#") {
			continue
		}
		space := strings.LastIndexByte(line, ' ')
		value, ok := new(big.Rat).SetString(strings.TrimSpace(line[space+1:]))
		if space < 0 || !ok || ts[line[:space]] != nil {
			t.Fatalf("invalid or repeated sample %q", line)
		}
		ts[line[:space]] = value
	}
	return ts
}
