package persist

import (
	"math"
	"runtime"
	"slices"
	"sort"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/quipudb/quipu/clients/go/persist/stream"
)

// metric is the part of a persistent counter or histogram that callers and the registry see. If it is deleted from its
// vector and created again, the new metric may have the same series.
//
// The store frees a series once none of its metrics is reachable. A method that adds to the series must therefore keep
// the metric alive until it has finished.
type metric struct {
	store  *store
	series *series
	desc   *prometheus.Desc
	labels []*dto.LabelPair
	// created is also an identity: its address shows that a gathered value is from this metric.
	created *timestamppb.Timestamp
	// initial is what the series had counted before this metric was created.
	initial   sample
	exemplars []atomic.Pointer[dto.Exemplar] // the latest of each bucket; a counter has one
}

// metricOf returns the common part of a series of a persistent vector.
func metricOf(m prometheus.Metric) *metric {
	if c, ok := m.(*counter); ok {
		return &c.metric
	}
	return &m.(*histogram).metric
}

func (m *metric) Desc() *prometheus.Desc              { return m.desc }
func (m *metric) Describe(ch chan<- *prometheus.Desc) { ch <- m.desc }
func (m *metric) Collect(ch chan<- prometheus.Metric) { ch <- m }

// Write reports what has been counted since the creation of m, as client_golang's metrics do.
func (m *metric) Write(out *dto.Metric) error {
	s := m.store.read(m.series).sample(m.series.Kind)
	s.sum -= m.initial.sum
	for i, n := range m.initial.cumulative {
		s.cumulative[i] -= n
	}
	out.Label = m.labels
	if m.series.Kind == stream.Counter {
		out.Counter = &dto.Counter{Value: &s.sum, Exemplar: m.exemplars[0].Load(), CreatedTimestamp: m.created}
		return nil
	}
	out.Histogram = newHistogram(m.series.Bounds, s)
	out.Histogram.CreatedTimestamp = m.created
	for i := range m.exemplars {
		setExemplar(out.Histogram, i, m.exemplars[i].Load())
	}
	return nil
}

// absorb adds the growth of another metric, and takes the exemplars from its value.
func (m *metric) absorb(from, to sample, value *dto.Metric) {
	m.series.addGrowth(from, to)
	m.keepExemplar(0, value.GetCounter().GetExemplar())
	for i, b := range value.GetHistogram().GetBucket() {
		m.keepExemplar(i, b.Exemplar)
	}
}

func (m *metric) keepExemplar(bucket int, e *dto.Exemplar) {
	if e != nil {
		m.exemplars[bucket].Store(e)
	}
}

var carrierDesc = prometheus.NewDesc("a", "", nil, nil)

// newExemplar returns nil if labels is nil. Like client_golang's metrics, it panics if they are invalid.
func newExemplar(v float64, labels prometheus.Labels) *dto.Exemplar {
	if labels == nil {
		return nil
	}
	// Writing the exemplar modifies its carrier, so calls cannot share one.
	carrier := prometheus.MustNewConstMetric(carrierDesc, prometheus.CounterValue, 0)
	m := prometheus.MustNewMetricWithExemplars(carrier, prometheus.Exemplar{Value: v, Labels: labels})
	return valueOf(m).Counter.Exemplar
}

// newHistogram returns a histogram that shares memory with s.
func newHistogram(bounds []float64, s sample) *dto.Histogram {
	h := &dto.Histogram{
		SampleCount: proto.Uint64(s.count()), SampleSum: proto.Float64(s.sum), Bucket: make([]*dto.Bucket, len(bounds)),
	}
	// Each interval gathers all series, so avoid an allocation per bucket.
	buckets, bounds := make([]dto.Bucket, len(bounds)), slices.Clone(bounds)
	for i := range buckets {
		buckets[i].UpperBound, buckets[i].CumulativeCount = &bounds[i], &s.cumulative[i]
		h.Bucket[i] = &buckets[i]
	}
	return h
}

// setExemplar does nothing if e is nil. As in client_golang, the bucket +Inf is listed only if it has an exemplar.
func setExemplar(h *dto.Histogram, bucket int, e *dto.Exemplar) {
	if e == nil {
		return
	}
	if bucket >= len(h.Bucket) {
		bucket = len(h.Bucket)
		h.Bucket = append(h.Bucket, &dto.Bucket{UpperBound: proto.Float64(math.Inf(1)), CumulativeCount: h.SampleCount})
	}
	h.Bucket[bucket].Exemplar = e
}

type counter struct{ metric }

var _ prometheus.ExemplarAdder = (*counter)(nil)

// Inc repeats series.addCount, because a further call would make it a third slower.
func (c *counter) Inc() {
	b := c.series.block.Load()
	b.addCount(0, 1)
	c.series.followMove(b)
	runtime.KeepAlive(c)
}

func (c *counter) Add(v float64) {
	switch {
	case v == 1: // as from promhttp's middleware
		c.Inc()
	case v < 0:
		panic("persist: counter cannot decrease in value")
	default:
		c.series.addValue(v)
		runtime.KeepAlive(c)
	}
}

func (c *counter) AddWithExemplar(v float64, labels prometheus.Labels) {
	c.Add(v)
	c.keepExemplar(0, newExemplar(v, labels))
}

type histogram struct{ metric }

var _ prometheus.ExemplarObserver = (*histogram)(nil)

func (h *histogram) Observe(v float64) {
	h.series.addCount(sort.SearchFloat64s(h.series.Bounds, v), 1)
	h.series.addSum(v)
	runtime.KeepAlive(h)
}

func (h *histogram) ObserveWithExemplar(v float64, labels prometheus.Labels) {
	h.Observe(v)
	h.keepExemplar(sort.SearchFloat64s(h.series.Bounds, v), newExemplar(v, labels))
}
