//go:build integration

package telemetry

import (
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/e2e"
)

// httpConvention is a histogram of request durations, with the names of its attributes.
type httpConvention struct{ name, unit, status, route, errorType string }

var (
	currentOTel = httpConvention{
		"http.server.request.duration", "s", "http.response.status_code", "http.route", "error.type",
	}
	olderOTel   = httpConvention{"http.server.duration", "ms", "http.status_code", "http.route", "error.type"}
	olderPython = httpConvention{"http.server.duration", "ms", "http.status_code", "http.target", "error.type"}
	mixedOTel   = httpConvention{
		"http.server.request.duration", "ms", "http.status_code", "http.route", "error.type",
	}
	micrometerOTLP    = httpConvention{"http.server.requests", "milliseconds", "status", "uri", "exception"}
	micrometerBridged = httpConvention{"http.server.requests", "s", "status", "uri", "exception"}
	olderRPC          = httpConvention{"rpc.server.duration", "ms", "rpc.grpc.status_code", "rpc.method", "error.type"}
	micrometerActive  = httpConvention{"http.server.requests.active", "milliseconds", "status", "uri", "exception"}
)

// httpPoint is a delta point of an httpConvention. Empty attributes and a sum of 0 are omitted.
type httpPoint struct {
	namespace, service, host string
	route, status, errorType string
	count                    int64
	sum                      float64
}

// otlpAttributes returns the values that are not empty in the JSON encoding of OTLP.
func otlpAttributes(values map[string]string) []jsonObject {
	list := []jsonObject{}
	for key, value := range values {
		if value != "" {
			list = append(list, jsonObject{"key": key, "value": jsonObject{"stringValue": value}})
		}
	}
	return list
}

// export sends the points to s, with the given time.
func (c httpConvention) export(s *e2e.Server, at time.Time, points ...httpPoint) {
	s.T.Helper()
	var resources []jsonObject
	for _, p := range points {
		point := jsonObject{
			"timeUnixNano": fmt.Sprint(at.UnixNano()), "count": fmt.Sprint(p.count),
			"attributes": otlpAttributes(map[string]string{c.route: p.route, c.status: p.status, c.errorType: p.errorType}),
		}
		if p.sum != 0 {
			point["sum"] = p.sum
		}
		const delta = 1
		histogram := jsonObject{"aggregationTemporality": delta, "dataPoints": []jsonObject{point}}
		resource := map[string]string{"service.namespace": p.namespace, "service.name": p.service, "host.name": p.host}
		resources = append(resources, jsonObject{
			"resource":     jsonObject{"attributes": otlpAttributes(resource)},
			"scopeMetrics": []jsonObject{{"metrics": []jsonObject{{"name": c.name, "unit": c.unit, "histogram": histogram}}}},
		})
	}
	e2e.PostOTLP(s.T, s, toJSON(jsonObject{"resourceMetrics": resources}))
}

// rowsWithoutStatus returns a JavaScript expression for the rows of a table, without the status of a service.
func rowsWithoutStatus(table string) string {
	if table == "#services" {
		return `rows('#services').map(row => row.toSpliced(1, 1))`
	}
	return fmt.Sprintf(`rows(%q)`, table)
}

// waitForRows waits until a table has the rows want. Each has these cells, separated by "|": the name, the
// requests, the errors, the error rate and the mean latency.
func waitForRows(b *tab, table string, want ...string) {
	b.t.Helper()
	b.wait(rowsWithoutStatus(table)+`.map(row => row.slice(0, 5).join('|')).join('\n')`, strings.Join(want, "\n"))
}

// waitForStatuses waits until the routes have the given requests by status.
func waitForStatuses(b *tab, want ...string) {
	b.t.Helper()
	b.wait(`rows('#routes').map(row => row.at(-1))`, toJSON(want))
}

// followService opens a service from the list, and checks that its totals and its routes agree with its row there.
func followService(b *tab, name string) {
	b.t.Helper()
	b.run(`$('#all-services').click()`)
	row := fmt.Sprintf(`%s.find(row => row[0] === %s)`, rowsWithoutStatus("#services"), toJSON(name))
	b.wait(row+" !== undefined", "true")
	want := b.run(row + `.slice(0, 5).join('|')`)
	b.run(fmt.Sprintf(`all('#services a').find(link => link.textContent === %s).click()`, toJSON(name)))
	b.wait(`text('#service-name, #service-totals .exact')`, want)
	b.wait(`rows('#routes').reduce((sum, row) => sum + BigInt(row[1].replaceAll(',', '')), 0n).toLocaleString('en-US')`,
		b.run(`text('#total-requests')`))
}

