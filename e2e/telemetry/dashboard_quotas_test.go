//go:build integration

package telemetry

import (
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/quipudb/quipu/e2e"
	"github.com/quipudb/quipu/internal/limit"
)

// testDashboardQuotas runs its steps in order, on one node whose clock starts before Berlin's summer time.
func testDashboardQuotas(t *testing.T) {
	s := e2e.NewServer(t)
	s.Client.Timeout = e2e.WaitTimeout
	s.StartWithTestClock(time.Date(2030, 3, 15, 12, 0, 0, 0, time.UTC))
	b := openTab(t, "http://"+s.HTTPAddr, "#quotas", "status of 400")
	checkQuotaShares(s, b)
	checkQuotaSearch(s, b)
	checkQuotaMonths(s, b)
	checkQuotaBillingDate(s, b)
}

func monthlyQuota(name string, limit int) []jsonObject {
	return []jsonObject{{"name": name, "step": "month", "limit": limit}}
}

func checkQuotaShares(s *e2e.Server, b *tab) {
	b.wait(`text('#empty h2')`, "No quotas in use")
	runExample(b, "#empty pre")
	b.wait(`rows('#quotas')`, `[["exports","month","1","0","100","1%","2030-04-01 00:00 UTC"]]`)

	const tenant = "/v1/tenants/shop"
	mustSend(s, http.MethodPut, tenant+"/time-zone", jsonObject{"timeZone": "Europe/Berlin"})
	mustSend(s, http.MethodPut, tenant+"/reservations/r",
		jsonObject{"quotas": monthlyQuota("images/globex", 1000), "amount": 1000, "ttlMs": 3_600_000})
	mustPost(s, tenant+"/consume", jsonObject{"amount": 1_619_999, "quotas": []jsonObject{
		{"name": "tokens/<b>ann</b>", "step": "year", "limit": 2_000_000},
	}})
	// The allowance is used up and the promotion has ended, but the customer can still spend her credits.
	for _, promotion := range []int{50, 0} {
		mustPost(s, tenant+"/consume", jsonObject{"amount": 120, "quotas": []jsonObject{
			{"name": "zoe/allowance", "step": "month", "limit": 100, "tier": 1, "startDate": "2030-01-20"},
			{"name": "zoe/bonus", "step": "total", "limit": promotion, "tier": 2},
			{"name": "zoe/credits", "step": "total", "limit": 600, "tier": 3},
		}})
	}
	b.run(`location.hash = '#quotas?tenant=shop'`)
	b.wait(`rows('#quotas')`, toJSON([][]string{
		{"images/globex", "month", "0", "1,000", "1,000", "No room left · 100%", "2030-04-01 00:00 UTC+02:00"},
		{"tokens/<b>ann</b>", "year", "1,619,999", "0", "2,000,000", "80%", "2031-01-01 00:00 UTC+01:00"},
		{"zoe/allowance", "month", "100", "0", "100", "No room left · 100%", "2030-03-20 00:00 UTC+01:00"},
		{"zoe/bonus", "total", "20", "0", "0", "No room left", "never"},
		{"zoe/credits", "total", "120", "0", "600", "20%", "never"},
	}))
	b.wait(`[text('#quota-periods'), all('#quotas :is(.good, .warning, .bad)').length]`,
		`["Current periods · Europe/Berlin",0]`)
	b.wait(`text('.note').includes('cannot tell whether a customer')`, "true")
	checkQuotaColumns(b)
	b.checkLayouts("quotas")

	b.choose("#share", "1")
	b.wait(`rows('#quotas').map(row => row[0])`, `["images/globex","zoe/allowance","zoe/bonus"]`)
}

// checkQuotaColumns checks that no width hides a column, or moves it out of the window.
func checkQuotaColumns(b *tab) {
	b.t.Helper()
	for _, width := range []int64{390, 960, 1280} {
		b.emulate(width, 800, "light")
		b.wait(`[innerWidth, all('#quotas tbody tr:first-child > *').length]`, fmt.Sprintf("[%d,7]", width))
		b.wait(`$('#listing').scrollWidth - $('#listing').clientWidth`, "0")
	}
}

