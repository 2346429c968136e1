package otlp

import (
	"bytes"
	"fmt"
	"log/slog"
	"maps"
	"strings"
	"testing"
	"time"

	"go.opentelemetry.io/collector/pdata/pmetric"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/store"
)

const (
	durations  = "http_server_duration_seconds"
	overflowed = `otel_metric_overflow="true"}`
)

// noSeries leaves no capacity for a histogram's own series.
var noSeries = metering.OTLPConfig{MaxSeries: limit.PerTenant{"*": 1}}

// requests returns a point of a request metric, with n requests that took a second each.
func requests(service string, n uint64, attributes attrs) testPoint {
	p := testPoint{name: "http.server.duration", unit: "s", attrs: attributes, start: epoch}
	p.resource = attrs{"service.name": service, "service.instance.id": "1"}
	return p.at(epoch, float64(n), n)
}

func status500() attrs { return attrs{"http.status_code": 500} }

// checkRequests compares the counts of the request metric, by their labels, with want.
func (f *fixture) checkRequests(want map[string]int64) {
	f.t.Helper()
	for _, suffix := range []string{countSuffix, sumSuffix} {
		got := make(map[string]int64)
		for name, value := range f.list(durations + suffix) {
			got[strings.TrimPrefix(name, durations+suffix)] = value.Floor()
		}
		if !maps.Equal(got, want) {
			f.t.Fatalf("%s: got %v, want %v", suffix, got, want)
		}
	}
	for name := range f.list(durations + "_bucket") {
		if strings.Contains(name, overflowed) {
			f.t.Errorf("an overflow series has the bucket %s", name)
		}
	}
	f.checkBuckets()
}

// minutes returns the sum of the minute rollups of each series.
func (f *fixture) minutes() map[string]int64 {
	sums := make(map[string]int64)
	for name, value := range f.list(metering.RollupPrefix) {
		if r, _ := metering.ParseRollup(name); r.Step == metering.Minute {
			sums[r.Metric+r.Labels] += value.Floor()
		}
	}
	return sums
}

// TestMiddlewareNeedsItsVersion uses the names that the middleware exposes, which the receiver must translate.
func TestMiddlewareNeedsItsVersion(t *testing.T) {
	f := newFixture(t, defaults)
	counters := []string{"flask_http_request_total", "django_http_responses_total_by_status_view_method_total"}
	export := func(n uint64) {
		p := testPoint{resource: attrs{"service.name": "web"}, attrs: attrs{"status": "500", "method": "GET"}, start: epoch}
		for _, p.name = range counters {
			f.export(Accepted, p.at(f.now(), float64(n)))
		}
		p.name, p.attrs, p.bounds = "django_http_requests_latency_seconds_by_view_method", attrs{"view": "pay"}, []float64{1}
		f.export(Accepted, p.at(f.now(), float64(n), n, 0))
	}
	f.store.SetVersion(store.MiddlewareVersion - 1)
	export(1)
	if minutes, services := f.minutes(), f.list(lastPointPrefix); len(minutes)+len(services) > 0 {
		t.Errorf("before the upgrade, got the minutes %v and the services %v", minutes, services)
	}

	f.store.SetVersion(store.MiddlewareVersion)
	f.advance(time.Second)
	export(3)
	want := map[string]int64{
		`flask_http_request_total{job="web",status="500"}`:                             2,
		`django_http_responses_by_status_view_method_total{job="web",status="500"}`:    2,
		`django_http_requests_latency_seconds_by_view_method_count{job="web"}`:         2,
		`django_http_requests_latency_seconds_by_view_method_sum{job="web"}`:           2,
		`django_http_requests_latency_seconds_by_view_method_bucket{job="web",le="1"}`: 2,
	}
	if got := f.minutes(); !maps.Equal(got, want) {
		t.Errorf("got the minutes %v, want %v", got, want)
	}
	f.checkHistory()
}

func TestAddressesAreOmitted(t *testing.T) {
	f := newFixture(t, defaults)
	var points []testPoint
	for key := range strings.FieldsSeq(`server.address server.port client.address client.port
		network.peer.address network.local.port net.host.name net.peer.ip net.sock.peer.addr
		http.host http.server_name server_address`) {
		for _, value := range []string{"a", strings.Repeat("b", 5000)} {
			points = append(points, requests("web", 1, attrs{key: value, "network.type": "ipv4"}))
		}
	}
	f.export(Accepted, points...) // each address has its own stream
	f.export(Duplicate, points...)
	f.checkRequests(map[string]int64{`{job="web",network_type="ipv4"}`: 24})

	f = newFixture(t, defaults)
	for _, name := range []string{"http.server.bytes", "rpc.server.bytes", "http.client.bytes"} {
		for _, host := range []string{"a", "b"} {
			p := testPoint{name: name, delta: true, attrs: attrs{"server.address": host}}
			f.export(Accepted, p.at(epoch, 1))
		}
	}
	f.check("http_server_bytes_total", "2", "rpc_server_bytes_total", "2",
		`http_client_bytes_total{server_address="a"}`, "1",
		`http_client_bytes_total{server_address="b"}`, "1")
}

