package persisttest

// These tests register, unregister and replace collectors while the exporter runs.

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/quipudb/quipu/clients/go/persist"
)

func newCounterVec(labels ...string) *prometheus.CounterVec {
	return prometheus.NewCounterVec(prometheus.CounterOpts{Name: "c_total"}, labels)
}

type collectorFunc func(chan<- prometheus.Metric)

func (collectorFunc) Describe(chan<- *prometheus.Desc)      {}
func (f collectorFunc) Collect(ch chan<- prometheus.Metric) { f(ch) }

func TestEarlyCurriedVectorIsLogged(t *testing.T) {
	run(t, func(w *world) {
		p, c := w.startProcess(), newCounterVec("h")
		curried := c.MustCurryWith(prometheus.Labels{"h": "a"})
		curried.WithLabelValues().Inc()
		persist.Registerer(p.config.Registry).MustRegister(c)
		for wantLines := range 2 {
			pass(3 * interval)
			if log := p.logged(); strings.Count(log, "only copied") != wantLines {
				w.t.Errorf("want %d lines about copied metrics in:\n%s", wantLines, log)
			}
			curried.WithLabelValues().Inc()
		}
	})
}

func TestOTelShutdownIsLogged(t *testing.T) {
	run(t, func(w *world) {
		p, value := w.newProcess(), 1.0
		p.config.Registry.MustRegister(lateCollector{&value})
		p.start().shown()
		pass(time.Second)
		value = 0
		p.stop()
		if log := p.logged(); strings.Count(log, "MeterProvider.Shutdown") != 1 {
			w.t.Errorf("the log is:\n%s", log)
		}
	})
}

func TestEarlyCurriedVectorWithConstraint(t *testing.T) {
	run(t, func(w *world) {
		p := w.startProcess()
		c := prometheus.V2.NewCounterVec(prometheus.CounterVecOpts{
			CounterOpts: prometheus.CounterOpts{Name: "c_total"},
			VariableLabels: prometheus.ConstrainedLabels{{Name: "h"}, {Name: "code", Constraint: func(code string) string {
				if code == "500" {
					return "5xx"
				}
				return "other"
			}}},
		})
		curried := c.MustCurryWith(prometheus.Labels{"h": "a"})
		persist.Registerer(p.config.Registry).MustRegister(c)
		curried.WithLabelValues("500").Inc()
		p.stop()
		w.totals().are(`c_total{code="5xx",h="a",@} 1`)
	})
}

func TestUnregisterEarlySeries(t *testing.T) {
	run(t, func(w *world) {
		p, c := w.startProcess(), newCounterVec()
		r := persist.Registerer(p.config.Registry)
		early := c.WithLabelValues()
		r.MustRegister(c)
		early.Add(100)
		r.Unregister(c)
		runtime.GC()
		p.stop()
		w.totals().are(`c_total{@} 100`)
	})
}

func TestUnregisterCopied(t *testing.T) {
	run(t, func(w *world) {
		p, c := w.startProcess(), prometheus.NewCounter(prometheus.CounterOpts{Name: "c_total"})
		r := persist.Registerer(p.config.Registry)
		r.MustRegister(c)
		pass(interval)
		c.Add(100)
		r.Unregister(c) // as a deferred call does before the deferred Close
		p.stop()
		w.totals().are(`c_total{@} 100`)
	})
}

func TestNewBucketsInOneProcess(t *testing.T) {
	run(t, func(w *world) {
		p := w.startProcess()
		r := persist.Registerer(p.config.Registry)
		p.shown()
		h := prometheus.NewHistogramVec(prometheus.HistogramOpts{Name: "h", Buckets: []float64{1}}, nil)
		r.MustRegister(h)
		for range 100 {
			h.WithLabelValues().Observe(1)
		}
		p.shown().include("h_count 100")
		r.Unregister(h)
		h = prometheus.NewHistogramVec(prometheus.HistogramOpts{Name: "h", Buckets: []float64{1, 2}}, nil)
		r.MustRegister(h)
		h.WithLabelValues().Observe(1)
		shown := p.shown()
		w.totals().include("h_count{@} 101")
		shown.include("h_count 101")
	})
}

func TestAdoptedAfterCopyWasFreed(t *testing.T) {
	run(t, func(w *world) {
		p, c := w.newProcess(), newCounterVec()
		p.config.Interval = time.Minute
		p.start()
		p.config.Registry.MustRegister(c)
		c.WithLabelValues().Add(100)
		pass(time.Minute)
		p.config.Registry.Unregister(c)
		pass(62 * time.Minute)
		persist.Registerer(p.config.Registry).MustRegister(c)
		p.stop()
		w.totals().are(`c_total{@} 100`)
	})
}

func TestVectorInSecondRegistry(t *testing.T) {
	run(t, func(w *world) {
		p := w.startProcess()
		c := p.counterVec("c_total", "n")
		persist.Registerer(prometheus.NewRegistry()).MustRegister(c)
		p.stop()
		w.totals().are("")
	})
}

func TestFreeingBesideFailingCollector(t *testing.T) {
	run(t, func(w *world) {
		p := w.newProcess()
		p.config.Interval = time.Minute
		p.config.Registry.MustRegister(collectorFunc(func(ch chan<- prometheus.Metric) {
			ch <- prometheus.NewInvalidMetric(prometheus.NewDesc("other", "", nil, nil), errors.New("down"))
		}))
		c := p.ordinary.NewCounterVec(prometheus.CounterOpts{Name: "c_total"}, []string{"n"})
		p.start()
		for n := range 20 {
			c.WithLabelValues(fmt.Sprint(n)).Inc()
		}
		pass(time.Minute)
		c.Reset()
		pass(3 * time.Hour)
		data, _ := os.ReadFile(w.files()[0])
		if n := strings.Count(string(data), `"Kind"`); n != 0 {
			w.t.Errorf("the file has %d deleted series", n)
		}
	})
}

// TestLateSeriesAfterFree has a collector that serves a snapshot, so a series appears one Gather late.
func TestLateSeriesAfterFree(t *testing.T) {
	run(t, func(w *world) {
		p := w.newProcess()
		p.config.Interval, p.config.OwnMetrics = time.Minute, []string{"c_total"}
		desc, snapshot := prometheus.NewDesc("c_total", "", []string{"n"}, nil), make(chan prometheus.Metric, 1)
		p.config.Registry.MustRegister(collectorFunc(func(ch chan<- prometheus.Metric) {
			if len(snapshot) > 0 {
				ch <- <-snapshot
			}
		}))
		p.start()
		snapshot <- prometheus.MustNewConstMetricWithCreatedTimestamp(desc, prometheus.CounterValue, 1, time.Now(), "a")
		pass(63 * time.Minute)
		created := time.Now()
		pass(time.Minute)
		snapshot <- prometheus.MustNewConstMetricWithCreatedTimestamp(desc, prometheus.CounterValue, 100, created, "b")
		p.stop()
		w.totals().include(`c_total{@,n="b"} 100`)
	})
}
