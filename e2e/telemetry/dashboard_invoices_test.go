//go:build integration

package telemetry

import (
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"testing"
	"time"

	"github.com/quipudb/quipu/e2e"
)

// usagePage is the usage view of a node with a test clock. Its tenant is in Berlin, where March 29, 2026 has 23 hours.
type usagePage struct {
	*tab
	node   *e2e.Server
	events int
}

// TestDashboardInvoices follows one tenant through time, so each step builds on those before it.
func TestDashboardInvoices(t *testing.T) {
	t.Parallel()
	s := e2e.NewServer(t)
	s.Client.Timeout = e2e.WaitTimeout
	s.Env = []string{"QUIPU_DEADLINE=2m", "QUIPU_DAILY_RETENTION=4800h"}
	s.StartWithTestClock(time.Date(2026, 3, 31, 12, 0, 0, 0, time.UTC))
	mustSend(s, http.MethodPut, "/v1/tenants/shop/time-zone", jsonObject{"timeZone": "Europe/Berlin"})
	p := &usagePage{tab: openTab(t, "http://"+s.HTTPAddr, "#usage", "status of 400|"+readback), node: s}
	// The page refreshes without its pause, and a request waits while its URL matches window.held.
	p.run(`(() => {
		const {fetch, setTimeout} = window;
		window.setTimeout = (f, ms) => setTimeout(f, ms >= 15000 && ms !== 60000 ? 100 : ms);
		window.fetch = async (url, options) => {
			while (window.held?.test(url)) {
				window.waiting = true;
				await new Promise(resolve => setTimeout(resolve, 10));
			}
			return fetch(url, options);
		};
	})()`)
	for i := range 12 {
		p.send(fmt.Sprint("c", i), "2026-03-01T00:00:00+01:00", 100+i)
	}
	p.send("ann", "2026-03-28T23:59:59+01:00", 1000)
	p.send("ann", "2026-03-29T01:30:00+01:00", 2000)
	p.send("ann", "2026-03-29T23:59:59+02:00", 3000)
	p.send("=bob", "2026-03-30T00:00:00+02:00", 4000)
	p.send("", "2026-03-30T00:00:00+02:00", 34)

	p.checkDaylightSavingTime()
	p.checkRollover()
	p.checkPartialBar()
	p.checkRangeAcrossSteps()
	p.checkImpossibleDate()
	p.checkRankingAge()
	p.checkClosing()
	p.checkSubjects()
	p.checkDownloads()
	p.checkDownloadInOtherView()
	p.checkLongIDs()
	p.checkExpiry()
}

func (p *usagePage) send(subject, time string, value int) {
	p.events++
	event := jsonObject{"id": fmt.Sprint(p.events), "name": "tokens", "time": time, "value": value}
	if subject != "" {
		event["subject"] = subject
	}
	mustPost(p.node, "/v1/tenants/shop/events", jsonObject{"events": []jsonObject{event}})
}

func (p *usagePage) open(query string) {
	p.run("location.hash = " + toJSON("#usage?tenant=shop&name=tokens&kind=counter&"+query))
}

// hold delays the requests that match a pattern, and waits for the first of them.
func (p *usagePage) hold(pattern string) {
	p.t.Helper()
	p.run(`(window.held = /` + pattern + `/, window.waiting = false)`)
	p.wait(`window.waiting`, "true")
}

func (p *usagePage) advanceClock(to string) {
	mustPost(p.node, "/v1/clock/advance", jsonObject{"to": to})
}

// waitForReport waits for a report's subtitle, without its time zone, and for its total.
func (p *usagePage) waitForReport(subtitle, total string) {
	p.t.Helper()
	p.wait(`[text('#report-range'), text('#summary')]`, toJSON([]string{subtitle + " · Europe/Berlin", total}))
}

func (p *usagePage) checkDaylightSavingTime() {
	for _, step := range []string{"month", "day", "hour"} {
		p.open("range=custom&from=2026-03-29&through=2026-03-29&step=" + step)
		p.waitForReport("Sum per "+step+" · 2026-03-29", "5,000")
		p.wait(`rows('#subjects')`, `[["ann","5,000"]]`)
	}
	p.wait(`rows('#periods')`, `[["2026-03-29 23:00 +02:00","3,000"],["2026-03-29 01:00 +01:00","2,000"]]`)
}

