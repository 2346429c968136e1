//go:build integration

package balancer

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/testutil/poll"
)

// counterPath is a route whose retryable requests have a short timeout for each attempt.
const counterPath = "/v1/tenants/t/counters/a%2Fb"

const scrapePath = "/v1/tenants/a%2Fb/metrics?max_idle=1h"

// isLostResponse reports whether status means that the node's response was lost. On a reused client
// connection, HAProxy closes the connection instead of responding 502.
// The status is then 0.
func isLostResponse(status int) bool { return status == http.StatusBadGateway || status == 0 }

// TestLostResponse checks what happens when a node reads a request and closes the connection. The
// load balancer must retry all reads, OTLP exports, events, reservations, quota batches, POST /items, and
// writes that have an Idempotency-Key. Other writes must be delivered only once.
func TestLostResponse(t *testing.T) {
	forEachBalancerAndTLS(t, func(t *testing.T, f *fixture) {
		const path = "/v1/a%2Fb"
		for _, c := range []struct {
			method, path, key string
			wantRetry         bool
		}{
			{"GET", path, "", true}, {"POST", path, "k", true}, {"PUT", path, "k", true}, {"DELETE", path, "k", true},
			{"POST", path, "", false}, {"PUT", path, "", false}, {"DELETE", path, "", false}, {"PATCH", path, "", false},
			{"POST", "/v1/metrics", "", true}, {"POST", "/v1/tenants/a%2Fb/events", "", true}, {"GET", scrapePath, "", true},
			{"PUT", "/v1/tenants/t/reservations/r", "", true}, {"POST", "/v1/tenants/t/reservations/r/settle", "", true},
			{"POST", "/v1/tenants/t/backfill", "", true},
			{"POST", "/v1/tenants/t/quota-batch", "", true}, {"POST", "/v1/tenants/t/counters/..%2Fquota-batch", "", false},
			{"POST", "/v1/tenants/t/consume", "", false}, {"PUT", "/v1/tenants/t/counters/..%2Freservations%2Fr", "", false},
			{"PUT", "/v1/tenants/t/counters/events", "", false}, {"PUT", "/v1/tenants/t/counters/..%2Fevents", "", false},
			{"POST", "/items", "", true}, {"POST", "/items?a=b", "", true}, {"POST", "/%69te%6ds", "", true},
			{"POST", "/%69%74%65%6D%73?", "", true}, {"POST", "/items/a", "", false},
			{"POST", "/v1/tenants/t/sets/items/items", "", false}, {"PUT", "/v1/tenants/t/sets/items/items/a", "", false},
			{"DELETE", "/v1/tenants/t/sets/items/items/items", "", false},
			{"PUT", "/v1/tenants/t/counters/..%2F..%2F..%2F..%2Fitems", "", false},
		} {
			attempts := f.failFirstAttempt(http.StatusOK)
			status, name := f.sendTracked(c.method, c.path, c.key)
			wantDeliveries, statusOK := int64(1), isLostResponse(status)
			if c.wantRetry {
				wantDeliveries, statusOK = 2, status == http.StatusOK
			}
			if !statusOK {
				t.Errorf("%s %s with key %q: got status %d, want success: %v", c.method, c.path, c.key, status, c.wantRetry)
			}
			if attempts.Load() != wantDeliveries || c.method != "GET" && f.deliveries(name) != wantDeliveries {
				t.Errorf("%s %s with key %q: got %d deliveries, want %d", c.method, c.path, c.key, attempts.Load(), wantDeliveries)
			}
		}
	})
}

