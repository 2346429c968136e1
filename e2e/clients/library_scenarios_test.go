//go:build integration

package clients

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/quipudb/quipu/e2e"
)

// overloadRate is the rate limit, in operations per second, of the tenants in the overload scenario.
const overloadRate = 50

// oddNames are legal names that a URL or a JSON encoder could change.
var oddNames = []string{"a/b", "a%2Fb", "..", ".", "a/../b", "?a=b&c", "#", " a b+c ", "é日本😀", `"a\b'`}

// libraryScenarios is the environment that all scenarios share.
type libraryScenarios struct {
	libraries []*library
	cluster   *e2e.Cluster
	nodes     []*e2e.Server
	haproxy   string // URL
	secured   *e2e.SecuredNode
}

// TestLibraryScenarios runs the same scenarios with every client library against three nodes. To select some, use a
// pattern such as TestLibraryScenarios/denials/typescript.
func TestLibraryScenarios(t *testing.T) {
	s := &libraryScenarios{secured: e2e.StartSecuredNode(t)}
	s.libraries = startLibraries(t, s.secured)
	var limits []string
	for _, l := range s.libraries {
		for _, method := range writeMethods {
			limits = append(limits, fmt.Sprintf("%s/overload/%s/%s=%d", t.Name(), l.name, method, overloadRate))
		}
	}
	s.cluster = e2e.StartLoopbackCluster(t, 3, "--dead-after=0", "--tenant-rate-limit", strings.Join(limits, ","))
	s.nodes = s.cluster.Nodes
	httpAddr, _ := startHAProxy(t, s.cluster.Nodes)
	s.haproxy = "http://" + httpAddr

	s.runWrites(t, "lost requests", func(c caller, method string) {
		s.retry(c, method, lostRequest, lateRequest)
	})
	s.runWrites(t, "lost responses", func(c caller, method string) {
		s.retry(c, method, lostResponse, truncatedResponse, gatewayPage(http.StatusGatewayTimeout, ""))
	})
	s.runWrites(t, "unknown outcome", s.unknownOutcome)
	s.runWrites(t, "gateway pages", s.gatewayPages)
	s.runWrites(t, "new error codes", s.newErrorCodes)
	s.run(t, "new error in a shared request", s.newErrorInSharedRequest)
	s.runWrites(t, "new fields", s.newFields)
	s.run(t, "new results", s.newResults)
	s.runWrites(t, "cancellations", s.cancellations)
	s.run(t, "hung address", s.hungAddress)
	s.run(t, "impatient caller", s.impatientCaller)
	s.run(t, "forgotten connections", s.forgottenConnections)
	s.run(t, "missing filter", s.missingFilter)
	s.run(t, "empty subject", s.emptySubject)
	s.run(t, "invoice", s.invoice)
	s.run(t, "misspelled subject", s.misspelledSubject)
	s.run(t, "quota corrections", s.quotaCorrections)
	s.run(t, "backlog", s.backlog)
	s.run(t, "refused writes", s.refusedWrites)
	s.run(t, "unfinished upgrade", s.unfinishedUpgrade)
	s.runWrites(t, "overload", s.overload)
	s.runWrites(t, "supplied IDs", s.suppliedIDs)
	s.runWrites(t, "token and TLS", s.tokenAndTLS)
	s.run(t, "untrusted certificate", s.untrustedCertificate)
	s.run(t, "odd names", func(c caller) { c.sideBySide([]string{"add", "addItem", "events", "consume"}, s.oddNames) })
	s.run(t, "numbers", s.numbers)
	s.run(t, "denials", s.denials)
	s.run(t, "free calls", s.freeCalls)
	s.run(t, "reservation TTL", s.reservationTTL)
	s.run(t, "settlement with a plan", s.settlementWithPlan)
	s.run(t, "balance", s.balance)
	s.run(t, "balance of random plans", s.balanceOfRandomPlans)
	s.run(t, "previous period", s.previousPeriod)
	s.run(t, "old month", s.oldMonth)
	s.run(t, "quota search", s.quotaSearch)
	s.run(t, "rejections", s.rejections)
	s.run(t, "bad call", s.badCall)
	s.run(t, "listings", s.listings)
	t.Run("crowd", s.crowd)
	t.Run("kills", func(t *testing.T) {
		s.outage(t, (*e2e.Server).Kill, func(n *e2e.Server) { n.StartAsync() })
	})
	t.Run("pauses", func(t *testing.T) {
		s.outage(t, func(n *e2e.Server) { n.Signal(syscall.SIGSTOP) }, func(n *e2e.Server) { n.Signal(syscall.SIGCONT) })
	})
}

