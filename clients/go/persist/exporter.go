package persist

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/persist/stream"
	"github.com/quipudb/quipu/clients/go/quipu"
)

const (
	defaultInterval     = 5 * time.Second
	defaultCloseTimeout = 10 * time.Second
	// maxScrapeWait is how long a scrape waits for Quipu.
	maxScrapeWait = time.Second
	// maxGatherTime is how long a collector may hang before the next Gather begins.
	maxGatherTime = 30 * time.Second
)

// Config configures an [Exporter]. Client, Service and Dir are required.
type Config struct {
	// Client supplies Quipu's addresses, the tenant, the token and the TLS settings. A token needs the write permission.
	Client *client.Client
	// Service becomes the label "job" in Quipu. It has at most 128 bytes.
	Service string
	// Node, if not empty, becomes the label "instance" in Quipu, and makes [Exporter.Gather] continue from the totals
	// of earlier runs. It must stay the same across restarts, and differ between replicas. It has at most 128 bytes.
	Node string
	// Dir is the directory for the memory-mapped files. It is created if necessary, and must outlive the process.
	// Several processes may share it. In production, use a file system in memory, such as /run: a frozen disk would stop
	// the process, and a failing one would crash it with SIGBUS.
	Dir string
	// Registry holds the metrics (default [prometheus.DefaultRegisterer]).
	Registry *prometheus.Registry
	// OwnMetrics names const metrics that count in this process, so that the first value of each series counts in full.
	// Otherwise, a series without a creation time may be the total of something else, such as a database, and only its
	// growth counts. The metrics of OpenTelemetry's Prometheus exporter need not be listed.
	OwnMetrics []string
	// Interval is the time between exports (default 5s, at most 1m). Each one runs all collectors of the registry.
	Interval time.Duration
	// CloseTimeout limits [Exporter.Close] (default 10s).
	CloseTimeout time.Duration
	// Logger receives warnings, at most one per minute for each kind of failure (default [slog.Default]).
	Logger *slog.Logger
}

func (c *Config) validate() error {
	var errs []error
	invalid := func(field, format string, args ...any) { errs = append(errs, quipu.Invalid(field, format, args...)) }
	if c.Client == nil {
		invalid("Client", "is nil: create one with client.New")
	} else {
		errs = append(errs, stream.ValidateTenant("Client", c.Client.Tenant()))
	}
	errs = append(errs, stream.ValidateName("Service", c.Service), stream.ValidateName("Node", c.Node))
	if c.Service == "" {
		invalid("Service", "is empty: set it to the name that all replicas share")
	}
	if c.Dir == "" {
		invalid("Dir", "is empty: set it to a directory that outlives the process")
	}
	if c.Interval < 0 || c.Interval > stream.RefreshInterval {
		invalid("Interval", "is %v: it must be between 0 and %v", c.Interval, stream.RefreshInterval)
	}
	if c.CloseTimeout < 0 {
		invalid("CloseTimeout", "is %v: it must not be negative", c.CloseTimeout)
	}
	return errors.Join(errs...)
}

// Exporter keeps the counters and histograms of a registry in a file, and exports them to Quipu. It is the
// [prometheus.Gatherer] to serve on /metrics. It is safe for concurrent use.
type Exporter struct {
	config   Config
	identity identity
	store    *store
	status   *status
	sender   stream.Sender

	gatherTurn chan struct{} // is held across a Gather of the registry and its mirror
	isScraped  atomic.Bool   // Gather has been called

	wake      chan struct{} // asks exportLoop for a round
	roundMu   sync.Mutex
	nextRound chan struct{} // is closed at the end of the next round to begin; guarded by roundMu

	// These belong to exportLoop, and then to Close.
	refreshed time.Time // of the last export of all series
	failed    bool      // the last exportOwn has failed

	stop    context.CancelFunc
	stopped <-chan struct{}
	loops   sync.WaitGroup
	close   func() error
}

var _ prometheus.Gatherer = (*Exporter)(nil)