func testDashboardServices(t *testing.T) {
	s, now := e2e.NewServer(t), time.Date(2030, time.March, 15, 12, 30, 0, 0, time.UTC)
	s.StartWithTestClock(now, "--otlp-resource-attributes", "host.name", "--deadline", "2m")
	b := openTab(t, "http://"+s.HTTPAddr, "#services?tenant=a%20$b", "")
	b.wait(`text('#empty pre').split('\n').slice(-2)`, toJSON([]string{
		"export OTEL_EXPORTER_OTLP_METRICS_ENDPOINT='" + b.origin + "/v1/metrics'",
		`export OTEL_EXPORTER_OTLP_METRICS_HEADERS="X-Scope-OrgID=a%20%24b"`,
	}))
	b.run(`location.hash = '#services?tenant=default'`)
	b.wait(`[text('#empty h2'), text('#empty pre').includes('HEADERS')]`, `["No services yet",false]`)

	currentOTel.export(s, now,
		httpPoint{namespace: "shop", service: "web", host: "a", route: "/cart", status: "200", count: 100, sum: 1},
		httpPoint{
			namespace: "shop", service: "web", host: "b", route: "/cart", status: "503", errorType: "503", count: 4, sum: 2,
		},
		httpPoint{namespace: "shop", service: "web", host: "b", route: "/pay", errorType: "Timeout", count: 2, sum: 8.986},
		httpPoint{namespace: "shop", service: "web", host: "b", status: "404", errorType: "NotFound", count: 14, sum: 0.014})
	waitForRows(b, "#services", "shop/web|120|6|5%|100 ms")
	followService(b, "shop/web")
	waitForRows(b, "#routes", "/cart|104|4|3.85%|28.8 ms", "/pay|2|2|100%|4.49 s", "(no route)|14|0|0%|1 ms")
	waitForStatuses(b, "200: 100 · 503: 4", "Timeout: 2", "404: 14")
	waitForRows(b, "#hosts", "b|20|6|30%|550 ms", "a|100|0|0%|10 ms")
	b.checkLayouts("service")

	mixedOTel.export(s, now, httpPoint{service: "mixed", status: "500", count: 2, sum: 8})
	olderPython.export(s, now, httpPoint{service: "python", route: "/items/{id}", status: "500", count: 10, sum: 70})
	micrometerOTLP.export(s, now,
		httpPoint{service: "spring", route: "/a", status: "200", errorType: "none", count: 2, sum: 6},
		httpPoint{service: "spring", route: "/a", status: "UNKNOWN", errorType: "None", count: 1, sum: 3},
		httpPoint{service: "spring", route: "/a", status: "UNKNOWN", errorType: "IOException", count: 1, sum: 3})
	micrometerActive.export(s, now, httpPoint{service: "spring", status: "200", count: 50, sum: 1})
	micrometerBridged.export(s, now, httpPoint{service: "bridge", status: "200", count: 10, sum: 2})
	for c, sum := range map[httpConvention]float64{currentOTel: 0.04, olderOTel: 40, micrometerOTLP: 40} {
		c.export(s, now, httpPoint{service: "dup", route: "/", status: "200", count: 8, sum: sum})
	}
	currentOTel.export(s, now, httpPoint{status: "200", count: 1<<53 + 1})
	b.click("#all-services")
	b.click("#services .name button")
	waitForRows(b, "#services", "(no service name)|9,007,199,254,740,993|0|0%|–",
		"bridge|10|0|0%|200 ms", "dup|8|0|0%|5 ms",
		"mixed|2|2|100%|4 ms", "python|10|10|100%|7 ms", "shop/web|120|6|5%|100 ms", "spring|4|1|25–50%|3 ms")
	b.wait(`[text('#services .uncertain'), text('#warning-summary'), all('#warnings p').length]`,
		`["spring","Some figures may be incomplete, because of unknown outcomes",0]`)
	b.click("#warning-summary")
	b.wait(`all('#warnings p a').map(link => link.hash)`, `["#unknown-outcomes"]`)
	b.wait(`text('#report-range').endsWith('Requests that several metrics report count once')`, "true")
	b.checkLayouts("services")
	for _, name := range []string{"(no service name)", "dup", "spring", "python"} {
		followService(b, name)
	}
	b.wait(`[rows('#routes'), rows('#hosts')]`,
		`[[["/items/{id}","10","10","100%","7 ms","10","10","100%","7 ms","since 12:30, last at 12:30","500: 10"]],[]]`)

	points := []httpPoint{{service: "dup", route: "/", status: "200", count: 1}} // its conventions now disagree
	for i := range 550 {
		points = append(points, httpPoint{service: "wide", route: fmt.Sprint("/", i), status: "200", count: 1, sum: 1})
	}
	olderOTel.export(s, now, points...)
	b.run(`location.hash = '#services?tenant=default&service=wide'`)
	b.wait(`[rows('#routes').length, text('#total-requests, #route-list .breakdown-note')]`,
		`[500,"550|These are the first 500 of 550."]`)

	for _, name := range []string{"__proto__", " <img src=x onerror=alert(1)>,\"\\%2F&a=b#\u202e"} {
		currentOTel.export(s, now, httpPoint{service: name, route: name, host: name, status: "200", count: 1})
		followService(b, shownName(name))
		b.wait(`[rows('#routes')[0][0], rows('#hosts')[0][0]]`, toJSON([]string{shownName(name), shownName(name)}))
	}

	// The name of this series is too long, so it goes to the overflow series.
	currentOTel.export(s, now, httpPoint{service: "dup", route: strings.Repeat("/", 600), status: "500", count: 3})
	followService(b, "dup")
	b.wait(`/omits 17 requests .0 failed.*removed the routes and nodes from 3 /.test(text('#warnings'))`, "true")
	b.wait(`text('#total-requests, #total-errors')`, "11|3")

	// The sum of these durations exceeds 64 bits.
	micrometerBridged.export(s, now,
		httpPoint{service: "bridge", status: "201", count: 1, sum: 9e18},
		httpPoint{service: "bridge", status: "500", count: 1, sum: 9e18})
	b.click("#all-services")
	b.wait(`rows('#services').find(row => row[0] === 'bridge')?.slice(2, 6).join('|')`,
		"12|1|8.33%|1,500,000,000,000,000,000 s")
}

