//go:build integration

package telemetry

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"sync/atomic"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/quipudb/quipu/e2e"
)

// TestDashboardNavigation checks that the page keeps the user's place, and never shows data under the wrong name.
// The checks share a node and a browser. The first needs the node to be empty.
func TestDashboardNavigation(t *testing.T) {
	t.Parallel()
	s := e2e.NewServer(t)
	s.Client.Timeout = e2e.WaitTimeout
	s.Start("--deadline", "2m")
	var missingFile atomic.Value
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: s.HTTPAddr})
	proxy.ErrorHandler = func(http.ResponseWriter, *http.Request, error) { panic(http.ErrAbortHandler) }
	front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == missingFile.Load() {
			http.NotFound(w, r)
			return
		}
		proxy.ServeHTTP(w, r)
	}))
	t.Cleanup(front.Close)
	b := openTab(t, front.URL, "#counters", "status of 404")

	checkItemCounts(s, b)
	checkOtherTypes(s, b)
	checkFocusInMovingRows(s, b)
	checkSlowRequests(s, b)
	checkPaging(s, b)
	checkLongNumbers(s, b)

	for _, file := range []string{"/assets/app.js", "/assets/dom.js"} {
		missingFile.Store(file)
		b.do(chromedp.Reload())
		b.wait(`text('#crash h2')`, "The dashboard has stopped")
	}
}

func checkItemCounts(s *e2e.Server, b *tab) {
	b.wait(`text('#empty h2')`, "No counters yet")
	mustPost(s, "/items", []jsonObject{{"id": "a", "tenant": "acme"}, {"id": "b", "tenant": "acme"}})
	b.wait(`[$('#tenant select').value, ...rows('#names').map(row => row.slice(0, 2))]`, `["acme",["items","2"]]`)

	mustPost(s, "/items", []jsonObject{{"id": "a", "tenant": "mixed"}})
	mustPost(s, "/v1/tenants/mixed/counters/hits/add", jsonObject{"delta": 5})
	b.choose("#tenant select", "mixed")
	b.wait(`[text('#item-count'), ...rows('#names').map(row => row.slice(0, 2))]`, `["1",["hits","5"]]`)
	b.checkLayouts("items")
}

// checkOtherTypes searches for names that only another type has.
func checkOtherTypes(s *e2e.Server, b *tab) {
	mustPost(s, "/v1/tenants/mixed/hashes/index/fields/home/add", jsonObject{"delta": 1})
	for _, c := range [][2]string{
		{"prefix=i", "No matching counters|The search matches only sets and hashes. Change the type to see them."},
		{"prefix=h&kind=sets", "No matching sets|The search matches only counters. Change the type to see them."},
		{"prefix=x", "No matching counters|The search matches the start of a name, and is case-sensitive."},
	} {
		b.run(`location.hash = '#counters?tenant=mixed&` + c[0] + `'`)
		b.wait(`text('#empty > *')`, c[1])
	}
}

// checkFocusInMovingRows adds and deletes a row above the link that has the focus.
func checkFocusInMovingRows(s *e2e.Server, b *tab) {
	counter := func(metric string) string {
		return "/v1/tenants/moving/counters/" + url.PathEscape(metric+`{plan="free"}`)
	}
	mustPost(s, counter("b")+"/add", jsonObject{})
	b.run(`location.hash = '#counters?tenant=moving'`)
	b.wait(`text('#names a')`, "b")
	b.run(`$('#names a').focus()`)
	const focus = `[text('#names a'), document.activeElement.text]`
	mustPost(s, counter("a")+"/add", jsonObject{})
	b.wait(focus, `["a|b","b"]`)
	if err := s.Call(http.MethodDelete, counter("a"), nil); err != nil {
		s.T.Fatal(err)
	}
	b.wait(focus, `["b","b"]`)
}

