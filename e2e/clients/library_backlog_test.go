//go:build integration

package clients

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/e2e"
)

const (
	// probeInterval is the time between the attempts of a tenant during an outage.
	probeInterval = 100 * time.Millisecond
	// manyFaults is more requests than any scenario sends.
	manyFaults = 1_000_000
)

// nodeNotReady is a fault that refuses a request for the time being.
func nodeNotReady(_ *scriptedProxy, w http.ResponseWriter, _ *exchange) {
	w.Header().Set("Content-Type", "application/problem+json")
	w.WriteHeader(http.StatusServiceUnavailable)
	io.WriteString(w, `{"type":"urn:quipu:problem:not-ready","title":"Not ready","status":503,`+
		`"detail":"no leader","outcome":"not_applied","retryable":true}`)
}

// backlog lets hundreds of calls pile up during an outage. They must not multiply the requests, and
// all of them must count when it ends.
func (s *libraryScenarios) backlog(direct caller) {
	const callsPerMethod, probes = 100, 30
	methods := []string{"add", "atomic", "events", "consume"}
	c, proxy := direct.behindProxy()
	c.config.TimeoutMs = e2e.WaitTimeout.Milliseconds()
	requests := func() int { return manyFaults - proxy.unusedFaults() }
	proxy.inject(slices.Repeat([]requestFault{nodeNotReady}, manyFaults)...)

	var calls sync.WaitGroup
	calls.Go(func() { c.apply(c.newWrite("add", "first", "1")) })
	e2e.WaitUntil(c.t, "the client to notice the outage", func() bool { return requests() >= 2 })
	start, before := time.Now(), requests()
	for _, method := range methods {
		for range callsPerMethod {
			calls.Go(func() { c.apply(c.newWrite(method, method, "1")) })
		}
	}
	e2e.WaitUntil(c.t, "the outage to last", func() bool { return requests() >= before+probes })

	// A waiting call ends when its caller gives up, and has changed nothing.
	impatient := c.newWrite("add", "impatient", "1")
	impatient.CancelAfterMs = 20
	e2e.WaitUntil(c.t, "a call to end unsent", func() bool {
		return strings.HasPrefix(c.call(impatient).Outcome, "not applied")
	})

	sent := requests() - before
	const slack = 5 // for attempts that were on their way at the start
	if limit := int(time.Since(start)/probeInterval) + slack; sent > limit {
		c.t.Errorf("got %d requests in %v, want at most %d", sent, time.Since(start), limit)
	}
	proxy.inject()
	calls.Wait()
	for _, method := range methods {
		c.expectCount(method, method, callsPerMethod)
	}
}

// refuseName makes the proxy refuse each request that contains a name, and forward the others. It returns the number of
// refusals.
func (p *scriptedProxy) refuseName(name string, status int, code quipu.Code) *atomic.Int64 {
	refusals := new(atomic.Int64)
	fault := func(p *scriptedProxy, w http.ResponseWriter, e *exchange) {
		if !bytes.Contains(e.body, []byte(`"`+name+`"`)) {
			p.deliver(e)
			e.respond(w)
			return
		}
		refusals.Add(1)
		w.Header().Set("Content-Type", "application/problem+json")
		w.WriteHeader(status)
		fmt.Fprintf(w, `{"type":"urn:quipu:problem:%v","title":"Refused","status":%d,"outcome":"not_applied",`+
			`"retryable":%t}`, code, status, code.Retryable())
	}
	p.inject(slices.Repeat([]requestFault{fault}, 10_000)...)
	return refusals
}

// refusedWrites lets writes pile up that the nodes refuse for the time being. Reads must not wait behind them, and must
// not end their backoff.
func (s *libraryScenarios) refusedWrites(c caller) {
	const writes, reads = 100, 20
	codes := []quipu.Code{quipu.CodeReadOnly, quipu.CodeDiskFull, quipu.CodeBusy}
	names := e2e.MapSlice(codes, quipu.Code.String)
	c.sideBySide(names, func(direct caller, name string) {
		direct.apply(direct.newWrite("add", "kept", "5"))
		c, proxy := direct.behindProxy()
		c.config.TimeoutMs = e2e.WaitTimeout.Milliseconds()
		refusals := proxy.refuseName("refused", http.StatusServiceUnavailable, codes[slices.Index(names, name)])

		var calls sync.WaitGroup
		write := func() { c.apply(c.newWrite("add", "refused", "1")) }
		calls.Go(write)
		e2e.WaitUntil(c.t, "the client to back off", func() bool { return refusals.Load() >= 2 })
		start, before := time.Now(), refusals.Load()
		for range writes - 1 {
			calls.Go(write)
		}
		e2e.WaitUntil(c.t, "the writes to pile up", func() bool { return refusals.Load() >= before+10 })

		for range reads {
			c.expectCount("add", "kept", 5)
		}
		const slack = 5 // for attempts that were on their way at the start
		if sent, limit := refusals.Load()-before, int64(time.Since(start)/probeInterval)+slack; sent > limit {
			c.t.Errorf("got %d refused requests in %v, want at most %d", sent, time.Since(start), limit)
		}
		proxy.inject()
		calls.Wait()
		c.expectCount("add", "refused", writes)
	})
}

// unfinishedUpgrade checks that the writes which need a newer ledger version fail without retries, and so hold back no
// other write.
func (s *libraryScenarios) unfinishedUpgrade(direct caller) {
	const writes = 50
	c, proxy := direct.behindProxy()
	refusals := proxy.refuseName("new", http.StatusConflict, quipu.CodeUpgradeUnfinished)
	var calls sync.WaitGroup
	for range writes {
		calls.Go(func() { c.expect(c.newWrite("consume", "new", "1"), "not applied: upgrade-unfinished") })
		calls.Go(func() { c.apply(c.newWrite("consume", "hits", "1")) })
	}
	calls.Wait()
	if got := refusals.Load(); got > 2*writes { // once in a shared request, and once alone
		c.t.Errorf("got %d refused requests for %d calls", got, writes)
	}
	c.expectCount("consume", "hits", writes)
}