func TestRequestCounter(t *testing.T) {
	f := newFixture(t, noSeries)
	count := func(n float64, attributes attrs) testPoint {
		p := testPoint{name: "http_requests_total", resource: attrs{"service.name": "web"}, attrs: attributes, start: epoch}
		return p.at(epoch, n)
	}
	f.export(Accepted, count(90, attrs{"code": "200", "handler": "/a"}))
	f.export(Accepted, count(3, attrs{"code": "500", "handler": "/a"}), count(7, attrs{"code": "500", "handler": "/b"}))
	f.check(`http_requests_total{code="200",handler="/a",job="web"}`, "90",
		`http_requests_total{code="500",job="web",`+overflowed, "10")
	want := map[string]int64{
		`http_requests_total{code="200",job="web"}`: 90, `http_requests_total{code="500",job="web"}`: 10,
	}
	if got := f.minutes(); !maps.Equal(got, want) {
		t.Errorf("the minutes are %v, want %v", got, want)
	}
}

func TestUntypedCounter(t *testing.T) {
	f := newFixture(t, defaults)
	var log bytes.Buffer
	f.receiver.cfg.Logger = slog.New(slog.NewTextHandler(&log, nil))
	asGauge := func(_ pmetric.ScopeMetrics, m pmetric.Metric) { m.SetEmptyGauge().DataPoints().AppendEmpty() }
	report := f.export(Ignored,
		testPoint{name: "system.memory.total", edit: asGauge}, testPoint{name: "http_requests_total", edit: asGauge})
	if n := report.Warnings[UntypedCounter]; n != 1 || !strings.Contains(log.String(), "metric=http_requests_total") {
		t.Errorf("got %d warnings, and the log %q", n, &log)
	}
}

func TestOverflowKeepsServiceAndStatus(t *testing.T) {
	f := newFixture(t, noSeries)
	var log bytes.Buffer
	f.receiver.cfg.Logger = slog.New(slog.NewTextHandler(&log, nil))
	for i := range 1100 { // more than the allowance of other metrics
		f.do(store.Op{Kind: store.OpAdd, Name: fmt.Sprint("other", i)})
	}
	f.export(SeriesLimit, testPoint{delta: true}.at(epoch, 1))

	points := []testPoint{
		requests("web", 1, attrs{"http.status_code": 200, "http.target": "/a"}),
		requests("web", 2, attrs{"http.status_code": 200, "http.target": "/b"}),
		requests("web", 4, attrs{"http.response.status_code": "503"}),
		requests("pay", 8, attrs{"http.status_code": "junk", "error.type": "Timeout"}),
		requests("pay", 16, attrs{"error.type": "Reset"}),
		requests("pay", 32, attrs{"http.target": "/a"}),
	}
	f.send(points, Overflow)
	f.export(Duplicate, points...)
	f.checkRequests(map[string]int64{
		`{http_status_code="200",job="web",` + overflowed:          3,
		`{http_response_status_code="503",job="web",` + overflowed: 4,
		`{error_type="_OTHER",job="pay",` + overflowed:             24,
		`{job="pay",` + overflowed:                                 32,
	})
	f.checkHistory()
	if !strings.Contains(log.String(), "reason=overflow") {
		t.Errorf("the log does not mention the overflow:\n%s", &log)
	}
}

func TestOverflowBelowTheSeriesLimit(t *testing.T) {
	f := newFixture(t, defaults)
	crowded := status500()
	for i := range 3000 {
		crowded[fmt.Sprint("a", i)] = i
	}
	for _, p := range []testPoint{
		requests("web", 1, attrs{"http.status_code": 500, "http.target": strings.Repeat("/", 500)}),
		requests("web", 2, attrs{"http.status_code": 500, strings.Repeat("a", 5000): "x"}),
		requests("web", 4, crowded),
		requests("web", 8, attrs{"error.type": strings.Repeat("e", 5000)}),
		requests("web", 16, attrs{"otel.metric.overflow": true}),
		requests(strings.Repeat("s", 500), 32, status500()),
	} {
		f.send([]testPoint{p}, Overflow)
	}
	f.checkRequests(map[string]int64{
		`{http_status_code="500",job="web",` + overflowed: 7,
		`{error_type="_OTHER",job="web",` + overflowed:    8,
		`{job="web",` + overflowed:                        16,
		`{` + overflowed:                                  32,
	})
}

func TestStreamLeavesOverflow(t *testing.T) {
	f := newFixture(t, noSeries)
	p := requests("web", 3, status500())
	f.send([]testPoint{p}, Overflow)
	f.configure(defaults)
	f.send([]testPoint{p.at(second(60), 10, 10)})
	const labels = `{http_status_code="500",job="web"`
	f.checkRequests(map[string]int64{labels + "," + overflowed: 3, labels + "}": 7})
}

