// Package traffic computes the requests, errors and latency of a tenant's services from the history of their request
// metrics. metering.RequestMetrics lists those metrics, and metering/requests.go describes their history.
//
// A report first reads what each metric says about each service and period (readings.go). A service can report the same
// requests in several metrics, so it chooses one for each period (choice.go). The routes and nodes of one service
// follow from the series of the chosen metrics (breakdown.go). A report for a point in time also says what is wrong
// with each service (state.go and failures.go).
package traffic

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/metering/otlp"
	"github.com/quipudb/quipu/internal/metering/usage"
)

// Report is the traffic of a tenant's services in a range. Its times have the tenant's UTC offsets.
type Report struct {
	Now              time.Time `json:"now"`
	TimeZone         string    `json:"timeZone"`
	At               time.Time `json:"at,omitzero" doc:"The time of the state, if it was requested."`
	Step             string    `json:"step" enum:"minute,hour,day"`
	From             time.Time `json:"from"`
	To               time.Time `json:"to"`
	RouteMinutesFrom time.Time `json:"routeMinutesFrom,omitzero" doc:"The first minute stored for routes and nodes. It is absent until the upgrade from 0.3.0 is finished."`

	Total    Figures   `json:"total" doc:"The sum of the services."`
	Periods  []Period  `json:"periods" doc:"That sum for each period of the range."`
	Services []Service `json:"services" doc:"Sorted by job and protocol."`
	Cursor   string    `json:"cursor" doc:"Always empty with step or at, which add the optional fields."`
}

// Period has the figures of one minute, hour or day.
type Period struct {
	Start time.Time `json:"start"`
	Figures
}

// Service is the traffic of one job with one protocol.
type Service struct {
	Job       string    `json:"job" doc:"The name of the service, or empty for the senders without one."`
	Protocol  string    `json:"protocol" enum:"http,grpc"`
	LastPoint time.Time `json:"lastPoint" doc:"The minute of its latest point, of any metric. If there is no record of one, its last period in the range."`
	Figures
	State

	Metrics    []string      `json:"metrics" doc:"The metrics from which its requests are counted."`
	Duplicated quipu.Decimal `json:"duplicated,omitzero" doc:"The requests that another metric reports too. They count once."`
	Omitted    *Omitted      `json:"omitted,omitzero" doc:"What other metrics report in the periods in which they disagree."`

	Routes []Part `json:"routes,omitzero" doc:"With by=route."`
	Nodes  []Part `json:"nodes,omitzero" doc:"With by=node, if its series name any."`
}

// Omitted describes requests that do not count, because they may be those of another metric.
type Omitted struct {
	Requests quipu.Decimal `json:"requests"`
	Errors   quipu.Decimal `json:"errors"`
	Metrics  []string      `json:"metrics"`
}

// serviceKey identifies a service. A job that serves both protocols is two services.
type serviceKey struct {
	job      string
	protocol *metering.Protocol
}

func compareKeys(a, b serviceKey) int {
	return cmp.Or(strings.Compare(a.job, b.job), strings.Compare(b.protocol.Name, a.protocol.Name))
}

// builder holds the state of one report.
type builder struct {
	*usage.Counters
	query   *Query
	reserve func(bytes int) error
	spare   int // reserved bytes that are not in use

	// span is the range to read. If it is open-ended, it includes the periods of senders whose clocks are ahead.
	span    usage.Range
	at      time.Time // the start of the minute whose state is requested, or zero
	metrics []*metering.RequestMetric
	records map[string]otlp.Service // of the selected jobs
}

// Read returns the report that q selects. It includes every point that was acknowledged before the call, but is not
// from a single point in time.
func Read(ctx context.Context, r *usage.Reporter, q Query) (*Report, error) {
	counters, err := r.Counters(ctx)
	if err != nil {
		return nil, err
	}
	b := &builder{Counters: counters, query: &q, reserve: r.Reserve}
	report, err := b.build(ctx)
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		const message = "the report took too long; use a shorter range or a longer step"
		return nil, &quipu.Error{Code: quipu.CodeDeadline, Message: message, Cause: err}
	}
	return report, err
}

