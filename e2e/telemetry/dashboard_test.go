//go:build integration

package telemetry

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/browser"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"github.com/redis/go-redis/v9"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/e2e"
	"github.com/quipudb/quipu/internal/tablestore/postgres/postgrestest"
	"github.com/quipudb/quipu/internal/testutil/repo"
)

// TestDashboard uses the dashboard in Chromium. The subtests run in parallel, because they mostly wait for refreshes.
func TestDashboard(t *testing.T) {
	for name, test := range map[string]func(*testing.T){
		"raft cluster":    testDashboardRaft,
		"no quorum":       testDashboardWithoutQuorum,
		"table store":     testDashboardTableStore,
		"database":        testDashboardDatabase,
		"upgrade":         testDashboardUpgrade,
		"counters":        testDashboardCounters,
		"middleware":      testDashboardMiddleware,
		"prometheus":      testDashboardPrometheusServices,
		"hostile names":   testDashboardHostileNames,
		"sign-in":         testDashboardSignIn,
		"lost connection": testDashboardLostConnection,
		"import":          testDashboardImport,
		"events":          testDashboardEvents,
		"subjects":        testDashboardSubjects,
		"quotas":          testDashboardQuotas,
		"services":        testDashboardServices,
		"service history": testDashboardServiceHistory,
		"incident":        testDashboardIncident,
		"outages":         testDashboardOutages,
		"retention":       testDashboardServiceRetention,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t)
		})
	}
}

// startWithTab starts a node and opens its dashboard.
func startWithTab(t *testing.T, fragment, expected string, flags ...string) (*e2e.Server, *tab) {
	s := e2e.NewServer(t)
	s.Client.Timeout = e2e.WaitTimeout
	s.Start(append(flags, "--deadline", "2m")...)
	return s, openTab(t, "http://"+s.HTTPAddr, fragment, expected)
}

type jsonObject = map[string]any

func mustPost(s *e2e.Server, path string, body any) {
	s.T.Helper()
	mustSend(s, http.MethodPost, path, body)
}

// mustSend sends body as JSON.
func mustSend(s *e2e.Server, method, path string, body any) {
	s.T.Helper()
	req, err := http.NewRequest(method, "http://"+s.HTTPAddr+path, strings.NewReader(toJSON(body)))
	if err == nil {
		err = s.Do(req, nil)
	}
	if err != nil {
		s.T.Fatal(err)
	}
}

// repeat calls f with at least the given time between calls, until the test ends.
func repeat(t *testing.T, interval time.Duration, f func()) {
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	wg.Go(func() {
		for t.Context().Err() == nil {
			f()
			time.Sleep(interval)
		}
	})
}

// nextStep is the cluster view's badge, its two sentences, and the section of the guide that it links to.
const nextStep = `text('#health, #next-step > *') + '|' + $('#next-step a').hash.slice(1)`

const noAnswerStep = "Unknown|It is unknown what works.|" +
	"Run quipu health --server ADDRESS for each node.|the-cluster-is-down"

func testDashboardRaft(t *testing.T) {
	c := e2e.StartLoopbackCluster(t, 3)
	b := checkClusterView(t, c, "Raft", "Lag (entries)", "1") // n1 first ran alone, to create the cluster

	c.Nodes[1].Kill()
	c.Nodes[2].Kill()
	b.wait(`text('#health')`, "Unavailable")
	b.wait(`rows('#nodes').slice(1).map(row => [row[1].split(' ')[0], row[4], row[5]])`,
		`[["Down","–","–"],["Down","–","–"]]`)
	b.wait(nextStep, "Unavailable|Writes are refused, and reads fail.|Start n2 or n3.|the-cluster-is-down")
	if got := b.run(`text('#totals .rate, #nodes tbody tr:first-child .rate')`); got != "–|–|–|–|–|–" {
		t.Errorf("rates without a majority: got %s, want none", got)
	}
	c.Nodes[0].Kill()
	b.wait(`[text('#health'), text('#total-nodes'), ...rows('#nodes').map(row => row[1])]`,
		`["Unknown","– of 3","Unknown","Unknown","Unknown"]`)

	b.click("nav [data-view=counters]")
	b.wait(`text('h1')`, "Counters, sets and hashes")
	b.click("nav [data-view=cluster]")
	b.wait(`[text('h1'), text('#totals dd')]`, `["Cluster Unknown","–|–|–|–"]`)
	b.wait(nextStep, noAnswerStep)
}

