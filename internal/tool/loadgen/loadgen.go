// Package loadgen implements quipu bench. It increments counters over HTTP or the Redis protocol,
// and checks the counters' sum afterward.
//
// A batch is the adds that one HTTP request or one Redis pipeline carries. Package workload
// schedules the batches, in an open loop if there is a target rate.
package loadgen

import (
	"context"
	"crypto/tls"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/tool/workload"
)

const (
	counterPrefix = "bench/"
	// counterStride is a prime that scatters consecutive adds across the counters.
	counterStride = 7919
	// errorDelay keeps clients from spinning while the server is down.
	errorDelay = 10 * time.Millisecond
)

// Config describes a run. Duration, Connections, BatchSize and Counters must be positive.
type Config struct {
	Servers  []string      // HTTP addresses; also used to read the counters if API is "resp"
	Tenant   string        // tenant of the counters
	Timeout  time.Duration // time limit for an HTTP request, including retries
	API      string        // "http" or "resp"
	RESPAddr string        // host:port, used if API is "resp"

	Token   string      // access token for both protocols, or empty
	TLS     *tls.Config // as in client.Config
	RESPTLS *tls.Config // nil if RESP does not use TLS

	Rate        int           // adds per second, or 0 for no limit
	Duration    time.Duration // how long to start new batches
	WarmUp      time.Duration // the first part of Duration, whose latencies are not recorded
	Connections int           // concurrent connections, each with one batch in flight
	BatchSize   int           // adds per HTTP request or RESP pipeline
	Counters    int           // number of counters to increment
	RequestIDs  bool          // whether each add has a request ID

	// OnProgress, if not nil, is called every second with the adds acknowledged in that second.
	OnProgress func(elapsed time.Duration, adds int64)
}

// sender sends batches on one connection. It is not safe for concurrent use.
type sender interface {
	// add increments each named counter by 1, and returns the numbers of adds that were applied
	// and not applied. The outcome of the remaining adds is unknown.
	add(ctx context.Context, names []string) (acknowledged, rejected int, err error)
	Close()
}

// benchmark holds the state that the clients of one run share.
type benchmark struct {
	Config
	sent, rejected atomic.Int64 // adds
}

// Run generates load until cfg.Duration has passed or ctx is canceled. Failed adds and wrong counts
// appear in the report. Run returns an error only if it cannot connect or read the counters.
func Run(ctx context.Context, cfg Config) (*Report, error) {
	b := &benchmark{Config: cfg}
	before, err := b.sumCounters(ctx)
	if err != nil {
		return nil, err
	}
	senders := make([]sender, cfg.Connections)
	for i := range senders {
		if senders[i], err = b.connect(ctx); err != nil {
			return nil, err
		}
		defer senders[i].Close()
	}
	result := b.sendLoad(ctx, senders)
	// Adds with an unknown outcome may still be in flight. Report.Exact allows for either outcome.
	after, err := b.sumCounters(context.WithoutCancel(ctx))
	if err != nil {
		return nil, err
	}
	return b.report(result, after-before), nil
}

func (b *benchmark) newClient() (*client.Client, error) {
	return client.New(client.Config{
		Servers: b.Servers, Token: b.Token, TLS: b.TLS, Tenant: b.Tenant, Timeout: b.Timeout, FailFast: true, NoIDs: true,
	})
}

func (b *benchmark) connect(ctx context.Context) (sender, error) {
	if b.API == "resp" {
		conn, err := DialRESP(ctx, &b.Config)
		return respSender{conn, store.NewIDSource(nil)}, err
	}
	cl, err := b.newClient()
	if err != nil {
		return nil, err
	}
	return &httpSender{client: cl, requestIDs: b.RequestIDs}, nil
}

func (b *benchmark) sumCounters(ctx context.Context) (int64, error) {
	cl, err := b.newClient()
	if err != nil {
		return 0, err
	}
	defer cl.CloseIdle()
	var sum int64
	for counter, err := range cl.Counters(ctx, counterPrefix) {
		if err != nil {
			return 0, fmt.Errorf("read counters: %w", err)
		}
		value, err := counter.Value.Int64()
		if err != nil {
			return 0, fmt.Errorf("read counter %s: %w", counter.Name, err)
		}
		sum += value
	}
	return sum, nil
}

// sendLoad runs one client per sender until the load ends.
func (b *benchmark) sendLoad(ctx context.Context, senders []sender) workload.Result {
	clients := make([]workload.Client, len(senders))
	sendCtx := context.WithoutCancel(ctx) // canceling a batch would make its outcome unknown
	for i, s := range senders {
		names := make([]string, b.BatchSize)
		clients[i].Send = func() (int, error) { return b.sendBatch(sendCtx, s, names) }
	}
	load := workload.Start(ctx, workload.Config{
		Rate: float64(b.Rate) / float64(b.BatchSize), Duration: b.Duration, WarmUp: b.WarmUp,
	}, clients)
	ctx, cancel := context.WithTimeout(ctx, b.Duration)
	defer cancel()
	var previous int64
	for start := time.Now(); b.OnProgress != nil && background.Sleep(ctx, time.Second); {
		current := load.Ops()
		b.OnProgress(time.Since(start), current-previous)
		previous = current
	}
	return load.Wait()
}

// sendBatch fills names with the next counters, adds to them, and returns the acknowledged adds.
func (b *benchmark) sendBatch(ctx context.Context, s sender, names []string) (int, error) {
	firstAdd := b.sent.Add(int64(len(names))) - int64(len(names))
	for i := range names {
		counter := (firstAdd + int64(i)) * counterStride % int64(b.Counters)
		names[i] = fmt.Sprintf(counterPrefix+"%d", counter)
	}
	acknowledged, rejected, err := s.add(ctx, names)
	b.rejected.Add(int64(rejected))
	if err != nil {
		time.Sleep(errorDelay)
	}
	return acknowledged, err
}

// report summarizes a finished load, during which the sum of the counters grew by counted.
func (b *benchmark) report(load workload.Result, counted int64) *Report {
	ms := func(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }
	r := &Report{
		API: b.API, Connections: b.Connections, BatchSize: b.BatchSize, Rate: b.Rate,
		Seconds: load.Elapsed.Seconds(), PerSecond: load.Rate(),
		Sent: b.sent.Load(), Acknowledged: load.Ops, Rejected: b.rejected.Load(), Counted: counted,
		P50Ms: ms(load.P50), P90Ms: ms(load.P90), P99Ms: ms(load.P99), P999Ms: ms(load.P999),
		MaxMs: ms(load.Max),
	}
	r.Unknown = r.Sent - r.Acknowledged - r.Rejected
	r.Exact = counted >= r.Acknowledged && counted <= r.Acknowledged+r.Unknown
	if load.LastErr != nil {
		r.LastError = load.LastErr.Error()
	}
	return r
}