func (p *usagePage) checkRollover() {
	p.open("range=this-month")
	p.waitForReport("Sum per day · 2026-03-01 to 2026-03-31", "11,300")
	p.wait(`rows('#subjects')[0]`, `["ann","6,000"]`)
	permalink := p.run(`$('#usage-permalink').hash`)
	p.advanceClock("2026-03-31T22:00:00Z") // it is still March in UTC and in the browser
	p.send("joe", "2026-04-01T00:00:00+02:00", 10)
	p.waitForReport("Sum per day · 2026-04-01 to 2026-04-30", "10")
	p.wait(`rows('#subjects')`, `[["joe","10"]]`)
	p.choose("#range", "last-month")
	p.waitForReport("Sum per day · 2026-03-01 to 2026-03-31", "11,300")

	p.run("location.hash = " + toJSON(permalink))
	p.wait(`[$('#range').value, text('#usage-at').replace(/:\S+/, ''), text('#report-read').slice(0, 21)]`,
		`["this-month","2026-03-31 14 (Europe/Berlin)","Read at 2026-04-01 00"]`)
	p.waitForReport("Sum per day · 2026-03-01 to 2026-03-31", "11,300")
	p.checkLayouts("permalink")
	p.click("#usage-present")
	p.waitForReport("Sum per day · 2026-04-01 to 2026-04-30", "10")
	p.wait(`text('#usage-time')`, "")
}

// checkPartialBar checks that only a period that has not ended is marked, also if empty periods follow it.
func (p *usagePage) checkPartialBar() {
	const lastBarIsPale = `(canvas => {
		const {data} = canvas.getContext('2d').getImageData(0, 0, canvas.width, canvas.height);
		const lastBlue = data.findLastIndex((red, i) => i % 4 === 0 && data[i + 3] === 255 && data[i + 2] - red > 60);
		return data[lastBlue] > 120;
	})($('#usage-chart canvas'))`
	p.open("range=this-month")
	p.wait(`[rows('#periods'), `+lastBarIsPale+`]`, `[[["2026-04-01 so far","10"]],true]`)
	p.checkLayouts("partial")
	p.open("range=custom&from=2026-03-30&through=2026-03-31&step=month")
	p.wait(`[rows('#periods'), `+lastBarIsPale+`]`, `[[["2026-03 (days 30–31)","4,034"]],false]`)
}

func (p *usagePage) checkRangeAcrossSteps() {
	for _, r := range []struct{ name, dates, total string }{
		{"", "2026-02-01 to 2026-04-30", "11,310"},
		{"7", "2026-03-26 to 2026-04-01", "10,044"},
	} {
		p.choose("#range", r.name)
		for _, step := range [][2]string{
			{"hour", "Sum per hour"}, {"day", "Sum per day"}, {"total", "Sum"}, {"month", "Sum per month"},
		} {
			p.choose("#step", step[0])
			p.waitForReport(step[1]+" · "+r.dates, r.total)
		}
	}
	p.wait(`rows('#periods')`, `[["2026-04 (day 1) so far","10"],["2026-03 (days 26–31)","10,034"]]`)
	p.wait(`text('#ranking-note')`, "Of the total, 34 has no subject, or an erased one.")

	p.open("range=custom&from=2026-03-29&through=2026-03-01")
	p.wait(`text('#problems p')`, `The date in "Through" (2026-03-01) is before the date in "From" (2026-03-29).`)
}

// checkImpossibleDate types February 31, which passes through February 3.
func (p *usagePage) checkImpossibleDate() {
	const shown = `['#results', '#download', '#download-totals', '#invalid-date'].filter(
		selector => $(selector).checkVisibility({visibilityProperty: true}))`
	const report = `["#results","#download","#download-totals"]`
	p.open("range=custom&from=2026-02-01&through=2026-02-28")
	p.wait(`text('#empty h2')`, "No data in this range")
	p.wait(shown, report)
	p.run(`$('#through').focus()`)
	p.press("023")
	p.wait(`text('#empty p').includes('2026-02-01 to 2026-02-03')`, "true")
	p.press("1")
	p.wait(shown, `["#invalid-date"]`)
	p.choose("#range", "last-month")
	p.wait(shown, report)
}

