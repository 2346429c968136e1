package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	h "github.com/quipudb/quipu/bench/internal/harness"
)

// overload measures the goodput of three nodes with a CPU quota, during and after a spike of three times
// their capacity. The quota is small, so that the machine has enough CPU left to generate the spike.
func overload(b *h.Build) {
	for _, load := range []struct{ batch, cpuPercent, clients int }{{1, 3, 192}, {200, 15, 48}} {
		b.Case(fmt.Sprint("batch=", load.batch), func() h.Metrics {
			// Closed connections would use up the ports of the scenario's network namespace.
			h.Check(os.WriteFile("/proc/sys/net/ipv4/tcp_max_tw_buckets", []byte("0"), 0))
			c := b.Start(h.Options{Nodes: 3})
			defer c.Stop()
			balancer, stop := c.StartHAProxy()
			defer stop()
			app := &retryingApp{target: balancer, tenant: h.NewTenant("default", h.Adds, 1), batch: load.batch}
			defer app.close()
			defer app.tenant.Verify(c.Target)
			defer h.WaitFor(c.Ready)
			for _, n := range c.Nodes {
				defer n.LimitCPU(load.cpuPercent)()
			}
			return measureSpike(app, load.clients)
		})
	}
}

// measureSpike returns the capacity, the goodput during the spike in percent of the capacity, and the goodput from 10 s
// after the spike in percent of the load, which is then half of the capacity.
func measureSpike(app *retryingApp, clients int) h.Metrics {
	period := h.Duration(10 * time.Second)
	closedLoop := h.Load{Clients: clients, MayFail: true, Connect: func(int) h.Client {
		return h.Client{Close: func() {}, Send: func() (int, error) { return 1, app.write() }}
	}}
	closedLoop.For(period / 5)
	running := closedLoop.Start()
	capacity := running.RateDuring(func() { time.Sleep(period) })
	running.Stop()

	during := app.offer(3*capacity, 2*period)
	app.offer(capacity/2, period)
	after := app.offer(capacity/2, period/2)
	app.pending.Wait()
	return h.Metrics{
		"capacity-req/s": capacity, "spike-%": 100 * during / capacity, "after-%": 100 * after / (capacity / 2),
	}
}

// retryingApp writes like a typical service. It opens a connection whenever none is idle. It makes
// three attempts with the same request IDs, and ignores Retry-After. It is safe for concurrent use.
type retryingApp struct {
	target h.Target
	tenant *h.Tenant
	batch  int // adds per request

	pending   sync.WaitGroup
	succeeded atomic.Int64

	mu   sync.Mutex
	idle []*http.Client // unlike an HTTPConn, each notices if the server closes its idle connection
}

// offer starts writes at a fixed rate, without waiting for earlier ones. It returns the rate of successes in that time.
func (a *retryingApp) offer(rate float64, d time.Duration) (goodput float64) {
	start, before, started := time.Now(), a.succeeded.Load(), 0.0
	for time.Since(start) < d {
		for ; started < rate*time.Since(start).Seconds(); started++ {
			a.pending.Go(func() { _ = a.write() }) // write records the outcome
		}
		time.Sleep(10 * time.Millisecond)
	}
	return float64(a.succeeded.Load()-before) / time.Since(start).Seconds()
}

func (a *retryingApp) write() (err error) {
	ops := slices.Repeat([]string{`{"op":"add","tenant":"default","name":"` + a.tenant.Key(0) + `"}`}, a.batch)
	body, id, names := []byte("["+strings.Join(ops, ",")+"]"), h.UUIDv7(), make([]int, a.batch)
	for attempt := range 3 {
		if err = a.send(body, id); err == nil {
			a.succeeded.Add(1)
			a.tenant.Record(names, a.batch, 0)
			return nil
		}
		time.Sleep(rand.N(200 * time.Millisecond << attempt))
	}
	a.tenant.Record(names, 0, 0)
	return err
}

func (a *retryingApp) send(body []byte, id string) error {
	conn := a.takeConn()
	if err := a.post(conn, body, id); err != nil {
		conn.CloseIdleConnections()
		return err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.idle = append(a.idle, conn)
	return nil
}

func (a *retryingApp) post(conn *http.Client, body []byte, id string) error {
	url := "http://" + a.target.HTTP + "/v1/batch?atomic=true"
	req := h.Must(http.NewRequest(http.MethodPost, url, bytes.NewReader(body)))
	req.GetBody = nil // disables the transport's retry of a request with an Idempotency-Key
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("Idempotency-Key", id)
	resp, err := conn.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	response, err := io.ReadAll(resp.Body)
	if err == nil && bytes.Count(response, []byte(`"outcome":"applied"`)) != a.batch {
		return errors.New("the batch was not applied")
	}
	return err
}

func (a *retryingApp) takeConn() *http.Client {
	a.mu.Lock()
	defer a.mu.Unlock()
	if last := len(a.idle) - 1; last >= 0 {
		conn := a.idle[last]
		a.idle = a.idle[:last]
		return conn
	}
	const timeout = 3 * time.Second
	dialer := &net.Dialer{Timeout: timeout} // a dial outlives its request
	transport := &http.Transport{DialContext: dialer.DialContext, DisableCompression: true}
	return &http.Client{Timeout: timeout, Transport: transport}
}

func (a *retryingApp) close() {
	for _, conn := range a.idle {
		conn.CloseIdleConnections()
	}
}