// run runs a scenario with all libraries at once. Each caller has its own tenant and the addresses of all nodes.
// Scenarios that expect a refusal must avoid HAProxy: it retries a slow request, which makes the outcome unknown.
func (s *libraryScenarios) run(t *testing.T, name string, scenario func(caller)) {
	names := e2e.MapSlice(s.libraries, func(l *library) string { return l.name })
	t.Run(name, func(t *testing.T) {
		caller{t: t}.sideBySide(names, func(c caller, name string) {
			c.library = s.libraries[slices.Index(names, name)]
			c.config.Servers = e2e.ServerURLs(s.nodes)
			scenario(c)
		})
	})
}

// runWrites is like run, for each of writeMethods.
func (s *libraryScenarios) runWrites(t *testing.T, name string, scenario func(c caller, method string)) {
	s.run(t, name, func(c caller) { c.sideBySide(writeMethods, scenario) })
}

// withNextLibrary returns a copy of c that uses another language.
func (s *libraryScenarios) withNextLibrary(c caller) caller {
	c.library = s.libraries[(slices.Index(s.libraries, c.library)+1)%len(s.libraries)]
	return c
}

// retry checks that a library hides faults from concurrent writes, and from a read.
func (s *libraryScenarios) retry(c caller, method string, faults ...requestFault) {
	c, proxy := c.behindProxy()
	writes := c.newWrites(method, "hits")
	proxy.inject(slices.Repeat(faults, len(writes)/len(faults))...)
	c.apply(writes...)
	proxy.finish()

	proxy.inject(faults...)
	c.expectCount(method, "hits", len(writes))
	proxy.finish()
}

// unknownOutcome checks that a refusal means "not applied" only if no earlier attempt may have been applied. Otherwise,
// the error must have the IDs with which any library can complete the write.
func (s *libraryScenarios) unknownOutcome(direct caller, method string) {
	c, proxy := direct.behindProxy()
	refused := c.newWrite(method, "hits", "1")
	proxy.inject(nodeRefusal)
	c.expect(refused, "not applied: forbidden")

	for i, faults := range [][]requestFault{
		{lostResponse, nodeRefusal},
		{truncatedResponse, nodeRefusal},
		{gatewayPage(http.StatusGatewayTimeout, ""), nodeRefusal},
		{lateRequest, nodeRefusal},
		{refusedRetry},
	} {
		write := c.newWrite(method, "hits", "1")
		proxy.inject(faults...)
		failure := c.expect(write, "unknown")
		s.withNextLibrary(direct).apply(write.withIDsOf(failure))
		proxy.finish()
		c.expectCount(method, "hits", i+1)
	}
}

// overload checks that writes wait for a node that responds with status 429.
func (s *libraryScenarios) overload(c caller, method string) {
	flooder := c
	flooder.library = s.libraries[0]
	flooder.config.Servers = e2e.ServerURLs(s.cluster.Nodes[:1])
	flood := driverCall{Method: "batch", Parts: slices.Repeat([]driverPart{{Name: "flood", Amount: "1"}}, 2*overloadRate)}

	limited, proxy := c.behindProxy()
	total := 0
	e2e.WaitUntil(c.t, "the node to refuse a write", func() bool {
		writes := flooder.newWrites(method, "hits")
		flooder.apply(flood)
		limited.apply(writes...)
		total += len(writes)
		return c.t.Failed() || proxy.saw(func(e *exchange) bool { return e.status == http.StatusTooManyRequests })
	})
	limited.expectCount(method, "hits", total)
}

