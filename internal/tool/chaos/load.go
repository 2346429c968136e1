package chaos

import (
	"context"
	"math/rand/v2"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"

	"github.com/quipudb/quipu/client"
	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/network/faultproxy"
)

const (
	// maxInFlight limits concurrent writes. It is high because writes accumulate on a frozen node.
	// With a low limit they would take all slots, and the healthy nodes would appear to stall too.
	maxInFlight = 2000
	// writeTimeout limits a write including its retries. It is longer than any fault.
	writeTimeout     = 90 * time.Second
	maxLatencyMicros = int64(writeTimeout / time.Microsecond)
)

// load is an open-loop workload: it sends writes on a fixed schedule without waiting for responses,
// and measures latency from each write's scheduled time.
type load struct {
	rate        int // writes per second
	dropPercent int
	tenants     []*tenant
	proxies     []*faultproxy.Proxy // one per write address

	mu      sync.Mutex              // guards the fields below
	latency *hdrhistogram.Histogram // of the writes acknowledged since the last sample
	sending bool
	lastAck time.Time
	metrics loadMetrics
}

// loadMetrics describes the load as the clients see it.
type loadMetrics struct {
	Sent          int64 // writes, not counting retries
	Acknowledged  int64
	Dropped       int64         // responses discarded by the proxies
	Retries       int64         // by the clients; the load balancer's retries are not included
	Rate          int           // writes acknowledged in the last second
	P99           time.Duration // latency in the last second
	LongestOutage time.Duration // longest time without any acknowledgment
	MaxLatency    time.Duration
}

// newLoad returns a load that writes to writeAddrs through lossy proxies. Reads for the display go
// directly to readAddrs. All addresses are HTTP host:port pairs. The caller must close the load.
func newLoad(rate, dropPercent int, writeAddrs, readAddrs []string) (*load, error) {
	const significantDigits = 2
	l := &load{rate: rate, dropPercent: dropPercent, latency: hdrhistogram.New(1, maxLatencyMicros, significantDigits)}
	if err := l.connect(writeAddrs, readAddrs); err != nil {
		l.close()
		return nil, err
	}
	return l, nil
}

func (l *load) connect(writeAddrs, readAddrs []string) error {
	transport := &roundRobinTransport{base: http.Transport{MaxIdleConnsPerHost: maxInFlight}}
	for _, addr := range writeAddrs {
		proxy, err := faultproxy.Listen(addr, l.shouldDrop)
		if err != nil {
			return err
		}
		l.proxies = append(l.proxies, proxy)
		transport.addrs = append(transport.addrs, proxy.Addr())
	}
	// The client needs only one address, because the transport replaces it in each request.
	writer, err := client.New(client.Config{
		Servers: transport.addrs[:1], Timeout: writeTimeout, HTTPClient: &http.Client{Transport: transport},
		OnRetry: func(error) { l.increment(&l.metrics.Retries) },
	})
	if err != nil {
		return err
	}
	reader, err := client.New(client.Config{Servers: readAddrs, AttemptTimeout: pollTimeout, Timeout: 3 * pollTimeout})
	if err != nil {
		return err
	}
	for _, name := range []string{"blog", "games", "shop"} {
		t, err := newTenant(name, writer, reader)
		if err != nil {
			return err
		}
		l.tenants = append(l.tenants, t)
	}
	return nil
}

func (l *load) close() {
	for _, proxy := range l.proxies {
		proxy.Close()
	}
}

// shouldDrop is a faultproxy.DropFunc that loses random responses. The server has already processed
// the write by then, so only the request ID keeps the retry from being counted again.
func (l *load) shouldDrop(_ net.Addr, direction faultproxy.Direction) bool {
	drop := direction == faultproxy.ToClient && rand.IntN(100) < l.dropPercent
	if drop {
		l.increment(&l.metrics.Dropped)
	}
	return drop
}

// roundRobinTransport sends each attempt to the next address. By default, the client would keep
// using one server until that server fails.
type roundRobinTransport struct {
	addrs []string
	next  atomic.Uint64
	base  http.Transport
}

func (t *roundRobinTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.URL.Host = t.addrs[t.next.Add(1)%uint64(len(t.addrs))]
	return t.base.RoundTrip(r)
}

// increment adds 1 to a field of l.metrics.
func (l *load) increment(metric *int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	*metric++
}

// run starts writes until loadCtx is done, and then waits for them. Canceling ctx aborts them.
func (l *load) run(ctx, loadCtx context.Context) {
	start := time.Now()
	l.mu.Lock()
	l.lastAck = start
	l.sending = true
	l.mu.Unlock()

	var writes sync.WaitGroup
	defer writes.Wait()
	defer l.stopOutageTracking()
	slots := make(chan struct{}, maxInFlight)
	for n := 0; ; n++ {
		scheduledAt := start.Add(time.Duration(n) * time.Second / time.Duration(l.rate))
		if !background.Sleep(loadCtx, time.Until(scheduledAt)) {
			return
		}
		select {
		case slots <- struct{}{}:
		case <-loadCtx.Done():
			return
		}
		writes.Go(func() {
			defer func() { <-slots }()
			l.increment(&l.metrics.Sent)
			// A failed write may or may not have been applied. tenant.check allows for both.
			tenant := l.tenants[n%len(l.tenants)]
			if err := tenant.write(ctx, n/len(l.tenants)); err == nil {
				l.recordAck(time.Since(scheduledAt))
			}
		})
	}
}

// stopOutageTracking keeps the idle time after the last write from counting as an outage.
func (l *load) stopOutageTracking() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.updateOutageLocked()
	l.sending = false
}

func (l *load) updateOutageLocked() {
	if l.sending {
		l.metrics.LongestOutage = max(l.metrics.LongestOutage, time.Since(l.lastAck))
	}
}

func (l *load) recordAck(latency time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.updateOutageLocked()
	l.lastAck = time.Now()
	l.metrics.Acknowledged++
	l.metrics.MaxLatency = max(l.metrics.MaxLatency, latency)
	l.latency.RecordValue(min(max(latency.Microseconds(), 1), maxLatencyMicros))
}

// sample returns the current metrics. Rate and P99 cover the time since the previous call, which is
// assumed to be one second.
func (l *load) sample() loadMetrics {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.updateOutageLocked() // include an ongoing outage
	l.metrics.Rate = int(l.latency.TotalCount())
	l.metrics.P99 = time.Duration(l.latency.ValueAtQuantile(99)) * time.Microsecond
	l.latency.Reset()
	return l.metrics
}
