package traffic

import (
	"cmp"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/metering"
)

// Figures describes some requests.
type Figures struct {
	Requests   quipu.Decimal `json:"requests"`
	Errors     quipu.Decimal `json:"errors"`
	Unknown    quipu.Decimal `json:"unknown,omitzero" doc:"The requests that may have failed."`
	Unrated    quipu.Decimal `json:"unrated,omitzero" doc:"The requests from a metric that has no status at all."`
	Overflowed quipu.Decimal `json:"overflowed,omitzero" doc:"The requests that lost their route and node to a series limit. The minutes of a service do not have it."`
	TooLarge   bool          `json:"tooLarge,omitzero" doc:"True if a count exceeds 64 bits. The counts are then too low."`

	MeanMs      *float64 `json:"meanMs,omitzero" doc:"The mean latency, if it is known."`
	P95AtMostMs *float64 `json:"p95AtMostMs,omitzero" doc:"At least 95% of the requests took at most this long. Routes, nodes and days have no p95."`
	P95AboveMs  *float64 `json:"p95AboveMs,omitzero" doc:"In place of p95AtMostMs: more than 5% took longer than this last bound."`

	FirstError time.Time `json:"firstError,omitzero" doc:"The minute of the first error in a range of minutes."`
	LastError  time.Time `json:"lastError,omitzero" doc:"The minute of the last error in a range of minutes."`
	Rate       *Rate     `json:"rate,omitzero" doc:"With at, for a service or the total, if it is known."`
}

// Rate is the mean traffic of the last complete minutes.
type Rate struct {
	Requests float64 `json:"requests" doc:"Per second."`
	Errors   float64 `json:"errors" doc:"Per second."`
	Minutes  int     `json:"minutes" doc:"The minutes that it covers. The total has the most of any service."`
}

// tally adds up requests.
type tally struct {
	requests, errors, unknown, unrated, overflowed quipu.Decimal
	tooLarge                                       bool
	firstError, lastError                          time.Time
	rate                                           *Rate

	// observed is the number of requests in the histogram. timed is the number of those whose durations add up to ms.
	observed, timed, ms float64
	buckets             []bucket // they can lack some of the observed requests
}

// bucket counts requests that took at most boundMs or, if it is the last of its histogram, longer.
type bucket struct {
	boundMs, requests float64
	isLast            bool
}

// isSaturated reports whether a rollup has stopped at the end of its range.
func isSaturated(d quipu.Decimal) bool {
	return d.Floor() == math.MaxInt64 || d.Floor() == math.MinInt64
}

// addTo adds n to one of the counts of t.
func (t *tally) addTo(count *quipu.Decimal, n quipu.Decimal) {
	sum, ok := count.Add(n)
	if ok {
		*count = sum
	}
	t.tooLarge = t.tooLarge || !ok || isSaturated(n)
}

// count adds n requests of a series. minute is zero unless they are from a range of minutes.
func (t *tally) count(series *metering.Requests, n quipu.Decimal, minute time.Time) {
	t.addTo(&t.requests, n)
	if series.IsOverflow {
		t.addTo(&t.overflowed, n)
	}
	switch series.Outcome {
	case metering.Failed:
		t.addTo(&t.errors, n)
		if n.Sign() > 0 {
			t.noteError(minute)
		}
	case metering.UnknownOutcome:
		t.addTo(&t.unknown, n)
	case metering.Succeeded:
	}
}

func (t *tally) noteError(minute time.Time) {
	if !minute.IsZero() && (t.firstError.IsZero() || minute.Before(t.firstError)) {
		t.firstError = minute
	}
	if minute.After(t.lastError) {
		t.lastError = minute
	}
}

// addDurations adds a value of a histogram's sum.
func (t *tally) addDurations(m *metering.RequestMetric, sum quipu.Decimal) {
	t.ms += sum.Float64() * m.UnitMs
	if isSaturated(sum) {
		t.ms = math.NaN()
	}
}

func (t *tally) add(o *tally) {
	t.addTo(&t.requests, o.requests)
	t.addTo(&t.errors, o.errors)
	t.addTo(&t.unknown, o.unknown)
	t.addTo(&t.unrated, o.unrated)
	t.addTo(&t.overflowed, o.overflowed)
	t.tooLarge = t.tooLarge || o.tooLarge
	t.noteError(o.firstError)
	t.noteError(o.lastError)
	t.observed, t.timed, t.ms = t.observed+o.observed, t.timed+o.timed, t.ms+o.ms
	t.buckets = append(t.buckets, o.buckets...)
	if o.rate != nil {
		r := cmp.Or(t.rate, new(Rate))
		t.rate = &Rate{r.Requests + o.rate.Requests, r.Errors + o.rate.Errors, max(r.Minutes, o.rate.Minutes)}
	}
}

// unrate makes the requests of t say nothing about the error rate.
func (t *tally) unrate() { t.unrated, t.unknown = t.requests, quipu.Decimal{} }

// agrees reports whether two tallies have the same counts.
func (t *tally) agrees(o *tally) bool { return t.requests == o.requests && t.errors == o.errors }

func (t *tally) figures() Figures {
	f := Figures{
		Requests: t.requests, Errors: t.errors, Unknown: t.unknown, Unrated: t.unrated, Overflowed: t.overflowed,
		TooLarge: t.tooLarge, FirstError: t.firstError, LastError: t.lastError, Rate: t.rate,
	}
	if t.tooLarge {
		return f
	}
	if t.timed > 0 && t.ms > 0 {
		f.MeanMs = new(t.ms / t.timed)
	}
	f.P95AtMostMs, f.P95AboveMs = t.percentile95()
	return f
}

// percentile95 returns what is certain about the 95th percentile: an upper bound, or else a lower one, or neither.
//
// It does not interpolate within a bucket, as Prometheus does, because such an estimate can be too low. A request
// without a bucket may have taken any time.
func (t *tally) percentile95() (atMostMs, aboveMs *float64) {
	slices.SortFunc(t.buckets, func(a, b bucket) int { return cmp.Compare(a.boundMs, b.boundMs) })
	var all, below, above float64
	for _, b := range t.buckets {
		all += b.requests
	}
	all = max(all, t.observed)
	for _, b := range t.buckets {
		if !b.isLast {
			if below += b.requests; 20*below >= 19*all {
				return &b.boundMs, nil
			}
		}
	}
	for _, b := range slices.Backward(t.buckets) {
		if b.isLast {
			if above += b.requests; 20*above > all {
				return nil, &b.boundMs
			}
		}
	}
	return nil, nil
}

// parseBucket returns the bucket with the given labels, without requests. ok is false if it has no finite bound.
func parseBucket(m *metering.RequestMetric, le, above string) (b bucket, ok bool) {
	b.isLast = le == "+Inf"
	if b.isLast {
		le = above
	}
	bound, err := strconv.ParseFloat(le, 64)
	// Without the rounding, 0.07 s would be 70.00000000000001 ms.
	b.boundMs, _ = strconv.ParseFloat(strconv.FormatFloat(bound*m.UnitMs, 'g', 15, 64), 64)
	return b, err == nil && !math.IsInf(b.boundMs, 0) && !math.IsNaN(b.boundMs)
}
