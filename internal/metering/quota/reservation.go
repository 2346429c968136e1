package quota

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/client"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/naming"
	"github.com/quipudb/quipu/internal/store"
)

// Reservation describes a reservation, and the periods in which it was made.
type Reservation = client.Reservation

// The fields of a reservation's hash. Only settledField is written later, and only once.
const (
	amountField  = "amount"
	expiryField  = "expiry" // a Unix time
	settledField = "settled"
	// quotaPrefix starts the field "quota/INDEX/STEP/NAME" of each quota, whose value is the end of the period. INDEX is one
	// digit, which keeps the order of the request.
	quotaPrefix = "quota/"
)

// Reserve holds a positive amount in the current period of each quota, until it is settled or timeoutMs has passed. If the
// amount exceeds the remainder of any quota, Reserve changes nothing and returns a *Denial.
//
// A retry succeeds only while the reservation is open. Later, Reserve returns it with quipu.CodeReservationClosed.
func (s Service) Reserve(
	ctx context.Context, tenant, id string, quotas []Quota, amount quipu.Decimal, timeoutMs int64,
) (Reservation, error) {
	if err := validateID(id); err != nil {
		return Reservation{}, err
	}
	if err := validateAdmission(quotas, amount); err != nil {
		return Reservation{}, err
	}
	if maxMs := limit.MaxReservationTimeout.Milliseconds(); timeoutMs < 1 || timeoutMs > maxMs {
		return Reservation{}, quipu.Invalid("timeoutMs", "must be between 1 and %d, not %d", maxMs, timeoutMs)
	}
	req := request{Action: reserve, ID: id, Quotas: quotas, Amount: amount, TimeoutMs: timeoutMs}
	reply, _, err := s.call(ctx, tenant, &req, quipu.RequestID{})
	return reply.Reservation, err
}

// Settle ends a reservation, even an expired one, and adds the real amount to its periods, whatever their limits. A retry
// changes nothing. If the reservation was settled with another amount, Settle returns it with quipu.CodeReservationClosed.
func (s Service) Settle(ctx context.Context, tenant, id string, amount quipu.Decimal) (Reservation, error) {
	if err := validateID(id); err != nil {
		return Reservation{}, err
	}
	if err := validateNotNegative(amount); err != nil {
		return Reservation{}, err
	}
	reply, _, err := s.call(ctx, tenant, &request{Action: settle, ID: id, Amount: amount}, quipu.RequestID{})
	return reply.Reservation, err
}

// Reservation returns a reservation in any state, and writes nothing.
func (s Service) Reservation(ctx context.Context, tenant, id string) (Reservation, error) {
	if err := validateID(id); err != nil {
		return Reservation{}, err
	}
	v, err := s.view(ctx, tenant)
	if err != nil {
		return Reservation{}, err
	}
	r, err := v.loadReservation(id)
	if err != nil {
		return Reservation{}, err
	}
	if r == nil {
		return Reservation{}, notFound(id)
	}
	return v.describe(r), nil
}

func validateID(id string) error {
	if !naming.IsValid(id) {
		return quipu.Invalid("id", "must be 1 to %d bytes of UTF-8 without control characters", naming.MaxBytes)
	}
	return nil
}

func notFound(id string) error {
	return &quipu.Error{Code: quipu.CodeNoReservation, Message: fmt.Sprintf(
		"the reservation %q does not exist: it was never admitted, or its timeout passed more than %.0f hours ago", id, limit.SettleTime.Hours())}
}

// reservation is the stored form of a Reservation.
type reservation struct {
	id              string
	state           client.ReservationState
	amount, settled quipu.Decimal
	expiry          int64 // Unix time
	periods         []*period
}

func (r *reservation) settleBy() time.Time { return time.Unix(r.expiry, 0).Add(limit.SettleTime) }

func (r *reservation) setSettled(amount quipu.Decimal) {
	r.state, r.settled = client.ReservationSettled, amount
	if amount.Sign() == 0 {
		r.state = client.ReservationCanceled
	}
}

// loadReservation reads a reservation and its periods. It returns nil if the reservation does not exist.
func (v *view) loadReservation(id string) (*reservation, error) {
	r := &reservation{id: id, state: client.ReservationExpired}
	err := v.scanFields(reservationPrefix+id, "", func(e *store.ListEntry) error {
		switch parts := strings.SplitN(e.Name, "/", 4); {
		case e.Name == amountField:
			r.amount = e.Value
		case e.Name == expiryField:
			r.expiry = e.Value.Whole
		case len(parts) == 4:
			step, _ := metering.ParseStep(parts[2])
			r.periods = append(r.periods, newPeriod(Quota{Name: parts[3], Step: step}, e.Value.Whole))
		}
		return nil
	})
	if err != nil || r.periods == nil {
		return nil, err
	}
	results, err := v.read(
		quipu.Op{Kind: quipu.KindGetField, Name: reservationPrefix + id, Member: settledField},
		quipu.Op{Kind: quipu.KindGet, Name: openPrefix + id})
	if err != nil {
		return nil, err
	}
	if settled, open := &results[0], &results[1]; settled.MemberExisted {
		r.setSettled(settled.Value)
	} else if open.Existed {
		r.state = client.ReservationOpen
	}
	return r, v.load(r.periods...)
}

