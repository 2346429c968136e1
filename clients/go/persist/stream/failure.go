package stream

import (
	"context"
	"log/slog"
	"sync"
	"time"
)

// ErrorsMetric counts failures, with Failure.Reason as the label "reason".
const ErrorsMetric = "quipu_persist_errors_total"

// Failure is a kind of error that the service outlives.
type Failure struct{ Reason, Message string }

// The kinds of failures.
var (
	ExportFailure    = Failure{"export", "cannot export metrics to Quipu; will retry"}
	RejectionFailure = Failure{"rejected", "Quipu rejected some metrics"}
	RestoreFailure   = Failure{"restore", "cannot restore metrics from Quipu"}
	FileFailure      = Failure{"file", "cannot use a metrics file; a crash may lose recent counts"}
	DamageFailure    = Failure{"damage", "a metrics file was damaged or deleted; recent counts may be lost"}
	SkipFailure      = Failure{"skipped", "some metrics are not exported to Quipu"}

	Failures = []Failure{ExportFailure, RejectionFailure, RestoreFailure, FileFailure, DamageFailure, SkipFailure}
)

// Reporter counts and logs failures. It must be safe for concurrent use.
type Reporter interface {
	// Report does nothing if err is nil.
	Report(f Failure, err error)
	// ReportRejection does nothing if no point was rejected.
	ReportRejection(Rejection)
}

// ReportPersisting returns a function for the failed attempts of one request. It ignores those of the first two
// seconds, which a failover can cause. The client's own timeout would report too late.
func ReportPersisting(ctx context.Context, r Reporter, f Failure) func(error) {
	start := time.Now()
	return func(err error) {
		if time.Since(start) >= 2*time.Second && ctx.Err() == nil {
			r.Report(f, err)
		}
	}
}

// LogLimiter logs each kind of failure at most once per minute. The zero value is ready, and safe for concurrent use.
type LogLimiter struct {
	mu     sync.Mutex
	logged map[Failure]time.Time
}

// Warn logs err, unless it has logged the same kind of failure within the last minute.
func (l *LogLimiter) Warn(logger *slog.Logger, f Failure, err error) {
	l.mu.Lock()
	due := time.Since(l.logged[f]) >= time.Minute
	if due {
		if l.logged == nil {
			l.logged = make(map[Failure]time.Time)
		}
		l.logged[f] = time.Now()
	}
	l.mu.Unlock()
	if due {
		logger.Warn(f.Message, "reason", f.Reason, "error", err)
	}
}
