package traffic

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/metering/usage"
)

// Part is a route or a node of a service.
type Part struct {
	Name string `json:"name" doc:"A route includes its method. The name of a node is empty for the series without one."`
	Figures
	Failure

	Statuses []Status `json:"statuses,omitzero" doc:"The requests of a route by status."`
	Periods  []Period `json:"periods,omitzero" doc:"For the route that the parameter route names."`
}

// Status counts the requests with one status.
type Status struct {
	Status   string           `json:"status" doc:"A valid status code, or else the type of the error, or empty."`
	Outcome  metering.Outcome `json:"outcome" enum:"success,error,unknown"`
	Requests quipu.Decimal    `json:"requests"`
}

// part adds up a route or a node.
type part struct {
	tally
	statuses []Status
	periods  byPeriod
}

// parts has the routes or the nodes of a service, by name.
type parts map[string]*part

// seriesKey identifies the requests of the series that differ in no way that a report shows.
type seriesKey struct {
	metering.Requests
	start int64 // of the period in Unix seconds, only for the route whose periods are listed
}

// seriesTallies is what one count, sum or counter says about a service.
type seriesTallies map[seriesKey]*tally

func (s seriesTallies) traits() (t traits) {
	for key := range s {
		t.note(&key.Requests)
	}
	return t
}

// traits says what any of the series of a count or counter have.
type traits struct{ exists, hasRoutes, hasStatus, hasOverflow bool }

func (t *traits) note(r *metering.Requests) {
	t.exists = true
	t.hasRoutes = t.hasRoutes || r.HasRoute
	t.hasStatus = t.hasStatus || r.Status != ""
	t.hasOverflow = t.hasOverflow || r.IsOverflow
}

// hasBetterRoutes reports whether a histogram's routes should be shown in place of its counter's. If the counter has
// only lost its routes to a series limit, a histogram without a status would hide its errors.
func hasBetterRoutes(histogram, counter traits) bool {
	return !counter.exists || histogram.hasRoutes && !counter.hasRoutes && (histogram.hasStatus || !counter.hasOverflow)
}

// addBreakdown sets the routes and nodes of s, if the query asks for them. state may be nil.
func (b *builder) addBreakdown(ctx context.Context, s *Service, c *choice, state *serviceState) (err error) {
	if !b.query.byRoute && !b.query.byNode || !b.hasSeries() {
		return nil
	}
	routes, nodes := make(parts), make(parts)
	for _, run := range b.runsOf(c.chosen) {
		if err := b.addRun(ctx, s.Job, run, routes, nodes); err != nil {
			return err
		}
	}
	state = cmp.Or(state, new(serviceState))
	if b.query.byRoute {
		if s.Routes, err = b.listParts(routes, state.routes); err != nil {
			return err
		}
	}
	if b.query.byNode && (len(nodes) > 1 || nodes[""] == nil) {
		s.Nodes, err = b.listParts(nodes, state.nodes)
	}
	return err
}

// runsOf merges successive readings that have the same sources. Only the fields that describe those remain valid.
//
// The runs cover the whole range, which has no other requests. The last can thus use the day that has not ended yet.
func (b *builder) runsOf(chosen []*reading) (runs []reading) {
	start := b.span.From
	for i, r := range chosen {
		if i > 0 {
			last := &runs[len(runs)-1]
			if last.metric == r.metric && last.fromCounter == r.fromCounter && (last.timed > 0) == (r.timed > 0) {
				continue
			}
			start, last.end = r.start, r.start
		}
		runs = append(runs, reading{
			tally: tally{timed: r.timed}, metric: r.metric, fromCounter: r.fromCounter, start: start, end: b.span.To,
		})
	}
	return runs
}

// addRun adds the series of a job in a result of runsOf.
func (b *builder) addRun(ctx context.Context, job string, run reading, routes, nodes parts) error {
	observed, counted, durations := make(seriesTallies), make(seriesTallies), make(seriesTallies)
	scan := func(metric string, tallies seriesTallies) error {
		s := usage.Selection{Metric: metric, Total: b.query.route == ""}
		s.Step, s.From, s.To = b.span.Step, run.start, run.end
		return b.scanSeries(ctx, job, s, b.describing(run.metric, &job,
			func(start time.Time, series *metering.Requests, value quipu.Decimal) (err error) {
				key := seriesKey{Requests: *series}
				if series.Route == b.query.route {
					key.start = start.Unix()
				}
				if tallies[key] == nil {
					tallies[key], err = new(tally), b.use(readingBytes+quipu.MaxNameBytes)
				}
				if metric == run.metric.Sum() {
					tallies[key].addDurations(run.metric, value)
				} else {
					tallies[key].count(series, value, minuteIf(b.span.Step, start))
				}
				return err
			}))
	}
	err := scan(run.metric.Count(), observed)
	if err == nil && run.fromCounter {
		err = scan(run.metric.Counter, counted)
	}
	if err == nil && run.timed > 0 {
		err = scan(run.metric.Sum(), durations)
		for key, t := range observed {
			durations[key] = cmp.Or(durations[key], new(tally))
			durations[key].timed = t.requests.Float64()
		}
	}
	if err != nil {
		return err
	}

	if !run.fromCounter {
		counted = observed
	}
	routed := counted
	if hasBetterRoutes(observed.traits(), counted.traits()) {
		routed = observed
	}
	b.addSeries(routes, routed, durations, true)
	b.addSeries(nodes, counted, durations, false)
	return nil
}

// addSeries adds requests and their durations to the routes or the nodes.
func (b *builder) addSeries(all parts, requests, durations seriesTallies, byRoute bool) {
	add := func(key *seriesKey, t *tally) *part {
		name := key.Node
		if byRoute {
			name = key.Route
		}
		if all[name] == nil {
			all[name] = &part{periods: make(byPeriod)}
		}
		p := all[name]
		p.add(t)
		if byRoute && name == b.query.route {
			b.periodOf(p.periods, time.Unix(key.start, 0)).add(t)
		}
		return p
	}
	hasStatus := requests.traits().hasStatus
	for key, t := range requests {
		own := *t
		if !hasStatus {
			own.unrate()
		}
		if p := add(&key, &own); byRoute && hasStatus {
			p.addStatus(&key.Requests, own.requests)
		}
	}
	for key, t := range durations {
		add(&key, t)
	}
}

func (p *part) addStatus(series *metering.Requests, n quipu.Decimal) {
	s := Status{Status: series.Status, Outcome: series.Outcome}
	i, found := slices.BinarySearchFunc(p.statuses, s, func(a, b Status) int {
		return cmp.Or(strings.Compare(a.Status, b.Status), cmp.Compare(a.Outcome, b.Outcome))
	})
	if !found {
		p.statuses = slices.Insert(p.statuses, i, s)
	}
	p.addTo(&p.statuses[i].Requests, n)
}

// listParts returns the parts in order of their names. failures has those that are failing.
func (b *builder) listParts(all parts, failures map[string]Failure) ([]Part, error) {
	list := make([]Part, 0, len(all))
	for name := range failures { // its errors can be in a metric that does not count
		all[name] = cmp.Or(all[name], new(part))
	}
	for _, name := range slices.Sorted(maps.Keys(all)) {
		p := all[name]
		row := Part{Name: name, Figures: p.figures(), Failure: failures[name], Statuses: p.statuses}
		err := b.use(rowBytes + textFactor*len(name) + len(p.statuses)*readingBytes)
		if err == nil && len(p.periods) > 0 {
			row.Periods, _, err = b.listPeriods(p.periods)
		}
		if err != nil {
			return nil, err
		}
		list = append(list, row)
	}
	return list, nil
}
