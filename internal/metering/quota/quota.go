// Package quota limits the amount that may be consumed per minute, hour, day or month of a tenant's calendar.
//
// A quota is identified by its tenant, name and step. Its limit is not stored, but passed with each request. It has
// these hidden counters, all of which expire:
//
//	q/STEP/START/NAME    the amount used in the period that starts at the Unix time START
//	q/STEP/current/NAME  the marker: START of the current period; it expires when that period ends
//
// A request ID is scoped to one name, and each period has a counter with a different name. Every write therefore
// also uses its ID on the marker, whose name never changes. A retry in a later period then fails with
// quipu.CodeIDReused instead of counting again, and the marker's stored result identifies the original period.
//
// Stored request IDs include a fingerprint of each operation. The operations must therefore depend only on the request
// and its period, never on the time or on a node's settings.
package quota

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/client"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/naming"
	"github.com/quipudb/quipu/internal/store"
)

const (
	prefix = naming.HiddenPrefix + "q/"
	day    = 24 * time.Hour

	// maxAttempts limits how often a request starts over because its period ended or its tenant was deleted.
	maxAttempts = 5
	// A refund's period must be in these years, so that RFC 3339 can express its start and end in every zone.
	minYear, maxYear = 1980, 9998
)

// retention is how long a period's counter is kept for refunds after the period has ended.
var retention = [...]time.Duration{metering.Minute: time.Hour, metering.Hour: day, metering.Day: 7 * day, metering.Month: 35 * day}

// Ordinals of a request ID. Consume and Refund use different ordinals, so a refund may have the ID of its consume.
const (
	ordinalConsume = iota
	ordinalPeriod
	ordinalRefund
)

var (
	errUnstable = &quipu.Error{Code: quipu.CodeBusy, Message: "the quota's period or time zone kept changing; nothing was applied"}
	errIDReused = &quipu.Error{
		Code: quipu.CodeIDReused, Message: "the request ID was already used on this quota with a different amount, limit or period",
	}
)

// Quota identifies a quota, and holds the limit for one request.
type Quota struct {
	Tenant, Name string
	Step         metering.Step
	Limit        quipu.Decimal
}

// Status describes one period of a quota, as of one request. Its times are in the tenant's time zone.
type Status = client.QuotaStatus

// Service executes quota requests. It holds no state, and is safe for concurrent use. Its methods return a
// *quipu.Error, or the error of a failed read. Only quipu.CodeUnknown means that a write may have been applied.
type Service struct {
	Backend metering.Backend
	Config  *metering.Config
}

// Consume adds a positive amount to the current period. If the sum would exceed the limit, it consumes nothing, and
// returns the status together with an error that matches quipu.ErrQuotaExceeded. A retry with the same nonzero id
// returns the original status, even in a later period. Consume fixes the tenant's time zone.
func (s Service) Consume(ctx context.Context, q Quota, amount quipu.Decimal, id quipu.RequestID) (Status, error) {
	if err := q.validateWrite(amount); err != nil {
		return Status{}, err
	}
	for range maxAttempts {
		calendar, err := metering.FixCalendar(ctx, s.Backend, s.Config, q.Tenant)
		if err != nil {
			return Status{}, err
		}
		p := q.periodAt(calendar.Now, calendar.Location)
		results, err := metering.Commit(ctx, s.Backend, p.consumeOps(amount, id), calendar.Watch())
		switch last := &results[len(results)-1]; {
		case err == nil:
			return p.status(last, amount), nil
		case errors.Is(err, quipu.ErrOutOfBounds):
			status := p.status(last, quipu.Decimal{})
			return status, p.denial(&status, amount)
		case errors.Is(err, quipu.ErrIDReused):
			return s.replay(ctx, q, amount, id, calendar.Location)
		case !errors.Is(err, quipu.ErrPrecondition):
			return Status{}, err
		}
	}
	return Status{}, errUnstable
}

// replay returns the result of the consume that used id in another period. It writes nothing.
func (s Service) replay(ctx context.Context, q Quota, amount quipu.Decimal, id quipu.RequestID, loc *time.Location) (Status, error) {
	marker, err := s.storedResult(ctx, q.periodOp(id))
	if err != nil {
		return Status{}, err
	}
	p := period{q, time.Unix(marker.Value.Whole, 0).In(loc), time.UnixMilli(marker.ExpireAt).In(loc)}
	result, err := s.storedResult(ctx, p.consumeOps(amount, id)...)
	if err != nil {
		return Status{}, err
	}
	return p.status(result, amount), nil
}

