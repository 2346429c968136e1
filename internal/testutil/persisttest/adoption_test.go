package persisttest

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/quipudb/quipu/clients/go/persist"
	"github.com/quipudb/quipu/internal/testutil/repo"
)

func TestRegisterer(t *testing.T) {
	run(t, func(w *world) {
		p := w.startProcess()
		r := persist.Registerer(p.config.Registry)
		opts := prometheus.CounterOpts{Name: "c_total", ConstLabels: prometheus.Labels{"k": "v"}}
		c := prometheus.NewCounterVec(opts, []string{"n"})
		early, curried := c.WithLabelValues("1"), c.MustCurryWith(prometheus.Labels{"n": "1"})
		early.Inc()
		r.MustRegister(c)
		early.Add(10)
		curried.WithLabelValues().Add(100)
		p.shown().are(`c_total{k="v",n="1"} 111`)

		err := r.Register(prometheus.NewCounterVec(opts, []string{"n"}))
		if duplicate, _ := errors.AsType[prometheus.AlreadyRegisteredError](err); duplicate.ExistingCollector != c {
			w.t.Errorf("a second registration returned %v", err)
		}
		r.Unregister(c)
		p.shown().are("")
		r.MustRegister(c)
		pass(interval)
		c.WithLabelValues("1").Add(1000)
		p.kill()
		w.startProcess()
		w.totals().are(`c_total{@,k="v",n="1"} 1111`)
	})
}

// TestConstraintChangesItsOwnResult has a series whose labels would select another series.
func TestConstraintChangesItsOwnResult(t *testing.T) {
	class := prometheus.ConstrainedLabels{{Name: "code", Constraint: func(code string) string {
		if code == "200" {
			return "2xx"
		}
		return "other"
	}}}
	run(t, func(w *world) {
		p := w.startProcess()
		c := prometheus.V2.NewCounterVec(prometheus.CounterVecOpts{
			CounterOpts: prometheus.CounterOpts{Name: "c_total"}, VariableLabels: class,
		})
		c.WithLabelValues("200").Inc()
		persist.Registerer(p.config.Registry).MustRegister(c)
		p.shown().are(`c_total{code="2xx"} 1`)
		p.shown()
		if n := strings.Count(p.logged(), "only copied"); n != 1 {
			w.t.Errorf("the log is:\n%s", p.logged())
		}
	})
}

func TestConstSeries(t *testing.T) {
	run(t, func(w *world) {
		p, value := w.newProcess(), 0.0
		p.config.OwnMetrics = []string{"own_total"}
		p.config.Registry.MustRegister(lateCollector{&value})
		p.start()
		for _, value = range []float64{4, 0, 5} {
			p.shown()
		}
		w.totals().include("own_total{@} 5\n" + `bridge_total{@,otel_scope_name="a"} 5` + "\nexternal_total{@} 1")
		if n := strings.Count(p.logged(), "metric=external_total"); n != 1 {
			w.t.Errorf("the log is:\n%s", p.logged())
		}
	})
}

// lateCollector has no series while its value is 0.
type lateCollector struct{ value *float64 }

func (lateCollector) Describe(chan<- *prometheus.Desc) {}

func (c lateCollector) Collect(ch chan<- prometheus.Metric) {
	if *c.value == 0 {
		return
	}
	for name, labels := range map[string]prometheus.Labels{
		"own_total": nil, "external_total": nil, "bridge_total": {"otel_scope_name": "a"},
	} {
		ch <- prometheus.MustNewConstMetric(prometheus.NewDesc(name, "", nil, labels), prometheus.CounterValue, *c.value)
	}
}

func TestOverlappingRestart(t *testing.T) {
	run(t, func(w *world) {
		old := w.startProcess()
		c := old.counter("c_total")
		c.Add(1000)
		old.shown()
		p := w.startProcess()
		c.Add(50)
		old.stop()
		p.counter("c_total").Add(10)
		p.shown().are("c_total 1060")
	})
}

