package persist

import (
	"slices"
	"strings"

	dto "github.com/prometheus/client_model/go"
	"google.golang.org/protobuf/proto"
)

// gathered is the result of one Gather of the registry.
type gathered struct {
	families []*dto.MetricFamily // sorted by name
	// restorable has the series of each metric that continues from its total.
	restorable map[*dto.Metric]*series
}

// lacksBase reports whether any series needs a further read from Quipu before it can be shown.
func (g *gathered) lacksBase(st *store) bool {
	for _, s := range g.restorable {
		if st.baseOf(s) == nil {
			return true
		}
	}
	return false
}

// view returns what /metrics shows. It modifies g.
func (g *gathered) view(st *store) []*dto.MetricFamily {
	isComplete := st.isRestored()
	for _, family := range g.families {
		shown := family.Metric[:0]
		for _, m := range family.Metric {
			s := g.restorable[m]
			if s == nil {
				shown = append(shown, m)
			} else if b := st.baseOf(s); b != nil {
				// The gathered value may be older than the base, so read it again.
				shown = append(shown, withSample(m, s.Bounds, b.plus(s.Bounds, st.read(s).sample(s.Kind))))
			} else {
				isComplete = false
			}
		}
		family.Metric = shown
	}
	families := slices.DeleteFunc(g.families, func(family *dto.MetricFamily) bool { return len(family.Metric) == 0 })

	status := restoredStatus(isComplete)
	i, _ := slices.BinarySearchFunc(families, status, func(a, b *dto.MetricFamily) int {
		return strings.Compare(a.GetName(), b.GetName())
	})
	return slices.Insert(families, i, status)
}

func restoredStatus(isRestored bool) *dto.MetricFamily {
	value := 0.0
	if isRestored {
		value = 1
	}
	return &dto.MetricFamily{
		Name:   proto.String(statusPrefix + "restored"),
		Help:   proto.String("1 if the node has its previous values, and 0 while any counter or histogram is hidden."),
		Type:   dto.MetricType_GAUGE.Enum(),
		Metric: []*dto.Metric{{Gauge: &dto.Gauge{Value: &value}}},
	}
}

// withSample returns a metric like m, with another value and no creation time. It does not modify m,
// whose collector may share parts of it between calls.
func withSample(m *dto.Metric, bounds []float64, s sample) *dto.Metric {
	out := &dto.Metric{Label: m.Label, TimestampMs: m.TimestampMs}
	switch {
	case m.Counter != nil:
		out.Counter = &dto.Counter{Value: proto.Float64(s.sum), Exemplar: m.Counter.Exemplar}
	case m.Summary != nil:
		out.Summary = &dto.Summary{
			SampleCount: proto.Uint64(s.count()), SampleSum: proto.Float64(s.sum), Quantile: m.Summary.Quantile,
		}
	default:
		out.Histogram = newHistogram(bounds, s)
		for i, b := range m.Histogram.Bucket {
			setExemplar(out.Histogram, i, b.Exemplar)
		}
	}
	return out
}
