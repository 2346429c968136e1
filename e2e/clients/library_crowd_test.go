//go:build integration

package clients

import (
	"context"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/quipudb/quipu/e2e"
)

// crowdSize is the number of concurrent callers of each library.
const crowdSize = 32

// crowdMethods lists the writes that can share a request.
var crowdMethods = []string{"add", "events", "consume"}

// A crowdCaller makes one call at a time with the client that its crowd shares.
type crowdCaller struct {
	caller
	method  string
	counted atomic.Int64 // by calls that were applied, or whose unknown outcome was resolved
}

// crowd has many callers share requests, while responses are lost and the leader is killed. Some callers give up early.
// A call that is reported as not applied is never repeated, so it must not count at all.
func (s *libraryScenarios) crowd(t *testing.T) {
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	var callers []*crowdCaller
	for _, l := range s.libraries {
		var servers []string
		for url := range strings.SplitSeq(e2e.ServerURLs(s.cluster.Nodes), ",") {
			proxy := startScriptedProxy(t, url)
			proxy.inject(slices.Repeat([]requestFault{unreliable}, manyFaults)...)
			servers = append(servers, proxy.url)
		}
		config := driverConfig{Servers: strings.Join(servers, ","), TimeoutMs: e2e.WaitTimeout.Milliseconds()}
		for i := range crowdSize {
			c := &crowdCaller{
				caller: caller{t: t, library: l, config: config, tenant: t.Name() + "/" + l.name},
				method: crowdMethods[i%len(crowdMethods)],
			}
			callers = append(callers, c)
			running.Go(func() {
				for ctx.Err() == nil && !t.Failed() {
					c.write()
				}
			})
		}
	}
	waitForProgress := func() {
		before := e2e.MapSlice(callers, func(c *crowdCaller) int64 { return c.counted.Load() })
		for i, c := range callers {
			e2e.WaitUntil(t, c.tenant+" to count", func() bool { return t.Failed() || c.counted.Load() >= before[i]+5 })
		}
	}
	for range 2 {
		waitForProgress()
		leader := s.cluster.Leader()
		leader.Kill()
		waitForProgress()
		leader.StartAsync()
		s.cluster.WaitAllReady()
	}
	stop()
	running.Wait()

	for crowd := range slices.Chunk(callers, crowdSize) {
		totals := make(map[string]int64)
		for _, c := range crowd {
			totals[c.method] += c.counted.Load()
		}
		for method, total := range totals {
			crowd[0].expectCount(method, method, total)
		}
		t.Logf("%s: %v", crowd[0].library.name, totals)
	}
}

func (c *crowdCaller) write() {
	write := c.newWrite(c.method, c.method, "1")
	attempt := write
	if rand.IntN(3) == 0 {
		attempt.CancelAfterMs = 1 + rand.Int64N(100)
	}
	switch reply := c.call(attempt); {
	case strings.HasPrefix(reply.Outcome, "not applied"):
		return
	case reply.Outcome == "unknown":
		c.apply(write.withIDsOf(reply))
	case reply.Outcome != "applied":
		c.errorf(attempt, "got %+v", reply)
	}
	c.counted.Add(1)
}

// unreliable is a requestFault that loses one in ten responses, and all those of a node that is down.
func unreliable(p *scriptedProxy, w http.ResponseWriter, e *exchange) {
	if err := p.forward(context.Background(), e); err != nil || rand.IntN(10) == 0 {
		lostRequest(p, w, e)
	}
	e.respond(w)
}