func (p *usagePage) checkRankingAge() {
	const figures = `[text('#summary'), rows('#subjects'), text('#ranking-note')]`
	p.run(`window.held = /top=/`)
	p.open("range=this-month")
	p.wait(figures, `["10",[],"Ranking the subjects…"]`)
	p.send("joe", "2026-04-01T00:00:00+02:00", 500)
	p.run(`window.held = null`)
	p.wait(`rows('#subjects').length && text('#summary')`, "510")

	// Once there is a ranking, the total does not change without it.
	p.hold("time-zone")
	p.send("joe", "2026-04-01T00:00:00+02:00", 490)
	p.hold("top=")
	p.wait(figures, `["510",[["joe","510"]],""]`)
	p.run(`window.held = null`)
	p.wait(figures, `["1,000",[["joe","1,000"]],""]`)

	p.choose("#range", "last-month")
	p.wait(`rows('#subjects').slice(0, 3)`, `[["ann","6,000"],["=bob","4,000"],["c11","111"]]`)
}

func (p *usagePage) checkClosing() {
	p.wait(`text('#report-closed')`, "Open")
	for _, closing := range [][2]string{{"2026-03-15", "Open from 2026-03-15"}, {"2026-04-01", "Closed"}} {
		mustSend(p.node, http.MethodPut, "/v1/tenants/shop/usage/closed", jsonObject{"before": closing[0]})
		p.wait(`text('#report-closed')`, closing[1])
	}
}

func (p *usagePage) checkSubjects() {
	p.choose("#step", "month")
	p.choose("#by", "subject")
	p.wait(`[text('#report-name'), text('#summary'), rows('#subjects').length, text('#legend li')]`,
		`["tokens by subject","11,300",14,"ann|=bob|c11|c10|c9|c8|c7|(all other usage)"]`)
	p.wait(`rows('#periods')[0].slice(-2)`, `["755","11,300"]`)
	p.checkLayouts("by-subject")
	p.click("#subjects a")
	p.wait(`[text('#report-name'), text('#summary'), all('#subject-quotas')[0]?.hash]`,
		`["tokens of ann","6,000","#quotas?tenant=shop&contains=ann&month=2026-03"]`)
	p.wait(`text('#subject-quotas')`, `Quotas with "ann" in their name`) // joanna's match too

	for subject, extra := range map[string]string{"Ann": "", "ann ": " It starts or ends with a space."} {
		p.open("range=last-month&subject=" + url.QueryEscape(subject))
		hint := fmt.Sprintf("The subject %q must match exactly, including capitals and spaces.%s", subject, extra)
		p.wait(`text('#empty p').includes(`+toJSON(hint)+`)`, "true")
	}
}

func (p *usagePage) checkDownloads() {
	const (
		march   = "_2026-03-01_to_2026-03-31_per-month.csv"
		context = "\nshop,tokens,2026-03-01,2026-03-31,true,2026-03-01T00:00:00+01:00,2026-04-01T00:00:00+02:00,"
	)
	p.open("range=last-month&step=month")
	p.waitForReport("Sum per month · 2026-03-01 to 2026-03-31", "11,300")
	checkDownload(p.tab, "#download", "shop_tokens_each-subject"+march, 16, context+"'=bob,4000\n")
	p.wait(`text('#download-status').includes('Rows with an empty subject')`, "true")
	checkDownload(p.tab, "#download", "shop_tokens_each-subject"+march, 16, context+",34\n")
	checkDownload(p.tab, "#download-totals", "shop_tokens_totals"+march, 2, context+"11300\n")
	p.open("range=last-month&step=month&subject=ann")
	p.wait(`text('#report-name')`, "tokens of ann")
	checkDownload(p.tab, "#download", "shop_tokens_subject-ann"+march, 2, context+"ann,6000\n")

	// The page's own report never arrives, because only the first request is held.
	p.run(`(() => {
		const {fetch} = window;
		window.fetch = (url, options) => {
			if (!url.includes('subject=c1')) return fetch(url, options);
			window.fetch = fetch;
			window.stuck = true;
			return new Promise(() => {});
		};
	})()`)
	p.open("range=last-month&step=month&subject=c1")
	p.wait(`[window.stuck, $('#results').dataset.state]`, `[true,"loading"]`)
	checkDownload(p.tab, "#download", "shop_tokens_subject-c1"+march, 2, context+"c1,101\n")

	p.open("range=custom&from=2026-03-29&through=2026-03-01")
	p.wait(`text('#download-status')`, "")
	p.wait(`all('#problems p').length`, "1") // the banner moves the button
	p.click("#download")
	p.wait(`text('#download-status.bad').split('.')[0]`, "The download of tokens failed")
	p.choose("#range", "this-month")
	p.wait(`text('#download-status')`, "")
}