// Start moves the registry's persistent metrics into a new file, and starts to export in the background. It does not
// wait for Quipu. Call it once per registry, and call [Exporter.Close] before the process exits.
//
// Start fails only if the configuration is wrong. An invalid field causes an error that matches [quipu.ErrInvalid].
// Failures of the disk or of Quipu are retried, and appear in the log and in the metric quipu_persist_errors_total.
func Start(config Config) (*Exporter, error) {
	if err := config.validate(); err != nil {
		return nil, fmt.Errorf("persist: %w", err)
	}
	config.Interval = cmp.Or(config.Interval, defaultInterval)
	config.CloseTimeout = cmp.Or(config.CloseTimeout, defaultCloseTimeout)
	var err error
	if config.Dir, err = filepath.Abs(config.Dir); err != nil { // the process may change its directory
		return nil, fmt.Errorf("persist: %w", err)
	}
	e := &Exporter{
		config: config,
		identity: identity{
			Version: formatVersion, Boot: stream.BootID(),
			Source: stream.NewSource(config.Client.Tenant(), config.Service, config.Node),
		},
		status:     newStatus(cmp.Or(config.Logger, slog.Default())),
		gatherTurn: make(chan struct{}, 1),
		wake:       make(chan struct{}, 1),
		nextRound:  make(chan struct{}),
	}
	e.sender = stream.Sender{Transport: config.Client.Transport(), Reporter: e.status}
	registry := prometheus.DefaultRegisterer
	if config.Registry != nil {
		registry = config.Registry
	}
	if e.store, err = storeOf(registry); err != nil {
		return nil, err
	}
	if err := e.store.open(config.Dir, e.identity); err != nil {
		return nil, err
	}
	e.store.ownMetrics = slices.Clone(config.OwnMetrics)
	e.status.hidden.Store(config.Node != "")
	e.store.registry.MustRegister(e.status.errors, e.status.rejected, e.status.exported)
	e.maintain()
	e.store.exporter.Store(e)

	ctx, stop := context.WithCancel(context.Background())
	e.stop, e.stopped, e.close = stop, ctx.Done(), sync.OnceValue(e.shutDown)
	e.loops.Add(2)
	go e.gatherLoop(ctx)
	go e.exportLoop(ctx)
	return e, nil
}

// Close exports the remaining counts, and stops the background work. Call it after the last count, for example when
// the HTTP server has shut down, and before the shutdown of an OpenTelemetry MeterProvider, which discards its metrics.
// It takes no context, because a service's context has usually ended by then.
//
// If Close fails, it also logs the error. Quipu may then lack some counts. They stay in the file, and the next process
// that uses the directory exports them. Further calls return the same result.
func (e *Exporter) Close() error { return e.close() }

// shutDown leaves the file in place even after a successful export. If main is panicking, other
// goroutines still count, and the next process finds those counts.
func (e *Exporter) shutDown() error {
	defer e.store.close()
	e.store.exporter.Store(nil)
	e.stop()
	e.loops.Wait()
	ctx, cancel := context.WithTimeout(context.Background(), e.config.CloseTimeout)
	defer cancel()
	gatherErr := e.gather(ctx, e.config.CloseTimeout/2, new(gathered))
	_, rejected, err := e.exportOwn(ctx, false /* all */)
	if err == nil {
		err = e.takeOver(ctx)
	}
	if err == nil && rejected {
		err = errors.New("some points were rejected: see the log")
	}
	if err = errors.Join(gatherErr, err); err != nil {
		e.status.logger.Warn("cannot export the last metrics to Quipu; the next run will", "dir", e.config.Dir, "error", err)
		return fmt.Errorf("persist: close: %w", err)
	}
	return nil
}

// gatherLoop is separate from exportLoop, so that the file stays current while Quipu is slow.
func (e *Exporter) gatherLoop(ctx context.Context) {
	defer e.loops.Done()
	ticker := time.NewTicker(e.config.Interval)
	defer ticker.Stop()
	for first := true; ; first = false {
		if err := e.gather(ctx, maxGatherTime, new(gathered)); ctx.Err() == nil {
			e.status.Report(stream.SkipFailure, err)
		}
		e.requestRound()
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
		e.maintain()
		if first && len(e.store.allVectors()) == 0 && !e.store.logsCopies.Load() {
			e.status.logger.Warn("the registry has no persistent metrics; if they are in another, set Config.Registry")
		}
	}
}