// TestTruncatedScrape checks that the client gets an error if a node fails in the middle of a response.
// Prometheus would otherwise take a part of a number for a lower value.
func TestTruncatedScrape(t *testing.T) {
	forEachBalancer(t, func(t *testing.T, f *fixture) {
		for _, n := range f.nodes {
			n.setHandler(func(w http.ResponseWriter, _ *http.Request) {
				io.WriteString(w, strings.Repeat("a 10\n", 100_000)+"b 1")
				w.(http.Flusher).Flush()
				panic(http.ErrAbortHandler)
			})
		}
		resp, err := f.client.Get("http://" + f.httpAddr + scrapePath)
		if err != nil {
			return
		}
		defer resp.Body.Close()
		if n, err := io.Copy(io.Discard, resp.Body); err == nil && resp.StatusCode == http.StatusOK {
			t.Errorf("got a complete response of %d bytes", n)
		}
	})
}

// TestNodeCrash checks that a crash under load fails only the plain writes (those without an
// Idempotency-Key) that were in flight. No plain write may be delivered twice, and the node must
// receive traffic after it restarts.
func TestNodeCrash(t *testing.T) {
	forEachBalancer(t, func(t *testing.T, f *fixture) {
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		var load sync.WaitGroup
		var sent, failed atomic.Int64
		for _, c := range []struct{ method, key string }{
			{"GET", ""}, {"POST", "k"}, {"PUT", "k"}, {"POST", ""}, {"PUT", ""},
		} {
			for range 2 {
				load.Go(func() {
					for ctx.Err() == nil {
						status, name := f.sendTracked(c.method, counterPath, c.key)
						sent.Add(1)
						plain := c.method != "GET" && c.key == ""
						switch {
						case status == http.StatusOK:
						case plain && isLostResponse(status):
							failed.Add(1)
						default:
							t.Errorf("%s with key %q: got status %d, want 200", c.method, c.key, status)
						}
						if plain && f.deliveries(name) > 1 {
							t.Errorf("plain %s: got %d deliveries, want at most 1", c.method, f.deliveries(name))
						}
					}
				})
			}
		}

		increasedBy := func(count *atomic.Int64, n int64) func() bool {
			baseline := count.Load()
			return func() bool { return count.Load() >= baseline+n }
		}
		rounds := 2
		if testing.Short() {
			rounds = 1
		}
		for range rounds {
			n := f.nodes[1]
			poll.Until(t, "load", increasedBy(&sent, 200))
			n.kill()
			poll.Until(t, "load without the node", increasedBy(&sent, 500))
			n.start()
			poll.Until(t, "load on the restarted node", increasedBy(&n.served, 50))
		}

		stop()
		load.Wait()
		t.Logf("%d requests, of which %d plain writes failed as unknown", sent.Load(), failed.Load())
		// Each of the ten clients has at most one request in flight at each crash.
		if failed.Load() > int64(rounds)*10 {
			t.Errorf("got %d failed plain writes, want at most %d", failed.Load(), rounds*10)
		}
	})
}

// TestOverload checks that nodes that respond 429 stay in rotation.
func TestOverload(t *testing.T) {
	forEachBalancer(t, func(t *testing.T, f *fixture) {
		for _, n := range f.nodes {
			n.setHandler(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusTooManyRequests) })
		}
		for i := range 300 {
			if status := f.send([]string{"GET", "POST"}[i%2], "/", ""); status != http.StatusTooManyRequests {
				t.Fatalf("request %d: got status %d, want 429", i, status)
			}
		}

		served := make(map[string]int64)
		for _, n := range f.nodes {
			n.setHandler(nil)
			served[n.name] = n.served.Load()
		}
		for range 30 {
			if status := f.send("POST", "/", ""); status != http.StatusOK {
				t.Errorf("after the overload: got status %d, want 200", status)
			}
		}
		for _, n := range f.nodes {
			if n.served.Load() == served[n.name] {
				t.Errorf("%s received no requests after the overload", n.name)
			}
		}
	})
}

// TestReportedOverload checks that HAProxy limits the requests to each node only while the nodes report an overload.
// Meanwhile it must still retry a write whose response is lost, if and only if the write has an Idempotency-Key.
func TestReportedOverload(t *testing.T) {
	t.Parallel()
	t.Run("with a key", func(t *testing.T) { testReportedOverload(t, "k") })
	t.Run("without a key", func(t *testing.T) { testReportedOverload(t, "") })
}

