package persist

import (
	"math"
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"github.com/quipudb/quipu/clients/go/quipu"
)

// view turns the result of one Gather of the registry into what /metrics shows.
type view struct {
	store       *store
	restoration *restoration // nil if the node is not restored yet
	vectors     []*vector
	// used holds the totals whose series this run has had. The registry decides whether they appear,
	// because they may have been deleted from their vectors.
	used     map[*total]bool
	families []*dto.MetricFamily // sorted by name
}

// newView must precede the Gather. Otherwise a series that is created in between would be missing. r may be nil.
func newView(st *store, r *restoration) *view {
	v := &view{store: st, restoration: r, used: make(map[*total]bool)}
	if r == nil {
		return v
	}
	var all []*series
	all, v.vectors = st.contents()
	for _, s := range all {
		v.used[r.totals[s.key()]] = true
	}
	return v
}

// apply returns the families to show. It modifies its argument.
func (v *view) apply(gathered []*dto.MetricFamily) []*dto.MetricFamily {
	v.families = gathered
	for _, family := range gathered {
		if _, ok := kindOf(family); ok {
			v.restoreFamily(family)
		}
	}
	for _, vec := range v.vectors {
		v.addUnused(vec)
	}
	restored := 0.0
	if v.restoration != nil {
		restored = 1
	}
	const help = "1 if the node has its previous values, and 0 while its counters and histograms are hidden."
	status := v.family(statusPrefix+"restored", help, dto.MetricType_GAUGE)
	status.Metric = []*dto.Metric{{Gauge: &dto.Gauge{Value: &restored}}}
	return slices.DeleteFunc(v.families, func(family *dto.MetricFamily) bool { return len(family.Metric) == 0 })
}

// family returns the named family, which it adds if necessary.
func (v *view) family(name, help string, metricType dto.MetricType) *dto.MetricFamily {
	i, found := slices.BinarySearchFunc(v.families, name, func(family *dto.MetricFamily, name string) int {
		return strings.Compare(family.GetName(), name)
	})
	if !found {
		v.families = slices.Insert(v.families, i, &dto.MetricFamily{Name: &name, Help: &help, Type: &metricType})
	}
	return v.families[i]
}

func (v *view) restoreFamily(family *dto.MetricFamily) {
	shown := family.Metric[:0]
	for _, m := range family.Metric {
		switch s := v.store.find(family.GetName(), m.Label); {
		case s == nil || !s.restorable:
			shown = append(shown, m)
		case v.restoration != nil:
			shown = append(shown, withSample(m, s.Bounds, v.sampleOf(s)))
		}
	}
	family.Metric = shown
}

// sampleOf reads s again, because the gathered values may be older than the restoration.
func (v *view) sampleOf(s *series) sample {
	current := v.store.read(s).sample(s.Kind)
	t := v.restoration.totals[s.key()]
	if t == nil {
		return new(total).plus(s.Bounds, sample{}, current) // rounded as in Quipu
	}
	v.used[t] = true
	return t.plus(s.Bounds, v.restoration.included[s], current)
}

// withSample returns a metric like m, with another value and no creation time. It does not modify m,
// whose collector may share parts of it between calls.
func withSample(m *dto.Metric, bounds []float64, s sample) *dto.Metric {
	out := &dto.Metric{Label: m.Label, TimestampMs: m.TimestampMs}
	switch {
	case m.Counter != nil:
		out.Counter = &dto.Counter{Value: new(s.sum), Exemplar: m.Counter.Exemplar}
	case m.Summary != nil:
		out.Summary = &dto.Summary{SampleCount: new(s.count()), SampleSum: new(s.sum), Quantile: m.Summary.Quantile}
	default:
		out.Histogram = newHistogram(bounds, s)
		for i, b := range m.Histogram.Bucket {
			if i >= len(bounds) { // client_golang lists this bucket only for its exemplar
				infinite := &dto.Bucket{UpperBound: new(math.Inf(1)), CumulativeCount: new(s.count())}
				out.Histogram.Bucket = append(out.Histogram.Bucket, infinite)
			}
			out.Histogram.Bucket[i].Exemplar = b.Exemplar
		}
	}
	return out
}

// addUnused adds the series that earlier runs had in a vector, and that this run has not used yet.
// Without them, a rare error would vanish from /metrics until it happens again.
func (v *view) addUnused(vec *vector) {
	metricType := dto.MetricType_HISTOGRAM
	if vec.kind == counterKind {
		metricType = dto.MetricType_COUNTER
	}
	family := v.family(vec.name, vec.opts.Help, metricType)
	if family.GetType() != metricType {
		return // the vector was unregistered, and another metric has its name
	}
	name, _ := translateName(vec.name, vec.kind) // addVector has checked it
	for _, t := range v.restoration.byName[name] {
		if v.used[t] {
			continue
		}
		if labels, ok := vec.labelsOf(t); ok {
			v.used[t] = true
			m := &dto.Metric{Label: labels}
			write(m, vec.kind, vec.bounds, t.sample(vec.bounds), nil /* created */)
			family.Metric = append(family.Metric, m)
		}
	}
}

// labelsOf returns the labels of the vector's series that t is the total of. ok is false if there is
// none, because t has other label names or other constant labels.
func (vec *vector) labelsOf(t *total) (_ []*dto.LabelPair, ok bool) {
	blank := prometheus.MakeLabelPairs(vec.desc, make([]string, len(vec.labelNames)))
	labelValues := make([]string, len(vec.labelNames))
	for i, name := range translateLabelNames(blank) {
		variable := slices.Index(vec.labelNames, blank[i].GetName())
		found := slices.IndexFunc(t.labels, func(l quipu.Label) bool { return l.Name == name })
		if variable >= 0 && found >= 0 {
			labelValues[variable] = t.labels[found].Value
		}
	}
	labels := prometheus.MakeLabelPairs(vec.desc, labelValues)
	return labels, slices.Equal(translateLabels(labels), t.labels)
}
