package persist

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

// NewCounter is like [Factory.NewCounter] for the default registry.
func NewCounter(opts prometheus.CounterOpts) prometheus.Counter {
	return With(prometheus.DefaultRegisterer).NewCounter(opts)
}

// NewCounterVec is like [Factory.NewCounterVec] for the default registry.
func NewCounterVec(opts prometheus.CounterOpts, labelNames []string) *prometheus.CounterVec {
	return With(prometheus.DefaultRegisterer).NewCounterVec(opts, labelNames)
}

// NewHistogram is like [Factory.NewHistogram] for the default registry.
func NewHistogram(opts prometheus.HistogramOpts) prometheus.Histogram {
	return With(prometheus.DefaultRegisterer).NewHistogram(opts)
}

// NewHistogramVec is like [Factory.NewHistogramVec] for the default registry.
func NewHistogramVec(opts prometheus.HistogramOpts, labelNames []string) *prometheus.HistogramVec {
	return With(prometheus.DefaultRegisterer).NewHistogramVec(opts, labelNames)
}

// Factory creates persistent metrics, and registers them. Like those of [promauto.Factory], its methods panic if the
// options are invalid or the metric is already registered. It is safe for concurrent use, and so are the metrics.
//
// The metrics may count before [Start]. Their exemplars are kept only in memory.
type Factory struct {
	auto promauto.Factory
}

// With returns a factory for a registry. If r is nil, the factory creates ordinary metrics, and does not register them.
// Otherwise, With panics for the same values as [Registerer].
func With(r prometheus.Registerer) Factory {
	if r == nil {
		return Factory{}
	}
	return Factory{promauto.With(registerer{mustStoreOf(r)})}
}

// NewCounter returns a persistent counter.
func (f Factory) NewCounter(opts prometheus.CounterOpts) prometheus.Counter {
	return f.NewCounterVec(opts, nil).WithLabelValues()
}

// NewCounterVec returns a vector of persistent counters.
func (f Factory) NewCounterVec(opts prometheus.CounterOpts, labelNames []string) *prometheus.CounterVec {
	return f.auto.NewCounterVec(opts, labelNames)
}

// NewHistogram returns a persistent histogram. See [Factory.NewHistogramVec].
func (f Factory) NewHistogram(opts prometheus.HistogramOpts) prometheus.Histogram {
	return f.NewHistogramVec(opts, nil).WithLabelValues().(prometheus.Histogram)
}

// NewHistogramVec returns a vector of persistent histograms. With the options for native histograms, it returns an
// ordinary vector, whose values are copied into the file at each interval.
func (f Factory) NewHistogramVec(opts prometheus.HistogramOpts, labelNames []string) *prometheus.HistogramVec {
	return f.auto.NewHistogramVec(opts, labelNames)
}