// testDashboardWithoutQuorum loads the page through HAProxy while two of three nodes are down.
func testDashboardWithoutQuorum(t *testing.T) {
	c := e2e.StartLoopbackCluster(t, 3)
	lb := e2e.StartBalancer(t, "haproxy", "", c.Nodes)
	c.Nodes[1].Kill()
	c.Nodes[2].Kill()
	for _, server := range []string{"http/n1", "http_any/n2", "http_any/n3"} {
		e2e.WaitUntil(t, server+" to be down", func() bool {
			return strings.Contains(lb.Out.String(), "Server "+server+" is DOWN")
		})
	}
	b := openTab(t, "http://"+lb.Addrs["http"], "#cluster", "status of 50[34]")
	b.wait(`[text('#health'), text('#total-nodes')]`, `["Unavailable","1 of 3"]`)
}

func testDashboardTableStore(t *testing.T) {
	e2e.OnTableStores(t, func(t *testing.T, db e2e.Database) {
		c := &db.StartCluster(t, 3, 4).Cluster
		b := checkClusterView(t, c, "(Bigtable|Cassandra|PostgreSQL)", "Shards", "0")
		b.wait(`rows('#nodes').reduce((sum, row) => sum + number(row[4]), 0)`, "4")
		c.Nodes[1].Stop()
		c.Nodes[2].Stop()
		b.wait(`[text('#health'), text('#health-detail')]`, `["Degraded","Node n2 is stopped. Node n3 is stopped."]`)
		b.wait(`text('#next-step a')`, "Start or restart n2 and n3.")
	})
}

func testDashboardDatabase(t *testing.T) {
	pg := postgrestest.Shared(t)
	cfg := pg.Config()
	cfg.URL += "&pool_max_conns=3"
	n := e2e.PostgresAt(cfg).StartCluster(t, 1, 1).Nodes[0]
	b := openTab(t, "http://"+n.HTTPAddr, "#cluster", "status of 50[34]|net::ERR_")
	b.wait(`[text('#health'), text('#health-detail').startsWith('Database: Quipu ignores pool_max_conns')]`,
		`["Degraded",true]`)

	search := "set search_path = " + cfg.Schema
	pg.Exec(t, 1, search, "create table saved as select * from heads")
	n.AddEventually("hits", "lost")
	pg.Exec(t, 1, search, "update heads set (version, state) = (select version, state from saved)")
	b.wait(`[text('#health'), /writes: 0\. Last surviving commit: \d{4}-.*Z\./.test(text('#health-detail'))]`,
		`["Writes lost",true]`)
	b.checkLayouts("lost writes")
}

func testDashboardUpgrade(t *testing.T) {
	s, b := startWithTab(t, "#cluster", "status of 503|net::ERR_")
	b.wait(`[text('#health'), text('#upgrade')]`, `["Healthy",""]`)
	s.Binary = repo.Binary(t, "testhooks", "nextrelease")
	s.Restart()
	b.wait(`[text('#health'), text('#upgrade').includes('run quipu upgrade finish')]`, `["Healthy",true]`)
	b.checkLayouts("upgrade")
	s.MustRun("upgrade", "finish", "--yes")
	b.wait(`text('#upgrade')`, "")
}

