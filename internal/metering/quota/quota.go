// Package quota limits the amount that may be used per period of a tenant's calendar.
//
// A quota is identified by its tenant, name and step. Each request passes the limit. A request either consumes an amount, or
// reserves an estimate and later settles the real amount.
//
// Every write is one store.Call, which an [Evaluator] runs on the node that orders the tenant's writes. It reads and
// updates several quotas atomically, and never conflicts with another request. Reads bypass the log.
//
// The state has these hidden names. PERIOD stands for END/STEP/NAME, where END is the Unix time at which the period ends.
//
//	q/latest/NAME STEP     a counter: END of the last period in which the quota admitted a request
//	q/period/PERIOD/start  a counter: the start of the period, and the quota's start date (period.go)
//	q/period/PERIOD/limit  a counter: the limit of the last admitted request
//	q/period/PERIOD/used   a counter: the consumed and settled amounts
//	q/period/PERIOD/holds  a hash: the reserved amounts, if the period has had a reservation (period.go)
//	q/reservation/ID       a hash: a reservation, until the time to settle it ends (reservation.go)
//	q/open/ID              a counter: the amount of a reservation, until it is settled or expires
package quota

import (
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/client"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/naming"
	"github.com/quipudb/quipu/internal/store"
)

const (
	prefix            = naming.HiddenPrefix + "q/"
	latestPrefix      = prefix + "latest/"
	periodPrefix      = prefix + "period/"
	reservationPrefix = prefix + "reservation/"
	openPrefix        = prefix + "open/"
)

// Quota identifies a quota within a tenant, and holds its settings for one request.
type Quota struct {
	Name  string
	Step  metering.Step
	Limit quipu.Decimal
	// StartDate, unless it is zero, is a date in UTC on which a week, month or year starts.
	StartDate time.Time `json:",omitzero"`
}

// Validate returns a *quipu.Error that names the invalid field, if there is one.
func (q Quota) Validate() error {
	switch {
	case len(q.Name) > limit.QuotaNameBytes:
		return quipu.Invalid("name", "has %d bytes: the limit is %d", len(q.Name), limit.QuotaNameBytes)
	case q.Step < metering.Minute || q.Step > metering.Year:
		return quipu.Invalid("step", "must be minute, hour, day, week, month or year")
	case q.Limit.Sign() < 0:
		return quipu.Invalid("limit", "must not be negative, but is %v", q.Limit)
	case !q.StartDate.IsZero() && q.Step < metering.Week:
		return quipu.Invalid("startDate", "is allowed only for the steps week, month and year, not %v", q.Step)
	}
	return quipu.ValidateName(q.Name)
}

// is reports whether q and other are the same quota, whatever their settings.
func (q Quota) is(other Quota) bool { return q.Name == other.Name && q.Step == other.Step }

func (q Quota) latestName() string { return latestPrefix + q.Name + " " + q.Step.String() }

// Status describes one period of a quota. Its times are in the tenant's time zone.
type Status = client.QuotaStatus

// Denial is the error for an amount that exceeds the remainder of a quota. It matches quipu.ErrQuotaExceeded.
type Denial struct {
	Status Status
	Amount quipu.Decimal
}

func (d *Denial) Error() string { return d.Unwrap().Error() }

// Unwrap returns a *quipu.Error, whose Field is set only if waiting cannot help.
func (d *Denial) Unwrap() error {
	s := &d.Status
	if d.Amount.Cmp(s.Limit) > 0 {
		return &quipu.Error{Code: quipu.CodeQuotaExceeded, Field: "amount", Message: fmt.Sprintf(
			"amount %v is above the limit of %v per %s of the quota %q, so it can never be granted", d.Amount, s.Limit, s.Step, s.Name)}
	}
	return &quipu.Error{Code: quipu.CodeQuotaExceeded, Message: fmt.Sprintf(
		"quota %q exceeded: %v requested, but %v of %v per %s remaining until %s",
		s.Name, d.Amount, s.Remaining, s.Limit, s.Step, s.ResetAt.Format(time.RFC3339))}
}

