package traffic

import (
	"time"

	"github.com/quipudb/quipu/internal/metering"
)

// A service, route or node is failing if errors are at least 1% of its requests now, and it has had at least two errors
// in the last ten minutes. One stray error therefore marks nothing, but an error every few minutes marks a quiet route
// without a pause.
const (
	// nowMinutes is the number of complete minutes that are "now", together with the current one.
	nowMinutes = 5
	// repeatMinutes is like nowMinutes for the time in which the errors must repeat.
	repeatMinutes = 10
	minErrors     = 2
	minShare      = 0.01
)

// Failure says whether something is failing.
type Failure struct {
	Failing bool `json:"failing,omitzero" doc:"With at: errors are at least 1% of its requests, and it had two in ten minutes. A service also fails with any of its routes."`
	// Since is the first minute with errors of the unbroken time in which it has been failing.
	Since time.Time `json:"failingSince,omitzero" doc:"With job: the minute in which it began. A service has that of its failingRoute."`
	// IsOlder is true if earlier minutes are no longer stored, or not yet.
	IsOlder bool `json:"failingEarlier,omitzero" doc:"True if it may have begun before failingSince, where the stored minutes start."`

	errors float64 // now
}

// orWorse returns the union of two failures.
func (f Failure) orWorse(o Failure) Failure {
	if !o.Failing {
		return f
	}
	if !f.Failing || o.Since.Before(f.Since) || o.Since.Equal(f.Since) && o.IsOlder {
		f.Since, f.IsOlder = o.Since, o.IsOlder
	}
	f.Failing, f.errors = true, max(f.errors, o.errors)
	return f
}

// timeline has the requests of consecutive minutes. The last is the current one.
type timeline struct {
	first   time.Time
	minutes []counted
	// anyShare is true if the requests are a mix in which errors can be a small share. See newRouteTimeline.
	anyShare bool
}

type counted struct{ requests, errors float64 }

const countedBytes = 16

func newTimeline(first, current time.Time) *timeline {
	return &timeline{first: first, minutes: make([]counted, current.Sub(first)/time.Minute+1)}
}

// newRouteTimeline is like newTimeline for a route. Visitors can fill the series limit with URLs, and their requests
// would then drown the errors of a real route that shares the overflow series.
func newRouteTimeline(route string, first, current time.Time) *timeline {
	t := newTimeline(first, current)
	t.anyShare = route == metering.OverflowRoute
	return t
}

func (t *timeline) add(minute time.Time, c counted) {
	m := &t.minutes[minute.Sub(t.first)/time.Minute]
	m.requests, m.errors = m.requests+c.requests, m.errors+c.errors
}

// upTo returns the sum of the i-th minute and the n before it.
func (t *timeline) upTo(i, n int) (sum counted) {
	for _, m := range t.minutes[max(i-n, 0) : i+1] {
		sum.requests, sum.errors = sum.requests+m.requests, sum.errors+m.errors
	}
	return sum
}

func (t *timeline) hasShare(c counted) bool {
	return c.errors > 0 && (t.anyShare || c.errors >= minShare*c.requests)
}

func (t *timeline) isFailing(i int) bool {
	return i >= 0 && t.hasShare(t.upTo(i, nowMinutes)) && t.upTo(i, repeatMinutes).errors >= minErrors
}

// hasRepeatedErrors reports whether a part of the requests can be failing.
func (t *timeline) hasRepeatedErrors() bool {
	all := timeline{minutes: t.minutes, anyShare: true}
	return all.isFailing(len(t.minutes) - 1)
}

// failure describes the current minute.
func (t *timeline) failure() Failure {
	i := len(t.minutes) - 1
	if !t.isFailing(i) {
		return Failure{}
	}
	now := t.upTo(i, nowMinutes)
	for t.isFailing(i - 1) {
		i--
	}
	// The rule first held in minute i. The errors that made it hold can be earlier.
	since := max(i-nowMinutes, 0)
	for since < i && !t.hasShare(t.minutes[since]) {
		since++
	}
	return Failure{
		Failing: true, Since: t.first.Add(time.Duration(since) * time.Minute), IsOlder: since < nowMinutes,
		errors: now.errors,
	}
}