// checkClusterView gives each of three nodes different traffic, and checks the view through a load balancer.
func checkClusterView(t *testing.T, c *e2e.Cluster, store, storeColumn, n1Restarts string) *tab {
	// n1 is idle, half of the HTTP requests to n2 fail, and n3 serves only the Redis protocol.
	repeat(t, 50*time.Millisecond, func() {
		c.Nodes[1].Add("hits", "")
		c.Nodes[1].Call(http.MethodGet, "/v1/tenants/default/counters/missing", nil)
	})
	client := redis.NewClient(&redis.Options{Addr: c.Nodes[2].RESPAddr, MaxRetries: -1})
	t.Cleanup(func() { client.Close() })
	repeat(t, 10*time.Millisecond, func() { client.Incr(t.Context(), "hits") })

	b := openTab(t, startRoundRobin(t, c.Nodes...).url, "", "status of (404|50[34])|net::ERR_")
	b.wait(`[location.hash, text('#health'), text('#total-nodes'), text('#store-column')]`,
		toJSON([]string{"#cluster", "Healthy", "3 of 3", storeColumn}))
	b.wait(`/^`+store+` store · 3 nodes/.test(text('#health-detail'))`, "true")
	b.wait(`rows('#nodes').map(([name, state, , , , requests, errors, latency, restarts]) => [name, state, restarts,
		requests === '0' ? 'idle' : number(requests) > 0 && number(requests) < (name === 'n2' ? 50 : 125),
		Math.round(4 * number(errors) / number(requests)) / 4, /^[\d.]+ m?s$/.test(latency)])`,
		`[["n1","Alive","`+n1Restarts+`","idle",null,false],["n2","Alive","0",true,0.5,true],["n3","Alive","0",true,0,true]]`)
	b.wait(`number(text('#total-requests')) > number(rows('#nodes')[2][5]) && all('.chart canvas').length`, "3")
	b.checkLayouts("cluster")

	client.Close() // it would log each failure to connect
	c.Nodes[2].Kill()
	b.wait(`[text('#health'), text('#health-detail'), text('#total-nodes'), rows('#nodes')[2][5]]`,
		`["Degraded","Node n3 is down.","2 of 3","–"]`)
	b.wait(`[text('#next-step a'), text('#totals .rate')]`, `["Start or restart n3.","–|–|–"]`)
	c.Nodes[2].Start()
	b.wait(`[text('#health'), ...rows('#nodes').map(row => row[8]), text('#problems')]`,
		`["Healthy","`+n1Restarts+`","0","1",""]`)
	// The lifetime figures of n3 are from before its restart.
	b.wait(`rows('#nodes').slice(1).map(row => row.slice(9)).map(([requests, errors, latency]) =>
		[Math.round(4 * number(errors) / number(requests)) / 4, /^[\d.]+ m?s$/.test(latency)])`,
		`[[0.5,true],[0,true]]`)

	c.Nodes[2].Kill()
	c.Nodes[2].Start("--read-only")
	b.wait(`[text('#health'), text('#health-detail')]`, `["Degraded","Node n3 is read-only."]`)
	return b
}