func (b *builder) build(ctx context.Context) (*Report, error) {
	if err := b.plan(); err != nil {
		return nil, err
	}
	if err := b.use(maxCachedBytes); err != nil {
		return nil, err
	}
	if err := b.findMetrics(ctx); err != nil {
		return nil, err
	}
	if err := b.readRecords(ctx); err != nil {
		return nil, err
	}
	readings, err := b.readRange(ctx)
	if err != nil {
		return nil, err
	}
	states, err := b.readStates(ctx, readings)
	if err != nil {
		return nil, err
	}
	for key := range states {
		if _, ok := readings[key]; !ok {
			readings[key] = nil // a service without requests has a state too
		}
	}

	report := &Report{
		Now: b.Now.In(b.Location), TimeZone: b.Location.String(), At: b.at, Step: b.span.Step.String(),
		From: b.span.From, RouteMinutesFrom: b.routeMinutesFrom(),
	}
	var total tally
	periods := make(byPeriod)
	for _, key := range slices.SortedFunc(maps.Keys(readings), compareKeys) {
		c := choose(readings[key], b.span.Step)
		sum := c.total()
		s := Service{Job: key.job, Protocol: key.protocol.Name, LastPoint: b.lastPoint(key.job, readings[key])}
		c.describe(&s)
		if state := states[key]; state != nil {
			s.State, sum.rate = state.State, b.rateOf(state, &c)
		}
		if err := b.addBreakdown(ctx, &s, &c, states[key]); err != nil {
			return nil, err
		}
		for _, r := range c.chosen {
			b.periodOf(periods, r.start).add(&r.tally)
		}
		total.add(&sum)
		s.Figures = sum.figures()
		report.Services = append(report.Services, s)
	}
	report.Total = total.figures()
	report.Periods, report.To, err = b.listPeriods(periods)
	return report, err
}

// byPeriod has tallies by the start of their periods, in Unix seconds.
type byPeriod map[int64]*tally

// periodOf returns the tally of the report's period that contains t. A day can consist of hours; see splitTransitions.
func (b *builder) periodOf(periods byPeriod, t time.Time) *tally {
	if b.span.Step == metering.Day {
		t, _ = metering.Day.Period(t, b.Location)
	}
	if periods[t.Unix()] == nil {
		periods[t.Unix()] = new(tally)
	}
	return periods[t.Unix()]
}

// listPeriods returns every period of the range, and its end. An open range ends with the current period, or with a
// later one that has requests.
func (b *builder) listPeriods(tallies byPeriod) (periods []Period, end time.Time, _ error) {
	last := b.span.To.Add(-time.Second)
	if b.isOpenEnded() {
		last = time.Unix(slices.Max(append(slices.Collect(maps.Keys(tallies)), b.Now.Unix(), b.span.From.Unix())), 0)
	}
	for end = b.span.From; !end.After(last); _, end = b.span.Step.Period(end, b.Location) {
		periods = append(periods, Period{Start: end, Figures: cmp.Or(tallies[end.Unix()], new(tally)).figures()})
	}
	return periods, end, b.use(len(periods) * rowBytes)
}

// Estimates of memory use in bytes, without names. rowBytes includes the memory to encode a row of the report.
const (
	entryBytes   = 128
	readingBytes = 1024
	rowBytes     = 2048
	// textFactor applies to each byte of a name in a row, which can need escapes.
	textFactor = 12
)

// use accounts for more memory.
func (b *builder) use(bytes int) error {
	const step = 64 << 10
	if b.spare -= bytes; b.spare >= 0 {
		return nil
	}
	more := step - b.spare
	b.spare += more
	return b.reserve(more)
}

func (b *builder) isOpenEnded() bool { return !b.query.hasState && b.query.params.Get("to") == "" }

// minute returns the start of the minute that contains t.
func (b *builder) minute(t time.Time) time.Time {
	start, _ := metering.Minute.Period(t, b.Location)
	return start
}

// plan sets b.span and b.at.
func (b *builder) plan() (err error) {
	q := b.query
	if q.hasState {
		return b.planState()
	}
	if b.span, err = b.ParseRange(q.step, q.params); err != nil {
		return err
	}
	last := b.span.To
	if b.isOpenEnded() {
		last = b.Now
	}
	if last.Sub(b.span.From) > limit.TrafficPeriods*stepLengths[q.step] {
		return quipu.Invalid("from", "is more than %d %vs before the end of the range; use a shorter range or a longer step",
			limit.TrafficPeriods, q.step)
	}
	return b.checkRouteMinutes()
}

var stepLengths = map[metering.Step]time.Duration{
	metering.Minute: time.Minute, metering.Hour: time.Hour, metering.Day: 24 * time.Hour,
}