// exportPrometheus sends a delta point for each line, which has a metric, its value and its labels, as in
// "http_requests_total 5 code=200". A duration's value is the number of requests, which took 20 ms each.
func exportPrometheus(s *e2e.Server, at time.Time, service string, lines ...string) {
	s.T.Helper()
	var metrics []jsonObject
	for _, line := range lines {
		fields, labels := strings.Fields(line), make(map[string]string)
		for _, label := range fields[2:] {
			name, value, _ := strings.Cut(label, "=")
			labels[name] = value
		}
		n, _ := strconv.ParseFloat(fields[1], 64)
		point := jsonObject{"timeUnixNano": fmt.Sprint(at.UnixNano()), "attributes": otlpAttributes(labels)}
		const delta = 1
		data := jsonObject{"aggregationTemporality": delta, "dataPoints": []jsonObject{point}}
		if strings.HasSuffix(fields[0], "_total") {
			point["asDouble"], data["isMonotonic"] = n, true
			metrics = append(metrics, jsonObject{"name": fields[0], "sum": data})
		} else {
			point["count"], point["sum"] = fields[1], n/50
			metrics = append(metrics, jsonObject{"name": fields[0], "histogram": data})
		}
	}
	e2e.PostOTLP(s.T, s, toJSON(jsonObject{"resourceMetrics": []jsonObject{{
		"resource":     jsonObject{"attributes": otlpAttributes(map[string]string{"service.name": service})},
		"scopeMetrics": []jsonObject{{"metrics": metrics}},
	}}}))
}