// suppliedIDs checks that a caller's ID means the same in every library, and that similar IDs stay distinct.
func (s *libraryScenarios) suppliedIDs(c caller, method string) {
	ids := []string{e2e.NewUUID(), "order", `"order"`, `a/b\?#%2F<`, ".."}
	for _, id := range ids {
		write := c.newWrite(method, "hits", "1")
		write.ID = id
		for i := range write.Parts {
			write.Parts[i].ID = id
		}
		if method == "settle" {
			c.apply(driverCall{Method: "reserve", Name: "hits", Amount: "5", ID: id})
		}
		first := c.expect(write, "applied")
		s.withNextLibrary(c).expectValues(write, first.Values...)
	}
	c.expectCount(method, "hits", len(ids))
}

// oddNames uses each odd name as a name and as a tenant, through HAProxy. Another library reads the count, because a
// library that changed a name would still find its own writes.
func (s *libraryScenarios) oddNames(c caller, method string) {
	c.config.Servers = s.haproxy
	isQuota := method == "consume"
	tenantInURL := isQuota || method == "events"
	for _, odd := range oddNames {
		refuses := func(c caller) bool { return c.library.refusesDots && (odd == "." || odd == "..") }

		c.apply(c.newWrite(method, odd, "1"))
		reader := s.withNextLibrary(c)
		if isQuota && refuses(reader) {
			reader.expect(driverCall{Method: "used", Name: odd}, "not applied: invalid")
			reader = s.withNextLibrary(reader)
		}
		reader.expectCount(method, odd, 1)

		writer := c
		writer.tenant = odd
		reader = s.withNextLibrary(writer)
		name := c.t.Name() // the subtests share this tenant
		if tenantInURL && refuses(reader) {
			reader = s.withNextLibrary(reader)
		}
		write := writer.newWrite(method, name, "1")
		if tenantInURL && refuses(writer) {
			writer.expect(write, "not applied: invalid")
			continue
		}
		writer.apply(write)
		reader.expectCount(method, name, 1)
	}
}

func (s *libraryScenarios) tokenAndTLS(c caller, method string) {
	c.config = driverConfig{Servers: s.secured.URL, Token: s.secured.Token}
	c.apply(c.newWrite(method, "hits", "1"))
	for _, token := range []string{"", s.secured.Token + "x"} {
		stranger := c
		stranger.config.Token = token
		failure := stranger.expect(c.newWrite(method, "hits", "1"), "not applied: unauthenticated")
		if strings.Contains(failure.Message, s.secured.Token) {
			c.t.Errorf("the error reveals the token: %s", failure.Message)
		}
	}
	c.expectCount(method, "hits", 1)
}

func (s *libraryScenarios) untrustedCertificate(c caller) {
	impostor := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		c.t.Error("a server with an untrusted certificate received a request")
	}))
	impostor.Config.ErrorLog = log.New(io.Discard, "", 0) // the handshakes are meant to fail
	impostor.StartTLS()
	defer impostor.Close()
	c.config = driverConfig{Servers: impostor.URL, Token: s.secured.Token}
	e2e.CheckContains(c.t, c.expect(c.newWrite("add", "hits", "1"), "not applied").Message, "certificate")
}

