package persist

import (
	"fmt"
	"math"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

// factory is what Factory and promauto.Factory share.
type factory interface {
	NewCounter(prometheus.CounterOpts) prometheus.Counter
	NewCounterVec(prometheus.CounterOpts, []string) *prometheus.CounterVec
	NewHistogram(prometheus.HistogramOpts) prometheus.Histogram
	NewHistogramVec(prometheus.HistogramOpts, []string) *prometheus.HistogramVec
}

// TestLikePromauto compares the scrapes, and whether there is a panic.
func TestLikePromauto(t *testing.T) {
	counterOpts := prometheus.CounterOpts{
		Namespace: "a", Subsystem: "b", Name: "c_total", Help: "Help.", ConstLabels: prometheus.Labels{"k": "v"},
	}
	histogramOpts := func(bounds ...float64) prometheus.HistogramOpts {
		return prometheus.HistogramOpts{Namespace: "a", Name: "h", Help: "Help.", Buckets: bounds}
	}
	for name, use := range map[string]func(factory){
		"amounts": func(f factory) {
			c := f.NewCounter(counterOpts)
			for _, v := range []float64{0, 1, 0.25, maxCountedAdd, 1e15} {
				c.Add(v)
			}
			c.(prometheus.ExemplarAdder).AddWithExemplar(2, prometheus.Labels{"trace": "1"})
		},
		"observations": func(f factory) {
			h := f.NewHistogram(histogramOpts(-1, 0, 1, math.Inf(1)))
			for _, v := range []float64{-2, -1, 0, 0.5, 1, 2} {
				h.Observe(v)
			}
		},
		"NaN": func(f factory) { f.NewHistogram(histogramOpts()).Observe(math.NaN()) },
		"middleware": func(f factory) {
			c := f.NewCounterVec(counterOpts, []string{"route", "method", "code"})
			promhttp.InstrumentHandlerCounter(c.MustCurryWith(prometheus.Labels{"route": "/"}), http.NotFoundHandler()).
				ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "/", nil))
		},
		"negative amount": func(f factory) { f.NewCounter(counterOpts).Add(-1) },
		"duplicate":       func(f factory) { f.NewCounter(counterOpts); f.NewCounter(counterOpts) },
		"no name":         func(f factory) { f.NewCounter(prometheus.CounterOpts{}) },
		"unsorted bounds": func(f factory) { f.NewHistogram(histogramOpts(2, 1)) },
		"label le":        func(f factory) { f.NewHistogramVec(histogramOpts(), []string{"le"}).WithLabelValues("1") },
	} {
		result := func(with func(prometheus.Registerer) factory) (scrape string) {
			defer func() {
				if recover() != nil {
					scrape = "panic"
				}
			}()
			registry, recorder := prometheus.NewRegistry(), httptest.NewRecorder()
			use(with(registry))
			use(with(nil))
			promhttp.HandlerFor(registry, promhttp.HandlerOpts{}).
				ServeHTTP(recorder, httptest.NewRequest(http.MethodGet, "/metrics", nil))
			return recorder.Body.String()
		}
		got := result(func(r prometheus.Registerer) factory { return With(r) })
		if want := result(func(r prometheus.Registerer) factory { return promauto.With(r) }); got != want {
			t.Errorf("%s: got\n%s\nwant\n%s", name, got, want)
		}
	}
}

func TestWrappedRegistry(t *testing.T) {
	defer func() {
		if message := fmt.Sprint(recover()); !strings.Contains(message, "set Namespace and ConstLabels") {
			t.Errorf("got the panic %q", message)
		}
	}()
	With(prometheus.WrapRegistererWithPrefix("a_", prometheus.NewRegistry()))
}

func TestCountingDoesNotAllocate(t *testing.T) {
	f := With(prometheus.NewRegistry())
	c, h := f.NewCounter(prometheus.CounterOpts{Name: "c"}), f.NewHistogram(prometheus.HistogramOpts{Name: "h"})
	if n := testing.AllocsPerRun(100, func() { c.Inc(); c.Add(0.5); h.Observe(1) }); n != 0 {
		t.Errorf("got %v allocations", n)
	}
}

// TestExemplars adds them concurrently, for the race detector.
func TestExemplars(t *testing.T) {
	for _, name := range []string{"a", "b"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f, trace := With(prometheus.NewRegistry()), prometheus.Labels{"trace": name}
			c, h := f.NewCounter(prometheus.CounterOpts{Name: "c"}), f.NewHistogram(prometheus.HistogramOpts{Name: "h"})
			c.(prometheus.ExemplarAdder).AddWithExemplar(1, trace)
			h.(prometheus.ExemplarObserver).ObserveWithExemplar(100, trace)
			for _, m := range []prometheus.Metric{c, h} {
				restored := withSample(valueOf(m), nil /* bounds */, sample{cumulative: []uint64{1}})
				if !strings.Contains(restored.String(), `"`+name+`"`) {
					t.Errorf("%v lacks the exemplar", restored)
				}
			}
		})
	}
}
