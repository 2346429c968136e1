//go:build integration

package clients

// These scenarios check the rules of docs/internals/decisions/libraries.md#shared-requests. The proxy holds every
// response, so a scenario decides which requests are in flight. It then counts the writes in the next request.
//
// Any waiting call leaves after 100 ms. On a slow machine, that could happen before a scenario has taken its next step,
// so these scenarios have drivers of their own, in which that wait is much longer.

import (
	"bytes"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
	_ "unsafe" // for go:linkname

	"github.com/quipudb/quipu/e2e"
)

const (
	// slowdown is the factor by which the drivers lengthen their libraries' wait.
	slowdown     = 50
	maxGroupWait = slowdown * 100 * time.Millisecond
	// minGroupWait allows for timers that round to milliseconds.
	minGroupWait = maxGroupWait - slowdown*5*time.Millisecond
	// groupSize is the number of calls that a scenario makes to share a request.
	groupSize = 4
	// mostOfGroup is a number of events that fits in a shared request once, but not twice.
	mostOfGroup = 60
)

//go:linkname goGroupWait github.com/quipudb/quipu/clients/go/transport.maxGroupWait
var goGroupWait time.Duration

// TestSharedRequests must not run in parallel with other tests, because it changes the Go library in this process.
func TestSharedRequests(t *testing.T) {
	t.Setenv("SLOWDOWN", fmt.Sprint(slowdown))
	goGroupWait *= slowdown
	t.Cleanup(func() { goGroupWait /= slowdown })

	node := e2e.NewServer(t)
	node.Start()
	s := &libraryScenarios{libraries: startLibraries(t, e2e.StartSecuredNode(t)), nodes: []*e2e.Server{node}}
	scenarios := map[string]func(caller){
		"lone calls":             withHeldResponses(loneCalls),
		"in-flight limit":        inFlightLimit,
		"second request":         withHeldResponses(secondRequest),
		"full groups":            fullGroups,
		"hung requests":          withHeldResponses(hungRequests),
		"recovery after a stall": withHeldResponses(recoveryAfterStall),
	}
	var running sync.WaitGroup
	for name, scenario := range scenarios {
		running.Go(func() { s.run(t, name, scenario) })
	}
	running.Wait()
}

// A heldRequest is one whose response the proxy withholds.
type heldRequest struct {
	arrival   time.Time
	writes    int           // to the name "hits"
	delivered chan struct{} // closed when the proxy has the response
	answered  chan struct{} // closed to release the response
	returned  chan struct{} // set by occupy, and closed when the call has returned
}

// A sharingRound is a caller whose responses the proxy holds.
type sharingRound struct {
	caller
	requests chan heldRequest
	over     chan struct{} // closed to release all responses
	calls    sync.WaitGroup
}

// withHeldResponses returns a scenario that plays a round.
func withHeldResponses(play func(*sharingRound)) func(caller) {
	return func(direct caller) {
		c, proxy := direct.behindProxy()
		c.config.TimeoutMs = e2e.WaitTimeout.Milliseconds()
		c.config.AttemptTimeoutMs = c.config.TimeoutMs // a retry would look like a further call
		const maxRequests = 4 * groupSize              // more than the calls of any round
		r := &sharingRound{caller: c, requests: make(chan heldRequest, maxRequests), over: make(chan struct{})}
		proxy.inject(slices.Repeat([]requestFault{r.hold}, maxRequests)...)
		defer r.calls.Wait()
		defer close(r.over)
		play(r)
	}
}

// hold is a requestFault that withholds the response until the request is answered, or the round is over.
func (r *sharingRound) hold(p *scriptedProxy, w http.ResponseWriter, e *exchange) {
	request := heldRequest{
		arrival:   time.Now(),
		writes:    bytes.Count(e.body, []byte(`"hits"`)),
		delivered: make(chan struct{}),
		answered:  make(chan struct{}),
	}
	r.requests <- request
	p.deliver(e)
	close(request.delivered)
	select {
	case <-request.answered:
	case <-r.over:
	}
	e.respond(w)
}

// start makes n concurrent calls, which must succeed. It returns a time before any of them began.
func (r *sharingRound) start(n int, call driverCall) time.Time {
	start := time.Now()
	for range n {
		r.calls.Go(func() { r.apply(call) })
	}
	return start
}

// next waits for the next request.
func (r *sharingRound) next() heldRequest {
	r.t.Helper()
	select {
	case request := <-r.requests:
		return request
	case <-time.After(e2e.WaitTimeout):
		r.t.Fatalf("no request arrived within %v", e2e.WaitTimeout)
		return heldRequest{}
	}
}

// expectEarly checks that the next request has the given number of writes, and arrives before a call that began at
// start could have waited in full.
func (r *sharingRound) expectEarly(start time.Time, writes int) {
	r.t.Helper()
	request := r.next()
	if wait := request.arrival.Sub(start); wait >= minGroupWait || request.writes != writes {
		r.t.Fatalf("got a request of %d writes after %v, want %d within %v", request.writes, wait, writes, minGroupWait)
	}
}

