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
//	q/period/PERIOD/start  a counter: the Unix time at which the period starts
//	q/period/PERIOD/date   a counter: Quota.StartDate of the last admitted request, as a Unix time
//	q/period/PERIOD/limit  a counter: the limit of the last admitted request
//	q/period/PERIOD/used   a counter: the consumed and settled amounts
//	q/period/PERIOD/holds  a hash: the reserved amounts, if the period has had a reservation (period.go)
//	q/reservation/ID       a hash: a reservation, until the time to settle it ends (reservation.go)
//	q/open/ID              a counter: the first amount of a reservation, until it is settled or expires
//
// All of them expire, except for those of a quota with the step total.
package quota

import (
	"context"
	"fmt"
	"math"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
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
	StartDate time.Time
	// Amount is what the request checks, uses, holds, settles or sets.
	Amount quipu.Decimal
}

// Validate returns a *quipu.Error that names the invalid field, if there is one.
func (q Quota) Validate() error {
	switch {
	case len(q.Name) > limit.QuotaNameBytes:
		return quipu.Invalid("name", "has %d bytes: the limit is %d", len(q.Name), limit.QuotaNameBytes)
	case q.Step < metering.Minute || q.Step > metering.Total:
		return quipu.Invalid("step", "must be minute, hour, day, week, month, year or total")
	case q.Limit.Sign() < 0:
		return quipu.Invalid("limit", "must not be negative, but is %v", q.Limit)
	case !q.StartDate.IsZero() && (q.Step < metering.Week || q.Step > metering.Year):
		return quipu.Invalid("startDate", "is allowed only for the steps week, month and year, not %v", q.Step)
	}
	return quipu.ValidateName(q.Name)
}

// String returns the name and the step, for messages.
func (q Quota) String() string { return fmt.Sprintf("%q %s", q.Name, perStep(q.Step.String())) }

// perStep returns a phrase such as "per day".
func perStep(step string) string {
	if step == metering.Total.String() {
		return "in total"
	}
	return "per " + step
}

// is reports whether q and other are the same quota, whatever their settings.
func (q Quota) is(other Quota) bool { return q.Name == other.Name && q.Step == other.Step }

func (q Quota) latestName() string { return latestPrefix + q.Name + " " + q.Step.String() }

// Status describes one period of a quota. Its times are in the tenant's time zone.
type Status = quipu.QuotaStatus

// Denial is the error for an amount that exceeds the remainder of a quota. It matches quipu.ErrQuotaExceeded.
type Denial struct {
	Status Status
	Amount quipu.Decimal
}

func (d *Denial) Error() string { return d.Unwrap().Error() }

// Unwrap returns a *quipu.Error, whose Field is set only if the amount is above the limit.
func (d *Denial) Unwrap() error {
	s := &d.Status
	if d.Amount.Cmp(s.Limit) > 0 {
		return &quipu.Error{Code: quipu.CodeQuotaExceeded, Field: "amount", Message: fmt.Sprintf(
			"amount %v is above the limit of %v %s of the quota %q, so waiting cannot help", d.Amount, s.Limit, perStep(s.Step), s.Name)}
	}
	message := fmt.Sprintf("quota %q exceeded: %v requested, but %v of %v %s remaining",
		s.Name, d.Amount, s.Remaining, s.Limit, perStep(s.Step))
	if d.waitMs() == 0 {
		message += fmt.Sprintf(" while open reservations hold %v", s.Reserved)
	} else if !s.ResetAt.IsZero() {
		message += " until " + s.ResetAt.Format(time.RFC3339)
	}
	return &quipu.Error{Code: quipu.CodeQuotaExceeded, Message: message}
}

// waitMs returns the least time until the amount can fit, or the largest value if waiting cannot help.
func (d *Denial) waitMs() int64 {
	s := &d.Status
	switch {
	case d.Amount.Cmp(remainder(s.Limit, s.Used)) <= 0:
		return 0 // only reservations are in the way, and they can end at any time
	case d.Amount.Cmp(s.Limit) > 0, s.ResetAt.IsZero():
		return math.MaxInt64
	}
	return s.ResetInMs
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
	// Call commits store.KindCall operations of one tenant in order, and returns their results and replies.
	Call(ctx context.Context, ops []store.Op) ([]store.Result, []string)
	store.Reader
}

// Service executes quota requests. It holds no state, and is safe for concurrent use. The caller must validate the tenant.
// Its errors wrap a *quipu.Error, or are those of a failed read. Only quipu.CodeUnknown means that a write may have been applied.
type Service struct {
	Backend Backend
	Config  *metering.Config
}

// Check returns the status of the current period, and writes nothing. If Consume would deny q.Amount, it also returns a *Denial.
func (s Service) Check(ctx context.Context, tenant string, q Quota) (Status, error) {
	if err := q.Validate(); err != nil {
		return Status{}, err
	}
	if err := validateNotNegative("amount", q.Amount); err != nil {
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
	return v.status(p), v.check(p, q.Amount)
}

func (s Service) view(ctx context.Context, tenant string) (*view, error) {
	calendar, err := metering.ReadCalendar(ctx, s.Backend, s.Config, tenant)
	if err != nil {
		return nil, err
	}
	return &view{ctx, s.Backend, calendar}, nil
}