// RetryAfter returns the time until the period ends. It returns 0 if only reservations, which can end at any time, are in the way.
func (d *Denial) RetryAfter() time.Duration {
	if d.Amount.Cmp(remainder(d.Status.Limit, d.Status.Used)) <= 0 {
		return 0
	}
	return time.Duration(d.Status.ResetInMs) * time.Millisecond
}

// wait is like RetryAfter, but returns the longest duration if waiting cannot help.
func (d *Denial) wait() time.Duration {
	if d.Amount.Cmp(d.Status.Limit) > 0 {
		return math.MaxInt64
	}
	return d.RetryAfter()
}

// remainder returns total minus part, but at least 0. Neither may be negative.
func remainder(total, part quipu.Decimal) quipu.Decimal {
	if rest, _ := total.Sub(part); rest.Sign() > 0 {
		return rest
	}
	return quipu.Decimal{}
}

// Backend executes calls and reads. It is implemented by *pool.Pool and *pool.Router. Its store needs an [Evaluator].
type Backend interface {
	// Call commits a store.KindCall operation, and returns its result and reply.
	Call(ctx context.Context, op quipu.Op) (quipu.Result, string)
	store.Reader
}

// Service executes quota requests. It holds no state, and is safe for concurrent use. The caller must validate the tenant.
// Its errors wrap a *quipu.Error, or are those of a failed read. Only quipu.CodeUnknown means that a write may have been applied.
type Service struct {
	Backend Backend
	Config  *metering.Config
}

// Consume adds a positive amount to the current period of each quota. If it exceeds the remainder of any, Consume changes
// nothing and returns a *Denial. A retry with the same nonzero id returns the original result, even in a later period.
func (s Service) Consume(
	ctx context.Context, tenant string, quotas []Quota, amount quipu.Decimal, id quipu.RequestID,
) (client.Consumption, error) {
	if err := validateAdmission(quotas, amount); err != nil {
		return client.Consumption{}, err
	}
	reply, replayed, err := s.call(ctx, tenant, &request{Action: consume, Quotas: quotas, Amount: amount}, id)
	for i := range reply.Consumed {
		reply.Consumed[i].Name = quotas[i].Name
	}
	return client.Consumption{Quotas: reply.Consumed, Replayed: replayed}, err
}

func validateAdmission(quotas []Quota, amount quipu.Decimal) error {
	if len(quotas) == 0 || len(quotas) > limit.QuotasPerRequest {
		return quipu.Invalid("quotas", "has %d entries: must have 1 to %d", len(quotas), limit.QuotasPerRequest)
	}
	if amount.Sign() <= 0 {
		return quipu.Invalid("amount", "must be positive, but is %v", amount)
	}
	for i, q := range quotas {
		if err := q.Validate(); err != nil {
			return err
		}
		if slices.ContainsFunc(quotas[:i], q.is) {
			return quipu.Invalid("quotas", "has %q per %v more than once", q.Name, q.Step)
		}
	}
	return nil
}

func validateNotNegative(amount quipu.Decimal) error {
	if amount.Sign() < 0 {
		return quipu.Invalid("amount", "must not be negative, but is %v", amount)
	}
	return nil
}

// Check returns the status of the current period, and writes nothing. If Consume would deny the amount, it also returns a *Denial.
func (s Service) Check(ctx context.Context, tenant string, q Quota, amount quipu.Decimal) (Status, error) {
	if err := q.Validate(); err != nil {
		return Status{}, err
	}
	if err := validateNotNegative(amount); err != nil {
		return Status{}, err
	}
	v, err := s.view(ctx, tenant)
	if err != nil {
		return Status{}, err
	}
	p, err := v.currentPeriod(q)
	if err != nil {
		return Status{}, err
	}
	return v.status(p), v.check(p, amount)
}

func (s Service) view(ctx context.Context, tenant string) (*view, error) {
	calendar, err := metering.ReadCalendar(ctx, s.Backend, s.Config, tenant)
	if err != nil {
		return nil, err
	}
	return &view{ctx, s.Backend, calendar}, nil
}
