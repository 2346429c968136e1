package traffic

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/metering/usage"
	"github.com/quipudb/quipu/internal/store"
)

// This file finds the stored sums that answer for a service, or for its series.

// findMetrics sets b.metrics to the selected metrics for which the tenant has history.
func (b *builder) findMetrics(ctx context.Context) error {
	for _, m := range metering.RequestMetrics {
		// Until an upgrade is finished, some metrics have no minutes. A busy service would look idle.
		isKept := metering.ConventionOf(m.Count(), b.LedgerVersion) != nil
		if !isKept || b.query.protocol != "" && b.query.protocol != m.Protocol.Name {
			continue
		}
		has, err := b.Has(ctx, m.Count())
		if err == nil && !has && m.Counter != "" {
			has, err = b.Has(ctx, m.Counter)
		}
		if err != nil {
			return err
		}
		if has {
			b.metrics = append(b.metrics, m)
		}
	}
	return nil
}

// scanServices visits the rollups of a count, sum or counter. It prefers those of services, which are far fewer than
// those of series.
func (b *builder) scanServices(ctx context.Context, metric string, r usage.Range, visit usage.Visitor) error {
	split := r.To
	if r.Step != metering.Minute && !b.TrafficFrom.IsZero() {
		split = b.firstComplete(r.Step)
	}
	before, after := usage.Selection{Range: r, Metric: metric}, usage.Selection{Range: r, Metric: metric, OfServices: true}
	switch {
	case !split.After(r.From):
		return b.Scan(ctx, after, visit)
	case !split.Before(r.To):
		return b.Scan(ctx, before, visit)
	}
	before.To, after.From = split, split
	if err := b.Scan(ctx, before, visit); err != nil {
		return err
	}
	return b.Scan(ctx, after, visit)
}

// firstComplete returns the start of the first period that no sender can have reached before b.TrafficFrom.
func (b *builder) firstComplete(step metering.Step) time.Time {
	_, start := step.Period(b.TrafficFrom.Add(limit.MaxClockSkew), b.Location)
	return start
}

// routeMinutesFrom returns the first minute for which the minutes of series are complete, or zero if there are none.
func (b *builder) routeMinutesFrom() time.Time {
	if b.TrafficFrom.IsZero() {
		return time.Time{}
	}
	first := b.minute(b.TrafficFrom.Add(time.Minute))
	if oldest := b.oldestMinute(); first.Before(oldest) {
		return oldest
	}
	return first
}

func (b *builder) oldestMinute() time.Time { return b.minute(b.Now.Add(-limit.MinuteRetention)) }

// hasSeries reports whether the history of series covers b.span.
func (b *builder) hasSeries() bool {
	return b.span.Step != metering.Minute || !b.TrafficFrom.IsZero() && !b.span.From.Before(b.routeMinutesFrom())
}

// checkRouteMinutes returns an error if the query needs minutes of series that are not stored.
func (b *builder) checkRouteMinutes() error {
	switch {
	case b.hasSeries() || !b.query.byRoute && !b.query.byNode || !b.Fixed:
		return nil
	case b.LedgerVersion < store.TrafficVersion:
		return quipu.ErrUpgradeUnfinished
	}
	return quipu.Invalid("from", "is too early: routes and nodes have minutes only since the upgrade was finished; "+
		"use step=hour")
}

// scanSeries visits the history of a count, sum or counter for the series of a job, and perhaps for others.
func (b *builder) scanSeries(ctx context.Context, job string, s usage.Selection, visit usage.Visitor) error {
	switch {
	case s.Step == metering.Minute:
		return b.scanMinutes(ctx, job, s, visit)
	case s.Step == metering.Day, b.TrafficFrom.IsZero(), s.From.Before(b.firstComplete(metering.Day)):
		return b.Scan(ctx, s, visit) // it also finds the hours that earlier releases stored under other time zone rules
	}
	for from, to := s.From, s.To; from.Before(to) && from.Before(b.Now.Add(limit.MaxClockSkew)); from = s.To {
		_, s.To = metering.Day.Period(from, b.Location)
		if s.From = from; to.Before(s.To) {
			s.To = to
		}
		if err := b.scanHours(ctx, job, s, visit); err != nil {
			return err
		}
	}
	return nil
}

