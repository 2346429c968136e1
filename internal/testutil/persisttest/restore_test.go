package persisttest

import (
	"fmt"
	"math"
	"math/rand/v2"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/quipudb/quipu/clients/go/quipu"
)

func TestScrapedValuesSurviveTheMachine(t *testing.T) {
	run(t, func(w *world) {
		random := rand.New(rand.NewPCG(1, 2))
		previous := make(map[string]float64)
		for range 50 {
			p := w.newProcess()
			c, ordinary := p.counter("c_total"), p.ordinary.NewCounter(prometheus.CounterOpts{Name: "ordinary_total"})
			h := p.persistent.NewHistogram(prometheus.HistogramOpts{Name: "h", Buckets: []float64{0.5}})
			count := func() {
				for range random.IntN(3) {
					c.Add(random.Float64())
					ordinary.Add(random.Float64() / 1000)
					h.Observe(random.Float64())
				}
			}
			count()
			p.start()
			for range 2 {
				for series, text := range p.shown().values {
					value, _ := strconv.ParseFloat(text, 64)
					if value < previous[series] {
						w.t.Fatalf("%s fell from %v to %v", series, previous[series], value)
					}
					previous[series] = value
				}
				count()
			}
			p.loseMachine()
		}
		if previous["h_count"] < 50 {
			w.t.Errorf("the last scrape had %v", previous)
		}
	})
}

// TestReservedNamesAreRestored uses names that a tenant's scrape shows only inside a label. The quotes make that
// label longer than any name.
func TestReservedNamesAreRestored(t *testing.T) {
	run(t, func(w *world) {
		labels := prometheus.Labels{"a": strings.Repeat(`"`, quipu.MaxNameBytes/3) + "\\n\n"}
		series := string(quipu.AppendLabels([]byte("quipu_jobs_total"), []quipu.Label{{Name: "a", Value: labels["a"]}}))
		for n := 1; n <= 3; n++ {
			p := w.startProcess()
			p.persistent.NewCounter(prometheus.CounterOpts{Name: "quipu_jobs_total", ConstLabels: labels}).Inc()
			p.persistent.NewHistogram(prometheus.HistogramOpts{Name: "quipu", Buckets: []float64{1}}).Observe(1)
			got := p.shown().values
			for _, name := range []string{series, `quipu_bucket{le="1"}`, "quipu_sum", "quipu_count"} {
				if got[name] != strconv.Itoa(n) {
					w.t.Errorf("%s is not %d in %v", name, n, got)
				}
			}
			p.loseMachine()
		}
	})
}

func TestSeriesAreHiddenUntilRestored(t *testing.T) {
	run(t, func(w *world) {
		p := w.startProcess()
		p.counter("c_total").Add(400)
		p.stop()

		w.down.Store(true)
		p = w.startProcess()
		p.counter("c_total").Inc()
		p.ordinary.NewCounter(prometheus.CounterOpts{Name: "ordinary_total"})
		p.ordinary.NewGauge(prometheus.GaugeOpts{Name: "g"}).Set(7)
		start := time.Now()
		p.shown().are("g 7")
		if waited := time.Since(start); waited != time.Second {
			w.t.Errorf("the scrape took %v", waited)
		}
		p.shown().include("quipu_persist_restored 0")
		pass(3 * time.Second)
		p.checkReported("restore", "/metrics omits counters and histograms")

		w.down.Store(false)
		pass(interval)
		p.shown().include("c_total 401\nordinary_total 0\nquipu_persist_restored 1")
		w.totals().include("c_total{@} 401")
	})
}

// TestCountsDuringRestoration counts while each request of the restoration is in flight.
func TestCountsDuringRestoration(t *testing.T) {
	run(t, func(w *world) {
		p := w.startProcess()
		p.counter("c_total").Add(400)
		p.kill()

		p = w.newProcess()
		c, requests := p.counter("c_total"), 0
		w.intercept.Store(new(func(r *http.Request) (*http.Response, error) {
			c.Inc()
			requests++
			return w.serve(r), nil
		}))
		p.start().shown()
		w.intercept.Store(nil)
		want := 400 + requests
		p.shown().are(fmt.Sprint("c_total ", want))
		w.totals().are(fmt.Sprint("c_total{@} ", want))
	})
}