// numbers checks that amounts are exact in both directions, or refused.
func (s *libraryScenarios) numbers(c caller) {
	const smallestStep = "0.000000000000000001"
	withAmounts := slices.DeleteFunc(slices.Clone(writeMethods), func(method string) bool { return method == "addItem" })
	c.sideBySide(withAmounts, func(c caller, method string) {
		c.apply(c.newWrite(method, "sum", smallestStep))
		c.expectCount(method, "sum", smallestStep)
		c.apply(c.newWrite(method, "sum", "1234567890123456789.123456789012345678"))
		for _, amount := range []string{"1.0000000000000000001", "15e-19", "NaN", "9223372036854775808"} {
			c.expect(c.newWrite(method, "sum", amount), "not applied: invalid")
		}
		c.expectCount(method, "sum", "1234567890123456789.123456789012345679")

		c.apply(c.newWrite(method, "largest", largestInteger))
		c.expectCount(method, "largest", largestInteger)
	})
	for extreme, beyond := range map[string]string{largestInteger: "1", "-9223372036854775808": "-" + smallestStep} {
		c.expectValues(c.newWrite("add", extreme, extreme), extreme)
		c.expect(c.newWrite("add", extreme, beyond), "not applied: overflow")
		c.expectCount("add", extreme, extreme)
	}
}

// denials checks that each of the calls that compete for a quota gets its own answer.
func (s *libraryScenarios) denials(c caller) {
	c.sideBySide([]string{"consume", "reserve"}, func(c caller, method string) {
		const admitted, denied = 7, 5
		write := driverCall{Method: method, Name: "plan", Amount: "1", Limit: "7.5"}
		got := make([]string, admitted+denied)
		var calls sync.WaitGroup
		for i := range got {
			calls.Go(func() { got[i] = c.call(write).Outcome })
		}
		calls.Wait()
		slices.Sort(got)
		want := slices.Repeat([]string{"applied"}, admitted)
		want = append(want, slices.Repeat([]string{"denied with 0.5 remaining"}, denied)...)
		if !slices.Equal(got, want) {
			c.errorf(write, "got %q, want %q", got, want)
		}

		// The first attempt could still arrive when the quota has room again.
		c, proxy := c.behindProxy()
		proxy.inject(lostRequest)
		c.expect(write, "unknown")
		proxy.finish()
		c.expectCount(method, "plan", admitted)
	})
}

// freeCalls checks that an exhausted quota admits the amount 0, which no library may take for an
// omitted amount.
func (s *libraryScenarios) freeCalls(c caller) {
	withPrice := func(price string) driverCall {
		budget := driverPart{Name: "usd", Amount: price}
		return driverCall{Method: "consume", Name: "calls", Amount: "1", Limit: "5", Parts: []driverPart{budget}}
	}
	c.expectValues(withPrice("5"), "1", "5")
	c.expectValues(withPrice("0"), "2", "5")

	c.apply(driverCall{Method: "reserve", Name: "usd", Amount: "0", Limit: "5", ID: "job"})
	c.apply(driverCall{Method: "settle", Amount: "3", ID: "job"})
	c.expectValues(driverCall{Method: "consume", Name: "usd", Amount: "0", Limit: "5"}, "8")
}

// reservationTTL checks that a retry keeps its TTL, and that an attempt to extend a reservation fails.
func (s *libraryScenarios) reservationTTL(direct caller) {
	reserve := driverCall{Method: "reserve", Name: "credits", Amount: "90", Limit: "100", ID: "job", TTLMs: 1_800_000}
	c, proxy := direct.behindProxy()
	proxy.inject(lostResponse)
	c.apply(reserve)
	proxy.finish()
	s.withNextLibrary(direct).apply(reserve)

	reserve.TTLMs *= 2
	direct.expect(reserve, "not applied: id-reused")
	direct.expectCount("reserve", "credits", 90)
}