func testReportedOverload(t *testing.T, key string) {
	t.Parallel()
	const sent, limit = 250, 3 * 64
	f := newFixtureWithDeadline(t, "haproxy", time.Hour)
	// burst sends concurrent writes, and returns how many of them the nodes held at once.
	burst := func() int64 {
		var held, rejected atomic.Int64
		release := make(chan struct{})
		for _, n := range f.nodes {
			n.setHandler(func(http.ResponseWriter, *http.Request) {
				held.Add(1)
				<-release
			})
		}
		var clients sync.WaitGroup
		defer clients.Wait()
		defer close(release)
		for range sent {
			clients.Go(func() {
				if f.send("POST", counterPath, key) != http.StatusOK {
					rejected.Add(1)
				}
			})
		}
		poll.Until(t, "each write to be held or rejected", func() bool { return held.Load()+rejected.Load() >= sent })
		return held.Load()
	}
	poll.Until(t, "the limit to apply", func() bool {
		for _, n := range f.nodes {
			n.setHandler(func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("Quipu-Overloaded", "true") })
		}
		f.send("POST", counterPath, "")
		return burst() == limit
	})

	// Lose a response. The connections to the nodes are now reused.
	f.failFirstAttempt(http.StatusOK)
	status, name := f.sendTracked("POST", counterPath, key)
	succeeded, retried := status == http.StatusOK, f.deliveries(name) > 1
	if want := key != ""; succeeded != want || retried != want {
		t.Errorf("lost response: got status %d and %d deliveries, want a retry: %v", status, f.deliveries(name), want)
	}
	poll.Until(t, "the limit to end", func() bool { return burst() == sent })
}

// TestAbandonedRequest checks that a node learns that a client has given up.
func TestAbandonedRequest(t *testing.T) {
	for _, kind := range []string{"haproxy", "nginx"} {
		t.Run(kind, func(t *testing.T) {
			f := newFixtureWithDeadline(t, kind, time.Hour)
			ctx, giveUp := context.WithCancel(t.Context())
			defer giveUp()
			var noticed atomic.Bool
			for _, n := range f.nodes {
				n.setHandler(func(_ http.ResponseWriter, r *http.Request) {
					giveUp()
					<-r.Context().Done()
					noticed.Store(true)
				})
			}
			req, err := http.NewRequestWithContext(ctx, "POST", f.url+counterPath, nil)
			if err != nil {
				t.Fatal(err)
			}
			if resp, err := f.client.Do(req); err == nil {
				resp.Body.Close()
			}
			poll.Until(t, "the node to notice", noticed.Load)
		})
	}
}

// TestQuotaDenialIsNotRetried checks that a denial reaches the client after one attempt.
func TestQuotaDenialIsNotRetried(t *testing.T) {
	for _, kind := range []string{"haproxy", "nginx"} {
		t.Run(kind, func(t *testing.T) {
			f := newFixtureWithDeadline(t, kind, time.Hour)
			var attempts atomic.Int64
			for _, n := range f.nodes {
				n.setHandler(func(w http.ResponseWriter, _ *http.Request) {
					attempts.Add(1)
					w.WriteHeader(http.StatusConflict)
				})
			}
			for _, key := range []string{"", "k"} {
				// Poll, because an attempt can time out on a slow machine.
				poll.Until(t, "a denial after one attempt", func() bool {
					attempts.Store(0)
					return f.send("POST", "/v1/tenants/t/consume", key) == http.StatusConflict && attempts.Load() == 1
				})
			}
		})
	}
}