func testDashboardPrometheusServices(t *testing.T) {
	s, b := startWithTab(t, "#services?tenant=default", "")
	const counter, histogram = "http_requests_total ", "http_request_duration_seconds "
	now := time.Now()
	exportPrometheus(s, now, "counter", counter+"3 status=2xx route=/a", counter+"1 status=5xx route=/a")
	waitForRows(b, "#services", "counter|4|1|25%|–")

	exportPrometheus(s, now, "histogram", histogram+"4 status_code=200 path=/a", histogram+"1 status_code=502 path=/a")
	exportPrometheus(s, now, "both",
		counter+"90 code=200 handler=/a instance=web1", counter+"10 code=500 handler=/a instance=web2",
		histogram+"90 code=200 handler=/a instance=web1", histogram+"9 code=500 handler=/a instance=web2")
	// This service added its counter an hour ago, and its histogram had a status only until then.
	exportPrometheus(s, now.Add(-time.Hour), "changed", histogram+"50 code=200 handler=/a")
	exportPrometheus(s, now, "changed", counter+"45 code=200 handler=/a", counter+"5 code=503 handler=/a",
		histogram+"50 handler=/a")
	waitForRows(b, "#services",
		"both|100|10|10%|20 ms", "changed|100|5|5%|20 ms", "counter|4|1|25%|–", "histogram|5|1|20%|20 ms")
	b.wait(`[text('#services .failing'), all('#services .uncertain, #warnings').length]`, `["10%|10%",0]`)

	followService(b, "counter")
	waitForRows(b, "#routes", "/a|4|1|25%|–")
	waitForStatuses(b, "2xx: 3 · 5xx: 1")
	followService(b, "histogram")
	waitForRows(b, "#routes", "/a|5|1|20%|20 ms")
	followService(b, "both")
	waitForRows(b, "#routes", "/a|100|10|10%|20 ms")
	waitForRows(b, "#hosts", "web2|10|10|100%|20 ms", "web1|90|0|0%|20 ms")
	followService(b, "changed")
	waitForRows(b, "#routes", "/a|100|5|5%|20 ms")
	waitForStatuses(b, "200: 95 · 503: 5")

	// These counters have no routes. The nodes still get their errors from the counter.
	exportPrometheus(s, now, "routed", counter+"20 status=200", counter+"10 status=500",
		histogram+"20 status=200 method=GET path=/pay", histogram+"10 status=500 method=GET path=/pay")
	followService(b, "routed")
	waitForRows(b, "#routes", "GET /pay|30|10|33.3%|20 ms")
	exportPrometheus(s, now, "no status", counter+"3 code=200 instance=web1", counter+"1 code=500 instance=web1",
		histogram+"4 handler=/a instance=web1")
	followService(b, "no status")
	waitForRows(b, "#routes", "/a|4|–|–|20 ms")
	b.wait(`all('#routes .warning').length`, "0")
	waitForRows(b, "#hosts", "web1|4|1|25%|20 ms")
	exportPrometheus(s, now, "only routes", histogram+"4 handler=/a")
	followService(b, "only routes")
	b.wait(`text('#service-status, #current-errors, #current-error-rate, #total-error-rate')`, "|–|–|–")
}

