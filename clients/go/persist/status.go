package persist

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// statusPrefix starts the names of this package's own metrics. They are not exported.
const statusPrefix = "quipu_persist_"

// failure is a kind of error that the service outlives.
type failure struct{ reason, message string }

var (
	exportFailure    = failure{"export", "cannot export metrics to Quipu; will retry"}
	rejectionFailure = failure{"rejected", "Quipu rejected some metrics"}
	restoreFailure   = failure{"restore", "cannot restore metrics from Quipu"}
	fileFailure      = failure{"file", "cannot use a metrics file; a crash may lose recent counts"}
	damageFailure    = failure{"damage", "a metrics file was damaged or deleted; recent counts may be lost"}
	skipFailure      = failure{"skipped", "some metrics are not exported to Quipu"}

	failures = []failure{exportFailure, rejectionFailure, restoreFailure, fileFailure, damageFailure, skipFailure}
)

// logInterval limits the messages for each failure.
const logInterval = time.Minute

// status shows the state of an Exporter in its log and its metrics. It is safe for concurrent use.
type status struct {
	logger   *slog.Logger
	errors   *prometheus.CounterVec
	rejected prometheus.Counter
	exported prometheus.Gauge
	hidden   atomic.Bool // scrapes omit series, because the node is not restored yet

	mu     sync.Mutex
	logged map[failure]time.Time
}

func newStatus(logger *slog.Logger) *status {
	s := &status{
		logger: logger,
		logged: make(map[failure]time.Time),
		errors: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: statusPrefix + "errors_total", Help: "Failures to keep metrics. The log has the details.",
		}, []string{"reason"}),
		rejected: prometheus.NewCounter(prometheus.CounterOpts{
			Name: statusPrefix + "rejected_points_total", Help: "Points that Quipu received, but did not count.",
		}),
		exported: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: statusPrefix + "last_export_timestamp_seconds", Help: "The time up to which Quipu has this process's counts.",
		}),
	}
	for _, f := range failures {
		s.errors.WithLabelValues(f.reason)
	}
	return s
}

// report counts and logs err, unless it is nil.
func (s *status) report(f failure, err error) {
	if err == nil {
		return
	}
	s.errors.WithLabelValues(f.reason).Inc()
	s.mu.Lock()
	due := time.Since(s.logged[f]) >= logInterval
	if due {
		s.logged[f] = time.Now()
	}
	s.mu.Unlock()
	if !due {
		return
	}
	logger := s.logger
	if s.hidden.Load() && (f == exportFailure || f == restoreFailure) {
		logger = logger.With("effect", "/metrics omits counters and histograms until Quipu answers")
	}
	logger.Warn(f.message, "reason", f.reason, "error", err)
}

func (s *status) reportRejection(r rejection) {
	if r.points > 0 {
		s.rejected.Add(float64(r.points))
		s.report(rejectionFailure, errors.New(r.message))
	}
}

// reportMirror reports the findings of store.mirror.
func (s *status) reportMirror(m mirrorResult) {
	s.report(skipFailure, m.refused)
	if len(m.copied) > 0 {
		s.logger.Info("some metrics are only copied at each interval, so a crash loses their latest counts",
			"metrics", m.copied)
	}
	if m.lostOTel {
		s.logger.Warn("OpenTelemetry's metrics have vanished, and their latest counts with them; " +
			"call Exporter.Close before MeterProvider.Shutdown")
	}
	for _, name := range m.dropped {
		s.logger.Warn("a new series may be an external total, so its first value was not counted; "+
			"if the metric counts in this process, add it to Config.OwnMetrics", "metric", name)
	}
}

// reportPersisting returns a function for the failed attempts of one request. It ignores those of the
// first two seconds, which a failover can cause. The client's own timeout would report too late.
func (s *status) reportPersisting(ctx context.Context, f failure) func(error) {
	start := time.Now()
	return func(err error) {
		if time.Since(start) >= 2*time.Second && ctx.Err() == nil {
			s.report(f, err)
		}
	}
}