// TestRetryOn503 checks that a request is retried on another node if a node passes its health check
// but responds 503, which can happen just after a restart.
func TestRetryOn503(t *testing.T) {
	forEachBalancerAndTLS(t, func(t *testing.T, f *fixture) {
		for i, method := range []string{"POST", "DELETE", "GET"} { // a different node fails for each method
			rejections := new(atomic.Int64)
			f.nodes[i].setHandler(func(w http.ResponseWriter, _ *http.Request) {
				rejections.Add(1)
				w.WriteHeader(http.StatusServiceUnavailable)
				io.WriteString(w, `{"type":"urn:quipu:problem:unknown","outcome":"unknown"}`)
			})
			for range 6 {
				if status := f.send(method, counterPath, ""); status != http.StatusOK {
					t.Errorf("%s: got status %d, want 200", method, status)
				}
			}
			if rejections.Load() == 0 {
				t.Errorf("%s: the failing node received no requests", method)
			}
			f.nodes[i].setHandler(nil)
		}
	})
}

// TestRetryOnRefusedConnection checks that every kind of request reaches the last live node when the
// other two refuse connections.
func TestRetryOnRefusedConnection(t *testing.T) {
	forEachBalancerAndTLS(t, func(t *testing.T, f *fixture) {
		f.nodes[0].kill()
		f.nodes[1].kill()
		for _, method := range []string{"PUT", "POST", "DELETE", "GET"} {
			status, name := f.sendTracked(method, "/", "")
			if status != http.StatusOK || method != "GET" && f.deliveries(name) != 1 {
				t.Errorf("%s: got status %d and %d deliveries, want 200 and 1", method, status, f.deliveries(name))
			}
		}
	})
}

// TestNoNodeReady checks that requests are still forwarded while no node is ready, as during an
// election, and that clients receive the nodes' own responses.
func TestNoNodeReady(t *testing.T) {
	forEachBalancer(t, func(t *testing.T, f *fixture) {
		const problem = `{"type":"urn:quipu:problem:unknown","outcome":"unknown"}`
		for _, n := range f.nodes {
			n.unready.Store(true)
		}
		if f.isHAProxy() {
			for _, n := range f.nodes {
				poll.Until(t, "the node to be marked down", func() bool { return f.serverState("http", n.name) == "DOWN" })
			}
		}
		if status := f.send("POST", "/", ""); status != http.StatusOK {
			t.Errorf("POST: got status %d, want 200", status)
		}
		if status := f.send("GET", "/", ""); status != http.StatusOK {
			t.Errorf("GET: got status %d, want 200", status)
		}

		for _, n := range f.nodes {
			n.setHandler(func(w http.ResponseWriter, _ *http.Request) {
				w.WriteHeader(http.StatusServiceUnavailable)
				io.WriteString(w, problem)
			})
		}
		for range 10 { // continues after every node has failed once
			if status := f.send("GET", "/", ""); status != http.StatusServiceUnavailable {
				t.Errorf("got status %d, want the nodes' 503", status)
			}
		}
	})
}

// TestLastNodeAlive checks that concurrent clients reach the only live node, although it is not ready.
func TestLastNodeAlive(t *testing.T) {
	f := newFixture(t, "haproxy")
	survivor := f.nodes[2]
	// A node that has not passed its first RESP check goes down after one failure, which would leave no lag.
	poll.Until(t, "the first RESP checks", func() bool {
		return f.serverState("resp", "n1") == "UP" && f.serverState("resp", "n2") == "UP"
	})
	for _, n := range f.nodes[:2] {
		n.kill()
		f.waitUntilDown(n, "http", "http_any")
	}
	survivor.unready.Store(true)
	f.waitUntilDown(survivor, "http")
	var clients sync.WaitGroup
	for range 40 {
		clients.Go(func() {
			if status := f.send("GET", "/", ""); status != http.StatusOK {
				t.Errorf("got status %d, want 200", status)
			}
		})
	}
	clients.Wait()
	for range 6 {
		if node := f.dialRESP().node; node != survivor.name {
			t.Errorf("a RESP connection reached %s, want %s", node, survivor.name)
		}
	}
}

// TestFirstNodeStarts checks that a request does not have to wait for a check after all nodes were down.
func TestFirstNodeStarts(t *testing.T) {
	f := newFixture(t, "haproxy")
	for _, n := range f.nodes {
		n.kill()
		f.waitUntilDown(n, "http", "http_any")
	}
	f.nodes[0].start()
	if status := f.send("POST", counterPath, ""); status != http.StatusOK {
		t.Errorf("got status %d, want 200", status)
	}
}