// testDashboardMiddleware sends the series that each middleware has by default after two successes and an exception.
func testDashboardMiddleware(t *testing.T) {
	s, b := startWithTab(t, "#services?tenant=default", "")
	const duration = "http_request_duration_seconds "
	services := map[string]struct{ series, routes []string }{
		"django": {[]string{
			"django_http_responses_total_by_status_total 2 status=200",
			"django_http_responses_total_by_status_total 1 status=500",
			"django_http_responses_total_by_status_view_method_total 2 method=GET status=200 view=shop.item",
			"django_http_responses_total_by_status_view_method_total 1 method=GET status=500 view=shop.pay",
			"django_http_requests_latency_including_middlewares_seconds 3",
			"django_http_requests_latency_seconds_by_view_method 2 method=GET view=shop.item",
			"django_http_requests_latency_seconds_by_view_method 2 method=GET view=shop.pay", // observed twice
		}, []string{"GET shop.pay|1|1|100%|20 ms", "GET shop.item|2|0|0%|20 ms"}},
		"express": {[]string{
			duration + "2 status_code=200",
			duration + "1 status_code=500",
		}, []string{"(no route)|3|1|33.3%|20 ms"}},
		"fastapi": {[]string{
			"http_requests_total 2 handler=/items/{id} method=GET status=2xx",
			"http_requests_total 1 handler=/pay method=GET status=5xx",
			"http_request_duration_highr_seconds 3",
			duration + "2 handler=/items/{id} method=GET",
			duration + "1 handler=/pay method=GET",
		}, []string{"GET /pay|1|1|100%|20 ms", "GET /items/{id}|2|0|0%|20 ms"}},
		"fastify": {[]string{
			duration + "2 method=GET route=/items/:id status_code=200",
			duration + "1 method=GET route=/pay status_code=500",
			"http_request_summary_seconds 2 method=GET route=/items/:id status_code=200",
			"http_request_summary_seconds 1 method=GET route=/pay status_code=500",
		}, []string{"GET /pay|1|1|100%|20 ms", "GET /items/:id|2|0|0%|20 ms"}},
		"flask": {[]string{
			"flask_http_request_total 2 method=GET status=200",
			"flask_http_request_total 1 method=GET status=500",
			"flask_http_request_exceptions_total 1 method=GET status=500",
			"flask_" + duration + "2 method=GET path=/items/1 status=200",
			"flask_" + duration + "1 method=GET path=/pay status=500",
		}, []string{"GET /pay|1|1|100%|20 ms", "GET /items/1|2|0|0%|20 ms"}},
	}
	var rows []string
	for _, name := range slices.Sorted(maps.Keys(services)) {
		exportPrometheus(s, time.Now(), name, services[name].series...)
		rows = append(rows, name+"|3|1|33.3%|20 ms")
	}
	b.wait(`rows('#services').length`, fmt.Sprint(len(services)))
	b.click("#services .name button")
	waitForRows(b, "#services", rows...)
	b.wait(`all('#services .uncertain, #warnings').length`, "0")
	for name, service := range services {
		followService(b, name)
		waitForRows(b, "#routes", service.routes...)
		b.wait(`[text('#current-error-rate'), all('#routes .warning').length]`, `["33.3%",0]`)
	}
}

func testDashboardServiceHistory(t *testing.T) {
	s, b := startWithTab(t, "#cluster", readback+"|status of (429|503)|net::ERR_", "--otlp-retention", "168h")
	mustSend(s, http.MethodPut, "/v1/tenants/default/time-zone", jsonObject{"timeZone": "Asia/Kolkata"})
	noon := time.Now().UTC().Truncate(24*time.Hour).AddDate(0, 0, -3).Add(6*time.Hour + 30*time.Minute)
	send := func(c httpConvention, service string, hour time.Duration, count int64, sum float64) {
		c.export(s, noon.Add(hour*time.Hour), httpPoint{service: service, route: "/", status: "200", count: count, sum: sum})
	}
	// This service sends both conventions for one hour. They have the same total on that day. The last day has no sum.
	send(olderOTel, "migrated", -24, 100, 1000)
	send(olderOTel, "migrated", -1, 20, 200)
	send(olderOTel, "migrated", 0, 5, 50)
	send(currentOTel, "migrated", 0, 5, 0.05)
	send(currentOTel, "migrated", 1, 20, 0.2)
	send(currentOTel, "migrated", 24, 70, 0)
	// These two exporters report the same 100 requests in different hours.
	send(currentOTel, "skewed", 0, 60, 0)
	send(currentOTel, "skewed", 1, 40, 0)
	send(micrometerOTLP, "skewed", 0, 50, 0)
	send(micrometerOTLP, "skewed", 1, 50, 0)
	// These are in different hours, so both count.
	send(currentOTel, "sparse", 0, 3, 0)
	send(micrometerOTLP, "sparse", 1, 3, 0)
	// During this upgrade, the instances have different conventions.
	send(olderOTel, "upgraded", 0, 30, 0)
	send(currentOTel, "upgraded", 0, 7, 0)
	send(olderOTel, "upgraded", 1, 2, 0)
	send(currentOTel, "upgraded", 1, 50, 0)

	b.click("nav [data-view=services]")
	b.wait(`rows('#services').map(row => row[1].startsWith('No data for') && row[2])`, `["0","0","0","0"]`)
	b.choose("#range", "7d")
	waitForRows(b, "#services", "migrated|215|0|0%|10 ms", "skewed|100|0|0%|–", "sparse|6|0|0%|–", "upgraded|80|0|0%|–")
	b.wait(`text('#services .uncertain')`, "skewed|upgraded")
	followService(b, "skewed")
	followService(b, "upgraded")
	b.wait(`/disagree.* omits 9 requests/.test(text('#warnings'))`, "true")
	followService(b, "migrated")
	b.wait(`[rows('#routes'), text('#warnings')]`, `[[["/","215","0","0%","10 ms","0","0","–","–","–","200: 215"]],""]`)
	checkBars(b, "#requests-chart", 100, 45, 70)

	// After the restart, one refresh needs more requests than the rate limit allows at once.
	s.Stop()
	b.wait(`[$('#results').dataset.state, text('#total-requests')]`, `["stale","215"]`)
	s.Start("--tenant-rate-limit", "2", "--deadline", "2m")
	b.click("#all-services")
	b.wait(`[rows('#services').length, text('#problems')]`, `[4,""]`)
}

