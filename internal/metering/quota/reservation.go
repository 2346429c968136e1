package quota

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/store"
)

// Reservation describes a reservation, and the periods in which it was made.
type Reservation = quipu.Reservation

// The fields of a reservation's hash. INDEX is one digit, which numbers the quotas in the order of the request. Only the settled
// amounts are written later, and only once.
const (
	expiryField   = "expiry"   // a Unix time
	quotaPrefix   = "quota/"   // quota/INDEX/STEP/NAME is the end of the period
	amountPrefix  = "amount/"  // amount/INDEX is the reserved amount
	settledPrefix = "settled/" // settled/INDEX is the real amount
)

// Reservation returns a reservation in any state, and writes nothing.
func (s Service) Reservation(ctx context.Context, tenant, id string) (*Reservation, error) {
	if err := validateID(id); err != nil {
		return nil, err
	}
	v, err := s.view(ctx, tenant)
	if err != nil {
		return nil, err
	}
	r, err := v.loadReservation(id)
	if err != nil {
		return nil, err
	}
	if r == nil {
		return nil, notFound(id)
	}
	return v.describe(r), nil
}

func validateID(id string) error {
	if !quipu.IsValidName(id) {
		return quipu.Invalid("id", "must be 1 to %d bytes of UTF-8 without control characters", quipu.MaxNameBytes)
	}
	return nil
}

func notFound(id string) error {
	return &quipu.Error{Code: quipu.CodeNoReservation, Message: fmt.Sprintf(
		"the reservation %q does not exist: it was never admitted, or its timeout passed more than %.0f hours ago", id, limit.SettleTime.Hours())}
}

// reservation is the stored form of a Reservation.
type reservation struct {
	id      string
	state   quipu.ReservationState
	expiry  int64           // Unix time
	periods []*period       // their quotas have the reserved amounts
	settled []quipu.Decimal // by period; nil until the reservation is settled
}

func (r *reservation) settleBy() time.Time { return time.Unix(r.expiry, 0).Add(limit.SettleTime) }

func (r *reservation) setSettled(amounts []quipu.Decimal) {
	r.state, r.settled = quipu.ReservationCanceled, amounts
	if slices.ContainsFunc(amounts, func(amount quipu.Decimal) bool { return amount.Sign() > 0 }) {
		r.state = quipu.ReservationSettled
	}
}

// loadReservation reads a reservation and its periods. It returns nil if the reservation does not exist.
func (v *view) loadReservation(id string) (*reservation, error) {
	r := &reservation{id: id, state: quipu.ReservationExpired}
	var amounts []quipu.Decimal
	err := v.scanFields(reservationPrefix+id, "", func(e *store.ListEntry) error {
		switch parts := strings.SplitN(e.Name, "/", 4); {
		case strings.HasPrefix(e.Name, amountPrefix):
			amounts = append(amounts, e.Value)
		case e.Name == expiryField:
			r.expiry = e.Value.Floor()
		case len(parts) == 4:
			step, _ := metering.ParseStep(parts[2])
			r.periods = append(r.periods, newPeriod(Quota{Name: parts[3], Step: step}, e.Value.Floor()))
		}
		return nil
	})
	if err != nil || r.periods == nil {
		return nil, err
	}
	if len(amounts) != len(r.periods) {
		return nil, &quipu.Error{Code: quipu.CodeWrongKind, Message: fmt.Sprintf(
			"the reservation %q is incomplete, or in the format of an earlier build", id)}
	}
	// A scan is not from a single point in time, so read the parts that can change together.
	ops := []store.Op{{Kind: store.KindGet, Name: openPrefix + id}}
	for i, p := range r.periods {
		p.quota.Amount = amounts[i]
		ops = append(ops, store.Op{Kind: store.KindGetField, Name: reservationPrefix + id, Member: settledPrefix + strconv.Itoa(i)})
	}
	results, err := v.read(ops...)
	if err != nil {
		return nil, err
	}
	var settled []quipu.Decimal
	for _, field := range results[1:] {
		settled = append(settled, field.Value)
	}
	if results[1].MemberExisted {
		r.setSettled(settled)
	} else if results[0].Existed {
		r.state = quipu.ReservationOpen
	}
	return r, v.load(r.periods...)
}

func (v *view) describe(r *reservation) *Reservation {
	quotas := make([]quipu.ReservedQuota, len(r.periods))
	for i, p := range r.periods {
		quotas[i] = quipu.ReservedQuota{QuotaStatus: v.status(p), Amount: p.quota.Amount}
	}
	for i, amount := range r.settled {
		quotas[i].Settled = amount
	}
	return &Reservation{
		ID: r.id, State: r.state, Amount: quotas[0].Amount, Settled: quotas[0].Settled,
		ExpiresAt: v.localTime(r.expiry), SettleBy: r.settleBy().In(v.Location), Quotas: quotas,
	}
}

// replay returns the result of a request that repeats an earlier one.
func (v *view) replay(r *reservation) (*Reservation, error) {
	out := v.describe(r)
	out.Replayed = true
	return out, nil
}

