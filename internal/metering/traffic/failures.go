package traffic

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/metering/usage"
)

// This file applies the rule in timeline.go to a service, and to its routes and nodes. It reads the minutes of those
// only if the service's own minutes have enough errors, so a healthy service costs nothing for its routes.

// findFailures sets the fields of s that say what is failing. A failure in any metric counts.
func (b *builder) findFailures(ctx context.Context, job string, s *serviceState) error {
	s.routes, s.nodes = make(map[string]Failure), make(map[string]Failure)
	hasStatus := !lacksStatus(s.earlier)
	for _, own := range byMetric(s.earlier) {
		certain, possible := newTimeline(b.oldestMinute(), b.at), newTimeline(b.oldestMinute(), b.at)
		for _, r := range own {
			requests, errors := r.requests.Float64(), r.errors.Float64()
			certain.add(r.start, counted{requests, errors})
			possible.add(r.start, counted{requests, errors + r.unknown.Float64()})
		}
		s.Failure = s.orWorse(certain.failure())
		s.MayBeFailing = s.MayBeFailing || hasStatus && possible.failure().Failing
		if certain.hasRepeatedErrors() && b.hasSeries() {
			if err := b.findFailingParts(ctx, job, own[0].metric, s); err != nil {
				return err
			}
		}
	}
	// The routes beyond a series limit share their errors, but often not their successes, so their share is unknown.
	if s.routes[metering.OverflowRoute].Failing && !s.Failing {
		delete(s.routes, metering.OverflowRoute)
		s.MayBeFailing, s.FailingRoute = true, metering.OverflowRoute
	}
	var mostErrors float64
	for _, route := range slices.Sorted(maps.Keys(s.routes)) {
		if f := s.routes[route]; f.errors > mostErrors {
			s.Failure, s.FailingRoute, mostErrors = f, route, f.errors
		}
	}
	s.MayBeFailing = s.MayBeFailing && !s.Failing
	if b.query.job == nil { // the minutes of its routes were read only as far as the rule needs them
		s.Since, s.IsOlder = time.Time{}, false
	}
	return nil
}

// findFailingParts adds the routes and nodes that are failing in one metric to s.
func (b *builder) findFailingParts(ctx context.Context, job string, m *metering.RequestMetric, s *serviceState) error {
	histogram, err := b.readTimelines(ctx, job, m, m.Count())
	counter := new(timelines)
	if err == nil && m.Counter != "" {
		counter, err = b.readTimelines(ctx, job, m, m.Counter)
	}
	if err != nil {
		return err
	}
	routed := counter
	if hasBetterRoutes(histogram.traits, counter.traits) {
		routed = histogram
	}
	addFailures(s.routes, routed.routes)
	addFailures(s.nodes, histogram.nodes)
	addFailures(s.nodes, counter.nodes)
	return nil
}

// timelines has the routes and nodes that have errors now, according to one count or counter.
type timelines struct {
	routes, nodes map[string]*timeline
	traits        // of the series that have requests now
}

func (b *builder) readTimelines(
	ctx context.Context, job string, m *metering.RequestMetric, metric string,
) (*timelines, error) {
	first := b.routeMinutesFrom()
	if needed := b.at.Add(-repeatMinutes * time.Minute); b.query.job == nil && needed.After(first) {
		first = needed
	}
	t := &timelines{routes: make(map[string]*timeline), nodes: make(map[string]*timeline)}
	s := usage.Selection{Range: b.span, Metric: metric}
	err := b.scanSeries(ctx, job, s, b.describing(m, &job, func(_ time.Time, r *metering.Requests, _ quipu.Decimal) error {
		t.note(r)
		if r.Outcome != metering.Failed || t.routes[r.Route] != nil && t.nodes[r.Node] != nil {
			return nil
		}
		t.routes[r.Route], t.nodes[r.Node] = newRouteTimeline(r.Route, first, b.at), newTimeline(first, b.at)
		return b.use(2 * (readingBytes + countedBytes*len(t.nodes[r.Node].minutes)))
	}))
	if err != nil || len(t.routes) == 0 {
		return t, err
	}
	s.From = first
	add := func(minute time.Time, r *metering.Requests, n quipu.Decimal) error {
		c := counted{requests: n.Float64()}
		if r.Outcome == metering.Failed {
			c.errors = c.requests
		}
		for _, own := range []*timeline{t.routes[r.Route], t.nodes[r.Node]} {
			if own != nil {
				own.add(minute, c)
			}
		}
		return nil
	}
	return t, b.scanSeries(ctx, job, s, b.describing(m, &job, add))
}

func addFailures(failures map[string]Failure, timelines map[string]*timeline) {
	for name, t := range timelines {
		if f := t.failure(); f.Failing {
			failures[name] = failures[name].orWorse(f)
		}
	}
}