// checkLongNumbers checks that a total of 21 digits, and each of its series, stays on one line.
func checkLongNumbers(s *e2e.Server, b *tab) {
	for i := range 12 {
		name := url.PathEscape(fmt.Sprintf(`bytes{disk="%d"}`, i))
		mustPost(s, "/v1/tenants/long/counters/"+name+"/add", jsonObject{"delta": int64(9e18)})
	}
	checkLines := func(selector, want string) {
		for _, width := range []int64{390, 960, 1280} {
			b.emulate(width, 800, "light")
			b.wait(`[innerWidth, ...all(`+toJSON(selector)+`).map(cell => {
				const range = new Range();
				range.selectNodeContents(cell);
				return range.getClientRects().length;
			})]`, fmt.Sprintf("[%d,%s]", width, want))
		}
	}
	b.run(`location.hash = '#counters?tenant=long'`)
	b.wait(`text('#names td.exact')`, "108,000,000,000,000,000,000")
	checkLines("#names td.exact", "1")
	b.click("#names tbody a")
	checkLines("#metric-total, #series tbody tr:first-child .value", "1,1")
}

// checkSlowRequests changes the parameters of each view while no request is answered.
func checkSlowRequests(s *e2e.Server, b *tab) {
	const tenant = "/v1/tenants/shop"
	mustPost(s, tenant+"/events", jsonObject{"events": []jsonObject{
		{"id": "1", "name": "calls", "subject": "ann", "value": 7000},
		{"id": "2", "name": "calls", "subject": "bob", "value": 777},
		{"id": "3", "name": "http_requests_total", "labels": jsonObject{"job": "cart", "code": "200"}, "value": 7777},
	}})
	mustPost(s, tenant+"/consume", jsonObject{
		"quotas": []jsonObject{{"name": "exports", "step": "month", "limit": 9000}}, "amount": 7777,
	})
	b.run(`window.fetch = (send => (url, options) => !window.stalled ? send(url, options) :
		new Promise((_, reject) => options.signal.addEventListener('abort', reject)))(fetch)`)
	const showsData = `$('main').innerText.includes('7,777')`
	for _, c := range [][2]string{
		{"#counters?tenant=shop", "#counters?tenant=acme"},
		{"#quotas?tenant=shop", "#quotas?tenant=acme"},
		{"#services?tenant=shop", "#services?tenant=shop&service=other"},
		{"#usage?tenant=shop&name=calls&kind=counter", "#usage?tenant=shop&name=calls&kind=counter&subject=ann"},
	} {
		b.run(`window.stalled = false, location.hash = ` + toJSON(c[0]))
		b.wait(showsData, "true")
		b.run(`window.stalled = true, location.hash = ` + toJSON(c[1]))
		b.wait(`[`+showsData+`, $('#results').dataset.state, all('canvas').length]`, `[false,"loading",0]`)
	}
	b.checkLayouts("loading")

	b.wait(`$('#subject').value`, "ann")
	b.run(`window.stalled = false, $('#subject').focus(), history.back()`)
	b.wait(`[$('#subject').value, text('#summary')]`, `["","7,777"]`)
}

func checkPaging(s *e2e.Server, b *tab) {
	var ops []jsonObject
	add := func(name string) { ops = append(ops, jsonObject{"op": "add", "tenant": "paged", "name": name}) }
	for i := range 160 {
		add(fmt.Sprintf(`m%03d{plan="free"}`, i))
	}
	for i := range 2500 {
		add(fmt.Sprintf(`m100{user="User%04d"}`, i))
	}
	mustPost(s, "/v1/batch", ops)
	const place = `[rows('#names')[0][0], $('#previous').ariaDisabled]`
	b.run(`location.hash = '#counters?tenant=paged'`)
	b.wait(place, `["m000","true"]`)
	for _, first := range []string{"m050", "m100"} {
		b.click("#next")
		b.wait(`[rows('#names')[0][0], scrollY]`, toJSON([]any{first, 0}))
	}

	b.click("#names a")
	b.wait(`[text('#metric-name'), rows('#series').length]`, `["m100",1000]`)
	b.do(chromedp.SendKeys(chromedp.CSS("#search"), "user249"))
	b.wait(`[text('#metric-total-label'), text('#metric-total'), rows('#series')[0][0], document.activeElement.id]`,
		`["Total of the matches","10","User2490","search"]`)
	b.checkLayouts("series search")
	b.press("x")
	b.wait(`text('#empty h2')`, "No matching series")
	b.click("#all-metrics")
	b.wait(place, `["m100","false"]`)

	b.click("nav [data-view=quotas]")
	b.wait(`text('h1')`, "Quotas")
	b.run(`history.back()`)
	b.wait(place, `["m100","false"]`)
	b.do(chromedp.Reload())
	b.wait(place, `["m100","false"]`)
	b.click("#previous")
	b.wait(place, `["m050","false"]`)
}