// scanHours is scanSeries for hours of one day.
//
// The job is in the middle of a rollup's name, so a listing meets the series of all jobs in every hour. If few of them
// are the job's, it is faster to find those in the day's rollups, and to look up their hours.
func (b *builder) scanHours(ctx context.Context, job string, s usage.Selection, visit usage.Visitor) error {
	day := usage.Selection{Range: usage.Range{Step: metering.Day}, Metric: s.Metric}
	day.From, day.To = metering.Day.Period(s.From, b.Location)
	if s.Total && s.From.Equal(day.From) && s.To.Equal(day.To) {
		return b.Scan(ctx, day, visit)
	}
	var own []string
	all, label := 0, jobLabel(job)
	err := b.Scan(ctx, day, func(_ time.Time, labels string, _ quipu.Decimal) error {
		if all++; len(own) > maxLookups || !strings.Contains(labels, label) {
			return nil
		}
		own = append(own, strings.Clone(labels))
		return b.use(readingBytes + 2*len(labels))
	})
	const lookupCost = 4                                                                        // in entries of a listing
	if len(own) > maxLookups || lookupCost*len(own) > all || errors.Is(err, quipu.ErrInvalid) { // days can expire first
		return b.Scan(ctx, s, visit)
	}
	hour := metering.Rollup{Metric: s.Metric, Type: store.TypeCounter, Step: metering.Hour, Parent: day.From}
	gets := make([]store.Op, len(own))
	for next := s.From; next.Before(s.To) && err == nil; {
		hour.Start, next = metering.Hour.Period(next, b.Location)
		for i, labels := range own {
			hour.Labels = labels
			gets[i] = store.Op{Kind: store.OpStat, Tenant: b.Tenant, Name: hour.Name()}
		}
		var results []store.Result
		results, err = metering.ReadAll(ctx, b.Reader, gets...)
		for i := 0; i < len(results) && err == nil; i++ {
			if results[i].Existed {
				err = visit(hour.Start, own[i], results[i].Value)
			}
		}
	}
	return err
}

// maxLookups limits the series that scanHours looks up. Unlike a listing, a lookup displaces other names from the
// cache.
const maxLookups = 2000

// scanMinutes is scanSeries for minutes.
func (b *builder) scanMinutes(ctx context.Context, job string, s usage.Selection, visit usage.Visitor) error {
	var stats []store.Op
	first := s.From.Truncate(metering.SeriesMinutesSpan)
	for start := first; start.Before(s.To) && start.Before(b.Now.Add(limit.MaxClockSkew)); {
		name := metering.SeriesMinutesName(s.Metric, start)
		stats = append(stats, store.Op{Kind: store.OpStat, Tenant: b.Tenant, Name: name})
		start = start.Add(metering.SeriesMinutesSpan)
	}
	found, err := metering.ReadAll(ctx, b.Reader, stats...)
	key := string(metering.AppendServiceKey(nil, metering.Service(job)))
	for i := 0; i < len(found) && err == nil; i++ {
		if !found[i].Existed {
			continue
		}
		start := first.Add(time.Duration(i) * metering.SeriesMinutesSpan)
		req := store.ListRequest{
			Target: store.ListItems, Type: store.TypeSums, Tenant: b.Tenant, Name: stats[i].Name, Prefix: key,
		}
		err = metering.Scan(ctx, b.Reader, req, func(e *store.ListEntry) error {
			for cell, rest, ok := store.CutCell(e.Cells); ok; cell, rest, ok = store.CutCell(rest) {
				minute := start.Add(time.Duration(cell.Index) * time.Minute)
				if minute.Before(s.From) || !minute.Before(s.To) {
					continue
				}
				if err := visit(minute, e.Name[len(key):], cell.Value); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return err
}
