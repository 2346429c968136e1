//go:build linux

package multiproc

import (
	"context"
	"log/slog"
	"maps"
	"sync"
	"time"

	"github.com/quipudb/quipu/clients/go/persist/stream"
	"github.com/quipudb/quipu/clients/go/quipu"
)

var (
	mergeFailure = stream.Failure{
		Reason: stream.RestoreFailure.Reason, Message: "cannot keep the values of earlier runs; /metrics starts from 0",
	}
	unusedFailure = stream.Failure{
		Reason: stream.SkipFailure.Reason, Message: "the service has written no metrics in its first minute",
	}
	directoryFailure = stream.Failure{
		Reason: stream.FileFailure.Reason, Message: "cannot use the metrics directory; the service runs anyway",
	}
)

// status logs failures, and exports their numbers. It keeps those in memory, because the directory may be what has
// failed. It implements [stream.Reporter].
type status struct {
	logger  *slog.Logger
	limiter stream.LogLimiter
	started time.Time
	account *account // belongs to the goroutine that exports

	mu       sync.Mutex
	failures map[string]int // by reason
}

func newStatus(logger *slog.Logger, source stream.Source) *status {
	return &status{logger: logger, started: wallTime(), account: newAccount(source), failures: make(map[string]int)}
}

// Report implements [stream.Reporter].
func (s *status) Report(f stream.Failure, err error) {
	if err == nil {
		return
	}
	s.mu.Lock()
	s.failures[f.Reason]++
	s.mu.Unlock()
	s.limiter.Warn(s.logger, f, err)
}

// ReportRejection implements [stream.Reporter].
func (s *status) ReportRejection(r stream.Rejection) { s.Report(stream.RejectionFailure, r.Err()) }

// export sends the numbers that have changed.
func (s *status) export(ctx context.Context, e *Exporter) error {
	s.mu.Lock()
	failures := maps.Clone(s.failures)
	s.mu.Unlock()
	for reason, n := range failures {
		d := stream.Description{
			Kind: stream.Counter, Name: stream.ErrorsMetric, Labels: []quipu.Label{{Name: "reason", Value: reason}},
		}
		series, err := s.account.find(&sample{Description: d, key: d.Key()}, nil, s.started)
		if err != nil {
			return err
		}
		if series.Sum != float64(n) {
			series.Sum, series.IsAcknowledged = float64(n), false
		}
	}
	return s.account.export(ctx, e, false /* isRunning */, nil /* save */)
}
