//go:build integration

package upgrade

import (
	"fmt"
	"math"
	"strings"
	"time"
)

// The values of aggregationTemporality.
const deltaTemporality, cumulativeTemporality = 1, 2

var (
	otlpUnits = []string{
		"", "1", "d", "h", "min", "s", "ms", "us", "ns", "By", "KiBy", "MiBy", "GiBy", "TiBy", "KBy", "MBy", "GBy", "TBy",
		"m", "V", "A", "J", "W", "g", "Cel", "Hz", "%", "By/s", "1/min", "m/h", "{request}", "{a}/d", "x/w", "y/mo", "é y",
	}
	requestMetrics = [][2]string{
		{"http_requests", ""}, {"grpc.server.call.duration", "s"}, {"http_request_duration", "s"},
		{"http.server.request.duration", "s"}, {"http.server.request.duration", "ms"}, {"http.server.duration", "s"},
		{"http.server.duration", "ms"}, {"http.server.requests", "s"}, {"http.server.requests", "ms"},
		{"rpc.server.call.duration", "s"}, {"rpc.server.call.duration", "ms"}, {"rpc.server.duration", "s"},
		{"rpc.server.duration", "ms"},
		{"flask_http_request_total", ""}, {"flask_http_request_duration", "s"},
		{"django_http_responses_total_by_status_view_method_total", ""},
		{"django_http_requests_latency_seconds_by_view_method", "s"},
	}
	statusKeys = []string{
		"http.response.status_code", "http.status_code", "rpc.status_code", "rpc.response.status_code",
		"rpc.grpc.status_code", "grpc.status", "status", "code", "status_code", "error.type", "exception",
	}
	statusValues = []string{"200", "100", "099", "999", "5xx", "0", "16", "17", "OK", "not_found", "None", "none", ""}
	addressKeys  = []string{
		"server.address", "server.port", "client.address", "client.port", "network.peer.address", "network.local.port",
		"net.host.name", "net.peer.ip", "net.sock.family", "http.host", "http.server_name", "network.protocol.name",
	}
	// Several of these keys become the same label, or one that Quipu sets itself.
	attributeKeys = []string{
		"a.b", "a_b", "a-b", "A", "a__b", "_", "__a", "_a", "1a", "é", "", "le", "job", "instance", "region", "subject",
		"otel.metric.overflow",
	}
	resourceKeys = []string{
		"service.name", "service.namespace", "service.instance.id", "process.pid", "telemetry.sdk.name",
		"telemetry.sdk.language", "url.scheme", "http.scheme", "region", "host.name", "service.version",
	}
	scopeNames = []string{
		"", "app", "app", "otelcol/hostmetricsreceiver", "otelcol/prometheusreceiver",
		"github.com/open-telemetry/opentelemetry-collector-contrib/receiver/postgresqlreceiver",
		"github.com/open-telemetry/opentelemetry-collector-contrib/connector/spanmetricsconnector",
	}
	// bucketBounds is sorted. Its texts have every notation, and lengths around the limit for one without an exponent.
	bucketBounds = []any{
		"-Infinity", -1e300, -1.5, math.Copysign(0, -1), 5e-324, 1e-31, 1e-30, 1e-7, 0.005, 0.1, 0.30000000000000004, 1, 2.5,
		100000, 1e6, 1e21, 1e31, 1e32, math.MaxFloat64, "Infinity",
	}
)

func attribute(key string, value object) object { return object{"key": key, "value": value} }

func stringValue(text string) object { return object{"stringValue": text} }

func nanos(t time.Time) string { return fmt.Sprint(t.UnixNano()) }

