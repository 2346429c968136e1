//go:build integration

package clients

// The library scenarios in this file cover what a later release may add to its responses.

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"path"
	"slices"
	"strings"
	"sync"

	"github.com/quipudb/quipu/e2e"
)

// newCode is an error code that no library knows.
const newCode = "from-a-later-release"

// newError is an error with newCode.
type newError struct {
	status    int
	outcome   string
	retryable bool
}

func (n newError) problem() string {
	return fmt.Sprintf(`{"type":"urn:quipu:problem:%s","title":"New","status":%d,"outcome":%q,"retryable":%t}`,
		newCode, n.status, n.outcome, n.retryable)
}

// ofRequest is a requestFault that fails the request as a whole.
func (n newError) ofRequest(_ *scriptedProxy, w http.ResponseWriter, _ *exchange) {
	w.Header().Set("Content-Type", "application/problem+json")
	w.WriteHeader(n.status)
	io.WriteString(w, n.problem())
}

// ofEachWrite is a requestFault that responds with status 200, and the error in each result. The result of an event
// cannot hold an error, so a request with events fails as a whole.
func (n newError) ofEachWrite(p *scriptedProxy, w http.ResponseWriter, e *exchange) {
	var body struct{ Requests []any }
	into, format := any(&body), `{"results":[%s]}`
	result := fmt.Sprintf(`{"error":%s}`, n.problem())
	switch path.Base(e.request.URL.Path) {
	case "events":
		n.ofRequest(p, w, e)
		return
	case "batch":
		into, format = &body.Requests, `[%s]`
		result = fmt.Sprintf(`{"outcome":%q,"error":%s}`, n.outcome, n.problem())
	}
	if err := json.Unmarshal(e.body, into); err != nil {
		p.t.Error(err)
	}
	w.Header().Set("Content-Type", "application/json")
	fmt.Fprintf(w, format, strings.Join(slices.Repeat([]string{result}, len(body.Requests)), ","))
}

// newErrorCodes checks that a library classifies an error code that it does not know by the fields outcome and
// retryable. The statuses suggest the opposite.
func (s *libraryScenarios) newErrorCodes(direct caller, method string) {
	var (
		final      = newError{http.StatusServiceUnavailable, "not_applied", false}
		temporary  = newError{http.StatusConflict, "not_applied", true}
		unknown    = newError{http.StatusConflict, "unknown", true}
		newOutcome = newError{http.StatusConflict, "postponed", true}
	)
	c, proxy := direct.behindProxy()
	total := 0
	for _, fault := range []func(newError) requestFault{
		func(n newError) requestFault { return n.ofRequest },
		func(n newError) requestFault { return n.ofEachWrite },
	} {
		// The proxy would forward a further attempt, so the write would succeed.
		write := c.newWrite(method, "hits", "1")
		proxy.inject(fault(temporary), fault(final))
		c.expectNewCode(write)
		proxy.finish()

		proxy.inject(fault(temporary), fault(unknown), fault(newOutcome))
		c.apply(write)
		proxy.finish()
		total++

		for _, first := range []requestFault{lostResponse, fault(unknown), fault(newOutcome)} {
			write := c.newWrite(method, "hits", "1")
			proxy.inject(first, fault(final))
			failure := c.expect(write, "unknown")
			proxy.finish()
			s.withNextLibrary(direct).apply(write.withIDsOf(failure))
			total++
		}
	}
	proxy.inject(temporary.ofRequest, newOutcome.ofRequest)
	c.expectCount(method, "hits", total)
	proxy.finish()
}

// expectNewCode makes a call, and checks that it is not applied, and that its error names newCode.
func (c caller) expectNewCode(call driverCall) {
	c.t.Helper()
	failure := c.expect(call, "not applied")
	e2e.CheckContains(c.t, failure.Outcome+failure.Message, newCode)
}

// newErrorInSharedRequest checks that a new error code fails only the call that causes it.
func (s *libraryScenarios) newErrorInSharedRequest(c caller) {
	refusal := newError{http.StatusNotImplemented, "not_applied", false}
	c.sideBySide([]string{"add", "events", "consume"}, func(c caller, method string) {
		c, proxy := c.behindProxy()
		var shared bool // guarded by proxy.mu
		refuseNewName := func(p *scriptedProxy, w http.ResponseWriter, e *exchange) {
			if !strings.Contains(string(e.body), `"new"`) {
				p.deliver(e)
				e.respond(w)
				return
			}
			p.mu.Lock()
			shared = shared || strings.Contains(string(e.body), `"hits"`)
			p.mu.Unlock()
			refusal.ofRequest(p, w, e)
		}
		total := 0
		e2e.WaitUntil(c.t, "the refused call to share a request", func() bool {
			// Each call is sent at most twice: in a shared request, and alone.
			proxy.inject(slices.Repeat([]requestFault{refuseNewName}, 2*(2*concurrentCalls+1))...)
			var calls sync.WaitGroup
			for i := range 2 * concurrentCalls {
				if i == concurrentCalls {
					calls.Go(func() { c.expectNewCode(c.newWrite(method, "new", "1")) })
				}
				calls.Go(func() { c.expect(c.newWrite(method, "hits", "1"), "applied") })
				total++
			}
			calls.Wait()
			proxy.mu.Lock()
			defer proxy.mu.Unlock()
			return c.t.Failed() || shared
		})
		c.expectCount(method, "hits", total)
	})
}

// replacedText is a requestFault that edits the cluster's response. pairs are as for strings.NewReplacer.
func replacedText(pairs ...string) requestFault {
	return func(p *scriptedProxy, w http.ResponseWriter, e *exchange) {
		p.deliver(e)
		e.header.Del("Content-Length")
		e.payload = []byte(strings.NewReplacer(pairs...).Replace(string(e.payload)))
		e.respond(w)
	}
}

// newFields checks that a library ignores new fields, and accepts a new state of a reservation.
func (s *libraryScenarios) newFields(c caller, method string) {
	extended := replacedText(`{"`, `{"new":{"list":[1,null]},"`, `"open"`, `"new"`, `"settled",`, `"new",`)
	c, proxy := c.behindProxy()
	write := c.newWrite(method, "hits", "1")
	proxy.inject(extended, extended)
	c.apply(write)
	c.expectCount(method, "hits", 1)
	proxy.finish()
}

// newResults checks that a result with a new outcome or status is neither a success nor a rejection. A new reason for
// rejecting an event is passed on.
func (s *libraryScenarios) newResults(c caller) {
	c, proxy := c.behindProxy()
	for _, method := range []string{"add", "events"} {
		proxy.inject(replacedText(`"outcome":"applied"`, `"outcome":"new"`, `"status":"accepted"`, `"status":"new"`))
		c.expect(c.newWrite(method, "hits", "1"), "unknown")
	}

	c.apply(c.newWrite("addItem", "set", "1"))
	proxy.inject(replacedText(`"wrong-kind"`, `"new"`))
	c.expect(driverCall{Method: "events", Parts: []driverPart{{Name: "set", Amount: "1"}}}, "rejected: new")
}