func testDashboardCounters(t *testing.T) {
	s, b := startWithTab(t, "#counters", "")
	b.wait(`text('#empty h2')`, "No counters yet")
	b.checkLayouts("empty")
	runExample(b, "#empty pre")
	b.wait(`rows('#names').map(row => row.slice(0, 2))`, `[["hits","1"]]`)

	for first := 0; first < 100_000; first += 10_000 {
		var ops []jsonObject
		for i := first; i < first+10_000; i++ {
			ops = append(ops, jsonObject{"op": "set", "tenant": "large", "name": fmt.Sprintf("page/%05d", i), "value": i})
		}
		mustPost(s, "/v1/batch", ops)
	}
	mustPost(s, "/v1/tenants/large/sets/visitors/items", jsonObject{"items": []string{"a", "b", "a"}})
	b.do(chromedp.Reload())
	b.choose("#tenant select", "large")
	const firstAndLast = `[rows('#names').length, rows('#names')[0][0], rows('#names').at(-1)[1]]`
	b.wait(firstAndLast, `[50,"page/00000","49"]`)

	// Search and turn the page with the keyboard. A refresh must keep the focus and the selection.
	b.run(`$('#tenant select').focus()`)
	b.press(kb.Tab + kb.Tab + "page/998")
	b.wait(firstAndLast, `[50,"page/99800","99,849"]`)
	b.press(kb.Tab + kb.Tab + kb.Tab + kb.Tab + kb.Enter)
	b.wait(firstAndLast, `[50,"page/99850","99,899"]`)
	b.run(`getSelection().selectAllChildren($('#names tbody th'))`)
	mustPost(s, "/v1/tenants/large/counters/page%2F99899/add", jsonObject{"delta": 1000})
	b.wait(`[rows('#names').map(row => Math.sign(number(row[2]))).slice(-2), `+
		`document.activeElement.id, String(getSelection())]`,
		`[[0,1],"next","page/99850"]`)
	b.click("#previous")
	b.wait(firstAndLast, `[50,"page/99800","99,849"]`)

	b.run(`history.back()`)
	b.wait(firstAndLast, `[50,"page/99850","100,899"]`)
	b.do(chromedp.Reload())
	b.wait(firstAndLast, `[50,"page/99850","100,899"]`)
	b.wait(`[$('#tenant select').value, $('#prefix').value]`, `["large","page/998"]`)
	b.run(`location.hash = '#counters?tenant=large&prefix=99899'`)
	b.wait(`text('#empty h2')`, "No matching counters")
	b.run(`location.hash = '#counters?tenant=large&kind=sets'`) // the set follows 100,000 counters
	b.wait(`rows('#names').map(row => row.slice(0, 2))`, `[["visitors","2"]]`)
	mustPost(s, "/v1/tenants/large/hashes/views/fields/home/add", jsonObject{"delta": 5})
	b.choose("#kind", "hashes")
	b.wait(`[text('#value-column'), ...rows('#names').map(row => row.slice(0, 2))]`, `["Fields",["views","1"]]`)

	var ops []jsonObject
	for i := range 600 {
		ops = append(ops, jsonObject{"op": "add", "tenant": fmt.Sprintf("tenant%03d", i), "name": fmt.Sprint("c", i)})
	}
	mustPost(s, "/v1/batch", ops)
	b.run(`location.hash = '#counters?tenant=large'`)
	b.do(chromedp.Reload(), chromedp.SendKeys(chromedp.CSS("#tenant input"), "tenant59"))
	b.choose("#tenant select", "tenant599")
	b.wait(`text('#names tbody th')`, "c599")
	checkMetrics(s, b)
	checkLargeMetrics(s, b)
}