func (e *Exporter) maintain() {
	unsaved, damage := e.store.maintain()
	e.status.Report(stream.FileFailure, unsaved)
	e.status.Report(stream.DamageFailure, damage)
}

var errCollectorHangs = errors.New("a collector of the registry did not finish in time")

// gather stores the result of the registry's Gather in g, and mirrors it. A collector cannot be interrupted,
// so after the timeout, gather leaves it running and discards its result.
func (e *Exporter) gather(ctx context.Context, timeout time.Duration, g *gathered) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	select {
	case e.gatherTurn <- struct{}{}:
		defer func() { <-e.gatherTurn }()
	case <-ctx.Done():
		return errCollectorHangs
	}
	var families []*dto.MetricFamily
	var err error
	start, done := time.Now(), make(chan struct{})
	go func() {
		defer close(done)
		families, err = e.store.gather() // returns all that it can, even with an error
	}()
	select {
	case <-done:
		g.families = families
		e.status.reportMirror(e.store.mirror(g, start))
		e.store.free(err == nil)
		return err
	case <-ctx.Done():
		return errCollectorHangs
	}
}

// requestRound returns a channel that is closed once Quipu has the store's current values, or an attempt has failed.
func (e *Exporter) requestRound() <-chan struct{} {
	e.roundMu.Lock()
	defer e.roundMu.Unlock()
	select {
	case e.wake <- struct{}{}:
	default:
	}
	return e.nextRound
}

func (e *Exporter) exportLoop(ctx context.Context) {
	defer e.loops.Done()
	e.shrinkDeadFiles()
	for {
		select {
		case <-e.wake:
		case <-time.After(2 * e.config.Interval): // a collector hangs
		case <-ctx.Done():
			return
		}
		e.roundMu.Lock()
		done := e.nextRound
		e.nextRound = make(chan struct{})
		e.roundMu.Unlock()
		if f, err := e.round(ctx); ctx.Err() == nil {
			e.status.Report(f, err)
		}
		close(done)
	}
}

// round exports the store and the files of dead processes, and then reads the totals that are still needed.
func (e *Exporter) round(ctx context.Context) (stream.Failure, error) {
	isScraped := e.isScraped.Load() // before the takeover, which must find the file of a process that ended before it
	refresh := time.Since(e.refreshed) >= stream.RefreshInterval
	points, _, err := e.exportOwn(ctx, refresh)
	if err != nil {
		return stream.ExportFailure, err
	}
	if refresh {
		e.refreshed = time.Now()
	}
	if err := e.takeOver(ctx); err != nil {
		return stream.ExportFailure, err
	}
	if e.config.Node != "" {
		return stream.RestoreFailure, e.restore(ctx, points, isScraped)
	}
	return stream.Failure{}, nil
}

// Gather implements [prometheus.Gatherer]. Without Config.Node, it returns what the registry does.
//
// With Config.Node, counters, histograms and summaries continue from the node's earlier runs, and have no creation
// times. The first call reads those totals from Quipu, and they are omitted until that has succeeded. Gather waits up
// to a second for that, and for Quipu to acknowledge the values that it returns. Native histograms and external totals
// without a creation time keep their own values; see Config.OwnMetrics.
func (e *Exporter) Gather() ([]*dto.MetricFamily, error) {
	if e.config.Node == "" {
		return e.store.gather()
	}
	e.isScraped.Store(true)
	budget := maxScrapeWait
	if !e.store.isRestored() {
		budget -= e.awaitRound(budget)
	}
	e.store.populate() // a vector may have been registered since the last read
	g := &gathered{restorable: make(map[*dto.Metric]*series)}
	err := e.gather(context.Background(), maxGatherTime, g)
	if g.lacksBase(e.store) {
		budget -= e.awaitRound(budget)
	}
	families := g.view(e.store)
	e.awaitRound(budget)
	return families, err
}

// awaitRound returns how long it has waited.
func (e *Exporter) awaitRound(timeout time.Duration) time.Duration {
	start := time.Now()
	select {
	case <-e.requestRound():
	case <-time.After(timeout):
	case <-e.stopped:
	}
	return time.Since(start)
}