func (v *view) describe(r *reservation) Reservation {
	return Reservation{
		ID: r.id, State: r.state, Amount: r.amount, Settled: r.settled,
		ExpiresAt: v.localTime(r.expiry), SettleBy: r.settleBy().In(v.Location), Quotas: v.statuses(r.periods),
	}
}

// replay returns the result of a request that repeats an earlier one.
func (v *view) replay(r *reservation) (Reservation, error) {
	out := v.describe(r)
	out.Replayed = true
	return out, nil
}

func (t *transaction) reserve(req *request) (Reservation, error) {
	switch r, err := t.loadReservation(req.ID); {
	case err != nil:
		return Reservation{}, err
	case r != nil:
		return t.reserveAgain(r, req)
	}
	periods, err := t.admit(req)
	if err != nil {
		return Reservation{}, err
	}
	// Rounding up to a second lets reservations share a hold, which bounds the size of a period's hash.
	expiry := (t.Now.UnixMilli() + req.TimeoutMs + 999) / 1000
	r := &reservation{id: req.ID, state: client.ReservationOpen, amount: req.Amount, expiry: expiry, periods: periods}
	name := reservationPrefix + r.id
	for i, p := range periods {
		t.write(quipu.Op{Kind: quipu.KindAddField, Name: p.names.holds, Member: holdField(expiry), Value: r.amount})
		p.reserved, _ = p.reserved.Add(r.amount) // the sum is within the limit
		p.noteHold(expiry)
		p.keepUntil(time.Unix(p.end, 0).Add(limit.MaxReservationTimeout + limit.SettleTime)) // enough for any reservation
		t.save(p)
		t.setField(name, fmt.Sprintf("%s%d/%v/%s", quotaPrefix, i, p.quota.Step, p.quota.Name), quipu.Int(p.end))
	}
	t.setField(name, amountField, r.amount)
	t.setField(name, expiryField, quipu.Int(expiry))
	t.write(quipu.Op{Kind: quipu.KindExpire, Name: name, Options: expireAt(r.settleBy())})
	t.write(quipu.Op{Kind: quipu.KindSet, Name: openPrefix + r.id, Value: r.amount, Options: expireAt(time.Unix(expiry, 0))})
	return t.describe(r), nil
}

// reserveAgain handles a request to reserve with the ID of r.
func (t *transaction) reserveAgain(r *reservation, req *request) (Reservation, error) {
	sameQuota := func(p *period, q Quota) bool { return q.is(p.quota) }
	switch {
	case r.amount != req.Amount || !slices.EqualFunc(r.periods, req.Quotas, sameQuota):
		return Reservation{}, &quipu.Error{Code: quipu.CodeIDReused, Message: fmt.Sprintf(
			"the reservation %q already exists with another amount or other quotas; use a new ID", r.id)}
	case r.state != client.ReservationOpen:
		return t.describe(r), &quipu.Error{Code: quipu.CodeReservationClosed, Message: fmt.Sprintf(
			"the reservation %q is %s and holds nothing; to reserve again, use a new ID", r.id, r.state)}
	}
	return t.replay(r)
}

func (t *transaction) settle(req *request) (Reservation, error) {
	r, err := t.loadReservation(req.ID)
	switch {
	case err != nil:
		return Reservation{}, err
	case r == nil:
		return Reservation{}, notFound(req.ID)
	case r.state == client.ReservationOpen, r.state == client.ReservationExpired:
	case r.settled == req.Amount:
		return t.replay(r)
	default:
		return t.describe(r), &quipu.Error{Code: quipu.CodeReservationClosed, Message: fmt.Sprintf(
			"the reservation %q was already settled with the amount %v", r.id, r.settled)}
	}
	for _, p := range r.periods {
		var ok bool
		if p.used, ok = p.used.Add(req.Amount); !ok {
			return Reservation{}, &quipu.Error{Code: quipu.CodeOverflow, Message: fmt.Sprintf(
				"amount %v would take the usage of the quota %q to 2^63 or more", req.Amount, p.quota.Name)}
		}
		if r.state == client.ReservationOpen {
			if err := t.release(p, r); err != nil {
				return Reservation{}, err
			}
		}
		t.save(p)
	}
	t.setField(reservationPrefix+r.id, settledField, req.Amount)
	t.write(quipu.Op{Kind: quipu.KindDelete, Name: openPrefix + r.id})
	r.setSettled(req.Amount)
	return t.describe(r), nil
}

// release subtracts an open reservation from its hold in p.
func (t *transaction) release(p *period, r *reservation) error {
	hold := holdField(r.expiry)
	results, err := t.read(quipu.Op{Kind: quipu.KindGetField, Name: p.names.holds, Member: hold})
	if err != nil {
		return err
	}
	if rest := remainder(results[0].Value, r.amount); rest.Sign() > 0 {
		t.setField(p.names.holds, hold, rest)
	} else {
		t.write(quipu.Op{Kind: quipu.KindRemoveField, Name: p.names.holds, Member: hold})
	}
	p.reserved = remainder(p.reserved, r.amount)
	if p.reserved.Sign() == 0 && p.firstExpiry > t.Now.Unix() { // no hold is left, not even an expired one
		p.firstExpiry = 0
	}
	return nil
}
