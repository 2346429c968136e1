package persist

// The registry's other counters, histograms and summaries keep their values in memory. After each Gather, their growth
// is added to a series in the store. From there, it is saved and exported like any other count.

import (
	"math"
	"slices"
	"strings"
	"time"

	dto "github.com/prometheus/client_model/go"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/quipudb/quipu/clients/go/persist/internal/process"
	"github.com/quipudb/quipu/clients/go/persist/stream"
)

// predates reports whether a creation time is zero, or before a time that this process has taken.
func predates(created, t time.Time) bool {
	// The second condition allows for a wall clock that has been set back.
	return created.Before(t) && time.Since(created) > time.Since(t)
}

// original is the state of a metric that is not persistent.
type original struct {
	sample
	created time.Time // zero if the metric does not say
	read    time.Time // when the last Gather that had it began

	isExternal  bool // it may be the total of something that outlives the process
	isDeletable bool // it was created between two Gathers, as the series of a vector are
}

// mirrorResult holds the findings of store.mirror.
type mirrorResult struct {
	refused  error // the last error of a series that the store has refused
	lostOTel bool  // the metrics of OpenTelemetry's exporter were in the previous Gather, but not in this one
	// Each metric appears at most once per process in these lists.
	copied  []string // the metrics that count in this process, if store.logsCopies is set
	dropped []string // those with a baseline for a series that appeared after the first Gather
}

// mirror adds the growth of the gathered metrics to the store, and fills in g.restorable unless it is nil. The Gather
// must have begun at the given time, and after the previous call. Older values look like a reset.
func (st *store) mirror(g *gathered, read time.Time) (result mirrorResult) {
	for _, family := range g.families {
		if len(family.Metric) > 0 && isOTel(family.Metric[0]) {
			st.lastOTel = read
		}
		k, ok := kindOf(family)
		if !ok {
			continue
		}
		for _, m := range family.Metric {
			s := st.seriesOf(createdOf(m))
			if s == nil {
				s = st.mirrorMetric(family.GetName(), k, m, read, &result)
			}
			if g.restorable != nil && s != nil && s.restorable {
				g.restorable[m] = s
			}
		}
	}
	result.lostOTel = !st.lastOTel.IsZero() && st.lastOTel.Equal(st.lastGather) && st.lastOTel.Before(read)
	st.lastGather = read
	result.copied = append(result.copied, st.newlyCopiedVectors()...)
	return result
}

// newlyCopiedVectors names the persistent vectors that have counted through an earlier series or curried vector.
func (st *store) newlyCopiedVectors() (names []string) {
	for _, v := range st.allVectors() {
		if v.hasCopied.Load() && !v.loggedCopy {
			v.loggedCopy = true
			names = append(names, v.name)
		}
	}
	return names
}

// kindOf reports whether a family is exported, and as what.
func kindOf(family *dto.MetricFamily) (_ kind, ok bool) {
	if strings.HasPrefix(family.GetName(), statusPrefix) {
		return "", false
	}
	switch family.GetType() {
	case dto.MetricType_COUNTER:
		return stream.Counter, true
	case dto.MetricType_HISTOGRAM:
		return stream.Histogram, true
	case dto.MetricType_SUMMARY:
		return stream.Summary, true
	}
	return "", false
}

// mirrorMetric returns the series that follows m, or nil.
func (st *store) mirrorMetric(name string, k kind, m *dto.Metric, read time.Time, result *mirrorResult) *series {
	current, bounds := readSample(k, m)
	if k == stream.Counter && (current.sum < 0 || math.IsNaN(current.sum) || math.IsInf(current.sum, 0)) {
		return nil // its collector has no value at the moment
	}
	var created time.Time
	if timestamp := createdOf(m); timestamp != nil {
		created = timestamp.AsTime()
	}
	s := st.find(name, m.Label)
	if s == nil || !s.isCopy || !s.hasShape(k, bounds) {
		previous := s
		s = st.newSeries(k, bounds)
		s.isCopy = true
		s.original = original{sample: current, created: created, read: read}
		s.original.isExternal = predates(created, process.Start) && !st.isOwn(name, m)
		s.original.isDeletable = !st.lastGather.IsZero() && !predates(created, st.lastGather)
		// An external total without a creation time would look new after each restart, so it keeps its own value.
		// The count of a native histogram must agree with its native buckets, which Quipu does not keep.
		s.restorable = (!created.IsZero() || !s.original.isExternal) && !isNative(m)
		st.mu.Lock()
		err := st.add(s, name, m.Label)
		st.mu.Unlock()
		if err != nil {
			result.refused = err
			return nil
		}
		st.startCopy(s, previous, result)
	}
	if f := s.family; !f.loggedCopy && !s.original.isExternal && st.logsCopies.Load() {
		f.loggedCopy = true
		result.copied = append(result.copied, name)
	}
	s.follow(current, created, read)
	return s
}