func TestLargeMetricIsShownFromFirstUse(t *testing.T) {
	for stored, want := range map[int]string{1000: "1", 1001: ""} {
		run(t, func(w *world) {
			p := w.startProcess()
			c := p.counterVec("c_total", "n")
			for n := range stored {
				c.WithLabelValues(fmt.Sprint(n)).Inc()
			}
			p.stop()
			p = w.startProcess()
			c = p.counterVec("c_total", "n")
			if got := p.shown().values[`c_total{n="7"}`]; got != want {
				w.t.Errorf("with %d stored series, an unused one is %q, want %q", stored, got, want)
			}
			c.Reset()
			c.WithLabelValues("7").Inc()
			p.shown().are(`c_total{n="7"} 2`)
		})
	}
}

func TestDeletedSeriesAreFreed(t *testing.T) {
	run(t, func(w *world) {
		p := w.startProcess()
		c := p.counterVec("c_total", "n")
		held := c.WithLabelValues("held")
		var sizes []int64
		for round := range 4 {
			for n := range 1000 {
				c.WithLabelValues(fmt.Sprint(round, "-", n)).Inc()
			}
			c.Reset()
			runtime.GC()
			pass(3 * interval)
			held.Inc()
			info, err := os.Stat(w.files()[0])
			must(w.t, err)
			sizes = append(sizes, info.Size())
		}
		if sizes[3] != sizes[0] {
			w.t.Errorf("the file grew: %v", sizes)
		}
		c.WithLabelValues("0-0").Inc()
		p.shown().are(`c_total{n="0-0"} 2`)
		p.kill()
		w.startProcess()
		w.totals().include(`c_total{@,n="held"} 4` + "\n" + `c_total{@,n="3-999"} 1`)
	})
}

// TestCrashDuringLateTakeover kills a process at each request, before and after Quipu applies it.
func TestCrashDuringLateTakeover(t *testing.T) {
	const series, requests = 501, 6 // two requests each are rejected, set baselines, and count
	for step := range 2 * requests {
		run(t, func(w *world) {
			p := w.startProcess()
			c := p.counterVec("c_total", "n")
			for _, amount := range []float64{1, 10} {
				pass(interval)
				for n := range series {
					c.WithLabelValues(fmt.Sprint(n)).Add(amount)
				}
			}
			p.kill()
			w.startNeighbor()
			pass(7 * time.Hour)

			p, count := w.newProcess(), 0
			w.intercept.Store(new(func(r *http.Request) (*http.Response, error) {
				if count++; count <= step/2 {
					return w.serve(r), nil
				}
				if p.dead.Store(true); step%2 == 1 {
					w.serve(r)
				}
				return nil, errNoConnection
			}))
			p.start().kill()
			w.intercept.Store(nil)
			w.startProcess()
			totals := w.totals()
			for n := range series {
				if got := totals.values[fmt.Sprintf(`c_total{instance="web1",job="shop",n="%d"}`, n)]; got != "11" {
					w.t.Fatalf("step %d: series %d is %s, want 11", step, n, got)
				}
			}
		})
	}
}

func TestCopiedMetricsAreLoggedOnce(t *testing.T) {
	run(t, func(w *world) {
		p := w.startProcess()
		native := prometheus.NewHistogramVec(prometheus.HistogramOpts{Name: "native", NativeHistogramBucketFactor: 2}, nil)
		inner := prometheus.NewCounterVec(prometheus.CounterOpts{Name: "inner_total"}, nil)
		persist.Registerer(p.config.Registry).MustRegister(native, struct{ prometheus.Collector }{inner})
		native.WithLabelValues().Observe(1)
		inner.WithLabelValues().Inc()
		pass(3 * interval)
		w.totals().include("native_count{@} 1\ninner_total{@} 1")
		if log := p.logged(); strings.Count(log, "native") != 1 || strings.Count(log, "inner_total") != 1 {
			w.t.Errorf("the log is:\n%s", log)
		}
	})
}