// rejections checks that a call fails if one of its parts is rejected, and reports the outcome of each.
func (s *libraryScenarios) rejections(c caller) {
	c, proxy := c.behindProxy()
	of := func(method string, parts ...driverPart) driverCall { return driverCall{Method: method, Parts: parts} }
	c.apply(c.newWrite("addItem", "set", "1"), of("events", driverPart{Name: "orders", Amount: "1", ID: "taken"}))
	good := driverPart{Name: "hits", Amount: "1"}
	wrongKind := driverPart{Name: "set", Amount: "1"}
	conflict := driverPart{Name: "orders", Amount: "2", ID: "taken"}

	c.expect(of("events", conflict), "rejected: conflict")
	c.expect(of("atomic", good, wrongKind), "not applied: wrong-kind")
	c.expectCount("add", "hits", 0)

	c.expect(of("events", conflict, good, wrongKind), "partial", "rejected: conflict", "applied", "rejected: wrong-kind")
	c.expect(of("batch", good, wrongKind), "partial", "applied", "not applied: wrong-kind")
	c.expectCount("add", "hits", 2)

	for _, method := range []string{"events", "batch"} {
		proxy.inject(lostResponse)
		c.expect(of(method, good, wrongKind), "unknown", "applied", "unknown")
		proxy.finish()
	}
	c.expectCount("add", "hits", 4)
	c.expectCount("add", "orders", 1)
}

// missingFilter checks that a label filter without a value does not select all events.
func (s *libraryScenarios) missingFilter(c caller) {
	c.apply(c.newWrite("events", "tokens", "1"))
	failure := c.expect(driverCall{Method: "usageWithMissingModel", Name: "tokens"}, "not applied: invalid")
	e2e.CheckContains(c.t, failure.Message, "model")
}

// emptySubject checks that an event whose customer was not found is not billed to nobody.
func (s *libraryScenarios) emptySubject(c caller) {
	failure := c.expect(driverCall{Method: "eventWithEmptySubject", Name: "tokens"}, "not applied: invalid")
	e2e.CheckContains(c.t, failure.Message, "subject")
	c.expectCount("add", "tokens", 0)
}

// invoice does the steps around an invoice, and loses the first response to each write.
func (s *libraryScenarios) invoice(direct caller) {
	c, proxy := direct.behindProxy()
	c.expectValues(driverCall{Method: "timeZone"}, "UTC")
	c.apply(driverCall{Method: "setTimeZone", Name: "Asia/Tokyo"})
	c.expect(driverCall{Method: "setTimeZone", Name: "Europe/Berlin"}, "not applied: precondition-failed")
	c.expectValues(driverCall{Method: "timeZone"}, "Asia/Tokyo")
	for _, subject := range []string{"ann", "a/b?"} {
		c.apply(driverCall{Method: "events", Parts: []driverPart{{Name: "tokens", Amount: "1", Subject: subject}}})
	}

	for _, write := range []driverCall{
		{Method: "setTimeZone", Name: "Asia/Tokyo"},
		{Method: "close", Name: "2026-03-01"},
		{Method: "erase", Name: "a/b?"},
	} {
		proxy.inject(lostResponse, nodeRefusal)
		c.expect(write, "unknown")
		proxy.inject(lostRequest, lostResponse)
		c.apply(write)
		proxy.finish()
	}
	c.expect(driverCall{Method: "close", Name: "2026-02-01"}, "not applied: precondition-failed")
	c.expect(driverCall{Method: "erase"}, "not applied: invalid")
	c.expectValues(driverCall{Method: "subjects", Name: "tokens"}, "ann")
}

// misspelledSubject checks that an erasure tells its caller whether it has found the subject.
func (s *libraryScenarios) misspelledSubject(c caller) {
	c.apply(driverCall{Method: "events", Parts: []driverPart{{Name: "tokens", Amount: "1", Subject: "ann"}}})
	c.expectValues(driverCall{Method: "erase", Name: "Ann"}, "false")
	c.expectValues(driverCall{Method: "erase", Name: "ann"}, "true")
}

