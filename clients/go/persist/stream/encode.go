package stream

import (
	"time"

	collectorpb "go.opentelemetry.io/proto/slim/otlp/collector/metrics/v1"
	commonpb "go.opentelemetry.io/proto/slim/otlp/common/v1"
	metricspb "go.opentelemetry.io/proto/slim/otlp/metrics/v1"
	resourcepb "go.opentelemetry.io/proto/slim/otlp/resource/v1"
	"google.golang.org/protobuf/proto"
)

// Encode returns the OTLP request for points with the given time.
func Encode(source Source, points []Point, at time.Time) *collectorpb.ExportMetricsServiceRequest {
	type metricKey struct {
		name string
		kind Kind
	}
	scope := &metricspb.ScopeMetrics{Scope: &commonpb.InstrumentationScope{Name: "quipu/persist"}}
	metrics := make(map[metricKey]*metricspb.Metric)
	for _, p := range points {
		key := metricKey{p.Name, p.Kind}
		if metrics[key] == nil {
			metrics[key] = newMetric(p.Description)
			scope.Metrics = append(scope.Metrics, metrics[key])
		}
		appendPoint(metrics[key], p, source.Node, at)
	}
	resource := &resourcepb.Resource{Attributes: []*commonpb.KeyValue{
		attribute("service.name", source.Service),
		attribute("service.instance.id", source.Instance),
		attribute("telemetry.sdk.name", "quipu/persist"), // Quipu trusts the start times of an SDK
	}}
	return &collectorpb.ExportMetricsServiceRequest{
		ResourceMetrics: []*metricspb.ResourceMetrics{{Resource: resource, ScopeMetrics: []*metricspb.ScopeMetrics{scope}}},
	}
}

func newMetric(d *Description) *metricspb.Metric {
	const cumulative = metricspb.AggregationTemporality_AGGREGATION_TEMPORALITY_CUMULATIVE
	m := &metricspb.Metric{Name: d.Name}
	switch d.Kind {
	case Counter:
		m.Data = &metricspb.Metric_Sum{Sum: &metricspb.Sum{AggregationTemporality: cumulative, IsMonotonic: true}}
	case Histogram:
		m.Data = &metricspb.Metric_Histogram{Histogram: &metricspb.Histogram{AggregationTemporality: cumulative}}
	case Summary:
		m.Data = &metricspb.Metric_Summary{Summary: &metricspb.Summary{}}
	}
	return m
}

func appendPoint(m *metricspb.Metric, p Point, node string, at time.Time) {
	attributes := make([]*commonpb.KeyValue, 0, len(p.Labels)+1)
	for _, l := range p.Labels {
		attributes = append(attributes, attribute(l.Name, l.Value))
	}
	if node != "" {
		attributes = append(attributes, attribute(InstanceLabel, node))
	}
	start, end := uint64(p.Start), uint64(at.UnixNano())
	var count uint64
	for _, n := range p.Counts {
		count += n
	}
	switch data := m.Data.(type) {
	case *metricspb.Metric_Sum:
		data.Sum.DataPoints = append(data.Sum.DataPoints, &metricspb.NumberDataPoint{
			Attributes: attributes, StartTimeUnixNano: start, TimeUnixNano: end,
			Value: &metricspb.NumberDataPoint_AsDouble{AsDouble: p.Sum + float64(count)},
		})
	case *metricspb.Metric_Histogram:
		data.Histogram.DataPoints = append(data.Histogram.DataPoints, &metricspb.HistogramDataPoint{
			Attributes: attributes, StartTimeUnixNano: start, TimeUnixNano: end,
			Count: count, Sum: proto.Float64(p.Sum), ExplicitBounds: p.Bounds, BucketCounts: p.Counts,
		})
	case *metricspb.Metric_Summary:
		data.Summary.DataPoints = append(data.Summary.DataPoints, &metricspb.SummaryDataPoint{
			Attributes: attributes, StartTimeUnixNano: start, TimeUnixNano: end, Count: count, Sum: p.Sum,
		})
	}
}

func attribute(key, value string) *commonpb.KeyValue {
	return &commonpb.KeyValue{
		Key: key, Value: &commonpb.AnyValue{Value: &commonpb.AnyValue_StringValue{StringValue: value}},
	}
}
