//go:build integration && long

package telemetry

import (
	"fmt"
	"testing"
	"time"

	"github.com/quipudb/quipu/e2e"
)

// TestDashboardManyServices opens the page for 150 services of 200 routes, which fill every bucket in every export.
// They have exported in each of the last 24 hours, and every four minutes in the last one. Just after midnight, the
// most hours are those of another day.
func TestDashboardManyServices(t *testing.T) {
	now := time.Date(2030, time.March, 15, 0, 30, 0, 0, time.UTC)
	s := e2e.NewServer(t)
	s.StartWithTestClock(now.Add(-24*time.Hour), "--otlp-max-series", "1000000")
	services := make([]*backdatedService, 150)
	for i := range services {
		services[i] = newBackdatedService(s, fmt.Sprint("service-", i), now.Add(-24*time.Hour))
	}
	for minute := -23 * 60; minute <= 0; minute++ {
		if minute < -60 && minute%60 != 0 || minute%4 != 0 {
			continue
		}
		at := now.Add(time.Duration(minute) * time.Minute)
		mustPost(s, "/v1/clock/advance", jsonObject{"to": at})
		for _, service := range services {
			for route := range 199 {
				service.serve(5, fmt.Sprint("/items/", route), "200", 20)
			}
			service.serve(1, "/", "500", 20)
			for _, bound := range sdkBounds {
				service.serve(1, "/", "200", bound)
			}
			service.export(at)
		}
	}

	b := openTab(t, "http://"+s.HTTPAddr, "#cluster", readback)
	b.wait(`all('nav a').length > 0`, "true")
	open := func(fragment, table string, rows int) {
		t.Log("milliseconds until", fragment, "has its data:", b.run(fmt.Sprintf(`(async () => {
			const start = performance.now();
			location.hash = %q;
			while (rows(%q).length !== %d) await new Promise(resolve => setTimeout(resolve, 20));
			return Math.round(performance.now() - start);
		})()`, fragment, table, rows)))
	}
	open("#services?tenant=default", "#services", 150)
	const percentiles = `text('#current-percentile, #total-percentile, #warnings')`
	b.wait(`rows('#services').filter(row => row[6] === '≤ 25 ms' && row[10] === '≤ 25 ms').length`, "150")
	b.wait(percentiles, "≤ 25 ms|≤ 25 ms")
	b.wait(`all('#percentile-legend').length`, "1")
	open("#services?tenant=default&service=service-7", "#routes", 200)
	followService(b, "service-8")
	b.wait(percentiles, "≤ 25 ms|≤ 25 ms")
}