// quotaCorrections checks that the retry of a correction does not undo what was consumed in between.
func (s *libraryScenarios) quotaCorrections(direct caller) {
	c, proxy := direct.behindProxy()
	other, consume := s.withNextLibrary(direct), c.newWrite("consume", "plan", "1")
	c.apply(consume)
	for _, step := range []struct {
		correction driverCall
		used       string
	}{
		{driverCall{Method: "setUsed", Name: "plan", Amount: "0.5"}, "1.5"},
		{driverCall{Method: "deleteQuota", Name: "plan", ID: `"job"`}, "1"},
	} {
		proxy.inject(lostResponse, nodeRefusal)
		failure := c.expect(step.correction, "unknown")
		c.apply(consume)
		other.apply(step.correction.withIDsOf(failure))
		c.expectCount("consume", "plan", step.used)
	}
	c.expectValues(driverCall{Method: "deleteQuota", Name: "plan"}, "true")
	c.expectValues(driverCall{Method: "deleteQuota", Name: "plan"}, "false")
}

// badCall checks that a malformed call does not affect concurrent calls, even in the same request.
func (s *libraryScenarios) badCall(c caller) {
	// A library may refuse one of these itself, but leaves the other to the server.
	tooLong, tooLarge := strings.Repeat("x", 513), strings.Repeat("9", 19)
	isMixed := func(e *exchange) bool {
		isBad := bytes.Contains(e.body, []byte(tooLong)) || bytes.Contains(e.body, []byte(tooLarge))
		return isBad && bytes.Contains(e.body, []byte(`"hits"`))
	}
	c.sideBySide([]string{"add", "events", "consume"}, func(c caller, method string) {
		c, proxy := c.behindProxy()
		total := 0
		e2e.WaitUntil(c.t, "the bad call to share a request", func() bool {
			var calls sync.WaitGroup
			for i := range 2 * concurrentCalls {
				if i == concurrentCalls {
					calls.Go(func() { c.expect(c.newWrite(method, tooLong, "1"), "not applied: invalid") })
					calls.Go(func() { c.expect(c.newWrite(method, "large", tooLarge), "not applied: invalid") })
				}
				calls.Go(func() { c.expect(c.newWrite(method, "hits", "1"), "applied") })
				total++
			}
			calls.Wait()
			return c.t.Failed() || proxy.saw(isMixed)
		})
		c.expectCount(method, "hits", total)
	})
}

// listings checks that a listing returns each element once, although it has several pages and one of them is lost.
func (s *libraryScenarios) listings(c caller) {
	listings := []string{"counters", "sets", "items", "quotas", "reservations", "subjects"}
	c.sideBySide(listings, func(c caller, listing string) {
		const name = "a/b?"
		c.apply(e2e.MapSlice(oddNames, func(element string) driverCall {
			return map[string]driverCall{
				"counters":     {Method: "add", Name: element, Amount: "1"},
				"sets":         {Method: "addItem", Name: element, Item: "item"},
				"items":        {Method: "addItem", Name: name, Item: element},
				"quotas":       {Method: "consume", Name: element, Amount: "1"},
				"reservations": {Method: "reserve", Name: name, Amount: "1", ID: element},
				"subjects":     {Method: "events", Parts: []driverPart{{Name: name, Amount: "1", Subject: element}}},
			}[listing]
		})...)
		c, proxy := c.behindProxy()
		list := driverCall{Method: listing, Name: name}
		proxy.inject(shortPage, truncatedResponse, shortPage, shortPage, shortPage)
		c.expectValues(list, oddNames...)
		proxy.finish()

		// A failure must not look like the end of the listing.
		proxy.inject(shortPage, nodeRefusal)
		c.expect(list, "not applied: forbidden")
	})
}

