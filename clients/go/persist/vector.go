package persist

import (
	"fmt"
	"maps"
	"reflect"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"weak"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"github.com/quipudb/quipu/clients/go/persist/stream"
	"github.com/quipudb/quipu/clients/go/quipu"
)

// maxLabels is more than the variable labels of any sensible vector.
const maxLabels = 64

// vector is a CounterVec or HistogramVec whose MetricVec has been replaced by a persistent one.
type vector struct {
	store      *store
	kind       kind
	name       string
	desc       *prometheus.Desc
	labelNames []string // without the constant labels
	bounds     []float64

	// original is the replaced MetricVec. Series and curried vectors from before the registration still count there.
	original *prometheus.MetricVec
	// persistent is weak, so that a vector is freed once it is unregistered and unused.
	persistent weak.Pointer[prometheus.MetricVec]
	populated  atomic.Pointer[restoration] // the last one whose series were added; see populate

	isRegistered atomic.Bool // what original counts from now on is only copied
	hasCopied    atomic.Bool // it has counted something since
	loggedCopy   bool        // guarded by Exporter.gatherTurn

	mu      sync.Mutex
	drained map[prometheus.Metric]sample // the series of original, as drainOriginal last read them; guarded by mu
}

// persistentVecs has a weak.Pointer to each persistent MetricVec as a key. A vector can be in several registries.
var persistentVecs sync.Map

func markPersistent(vec *prometheus.MetricVec) {
	persistentVecs.Store(weak.Make(vec), true)
	runtime.AddCleanup(vec, func(p weak.Pointer[prometheus.MetricVec]) { persistentVecs.Delete(p) }, weak.Make(vec))
}

func isPersistent(vec *prometheus.MetricVec) bool {
	_, ok := persistentVecs.Load(weak.Make(vec))
	return ok
}

// The types of the series in the vectors that client_golang creates.
var ordinaryTypes = map[reflect.Type]kind{
	reflect.TypeOf(prometheus.NewCounter(prometheus.CounterOpts{Name: "a"})):     stream.Counter,
	reflect.TypeOf(prometheus.NewHistogram(prometheus.HistogramOpts{Name: "a"})): stream.Histogram,
}

// inspectVector describes a vector. client_golang exports little of it, so this creates a series, reads it, and deletes
// it. ok is false unless a persistent vector would certainly behave in the same way.
func inspectVector(original *prometheus.MetricVec) (v *vector, ok bool) {
	defer func() {
		if recover() != nil { // invalid buckets, or a label constraint that rejects the probe
			v, ok = nil, false
		}
	}()
	descs := make(chan *prometheus.Desc, 1)
	original.Describe(descs)
	v = &vector{desc: <-descs, original: original, drained: make(map[prometheus.Metric]sample)}
	labels, ok := v.learnNames()
	if !ok {
		return nil, false
	}

	// A label constraint can turn the probe's labels into those of a series that is in use.
	inUse := collect(original)
	probe := func(labels prometheus.Labels) (prometheus.Metric, *dto.Metric) {
		m, err := original.GetMetricWith(labels)
		if err != nil { // the vector is curried
			return nil, nil
		}
		if !slices.Contains(inUse, m) {
			original.Delete(labels)
		}
		return m, valueOf(m)
	}
	m, value := probe(labels)
	if v.kind, ok = ordinaryTypes[reflect.TypeOf(m)]; !ok || isNative(value) {
		return nil, false
	}
	_, v.bounds = readSample(v.kind, value)

	for _, m := range append(inUse, m) {
		if !v.canSelect(v.variableLabels(valueOf(m).Label)) {
			return nil, false
		}
	}
	return v, true
}

// canSelect reports whether the labels of a series select that series again. They do not if a label constraint turns
// "200" into "2xx", but "2xx" into "other".
func (v *vector) canSelect(labels prometheus.Labels) (ok bool) {
	defer func() { _ = recover() }() // a constraint may panic
	scratch := prometheus.NewMetricVec(v.desc, func(values ...string) prometheus.Metric {
		return prometheus.MustNewConstMetric(v.desc, prometheus.GaugeValue, 0, values...)
	})
	m, err := scratch.GetMetricWith(labels)
	return err == nil && maps.Equal(v.variableLabels(valueOf(m).Label), labels)
}