// checkMetrics checks the totals of metrics, and opens one with the keyboard.
func checkMetrics(s *e2e.Server, b *tab) {
	const tenant = "/v1/tenants/metrics"
	mustPost(s, tenant+"/events", jsonObject{"events": []jsonObject{
		{"id": "1", "name": "cost", "value": "0.1"},
		{"id": "2", "name": "cost", "value": "0.2", "labels": jsonObject{"plan": `<b>"a",b="c"`}},
		{"id": "3", "name": "cost", "value": "9007199254740993.00005", "labels": jsonObject{"plan": "pro", "zone": "eu"}},
		{"id": "1", "name": "users", "item": "ann", "labels": jsonObject{"plan": "free"}},
		{"id": "2", "name": "users", "item": "ann", "labels": jsonObject{"plan": "pro"}},
	}})
	mustPost(s, tenant+"/counters/cost_limit/add", jsonObject{"delta": 5})
	b.run(`location.hash = '#counters?tenant=metrics'`)
	const metrics = `rows('#names').map(([name, total, , series, , history]) => [name, total, series, history])`
	b.wait(metrics, `[["cost","≈9,007,199,254,740,993.300","3","Chart"],["cost_limit","5","",""]]`)
	b.checkLayouts("metrics")
	b.choose("#fractions", "exact")
	b.wait(`rows('#names')[0][1]`, "9,007,199,254,740,993.30005")

	b.run(`$('#fractions').focus()`)
	b.press(kb.Tab + kb.Enter)
	b.wait(`[document.activeElement.id, text('#metric-name'), text('#metric-total'), text('#series thead th')]`,
		`["metric-name","cost","9,007,199,254,740,993.30005","plan|zone|Value|Change/s"]`)
	b.wait(`rows('#series').map(row => row.slice(0, 3))`,
		`[["–","–","0.1"],["<b>\"a\",b=\"c\"","–","0.2"],["pro","eu","9,007,199,254,740,993.00005"]]`)
	b.checkLayouts("series")
	b.press(kb.Tab + kb.Enter)
	b.wait(`[document.activeElement.textContent, rows('#names')[0][5]]`, `["cost","Chart"]`)
	b.press(kb.Tab + kb.Enter)
	b.wait(`[text('h1'), text('#report-name')]`, `["Usage","cost"]`)

	b.run(`location.hash = '#counters?tenant=metrics&prefix=cost{plan="p'`)
	b.wait(`text('#names tbody th')`, `cost{plan="pro",zone="eu"}`)
	b.run(`location.hash = '#counters?tenant=metrics&kind=sets'`)
	b.wait(metrics, `[["users","Sets can overlap","2","Chart"]]`)

	for _, name := range []string{"cart:{1}", "user:{1}:visits", "user:{2}:visits"} {
		mustPost(s, "/v1/batch", []jsonObject{{"op": "add", "tenant": "keys", "name": name}})
	}
	b.run(`location.hash = '#counters?tenant=keys'`)
	b.wait(metrics, `[["cart:{1}","1","",""],["user:","Separate names","2",""]]`)
	b.click("#names a")
	b.wait(`rows('#series').map(row => row.slice(0, 2))`, `[["user:{1}:visits","1"],["user:{2}:visits","1"]]`)
}

// checkLargeMetrics checks that a histogram's buckets and a metric with too many series get no total, and that the list
// skips them without reading them all.
func checkLargeMetrics(s *e2e.Server, b *tab) {
	names := []string{`a_bucket{le="+Inf"}`, `a_bucket{le="10"}`, `a_bucket{le="2"}`, `s3_bucket{file="x"}`, "é?|"}
	for i := range 10_000 {
		names = append(names, fmt.Sprintf(`b_bucket{job="%05d",le="1",uri="/"}`, i), fmt.Sprintf(`é?{job="%05d"}`, i))
	}
	for batch := range slices.Chunk(names, 10_000) {
		var ops []jsonObject
		for _, name := range batch {
			ops = append(ops, jsonObject{"op": "add", "tenant": "wide", "name": name})
		}
		mustPost(s, "/v1/batch", ops)
	}
	b.run(`performance.clearResourceTimings(), location.hash = '#counters?tenant=wide'`)
	b.wait(`rows('#names').map(row => row.slice(0, 2))`, `[["a_bucket","Histogram buckets"],`+
		`["b_bucket","Histogram buckets"],["s3_bucket","1"],["é?","Too many series to add up"],["é?|","1"]]`)
	b.wait(`new Set(performance.getEntriesByType('resource').map(r => r.name)`+
		`.filter(url => url.includes('/wide/counters'))).size`, "4")
	b.click("#names a")
	b.wait(`text('#series tbody th')`, "2|10|+Inf")

	b.run(`location.hash = '#counters?tenant=wide&metric=é%3F'`)
	const page = `[text('#metric-total'), text('#metric-note'), rows('#series').length, rows('#series')[0][0]]`
	b.wait(page, `["","No total: too many series to add up.",1000,"00000"]`)
	b.click("#next")
	b.wait(page, `["","No total: too many series to add up.",1000,"01000"]`)
}

