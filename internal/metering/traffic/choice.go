package traffic

import (
	"cmp"
	"slices"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/metering"
)

// Two metrics of a service can describe the same requests, as with OTEL_SEMCONV_STABILITY_OPT_IN=http/dup. They can
// also describe different requests, as during an upgrade. Each period therefore counts only one metric, and the report
// says what it omits if another one has different counts.

// choice is the result of choose.
type choice struct {
	chosen     []*reading // at most one for each period, in order of time
	omitted    []*reading
	duplicated tally
	// otherErrors is the highest number of errors in the minutes of any other metric.
	otherErrors quipu.Decimal
}

// choose decides which of a service's readings count.
func choose(all []*reading, step metering.Step) (c choice) {
	if lacksStatus(all) {
		for _, r := range all {
			r.unrate()
		}
	}
	if step == metering.Minute {
		return chooseBusiest(all)
	}
	periods := periodsOf(all)
	common := commonChoices(periods)
	for _, p := range periods {
		i, ok := common[metricsOf(p)]
		if !ok {
			i = largest(len(p), func(i int) *tally { return &p[i].tally })
		}
		c.chosen = append(c.chosen, p[i])
		disagreeing := slices.DeleteFunc(slices.Clone(p), func(r *reading) bool { return r.agrees(&p[i].tally) })
		c.omitted = append(c.omitted, disagreeing...)
		if len(p)-len(disagreeing) > 1 {
			c.duplicated.add(&p[i].tally)
		}
	}
	return c
}

// lacksStatus reports whether the readings come from an instrumentation that never reports an outcome. If it could
// report an error, a missing status may instead be an unhandled exception.
func lacksStatus(all []*reading) bool {
	return !slices.ContainsFunc(all, func(r *reading) bool {
		return r.metric.ReportsErrors() || r.unknown != r.requests || r.overflowed.Sign() != 0
	})
}

// chooseBusiest chooses one metric for all minutes. A choice for each minute would count twice, because two exporters
// report a request in different minutes.
func chooseBusiest(all []*reading) (c choice) {
	metrics := byMetric(all)
	if len(metrics) == 0 {
		return c
	}
	totals := make([]tally, len(metrics))
	for i, own := range metrics {
		totals[i] = sumOf(own)
	}
	best := largest(len(totals), func(i int) *tally { return &totals[i] })
	c.chosen = metrics[best]
	for i, own := range metrics {
		switch {
		case i == best:
		case totals[i].agrees(&totals[best]):
			c.duplicated = totals[best]
		default:
			c.omitted = append(c.omitted, own...)
			c.otherErrors = slices.MaxFunc([]quipu.Decimal{c.otherErrors, totals[i].errors}, quipu.Decimal.Cmp)
		}
	}
	return c
}

// commonChoices returns the position of the reading that counts, for the results of metricsOf whose periods must all
// use the same metric.
//
// Two exporters can report a request on different sides of the full hour, and both periods would then count it. If the
// metrics have about the same total, one of them therefore counts in all periods that have them.
func commonChoices(periods [][]*reading) map[string]int {
	const skew = 0.02 // about one export in an hour
	totals := make(map[string][]tally)
	for _, p := range periods {
		if key := metricsOf(p); len(p) > 1 {
			if totals[key] == nil {
				totals[key] = make([]tally, len(p))
			}
			for i, r := range p {
				totals[key][i].add(&r.tally)
			}
		}
	}
	choices := make(map[string]int)
	for key, own := range totals {
		best := largest(len(own), func(i int) *tally { return &own[i] })
		least := (1 - skew) * own[best].requests.Float64()
		if !slices.ContainsFunc(own, func(t tally) bool { return t.requests.Float64() < least }) {
			choices[key] = best
		}
	}
	return choices
}

// largest returns the position of the first of n tallies that has the most requests, and then the most errors.
func largest(n int, at func(i int) *tally) (best int) {
	for i := range n {
		if cmp.Or(at(i).requests.Cmp(at(best).requests), at(i).errors.Cmp(at(best).errors)) > 0 {
			best = i
		}
	}
	return best
}

// findTransitions returns the starts of the periods within which a service may have changed from one metric to another.
func findTransitions(all []*reading) (starts []time.Time) {
	periods := periodsOf(all)
	for i, p := range periods {
		differs := func(neighbor []*reading) bool { return metricsOf(neighbor) != metricsOf(p) }
		neighbors := periods[max(i-1, 0):min(i+2, len(periods))]
		if len(p) > 1 && (len(periods) == 1 || slices.ContainsFunc(neighbors, differs)) {
			starts = append(starts, p[0].start)
		}
	}
	return starts
}

// periodsOf splits sorted readings by their periods.
func periodsOf(all []*reading) (periods [][]*reading) {
	for len(all) > 0 {
		n := 1
		for n < len(all) && all[n].start.Equal(all[0].start) {
			n++
		}
		periods, all = append(periods, all[:n]), all[n:]
	}
	return periods
}

// byMetric splits readings by their metrics, in order of preference.
func byMetric(all []*reading) (metrics [][]*reading) {
	for _, m := range metering.RequestMetrics {
		if isOwn := func(r *reading) bool { return r.metric == m }; slices.ContainsFunc(all, isOwn) {
			metrics = append(metrics, slices.DeleteFunc(slices.Clone(all), func(r *reading) bool { return !isOwn(r) }))
		}
	}
	return metrics
}

// metricsOf identifies the metrics of a period.
func metricsOf(period []*reading) (key string) {
	for _, r := range period {
		key += r.metric.Histogram + " "
	}
	return key
}

func sumOf(all []*reading) (sum tally) {
	for _, r := range all {
		sum.add(&r.tally)
	}
	return sum
}

// total returns the sum of the chosen readings. It has as many unknown outcomes as it takes to cover otherErrors.
// Otherwise, a failing release that also changes the metric would look healthy.
func (c *choice) total() tally {
	sum := sumOf(c.chosen)
	if unexplained, ok := c.otherErrors.Sub(sum.errors); ok && len(c.omitted) > 0 && unexplained.Cmp(sum.unknown) > 0 {
		sum.unknown = unexplained
	}
	return sum
}

// describe sets the fields of s that explain the choice.
func (c *choice) describe(s *Service) {
	s.Metrics, s.Duplicated = namesOf(c.chosen), c.duplicated.requests
	if len(c.omitted) > 0 {
		sum := sumOf(c.omitted)
		s.Omitted = &Omitted{Requests: sum.requests, Errors: sum.errors, Metrics: namesOf(c.omitted)}
	}
}

func namesOf(all []*reading) (names []string) {
	for _, r := range all {
		if !slices.Contains(names, r.countedIn()) {
			names = append(names, r.countedIn())
		}
	}
	return names
}
