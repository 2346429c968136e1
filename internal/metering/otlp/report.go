package otlp

import (
	"fmt"
	"strings"
)

// Outcome is the result of one data point.
type Outcome uint8

// The outcomes. Those from Unsupported on are rejections. See outcomes for their meanings.
const (
	Accepted Outcome = iota
	Baseline
	Duplicate
	NoValue
	Ignored
	Unsupported
	Invalid
	TooOld
	TooNew
	StreamLimit
	SeriesLimit
	Conflict
	outcomeCount
)

// reason describes an outcome or a warning. It is logged if it has a remedy.
type reason struct{ name, explanation, remedy string }

var outcomes = [outcomeCount]reason{
	Accepted: {name: "accepted"},
	Baseline: {
		"baseline",
		"the first point of a series added nothing, because it may have been counted before",
		"if this recurs, make the sender report the start time of each series, and set service.instance.id",
	},
	Duplicate: {name: "duplicate"},
	NoValue:   {name: "no_value"},
	Ignored:   {name: "ignored"},
	Unsupported: {
		"unsupported",
		"the delta sum is not monotonic",
		"for StatsD counters, set is_monotonic_counter; otherwise drop the metric",
	},
	Invalid: {
		"invalid",
		"the point is invalid",
		"correct the sender's instrumentation",
	},
	TooOld: {
		"too_old",
		"the point is older than the horizon",
		"check the sender's clock and --otlp-retention",
	},
	TooNew: {
		"too_new",
		"the point's time is too far in the future",
		"check the sender's clock",
	},
	StreamLimit: {
		"stream_limit",
		"the tenant has too many streams",
		"send fewer attributes, or raise --otlp-max-streams",
	},
	SeriesLimit: {
		"series_limit",
		"the tenant has no capacity for an overflow series",
		"raise --otlp-max-series or --tenant-max-names",
	},
	Conflict: {
		"conflict",
		"the name of the series is not a counter, or its value would overflow",
		"rename the metric",
	},
}

// String returns a short name, such as "too_old".
func (o Outcome) String() string { return outcomes[o].name }

// IsRejection reports whether the sender must be notified that the point was not counted.
func (o Outcome) IsRejection() bool { return o >= Unsupported }

// Warning is a sign that a total may be wrong, although the point was not rejected.
type Warning uint8

// The warnings. See warnings for their meanings.
const (
	Falling Warning = iota
	AnonymousDuplicate
	MissingBaseline
	UnverifiedStart
	SharedStart
	MergedWithoutStart
	InvalidSum
	InvalidBuckets
	BoundLimit
	Overflow
	SeveralScopes
	ClockSkew
	UntypedCounter
	warningCount
)

var warnings = [warningCount]reason{
	Falling: {
		"falling",
		"a cumulative value fell without proving a restart, or has two values for one time",
		"report start times and instance IDs, create the SDK after forking, keep attributes that distinguish points, " +
			"and do not reset observable counters",
	},
	AnonymousDuplicate: {
		"anonymous_duplicate",
		"the point was taken for a retry, but may be from another sender with the same resource",
		"start each sender with its own service.instance.id; for StatsD, set ignore_host",
	},
	MissingBaseline: {
		"missing_baseline",
		"the point that marks an unknown start was late or lost, so a later point counted in full",
		"do not let the Collector set start times; remove its processor metricstarttime",
	},
	UnverifiedStart: {
		"unverified_start",
		"a first point that is not from an SDK counted in full, which is too much if the series is older than its start time",
		"none if the start times are creation times; if the Collector sets them, remove its processor metricstarttime",
	},
	SharedStart: {
		"shared_start",
		"another sender has reported the same series and start time, so its value may have counted twice",
		"keep the job and the instance label of a running target, and create the SDK after forking",
	},
	MergedWithoutStart: {
		"merged_without_start",
		"several series without start times arrive as one, which hides their restarts and replacements",
		"keep the attributes that distinguish the series, and sum them in the query",
	},
	InvalidSum: {
		"invalid_sum",
		"the sum is NaN or out of range, so only the counts were added",
		"record only finite values",
	},
	InvalidBuckets: {
		"invalid_buckets",
		"the buckets are far from adding up to the count",
		"correct the sender's instrumentation",
	},
	BoundLimit: {
		"bound_limit",
		"the metric has had too many bounds, so new buckets were omitted",
		"use fixed bounds, under a new name",
	},
	Overflow: {
		"overflow",
		"the point lost labels to a limit on series, in Quipu or in the SDK",
		"send fewer and shorter attribute values; if the tenant is at --otlp-max-series, " +
			"delete the series at fault or raise that limit",
	},
	SeveralScopes: {
		"several_scopes",
		"two instrumentations of one process record this metric, so its requests may have counted twice",
		"if both see the same requests, disable one of them",
	},
	ClockSkew: {
		"clock_skew",
		"the point's time is minutes from the present, so the totals include its requests, but the current rates miss them",
		"check the sender's clock, and the queue of any Collector",
	},
	UntypedCounter: {
		"untyped_counter",
		"the metric is named like a counter, but arrived as a gauge, so it was ignored",
		"expose it with the type counter, and scrape it without federation; if it is a gauge, drop or rename it",
	},
}