// anyValue returns an attribute's value of any type.
func (g *generator) anyValue() object {
	switch g.IntN(12) {
	case 0:
		return object{"intValue": fmt.Sprint(pick[int64](g, 0, 1, -1, 200, 1<<32, math.MaxInt64, math.MinInt64))}
	case 1:
		return object{"doubleValue": pick(g, bucketBounds...)}
	case 2:
		return object{"boolValue": g.oneIn(2)}
	case 3:
		return object{"bytesValue": pick(g, "", "AA==", "/+8=", g.word(64))}
	case 4:
		return object{"arrayValue": object{"values": []object{g.anyValue(), g.anyValue()}[:g.IntN(3)]}}
	case 5:
		values := []object{attribute("z", g.anyValue()), attribute("a", g.anyValue())}
		return object{"kvlistValue": object{"values": values[:g.IntN(3)]}}
	case 6:
		return pick(g, object{}, stringValue(""), stringValue("true"), stringValue("\x00\t\r\n\x7f\u0085"))
	}
	return stringValue(g.text(1 + g.IntN(8)))
}

// attributes returns up to n attributes, in any order. A key may repeat.
func (g *generator) attributes(keys []string, n int) []object {
	list := []object{}
	for range g.IntN(n + 1) {
		list = append(list, attribute(pick(g, keys...), g.anyValue()))
	}
	return list
}

func (g *generator) export(resources ...object) {
	g.http("POST", "/v1/metrics", object{"resourceMetrics": resources}, "X-Scope-OrgID", g.tenant)
}

// exportFromSDK sends metrics from an ordinary process to a new tenant, so that they do not reach the series limit.
func (g *generator) exportFromSDK(metrics []object) {
	g.tenant = "otlp-" + g.unique()
	g.export(object{
		"resource": object{"attributes": []object{
			attribute("service.name", stringValue("shop")), attribute("service.instance.id", stringValue("1")),
			attribute("telemetry.sdk.name", stringValue("opentelemetry")),
		}},
		"scopeMetrics": []object{{"metrics": metrics}},
	})
}

// otlpNames reaches the translation of names, units and attributes, and the identities of long values.
func (g *generator) otlpNames() {
	var metrics []object
	point := func(attributes ...object) object {
		return object{
			"attributes": append([]object{}, attributes...), "startTimeUnixNano": nanos(g.now.Add(-time.Minute)),
			"timeUnixNano": nanos(g.now),
		}
	}
	addSum := func(name, unit string, attributes ...object) {
		p := point(attributes...)
		p["asInt"] = "1"
		metrics = append(metrics, object{"name": name, "unit": unit, "sum": object{
			"isMonotonic": true, "aggregationTemporality": pick(g, deltaTemporality, cumulativeTemporality),
			"dataPoints": []object{p},
		}})
	}
	addHistogram := func(name, unit string, bounds []any, attributes ...object) {
		p, counts := point(attributes...), []int{1}
		for range bounds {
			counts = append(counts, 1)
		}
		p["explicitBounds"], p["bucketCounts"], p["count"], p["sum"] = bounds, counts, len(counts), 1.5
		metrics = append(metrics, object{"name": name, "unit": unit, "histogram": object{
			"aggregationTemporality": pick(g, deltaTemporality, cumulativeTemporality), "dataPoints": []object{p},
		}})
	}

	for _, unit := range otlpUnits {
		addSum(pick(g, "m", "m.total", "total.m", "m_seconds", "1m", "m__m", "m:m"), unit)
		addHistogram("h", unit, []any{})
	}
	for _, text := range append(g.texts(520), "a\nb", "a\x00b", "a\tb", "a\x7fb", "a\u0085b") {
		addSum("v", "", attribute("k", stringValue(text)))
	}
	for _, number := range append([]any{"NaN", 0}, bucketBounds...) {
		addSum("d", "", attribute("k", object{"doubleValue": number}))
	}
	for range 100 {
		addSum("any", "", attribute(pick(g, attributeKeys...), g.anyValue()))
	}
	for _, text := range characterTexts() {
		addSum(text+"m", "", attribute(text, stringValue("v")))
	}
	for _, n := range []int{393, 394, 395, 400, 401} {
		addSum(g.word(n), "")
	}
	// These become no labels, or overflow, but still distinguish streams. An identity is hashed from 4 KiB on.
	for _, n := range []int{2040, 2048, 4000, 4020, 4040, 4095, 4096, 4097, 8192, 8193, 12289} {
		long := stringValue(g.word(n))
		addSum("http.server.long", "", attribute("server.address", long), attribute("z", stringValue("z")))
		addSum("long", "", attribute("k", object{"arrayValue": object{"values": []object{long, g.anyValue()}}}))
	}
	for _, key := range addressKeys {
		addSum(pick(g, "http.server.m", "rpc.server.m"), "", attribute(key, stringValue("x")))
		addSum("http.client.m", "", attribute(key, stringValue("x")))
	}
	for _, metric := range requestMetrics {
		for range 5 {
			var attributes []object
			for _, key := range statusKeys {
				attributes = append(attributes, attribute(key, stringValue(pick(g, statusValues...))))
			}
			attributes = append(attributes, attribute("route", stringValue(g.word(pick(g, 5, 5, 500)))))
			if metric[1] == "" {
				addSum(metric[0], "", attributes...)
			} else {
				addHistogram(metric[0], metric[1], []any{0.5, 2}, attributes...)
			}
		}
	}
	addHistogram("bounds", "", bucketBounds)
	var manyBounds []any
	for i := range 255 {
		manyBounds = append(manyBounds, i)
	}
	addHistogram("many", "", manyBounds)
	inChunks(metrics, 200, g.exportFromSDK)
}