func TestNodesAreSeparate(t *testing.T) {
	run(t, func(w *world) {
		for i, node := range []string{"web1", `web "2"&x=1`, "", "", "web1", `web "2"&x=1`} {
			p := w.newProcess()
			p.config.Node = node
			p.counter("c_total").Add(float64(int(1) << i))
			p.start().shown().are(fmt.Sprint("c_total ", []int{1, 2, 4, 8, 17, 34}[i]))
			p.kill()
		}
		w.totals().are(`
			c_total{@} 17
			c_total{instance="web \"2\"&x=1",job="shop"} 34
			c_total{job="shop"} 12`)
	})
}

func TestUnusedSeriesAreRestored(t *testing.T) {
	run(t, func(w *world) {
		start := func(version string) (*process, *prometheus.CounterVec, *prometheus.HistogramVec) {
			p := w.startProcess()
			opts := prometheus.CounterOpts{Namespace: "app", Name: "c_total", ConstLabels: prometheus.Labels{"v": version}}
			return p, p.persistent.NewCounterVec(opts, []string{"route", "code"}),
				p.persistent.NewHistogramVec(prometheus.HistogramOpts{Name: "h", Buckets: []float64{1}}, []string{"code"})
		}
		p, c, h := start("1")
		c.WithLabelValues("/a", "500").Add(3)
		c.WithLabelValues("", "404").Add(4)
		h.WithLabelValues("500").Observe(0.5)
		p.kill()

		const histogram = `
			h_bucket{code="500",le="1"} 1
			h_bucket{code="500",le="+Inf"} 1
			h_sum{code="500"} 0.5
			h_count{code="500"} 1`
		p, c, _ = start("1")
		p.shown().are(histogram + `
			app_c_total{code="500",route="/a",v="1"} 3
			app_c_total{code="404",route="",v="1"} 4`)
		c.WithLabelValues("/a", "500").Inc()
		p.shown().include(`app_c_total{code="500",route="/a",v="1"} 4`)
		p.kill()

		p, _, _ = start("2")
		p.shown().are(histogram)
	})
}

func TestChangedBounds(t *testing.T) {
	run(t, func(w *world) {
		start := func(bounds ...float64) (*process, *prometheus.HistogramVec) {
			p := w.startProcess()
			return p, p.persistent.NewHistogramVec(prometheus.HistogramOpts{Name: "h", Buckets: bounds}, nil)
		}
		p, h := start(1, 4, math.Inf(1))
		for _, v := range []float64{1, 2, 8} {
			h.WithLabelValues().Observe(v)
		}
		p.kill()

		p, h = start(0.5, 2, 4, 16)
		const buckets = `
			h_bucket{le="0.5"} 0
			h_bucket{le="2"} %d
			h_bucket{le="4"} %d
			h_bucket{le="16"} %d
			h_bucket{le="+Inf"} %d
			h_count %[4]d
			h_sum %d`
		p.shown().are(fmt.Sprintf(buckets, 1, 2, 2, 3, 11))
		h.WithLabelValues().Observe(2)
		p.shown().are(fmt.Sprintf(buckets, 2, 3, 3, 4, 13))
		p.loseMachine()

		p, h = start(0.5, 2, 4, 16)
		h.WithLabelValues()
		p.shown().are(fmt.Sprintf(buckets, 2, 3, 3, 4, 13))
	})
}

func TestDeletedSeries(t *testing.T) {
	run(t, func(w *world) {
		p := w.startProcess()
		ordinary := p.ordinary.NewCounterVec(prometheus.CounterOpts{Name: "b_total"}, []string{"n"})
		vectors := []*prometheus.CounterVec{p.counterVec("a_total", "n"), ordinary}
		for i, n := range []float64{5, 2, 7} {
			for _, v := range vectors {
				v.Reset()
				v.WithLabelValues("1").Add(n)
			}
			p.shown().are(fmt.Sprintf("a_total{n=\"1\"} %d\nb_total{n=\"1\"} %[1]d", []int{5, 7, 14}[i]))
			pass(time.Second)
		}
		vectors[0].WithLabelValues("1").Inc()
		vectors[0].Reset()
		p.shown().are(`b_total{n="1"} 14`)
		w.totals().are(`
			a_total{@,n="1"} 15
			b_total{@,n="1"} 14`)
	})
}

