//go:build integration

package telemetry

import (
	"slices"
	"testing"
	"time"

	"github.com/quipudb/quipu/e2e"
)

// backdatedService is a process whose cumulative exports have times of the test's choice.
type backdatedService struct {
	*e2e.Server
	name    string
	started time.Time
	routes  map[routeStatus]*durations
}

type routeStatus struct{ route, status string }

// durations is a histogram with the bounds sdkBounds.
type durations struct {
	buckets      []int
	count, sumMs int
}

func newBackdatedService(s *e2e.Server, name string, started time.Time) *backdatedService {
	return &backdatedService{Server: s, name: name, started: started, routes: make(map[routeStatus]*durations)}
}

// serve records n requests that each took ms milliseconds.
func (s *backdatedService) serve(n int, route, status string, ms int) {
	key := routeStatus{route, status}
	if s.routes[key] == nil {
		s.routes[key] = &durations{buckets: make([]int, len(sdkBounds)+1)}
	}
	d := s.routes[key]
	bucket, _ := slices.BinarySearch(sdkBounds, ms)
	d.buckets[bucket] += n
	d.count += n
	d.sumMs += n * ms
}

func (s *backdatedService) export(at time.Time) {
	s.T.Helper()
	var points []jsonObject
	for key, d := range s.routes {
		points = append(points, jsonObject{
			"attributes":        otlpAttributes(map[string]string{olderOTel.route: key.route, olderOTel.status: key.status}),
			"startTimeUnixNano": s.started.UnixNano(), "timeUnixNano": at.UnixNano(),
			"count": d.count, "sum": d.sumMs, "explicitBounds": sdkBounds, "bucketCounts": d.buckets,
		})
	}
	const cumulative = 2
	histogram := jsonObject{"aggregationTemporality": cumulative, "dataPoints": points}
	metric := jsonObject{"name": olderOTel.name, "unit": olderOTel.unit, "histogram": histogram}
	e2e.PostOTLP(s.T, s.Server, toJSON(jsonObject{"resourceMetrics": []jsonObject{{
		"resource": jsonObject{"attributes": otlpAttributes(map[string]string{
			"service.name": s.name, "service.instance.id": "1", "telemetry.sdk.name": "opentelemetry",
		})},
		"scopeMetrics": []jsonObject{{"metrics": []jsonObject{metric}}},
	}}}))
}

// testDashboardOutages opens the page while services are failing, dead and slow. Another is idle, and one
// has recovered from errors while it could not reach Quipu.
func testDashboardOutages(t *testing.T) {
	s := e2e.NewServer(t)
	now := time.Now().UTC().Truncate(time.Hour).Add(30 * time.Minute)
	s.AdjustableClock()(time.Until(now))
	s.Start("--deadline", "2m")
	at := func(minute int) time.Time { return now.Add(time.Duration(minute) * time.Minute) }

	// Each service exports once a minute, unless its function returns false. The traffic continues into
	// the future, so the figures do not depend on when the page reads them.
	const first, last = -90, 5
	for name, serveMinute := range map[string]func(*backdatedService, int) (exports bool){
		"payments": func(s *backdatedService, minute int) bool {
			s.serve(900, "/cards", "200", 20)
			if minute < -8 {
				s.serve(300, "/pay", "200", 20)
			} else {
				s.serve(300, "/pay", "503", 20)
			}
			return true
		},
		"checkout": func(s *backdatedService, minute int) bool {
			s.serve(1200, "/", "200", 40)
			return minute <= -8
		},
		"search": func(s *backdatedService, minute int) bool {
			if minute < -6 {
				s.serve(1200, "/", "200", 20)
			} else {
				s.serve(60, "/", "200", 4000)
			}
			return true
		},
		"admin": func(s *backdatedService, minute int) bool {
			if minute < -20 {
				s.serve(10, "/", "200", 200)
			}
			return true
		},
		"catalog": func(s *backdatedService, minute int) bool {
			if -25 <= minute && minute < -15 {
				s.serve(600, "/", "500", 8)
			} else {
				s.serve(600, "/", "200", 8)
			}
			return minute <= -28 || minute >= -3
		},
	} {
		service := newBackdatedService(s, name, at(first-1))
		for minute := first; minute <= last; minute++ {
			if serveMinute(service, minute) {
				service.export(at(minute))
			}
		}
	}

	b := openTab(t, "http://"+s.HTTPAddr, "#services", "")
	b.wait(`/^No data for (8|9|1\d) min$/.test(rows('#services')[1]?.[1])`, "true")
	const withoutNumbers = `rows('#services').map(row => row[0] + '|' + row[1].replace(/\d+/, 'N'))`
	b.wait(withoutNumbers, toJSON([]string{
		"payments|Failing: /pay", "checkout|No data for N min", "search|", "catalog|", "admin|",
	}))
	// The requests per second, the error rate, the mean latency and its percentile.
	const current = `rows('#services').map(row => [parseFloat(row[7]) || row[7], ...row.slice(8, 11)].join('|'))`
	b.wait(current, toJSON([]string{
		"20|25%|20 ms|≤ 25 ms", "–|–|–|–", "1|0%|4 s|≤ 5 s", "10|0%|8 ms|≤ 10 ms", "0|–|–|–",
	}))
	b.wait(`rows('#services')[3].slice(2, 4)`, `["57,600","6,000"]`) // the totals include the catch-up
	b.wait(`text('#services tr:has(.slow) th')`, "search")
	b.checkLayouts("outages")

	followService(b, "payments")
	b.wait(`text('#service-status, #current-error-rate, #total-error-rate').replace(/\d\d:\d\d/, 'T')`,
		"Failing since T · /pay|25%|3.65%")
	waitForRows(b, "#routes", "/pay|28,800|4,200|14.6%|20 ms", "/cards|86,400|0|0%|20 ms")
	b.checkLayouts("failing-service")

	followService(b, "search")
	b.wait(`text('#service-status, #current-percentile, #total-percentile')`, "|≤ 5 s|≤ 25 ms")
	b.choose("#range", "7d") // days have no buckets
	b.wait(`text('#service-status, #current-percentile, #total-percentile')`, "|≤ 5 s|–")
}
