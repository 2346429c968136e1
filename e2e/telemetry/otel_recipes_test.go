//go:build integration && long

package telemetry

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/quipudb/quipu/e2e"
	"github.com/quipudb/quipu/internal/testutil/repo"
)

// recipe is a Collector with a configuration from the metrics guide, and the node that it exports to.
type recipe struct {
	t               *testing.T
	node            *e2e.Server
	program, config string
	want            e2e.Totals
	log             e2e.OutputBuffer // of all runs of the Collector
	// omitted is the series and the value that the only partial success must name, or empty if there must be none.
	omitted string
}

// newRecipe takes the configuration under a heading. replacements has alternating old and new texts.
func newRecipe(t *testing.T, heading string, replacements ...string) *recipe {
	install := exec.Command(repo.Path(t, "scripts/otelcol.sh"), "install") // the first build takes many minutes
	install.Env, install.Stderr = append(os.Environ(), "PIPELINE=recipes"), os.Stderr
	program, err := install.Output()
	if err != nil {
		t.Fatal(err)
	}
	r := &recipe{
		t: t, node: e2e.StartLoopbackCluster(t, 1).Nodes[0], program: strings.TrimSpace(string(program)),
		want: make(e2e.Totals),
	}
	_, text, _ := strings.Cut(e2e.ReadRepoFile(t, "docs/use/metrics.md"), "### "+heading+"\n\n```yaml\n")
	text, _, _ = strings.Cut(text, "```")
	text = strings.NewReplacer(append(replacements, "127.0.0.1:8080", r.node.HTTPAddr, "10s", "1s")...).Replace(text)
	r.config = filepath.Join(t.TempDir(), "config.yaml")
	if err := os.WriteFile(r.config, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(r.checkLog)
	return r
}

func (r *recipe) checkLog() {
	log, want := r.log.String(), min(len(r.omitted), 1)
	if r.t.Failed() || strings.Count(log, "Partial success") != want || !strings.Contains(log, r.omitted) {
		r.t.Errorf("want %d partial successes with %q; the Collector's log:\n%s", want, r.omitted, log)
	}
}

func (r *recipe) startCollector() (kill func()) {
	const ready = "Everything is ready"
	starts := strings.Count(r.log.String(), ready)
	cmd := exec.Command(r.program, "--config", r.config)
	cmd.Stderr = &r.log
	if err := cmd.Start(); err != nil {
		r.t.Fatal(err)
	}
	kill = func() {
		cmd.Process.Kill()
		cmd.Wait()
	}
	r.t.Cleanup(kill)
	e2e.WaitFor(r.t, "the Collector", func() error {
		if log := r.log.String(); strings.Count(log, ready) == starts {
			return fmt.Errorf("its log is %q", log)
		}
		return nil
	})
	return kill
}

func (r *recipe) waitForTotals() {
	r.t.Helper()
	e2e.WaitFor(r.t, "the totals", func() error { return e2e.ScrapeTotals(r.t, r.node, "default").Compare(r.want) })
}

// checkNoAlert checks that the node has reported no rejection or warning that has an alert.
func (r *recipe) checkNoAlert() {
	r.t.Helper()
	samples, err := r.node.Metrics()
	if err != nil {
		r.t.Fatal(err)
	}
	for name, n := range samples {
		if n > 0 && strings.HasPrefix(name, "quipu_otlp_") && strings.Contains(name, "reason=") && name != unverifiedStarts {
			r.t.Errorf("%s is %v, want 0", name, n)
		}
	}
}

const unverifiedStarts = `quipu_otlp_warnings_total{reason="unverified_start"}`

// TestStatsDRecipe sends equal counts from four clients, before and after a restart of the Collector.
func TestStatsDRecipe(t *testing.T) {
	addr := e2e.FreeAddr(t)
	r := newRecipe(t, "StatsD", "127.0.0.1:8125", addr)
	for range 2 {
		kill := r.startCollector()
		for range 4 {
			conn, err := net.Dial("udp", addr)
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			fmt.Fprint(conn, "orders:25|c\nqueue:3|g\n")
			r.want.Add("orders_total", 25)
		}
		r.waitForTotals()
		kill()
	}
	r.checkNoAlert()
}

// TestScrapeRecipe restarts the Collector, and then the target. New series appear while the Collector is up and down.
func TestScrapeRecipe(t *testing.T) {
	for _, created := range []bool{true, false} {
		t.Run(fmt.Sprint("created=", created), func(t *testing.T) {
			var registry atomic.Pointer[prometheus.Registry]
			target := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
				options := promhttp.HandlerOpts{EnableOpenMetrics: created, EnableOpenMetricsTextCreatedSamples: created}
				promhttp.HandlerFor(registry.Load(), options).ServeHTTP(w, req)
			}))
			defer target.Close()
			r := newRecipe(t, "Services that only expose /metrics", "127.0.0.1:9100", target.Listener.Addr().String())

			var orders *prometheus.CounterVec
			var latency prometheus.Histogram
			var size prometheus.Summary
			startTarget := func() {
				orders = prometheus.NewCounterVec(prometheus.CounterOpts{Name: "orders_total"}, []string{"code"})
				latency = prometheus.NewHistogram(prometheus.HistogramOpts{Name: "latency", Buckets: []float64{1}})
				size = prometheus.NewSummary(prometheus.SummaryOpts{Name: "size"})
				next := prometheus.NewRegistry()
				up := prometheus.NewGauge(prometheus.GaugeOpts{Name: "up"}) // as in express-prom-bundle
				up.Set(1)
				next.MustRegister(orders, latency, size, up)
				registry.Store(next)
			}
			// serve handles n requests, of which Quipu must count the given number.
			serve := func(code string, n int, counted float64) {
				for range n {
					latency.Observe(1)
					size.Observe(1)
				}
				orders.WithLabelValues(code).Add(float64(n))
				r.want.Add(`orders_total{code="`+code+`",job="shop"}`, counted)
				for _, name := range []string{"latency_count", "latency_sum", "size_count", "size_sum"} {
					r.want.Add(name+`{job="shop"}`, counted)
				}
				r.want.Add(`latency_bucket{job="shop",le="1"}`, counted)
				r.want.Add(`latency_bucket{job="shop",le="+Inf"}`, counted)
			}

			startTarget()
			if created {
				serve("200", 1000, 1000)
			} else {
				serve("200", 1000, 0)
				r.omitted = `latency_count{job=\"shop\"} = 1000`
			}
			kill := r.startCollector()
			r.waitForTotals()
			serve("200", 10, 10)
			serve("503", 40, 40)
			r.waitForTotals()
			kill()
			serve("200", 8, 8)
			serve("404", 2, 2)
			r.startCollector()
			r.waitForTotals()
			startTarget()
			if created { // a new series, and a restart that no value reveals
				serve("500", 3, 3)
				serve("200", 2000, 2000)
			} else {
				serve("200", 5, 5)
				r.waitForTotals() // a series that appears while others vanish would be a baseline
				serve("500", 3, 3)
			}
			r.waitForTotals()
			if created {
				r.node.WaitForSamples(unverifiedStarts + ` [1-9].*`)
			}
			r.checkNoAlert()
		})
	}
}
