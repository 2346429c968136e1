// Package otlp counts OpenTelemetry metrics exactly once. It adds monotonic sums and histograms to counters that have
// Prometheus series names. See docs/reference/otlp.md for the behavior, and
// https://opentelemetry.io/docs/specs/otel/metrics/data-model/ for the terms.
//
// OTLP has no request IDs, and a Collector can regroup points, so each point is deduplicated by itself. For a
// cumulative stream, the package stores the highest values and adds the differences. For a delta point, it stores a
// hash. The tenant's hidden names are:
//
//	o/horizon    the horizon: older points are rejected, so older state can be deleted
//	o/mark       when the horizon last advanced
//	o/sweep      the position of the cleanup, while one is in progress
//	o/streams    the number of cumulative streams
//	o/t/ID       the time of a stream's newest point, and its layout; the revision guards the stream's values
//	o/v/ID/N     value N of a stream
//	o/d/TIME     the set of the hashes of the delta points in the time slice that starts at TIME
//
// All times are Unix nanoseconds. These invariants prevent a double count:
//
//  1. An increment and the state that records it are in one atomic group, with a precondition on that state.
//  2. Every group watches the horizon, and holds no point older than the horizon.
//  3. The horizon never decreases. State is deleted only if it is older than the stored horizon, never by an expiry.
//  4. A stream without state counts in full only if it started at or after the horizon, so it never had state.
//
// The one exception to invariant 3 follows a rewind of log time. See horizonOps.
package otlp

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
)

// Outcome is the result of one data point.
type Outcome uint8

// The outcomes. Those from Unsupported on are rejections. See outcomes for their meanings.
const (
	Accepted Outcome = iota
	Baseline
	Duplicate
	NoValue
	Unsupported
	Invalid
	TooOld
	TooNew
	StreamLimit
	SeriesLimit
	Conflict
	outcomeCount
)

var outcomes = [outcomeCount]struct{ name, explanation string }{
	Accepted:    {"accepted", "the point was counted"},
	Baseline:    {"baseline", "the point is the first of a stream that started before the horizon"},
	Duplicate:   {"duplicate", "the point, or a newer point of its stream, was already counted"},
	NoValue:     {"no_value", "the point has the flag for no recorded value"},
	Unsupported: {"unsupported", "only monotonic sums and histograms are supported"},
	Invalid:     {"invalid", "the point is invalid"},
	TooOld:      {"too_old", "the point is older than the horizon; check the sender's clock and --otlp-retention"},
	TooNew:      {"too_new", "the point's time is too far in the future; check the sender's clock"},
	StreamLimit: {"stream_limit", "the tenant has reached --otlp-max-streams"},
	SeriesLimit: {"series_limit", "the tenant has no capacity for an overflow series; see --otlp-max-series and --tenant-max-names"},
	Conflict:    {"conflict", "the name of the series holds a set, or its value would overflow"},
}

// String returns a short name, such as "too_old".
func (o Outcome) String() string { return outcomes[o].name }

// IsRejection reports whether the sender must be notified that the point was not counted.
func (o Outcome) IsRejection() bool { return o >= Unsupported }

// Stats counts data points.
type Stats struct {
	// Points is indexed by Outcome.
	Points [outcomeCount]int64
	// Overflowed is the number of points that went to an overflow series.
	Overflowed int64
}

// Report is the result of one request.
type Report struct {
	Stats
	examples [outcomeCount]string // describes the first point with each type of rejection
}

// add records n points of the named metric. cause may be nil.
func (r *Report) add(o Outcome, n int, metric string, cause error) {
	if o.IsRejection() && r.Points[o] == 0 {
		explanation := outcomes[o].explanation
		if cause != nil {
			explanation = cause.Error()
		}
		r.examples[o] = fmt.Sprintf("first in %.128q: %s", metric, explanation)
	}
	r.Points[o] += int64(n)
}

// Rejected returns the number of rejected points, and a message that gives the reasons.
func (r *Report) Rejected() (points int64, message string) {
	var reasons []string
	for o := Unsupported; o < outcomeCount; o++ {
		if n := r.Points[o]; n > 0 {
			points += n
			reasons = append(reasons, fmt.Sprintf("%d %s (%s)", n, o, r.examples[o]))
		}
	}
	return points, strings.Join(reasons, "; ")
}

// Config configures a Receiver.
type Config struct {
	Backend  metering.Backend
	Metering metering.Config
	// Limits supplies the name limits that Backend enforces. It may be nil.
	Limits *limit.Tenants
	// Deadline limits the time for each atomic group, including its reads. The default is limit.Deadline.
	Deadline time.Duration
}

// Receiver counts the points of OTLP requests. It is safe for concurrent use, and any number of nodes may receive
// the same points.
type Receiver struct {
	cfg      Config
	sweeping sync.Map // the tenants whose state this node is cleaning up now

	mu    sync.Mutex
	stats Stats
}

// NewReceiver returns a Receiver. It starts no goroutines.
func NewReceiver(cfg Config) *Receiver {
	cfg.Deadline = cmp.Or(cfg.Deadline, limit.Deadline)
	cfg.Metering.OTLP.Retention = cmp.Or(cfg.Metering.OTLP.Retention, limit.OTLPRetention)
	return &Receiver{cfg: cfg}
}

// Stats returns the totals of all requests.
func (r *Receiver) Stats() Stats {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.stats
}

// Export counts the points of req for a tenant, which must be valid and not reserved. A large request takes several
// atomic groups. If an error follows an applied group, it has quipu.CodeUnknown, unless a retry cannot succeed. It is
// always safe to send the same points again.
func (r *Receiver) Export(ctx context.Context, tenant string, req *Request) (*Report, error) {
	report := new(Report)
	defer r.record(report)
	c := converter{keep: r.cfg.Metering.OTLP.ResourceAttributes, report: report}
	applied := false
	for points := range c.batches(req.metrics, tenant) {
		b := batch{Receiver: r, tenant: tenant, points: points, full: make(map[string]bool)}
		if err := b.run(ctx); err != nil {
			if e := (*quipu.Error)(nil); applied && (!errors.As(err, &e) || e.Retryable()) {
				err = &quipu.Error{Code: quipu.CodeUnknown, Message: "the request was applied in part; it is safe to retry"}
			}
			return nil, err
		}
		applied = applied || len(b.ops) > 0
		for i := range points {
			p := &points[i]
			report.add(p.outcome, 1, p.metric.otelName, nil)
			if p.overflowed {
				report.Overflowed++
			}
		}
	}
	return report, nil
}

func (r *Receiver) record(report *Report) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for o, n := range report.Points {
		r.stats.Points[o] += n
	}
	r.stats.Overflowed += report.Overflowed
}
