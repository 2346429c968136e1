package persist

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/quipudb/quipu/clients/go/persist/stream"
	"github.com/quipudb/quipu/clients/go/quipu"
)

// totals holds totals of one node, by Quipu's name for the metric, and then by the text of the labels.
type totals map[string]map[string]*total

// total is what Quipu has counted in one series of a node, in all runs.
type total struct {
	labels  []quipu.Label // without job and instance
	sum     quipu.Decimal // of a counter, its value
	count   uint64
	buckets []bucket // sorted
}

type bucket struct {
	bound      float64
	cumulative uint64
}

// parseTotals parses a scrape of one node. Prometheus's parser would round the values to floating point.
func parseTotals(text string) (totals, error) {
	ts := make(totals)
	for line := range strings.Lines(text) {
		if strings.HasPrefix(line, "#") {
			continue
		}
		if strings.HasPrefix(line, "quipu_set_items{") {
			continue // no export causes a set
		}
		line = strings.Clone(line) // a total that is kept must not keep the whole text in memory
		space := max(strings.LastIndexByte(line, ' '), 0)
		metric, labels, ok := quipu.ParseSeries(storedName(line[:space]))
		value, err := quipu.ParseDecimal(strings.TrimSpace(line[space:]))
		if !ok || err != nil {
			return nil, fmt.Errorf("the node's totals contain %.100q, which is not a series and a value", line)
		}
		ts.add(metric, labels, value)
	}
	return ts, nil
}

// storedName returns the name of the counter behind a series of a scrape. If the name is reserved, as those that start
// with "quipu_" are, the scrape has it in a label: quipu_counter{name="quipu_jobs_total{job=\"shop\"}"}.
func storedName(series string) string {
	label, ok := strings.CutPrefix(series, `quipu_counter{name="`)
	if !ok {
		return series
	}
	return labelUnescaper.Replace(strings.TrimSuffix(label, `"}`))
}

// A stored name has no line breaks, so these are its only escapes.
var labelUnescaper = strings.NewReplacer(`\\`, `\`, `\"`, `"`)

// add adds one of Quipu's counters to its total. It ignores a counter that no export can have caused.
func (ts totals) add(metric string, labels []quipu.Label, value quipu.Decimal) {
	labels = slices.DeleteFunc(labels, func(l quipu.Label) bool {
		return l.Name == stream.JobLabel || l.Name == stream.InstanceLabel
	})
	whole := uint64(max(value.Floor(), 0))
	if strings.HasSuffix(metric, "_total") {
		ts.create(metric, labels).sum = value
	} else if name, ok := strings.CutSuffix(metric, "_sum"); ok {
		ts.create(name, labels).sum = value
	} else if name, ok := strings.CutSuffix(metric, "_count"); ok {
		ts.create(name, labels).count = whole
	} else if name, ok := strings.CutSuffix(metric, "_bucket"); ok {
		le := slices.IndexFunc(labels, func(l quipu.Label) bool { return l.Name == "le" })
		if le < 0 {
			return
		}
		if bound, err := strconv.ParseFloat(labels[le].Value, 64); err == nil && !math.IsNaN(bound) {
			t := ts.create(name, slices.Delete(labels, le, le+1))
			i, _ := slices.BinarySearchFunc(t.buckets, bound, func(b bucket, bound float64) int {
				return cmp.Compare(b.bound, bound)
			})
			t.buckets = slices.Insert(t.buckets, i, bucket{bound, whole})
		}
	}
}

// create returns the total of a series, which it creates if necessary.
func (ts totals) create(name string, labels []quipu.Label) *total {
	if ts[name] == nil {
		ts[name] = make(map[string]*total)
	}
	key := string(quipu.AppendLabels(nil, labels))
	if ts[name][key] == nil {
		ts[name][key] = &total{labels: labels}
	}
	return ts[name][key]
}

// find returns the total of a series, or nil.
func (ts totals) find(d *description) *total {
	return ts[d.Name][string(quipu.AppendLabels(nil, d.Labels))]
}

// counterNames returns the names of the counters that Quipu keeps for a series of a node.
func counterNames(d *description, id identity) (names []string) {
	add := func(suffix string, more ...quipu.Label) {
		labels := slices.Concat(d.Labels, more, []quipu.Label{
			{Name: stream.JobLabel, Value: id.Service}, {Name: stream.InstanceLabel, Value: id.Node},
		})
		slices.SortFunc(labels, func(a, b quipu.Label) int { return strings.Compare(a.Name, b.Name) })
		if name := quipu.AppendLabels([]byte(d.Name+suffix), labels); len(name) <= quipu.MaxNameBytes {
			names = append(names, string(name))
		}
	}
	if d.Kind == stream.Counter {
		add("")
		return names
	}
	add("_count")
	add("_sum")
	for _, bound := range d.Bounds {
		add("_bucket", quipu.Label{Name: "le", Value: quipu.FormatBucketBound(bound)})
	}
	return names
}

// sample returns t with the given bounds. If an earlier release had other bounds, a new bucket has
// the observations of the next lower one. Quipu starts a new bucket in the same way.
func (t *total) sample(bounds []float64) sample {
	s := sample{sum: t.sum.Float64(), cumulative: make([]uint64, 0, len(bounds)+1)}
	var below uint64
	rest := t.buckets
	for _, bound := range bounds {
		for ; len(rest) > 0 && rest[0].bound <= bound; rest = rest[1:] {
			below = rest[0].cumulative
		}
		s.cumulative = append(s.cumulative, below)
	}
	s.cumulative = append(s.cumulative, t.count)
	return s
}

// base relates the values of a series in this process to its total, as of one moment. It is immutable.
type base struct {
	total    *total
	included sample // the values that are part of the total; the zero sample if the series was created later
}

// plus returns the total with the growth of the series since that moment.
func (b *base) plus(bounds []float64, current sample) sample {
	s := b.total.sample(bounds)
	for i, n := range current.cumulative {
		s.cumulative[i] += n
	}
	for i, n := range b.included.cumulative {
		s.cumulative[i] -= n
	}
	s.sum = addGrowth(b.total.sum, b.included.sum, current.sum)
	return s
}

// addGrowth returns total + (to - from), with Quipu's arithmetic. In floating point, the result could
// be slightly above what Quipu computes, and the value would then fall at the next restart.
func addGrowth(total quipu.Decimal, from, to float64) float64 {
	exactFrom, fromErr := quipu.RoundFloat(from)
	exactTo, toErr := quipu.RoundFloat(to)
	growth, growthOK := exactTo.Sub(exactFrom)
	sum, sumOK := total.Add(growth)
	if fromErr != nil || toErr != nil || !growthOK || !sumOK {
		return total.Float64() + (to - from) // Quipu does not count such a value, and reports it
	}
	return sum.Float64()
}