// TestHungNode checks that retryable requests to a hung node go to another node after the timeout, and
// that HAProxy takes the node out of rotation until it recovers.
func TestHungNode(t *testing.T) {
	forEachBalancer(t, func(t *testing.T, f *fixture) {
		n := f.nodes[1]
		hang := make(chan struct{})
		n.hangUntil.Store(&hang)
		for i := range 12 {
			if status := f.send([]string{"GET", "POST"}[i%2], "/", "k"); status != http.StatusOK {
				t.Errorf("while a node hangs: got status %d, want 200", status)
			}
		}
		if f.isHAProxy() {
			poll.Until(t, "the node to be marked down", func() bool { return f.serverState("http", n.name) == "DOWN" })
			received := n.received.Load()
			for range 30 {
				if status := f.send("POST", "/", ""); status != http.StatusOK {
					t.Errorf("after the node was marked down: got status %d, want 200", status)
				}
			}
			if n.received.Load() != received {
				t.Error("the hung node still receives requests")
			}
		}

		n.hangUntil.Store(nil)
		close(hang)
		served := n.served.Load()
		poll.Until(t, "the node to receive traffic", func() bool { f.send("GET", "/", ""); return n.served.Load() > served })
	})
}

// TestHungNodeDoesNotHoldRequests checks that retryable requests leave a hung node without waiting for
// the nodes' deadline, which is longer than the test here. Plain writes must stay where they are.
func TestHungNodeDoesNotHoldRequests(t *testing.T) {
	for _, kind := range []string{"haproxy", "nginx"} {
		t.Run(kind, func(t *testing.T) {
			f := newFixtureWithDeadline(t, kind, time.Hour)
			n := f.nodes[1]
			hang := make(chan struct{})
			resume := sync.OnceFunc(func() { n.hangUntil.Store(nil); close(hang) })
			var plain, retryable sync.WaitGroup
			defer plain.Wait()
			defer resume()
			sendAll := func(wg *sync.WaitGroup, method, path, key string) {
				for range 2 * len(f.nodes) {
					wg.Go(func() {
						status, name := f.sendTracked(method, path, key)
						if status != http.StatusOK || wg == &plain && f.deliveries(name) != 1 {
							t.Errorf("%s %s with key %q: got status %d and %d deliveries", method, path, key, status, f.deliveries(name))
						}
					})
				}
			}

			n.hangUntil.Store(&hang)
			sendAll(&plain, "POST", counterPath, "")
			sendAll(&retryable, "GET", counterPath, "")
			sendAll(&retryable, "POST", counterPath, "k")
			sendAll(&retryable, "POST", "/items", "")
			sendAll(&retryable, "POST", "/%69tems", "")
			retryable.Wait()
			if n.received.Load() == 0 {
				t.Error("the hung node received no requests")
			}
			if f.isHAProxy() {
				poll.Until(t, "the node to be marked down", func() bool { return f.serverState("http", n.name) == "DOWN" })
				for range 6 {
					if f.dialRESP().node == n.name {
						t.Error("a new RESP connection reached the hung node")
					}
				}
			}
		})
	}
}