// scrapeMessage returns a complete scrape from a Collector, with n series of a request metric that have the value 5.
func scrapeMessage(at time.Time, n int) object {
	var points []object
	for i := range n {
		route := attribute("route", stringValue(fmt.Sprint(i)))
		points = append(points, object{"timeUnixNano": nanos(at), "asDouble": 5, "attributes": []object{route}})
	}
	metrics := []object{{"name": "http_requests_total", "sum": object{
		"isMonotonic": true, "aggregationTemporality": cumulativeTemporality, "dataPoints": points,
	}}}
	addGauge := func(name string, value int) {
		point := object{"timeUnixNano": nanos(at), "asDouble": value}
		metrics = append(metrics, object{"name": name, "gauge": object{"dataPoints": []object{point}}})
	}
	addGauge("up", 1)
	addGauge("scrape_duration_seconds", 0)
	addGauge("scrape_series_added", 1)
	addGauge("scrape_samples_scraped", n)
	addGauge("scrape_samples_post_metric_relabeling", n)
	return object{
		"resource":     object{"attributes": []object{attribute("url.scheme", stringValue("http"))}},
		"scopeMetrics": []object{{"metrics": metrics}},
	}
}

// An otlpStream is a metric with one set of attributes, whose values grow from one export to the next.
type otlpStream struct {
	metric, point object // the fields that never change
	kind          string
	temporality   int
	bounds        []any
	count         int64
}

// newStream returns a stream of a process that started at the given time.
func (g *generator) newStream(processStart time.Time) *otlpStream {
	s := &otlpStream{
		metric: object{"name": pick(g, "a", "b", "c.d")}, point: object{"attributes": g.attributes(attributeKeys, 3)},
		kind:        pick(g, "sum", "sum", "sum", "histogram", "histogram", "exponentialHistogram", "summary", "gauge"),
		temporality: pick(g, deltaTemporality, cumulativeTemporality, cumulativeTemporality),
		bounds:      []any{},
	}
	g.maybe(s.metric, "unit", pick(g, "s", "By"))
	if g.oneIn(4) {
		s.metric["name"], s.metric["unit"] = "http.server.request.duration", "s"
		s.point["attributes"] = []object{attribute("http.response.status_code", object{"intValue": pick(g, "200", "503")})}
	}
	g.maybe(s.metric, "description", g.text(8))
	g.maybe(s.metric, "metadata", g.attributes(attributeKeys, 2))
	if !g.oneIn(5) {
		age := pick(g, 0, time.Nanosecond, time.Minute, time.Minute, 10*time.Minute, 72*time.Hour, -3*time.Hour)
		s.point["startTimeUnixNano"] = nanos(pick(g, g.now.Add(-age), processStart))
	}
	for _, bound := range bucketBounds {
		if g.oneIn(8) {
			s.bounds = append(s.bounds, bound)
		}
	}
	return s
}