func TestServiceAllowance(t *testing.T) {
	f := newFixture(t, noSeries)
	f.receiver.cfg.Now = f.now
	// The allowance has room for one more count and sum.
	var ops []store.Op
	for i := range limit.OTLPServiceOverflow - 2 {
		name := fmt.Sprint("old", i)
		ops = append(ops, store.Op{Kind: store.OpAdd, Tenant: f.tenant, Name: name},
			store.Op{Kind: store.OpAddItem, Tenant: f.tenant, Name: serviceOverflowName, Member: name})
	}
	f.Pool.Do(t.Context(), ops, nil, make([]store.Result, len(ops)))

	f.export(Accepted, requests("a", 1, nil), requests("b", 2, nil))
	f.export(Accepted, requests("c", 4, nil))
	want := map[string]int64{`{job="a",` + overflowed: 1, `{` + overflowed: 6}
	f.checkRequests(want)
	f.export(Accepted, testPoint{delta: true}.at(epoch, 1)) // other metrics keep their allowance

	f.do(store.Op{Kind: store.OpDelete, Name: "old0"})
	f.do(store.Op{Kind: store.OpDelete, Name: "old9999"})
	f.advance(metering.LogInterval)
	f.export(Accepted, requests("d", 8, nil))
	want[`{job="d",`+overflowed] = 8
	f.checkRequests(want)
}

func TestServiceOverflowObeysNameLimit(t *testing.T) {
	f := newFixture(t, noSeries)
	f.limits.Set(nil, limit.PerTenant{"t": 3})
	f.export(Accepted, requests("a", 1, nil))
	f.export(SeriesLimit, requests("b", 1, nil))
}

// TestLargestServiceGroups relies on the fixture's check of each group's size.
func TestLargestServiceGroups(t *testing.T) {
	for _, serviceBytes := range []int{1, 420} {
		f := newFixture(t, noSeries)
		var points []testPoint
		for i := range 600 {
			p := requests(fmt.Sprintf("%0*d", serviceBytes, i), 1, attrs{"error.type": "e"})
			p.delta = true
			points = append(points, p)
		}
		f.export(Accepted, points...)
	}
}

func TestMinutesCountOnce(t *testing.T) {
	for _, applied := range []bool{false, true} {
		f := newFixture(t, noSeries)
		f.export(Accepted, requests("web", 1, status500()), testPoint{delta: true}.at(epoch, 1))
		p := requests("web", 2, attrs{"http.status_code": 500, "http.target": "/a"})
		f.intercept = func(_ []store.Op, apply func()) quipu.Code {
			if applied {
				apply()
			}
			return quipu.CodeUnknown
		}
		if _, err := f.try(p); err == nil {
			t.Fatal("the export succeeded")
		}
		f.intercept = nil
		if _, err := f.try(p); err != nil {
			t.Fatal(err)
		}
		const labels = `{http_status_code="500",job="web"}`
		want := map[string]int64{durations + countSuffix + labels: 3, durations + sumSuffix + labels: 3}
		if got := f.minutes(); !maps.Equal(got, want) {
			t.Errorf("applied=%t: got %v, want %v", applied, got, want)
		}

		f.advance(limit.MinuteRetention + limit.MaxClockSkew + 2*time.Minute)
		f.heartbeat()
		if got := f.minutes(); len(got) > 0 {
			t.Errorf("the minutes %v have not expired", got)
		}
	}
}

// TestFullMinute has two series that fit in 64 bits, but whose common minute does not.
func TestFullMinute(t *testing.T) {
	f := newFixture(t, defaults)
	f.export(Accepted, requests("web", 9e18, attrs{"http.target": "/a"}))
	report, err := f.try(requests("web", 9e18, attrs{"http.target": "/b"}), requests("pay", 1, nil))
	if err != nil || report.Points[Conflict] != 1 || report.Points[Accepted] != 1 {
		t.Fatalf("got %v, %v; want one conflict", report, err)
	}
}

func TestSeveralScopes(t *testing.T) {
	in := func(scope string, p testPoint) testPoint {
		p.edit = func(sm pmetric.ScopeMetrics, _ pmetric.Metric) { sm.Scope().SetName(scope) }
		return p
	}
	web, pay := requests("web", 100, nil), requests("pay", 100, status500())
	client := web
	client.name = "http.client.duration"
	newFixture(t, defaults).send([]testPoint{in("a", web), in("b", web)}, SeveralScopes)
	newFixture(t, defaults).send([]testPoint{in("a", web), in("a", web)}) // a retry
	newFixture(t, defaults).send([]testPoint{in("a", web), in("b", pay)})
	newFixture(t, defaults).send([]testPoint{in("a", client), in("b", client)})
}

func TestClockSkew(t *testing.T) {
	for skew, want := range map[time.Duration][]Warning{
		-7 * time.Minute: {ClockSkew}, -time.Minute: nil, time.Minute: nil, time.Hour: {ClockSkew},
	} {
		f := newFixture(t, defaults)
		p := requests("web", 1, nil)
		p.delta, p.time = true, epoch.Add(skew)
		f.send([]testPoint{p}, want...)
		f.checkRequests(map[string]int64{`{job="web"}`: 1})
		f.send([]testPoint{testPoint{delta: true}.at(p.time, 1)}) // other metrics have no rates
	}
}