func (t *transaction) reserve(req *Request) (*Reservation, error) {
	switch r, err := t.loadReservation(req.ReservationID); {
	case err != nil:
		return nil, err
	case r != nil:
		return t.reserveAgain(r, req)
	}
	periods, err := t.admit(req.Quotas)
	if err != nil {
		return nil, err
	}
	// Rounding up to a second lets reservations share a hold, which bounds the size of a period's hash.
	expiry := (t.Now.UnixMilli() + req.TimeoutMs + 999) / 1000
	r := &reservation{id: req.ReservationID, state: quipu.ReservationOpen, expiry: expiry, periods: periods}
	name := reservationPrefix + r.id
	for i, p := range periods {
		t.write(store.Op{Kind: store.KindAddField, Name: p.names.holds, Member: holdField(expiry), Value: p.quota.Amount})
		p.reserved, _ = p.reserved.Add(p.quota.Amount) // the sum is within the limit
		p.noteHold(expiry)
		p.keepUntil(time.Unix(p.end, 0).Add(limit.MaxReservationTimeout + limit.SettleTime)) // enough for any reservation
		t.save(p)
		t.setField(name, fmt.Sprintf("%s%d/%v/%s", quotaPrefix, i, p.quota.Step, p.quota.Name), quipu.Int(p.end))
		t.setField(name, amountPrefix+strconv.Itoa(i), p.quota.Amount)
	}
	t.setField(name, expiryField, quipu.Int(expiry))
	t.write(store.Op{Kind: store.KindExpire, Name: name, Options: expireAt(r.settleBy())})
	t.write(store.Op{Kind: store.KindSet, Name: openPrefix + r.id, Value: req.Quotas[0].Amount, Options: expireAt(time.Unix(expiry, 0))})
	return t.describe(r), nil
}

// reserveAgain handles a request to reserve with the ID of r.
func (t *transaction) reserveAgain(r *reservation, req *Request) (*Reservation, error) {
	sameQuota := func(p *period, q Quota) bool { return q.is(p.quota) && q.Amount == p.quota.Amount }
	switch {
	case !slices.EqualFunc(r.periods, req.Quotas, sameQuota):
		return nil, &quipu.Error{Code: quipu.CodeIDReused, Message: fmt.Sprintf(
			"the reservation %q already exists with other amounts or other quotas; use a new ID", r.id)}
	case r.state != quipu.ReservationOpen:
		return t.describe(r), &quipu.Error{Code: quipu.CodeReservationClosed, Message: fmt.Sprintf(
			"the reservation %q is %s and holds nothing; to reserve again, use a new ID", r.id, r.state)}
	}
	return t.replay(r)
}

func (t *transaction) settle(req *Request) (*Reservation, error) {
	r, err := t.loadReservation(req.ReservationID)
	switch {
	case err != nil:
		return nil, err
	case r == nil:
		return nil, notFound(req.ReservationID)
	}
	amounts, err := r.realAmounts(req)
	switch {
	case err != nil:
		return nil, err
	case r.settled == nil:
	case slices.Equal(r.settled, amounts):
		return t.replay(r)
	default:
		return t.describe(r), &quipu.Error{Code: quipu.CodeReservationClosed, Message: fmt.Sprintf(
			"the reservation %q was already settled with the amounts %v", r.id, r.settled)}
	}
	for i, p := range r.periods {
		t.setField(reservationPrefix+r.id, settledPrefix+strconv.Itoa(i), amounts[i])
		if !p.exists {
			continue // the quota was deleted, and must not come back
		}
		var ok bool
		if p.used, ok = p.used.Add(amounts[i]); !ok {
			return nil, &quipu.Error{Code: quipu.CodeOverflow, Message: fmt.Sprintf(
				"amount %v would take the usage of the quota %q to 2^63 or more", amounts[i], p.quota.Name)}
		}
		if r.state == quipu.ReservationOpen {
			if err := t.release(p, r); err != nil {
				return nil, err
			}
		}
		t.save(p)
	}
	t.write(store.Op{Kind: store.KindDelete, Name: openPrefix + r.id})
	r.setSettled(amounts)
	return t.describe(r), nil
}

// realAmounts returns the amount that a request to settle has for each period of r.
func (r *reservation) realAmounts(req *Request) ([]quipu.Decimal, error) {
	for i, q := range req.Quotas {
		if !slices.ContainsFunc(r.periods, func(p *period) bool { return q.is(p.quota) }) {
			return nil, quipu.Invalid(fmt.Sprint("quotas/", i), "is %v, which is not a quota of the reservation %q", q, r.id)
		}
	}
	amounts := make([]quipu.Decimal, len(r.periods))
	var unlisted *Quota // the last one that got the default amount
	for i, p := range r.periods {
		switch j := slices.IndexFunc(req.Quotas, p.quota.is); {
		case j >= 0:
			amounts[i] = req.Quotas[j].Amount
		case req.DefaultAmount == nil:
			return nil, quipu.Invalid("amount", "is missing for %v, which is a quota of the reservation %q", p.quota, r.id)
		case unlisted != nil && unlisted.Amount != p.quota.Amount && req.DefaultAmount.Sign() != 0:
			// Otherwise, to settle "1 request and 500 tokens" with 420 would count 420 requests.
			return nil, quipu.Invalid("amount", "cannot settle both %v and %v, which are quotas of the reservation %q with "+
				"different amounts; give each its own amount", *unlisted, p.quota, r.id)
		default:
			amounts[i], unlisted = *req.DefaultAmount, &p.quota
		}
	}
	return amounts, nil
}

// release subtracts an open reservation from its hold in p.
func (t *transaction) release(p *period, r *reservation) error {
	hold := holdField(r.expiry)
	results, err := t.read(store.Op{Kind: store.KindGetField, Name: p.names.holds, Member: hold})
	if err != nil {
		return err
	}
	if rest := remainder(results[0].Value, p.quota.Amount); rest.Sign() > 0 {
		t.setField(p.names.holds, hold, rest)
	} else {
		t.write(store.Op{Kind: store.KindRemoveField, Name: p.names.holds, Member: hold})
	}
	p.reserved = remainder(p.reserved, p.quota.Amount)
	if p.reserved.Sign() == 0 && p.firstExpiry > t.Now.Unix() { // no hold is left, not even an expired one
		p.firstExpiry = 0
	}
	return nil
}