// String returns a short name, such as "falling".
func (w Warning) String() string { return warnings[w].name }

// Stats counts data points.
type Stats struct {
	// Points is indexed by Outcome, and Warnings by Warning.
	Points   [outcomeCount]int64
	Warnings [warningCount]int64
}

// Report is the result of one request.
type Report struct {
	Stats
	examples map[*reason]example // the first point for each reason that has a remedy
	// omitted is the number of baselines that have left out a value, and omittedValues describes the first few.
	omitted       int
	omittedValues []string
}

func newReport() *Report { return &Report{examples: make(map[*reason]example)} }

type example struct{ metric, explanation string }

// add records n points of the named metric. cause may be nil.
func (r *Report) add(o Outcome, n int, metric string, cause error) {
	if n > 0 && r.Points[o] == 0 {
		r.addExample(&outcomes[o], metric, cause)
	}
	r.Points[o] += int64(n)
}

// warn records a warning for n points of the named metric.
func (r *Report) warn(w Warning, n int, metric string) {
	if n > 0 && r.Warnings[w] == 0 {
		r.addExample(&warnings[w], metric, nil)
	}
	r.Warnings[w] += int64(n)
}

func (r *Report) addExample(why *reason, metric string, cause error) {
	e := example{fmt.Sprintf("%.128s", metric), why.explanation}
	if cause != nil {
		e.explanation = cause.Error()
	}
	if why.remedy != "" {
		r.examples[why] = e
	}
}

// addPoint records the results of a batch for p.
func (r *Report) addPoint(p *point) {
	r.add(p.outcome, p.parts, p.metric.otelName, nil)
	// Package persist repeats a forgotten stream on purpose, so a sender that sets its own start times is not told.
	hasOwnStart := p.start != 0 && !p.metric.collected
	if count := &p.samples[countSample]; p.outcome == Baseline && count.value.Sign() > 0 && !hasOwnStart {
		r.addOmitted(count)
	}
	for w, warned := range p.warnings {
		if warned && !p.outcome.IsRejection() {
			r.warn(Warning(w), p.parts, p.metric.otelName)
		}
	}
}

func (r *Report) addOmitted(s *sample) {
	const maxNamed = 10
	if r.omitted++; r.omitted <= maxNamed {
		r.omittedValues = append(r.omittedValues, fmt.Sprintf("%s = %v", s.name, s.value))
	}
}

// PartialSuccess returns the number of rejected points, and a message that gives the reasons. The message also names
// the first values that were left out, which are not rejections. It is empty if there is nothing to report.
func (r *Report) PartialSuccess() (points int64, message string) {
	var reasons []string
	for o := Unsupported; o < outcomeCount; o++ {
		if n, e := r.Points[o], r.examples[&outcomes[o]]; n > 0 {
			points += n
			reasons = append(reasons,
				fmt.Sprintf("%d %s (first in %q: %s; %s)", n, o, e.metric, e.explanation, outcomes[o].remedy))
		}
	}
	if r.omitted > 0 {
		const format = "%d baseline (these first values were left out, because they may have been counted before: %s; " +
			`later increases count; see "First points" in the OTLP reference)`
		values := strings.Join(r.omittedValues, ", ")
		if more := r.omitted - len(r.omittedValues); more > 0 {
			values += fmt.Sprintf(" and %d more", more)
		}
		reasons = append(reasons, fmt.Sprintf(format, r.omitted, values))
	}
	return points, strings.Join(reasons, "; ")
}

// record adds a report to the totals, and logs its examples.
func (r *Receiver) record(tenant string, report *Report) {
	r.mu.Lock()
	for o, n := range report.Points {
		r.stats.Points[o] += n
	}
	for w, n := range report.Warnings {
		r.stats.Warnings[w] += n
	}
	r.mu.Unlock()
	for why, e := range report.examples {
		if r.logLimiter.Allow(r.cfg.Now(), tenant, why.name) {
			r.cfg.Logger.Warn("OTLP points may be miscounted",
				"tenant", tenant, "metric", e.metric, "reason", why.name, "detail", e.explanation, "remedy", why.remedy)
		}
	}
}