// learnNames sets the names of the metric and its variable labels. It returns distinct values for those labels.
func (v *vector) learnNames() (labels prometheus.Labels, ok bool) {
	var values []string
	probe, err := prometheus.NewConstMetric(v.desc, prometheus.GaugeValue, 0)
	for err != nil && len(values) < maxLabels {
		values = append(values, fmt.Sprint("quipu_persist_probe_", len(values)))
		probe, err = prometheus.NewConstMetric(v.desc, prometheus.GaugeValue, 0, values...)
	}
	if err != nil {
		return nil, false
	}
	registry := prometheus.NewRegistry()
	registry.MustRegister(constCollector{probe})
	families, err := registry.Gather()
	if err != nil {
		return nil, false
	}
	v.name = families[0].GetName()
	labels = make(prometheus.Labels)
	for _, pair := range families[0].Metric[0].Label {
		if slices.Contains(values, pair.GetValue()) {
			v.labelNames = append(v.labelNames, pair.GetName())
			labels[pair.GetName()] = pair.GetValue()
		}
	}
	return labels, true
}

// constCollector collects one metric.
type constCollector struct{ metric prometheus.Metric }

func (c constCollector) Describe(chan<- *prometheus.Desc)    {}
func (c constCollector) Collect(ch chan<- prometheus.Metric) { ch <- c.metric }

func collect(c prometheus.Collector) (metrics []prometheus.Metric) {
	ch := make(chan prometheus.Metric)
	go func() {
		defer close(ch)
		c.Collect(ch)
	}()
	for m := range ch {
		metrics = append(metrics, m)
	}
	return metrics
}

// valueOf returns the labels and the value of a metric that client_golang has created.
func valueOf(m prometheus.Metric) *dto.Metric {
	value := new(dto.Metric)
	_ = m.Write(value) // only a custom metric can fail
	return value
}

// variableLabels returns the labels that select a series in the vector.
func (v *vector) variableLabels(pairs []*dto.LabelPair) prometheus.Labels {
	labels := make(prometheus.Labels, len(v.labelNames))
	for _, pair := range pairs {
		if slices.Contains(v.labelNames, pair.GetName()) {
			labels[pair.GetName()] = pair.GetValue()
		}
	}
	return labels
}

// newMetric returns a persistent metric with the given constant and variable labels.
func (v *vector) newMetric(labels []*dto.LabelPair) prometheus.Metric {
	var m prometheus.Metric = new(counter)
	if v.kind == stream.Histogram {
		m = new(histogram)
	}
	v.store.initMetric(metricOf(m), v, labels)
	return m
}

// drainOriginal adds the growth of the original vector's series to the persistent series with the same labels.
func (v *vector) drainOriginal() {
	vec := v.persistent.Value()
	if vec == nil {
		return
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	deleted := maps.Clone(v.drained)
	current := collect(v.original)
	for _, m := range current {
		delete(deleted, m)
	}
	for m := range deleted { // through a curried vector
		if labels := v.drain(vec, m); v.canSelect(labels) {
			vec.Delete(labels)
		}
		delete(v.drained, m)
	}
	for _, m := range current {
		v.drain(vec, m)
	}
}

// drain returns the labels of m. Unless m has changed, it does not bring back a series that was deleted from vec.
func (v *vector) drain(vec *prometheus.MetricVec, m prometheus.Metric) prometheus.Labels {
	value := valueOf(m)
	labels := v.variableLabels(value.Label)
	current, _ := readSample(v.kind, value)
	previous, isKnown := v.drained[m]
	if isKnown && previous.equals(current) {
		return labels
	}
	var target prometheus.Metric
	if v.canSelect(labels) {
		target, _ = vec.GetMetricWith(labels) // canSelect has made the same call
	} else {
		target = v.newMetric(value.Label)
	}
	metricOf(target).absorb(previous, current, value)
	runtime.KeepAlive(target)
	v.drained[m] = current
	if v.isRegistered.Load() {
		v.hasCopied.Store(true)
	}
	return labels
}

// labelsOf is the reverse of stream.TranslateLabels. ok is false if the vector cannot have such a series, because it
// has other label names or other constant labels.
func (v *vector) labelsOf(stored []quipu.Label) (pairs []*dto.LabelPair, ok bool) {
	blank := prometheus.MakeLabelPairs(v.desc, make([]string, len(v.labelNames)))
	pairs = slices.Clone(blank)
	for i, name := range stream.TranslateLabelNames(blank) {
		found := slices.IndexFunc(stored, func(l quipu.Label) bool { return l.Name == name })
		if found >= 0 && slices.Contains(v.labelNames, blank[i].GetName()) {
			pairs[i] = &dto.LabelPair{Name: blank[i].Name, Value: &stored[found].Value}
		}
	}
	return pairs, slices.Equal(stream.TranslateLabels(pairs), stored)
}
