package persist

// The registry's other counters, histograms and summaries keep their values in memory. After each Gather, their growth
// is added to a series in the store. From there, it is saved and exported like any other count.

import (
	"math"
	"strings"
	"time"

	dto "github.com/prometheus/client_model/go"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/quipudb/quipu/clients/go/persist/internal/process"
)

// predatesProcess reports whether a creation time is zero, or from before this process.
func predatesProcess(created time.Time) bool {
	// The second condition allows for a wall clock that has been set back.
	return created.Before(process.Start) && time.Since(created) > time.Since(process.Start)
}

// original is the state of a metric that a Factory did not make.
type original struct {
	sample
	created time.Time // zero if the metric does not say
	read    time.Time // when the Gather began
}

// mirror adds the growth of the gathered metrics to the store. It returns the last error of a series that the store
// refused. The Gather must have begun at the given time, and after the previous call. Older values look like a reset.
func (st *store) mirror(families []*dto.MetricFamily, read time.Time) (refused error) {
	for _, family := range families {
		k, ok := kindOf(family)
		if !ok {
			continue
		}
		for _, m := range family.Metric {
			if err := st.mirrorMetric(family.GetName(), k, m, read); err != nil {
				refused = err
			}
		}
	}
	return refused
}

// kindOf reports whether a family is exported, and as what.
func kindOf(family *dto.MetricFamily) (_ kind, ok bool) {
	if strings.HasPrefix(family.GetName(), statusPrefix) {
		return "", false
	}
	switch family.GetType() {
	case dto.MetricType_COUNTER:
		return counterKind, true
	case dto.MetricType_HISTOGRAM:
		return histogramKind, true
	case dto.MetricType_SUMMARY:
		return summaryKind, true
	}
	return "", false
}

func (st *store) mirrorMetric(name string, k kind, m *dto.Metric, read time.Time) error {
	created := createdOf(m)
	if st.isPersistent(created) {
		return nil
	}
	current, bounds := readOriginal(k, m)
	current.read = read
	if k == counterKind && (current.sum < 0 || math.IsNaN(current.sum) || math.IsInf(current.sum, 0)) {
		return nil // its collector has no value at the moment
	}
	s := st.find(name, m.Label)
	if s == nil || s.created != nil || !s.hasShape(k, bounds) {
		s = st.newSeries(k, bounds)
		// A metric without a creation time may report the total of something that outlives the process.
		// The count of a native histogram must agree with its native buckets, which Quipu does not keep.
		isNative := m.Histogram != nil && m.Histogram.Schema != nil
		s.restorable = created != nil && !isNative
		if predatesProcess(current.created) {
			s.original = current // an earlier run may have counted this much
		}
		if err := st.add(s, name, m.Label); err != nil {
			return err
		}
	}
	s.follow(current)
	return nil
}

func createdOf(m *dto.Metric) *timestamppb.Timestamp {
	switch {
	case m.Counter != nil:
		return m.Counter.CreatedTimestamp
	case m.Histogram != nil:
		return m.Histogram.CreatedTimestamp
	}
	return m.GetSummary().GetCreatedTimestamp()
}

func readOriginal(k kind, m *dto.Metric) (o original, bounds []float64) {
	if created := createdOf(m); created != nil {
		o.created = created.AsTime()
	}
	switch k {
	case counterKind:
		o.sample = sample{m.GetCounter().GetValue(), []uint64{0}}
	case summaryKind:
		o.sample = sample{m.GetSummary().GetSampleSum(), []uint64{m.GetSummary().GetSampleCount()}}
	case histogramKind:
		h := m.GetHistogram()
		for _, b := range h.GetBucket() {
			if !math.IsInf(b.GetUpperBound(), 1) {
				bounds = append(bounds, b.GetUpperBound())
				o.cumulative = append(o.cumulative, b.GetCumulativeCount())
			}
		}
		o.sum, o.cumulative = h.GetSampleSum(), append(o.cumulative, h.GetSampleCount())
	}
	return o, bounds
}

// restartedSince reports whether o has started again from 0, as after a deletion from its vector.
func (o original) restartedSince(previous original, k kind) bool {
	fell := o.count() < previous.count() || k == counterKind && o.sum < previous.sum
	// A creation time that is computed from an uptime changes at each Gather, but stays in the past.
	recreated := !o.created.Equal(previous.created) && !o.created.Before(previous.read)
	return fell || recreated
}

// follow adds the growth of the original since the previous call.
func (s *series) follow(current original) {
	previous := s.original
	s.original = current
	if previous.cumulative == nil || current.restartedSince(previous, s.Kind) {
		previous.sample = sample{cumulative: make([]uint64, len(current.cumulative))}
	}
	if s.Kind == counterKind {
		s.addValue(current.sum - previous.sum)
		return
	}
	s.addSum(current.sum - previous.sum)
	// A custom collector can read its buckets at different moments. The count then decides.
	observations := current.count() - previous.count()
	var added uint64
	for i, n := range current.cumulative {
		growth := min(n-min(n, previous.cumulative[i]), observations)
		if growth > added {
			s.addCount(i, growth-added)
			added = growth
		}
	}
}