// TestFreedSeriesContinue creates persistent and copied series again after they were freed.
func TestFreedSeriesContinue(t *testing.T) {
	run(t, func(w *world) {
		p := w.newProcess()
		p.config.Interval = time.Minute
		bounds := []float64{-1, 1e-40, 1.0 / 3, 1e40}
		h := p.persistent.NewHistogramVec(prometheus.HistogramOpts{Name: "h", Buckets: bounds}, nil)
		s := p.ordinary.NewSummaryVec(prometheus.SummaryOpts{Name: "s"}, nil)
		p.start().shown()
		for n := 1; n <= 3; n++ {
			pass(time.Second)
			h.WithLabelValues().Observe(-2)
			s.WithLabelValues().Observe(1)
			p.shown().are(fmt.Sprintf(`
				h_bucket{le="-1"} %d
				h_bucket{le="1e-40"} %[1]d
				h_bucket{le="0.3333333333333333"} %[1]d
				h_bucket{le="1e+40"} %[1]d
				h_bucket{le="+Inf"} %[1]d
				h_count %[1]d
				s_count %[1]d
				s_sum %[1]d
				h_sum %d`, n, -2*n))
			h.Reset()
			s.Reset()
			runtime.GC()
			pass(2 * time.Hour)
			data, err := os.ReadFile(w.files()[0])
			must(w.t, err)
			if strings.Contains(string(data), `"Kind"`) {
				w.t.Fatal("the file still has a series")
			}
		}
	})
}

func TestRestoredSeriesFirstCountsHoursLater(t *testing.T) {
	for _, end := range []func(*process){(*process).stop, (*process).kill} {
		run(t, func(w *world) {
			p := w.startProcess()
			p.counter("c_total").Inc()
			p.stop()
			w.startNeighbor()
			p = w.newProcess()
			p.config.Interval = time.Minute
			c := p.counterVec("c_total")
			p.start().shown().are("c_total 1")
			pass(7 * time.Hour)
			c.WithLabelValues().Add(10)
			end(p)
			w.startProcess()
			w.totals().include("c_total{@} 11")
		})
	}
}

// TestChurn creates and deletes series, 1,000 at a time.
func TestChurn(t *testing.T) {
	rounds := 200
	if !repo.HasBuildTag("long") {
		rounds = 10
	}
	run(t, func(w *world) {
		p := w.startProcess()
		c := p.counterVec("c_total", "n")
		var firstSize int64
		for round := range rounds {
			for n := range 1000 {
				c.WithLabelValues(fmt.Sprintf("%03d-%03d", round, n)).Inc()
			}
			c.Reset()
			runtime.GC()
			pass(2 * interval)
			info, err := os.Stat(w.files()[0])
			must(w.t, err)
			if round == 0 {
				firstSize = info.Size()
			} else if info.Size() != firstSize {
				w.t.Fatalf("round %d: the file grew from %d to %d bytes", round, firstSize, info.Size())
			}
		}
		total := 0
		for _, value := range w.totals().values {
			n, _ := strconv.Atoi(value)
			total += n
		}
		if total != rounds*1000 {
			w.t.Errorf("the total is %d, want %d", total, rounds*1000)
		}
	})
}

func TestAlteredLabelIsShownOnce(t *testing.T) {
	run(t, func(w *world) {
		p := w.startProcess()
		p.counterVec("c_total", "url").WithLabelValues("/a\tb").Add(100)
		p.stop()
		p = w.startProcess()
		c := p.counterVec("c_total", "url")
		p.shown()
		c.WithLabelValues("/a\tb").Inc()
		p.shown().are("c_total{url=\"/a\tb\"} 101")
	})
}

func TestHiddenSeriesIsReported(t *testing.T) {
	run(t, func(w *world) {
		p := w.startProcess()
		c := p.counterVec("c_total", "n")
		c.WithLabelValues("old").Inc()
		p.shown()
		c.Reset()
		runtime.GC()
		pass(3 * interval)
		w.down.Store(true)
		c.WithLabelValues("500").Add(100)
		pass(time.Minute)
		p.shown().include("quipu_persist_restored 0")
		w.down.Store(false)
		pass(time.Minute)
		p.shown().include("quipu_persist_restored 1\n" + `c_total{n="500"} 100`)
	})
}