// runExample runs the shell command that an element shows.
func runExample(b *tab, selector string) {
	b.t.Helper()
	cmd := exec.Command("sh", "-c", b.run(fmt.Sprintf("text(%q)", selector)))
	cmd.Env = append(cmd.Environ(), "no_proxy=127.0.0.1")
	if out, err := cmd.CombinedOutput(); err != nil || strings.Contains(string(out), "urn:quipu:problem") {
		b.t.Fatalf("%s: %v\n%s", cmd, err, out)
	}
}

// hostileNames are names that the dashboard must show literally, except for the escapes of shownName.
var hostileNames = []string{
	"  spaces  ", `"quoted" 'name'`, "%2F?a=b&c#d+", "..", "/", "<img src=x onerror=alert(1)>",
	"</td><script>alert(1)</script>",
	strings.Repeat("W", 400), "__proto__", "a/../b", "constructor", "invoice\u202egpj.exe", "שלום 123",
}

func shownName(name string) string { return strings.ReplaceAll(name, "\u202e", `\u{202E}`) }

func testDashboardHostileNames(t *testing.T) {
	s, b := startWithTab(t, "#__proto__?__proto__=x&tenant=%", "")
	b.wait(`text('#health')`, "Healthy")
	values := [][2]string{
		{"9223372036854775807", "9,223,372,036,854,775,807"}, {"-9223372036854775808", "-9,223,372,036,854,775,808"},
		{"9007199254740993", "9,007,199,254,740,993"}, {"-0.5", "-0.5"},
		{"9223372036854775806.000000000000000001", "9,223,372,036,854,775,806.000000000000000001"},
	}
	var ops []jsonObject
	var want [][]string
	for i, name := range slices.Sorted(slices.Values(hostileNames)) {
		value := values[i%len(values)]
		ops = append(ops, jsonObject{"op": "set", "name": name, "value": json.Number(value[0])})
		if !quipu.IsReserved(name) {
			ops = append(ops, jsonObject{"op": "add", "tenant": name, "name": "in " + name})
		}
		want = append(want, []string{shownName(name), value[1]})
	}
	mustPost(s, "/v1/batch", ops)
	b.click("nav [data-view=counters]")
	b.choose("#fractions", "exact")
	b.wait(`rows('#names').map(row => row.slice(0, 2))`, toJSON(want))
	b.wait(`[text('#page-summary'), text('#pager button')]`, toJSON([]string{fmt.Sprint(len(want), " metrics"), ""}))
	b.checkLayouts("counters")

	for _, name := range hostileNames {
		b.run("location.hash = " + toJSON("#counters?tenant=default&prefix="+url.QueryEscape(name)))
		b.wait(`[text('#names tbody th'), $('#prefix').value]`, toJSON([]string{shownName(name), name}))
		if quipu.IsReserved(name) {
			continue
		}
		b.run(`location.hash = '#counters?tenant=default'`)
		b.wait(`$('#prefix').value`, "")
		b.choose("#tenant select", name)
		if name == ".." {
			b.wait(`[text('#problems').startsWith('A browser cannot request the tenant ".."'), rows('#names')]`, "[true,[]]")
		} else {
			b.wait(`[text('#names tbody th'), text('#problems')]`, toJSON([]string{"in " + shownName(name), ""}))
		}
	}
}

