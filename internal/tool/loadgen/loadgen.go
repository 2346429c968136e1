// Package loadgen implements the load generator behind quipu bench. It increments counters over
// HTTP or the Redis protocol, records latencies, and checks the counters' sum afterward.
//
// A batch is the adds that one HTTP request or one Redis pipeline carries.
//
// With a target rate, batches follow a fixed schedule, and latency is measured from a batch's
// scheduled time. This avoids coordinated omission, in which a stalled server looks fast because
// the stall also delays the requests that would have measured it.
package loadgen

import (
	"context"
	"crypto/tls"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/client"
	"github.com/quipudb/quipu/internal/background"
)

const (
	counterPrefix = "bench/"
	// counterStride is a prime that scatters consecutive adds across the counters.
	counterStride = 7919
	// errorDelay keeps workers from spinning while the server is down.
	errorDelay = 10 * time.Millisecond
	// maxLatencyMicros is the upper bound of the latency histograms.
	maxLatencyMicros = 60_000_000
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

// generator holds the state that the workers of one run share.
type generator struct {
	Config
	start     time.Time
	nextBatch atomic.Int64 // position in the schedule

	sent, acknowledged, rejected, unknown atomic.Int64

	mu      sync.Mutex // guards the fields below, which workers update when they exit
	latency *hdrhistogram.Histogram
	lastErr error
}

// Run generates load until cfg.Duration has passed or ctx is canceled. Failed adds and wrong counts
// appear in the report. Run returns an error only if it cannot connect or read the counters.
func Run(ctx context.Context, cfg Config) (*Report, error) {
	g := &generator{Config: cfg, latency: newHistogram()}
	before, err := g.sumCounters(ctx)
	if err != nil {
		return nil, err
	}
	senders := make([]sender, cfg.Connections)
	for i := range senders {
		if senders[i], err = g.connect(ctx); err != nil {
			return nil, err
		}
		defer senders[i].Close()
	}
	elapsed := g.runWorkers(ctx, senders)
	// Adds with an unknown outcome may still be in flight. Report.Exact allows for either outcome.
	after, err := g.sumCounters(context.WithoutCancel(ctx))
	if err != nil {
		return nil, err
	}
	return g.report(elapsed, after-before), nil
}

// newHistogram returns a histogram of microseconds with three significant digits.
func newHistogram() *hdrhistogram.Histogram { return hdrhistogram.New(1, maxLatencyMicros, 3) }

func (g *generator) newClient() (*client.Client, error) {
	return client.New(client.Config{
		Servers: g.Servers, Token: g.Token, TLS: g.TLS, Tenant: g.Tenant, Timeout: g.Timeout, FailFast: true, NoIDs: true,
	})
}

func (g *generator) connect(ctx context.Context) (sender, error) {
	if g.API == "resp" {
		conn, err := DialRESP(ctx, &g.Config)
		return respSender{conn, quipu.NewIDSource(nil)}, err
	}
	cl, err := g.newClient()
	if err != nil {
		return nil, err
	}
	return &httpSender{client: cl, requestIDs: g.RequestIDs}, nil
}

func (g *generator) sumCounters(ctx context.Context) (int64, error) {
	cl, err := g.newClient()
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

// runWorkers runs one worker per sender and returns the time until the last worker exited.
func (g *generator) runWorkers(ctx context.Context, senders []sender) time.Duration {
	var workers, reporter sync.WaitGroup
	defer reporter.Wait()
	ctx, cancel := context.WithTimeout(ctx, g.Duration)
	defer cancel()
	g.start = time.Now()
	for _, s := range senders {
		workers.Go(func() { g.runWorker(ctx, s) })
	}
	if g.OnProgress != nil {
		reporter.Go(func() { g.reportProgress(ctx) })
	}
	workers.Wait()
	return time.Since(g.start)
}

// runWorker claims and sends batches until the schedule ends or ctx is canceled.
func (g *generator) runWorker(ctx context.Context, s sender) {
	latency := newHistogram()
	names := make([]string, g.BatchSize)
	var lastErr error
	for {
		firstAdd := (g.nextBatch.Add(1) - 1) * int64(g.BatchSize)
		scheduledAt := time.Now()
		if g.Rate > 0 {
			offset := time.Duration(float64(firstAdd) / float64(g.Rate) * float64(time.Second))
			if offset >= g.Duration {
				break
			}
			scheduledAt = g.start.Add(offset)
			if wait := time.Until(scheduledAt); wait > 0 {
				background.Sleep(ctx, wait)
			}
		}
		if ctx.Err() != nil {
			break
		}

		for i := range names {
			counter := (firstAdd + int64(i)) * counterStride % int64(g.Counters)
			names[i] = fmt.Sprintf(counterPrefix+"%d", counter)
		}
		g.sent.Add(int64(len(names)))
		// Wait for the response even if the run ends, so that the outcome is known.
		acknowledged, rejected, err := s.add(context.WithoutCancel(ctx), names)
		g.acknowledged.Add(int64(acknowledged))
		g.rejected.Add(int64(rejected))
		g.unknown.Add(int64(len(names) - acknowledged - rejected))
		if err != nil {
			lastErr = err
			background.Sleep(ctx, errorDelay)
			continue
		}
		if scheduledAt.Sub(g.start) >= g.WarmUp {
			latency.RecordValue(min(max(time.Since(scheduledAt).Microseconds(), 1), maxLatencyMicros))
		}
	}

	g.mu.Lock()
	defer g.mu.Unlock()
	g.latency.Merge(latency)
	if lastErr != nil {
		g.lastErr = lastErr
	}
}

func (g *generator) reportProgress(ctx context.Context) {
	var previous int64
	for background.Sleep(ctx, time.Second) {
		current := g.acknowledged.Load()
		g.OnProgress(time.Since(g.start), current-previous)
		previous = current
	}
}

// report summarizes the run. It must be called after all workers have exited.
func (g *generator) report(elapsed time.Duration, counted int64) *Report {
	percentileMs := func(percentile float64) float64 { return float64(g.latency.ValueAtQuantile(percentile)) / 1000 }
	r := &Report{
		API: g.API, Connections: g.Connections, BatchSize: g.BatchSize, Rate: g.Rate, Seconds: elapsed.Seconds(),
		Sent: g.sent.Load(), Acknowledged: g.acknowledged.Load(), Rejected: g.rejected.Load(), Unknown: g.unknown.Load(), Counted: counted,
		P50Ms: percentileMs(50), P90Ms: percentileMs(90), P99Ms: percentileMs(99), P999Ms: percentileMs(99.9),
		MaxMs: float64(g.latency.Max()) / 1000,
	}
	r.PerSecond = float64(r.Acknowledged) / elapsed.Seconds()
	r.Exact = counted >= r.Acknowledged && counted <= r.Acknowledged+r.Unknown
	if g.lastErr != nil {
		r.LastError = g.lastErr.Error()
	}
	return r
}