func TestTranslatedNames(t *testing.T) {
	run(t, func(w *world) {
		for i := 1; i <= 3; i++ {
			p := w.newProcess()
			plain, reordered := p.counter("jobs"), p.counter("app__total_bytes")
			own := p.counterVec("own_total", "job", "instance", "exported_job")
			odd := p.counterVec("odd.name", "a.b", "a_b", "1", "_")
			if i < 3 { // the last run restores them as unused series
				own.WithLabelValues("x", "db1", "y").Inc()
				own.WithLabelValues("z", "db2", "").Inc()
				odd.WithLabelValues("\"é\\\n", "2", "3", "4").Inc()
			}
			plain.Inc()
			reordered.Inc()
			p.start().shown().are(fmt.Sprintf(`
				jobs %d
				app__total_bytes %[1]d
				own_total{exported_job="y",instance="db1",job="x"} %d
				own_total{exported_job="",instance="db2",job="z"} %[2]d
				odd_name{_="3",_="4",a_b="\"é\\\n",a_b="2"} %[2]d`, i, min(i, 2)))
			p.checkQuiet()
			p.kill()
		}
		w.totals().are(`
			jobs_total{@} 3
			app_bytes_total{@} 3
			own_total{exported_exported_job="x",exported_instance="db1",exported_job="y",@} 2
			own_total{exported_exported_job="z",exported_instance="db2",@} 2
			odd_name_total{a_b="\"é\\\n",exported_a_b="2",@,key_="4",key_1="3"} 2`)
	})
}

func TestNamesThatWouldMerge(t *testing.T) {
	run(t, func(w *world) {
		p := w.newProcess()
		p.counter("jobs_total").Add(5)
		p.counter("jobs").Add(7)
		p.start().shown().are("jobs_total 5\njobs 7")
		p.checkReported("skipped", "jobs and jobs_total would both be jobs_total")
		w.totals().are("jobs_total{@} 5")
	})
}

func TestHostileLabelValues(t *testing.T) {
	run(t, func(w *world) {
		p := w.newProcess()
		c := p.counterVec("c_total", "path")
		for _, path := range []string{"a\x01", "a\x02", strings.Repeat("€", 7<<20), strings.Repeat("€", 200)} {
			c.WithLabelValues(path).Inc()
		}
		p.start()
		p.checkReported("restore", "starts from 0")
		w.totals().are(`
			c_total{@,path="a�"} 2
			c_total{otel_metric_overflow="true"} 2`)
	})
}

// constCollector reports the total of something outside the process. Its creation time is not precise.
type constCollector struct {
	value   *float64
	created time.Time
}

func (constCollector) Describe(chan<- *prometheus.Desc) {}

func (c constCollector) Collect(ch chan<- prometheus.Metric) {
	ch <- prometheus.MustNewConstMetric(prometheus.NewDesc("plain_total", "", nil, nil), prometheus.CounterValue, *c.value)
	ch <- prometheus.MustNewConstMetricWithCreatedTimestamp(prometheus.NewDesc("dated_total", "", nil, nil),
		prometheus.CounterValue, *c.value, c.created.Add(rand.N(time.Second)))
}

func TestOutsideTotalsCountOnlyTheirGrowth(t *testing.T) {
	run(t, func(w *world) {
		value, created := 1000.0, time.Now().Add(-24*time.Hour)
		for _, values := range [][]float64{{1005}, {math.NaN(), 1007}, {2}} {
			p := w.newProcess()
			p.config.Registry.MustRegister(constCollector{&value, created})
			p.start()
			for _, value = range values {
				p.shown().include(fmt.Sprint("plain_total ", value))
			}
			p.kill()
		}
		w.totals().are("plain_total{@} 9\ndated_total{@} 9")
	})
}

func TestOrdinaryHistogramsAndSummaries(t *testing.T) {
	run(t, func(w *world) {
		for i := 1; i <= 2; i++ {
			p := w.startProcess()
			h := p.ordinary.NewHistogram(prometheus.HistogramOpts{Name: "h", Buckets: []float64{1}})
			h.Observe(1)
			h.(prometheus.ExemplarObserver).ObserveWithExemplar(2, prometheus.Labels{"trace": "1"})
			p.ordinary.NewSummary(prometheus.SummaryOpts{Name: "s", Objectives: map[float64]float64{0.5: 0.1}}).Observe(4)
			p.ordinary.NewHistogram(prometheus.HistogramOpts{Name: "native", NativeHistogramBucketFactor: 2}).Observe(8)
			p.shown().are(fmt.Sprintf(`
				h_bucket{le="1"} %d
				h_bucket{le="+Inf"} %d
				h_count %[2]d
				h_sum %d
				s{quantile="0.5"} 4
				s_count %[1]d
				s_sum %[4]d
				native_bucket{le="+Inf"} 1
				native_count 1
				native_sum 8`, i, 2*i, 3*i, 4*i))
			p.stop()
		}
		w.totals().include("h_count{@} 4\ns_sum{@} 8\nnative_count{@} 2")
	})
}