func testDashboardSignIn(t *testing.T) {
	n := &e2e.SecuredNode{Server: e2e.NewServer(t), FilesDir: t.TempDir()}
	n.Start()
	n.MustRun("add", "orders", "7", "--tenant", "shop")
	n.MustRun("add", "salaries", "9", "--tenant", "private")
	n.Stop()
	root := n.CreateToken("root", "--permission=admin", "--all-tenants")
	shop := n.CreateToken("shop", "--permission=read", "--tenant=shop", "--tenant=unused")
	monitor := n.CreateToken("monitor", "--permission=read", "--tenant=_node")
	tokens := filepath.Join(n.FilesDir, "tokens.json")
	n.Start("--auth-file", tokens, "--deadline", "2m")

	b := openTab(t, "http://"+n.HTTPAddr, "#counters?tenant=private", "status of 40[13]")
	b.watchPasswordPrompts()
	signIn := func(secret string) {
		b.wait(`document.activeElement.id`, "secret")
		b.run(`$('#secret').value = ` + toJSON(secret))
		b.press(kb.Enter)
	}
	const signedOut = `[text('#sign-in-error'), text('nav a'), sessionStorage.length, ` +
		`/orders|salaries/.test($('main').innerHTML)]`
	b.wait(`text('h1')`, "Sign in")
	b.checkLayouts("sign-in")
	signIn("ключ")
	b.wait(`text('#sign-in-error').startsWith('This is not a token')`, "true")
	signIn(root + "0")
	b.wait(signedOut, `["The token is unknown, revoked or expired.","",0,false]`)

	signIn(root)
	b.wait(`text('#names tbody th')`, "salaries")
	b.do(chromedp.Reload())
	b.wait(`[text('#token-name'), text('nav a'), text('#names tbody th'), localStorage.length, document.cookie]`,
		`["root","Cluster|Services|Counters|Usage|Quotas","salaries",0,""]`)
	for _, view := range []string{"usage", "quotas"} {
		b.click("nav [data-view=" + view + "]")
		b.wait(`$('nav [aria-current]').dataset.view`, view)
	}
	b.click("#sign-out")
	b.wait(signedOut, `["","",0,false]`)

	signIn(shop)
	b.wait(`[location.hash, text('#problems')]`, `["#counters?tenant=shop",""]`)
	// The two earlier entries of the browser's history name the previous user's tenant.
	for range 2 {
		index := b.run(`navigation.currentEntry.index - 1`)
		b.run(`history.back()`)
		place := `[navigation.currentEntry.index, location.hash, $('#tenant select').value, text('#problems')]`
		b.wait(place, `[`+index+`,"#counters?tenant=shop","shop",""]`)
		b.do(chromedp.Reload())
		b.wait(place, `[`+index+`,"#counters?tenant=shop","shop",""]`)
	}
	b.run(`location.hash = '#counters?tenant=private'`)
	b.wait(`[text('#problems').includes('requires a token with the read permission'), rows('#names')]`, "[true,[]]")
	b.run(`location.hash = '#cluster'`)
	b.wait(`[text('nav a'), [...$('#tenant select').options].map(o => o.value), `+
		`text('#names tbody th'), text('#problems')]`,
		`["Services|Counters|Usage|Quotas",["shop","unused"],"orders",""]`)
	b.click("nav [data-view=services]")
	b.wait(`text('#empty pre').endsWith('"X-Scope-OrgID=shop,Authorization=Bearer%20$QUIPU_TOKEN"')`, "true")
	b.click("nav [data-view=counters]")
	b.wait(`text('#names tbody th')`, "orders")
	n.MustRun("token", "revoke", "shop", "--auth-file", tokens)
	b.wait(signedOut, `["The token is unknown, revoked or expired.","",0,false]`)

	signIn(monitor) // it cannot read the tenant in the fragment
	b.wait(`[text('#health'), rows('#nodes')[0][8]]`, `["Healthy","1"]`)
	b.click("nav [data-view=counters]")
	b.wait(`[[...$('#tenant select').options].map(o => o.value), rows('#names').some(row => row[0] === 'n/starts')]`,
		`[["_node"],true]`)
}