// storedResult returns the original result of the last operation, if all of ops are retries. It never applies them,
// because its watch always fails, and a store checks watches only for a group that is not a replay.
func (s Service) storedResult(ctx context.Context, ops ...quipu.Op) (*quipu.Result, error) {
	never := store.Watch{Tenant: ops[0].Tenant, Name: prefix + "never", If: quipu.Precondition{Kind: quipu.IfExists}}
	results, err := metering.Commit(ctx, s.Backend, ops, never)
	if errors.Is(err, quipu.ErrIDReused) || errors.Is(err, quipu.ErrPrecondition) {
		return nil, errIDReused
	}
	return &results[len(results)-1], err
}

// Check returns the status of the current period, and writes nothing. If amount is positive and Consume would deny it,
// Check also returns that denial.
func (s Service) Check(ctx context.Context, q Quota, amount quipu.Decimal) (Status, error) {
	if err := q.validate(); err != nil {
		return Status{}, err
	}
	if amount.Sign() < 0 {
		return Status{}, quipu.Invalid("amount", "must not be negative, but is %v", amount)
	}
	for range maxAttempts {
		calendar, err := metering.ReadCalendar(ctx, s.Backend, s.Config, q.Tenant)
		if err != nil {
			return Status{}, err
		}
		p := q.periodAt(calendar.Now, calendar.Location)
		used, err := metering.ReadOne(ctx, s.Backend, quipu.Op{Kind: quipu.KindGet, Tenant: q.Tenant, Name: p.counter()})
		if err != nil {
			return Status{}, err
		}
		switch status := p.status(used, quipu.Decimal{}); {
		case status.ResetInMs == 0: // the period ended between the two reads
		case amount.Cmp(status.Remaining) > 0:
			return status, p.denial(&status, amount)
		default:
			return status, nil
		}
	}
	return Status{}, errUnstable
}

// Refund subtracts a positive amount from the period that begins at start, but stops at zero. It refunds nothing if
// the period is unused or its counter has expired. A retry with the same nonzero id refunds nothing further.
func (s Service) Refund(ctx context.Context, q Quota, start time.Time, amount quipu.Decimal, id quipu.RequestID) (Status, error) {
	if err := q.validateWrite(amount); err != nil {
		return Status{}, err
	}
	if year := start.UTC().Year(); year < minYear || year > maxYear {
		return Status{}, quipu.Invalid("period", "is in the year %d: must be from %d to %d", year, minYear, maxYear)
	}
	calendar, err := metering.ReadCalendar(ctx, s.Backend, s.Config, q.Tenant)
	if err != nil {
		return Status{}, err
	}
	p := q.periodAt(start, calendar.Location)
	if !p.start.Equal(start) {
		return Status{}, quipu.Invalid("period", "is not the start of a period: that %v begins at %s in the time zone %v",
			q.Step, p.start.Format(time.RFC3339), calendar.Location)
	}
	results, err := metering.Commit(ctx, s.Backend, p.refundOps(amount, id))
	if errors.Is(err, quipu.ErrIDReused) {
		err = errIDReused
	}
	if err != nil {
		return Status{}, err
	}
	last := &results[len(results)-1]
	refunded, _ := last.Old.Sub(last.Value) // neither is negative
	return p.status(last, refunded), nil
}

func (q Quota) validate() error {
	if err := quipu.ValidateTenant(q.Tenant); err != nil {
		return err
	}
	if q.Step < metering.Minute || q.Step > metering.Month {
		return quipu.Invalid("step", "must be minute, hour, day or month")
	}
	if q.Limit.Sign() < 0 {
		return quipu.Invalid("limit", "must not be negative, but is %v", q.Limit)
	}
	return quipu.ValidateName(q.Name)
}

func (q Quota) validateWrite(amount quipu.Decimal) error {
	if quipu.IsReserved(q.Tenant) {
		return &quipu.Error{Code: quipu.CodeReserved, Field: "tenant"}
	}
	if amount.Sign() <= 0 {
		return quipu.Invalid("amount", "must be positive, but is %v", amount)
	}
	return q.validate()
}

func (q Quota) marker() string { return prefix + q.Step.String() + "/current/" + q.Name }