// nextMetric returns the stream's metric with a new point, and sometimes with a copy of that point.
func (g *generator) nextMetric(s *otlpStream, at time.Time) object {
	s.count += pick[int64](g, 0, 1, 7, 1<<g.IntN(40))
	if g.isTimed && g.oneIn(10) {
		s.count /= 2
	}
	p, data := object{"timeUnixNano": nanos(at)}, object{}
	for field, value := range s.point {
		p[field] = value
	}
	if g.oneIn(6) {
		p["flags"] = pick(g, 0, 1, 2)
	}
	sum := float64(s.count) * pick(g, 1, 0.1, 1e-19)
	switch s.kind {
	case "sum", "gauge":
		if g.oneIn(2) {
			p["asInt"] = fmt.Sprint(s.count)
		} else {
			p["asDouble"] = float64(s.count) + pick(g, 0, 0.1, 1e-9)
		}
	case "summary":
		p["count"], p["sum"] = fmt.Sprint(s.count), sum
		g.maybe(p, "quantileValues", []object{{"quantile": 0.5, "value": 2}})
	default:
		p["count"] = fmt.Sprint(s.count)
		if !g.oneIn(4) {
			p["sum"] = pick[any](g, sum, sum, sum, -sum, "NaN", 1e30)
		}
		g.maybe(p, "min", 0.5)
		g.maybe(p, "max", 9)
		g.setBuckets(p, s)
	}
	if s.kind != "summary" {
		g.maybe(p, "exemplars", []object{{
			"timeUnixNano": nanos(at), "asDouble": 1.5, "traceId": strings.Repeat("ab", 16),
			"spanId": strings.Repeat("cd", 8), "filteredAttributes": g.attributes(attributeKeys, 1),
		}})
	}
	if s.kind != "summary" && s.kind != "gauge" {
		data["aggregationTemporality"] = s.temporality
	}
	if s.kind == "sum" {
		data["isMonotonic"] = !g.oneIn(12)
	}
	data["dataPoints"] = []object{p, p, p}[:pick(g, 1, 1, 1, 1, 2, 3)]
	metric := object{s.kind: data}
	for field, value := range s.metric {
		metric[field] = value
	}
	return metric
}

func (g *generator) setBuckets(p object, s *otlpStream) {
	if s.kind == "exponentialHistogram" {
		g.maybe(p, "scale", -2)
		g.maybe(p, "zeroCount", "1")
		g.maybe(p, "zeroThreshold", 0.001)
		g.maybe(p, "positive", object{"offset": -1, "bucketCounts": []string{"1", "2"}})
		g.maybe(p, "negative", object{"offset": 3, "bucketCounts": []string{"1"}})
		return
	}
	var counts []string
	rest := s.count + pick[int64](g, 0, 0, 0, 1, 1000) // the buckets may not add up to the count
	for range s.bounds {
		counts = append(counts, fmt.Sprint(rest/2))
		rest -= rest / 2
	}
	if len(s.bounds) > 0 || g.oneIn(2) {
		p["explicitBounds"], p["bucketCounts"] = s.bounds, append(counts, fmt.Sprint(rest))
	}
}

// An otlpSender has any combination of the optional fields of a resource and a scope.
type otlpSender struct {
	tenant          string
	resource, scope object // without their metrics
	start           time.Time
	streams         []*otlpStream
}