// outage stops the nodes while every library writes, both through HAProxy and with the addresses of all nodes. No call
// may fail. It stops all nodes, because HAProxy would hide the loss of one. The leader, which is the first address,
// returns only after the libraries have moved on. If it was paused, it then finds the requests that they gave up.
func (s *libraryScenarios) outage(t *testing.T, stop, resume func(*e2e.Server)) {
	leader := s.cluster.Leader()
	followers := s.cluster.Others(leader)
	nodes := append([]*e2e.Server{leader}, followers...)

	var callers []caller
	var proxies []*scriptedProxy
	for _, l := range s.libraries {
		// On a busy machine, the outage can outlast the default timeout.
		config := driverConfig{Servers: e2e.ServerURLs(nodes), TimeoutMs: e2e.WaitTimeout.Milliseconds()}
		direct := caller{t: t, library: l, config: config, tenant: t.Name() + "/" + l.name}
		proxy := startScriptedProxy(t, s.haproxy)
		balanced := direct
		balanced.config.Servers = proxy.url
		balanced.tenant += "/haproxy"
		callers = append(callers, direct, balanced)
		proxies = append(proxies, proxy)
	}
	load := startLibraryLoad(t, callers)
	defer load.stop()
	load.waitForProgress()

	for _, n := range nodes {
		stop(n)
	}
	for _, proxy := range proxies {
		e2e.WaitUntil(t, "an attempt through HAProxy to fail", func() bool {
			return t.Failed() || proxy.saw(func(e *exchange) bool { return e.status != http.StatusOK })
		})
	}
	// A call with a short timeout must fail. Whether it was sent in time varies, but its error must be safe to act on.
	repeats := make([]driverCall, len(callers))
	var calls sync.WaitGroup
	for i, c := range callers {
		c.config.TimeoutMs = 500
		calls.Go(func() {
			write := c.newWrite("add", "impatient", "1")
			failure := c.call(write)
			if failure.Outcome != "unknown" && !strings.HasPrefix(failure.Outcome, "not applied") {
				c.errorf(write, "got %+v while all nodes are down", failure)
			}
			repeats[i] = write.withIDsOf(failure)
		})
	}
	calls.Wait()

	for _, n := range followers {
		resume(n)
	}
	load.waitForProgress()
	load.stop()
	resume(leader)
	s.cluster.WaitAllReady()
	for i, c := range callers {
		c.config.Servers = e2e.ServerURLs(nodes[:1]) // the former leader must serve writes before the counts are read
		c.apply(repeats[i])
		c.expectCount("add", "impatient", 1)
	}
	load.checkCounts()
}

// libraryLoad keeps one write in flight for each caller and each of writeMethods. It cancels some of them.
type libraryLoad struct {
	t       *testing.T
	writers []*libraryWriter
	cancel  context.CancelFunc
	running sync.WaitGroup
}

type libraryWriter struct {
	caller
	method       string // also the name that it counts
	acknowledged atomic.Int64
}

func startLibraryLoad(t *testing.T, callers []caller) *libraryLoad {
	ctx, cancel := context.WithCancel(t.Context())
	load := &libraryLoad{t: t, cancel: cancel}
	for _, c := range callers {
		for _, method := range writeMethods {
			w := &libraryWriter{caller: c, method: method}
			load.writers = append(load.writers, w)
			load.running.Go(func() {
				for ctx.Err() == nil && !t.Failed() {
					write := w.newWrite(method, method, "1")
					if rand.IntN(4) == 0 {
						w.cancelAndRepeat(write, 1+rand.Int64N(200))
					} else {
						w.apply(write)
					}
					w.acknowledged.Add(1)
				}
			})
		}
	}
	return load
}

// waitForProgress waits until every writer has completed its current write and another one.
func (load *libraryLoad) waitForProgress() {
	load.t.Helper()
	before := e2e.MapSlice(load.writers, func(w *libraryWriter) int64 { return w.acknowledged.Load() })
	for i, w := range load.writers {
		e2e.WaitUntil(load.t, w.method+" to succeed in "+w.tenant, func() bool {
			return load.t.Failed() || w.acknowledged.Load() >= before[i]+2
		})
	}
}

func (load *libraryLoad) stop() {
	load.cancel()
	load.running.Wait()
}

func (load *libraryLoad) checkCounts() {
	var total int64
	for _, w := range load.writers {
		w.expectCount(w.method, w.method, w.acknowledged.Load())
		total += w.acknowledged.Load()
	}
	load.t.Logf("%d writes were acknowledged", total)
}
