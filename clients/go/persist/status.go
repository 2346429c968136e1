package persist

import (
	"log/slog"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/quipudb/quipu/clients/go/persist/stream"
)

// statusPrefix starts the names of this package's own metrics. They are not exported.
const statusPrefix = "quipu_persist_"

// status shows the state of an Exporter in its log and its metrics. It is safe for concurrent use.
type status struct {
	logger   *slog.Logger
	limiter  stream.LogLimiter
	errors   *prometheus.CounterVec
	rejected prometheus.Counter
	exported prometheus.Gauge
	hidden   atomic.Bool // scrapes omit series, because the node is not restored yet
}

func newStatus(logger *slog.Logger) *status {
	s := &status{
		logger: logger,
		errors: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: stream.ErrorsMetric, Help: "Failures to keep metrics. The log has the details.",
		}, []string{"reason"}),
		rejected: prometheus.NewCounter(prometheus.CounterOpts{
			Name: statusPrefix + "rejected_points_total", Help: "Points that Quipu received, but did not count.",
		}),
		exported: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: statusPrefix + "last_export_timestamp_seconds", Help: "The time up to which Quipu has this process's counts.",
		}),
	}
	for _, f := range stream.Failures {
		s.errors.WithLabelValues(f.Reason)
	}
	return s
}

// Report implements [stream.Reporter].
func (s *status) Report(f stream.Failure, err error) {
	if err == nil {
		return
	}
	s.errors.WithLabelValues(f.Reason).Inc()
	logger := s.logger
	if s.hidden.Load() && (f == stream.ExportFailure || f == stream.RestoreFailure) {
		logger = logger.With("effect", "/metrics omits counters and histograms until Quipu answers")
	}
	s.limiter.Warn(logger, f, err)
}

// ReportRejection implements [stream.Reporter].
func (s *status) ReportRejection(r stream.Rejection) {
	s.rejected.Add(float64(r.Points))
	s.Report(stream.RejectionFailure, r.Err())
}

// reportMirror reports the findings of store.mirror.
func (s *status) reportMirror(m mirrorResult) {
	s.Report(stream.SkipFailure, m.refused)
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
