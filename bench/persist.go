package main

import (
	"fmt"
	"net/http"
	"regexp"
	"runtime"
	"strconv"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	h "github.com/quipudb/quipu/bench/internal/harness"
	"github.com/quipudb/quipu/clients/go/persist"
)

// metricFactory is what persist.Factory and promauto.Factory share.
type metricFactory interface {
	NewCounterVec(prometheus.CounterOpts, []string) *prometheus.CounterVec
	NewHistogramVec(prometheus.HistogramOpts, []string) *prometheus.HistogramVec
}

// persistence measures what package persist costs the service that uses it.
func persistence(b *h.Build) {
	cluster := b.Lazy(h.Options{Flags: []string{longDeadline}})
	for _, call := range []string{"inc", "observe"} {
		for _, goroutines := range []int{1, 8} {
			for _, library := range []string{"persist", "promauto"} {
				b.Case(fmt.Sprintf("call=%s/goroutines=%d/library=%s", call, goroutines, library), func() h.Metrics {
					return startService(cluster(), library).timeCalls(call, goroutines)
				})
			}
		}
		b.Case("export/call="+call, func() h.Metrics { return startService(cluster(), "persist").timeExports(call) })
	}
}

// service is a registry in this process that exports to a tenant of its own.
type service struct {
	cluster  *h.Cluster
	tenant   string
	factory  metricFactory
	exporter *persist.Exporter
}

func startService(c *h.Cluster, library string) *service {
	registry := prometheus.NewRegistry()
	s := &service{cluster: c, tenant: h.UUIDv4(), factory: promauto.With(registry)}
	if library == "persist" {
		s.factory = persist.With(registry)
	}
	s.exporter = h.Must(persist.Start(persist.Config{
		Client: c.GoClient(s.tenant), Service: "shop", Node: "web1", Dir: h.TempDir(), Registry: registry,
	}))
	return s
}

// newSeries creates n series, and returns for each a function that counts one request in it.
func (s *service) newSeries(call string, n int) (series []func()) {
	labels := []string{"method", "code", "handler"}
	counters := s.factory.NewCounterVec(prometheus.CounterOpts{Name: "requests_total"}, labels)
	histograms := s.factory.NewHistogramVec(prometheus.HistogramOpts{Name: "duration_seconds"}, labels)
	for i := range n {
		if call == "inc" {
			counter := counters.WithLabelValues(labelsOf(i))
			series = append(series, func() { counter.Inc() })
		} else {
			histogram := histograms.WithLabelValues(labelsOf(i))
			series = append(series, func() { histogram.Observe(meanSeconds) })
		}
	}
	return series
}

// timeCalls counts in one series from several goroutines.
func (s *service) timeCalls(call string, goroutines int) h.Metrics {
	count, each := s.newSeries(call, 1)[0], h.Size(40_000_000/goroutines)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	start := time.Now()
	var workers sync.WaitGroup
	for range goroutines {
		workers.Go(func() {
			for range each {
				count()
			}
		})
	}
	workers.Wait()
	elapsed, calls := time.Since(start), float64(goroutines*each)
	runtime.ReadMemStats(&after)
	s.stopAndVerify(goroutines * each)
	allocations := (after.Mallocs - before.Mallocs) / uint64(calls) // rounded down, as by go test
	return h.Metrics{"ns/op": float64(elapsed) / calls, "allocs/op": float64(allocations)}
}

// timeExports changes 500 of 10,000 series in each interval. It runs for a minute, so it includes one export of all.
func (s *service) timeExports(call string) h.Metrics {
	const intervals, interval = 12, 5 * time.Second
	all, changed := h.Size(10_000), h.Size(500)
	series := s.newSeries(call, all)
	time.Sleep(h.Duration(3 * interval)) // for the first export
	metrics := h.Measure(s.cluster, timed(intervals, func() {
		for i := range intervals * changed {
			series[i%all]()
			if (i+1)%changed == 0 {
				time.Sleep(h.Duration(interval))
			}
		}
	}))
	s.stopAndVerify(intervals * changed)
	percentOfCore := func(unit string) float64 { return metrics[unit] * metrics["ops/s"] / 1e4 }
	return h.Metrics{"service-%": percentOfCore("client-us/op"), "quipu-%": percentOfCore("cpu-us/op")}
}

var requestsPattern = regexp.MustCompile(`(?m)^(?:requests_total|duration_seconds_count)\{.*\} (\d+)$`)

func (s *service) stopAndVerify(want int) {
	h.Check(s.exporter.Close())
	h.Check(compareRequests(s.cluster, s.tenant, want))
}

// compareRequests returns an error unless a tenant's counters and histograms add up to want.
func compareRequests(c *h.Cluster, tenant string, want int) error {
	got := 0
	scrape := h.Must(c.Do(http.MethodGet, "/v1/tenants/"+tenant+"/metrics", nil))
	for _, match := range requestsPattern.FindAllSubmatch(scrape, -1) {
		got += h.Must(strconv.Atoi(string(match[1])))
	}
	if got != want {
		return fmt.Errorf("got %d requests in Quipu, want %d", got, want)
	}
	return nil
}
