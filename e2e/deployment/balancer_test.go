//go:build integration

package deployment

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"golang.org/x/sync/errgroup"

	"github.com/quipudb/quipu/e2e"
	"github.com/quipudb/quipu/internal/store"
)

// openLoopLoad sends HTTP requests at a fixed rate, regardless of their latency.
type openLoopLoad struct {
	client     *http.Client
	url        string
	ids        *store.IDSource
	sent       atomic.Int64 // adds only
	maxLatency atomic.Int64 // nanoseconds

	mu       sync.Mutex
	failures map[string]int // occurrences of each error message
}

// run sends 1,000 requests per second until ctx is done. Half are reads, and half are adds with
// request IDs. On a slow machine, the backlog of an election overloads the nodes. HAProxy then admits 64
// requests per node and may reject the rest, so the requests in flight stay within that limit.
func (load *openLoopLoad) run(ctx context.Context) {
	var calls errgroup.Group
	calls.SetLimit(64)
	defer calls.Wait()
	for n := 0; ctx.Err() == nil; n++ {
		calls.Go(func() error {
			load.call(n%2 == 0)
			return nil
		})
		if n%10 == 9 {
			time.Sleep(10 * time.Millisecond)
		}
	}
}

func (load *openLoopLoad) call(add bool) {
	req, err := http.NewRequest(http.MethodGet, load.url+"/v1/tenants/default/counters/hits", nil)
	if add {
		load.sent.Add(1)
		req, err = http.NewRequest(http.MethodPost, load.url+"/v1/tenants/default/counters/hits/add",
			strings.NewReader(`{"delta":1}`))
		req.Header.Set("Idempotency-Key", load.ids.Next().String())
		req.GetBody = nil // disables the transport's automatic retry
	}
	if err != nil {
		panic(err) // the method and URL are always valid
	}

	start := time.Now()
	resp, err := load.client.Do(req)
	message := ""
	if err != nil {
		message = err.Error()
	} else {
		body, err := io.ReadAll(resp.Body)
		resp.Body.Close()
		if err != nil || resp.StatusCode != http.StatusOK {
			message = fmt.Sprintf("%s %s: %s %v", req.Method, resp.Status, body, err)
		}
	}

	latency := int64(time.Since(start))
	for {
		current := load.maxLatency.Load()
		if latency <= current || load.maxLatency.CompareAndSwap(current, latency) {
			break
		}
	}
	if message != "" {
		load.mu.Lock()
		load.failures[message]++
		load.mu.Unlock()
	}
}

// TestLoadBalancerFailover checks that a load balancer hides the crash of a follower or the leader
// from reads and from writes with request IDs. Every write must be applied exactly once, and the
// restarted node must receive traffic again.
func TestLoadBalancerFailover(t *testing.T) {
	e2e.OnBalancers(t, func(t *testing.T, lb string) {
		l := e2e.NewLocalCluster(t)
		l.MustRun("up", "--detach", "--nodes", "3", "--lb", lb, "--http-port", "0", "--resp-port", "0", "--peer-port", "0")
		l.Add(0) // waits until the cluster accepts writes
		l.WaitForVoters(3)

		load := &openLoopLoad{url: "http://" + l.Status().HTTP, ids: store.NewIDSource(nil), failures: map[string]int{},
			client: &http.Client{Timeout: time.Minute, Transport: &http.Transport{MaxIdleConnsPerHost: 1000}}}
		ctx, stop := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() {
			defer close(done)
			load.run(ctx)
		}()

		// Kill a follower and the leader in turn.
		for round := range 4 {
			leader := l.Leader()
			victim := leader
			if round%2 == 0 {
				victim = (leader + 1) % 3
			}
			load.maxLatency.Store(0)
			l.KillNodeDuring(victim, func() {})
			baseline := requestCount(l, victim)
			e2e.WaitUntil(l.T, "the node to receive traffic", func() bool { return requestCount(l, victim) > baseline+100 })
			t.Logf("killed n%d (leader n%d): max latency %v", victim+1, leader+1, time.Duration(load.maxLatency.Load()))
		}

		stop()
		<-done
		for message, n := range load.failures {
			t.Errorf("%d requests failed: %s", n, message)
		}
		if got := l.Add(0); got != load.sent.Load() {
			t.Errorf("got value %d, want %d", got, load.sent.Load())
		}
	})
}

// TestScanThroughHAProxy checks concurrent scans by a client whose pooled connections lead to different
// nodes. It also checks that the balancer's health checks do not count as requests.
func TestScanThroughHAProxy(t *testing.T) {
	l := e2e.NewLocalCluster(t)
	l.MustRun("up", "--detach", "--nodes", "3", "--lb", "haproxy", "--http-port", "0",
		"--resp-port", "0", "--peer-port", "0")
	l.WaitForVoters(3)
	for node := range 3 {
		if got := requestCount(l, node); got != 0 {
			t.Errorf("n%d: got %d requests before the first client, want 0", node+1, got)
		}
	}

	c := redis.NewClient(&redis.Options{
		Addr: l.Status().RESP, PoolSize: 12, PoolFIFO: true, MaxRetries: -1, ReadTimeout: time.Minute,
		ConnMaxLifetime: time.Second,
	})
	defer c.Close()
	keys, members := e2e.FillForScan(t, c)
	e2e.WaitUntil(l.T, "every node to serve scans", func() bool {
		var scans sync.WaitGroup
		for range 40 {
			scans.Go(func() { e2e.CheckScan(t, []*redis.Client{c}, "set", members) })
			scans.Go(func() { e2e.CheckScan(t, []*redis.Client{c}, "", keys) })
		}
		scans.Wait()
		return t.Failed() || min(requestCount(l, 0), requestCount(l, 1), requestCount(l, 2)) > 100
	})
}

// TestUpWithLoadBalancer is like TestUp, but switches between the load balancers.
func TestUpWithLoadBalancer(t *testing.T) { e2e.CheckUpAndDown(t, "haproxy", "nginx", "none") }

// requestCount returns the number of requests that a node has received since it started, or 0 if the
// node does not respond.
func requestCount(l *e2e.LocalCluster, node int) uint64 {
	var status struct {
		Counters []struct {
			Name       string
			SinceStart uint64
		}
	}
	l.GetJSON(l.Status().Nodes[node].HTTP, "/v1/status", &status)
	for _, counter := range status.Counters {
		if counter.Name == "requests" {
			return counter.SinceStart
		}
	}
	return 0
}
