package metering

import (
	"slices"
	"strings"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// JobLabel holds the name of the service that a series belongs to.
const JobLabel = "job"

// OverflowLabel marks a series that has lost labels to a limit, which is Quipu's or an SDK's.
const OverflowLabel = "otel_metric_overflow"

const countSuffix = "_count"

// otherError replaces the type of an error. It is OpenTelemetry's fallback value for error.type.
const otherError = "_OTHER"

// Convention describes the labels of a request metric: a counter of the requests that a server has
// answered, or a histogram of their durations. See https://opentelemetry.io/docs/specs/semconv/.
//
// A service's requests and errors follow from a few of those labels, which have few values. Overflow
// series and minute rollups keep only these, so their number does not depend on what visitors send.
//
// In each list of labels, the first that has a value applies.
type Convention struct {
	Protocol     *Protocol
	statusLabels []string
	errorLabel   string // may be empty
	methodLabels []string
	routeLabels  []string
	// since is the ledger version from which its metrics are request metrics, or 0 if they always were.
	since uint64
}

// Some libraries combine the name of one OpenTelemetry convention with the unit or the status
// label of another.
var (
	otelHTTP = &Convention{
		Protocol:     HTTP,
		statusLabels: []string{"http_response_status_code", "http_status_code"},
		errorLabel:   "error_type",
		methodLabels: []string{"http_request_method", "http_method"},
		routeLabels:  []string{"http_route"},
	}
	olderOTelHTTP = &Convention{
		Protocol:     HTTP,
		statusLabels: otelHTTP.statusLabels,
		errorLabel:   otelHTTP.errorLabel,
		methodLabels: otelHTTP.methodLabels,
		routeLabels:  []string{"http_route", "http_target"},
	}
	otelRPC = &Convention{
		Protocol:     GRPC,
		statusLabels: []string{"rpc_status_code", "rpc_response_status_code", "rpc_grpc_status_code"},
		errorLabel:   "error_type",
		methodLabels: []string{"rpc_method"},
		routeLabels:  []string{"rpc_service"},
	}
	// See https://github.com/grpc/proposal/blob/master/A66-otel-stats.md.
	grpcPlugin = &Convention{
		Protocol:     GRPC,
		statusLabels: []string{"grpc_status"},
		methodLabels: []string{"grpc_method"},
	}
	micrometer = &Convention{
		Protocol:     HTTP,
		statusLabels: []string{"status"},
		errorLabel:   "exception",
		methodLabels: []string{"method"},
		routeLabels:  []string{"uri"},
	}
	prometheus = &Convention{
		Protocol:     HTTP,
		statusLabels: []string{"code", "status", "status_code"},
		methodLabels: []string{"method"},
		routeLabels:  []string{"handler", "route", "path"},
	}
	// The package prometheus-flask-exporter.
	flask = &Convention{
		Protocol:     HTTP,
		statusLabels: []string{"status"},
		methodLabels: []string{"method"},
		routeLabels:  []string{"path", "url_rule", "endpoint"},
		since:        store.MiddlewareVersion,
	}
	// The package django-prometheus. Its histogram has no status, and observes a request twice if its view raises an
	// exception.
	django = &Convention{
		Protocol:     HTTP,
		statusLabels: []string{"status"},
		methodLabels: []string{"method"},
		routeLabels:  []string{"view"},
		since:        store.MiddlewareVersion,
	}
)

// RequestMetric is a histogram of the durations of requests, by its translated name.
type RequestMetric struct {
	*Convention
	Histogram string
	// UnitMs is the unit of its sum and its bounds, in milliseconds.
	UnitMs float64
	// Counter, if not empty, is a request metric that counts the same requests.
	Counter string
}

// RequestMetrics lists the request metrics, in the order in which they are preferred if a service sends several.
var RequestMetrics = []*RequestMetric{
	{otelHTTP, "http_server_request_duration_seconds", 1000, ""},
	{otelHTTP, "http_server_request_duration_milliseconds", 1, ""},
	{olderOTelHTTP, "http_server_duration_milliseconds", 1, ""},
	{olderOTelHTTP, "http_server_duration_seconds", 1000, ""},
	{micrometer, "http_server_requests_milliseconds", 1, ""},
	{micrometer, "http_server_requests_seconds", 1000, ""},
	{prometheus, "http_request_duration_seconds", 1000, "http_requests_total"},
	{flask, "flask_http_request_duration_seconds", 1000, "flask_http_request_total"},
	// The translation moves "total" to the end of django_http_responses_total_by_status_view_method.
	{
		django, "django_http_requests_latency_seconds_by_view_method", 1000,
		"django_http_responses_by_status_view_method_total",
	},
	{otelRPC, "rpc_server_call_duration_seconds", 1000, ""},
	{otelRPC, "rpc_server_call_duration_milliseconds", 1, ""},
	{otelRPC, "rpc_server_duration_milliseconds", 1, ""},
	{otelRPC, "rpc_server_duration_seconds", 1000, ""},
	{grpcPlugin, "grpc_server_call_duration_seconds", 1000, ""},
}

// Count returns the metric of the histogram's counts.
func (m *RequestMetric) Count() string { return m.Histogram + countSuffix }

// Sum returns the metric of the histogram's sums.
func (m *RequestMetric) Sum() string { return m.Histogram + "_sum" }

// Buckets returns the metric of the histogram's buckets.
func (m *RequestMetric) Buckets() string { return m.Histogram + bucketSuffix }

// conventions has the conventions of the counters, counts and sums of RequestMetrics.
var conventions = func() map[string]*Convention {
	byName := make(map[string]*Convention)
	for _, m := range RequestMetrics {
		byName[m.Count()], byName[m.Sum()] = m.Convention, m.Convention
		if m.Counter != "" {
			byName[m.Counter] = m.Convention
		}
	}
	return byName
}()

// ConventionOf returns the convention of a request metric's count or sum, such as
// "http_server_request_duration_seconds_count". It returns nil if metric is anything else at that ledger version.
func ConventionOf(metric string, version uint64) *Convention { return conventions[metric].at(version) }

// at returns c if it applies at a ledger version, and otherwise nil. c may be nil.
func (c *Convention) at(version uint64) *Convention {
	if c == nil || version < c.since {
		return nil
	}
	return c
}

// Labels returns the names of the labels that Reduce can keep.
func (c *Convention) Labels() []string {
	labels := append([]string{JobLabel}, c.statusLabels...)
	if c.errorLabel != "" {
		labels = append(labels, c.errorLabel)
	}
	return labels
}

// Reduce returns the job, the valid status codes, and the error label with one fixed value.
// It modifies labels, and keeps their order.
func (c *Convention) Reduce(labels []quipu.Label) []quipu.Label {
	kept := labels[:0]
	for _, l := range labels {
		if l.Value = c.ReduceValue(l); l.Value != "" {
			kept = append(kept, l)
		}
	}
	return kept
}

// ReduceValue returns the value that Reduce gives to l, or "" if it removes l.
func (c *Convention) ReduceValue(l quipu.Label) string {
	switch {
	case l.Name == JobLabel:
		return l.Value
	case slices.Contains(c.statusLabels, l.Name) && c.Protocol.parseStatus(l.Value) != "":
		return l.Value
	case l.Name == c.errorLabel && isError(l.Value):
		return otherError
	}
	return ""
}

// isError reports whether an error label names an error. Micrometer sets it for every request.
func isError(value string) bool { return value != "" && !strings.EqualFold(value, "none") }

// MinuteSeries returns the series whose minute rollups include the given canonical series. If that
// is not the count or sum of a request metric at the ledger version, it has no minute rollups, and the result is "".
func MinuteSeries(series string, version uint64) string {
	metric, _, _ := strings.Cut(series, "{")
	c := ConventionOf(metric, version)
	if c == nil {
		return ""
	}
	_, labels, _ := quipu.ParseSeries(series)
	buf := append(make([]byte, 0, quipu.MaxNameBytes), metric...)
	return string(quipu.AppendLabels(buf, c.Reduce(labels)))
}

// The buckets of a request metric have minute and hour rollups by service, from which percentiles follow. Unlike the
// series of the same name, such a rollup is not cumulative: it counts only the requests in its own bucket.
const (
	bucketSuffix = "_bucket"
	// BoundLabel holds the upper bound of a bucket.
	BoundLabel = "le"
	// AboveLabel holds the lower bound of the bucket +Inf. Other buckets do not have it.
	AboveLabel = "above"
)

// IsRequestBuckets reports whether metric is that of a request metric's buckets at a ledger version.
func IsRequestBuckets(metric string, version uint64) bool {
	histogram, ok := strings.CutSuffix(metric, bucketSuffix)
	return ok && ConventionOf(histogram+countSuffix, version) != nil
}

// BucketSeries returns the canonical series whose rollups count a bucket of a histogram. service is
// either empty or the label job in canonical form, such as {job="shop"}. above is empty for a finite bound.
func BucketSeries(histogram, service, bound, above string) string {
	if above != "" {
		above = AboveLabel + `="` + above + `",`
	}
	job, comma := "", ""
	if service != "" {
		job, comma = service[1:len(service)-1], ","
	}
	return histogram + bucketSuffix + "{" + above + job + comma + BoundLabel + `="` + bound + `"}`
}
