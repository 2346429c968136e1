package quotarules

import (
	"slices"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
)

// Reservation is an admitted Reserve request.
type Reservation struct {
	TTLMs     int64
	ExpiresAt int64
	// A reservation that is neither open nor settled has expired.
	IsOpen, IsSettled bool
	Parts             []Part // in the order of the request
}

// Part is one quota of a Reservation.
type Part struct {
	Key             string
	End             int64 // of the period in which it was reserved
	Amount, Settled quipu.Decimal
}

const (
	settleSeconds = int64(limit.SettleTime / time.Second)
	maxTTLSeconds = int64(limit.MaxReservationTTL / time.Second)
)

// SettleBy returns the time at which the reservation is forgotten.
func (r *Reservation) SettleBy() int64 { return r.ExpiresAt + settleSeconds }

func (r *Reservation) hasPart(key string) bool {
	return slices.ContainsFunc(r.Parts, func(p Part) bool { return p.Key == key })
}

// reservation omits r.IsOpen. That has a name of its own, which expires.
func (e encoder) reservation(r *Reservation) encoder {
	e = e.int(r.TTLMs).int(r.ExpiresAt).flag(r.IsSettled).int(int64(len(r.Parts)))
	for _, part := range r.Parts {
		e = e.text(part.Key).int(part.End).amount(part.Amount).amount(part.Settled)
	}
	return e
}

func (d *decoder) reservation() *Reservation {
	r := &Reservation{TTLMs: d.int(), ExpiresAt: d.time(), IsSettled: d.flag()}
	for range d.intIn(1, limit.QuotasPerRequest) {
		part := Part{Key: d.text(maxKeyBytes), End: d.time(), Amount: d.amount(), Settled: d.amount()}
		if r.hasPart(part.Key) {
			d.fail()
		}
		r.Parts = append(r.Parts, part)
	}
	return r
}

// DecodeOpen returns the amount in the value of a name with OpenPrefix.
func DecodeOpen(value string) (amount quipu.Decimal, ok bool) {
	d := decoder{data: value}
	amount = d.amount()
	return amount, d.done()
}

// loadReservation returns a reservation and the periods of its parts, or nil if it does not exist.
func (v *View) loadReservation(id string) (*Reservation, []period) {
	name := reservationPrefix + id
	value, exists := v.reader.Get(name)
	marker, isOpen := v.reader.Get(OpenPrefix + id)
	if _, ok := DecodeOpen(marker); isOpen && !ok {
		v.noteDamaged(OpenPrefix + id)
	}
	if !exists {
		return nil, nil
	}
	d := decoder{data: value}
	r := d.reservation()
	if !v.accept(name, &d) {
		return nil, nil
	}
	r.IsOpen = isOpen && v.now() < r.ExpiresAt
	periods := make([]period, len(r.Parts))
	for i, part := range r.Parts {
		periods[i] = v.periodEnding(part.Key, part.End)
	}
	return r, periods
}

func (t *transaction) saveReservation(id string, r *Reservation) {
	t.put(reservationPrefix+id, make(encoder, 0, 256).reservation(r), r.SettleBy())
	if r.IsOpen {
		t.put(OpenPrefix+id, make(encoder, 0, 32).amount(r.Parts[0].Amount), r.ExpiresAt)
	} else {
		t.remove(OpenPrefix + id)
	}
}

func (t *transaction) reserve(req *Request) Reply {
	if r, periods := t.loadReservation(req.ReservationID); r != nil {
		return Reply{Verdict: r.reserveAgain(req), Reservation: r, Periods: statuses(periods...)}
	}
	periods, verdict := t.admit(req.Quotas)
	if verdict != Applied {
		return Reply{Verdict: verdict, Periods: statuses(periods...)}
	}
	// Rounding up to a second lets reservations share a hold.
	r := &Reservation{TTLMs: req.TTLMs, ExpiresAt: (t.nowMs + req.TTLMs + 999) / 1000, IsOpen: true}
	for i := range periods {
		p, amount := &periods[i], req.Quotas[i].Amount
		t.addHold(p, r.ExpiresAt, amount)
		// This is late enough for any reservation, so only the first changes the expiry.
		p.expireAt = max(p.expireAt, min(p.End+maxTTLSeconds+settleSeconds, Forever))
		t.saveAsLatest(p)
		r.Parts = append(r.Parts, Part{Key: p.key, End: p.End, Amount: amount})
	}
	t.saveReservation(req.ReservationID, r)
	return Reply{Verdict: Applied, Reservation: r, Periods: statuses(periods...)}
}

// reserveAgain decides a request to reserve with the ID of r.
func (r *Reservation) reserveAgain(req *Request) Verdict {
	same := func(p Part, q Quota) bool { return p.Key == q.Key && p.Amount == q.Amount }
	switch {
	case req.TTLMs != r.TTLMs || !slices.EqualFunc(r.Parts, req.Quotas, same):
		return OtherReservation
	case !r.IsOpen:
		return ReservationClosed
	}
	return Unchanged
}

func (t *transaction) settle(req *Request) Reply {
	r, periods := t.loadReservation(req.ReservationID)
	if r == nil {
		return Reply{Verdict: NoReservation}
	}
	reply := func(v Verdict, culprit int) Reply {
		return Reply{Verdict: v, Culprit: culprit, Reservation: r, Periods: statuses(periods...)}
	}
	parts, verdict, culprit := r.settledParts(req)
	switch {
	case verdict != Applied:
		return reply(verdict, culprit)
	case r.IsSettled && slices.Equal(r.Parts, parts):
		return reply(Unchanged, 0)
	case r.IsSettled:
		return reply(ReservationClosed, 0)
	}
	for i, part := range parts {
		p := &periods[i]
		if !p.exists {
			continue // the quota was deleted, and must not come back
		}
		used, ok := p.Used.Add(part.Settled)
		if !ok {
			return reply(Overflow, i)
		}
		p.Used = used
		if r.IsOpen {
			t.releaseHold(p, r.ExpiresAt, part.Amount)
		}
		t.save(p)
	}
	r.Parts = parts
	r.IsOpen, r.IsSettled = false, true
	t.saveReservation(req.ReservationID, r)
	return reply(Applied, 0)
}

// settledParts returns the parts of r with the amounts of a request to settle, or a rejection.
func (r *Reservation) settledParts(req *Request) (parts []Part, v Verdict, culprit int) {
	for i := range req.Quotas {
		if !r.hasPart(req.Quotas[i].Key) {
			return nil, ForeignQuota, i
		}
	}
	parts = slices.Clone(r.Parts)
	var unlisted *Part // the last one that got the default amount
	for i := range parts {
		part := &parts[i]
		switch j := req.indexOf(part.Key); {
		case j >= 0:
			part.Settled = req.Quotas[j].Amount
		case req.DefaultAmount == nil:
			return nil, MissingAmount, i
		case unlisted != nil && unlisted.Amount != part.Amount && req.DefaultAmount.Sign() != 0:
			// Otherwise, to settle "1 request and 500 tokens" with 420 would count 420 requests.
			return nil, AmbiguousAmount, i
		default:
			part.Settled = *req.DefaultAmount
			unlisted = part
		}
	}
	return parts, Applied, 0
}