// op returns a write to one of the quota's counters.
func (q Quota) op(kind quipu.Kind, name string, id quipu.RequestID, ordinal uint32, options quipu.Options) quipu.Op {
	if !id.IsZero() {
		options.ID = id
		options.ID.Ordinal = ordinal
	}
	return quipu.Op{Kind: kind, Tenant: q.Tenant, Name: name, Options: &options}
}

// periodOp returns an operation that is the same in every period, so any retry can replay it. Its result has the
// marker's value and expiry, which are the start and end of the period. It fails if that period has ended.
func (q Quota) periodOp(id quipu.RequestID) quipu.Op {
	return q.op(quipu.KindAdd, q.marker(), id, ordinalPeriod, quipu.Options{If: quipu.Precondition{Kind: quipu.IfExists}})
}

// period is one period of a quota.
type period struct {
	Quota
	start, end time.Time
}

func (q Quota) periodAt(t time.Time, loc *time.Location) period {
	start, end := q.Step.Period(t, loc)
	return period{q, start, end}
}

func (p period) counter() string {
	return prefix + p.Step.String() + "/" + strconv.FormatInt(p.start.Unix(), 10) + "/" + p.Name
}

// consumeOps returns the group for a consume. If it commits after the end of the period, the marker expires at once
// and periodOp rejects the group. The counter of a period that has ended therefore never grows.
func (p period) consumeOps(amount quipu.Decimal, id quipu.RequestID) []quipu.Op {
	mark := p.op(quipu.KindSet, p.marker(), id, ordinalConsume, quipu.Options{Expiry: expireAt(p.end)})
	mark.Value = quipu.Int(p.start.Unix())
	add := p.op(quipu.KindAdd, p.counter(), id, ordinalConsume, quipu.Options{Expiry: expireAt(p.end.Add(retention[p.Step]))})
	add.Value = amount
	add.Options.Upper = new(p.Limit)
	return []quipu.Op{mark, p.periodOp(id), add}
}

// refundOps returns the group for a refund. The operation on the marker only records the request ID, so that the ID
// cannot refund a second period.
func (p period) refundOps(amount quipu.Decimal, id quipu.RequestID) []quipu.Op {
	// Every existing counter has an expiry, so this removes only a counter that the refund itself has created. Unlike
	// a precondition, it lets a refund of nothing succeed and store its ID.
	removeIfNew := expireAt(time.UnixMilli(1))
	removeIfNew.Cond = quipu.ExpiryIfNone
	downToZero := quipu.Options{Expiry: removeIfNew, Lower: new(quipu.Int(0)), Saturate: true}
	subtract := p.op(quipu.KindAdd, p.counter(), id, ordinalRefund, downToZero)
	negated, _ := quipu.Decimal{}.Sub(amount) // amount is positive
	subtract.Value = negated
	return []quipu.Op{p.op(quipu.KindExpire, p.marker(), id, ordinalRefund, quipu.Options{Expiry: removeIfNew}), subtract}
}

func expireAt(t time.Time) quipu.Expiry {
	return quipu.Expiry{Mode: quipu.ExpirySet, Absolute: true, Ms: t.UnixMilli()}
}

// status converts the result of an operation on the period's counter.
func (p period) status(r *quipu.Result, amount quipu.Decimal) Status {
	s := Status{
		Period: p.start, ResetAt: p.end, ResetInMs: max(p.end.UnixMilli()-r.Now, 0),
		Limit: p.Limit, Used: r.Value, Applied: amount, Replayed: r.Replayed,
	}
	if s.Used.Cmp(p.Limit) < 0 {
		s.Remaining, _ = p.Limit.Sub(s.Used) // neither is negative
	}
	return s
}

// denial returns the error for an amount that exceeds the remainder. Its Field is set only if waiting cannot help.
func (p period) denial(s *Status, amount quipu.Decimal) error {
	if amount.Cmp(p.Limit) > 0 {
		message := fmt.Sprintf("amount %v is above the limit of %v per %v, so it can never be granted", amount, p.Limit, p.Step)
		return &quipu.Error{Code: quipu.CodeQuotaExceeded, Field: "amount", Message: message}
	}
	return &quipu.Error{Code: quipu.CodeQuotaExceeded, Message: fmt.Sprintf(
		"quota exceeded: %v requested, but %v of %v remaining until %s", amount, s.Remaining, p.Limit, s.ResetAt.Format(time.RFC3339))}
}
