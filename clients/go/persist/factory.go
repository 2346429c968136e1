package persist

import (
	"math"
	"slices"
	"sort"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	dto "github.com/prometheus/client_model/go"
	"google.golang.org/protobuf/types/known/timestamppb"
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
// The metrics may count before [Start]. They discard exemplars. A series that is deleted from its vector and used
// again continues from its last value.
type Factory struct {
	store *store // nil if the metrics are not registered
}

// With returns a factory for a registry. If r is nil, the factory creates ordinary metrics, and does not register them.
//
// Otherwise r must be a [*prometheus.Registry], or With panics. A wrapper, such as the result of
// [prometheus.WrapRegistererWith], changes names and labels without telling the metric, whose file would then hold the
// wrong series. Set Namespace and ConstLabels in the metric's options instead.
func With(r prometheus.Registerer) Factory {
	if r == nil {
		return Factory{}
	}
	s, err := storeOf(r)
	if err != nil {
		panic(err)
	}
	return Factory{s}
}

// NewCounter returns a persistent counter.
func (f Factory) NewCounter(opts prometheus.CounterOpts) prometheus.Counter {
	return f.NewCounterVec(opts, nil).WithLabelValues()
}

// NewCounterVec returns a vector of persistent counters.
func (f Factory) NewCounterVec(opts prometheus.CounterOpts, labelNames []string) *prometheus.CounterVec {
	if f.store == nil {
		return promauto.With(nil).NewCounterVec(opts, labelNames)
	}
	v := newVector(counterKind, prometheus.Opts(opts), labelNames, nil)
	return &prometheus.CounterVec{MetricVec: f.register(v, func(m metric) prometheus.Metric { return &counter{m} })}
}

// NewHistogram returns a persistent histogram. See [Factory.NewHistogramVec].
func (f Factory) NewHistogram(opts prometheus.HistogramOpts) prometheus.Histogram {
	return f.NewHistogramVec(opts, nil).WithLabelValues().(prometheus.Histogram)
}

// NewHistogramVec returns a vector of persistent histograms. They have classic buckets, by default
// [prometheus.DefBuckets]. The options for native histograms have no effect.
func (f Factory) NewHistogramVec(opts prometheus.HistogramOpts, labelNames []string) *prometheus.HistogramVec {
	if f.store == nil {
		return promauto.With(nil).NewHistogramVec(opts, labelNames)
	}
	// Let client_golang check the buckets and the label names.
	prometheus.NewHistogramVec(opts, labelNames).WithLabelValues(make([]string, len(labelNames))...)
	bounds := opts.Buckets
	if len(bounds) == 0 {
		bounds = prometheus.DefBuckets
	}
	bounds = slices.DeleteFunc(slices.Clone(bounds), func(bound float64) bool { return math.IsInf(bound, 1) })
	v := newVector(histogramKind, prometheus.Opts{
		Namespace: opts.Namespace, Subsystem: opts.Subsystem, Name: opts.Name,
		Help: opts.Help, Unit: opts.Unit, ConstLabels: opts.ConstLabels,
	}, labelNames, bounds)
	return &prometheus.HistogramVec{MetricVec: f.register(v, func(m metric) prometheus.Metric { return &histogram{m} })}
}

// register returns a vector of client_golang's own type, which promhttp's middleware requires.
func (f Factory) register(v *vector, wrap func(metric) prometheus.Metric) *prometheus.MetricVec {
	vec := prometheus.NewMetricVec(v.desc, func(labelValues ...string) prometheus.Metric {
		labels := prometheus.MakeLabelPairs(v.desc, labelValues)
		return wrap(metric{store: f.store, series: f.store.persistent(v, labels), desc: v.desc, labels: labels})
	})
	f.store.registry.MustRegister(vec)
	f.store.addVector(v)
	return vec
}

// vector describes the series of one call to a Factory. It is immutable.
type vector struct {
	kind       kind
	name       string
	opts       prometheus.Opts
	labelNames []string // without the constant labels
	bounds     []float64
	desc       *prometheus.Desc
}

func newVector(k kind, opts prometheus.Opts, labelNames []string, bounds []float64) *vector {
	v := &vector{kind: k, opts: opts, labelNames: slices.Clone(labelNames), bounds: bounds}
	v.name = prometheus.BuildFQName(opts.Namespace, opts.Subsystem, opts.Name)
	v.desc = prometheus.V2.NewDesc(v.name, opts.Help, prometheus.UnconstrainedLabels(v.labelNames),
		opts.ConstLabels, prometheus.WithUnit(opts.Unit))
	return v
}

// metric presents a series to the registry, with the values of this process alone.
type metric struct {
	store  *store
	series *series
	desc   *prometheus.Desc
	labels []*dto.LabelPair
}

func (m *metric) Desc() *prometheus.Desc              { return m.desc }
func (m *metric) Describe(ch chan<- *prometheus.Desc) { ch <- m.desc }
func (m *metric) Collect(ch chan<- prometheus.Metric) { ch <- m }

func (m *metric) Write(out *dto.Metric) error {
	s := m.series
	out.Label = m.labels
	write(out, s.Kind, s.Bounds, m.store.read(s).sample(s.Kind), s.created)
	return nil
}

// write sets the value of a persistent metric. created may be nil.
func write(out *dto.Metric, k kind, bounds []float64, s sample, created *timestamppb.Timestamp) {
	if k == counterKind {
		out.Counter = &dto.Counter{Value: new(s.sum), CreatedTimestamp: created}
		return
	}
	out.Histogram = newHistogram(bounds, s)
	out.Histogram.CreatedTimestamp = created
}

// newHistogram returns a histogram that shares memory with s.
func newHistogram(bounds []float64, s sample) *dto.Histogram {
	h := &dto.Histogram{SampleCount: new(s.count()), SampleSum: new(s.sum), Bucket: make([]*dto.Bucket, len(bounds))}
	// Each interval gathers all series, so avoid an allocation per bucket.
	buckets, bounds := make([]dto.Bucket, len(bounds)), slices.Clone(bounds)
	for i := range buckets {
		buckets[i].UpperBound, buckets[i].CumulativeCount = &bounds[i], &s.cumulative[i]
		h.Bucket[i] = &buckets[i]
	}
	return h
}

type counter struct{ metric }

var _ prometheus.ExemplarAdder = (*counter)(nil)

// Inc repeats series.addCount, because a further call would make it a third slower.
func (c *counter) Inc() {
	b := c.series.block.Load()
	b.addCount(0, 1)
	c.series.followMove(b)
}

func (c *counter) Add(v float64) {
	switch {
	case v == 1: // as from promhttp's middleware
		c.Inc()
	case v < 0:
		panic("persist: counter cannot decrease in value")
	default:
		c.series.addValue(v)
	}
}

func (c *counter) AddWithExemplar(v float64, _ prometheus.Labels) { c.Add(v) }

type histogram struct{ metric }

var _ prometheus.ExemplarObserver = (*histogram)(nil)

func (h *histogram) Observe(v float64) {
	h.series.addCount(sort.SearchFloat64s(h.series.Bounds, v), 1)
	h.series.addSum(v)
}

func (h *histogram) ObserveWithExemplar(v float64, _ prometheus.Labels) { h.Observe(v) }