// isOwn reports whether a metric counts in this process, although it may have no creation time.
func (st *store) isOwn(name string, m *dto.Metric) bool {
	return slices.Contains(st.ownMetrics, name) || isOTel(m)
}

// isOTel looks for the label that OpenTelemetry's Prometheus exporter adds to the metrics of the process's SDK.
func isOTel(m *dto.Metric) bool {
	return slices.ContainsFunc(m.Label, func(l *dto.LabelPair) bool { return l.GetName() == "otel_scope_name" })
}

// startCopy decides how much of the first value of a new series counts. It lowers s.original by that much, so that
// follow adds it. previous is the series that had the same name and labels, or nil.
func (st *store) startCopy(s, previous *series, result *mirrorResult) {
	o := &s.original
	if previous != nil && previous.isCopy && previous.Kind == s.Kind {
		// The buckets have changed. The count and the sum continue, and their growth goes to the bucket +Inf.
		cumulative := slices.Clone(o.cumulative)
		cumulative[len(cumulative)-1] = previous.original.count()
		*o = previous.original
		o.cumulative = cumulative
		return
	}
	mayHaveReturned := !o.isDeletable && st.mayHaveFreed(s.Name, o.created)
	if !o.isExternal && !mayHaveReturned {
		o.sample = sample{}
		return
	}
	if !st.lastGather.IsZero() && (o.sum != 0 || o.count() != 0) && !s.family.loggedBaseline {
		s.family.loggedBaseline = true
		result.dropped = append(result.dropped, s.family.name)
	}
}

func isNative(m *dto.Metric) bool { return m.Histogram != nil && m.Histogram.Schema != nil }

func createdOf(m *dto.Metric) *timestamppb.Timestamp {
	switch {
	case m.Counter != nil:
		return m.Counter.CreatedTimestamp
	case m.Histogram != nil:
		return m.Histogram.CreatedTimestamp
	}
	return m.GetSummary().GetCreatedTimestamp()
}

// readSample returns the value of m, and the finite bounds of a histogram.
func readSample(k kind, m *dto.Metric) (s sample, bounds []float64) {
	switch k {
	case stream.Counter:
		s = sample{m.GetCounter().GetValue(), []uint64{0}}
	case stream.Summary:
		s = sample{m.GetSummary().GetSampleSum(), []uint64{m.GetSummary().GetSampleCount()}}
	case stream.Histogram:
		h := m.GetHistogram()
		for _, b := range h.GetBucket() {
			if !math.IsInf(b.GetUpperBound(), 1) {
				bounds = append(bounds, b.GetUpperBound())
				s.cumulative = append(s.cumulative, b.GetCumulativeCount())
			}
		}
		s.sum, s.cumulative = h.GetSampleSum(), append(s.cumulative, h.GetSampleCount())
	}
	return s, bounds
}

// follow adds the growth of the original since the previous call.
func (s *series) follow(current sample, created, read time.Time) {
	o := &s.original
	fell := o.cumulative != nil && current.count() < o.count() || s.Kind == stream.Counter && current.sum < o.sum
	// A creation time that is computed from an uptime changes at each Gather, but stays in the past.
	recreated := !created.Equal(o.created) && !created.Before(o.read)
	if fell || recreated { // it has started again from 0, as after a deletion from its vector
		o.sample = sample{}
	}
	s.addGrowth(o.sample, current)
	o.sample, o.created, o.read = current, created, read
}