func testDashboardLostConnection(t *testing.T) {
	s := e2e.NewServer(t)
	s.Start("--deadline", "2m")
	repeat(t, 10*time.Millisecond, func() { s.Add("hits", "") }) // at most 100 per second
	balancer := startRoundRobin(t, s)
	b := openTab(t, balancer.url, "#counters", "net::ERR_")
	b.run(
		`new MutationObserver(() => window.maxRate = Math.max(window.maxRate ?? 0, number(rows('#names')[0]?.[2] ?? '') || 0))
		.observe(document.body, {subtree: true, childList: true})`)
	const state = `[$('#results').dataset.state,
		text('#problems').replace(/\d+ \w+, [\d:]{8} GMT-[78]/, 'TIME'), rows('#names').length]`
	waitUntilLive := func() {
		b.wait(state, `["live","",1]`)
		b.wait(`number(rows('#names')[0][2]) > 0 && rows('#names')[0][1] !== `+toJSON(b.run(`rows('#names')[0][1]`)), "true")
	}
	waitUntilLive()

	balancer.down.Store(true)
	b.wait(state, `["stale","Connection lost. Showing stale data from TIME. Retrying…",1]`)
	b.checkLayouts("stale")
	balancer.down.Store(false)
	b.wait(state, `["live","",1]`)

	func() {
		balancer.hold.Lock()
		defer balancer.hold.Unlock()
		b.wait(state, `["stale","Waiting for the server. Showing stale data from TIME.",1]`)
	}()
	b.wait(state, `["live","",1]`)

	b.run(`window.fetch = (original => (...args) => (window.fetchedWhileHidden ||= document.hidden, ` +
		`original(...args)))(fetch)`)
	window := command(b, browser.GetWindowForTarget, browser.GetWindowForTargetParams{}).WindowID
	setWindow := func(state browser.WindowState, hidden string) {
		command(b, browser.SetWindowBounds, browser.SetWindowBoundsParams{
			WindowID: window, Bounds: &browser.Bounds{WindowState: state},
		})
		b.wait(`document.hidden`, hidden)
	}
	setWindow(browser.WindowStateMinimized, "true")
	time.Sleep(6 * time.Second) // longer than the delay between refreshes
	setWindow(browser.WindowStateNormal, "false")
	waitUntilLive()
	if got := b.run(`[fetchedWhileHidden, maxRate <= 101 || maxRate]`); got != "[false,true]" {
		t.Errorf("requests while hidden, and highest rate: got %s, want none and at most 101", got)
	}
	checkRates(b)
}

// checkRates gives the rate estimators samples of counters that grow by exactly 100 per second.
func checkRates(b *tab) {
	b.t.Helper()
	for _, c := range []struct{ name, script, want string }{
		{"a delayed response", `counter(0, 0, 8000); counter(1000, 10000, 10000)`, "100"},
		{"a long outage", `counter(0, 0, 0); counter(60000, 600000, 600000)`, "null"},
		{"a value beyond 2^53", `counter(2n ** 62n, 0, 0); counter(2n ** 62n + 200n, 2000, 2000)`, "100"},
		{"a node that commits every 10 s", `node(1, 0, 0); node(1, 0, 8000); node(1, 10, 10000); node(1, 10, 12000)`, "100"},
		{"node counters that arrive late", `node(1, 0, 0); node(1, 30, 2000)`, "100"},
		{"a restart", `node(1, 0, 0); node(2, 10, 10000)`, "null"},
		{"a node that stopped committing", `node(1, 0, 0); node(1, 10, 10000); node(1, 10, 40000)`, "null"},
	} {
		got := b.run(`import('/assets/rates.js').then(({CounterRates, NodeRates}) => {
			const counters = new CounterRates(), nodes = new NodeRates();
			let rate;
			const counter = (value, sent, received) => {
				counters.add(new Map([['c', [{name: 'c', value: BigInt(value) * 10n ** 18n}]]]), sent, received);
				rate = counters.get('c');
			};
			const node = (starts, uptime, now) => {
				nodes.add({starts, uptime_seconds: uptime, requests: 100 * uptime}, now);
				rate = nodes.get(now)?.requests ?? null;
			};` + c.script + `; return rate})`)
		if got != c.want {
			b.t.Errorf("rate after %s: got %s, want %s", c.name, got, c.want)
		}
	}
}
