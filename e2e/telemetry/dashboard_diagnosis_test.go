//go:build integration

package telemetry

import (
	"fmt"
	"testing"
	"time"

	"github.com/quipudb/quipu/e2e"
)

// TestDashboardDiagnosis follows an incident in the services view, and opens its permalink afterward.
func TestDashboardDiagnosis(t *testing.T) {
	t.Parallel()
	now := time.Date(2030, time.March, 31, 22, 50, 0, 0, time.UTC)
	s := e2e.NewServer(t)
	at := func(minute int) time.Time { return now.Add(time.Duration(minute) * time.Minute) }
	s.StartWithTestClock(at(-26 * 60))
	advance := func(minute int) { mustPost(s, "/v1/clock/advance", jsonObject{"to": at(minute)}) }
	point := func(service, route, status string, count int64, ms float64) httpPoint {
		return httpPoint{service: service, route: route, status: status, count: count, sum: float64(count) * ms}
	}

	olderRPC.export(s, at(-26*60), point("gone", "Get", "0", 5, 10))
	olderOTel.export(s, at(-26*60), point("gone", "/", "200", 5, 10))
	advance(-24 * 60)
	olderOTel.export(s, at(-24*60), point("tired", "/", "200", 600, 100))
	advance(0)
	olderOTel.export(s, at(-180), point("shop", "/earlier", "500", 5000, 10))
	serveMinute := func(minute int) {
		points := []httpPoint{
			point("tired", "/", "200", 600, 400), point("quiet", "/", "200", 1, 20), point("busy", "/", "200", 9000, 10),
			point("shop", "/earlier", "200", 100, 10), point("shop", "/refund", "200", 3, 10),
			point("shop", "/recovered", "200", 100, 10),
		}
		add := func(condition bool, p httpPoint) {
			if condition {
				points = append(points, p)
			}
		}
		add(minute >= -30 && minute%3 == 0, point("shop", "/refund", "500", 1, 10))
		add(minute >= -40 && minute < -30, point("shop", "/recovered", "500", 100, 10))
		add(minute >= -23, point("busy", "/export", "500", 1, 10))
		add(minute == -1, point("tired", "/", "500", 1, 400))
		add(minute == -1, point("quiet", "/report", "200", 1, 30_000))
		add(minute >= -25 && minute < -14, point("new", "/", "200", 60, 30))
		add(minute >= -14, point("new", "/", "200", 60, 600))
		olderOTel.export(s, at(minute), points...)
	}
	for minute := -65; minute <= 0; minute++ {
		serveMinute(minute)
	}

	b := openTab(t, "http://"+s.HTTPAddr, "#services", readback+"|status of 400")
	const statuses = `rows('#services').map(row => [row[0], row[1], row[11]].join('|'))`
	incident := toJSON([]string{
		"shop|Failing: /refund|×1.0 –", "busy|Failing: /export|×1.0 –", "new||×2.1 –",
		"gone|No data for 26 h|–", "gone (gRPC)|No data for 26 h|–", "quiet||–", "tired||×1.0 –",
	})
	b.wait(statuses, incident)
	b.wait(`[text('#services tr:has(.slow) th'), text('#silence').includes('after a restart')]`, `["new",true]`)
	b.checkLayouts("diagnosis")
	permalink := b.run(`$('#permalink').hash`)
	b.choose("#compare", "yesterday")
	b.wait(`[text('#services tr:has(.slow) th'), text('#services .slow')]`, `["tired","×4.0 –"]`)

	followService(b, "gone")
	b.wait(`[document.title, text('#service-status')]`, `["gone · Services · Quipu","No data for 26 h"]`)
	followService(b, "busy")
	b.wait(`text('#service-status')`, "Failing since 22:27 · /export")
	followService(b, "shop")
	const routes = `[text('#routes tr:has(.failing) th'), ...rows('#routes').map(row => row[0] + '|' + row[9])]`
	b.wait(routes, `["/refund","/refund|since 22:20, last at 22:50","/earlier|–","/recovered|last at 22:19"]`)
	b.run(`all('#routes a').find(link => link.textContent === '/recovered').click()`)
	b.wait(`text('#route-name, #requests-title')`, "/recovered|Requests per minute")
	b.checkLayouts("routes")
	b.choose("#charts", "range")
	checkBars(b, "#requests-chart", 1500, 6100)

	// The route stays marked between its errors.
	for minute := 1; minute <= 3; minute++ {
		advance(minute)
		b.wait(`$('#permalink').hash.includes('`+fmt.Sprint("22%3A", 50+minute)+`')`, "true")
		b.wait(`text('#routes tr:has(.failing) th')`, "/refund")
		serveMinute(minute)
	}

	// In the next month, the link has its minutes at first, and later only its hour. Another failure began meanwhile.
	advance(40)
	olderOTel.export(s, at(8), point("tired", "/", "500", 50_000, 10))
	b.run(`location.hash = ` + toJSON(permalink))
	b.wait(statuses+`.slice(0, 3)`, `["shop|Failing: /refund|×1.0 –","busy|Failing: /export|×1.0 –","new||×2.1 –"]`)
	const times = "2030-03-30 23:00 to 2030-03-31 23:00 · UTC · “Then” is "
	b.wait(`text('#report-range')`, times+"2030-03-31 22:45 to 2030-03-31 22:51")
	advance(120)
	b.wait(`text('#report-range')`,
		times+"2030-03-31 22:00 to 2030-03-31 23:00. Its minutes have expired, so nothing is marked")
	b.wait(`[rows('#services').length, all('#report :is(.failing, .slow, .bad, .status.warning)').length]`, "[5,0]")
	b.checkLayouts("permalink")

	// The counts of one service add up to more than a report can hold.
	olderOTel.export(s, at(120), point("absurd", "/a", "200", 9e18, 0))
	olderOTel.export(s, at(119), point("absurd", "/b", "200", 9e18, 0))
	b.click("#live")
	b.wait(`rows('#services').filter(row => ['absurd', 'new'].includes(row[0])).map(row => row[0] + '|' + row[2]).sort()`,
		`["absurd|–","new|1,740"]`)
	b.wait(`text('#warning-summary')`, "Some figures may be incomplete, because of too large values")
}