// expectLate is like expectEarly, for a request that must arrive only after the full wait.
func (r *sharingRound) expectLate(start time.Time, writes int) {
	r.t.Helper()
	request := r.next()
	if wait := request.arrival.Sub(start); wait < minGroupWait || request.writes != writes {
		r.t.Fatalf("got a request of %d writes after %v, want %d after %v", request.writes, wait, writes, maxGroupWait)
	}
}

// occupy makes one call, and waits until the proxy has its response. A slow commit thus cannot delay finishRequests.
func (r *sharingRound) occupy(write driverCall) heldRequest {
	r.t.Helper()
	returned := make(chan struct{})
	r.calls.Go(func() {
		defer close(returned)
		r.apply(write)
	})
	request := r.next()
	request.returned = returned
	<-request.delivered
	return request
}

// finishRequests answers requests from occupy, and waits for their calls to return.
func finishRequests(requests ...heldRequest) {
	for _, request := range requests {
		close(request.answered)
	}
	for _, request := range requests {
		<-request.returned
	}
}

// eventsCall returns a call with n events.
func eventsCall(n int, subject string) driverCall {
	event := driverPart{Name: "hits", Amount: "1", Subject: subject}
	return driverCall{Method: "events", Parts: slices.Repeat([]driverPart{event}, n)}
}

var oneEvent = eventsCall(1, "")

// loneCalls checks that the first two calls of a tenant leave at once, whatever another tenant has in flight.
func loneCalls(r *sharingRound) {
	other := r.caller
	other.tenant += "/other"
	write := r.newWrite("add", "hits", "1") // all tenants' adds have the same route
	for range 2 {
		r.calls.Go(func() { other.apply(write) })
		r.next()
	}
	for range 2 {
		r.expectEarly(r.start(1, write), 1)
	}
}

// inFlightLimit checks that calls wait while two requests are in flight, and then leave together although those hang.
func inFlightLimit(c caller) {
	c.sideBySide(crowdMethods, func(c caller, method string) {
		withHeldResponses(func(r *sharingRound) {
			write := r.newWrite(method, "hits", "1")
			r.occupy(write)
			r.occupy(write)
			r.expectLate(r.start(groupSize, write), groupSize)
		})(c)
	})
}

// secondRequest checks that a second request leaves as soon as it has half as many calls as the first, and no sooner.
func secondRequest(r *sharingRound) {
	a, b := r.occupy(oneEvent), r.occupy(oneEvent)
	start := r.start(groupSize, oneEvent)
	r.expectLate(start, groupSize)
	finishRequests(a, b)

	r.start(groupSize/2, oneEvent)
	r.expectEarly(start.Add(minGroupWait), groupSize/2) // later, the first request could count as hung
}

// overfill makes two calls that do not fit in one request, while no slot is free. One must push the other out, and then
// wait. overfill returns a time before both began.
func (r *sharingRound) overfill(write driverCall) time.Time {
	r.t.Helper()
	start := r.start(2, write)
	r.expectEarly(start, len(write.Parts))
	return start
}

// fullGroups checks that a shared request has at most 100 writes and 32 KiB, and needs no free slot when it is full.
func fullGroups(c caller) {
	writes := map[string]driverCall{
		"writes": eventsCall(mostOfGroup, ""),
		"bytes":  eventsCall(40, strings.Repeat(`"`, 200)), // about 20 KB, because JSON escapes each quote
	}
	c.sideBySide([]string{"writes", "bytes"}, func(c caller, limit string) {
		withHeldResponses(func(r *sharingRound) {
			r.occupy(oneEvent)
			r.occupy(oneEvent)
			r.overfill(writes[limit])
		})(c)
	})
}

// hungRequests checks that a request beyond the limit is replaced at once while two others hang.
func hungRequests(r *sharingRound) {
	r.occupy(oneEvent)
	r.occupy(oneEvent)
	extra := r.occupy(oneEvent) // it leaves when the others have hung for maxGroupWait
	start := r.overfill(eventsCall(mostOfGroup, ""))
	finishRequests(extra)
	r.expectEarly(start, mostOfGroup)
}

// recoveryAfterStall checks that the limit applies again when a stall ends. If a request beyond the limit were always
// replaced, each stall would add a slot for good, and requests would get ever smaller.
func recoveryAfterStall(r *sharingRound) {
	stalled := r.occupy(oneEvent)
	r.occupy(oneEvent)
	time.Sleep(maxGroupWait) // the stall
	start := r.overfill(eventsCall(mostOfGroup, ""))

	// Two requests remain, and only one of them is old. The waiting call must stay, so that the next can join it.
	finishRequests(stalled)
	r.start(1, oneEvent)
	r.expectLate(start, mostOfGroup+1)
}