// TestRetriesExhausted checks that a write to which no node responds is tried for longer than the nodes'
// deadline, and then fails with an unknown outcome.
func TestRetriesExhausted(t *testing.T) {
	t.Parallel()
	const deadline = 5 * time.Second
	f := newFixtureWithDeadline(t, "haproxy", deadline)
	for _, n := range f.nodes {
		n.setHandler(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
	}
	var start time.Time
	var status int
	// On a busy machine, all nodes can fail their health checks during the request. The status is then 503.
	poll.Until(t, "a status other than 503", func() bool {
		start = time.Now()
		status = f.send("POST", counterPath, "k") // also checks the outcome
		return status != http.StatusServiceUnavailable
	})
	if elapsed := time.Since(start); status != http.StatusGatewayTimeout || elapsed < deadline {
		t.Errorf("got status %d after %v, want 504 after at least %v", status, elapsed, deadline)
	}
}

// TestSlowRequests checks that the short timeout does not apply to requests that may be slow. They must
// be delivered once, and a pause within the response must not cut it.
func TestSlowRequests(t *testing.T) {
	t.Parallel()
	large := strings.Repeat("x", 1<<20)
	for _, kind := range []string{"haproxy", "nginx"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			f := newFixtureWithDeadline(t, kind, time.Minute)
			type request struct {
				method, path, key string
				body              io.Reader
			}
			requests := []request{
				{"POST", counterPath, "", nil},
				{"GET", "/v1/backup", "", nil},
				{"GET", scrapePath, "", nil},
				{"GET", "/v1/tenants/t/metrics/quotas", "", nil},
				{"POST", "/v1/metrics", "", strings.NewReader("small")},
				{"POST", "/v1/tenants/t/events", "", strings.NewReader(large)},
				{"POST", "/v1/batch", "k", strings.NewReader(large)},
				{"POST", "/v1/batch", "k", io.MultiReader(strings.NewReader(large))}, // chunked
			}
			if f.isHAProxy() { // NGINX gives these the full timeout only on the second attempt
				for _, path := range []string{
					"tenants", "tenants/t/counters", "tenants/t/sets/s/items", "tenants/t/hashes/h/fields",
				} {
					requests = append(requests, request{"GET", "/v1/" + path + "?limit=1", "", nil})
				}
				requests = append(requests, request{"DELETE", "/v1/nodes/n1", "k", nil})
			}
			var deliveries atomic.Int64
			for _, n := range f.nodes {
				n.setHandler(func(w http.ResponseWriter, _ *http.Request) {
					deliveries.Add(1)
					for _, part := range []string{"first ", "second"} {
						time.Sleep(Config{}.AttemptTimeout() * 3 / 2)
						io.WriteString(w, part)
						w.(http.Flusher).Flush()
					}
				})
			}
			var clients sync.WaitGroup
			for _, c := range requests {
				clients.Go(func() {
					req, _ := http.NewRequest(c.method, "http://"+f.httpAddr+c.path, c.body)
					if c.key != "" {
						req.Header.Set("Idempotency-Key", c.key)
					}
					resp, err := f.client.Do(req)
					if err != nil {
						t.Error(err)
						return
					}
					defer resp.Body.Close()
					if got := readAll(resp.Body); got != "first second" {
						t.Errorf("%s %s: got response %q, want both parts", c.method, c.path, got)
					}
				})
			}
			clients.Wait()
			if got := deliveries.Load(); got != int64(len(requests)) {
				t.Errorf("got %d deliveries, want %d", got, len(requests))
			}
		})
	}
}

// TestSlowReader checks that the short timeout does not cut a response while the client is not reading.
func TestSlowReader(t *testing.T) {
	t.Parallel()
	forEachBalancer(t, func(t *testing.T, f *fixture) {
		response := make([]byte, 32<<20) // more than the sockets buffer
		for _, n := range f.nodes {
			n.setHandler(func(w http.ResponseWriter, _ *http.Request) { w.Write(response) })
		}
		resp, err := f.client.Get("http://" + f.httpAddr + counterPath)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		time.Sleep(2 * Config{}.AttemptTimeout())
		if n, err := io.Copy(io.Discard, resp.Body); err != nil || n != int64(len(response)) {
			t.Errorf("got %d bytes and error %v, want %d bytes", n, err, len(response))
		}
	})
}

// respClient is a RESP connection through the load balancer, with the name of the node it reached.
type respClient struct {
	net.Conn
	node string
}

