package chaos

import (
	"context"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/internal/network/faultproxy"
	"github.com/quipudb/quipu/internal/tool/workload"
)

const (
	// maxInFlight limits concurrent writes. It is high because writes accumulate on a frozen node.
	// With a low limit they would take all slots, and the healthy nodes would appear to stall too.
	maxInFlight = 2000
	// writeTimeout limits a write including its retries. It is longer than any fault.
	writeTimeout = 90 * time.Second
)

// load is an open-loop workload that writes to several tenants in turn.
type load struct {
	rate        int // writes per second
	dropPercent int
	tenants     []*tenant
	proxies     []*faultproxy.Proxy // one per write address
	generator   *workload.Generator // set by start

	sent, dropped, retries atomic.Int64

	mu            sync.Mutex // guards the fields below
	sending       bool
	lastAck       time.Time
	longestOutage time.Duration
	sampledAcks   int64 // writes acknowledged before the last sample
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
	l := &load{rate: rate, dropPercent: dropPercent}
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
		OnRetry: func(error) { l.retries.Add(1) },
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
		l.dropped.Add(1)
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

// start starts writes until loadCtx is done. Canceling ctx aborts those in flight.
func (l *load) start(ctx, loadCtx context.Context) {
	l.lastAck = time.Now()
	l.sending = true
	context.AfterFunc(loadCtx, l.stopOutageTracking)
	writer := workload.Client{Send: func() (int, error) { return l.write(ctx) }}
	writers := slices.Repeat([]workload.Client{writer}, maxInFlight)
	l.generator = workload.Start(loadCtx, workload.Config{Rate: float64(l.rate)}, writers)
}

// write sends the next write. If it fails, it may have been applied. tenant.check allows for that.
func (l *load) write(ctx context.Context) (acknowledged int, err error) {
	n := int(l.sent.Add(1) - 1)
	if err := l.tenants[n%len(l.tenants)].write(ctx, n/len(l.tenants)); err != nil {
		return 0, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.updateOutageLocked()
	l.lastAck = time.Now()
	return 1, nil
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
		l.longestOutage = max(l.longestOutage, time.Since(l.lastAck))
	}
}

// sample returns the current metrics. Rate and P99 cover the time since the previous call, which is
// assumed to be one second.
func (l *load) sample() loadMetrics {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.updateOutageLocked() // include an ongoing outage
	r := l.generator.Sample()
	rate := int(r.Ops - l.sampledAcks)
	l.sampledAcks = r.Ops
	return loadMetrics{
		Sent: l.sent.Load(), Acknowledged: r.Ops, Dropped: l.dropped.Load(), Retries: l.retries.Load(),
		Rate: rate, P99: r.P99, LongestOutage: l.longestOutage, MaxLatency: r.Max,
	}
}