// checkQuotaSearch searches a tenant that takes three requests to read. It lets them pass one by one.
func checkQuotaSearch(s *e2e.Server, b *tab) {
	var requests []jsonObject
	for i := range 2 * limit.ListPage {
		name := fmt.Sprint("calls/", i)
		requests = append(requests, jsonObject{"id": name, "consume": jsonObject{"quotas": monthlyQuota(name, 9)}})
	}
	for ; len(requests) > 0; requests = requests[100:] {
		mustPost(s, "/v1/tenants/large/quota-batch", jsonObject{"requests": requests[:100]})
	}
	for _, name := range []string{"allowance/globex", "tokens/globex", "tokens/initech"} {
		mustPost(s, "/v1/tenants/large/consume", jsonObject{"quotas": monthlyQuota(name, 9)})
	}
	b.run(`(send => {
		window.held = [];
		window.fetch = async (url, options) => {
			if (window.held && url.includes('contains=')) await new Promise(resolve => held.push(resolve));
			return send(url, options);
		};
	})(fetch)`)
	pass := func() { b.wait(`held.length > 0 && !held.shift()()`, "true") }
	const state = `[rows('#quotas').map(row => row[0]), text('#quota-progress'), text('#empty h2')]`

	b.run(`location.hash = '#quotas?tenant=large&contains=globex'`)
	pass()
	b.wait(state, `[["allowance/globex"],"Searching… about 1,000 quotas read, 1 found so far",""]`)
	pass()
	pass()
	b.wait(state, `[["allowance/globex","tokens/globex"],"",""]`)
	b.wait(`[$('#contains').value, text('#page-summary')]`, `["globex","2 quotas"]`)

	b.run(`(held = [], location.hash = '#quotas?tenant=large&contains=tokens')`)
	pass()
	pass()
	b.wait(state, `[[],"Searching… about 2,000 quotas read, 0 found so far",""]`)

	// The last request of that search would find two quotas, but another search has replaced it.
	b.click("#contains")
	b.press("x")
	b.wait(`[location.hash.endsWith('contains=tokensx'), held.length]`, "[true,2]")
	pass()
	pass()
	b.wait(state, `[[],"Searching… about 1,000 quotas read, 0 found so far",""]`)
	pass()
	pass()
	b.wait(state, `[[],"","No matching quotas"]`)

	b.run(`(held = null, location.hash = '#quotas?tenant=large&contains=99')`)
	b.wait(`text('#page-summary')`, "38 quotas")
	b.run(`location.hash = '#quotas?tenant=large&contains=calls/19'`)
	b.wait(`text('#page-summary')`, "50 quotas on this page")
	b.click("#next")
	b.wait(`rows('#quotas')[0]?.[0]`, "calls/1944")

	// By name, these two follow all other matches.
	mustPost(s, "/v1/tenants/large/consume", jsonObject{"quotas": monthlyQuota("video-calls/19", 9)})
	mustPost(s, "/v1/tenants/large/consume", jsonObject{"quotas": monthlyQuota("video/calls/19", 9)})
	b.run(`location.hash = '#quotas?tenant=large&contains=calls/19'`)
	b.wait(`rows('#quotas').slice(0, 4).map(row => row[0])`, `["calls/19","video/calls/19","video-calls/19","calls/190"]`)
	b.wait(`text('#quota-read').slice(0, 21)`, "Read at 2030-03-15 12")
}

func checkQuotaMonths(s *e2e.Server, b *tab) {
	advance := func(to string) { mustPost(s, "/v1/clock/advance", jsonObject{"to": to}) }
	consume := func(amount, limit int) {
		quotas := monthlyQuota("images/globex", limit)
		mustPost(s, "/v1/tenants/shop/consume", jsonObject{"quotas": quotas, "amount": amount})
	}
	advance("2030-03-31T21:00:00Z")
	consume(700, 1000)
	b.run(`location.hash = '#quotas?tenant=shop&contains=globex'`)
	const state = `[rows('#quotas').map(row => row.slice(2)), $('#month').options[1]?.text]`
	b.wait(state, `[[["700","0","1,000","70%","2030-04-01 00:00 UTC+02:00"]],"February 2030"]`)

	advance("2030-03-31T22:00:00Z") // April has begun in Berlin, but not in UTC or for the browser
	consume(5, 2000)
	b.wait(state, `[[["5","0","2,000","<1%","2030-05-01 00:00 UTC+02:00"]],"March 2030"]`)
	b.choose("#month", "2030-03")
	b.wait(state, `[[["700","0","1,000","70%","2030-03-01 to 2030-03-31 · may change"]],"March 2030"]`)
	b.wait(`text('#quota-periods')`, "Monthly periods that began in March 2030 · Europe/Berlin")
	checkQuotaColumns(b)
	b.checkLayouts("quota-month")

	// Zoe's period began in February, and she has left since.
	advance("2032-04-05T00:00:00Z")
	b.run(`location.hash = '#quotas?tenant=shop&month=2030-02'`)
	b.wait(`rows('#quotas')`, `[["zoe/allowance","month","100","0","100","100%","2030-02-20 to 2030-03-19 · final"]]`)

	advance("2032-05-15T00:00:00Z")
	b.run(`location.hash += '&share=1'`)
	b.wait(`[rows('#quotas'), text('#empty h2'), $('#month').value]`,
		`[[],"February 2030 is no longer stored","2030-02"]`)

	for _, month := range []string{"2032-05", "2032-13"} {
		b.run(`location.hash = '#quotas?tenant=shop&month=` + month + `'`)
		b.wait(`[location.hash, text('#quota-periods')]`, `["#quotas?tenant=shop","Current periods · Europe/Berlin"]`)
	}
}

// checkQuotaBillingDate moves a billing date from the 5th to the 20th, so that two periods begin in June.
func checkQuotaBillingDate(s *e2e.Server, b *tab) {
	for _, use := range []struct {
		date, startDate string
		amount          int64
	}{{"2032-05-16", "2032-01-05", 1}, {"2032-06-10", "2032-01-20", 1e15}, {"2032-07-10", "2032-01-20", 0}} {
		mustPost(s, "/v1/clock/advance", jsonObject{"to": use.date + "T00:00:00Z"})
		mustPost(s, "/v1/tenants/shop/consume", jsonObject{"amount": use.amount, "quotas": []jsonObject{
			{"name": "overage/fay", "step": "month", "limit": int64(9e18), "startDate": use.startDate},
		}})
	}
	b.run(`location.hash = '#quotas?tenant=shop&month=2032-06'`)
	b.wait(`rows('#quotas').map(row => [row[2], row[6]])`, toJSON([][]string{
		{"1,000,000,000,000,000", "2032-06-05 to 2032-06-19 · final"}, {"0", "2032-06-20 to 2032-07-19 · may change"},
	}))
	for _, width := range []int64{320, 390, 820, 1280} {
		b.emulate(width, 800, "light")
		b.wait(`[innerWidth, all('#listing, #quotas td').filter(e => e.scrollWidth > e.clientWidth).length]`,
			fmt.Sprintf("[%d,0]", width))
	}
	b.checkLayouts("quota-periods")
}
