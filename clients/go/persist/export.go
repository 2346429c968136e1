package persist

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	collectorpb "go.opentelemetry.io/proto/slim/otlp/collector/metrics/v1"
	commonpb "go.opentelemetry.io/proto/slim/otlp/common/v1"
	metricspb "go.opentelemetry.io/proto/slim/otlp/metrics/v1"
	resourcepb "go.opentelemetry.io/proto/slim/otlp/resource/v1"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/clients/go/transport"
)

// pointsPerRequest keeps even the largest histograms within Quipu's limit for a request.
const pointsPerRequest = 500

// export sends points to Quipu, and marks their series as acknowledged. It is safe to repeat after any error. Points
// that Quipu rejects are reported, and do not cause an error, because OTLP forbids a retry of them.
func (e *Exporter) export(ctx context.Context, id identity, points []point, at time.Time) error {
	for chunk := range slices.Chunk(points, pointsPerRequest) {
		response, err := e.send(ctx, id.Tenant, encodePoints(id, chunk, at))
		if err != nil {
			return fmt.Errorf("export to tenant %q: %w", id.Tenant, err)
		}
		if partial := response.GetPartialSuccess(); partial.GetRejectedDataPoints() > 0 {
			e.status.rejected.Add(float64(partial.GetRejectedDataPoints()))
			e.status.report(rejectionFailure, errors.New(partial.GetErrorMessage()))
		}
		for _, p := range chunk {
			if p.series != nil {
				p.series.acknowledge(p.values)
			}
		}
	}
	return nil
}

// send makes one OTLP/HTTP request, with the client's retries. See https://opentelemetry.io/docs/specs/otlp/.
func (e *Exporter) send(
	ctx context.Context, tenant string, request *collectorpb.ExportMetricsServiceRequest,
) (*collectorpb.ExportMetricsServiceResponse, error) {
	body, err := proto.Marshal(request)
	if err != nil {
		return nil, err
	}
	var problem transport.Text
	r := transport.Request{
		Method: http.MethodPost, Path: "/v1/metrics", MediaType: "application/x-protobuf",
		Header: http.Header{"X-Scope-Orgid": {tenant}}, Problem: &problem,
	}
	response := new(collectorpb.ExportMetricsServiceResponse)
	decode := transport.DecodeFunc(func(payload []byte) error { return proto.Unmarshal(payload, response) })
	err = e.config.Client.Transport().Do(ctx, r, body, decode)
	if unknown, ok := errors.AsType[*quipu.UnknownError](err); ok {
		err = unknown.Cause // the outcome does not matter
	}
	// The transport does not know OTLP's errors.
	if foreign, ok := errors.AsType[*transport.ForeignError](err); ok {
		if message := statusMessage([]byte(problem)); message != "" {
			foreign.Text = message
		}
		return nil, fmt.Errorf("status %d: %w", foreign.Status, foreign)
	}
	return response, err
}

// statusMessage returns the message of a google.rpc.Status, or "" if data is something else.
func statusMessage(data []byte) string {
	const messageField = 2
	for len(data) > 0 {
		number, wireType, n := protowire.ConsumeField(data)
		if n < 0 {
			break
		}
		if number == messageField && wireType == protowire.BytesType {
			message, _ := protowire.ConsumeString(data[protowire.SizeTag(number):])
			return message
		}
		data = data[n:]
	}
	return ""
}

// isRefusal reports whether a server has answered an export with an error that waiting does not resolve.
func isRefusal(err error) bool {
	foreign, ok := errors.AsType[*transport.ForeignError](err)
	return ok && !foreign.Retryable()
}

func encodePoints(id identity, points []point, at time.Time) *collectorpb.ExportMetricsServiceRequest {
	type metricKey struct {
		name string
		kind kind
	}
	scope := &metricspb.ScopeMetrics{Scope: &commonpb.InstrumentationScope{Name: "quipu/persist"}}
	metrics := make(map[metricKey]*metricspb.Metric)
	for _, p := range points {
		key := metricKey{p.Name, p.Kind}
		if metrics[key] == nil {
			metrics[key] = newMetric(p.description)
			scope.Metrics = append(scope.Metrics, metrics[key])
		}
		appendPoint(metrics[key], p, id.Node, at)
	}
	resource := &resourcepb.Resource{Attributes: []*commonpb.KeyValue{
		attribute("service.name", id.Service),
		attribute("service.instance.id", id.Instance),
		attribute("telemetry.sdk.name", "quipu/persist"), // Quipu trusts the start times of an SDK
	}}
	return &collectorpb.ExportMetricsServiceRequest{
		ResourceMetrics: []*metricspb.ResourceMetrics{{Resource: resource, ScopeMetrics: []*metricspb.ScopeMetrics{scope}}},
	}
}

func newMetric(d *description) *metricspb.Metric {
	const cumulative = metricspb.AggregationTemporality_AGGREGATION_TEMPORALITY_CUMULATIVE
	m := &metricspb.Metric{Name: d.Name}
	switch d.Kind {
	case counterKind:
		m.Data = &metricspb.Metric_Sum{Sum: &metricspb.Sum{AggregationTemporality: cumulative, IsMonotonic: true}}
	case histogramKind:
		m.Data = &metricspb.Metric_Histogram{Histogram: &metricspb.Histogram{AggregationTemporality: cumulative}}
	case summaryKind:
		m.Data = &metricspb.Metric_Summary{Summary: &metricspb.Summary{}}
	}
	return m
}

func appendPoint(m *metricspb.Metric, p point, node string, at time.Time) {
	attributes := make([]*commonpb.KeyValue, 0, len(p.Labels)+1)
	for _, l := range p.Labels {
		attributes = append(attributes, attribute(l.Name, l.Value))
	}
	if node != "" {
		attributes = append(attributes, attribute(instanceLabel, node))
	}
	start, end := uint64(p.Start), uint64(at.UnixNano())
	s := p.sample(p.Kind)
	switch data := m.Data.(type) {
	case *metricspb.Metric_Sum:
		data.Sum.DataPoints = append(data.Sum.DataPoints, &metricspb.NumberDataPoint{
			Attributes: attributes, StartTimeUnixNano: start, TimeUnixNano: end,
			Value: &metricspb.NumberDataPoint_AsDouble{AsDouble: s.sum},
		})
	case *metricspb.Metric_Histogram:
		data.Histogram.DataPoints = append(data.Histogram.DataPoints, &metricspb.HistogramDataPoint{
			Attributes: attributes, StartTimeUnixNano: start, TimeUnixNano: end,
			Count: s.count(), Sum: new(s.sum), ExplicitBounds: p.Bounds, BucketCounts: p.counts,
		})
	case *metricspb.Metric_Summary:
		data.Summary.DataPoints = append(data.Summary.DataPoints, &metricspb.SummaryDataPoint{
			Attributes: attributes, StartTimeUnixNano: start, TimeUnixNano: end, Count: s.count(), Sum: s.sum,
		})
	}
}

func attribute(key, value string) *commonpb.KeyValue {
	return &commonpb.KeyValue{
		Key: key, Value: &commonpb.AnyValue{Value: &commonpb.AnyValue_StringValue{StringValue: value}},
	}
}