func (g *generator) newSender(tenant string) *otlpSender {
	attributes := []object{}
	for _, i := range g.Perm(len(resourceKeys)) {
		if key := resourceKeys[i]; g.oneIn(2) && (!strings.HasSuffix(key, ".scheme") || g.oneIn(3)) {
			attributes = append(attributes, attribute(key, pick(g, stringValue(g.text(4)), g.anyValue())))
		}
	}
	if g.oneIn(3) { // the usual case, which the rules for a known process need
		attributes = []object{
			attribute("service.instance.id", stringValue(g.unique())), attribute("telemetry.sdk.language", stringValue("go")),
			attribute("service.name", stringValue("shop")), attribute("host.name", g.anyValue()),
		}
	}
	resource := object{"attributes": attributes}
	scope := object{"name": pick(g, scopeNames...), "attributes": g.attributes(attributeKeys, 2)}
	g.maybe(resource, "droppedAttributesCount", 2)
	g.maybe(scope, "droppedAttributesCount", 3)
	g.maybe(scope, "version", "v1.2")
	s := &otlpSender{tenant: tenant, resource: object{"resource": resource}, scope: object{"scope": scope}}
	g.maybe(s.resource, "schemaUrl", "https://opentelemetry.io/schemas/1.26.0")
	g.maybe(s.scope, "schemaUrl", "https://opentelemetry.io/schemas/1.21.0")
	s.start = g.now.Add(-pick(g, time.Minute, 72*time.Hour))
	for range 5 {
		s.streams = append(s.streams, g.newStream(s.start))
	}
	return s
}

// otlpStreams reaches the identities and states of streams and senders, the horizon, and the overflow series.
func (g *generator) otlpStreams() {
	var groups [][]*otlpSender
	for _, tenant := range []string{"otlp-a", "otlp-b", "otlp-c", "otlp-d", "otlp-e", "otlp-f", "two-series"} {
		var senders []*otlpSender
		for range 8 {
			senders = append(senders, g.newSender(tenant))
		}
		groups = append(groups, senders)
	}
	exportAll := func(senders []*otlpSender, at time.Time) {
		var resources []object
		for _, s := range senders {
			if g.isTimed && g.oneIn(4) {
				continue // so that some streams have gaps, and some senders are forgotten
			}
			if g.isTimed && g.oneIn(3) {
				s.streams[g.IntN(len(s.streams))] = g.newStream(s.start)
			}
			if g.isTimed && g.oneIn(2) {
				s.streams = append(s.streams, g.newStream(s.start))
			}
			var metrics []object
			for _, stream := range s.streams {
				metrics = append(metrics, g.nextMetric(stream, at))
			}
			s.scope["metrics"], s.resource["scopeMetrics"] = metrics, []object{s.scope}
			resources = append(resources, s.resource)
		}
		g.tenant = senders[0].tenant
		inChunks(resources, len(resources), func(resources []object) { g.export(resources...) })
	}
	for _, ahead := range []time.Duration{0, 10*time.Second + 1234567} {
		for _, senders := range groups {
			exportAll(senders, g.now.Add(ahead))
		}
	}

	g.beginTimed()
	// A scrape is not retriable in this sense: once the upgrade is finished, its retry stores the target's first census.
	g.tenant = groups[0][0].tenant // whose horizon advances below
	for n := 1; n <= 3; n++ {
		g.export(scrapeMessage(g.now.Add(time.Duration(n)), n))
	}
	for _, minutes := range []time.Duration{1, 5, 6, 60, 90, 150, 1, 300, 24 * 60, 40 * 24 * 60} {
		g.advance(minutes * time.Minute)
		for _, senders := range [][]*otlpSender{groups[0], groups[len(groups)-1]} {
			exportAll(senders, g.now.Add(pick(g, 0, 0, -time.Millisecond, -4*time.Minute)))
		}
		exportAll(groups[1][:2], g.now.Add(pick(g, -5*time.Hour, -2*time.Hour, 2*time.Hour, 2*time.Hour+time.Second)))
		g.http("GET", "metrics?max_idle=1h", nil)
	}
}