func testDashboardServiceRetention(t *testing.T) {
	s := e2e.NewServer(t)
	setClock := s.AdjustableClock()
	startAndExport := func(now time.Time, count int64) {
		setClock(time.Until(now))
		s.Start("--max-event-age", "24h", "--hourly-retention", "24h", "--daily-retention", "24h", "--deadline", "2m")
		currentOTel.export(s, now, httpPoint{service: "web", status: "200", count: count})
	}
	startAndExport(time.Date(2026, time.March, 31, 12, 0, 0, 0, time.UTC), 100)
	s.Stop()
	startAndExport(time.Date(2026, time.April, 4, 12, 0, 0, 0, time.UTC), 7)
	b := openTab(t, "http://"+s.HTTPAddr, "#services?range=30d", "status of 400")
	b.wait(`text('#report-range, #total-requests')`, "Since 2026-04-01, because earlier days have expired · UTC|7")
	followService(b, "web")
}

// testDashboardIncident opens the page while one of several services is failing.
func testDashboardIncident(t *testing.T) {
	s, b := startWithTab(t, "#cluster", readback)
	// The traffic continues into the future, so the rates do not depend on when the page reads them.
	now := time.Now()
	for minute := -8; minute < 20; minute++ {
		at := now.Add(time.Duration(minute) * time.Minute)
		currentOTel.export(s, at,
			httpPoint{service: "api", status: "200", count: 1380, sum: 13.8},
			httpPoint{service: "cart", status: "200", count: 60, sum: 60},
			httpPoint{service: "pay", status: "200", count: 90},
			httpPoint{service: "pay", status: "500", count: 30})
		olderRPC.export(s, at,
			httpPoint{service: "cart", route: "Add", status: "5", count: 540, sum: 540},
			httpPoint{service: "cart", route: "Add", status: "14", count: 60, sum: 60})
	}
	for i, count := range []int64{10, 30, 20} {
		at := now.Add(time.Duration(5*i-30) * time.Minute)
		currentOTel.export(s, at, httpPoint{service: "batch", status: "500", count: count})
	}

	b.click("nav [data-view=services]")
	b.wait(`rows('#services').map(row => [row[0], ...row.slice(7, 9)].join('|'))`, toJSON([]string{
		"pay|2|25%", "cart (gRPC)|10|10%", "batch|–|–", "api|23|0%", "cart|1|0%",
	}))
	b.wait(`text('#services tr:has(.failing) th')`, "pay|cart (gRPC)")
	b.wait(`text('.rate-window, #current-requests, #current-errors')`, "36|5 min mean|1.5|5 min mean")
	b.checkLayouts("incident")

	for _, step := range []struct {
		column int
		want   string
	}{
		{1, "api|batch|cart|cart (gRPC)|pay"},
		{3, "api|cart (gRPC)|pay|cart|batch"},
		{6, "cart|api|cart (gRPC)|pay|batch"}, // 1 s, 10 ms, 1 ms, and two without a latency
		{6, "cart (gRPC)|api|cart|pay|batch"},
		{6, "pay|cart (gRPC)|batch|api|cart"},
	} {
		b.click(fmt.Sprintf("#services th:nth-child(%d) button", step.column))
		b.wait(`text('#services tbody th')`, step.want)
	}

	followService(b, "cart (gRPC)")
	waitForRows(b, "#routes", "Add|16,800|1,680|10%|1 ms")
	waitForStatuses(b, "NOT_FOUND: 15,120 · UNAVAILABLE: 1,680")
	followService(b, "batch")
	b.wait(`text('#requests-title')`, "Requests per minute")
	checkBars(b, "#requests-chart", 10, 30, 20)
	b.choose("#charts", "range")
	b.wait(`text('#requests-title')`, "Requests per hour")
}
