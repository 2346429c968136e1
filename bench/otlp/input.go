package main

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"strconv"
	"strings"
	"time"

	"go.opentelemetry.io/collector/pdata/pcommon"
	"go.opentelemetry.io/collector/pdata/pmetric"
)

var (
	methods  = []string{"GET", "POST", "PUT", "DELETE"}
	statuses = []string{"200", "201", "400", "404", "500"}
)

// input generates the requests of several services, which export every second. Every series changes in every export.
type input struct {
	temporality pmetric.AggregationTemporality
	start       time.Time
	exported    int
	totals      [][]int64 // by sender and series
}

// newInput returns an input whose last export has the current time.
func newInput(temporality pmetric.AggregationTemporality, senders, points, exports int) *input {
	in := &input{temporality: temporality, start: time.Now().Add(-time.Duration(exports) * time.Second)}
	for range senders {
		in.totals = append(in.totals, make([]int64, points))
	}
	return in
}

// next returns the next requests of each sender.
func (in *input) next(exports int) ([][][]byte, error) {
	requests := make([][][]byte, len(in.totals))
	for range exports {
		in.exported++
		for sender := range in.totals {
			body, err := new(pmetric.ProtoMarshaler).MarshalMetrics(in.request(sender))
			if err != nil {
				return nil, err
			}
			requests[sender] = append(requests[sender], body)
		}
	}
	return requests, nil
}

// request returns a sender's current export.
func (in *input) request(sender int) pmetric.Metrics {
	data := pmetric.NewMetrics()
	resource := data.ResourceMetrics().AppendEmpty()
	setAttributes(resource.Resource().Attributes(),
		"service.name", serviceName(sender), "service.instance.id", fmt.Sprintf("5f0c6a52-8d1e-4b7a-9c33-%012x", sender),
		"telemetry.sdk.language", "go", "telemetry.sdk.name", "opentelemetry", "telemetry.sdk.version", "1.44.0")
	scope := resource.ScopeMetrics().AppendEmpty()
	scope.Scope().SetName("example.com/server")
	metric := scope.Metrics().AppendEmpty()
	metric.SetName("http.server.requests")
	metric.SetUnit("{request}")
	sum := metric.SetEmptySum()
	sum.SetIsMonotonic(true)
	sum.SetAggregationTemporality(in.temporality)

	at := func(export int) pcommon.Timestamp {
		return pcommon.NewTimestampFromTime(in.start.Add(time.Duration(export) * time.Second))
	}
	for series := range in.totals[sender] {
		start, value := at(in.exported-1), 1+rand.Int64N(100)
		in.totals[sender][series] += value
		if in.temporality == pmetric.AggregationTemporalityCumulative {
			start, value = at(0), in.totals[sender][series]
		}
		point := sum.DataPoints().AppendEmpty()
		point.SetStartTimestamp(start)
		point.SetTimestamp(at(in.exported))
		point.SetIntValue(value)
		method, status, route := labelsOf(series)
		setAttributes(point.Attributes(), "http.request.method", method, "http.response.status_code", status, "http.route", route)
	}
	return data
}

func serviceName(sender int) string { return fmt.Sprint("service-", sender) }

func labelsOf(series int) (method, status, route string) {
	rest := series / len(methods)
	return methods[series%len(methods)], statuses[rest%len(statuses)], fmt.Sprintf("/api/v1/resource%d/:id", rest/len(statuses))
}

func setAttributes(attributes pcommon.Map, pairs ...string) {
	for i := 0; i < len(pairs); i += 2 {
		attributes.PutStr(pairs[i], pairs[i+1])
	}
}

// samplePattern matches a sample of either server. The Collector adds labels for the instance and the scope.
var samplePattern = regexp.MustCompile(`(?m)^http_server_requests_total\{http_request_method="(\w+)",` +
	`http_response_status_code="(\d+)",http_route="([^"]+)",.*job="([^"]+)".*\} (\S+)$`)

// verify compares a scrape with the total of every series.
func (in *input) verify(scrape []byte) error {
	got := make(map[string]float64)
	for _, match := range samplePattern.FindAllStringSubmatch(string(scrape), -1) {
		value, err := strconv.ParseFloat(match[5], 64)
		if err != nil {
			return err
		}
		got[strings.Join(match[1:5], " ")] += value
	}
	for sender, totals := range in.totals {
		for series, want := range totals {
			method, status, route := labelsOf(series)
			if key := strings.Join([]string{method, status, route, serviceName(sender)}, " "); got[key] != float64(want) {
				return fmt.Errorf("the total of %s is %v, want %d", key, got[key], want)
			}
		}
	}
	return nil
}