func (p *usagePage) checkDownloadInOtherView() {
	p.open("range=last-month&step=total")
	p.waitForReport("Sum · 2026-03-01 to 2026-03-31", "11,300")
	p.run(`(window.held = /limit=10000/, window.waiting = false)`)
	p.click("#download")
	p.wait(`window.waiting`, "true")
	p.click("nav [data-view=quotas]")
	p.wait(`[text('h1'), text('#download-status')]`, `["Quotas","Downloading tokens…"]`)
	p.checkLayouts("download")
	p.run(`$('h1').onclick = () => window.held = null`)
	checkDownload(p.tab, "h1", "shop_tokens_each-subject_2026-03-01_to_2026-03-31_whole-range.csv", 16, ",ann,6000\n")
	p.wait(`text('#download-status').startsWith('Saved')`, "true")
	p.open("range=this-month&step=month")
}

func (p *usagePage) checkLongIDs() {
	p.send(fmt.Sprintf("org_%0190d", 7), "2026-04-01T00:00:00+02:00", 1_234_567_890_123_456)
	p.wait(`rows('#subjects')[0]?.[1]`, "1,234,567,890,123,456")
	for _, width := range []int64{390, 960, 1280} {
		p.emulate(width, 800, "light")
		p.wait(`all('#subjects td, #periods td, #summary').every(cell => {
			const range = new Range();
			range.selectNodeContents(cell);
			return range.getClientRects().length === 1 && range.getBoundingClientRect().right <= innerWidth;
		})`, "true")
	}
	p.checkLayouts("long")
}

func (p *usagePage) checkExpiry() {
	const march = "range=custom&from=2026-03-01&through=2026-03-31&step="
	p.advanceClock("2026-08-15T00:00:00Z")
	p.send("ann", "2026-08-15T00:00:00Z", 5)
	p.open(march + "hour")
	p.waitForReport("Sum per day · 2026-03-01 to 2026-03-31", "11,300")
	p.wait(`text('#report-expired')`, "The hours of this range have expired, so it is shown by day.")

	// The days expire in the middle of a refresh.
	p.hold("top=")
	p.advanceClock("2027-01-15T00:00:00Z")
	p.run(`window.held = null`)
	p.wait(`[text('#empty h2'), text('#summary')]`, `["Expired history",""]`)
	for _, step := range []string{"month", "day"} {
		p.open("range=365&step=" + step)
		p.waitForReport("Sum per "+step+" · 2026-05-01 to 2027-01-15", "5")
		p.wait(`[text('#report-expired'), rows('#subjects')]`,
			`["The range starts on 2026-05-01, because earlier days have expired.",[["ann","5"]]]`)
	}
}

// TestDashboardManySubjects has more subjects than the ranking, and than one page of a download.
func TestDashboardManySubjects(t *testing.T) {
	t.Parallel()
	s, b := startWithTab(t, "#usage", "")
	count, day := e2e.Sized(10_001, 100_000), time.Now().UTC().AddDate(0, 0, -1).Format(time.DateOnly)
	var events []jsonObject
	for i := 1; i <= count; i++ {
		subject := fmt.Sprint("c", i)
		events = append(events,
			jsonObject{"id": subject, "time": day + "T12:00:00Z", "name": "calls", "subject": subject, "value": i})
	}
	for batch := range slices.Chunk(events, 10_000) {
		mustPost(s, "/v1/tenants/shop/events", jsonObject{"events": batch})
	}
	b.run("location.hash = " +
		toJSON("#usage?tenant=shop&name=calls&by=subject&step=total&range=custom&from="+day+"&through="+day))
	b.wait(`[number(text('#summary')), $('#subjects tbody').rows.length, text('#subjects tbody tr:first-child a')]`,
		toJSON([]any{count * (count + 1) / 2, 1000, fmt.Sprint("c", count)}))
	checkDownload(b, "#download", "shop_calls_each-subject_"+day+"_to_"+day+"_whole-range.csv", count+1, ",c9999,9999\n")
}
