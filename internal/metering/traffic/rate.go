package traffic

import (
	"slices"
	"time"

	"github.com/quipudb/quipu/internal/metering"
)

// rateOf returns the rate of a service, or nil if it is silent or has no complete minute yet.
//
// Requests count in the minute of the export that reports them. With the default interval of 60 seconds, a minute can
// hold no export or two, so only a mean over several is a rate.
func (b *builder) rateOf(s *serviceState, c *choice) *Rate {
	first, end := b.span.From, b.at
	switch {
	case b.span.Step != metering.Minute:
		end = b.span.To
	case len(c.chosen) == 0 && !s.SilentSince.IsZero():
		return nil
	case len(c.chosen) > 0:
		first = firstRateMinute(s.earlier, c.chosen, first, end)
	}
	if !s.lastCatchUp.Before(first) { // the requests of a catch-up are in no minute
		first = s.lastCatchUp.Add(time.Minute)
	}
	if !first.Before(end) {
		return nil
	}
	sum, length := sumBetween(c.chosen, first, end), end.Sub(first)
	return &Rate{sum.requests.Float64() / length.Seconds(), sum.errors.Float64() / length.Seconds(), int(length.Minutes())}
}

// firstRateMinute returns the first minute of a rate, which is usual unless the metric is new. The time before a
// service existed would lower its mean.
func firstRateMinute(earlier, chosen []*reading, usual, end time.Time) time.Time {
	isOlder := func(r *reading) bool { return r.metric == chosen[0].metric && r.start.Before(usual) }
	if slices.ContainsFunc(earlier, isOlder) {
		return usual
	}
	// A service usually starts within a minute. Omit that partial minute, unless that would hide errors.
	first := chosen[0]
	next := sumBetween(chosen, first.end, first.end.Add(time.Minute))
	if first.end.Before(end) && first.requests.Cmp(next.requests) < 0 && first.errors.Cmp(next.errors) <= 0 {
		return first.end
	}
	return first.start
}

func sumBetween(all []*reading, from, to time.Time) tally {
	isOutside := func(r *reading) bool { return r.start.Before(from) || !r.start.Before(to) }
	return sumOf(slices.DeleteFunc(slices.Clone(all), isOutside))
}
