package scrape

import (
	"bufio"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/prometheus/common/model"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/store"
)

// ContentType is the media type of the text that a Snapshot writes.
const ContentType = "text/plain; version=0.0.4; charset=utf-8"

// A name that cannot appear as a series is wrapped: it becomes the label "name" of one of these metrics.
const (
	counterMetric = "quipu_counter"
	setMetric     = "quipu_set_items"
)

// sample is one line of the output.
type sample struct {
	name     string // as stored
	value    quipu.Decimal
	revision uint64
	bound    float64 // the upper bound, if part is bucketPart
	part     part
	isSet    bool
	wrapped  bool
	omitted  bool
}

func (x *sample) wrapperMetric() string {
	if x.isSet {
		return setMetric
	}
	return counterMetric
}

func (x *sample) wrapperLabels() []quipu.Label { return []quipu.Label{{Name: "name", Value: x.name}} }

// appendSeries appends the series that stands for x in the output.
func (x *sample) appendSeries(dst []byte) []byte {
	if x.wrapped {
		return quipu.AppendLabels(append(dst, x.wrapperMetric()...), x.wrapperLabels())
	}
	return append(dst, x.name...)
}

// family holds the samples of one metric name.
type family struct {
	samples []*sample
	// histograms has those histograms whose samples are in this family and in the two related families. Only a family
	// whose name ends in _bucket has it.
	histograms []*histogram
}

// isReserved reports whether metric is named like those of a node, or like a recording rule for them, such as
// "id:quipu_committed_index:max". With such a series, a tenant's writer could silence the operator's alerts. The
// metrics of package persist belong to the tenant's services, and can arrive through a collector.
func isReserved(metric string) bool {
	return strings.HasPrefix(metric, "quipu_") && !strings.HasPrefix(metric, "quipu_persist_") ||
		strings.Contains(metric, ":quipu_")
}

// isExposable reports whether Prometheus accepts a series of this metric from a target.
func isExposable(metric string) bool {
	switch metric {
	case "up", "scrape_duration_seconds", "scrape_samples_scraped", "scrape_samples_post_metric_relabeling",
		"scrape_series_added", "scrape_timeout_seconds", "scrape_sample_limit", "scrape_body_size_bytes":
		return false // Prometheus adds these series to each scrape
	case "ALERTS", "ALERTS_FOR_STATE":
		return false // Prometheus keeps the state of its alerts in these series
	}
	return model.LegacyValidation.IsValidMetricName(metric)
}

// add adds a listed counter or set that filter selects. It skips one whose revision is below
// idleBefore, unless that is part of a histogram.
func (s *Snapshot) add(e *store.ListEntry, filter metering.LabelFilter, idleBefore uint64) {
	if e.Type == store.TypeHash {
		return
	}
	x := &sample{name: e.Name, value: e.Value, revision: e.Revision, isSet: e.Type == store.TypeSet}
	metric, labels, ok := quipu.ParseSeries(e.Name)
	isSeries := ok && isExposable(metric)
	x.wrapped = !isSeries || isReserved(metric)

	// Package persist reads a service's totals back, whatever their names. A reserved series is therefore still
	// selected by its own labels, and read together with the rest of its histogram.
	if isSeries && filter.Matches(labels) {
		if !x.isSet {
			s.addToHistogram(x, metric, labels)
		}
	} else if !x.wrapped || !filter.Matches(x.wrapperLabels()) {
		return
	}
	if x.wrapped {
		metric = x.wrapperMetric()
	}
	if x.part == noPart && x.revision < idleBefore {
		return
	}
	f := s.family(metric)
	f.samples = append(f.samples, x)
	s.bytes += sampleBytes + len(x.name)
}

func (s *Snapshot) family(metric string) *family {
	f := s.families[metric]
	if f == nil {
		f = new(family)
		s.families[metric] = f
		s.bytes += familyBytes
	}
	return f
}

// metricType returns the type of a family that is not part of a histogram.
func (f *family) metricType(metric string) string {
	hasSets := slices.ContainsFunc(f.samples, func(x *sample) bool { return x.isSet })
	hasCounters := slices.ContainsFunc(f.samples, func(x *sample) bool { return !x.isSet })
	switch {
	case !hasCounters:
		return "gauge"
	case !hasSets && strings.HasSuffix(metric, "_total"):
		return "counter"
	default:
		return "untyped"
	}
}

// WriteTo writes the series, grouped by metric. Each call writes the same bytes. It fails only if w fails.
func (s *Snapshot) WriteTo(w io.Writer) (int64, error) {
	out := textWriter{Writer: bufio.NewWriterSize(w, 64<<10)}
	written := make(map[string]bool) // the families of the histograms so far
	for _, metric := range slices.Sorted(maps.Keys(s.families)) {
		f := s.families[metric]
		if name, ok := strings.CutSuffix(metric, suffixes[bucketPart]); ok && s.isHistogram(name) {
			out.startFamily(name, "histogram")
			for _, h := range f.histograms {
				out.writeSamples(h.samples)
			}
			written[name+suffixes[countPart]], written[name+suffixes[sumPart]] = true, true // both sort after _bucket
		} else if !written[metric] {
			out.startFamily(metric, f.metricType(metric))
			out.writeSamples(f.samples)
		}
	}
	err := out.Flush()
	return out.bytes - int64(out.Buffered()), err
}

type textWriter struct {
	*bufio.Writer
	line  []byte // a TYPE line stays here until its family has a sample
	bytes int64
}

func (w *textWriter) startFamily(name, metricType string) {
	w.line = append(w.line[:0], "# TYPE "+name+" "+metricType+"\n"...)
}

func (w *textWriter) writeSamples(samples []*sample) {
	for _, x := range samples {
		if x.omitted {
			continue
		}
		w.line = append(x.value.Append(append(x.appendSeries(w.line), ' ')), '\n')
		n, _ := w.Write(w.line) // Flush returns the first error
		w.bytes += int64(n)
		w.line = w.line[:0]
	}
}
