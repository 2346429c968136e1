package usage

import (
	"cmp"
	"context"
	"net/url"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/store"
)

// Counters reads the rollups of a tenant's counters one by one, for a caller that adds them up in its own way. It
// includes every event that was acknowledged before Reporter.Counters was called.
type Counters struct {
	*metering.Calendar
	// Reader needs no read barrier, because the calendar has passed one.
	Reader store.Reader

	reporter *Reporter
	history  history
}

// Counters reads the tenant's calendar, and reserves the memory for one listing at a time.
func (r *Reporter) Counters(ctx context.Context) (*Counters, error) {
	h, err := r.readHistory(ctx)
	if err != nil {
		return nil, err
	}
	c := &Counters{Calendar: h.Calendar, Reader: cmp.Or(r.Local, r.Reader), reporter: new(*r), history: h}
	c.reporter.Reader = c.Reader
	return c, r.Reserve(pageBytes)
}

// Has reports whether a metric has any history.
func (c *Counters) Has(ctx context.Context, metric string) (bool, error) {
	prefix := (&metering.Rollup{Metric: metric, Type: store.TypeCounter}).KindPrefix()
	req := store.ListRequest{Target: store.ListHiddenNames, Tenant: c.Tenant, Prefix: prefix, Limit: 1}
	return (&pager{reader: c.Reader, req: req, more: true}).fetch(ctx)
}

// Range is a time that consists of whole periods of a step, which is a minute, an hour or a day. A range of days may
// also have a bound at a whole hour.
type Range struct {
	Step     metering.Step
	From, To time.Time
}

// ParseRange returns the whole periods that cover the parameters from and to of a report. An omitted bound is that of
// the retained history.
func (c *Counters) ParseRange(step metering.Step, params url.Values) (r Range, err error) {
	q := Query{typ: store.TypeCounter, step: step}
	if err := q.parseRange(params); err != nil {
		return r, err
	}
	if !q.from.time.IsZero() && !q.to.time.IsZero() && !q.to.in(c.Location).After(q.from.in(c.Location)) {
		return r, errEmptyRange()
	}
	if !q.from.time.IsZero() {
		start, _ := step.Period(q.from.in(c.Location), c.Location)
		q.from = bound{time: start}
	}
	if !q.to.time.IsZero() {
		_, end := step.Period(q.to.in(c.Location).Add(-time.Nanosecond), c.Location)
		q.to = bound{time: end}
	}
	r.Step = step
	r.From, r.To, err = c.history.timeRange(&q)
	return r, err
}

// Selection selects rollups.
type Selection struct {
	Range
	Metric string
	// OfServices selects the hours or days of services instead of those of series.
	OfServices bool
	// Total allows days in place of their hours.
	Total bool
}

// Visitor receives a rollup. labels is in canonical form, and shares its memory with other text.
type Visitor func(start time.Time, labels string, value quipu.Decimal) error

// Scan calls visit for each rollup in order of time, until it returns an error. Like a report, it fails if the stored
// periods cannot give an exact answer.
func (c *Counters) Scan(ctx context.Context, s Selection, visit Visitor) (err error) {
	boundOf := func(t time.Time) bound {
		midnight, _ := metering.Day.Period(t, c.Location)
		return bound{time: t.In(c.Location), isDate: s.Step == metering.Day && t.Equal(midnight)}
	}
	q := &Query{
		metric: s.Metric, typ: store.TypeCounter, step: s.Step, ofServices: s.OfServices,
		from: boundOf(s.From), to: boundOf(s.To),
	}
	if s.Total && s.Step == metering.Hour {
		q.step = metering.Day
	}
	b := &builder{
		Reporter: c.reporter, reader: countingReader{Reader: c.Reader}, query: q, history: c.history, visit: visit,
	}
	if b.from, b.to, err = c.history.timeRange(q); err != nil {
		return err
	}
	b.spans = c.history.cover(b.from, b.to, q.rollupSteps())
	if err := b.checkShifts(ctx); err != nil {
		return err
	}
	return b.scan(ctx)
}
