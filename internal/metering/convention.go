package metering

import (
	"slices"
	"strconv"
	"strings"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// JobLabel holds the name of the service that a series belongs to.
const JobLabel = "job"

// otherError replaces the type of an error. It is OpenTelemetry's fallback value for error.type.
const otherError = "_OTHER"

// Convention describes the labels of a request metric: a counter of the requests that a server has
// answered, or a histogram of their durations. See https://opentelemetry.io/docs/specs/semconv/.
//
// A service's requests and errors follow from a few of those labels, which have few values. Overflow
// series and minute rollups keep only these, so their number does not depend on what visitors send.
//
// The dashboard has the same list of metrics in conventions.js. testdata/conventions.json tests both.
type Convention struct {
	statusLabels []string
	isStatus     func(value string) bool
	errorLabel   string // may be empty
	// since is the ledger version from which its metrics are request metrics, or 0 if they always were.
	since uint64
}

// Some libraries combine the name of one OpenTelemetry convention with the unit or the status
// label of another.
var (
	otelHTTP = &Convention{
		statusLabels: []string{"http_response_status_code", "http_status_code"},
		isStatus:     isHTTPStatus,
		errorLabel:   "error_type",
	}
	otelRPC = &Convention{
		statusLabels: []string{"rpc_status_code", "rpc_response_status_code", "rpc_grpc_status_code"},
		isStatus:     isGRPCStatus,
		errorLabel:   "error_type",
	}
	// See https://github.com/grpc/proposal/blob/master/A66-otel-stats.md.
	grpcPlugin = &Convention{
		statusLabels: []string{"grpc_status"},
		isStatus:     isGRPCStatus,
	}
	micrometer = &Convention{
		statusLabels: []string{"status"},
		isStatus:     isHTTPStatus,
		errorLabel:   "exception",
	}
	prometheus = &Convention{
		statusLabels: []string{"code", "status", "status_code"},
		isStatus:     isHTTPStatus,
	}
	// The packages prometheus-flask-exporter and django-prometheus.
	pythonMiddleware = &Convention{
		statusLabels: []string{"status"},
		isStatus:     isHTTPStatus,
		since:        store.MiddlewareVersion,
	}
)

// requestCounters holds the request metrics that are counters, by their translated names. The translation moves
// "total" to the end of django_http_responses_total_by_status_view_method.
var requestCounters = map[string]*Convention{
	"django_http_responses_by_status_view_method_total": pythonMiddleware,
	"flask_http_request_total":                          pythonMiddleware,
	"http_requests_total":                               prometheus,
}

// requestHistograms holds the other request metrics.
var requestHistograms = map[string]*Convention{
	"django_http_requests_latency_seconds_by_view_method": pythonMiddleware,
	"flask_http_request_duration_seconds":                 pythonMiddleware,
	"grpc_server_call_duration_seconds":                   grpcPlugin,
	"http_request_duration_seconds":                       prometheus,
	"http_server_request_duration_seconds":                otelHTTP,
	"http_server_request_duration_milliseconds":           otelHTTP,
	"http_server_duration_seconds":                        otelHTTP,
	"http_server_duration_milliseconds":                   otelHTTP,
	"http_server_requests_seconds":                        micrometer,
	"http_server_requests_milliseconds":                   micrometer,
	"rpc_server_call_duration_seconds":                    otelRPC,
	"rpc_server_call_duration_milliseconds":               otelRPC,
	"rpc_server_duration_seconds":                         otelRPC,
	"rpc_server_duration_milliseconds":                    otelRPC,
}

// ConventionOf returns the convention of a request metric's count or sum, such as
// "http_server_request_duration_seconds_count". It returns nil if metric is anything else at that ledger version.
func ConventionOf(metric string, version uint64) *Convention {
	c := requestCounters[metric]
	for _, suffix := range []string{"_count", "_sum"} {
		if histogram, ok := strings.CutSuffix(metric, suffix); ok {
			c = requestHistograms[histogram]
		}
	}
	return c.at(version)
}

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
	case slices.Contains(c.statusLabels, l.Name) && c.isStatus(l.Value):
		return l.Value
	case l.Name == c.errorLabel && isError(l.Value):
		return otherError
	}
	return ""
}

// isError reports whether an error label names an error. Micrometer sets it for every request.
func isError(value string) bool { return value != "" && !strings.EqualFold(value, "none") }

// isHTTPStatus accepts a code, or a class of codes such as 5xx.
func isHTTPStatus(value string) bool {
	if class, ok := strings.CutSuffix(value, "xx"); ok {
		value = class + "00"
	}
	code, err := strconv.Atoi(value)
	return err == nil && len(value) == 3 && code >= 100
}

// isGRPCStatus accepts the number or the name of a code in https://grpc.io/docs/guides/status-codes/.
// Libraries spell a name as NOT_FOUND, NotFound or not_found.
func isGRPCStatus(value string) bool {
	switch strings.ToUpper(strings.ReplaceAll(value, "_", "")) {
	case "OK", "CANCELLED", "CANCELED", "UNKNOWN", "INVALIDARGUMENT", "DEADLINEEXCEEDED", //nolint:misspell // gRPC's name
		"NOTFOUND", "ALREADYEXISTS", "PERMISSIONDENIED", "RESOURCEEXHAUSTED", "FAILEDPRECONDITION",
		"ABORTED", "OUTOFRANGE", "UNIMPLEMENTED", "INTERNAL", "UNAVAILABLE", "DATALOSS",
		"UNAUTHENTICATED":
		return true
	}
	const maxCode = 16
	code, err := strconv.ParseUint(value, 10, 8)
	return err == nil && len(value) <= 2 && code <= maxCode
}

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
	return ok && requestHistograms[histogram].at(version) != nil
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
