package traffic

import (
	"context"
	"slices"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/metering/otlp"
	"github.com/quipudb/quipu/internal/metering/usage"
)

// State says what is wrong with a service at the time of the parameter at. It is empty once those minutes have expired.
type State struct {
	Failure
	FailingRoute string    `json:"failingRoute,omitzero" doc:"The failing route with the most errors."`
	MayBeFailing bool      `json:"mayBeFailing,omitzero" doc:"True if it would be failing if its unknown outcomes were errors, or if it has had two errors beyond a series limit."`
	SilentSince  time.Time `json:"silentSince,omitzero" doc:"The minute of its last point, if none came in the five minutes after it."`
	CatchingUp   bool      `json:"catchingUp,omitzero" doc:"True from a catch-up until the end of the next minute."`
}

// serviceState is a State, with the facts that other figures need.
type serviceState struct {
	State
	routes, nodes map[string]Failure // those that are failing
	earlier       []*reading         // the counts of the stored minutes
	lastCatchUp   time.Time
}

// planState sets b.at, and b.span to the minutes that are "now" then. If they have expired, it selects their hours.
func (b *builder) planState() error {
	b.at = b.minute(b.Now)
	const clientSkew = 5 * time.Minute
	if at := b.query.at; at.After(b.Now.Add(clientSkew)) {
		return quipu.Invalid("at", "is in the future: it is now %s", b.Now.In(b.Location).Format(time.RFC3339))
	} else if !at.IsZero() && at.Before(b.at) {
		b.at = b.minute(at)
	}
	b.span = usage.Range{Step: metering.Minute, From: b.at.Add(-nowMinutes * time.Minute), To: b.at.Add(time.Minute)}
	if b.at.Add(-repeatMinutes * time.Minute).Before(b.oldestMinute()) {
		b.span.Step = metering.Hour
		b.span.From, _ = metering.Hour.Period(b.span.From, b.Location)
		_, b.span.To = metering.Hour.Period(b.at, b.Location)
	}
	return nil
}

// readStates returns the state of each selected service that has requests or a record, if the query asks for states.
func (b *builder) readStates(ctx context.Context, current readings) (map[serviceKey]*serviceState, error) {
	states := make(map[serviceKey]*serviceState)
	for key := range current {
		if err := b.use(rowBytes + textFactor*len(key.job)); err != nil {
			return nil, err
		}
	}
	if !b.query.hasState {
		return states, nil
	}
	for key := range current {
		states[key] = new(serviceState)
	}
	if b.span.Step != metering.Minute {
		return states, nil
	}
	stored := usage.Range{Step: metering.Minute, From: b.oldestMinute(), To: b.span.To}
	earlier, err := b.read(ctx, stored, counts)
	if err != nil {
		return nil, err
	}
	if err := b.addRecords(ctx, states); err != nil {
		return nil, err
	}
	for key, s := range states {
		s.earlier = earlier[key]
		if err := b.findFailures(ctx, key.job, s); err != nil {
			return nil, err
		}
	}
	return states, nil
}

// readRecords sets b.records.
func (b *builder) readRecords(ctx context.Context) (err error) {
	b.records = make(map[string]otlp.Service)
	for after, more := "", true; more && err == nil; more = after != "" {
		var page []otlp.Service
		page, after, err = otlp.ListServices(ctx, b.Reader, b.Tenant, after, limit.ListPage)
		for _, record := range page {
			if err == nil && (b.query.job == nil || *b.query.job == record.Job) {
				b.records[record.Job], err = record, b.use(rowBytes+textFactor*len(record.Job))
			}
		}
	}
	return err
}

// lastPoint returns the minute of a job's latest point. If the job has no record, because it counts its requests as
// events or has long been silent, the start of its last period in the range takes that place.
func (b *builder) lastPoint(job string, own []*reading) time.Time {
	if record, ok := b.records[job]; ok {
		return record.LastPoint.In(b.Location)
	}
	if len(own) == 0 {
		return b.span.From
	}
	return own[len(own)-1].start
}

// addRecords adds what b.records say to the states, and adds the states of the services that have no requests.
func (b *builder) addRecords(ctx context.Context, states map[serviceKey]*serviceState) error {
	protocols, err := b.readProtocols(ctx)
	if err != nil {
		return err
	}
	for job, record := range b.records {
		for _, protocol := range []*metering.Protocol{metering.HTTP, metering.GRPC} {
			key := serviceKey{job, protocol}
			if states[key] == nil && b.query.selects(key) && protocols(key) {
				states[key] = new(serviceState)
			}
			if s := states[key]; s != nil {
				b.applyRecord(s, record)
			}
		}
	}
	return nil
}

func (b *builder) applyRecord(s *serviceState, record otlp.Service) {
	if record.LastPoint.Before(b.span.From) {
		s.SilentSince = record.LastPoint.In(b.Location)
	}
	if !record.LastCatchUp.After(b.at) {
		s.lastCatchUp = record.LastCatchUp
		s.CatchingUp = b.at.Sub(s.lastCatchUp) <= time.Minute
	}
}

// readProtocols returns a function that reports whether a job with a record has had requests of a protocol.
func (b *builder) readProtocols(ctx context.Context) (func(serviceKey) bool, error) {
	isRPC := func(m *metering.RequestMetric) bool { return m.Protocol == metering.GRPC }
	if b.query.protocol == "" && !slices.ContainsFunc(b.metrics, isRPC) { // true for most tenants
		return func(key serviceKey) bool { return key.protocol == metering.HTTP && len(b.metrics) > 0 }, nil
	}
	retained, err := b.ParseRange(metering.Day, nil)
	if err != nil {
		return nil, err
	}
	if first, _ := metering.Day.Period(b.Now.Add(-limit.ServiceRetention), b.Location); first.After(retained.From) {
		retained.From = first
	}
	days, err := b.read(ctx, retained, counts)
	return func(key serviceKey) bool { return len(days[key]) > 0 }, err
}