func (f *fixture) dialRESP() *respClient {
	f.t.Helper()
	c, err := net.Dial("tcp", f.respAddr)
	if err != nil {
		f.t.Fatal(err)
	}
	f.t.Cleanup(func() { c.Close() })
	c.SetDeadline(time.Now().Add(poll.Timeout))
	fmt.Fprint(c, "PING\r\n")
	line, err := bufio.NewReader(c).ReadString('\n')
	if err != nil {
		f.t.Fatalf("PING on a new connection: %v", err)
	}
	return &respClient{c, strings.Trim(line, "+\r\n")}
}

// TestRESP checks that RESP connections are distributed across the nodes and avoid dead nodes, and
// that HAProxy closes connections to a node that stays unready.
func TestRESP(t *testing.T) {
	forEachBalancer(t, func(t *testing.T, f *fixture) {
		checkClosed := func(c *respClient) {
			t.Helper()
			if _, err := c.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
				t.Errorf("read from %s: got %v, want a closed connection", c.node, err)
			}
		}
		clients := make(map[string]*respClient)
		for range 3 {
			c := f.dialRESP()
			clients[c.node] = c
		}
		if len(clients) != 3 {
			t.Fatalf("three connections reached %d nodes, want 3", len(clients))
		}

		f.nodes[0].kill()
		checkClosed(clients["n1"])
		for range 5 {
			if c := f.dialRESP(); c.node == "n1" {
				t.Error("a new connection reached the dead node")
			}
		}
		if !f.isHAProxy() {
			return // NGINX has no readiness checks
		}
		f.nodes[1].unready.Store(true)
		checkClosed(clients["n2"])
		if c := f.dialRESP(); c.node != "n3" {
			t.Errorf("a new connection reached %s, want n3", c.node)
		}
	})
}

// TestRESPDuringProbation checks that HAProxy keeps the RESP connections of a node on probation,
// but gives it no new ones.
func TestRESPDuringProbation(t *testing.T) {
	t.Parallel()
	f := newFixture(t, "haproxy")
	var c *respClient
	poll.Until(t, "a connection to n1", func() bool {
		c = f.dialRESP()
		return c.node == "n1"
	})
	f.nodes[0].onProbation.Store(true)
	poll.Until(t, "n1 to get no HTTP requests", func() bool { return f.serverState("http", "n1") == "DOWN" })
	// n2 becomes unready later than n1, so n1 would be marked down first.
	f.nodes[1].unready.Store(true)
	poll.Until(t, "n2 to be marked down", func() bool { return f.serverState("resp", "n2") == "DOWN" })
	fmt.Fprint(c, "PING\r\n")
	if _, err := c.Read(make([]byte, 1)); err != nil {
		t.Errorf("read from n1: got %v, want an open connection", err)
	}
	poll.Until(t, "new connections to reach only n3", func() bool {
		for range f.nodes {
			if f.dialRESP().node != "n3" {
				return false
			}
		}
		return true
	})
}

// TestRESPNoNodeReady checks that HAProxy keeps RESP connections open while no node is ready, but
// still marks a hung node down.
func TestRESPNoNodeReady(t *testing.T) {
	f := newFixture(t, "haproxy")
	var clients []*respClient
	for range 3 {
		clients = append(clients, f.dialRESP())
	}
	time.Sleep(2 * time.Second) // let the first check pass; failing it would mark a node down at once
	for _, n := range f.nodes {
		n.unready.Store(true)
	}
	time.Sleep(8 * time.Second) // longer than five failed checks would take
	for _, c := range clients {
		fmt.Fprint(c, "PING\r\n")
		if _, err := c.Read(make([]byte, 1)); err != nil {
			t.Errorf("read from %s: got %v, want an open connection", c.node, err)
		}
	}

	hang := make(chan struct{})
	defer close(hang)
	f.nodes[0].hangUntil.Store(&hang)
	poll.Until(t, "the hung node to be marked down", func() bool { return f.serverState("resp", "n1") == "DOWN" })
	if got := f.serverState("resp", "n2"); got != "UP" {
		t.Errorf("n2: got state %s, want UP", got)
	}
}
