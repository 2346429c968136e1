package quotarules

import (
	"slices"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/invariants"
	"github.com/quipudb/quipu/internal/limit"
)

// A customer's plan can change while a job runs, so a settlement can pass the current one. Each quota that it lists
// with a limit either changes a part of the reservation, or adds one. The parts that it does not list stay as reserved.
//
// A settlement has two steps. It first finds the amount of each part. A retry ends here, and must find the stored
// amounts. It then splits the amount of the tiers among them, which depends on the limits and the usage.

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
	case r.IsSettled && !slices.EqualFunc(r.Parts, parts, func(a, b Part) bool { return a.Settled == b.Settled }):
		return reply(ReservationClosed, 0)
	case r.IsSettled && r.EventsHash != req.EventsHash:
		return reply(OtherEvents, 0)
	case r.IsSettled:
		return reply(Unchanged, 0)
	}

	for i := range req.Quotas {
		q := &req.Quotas[i]
		if r.part(q.Key) != nil {
			continue
		}
		p := t.latest(q.Key)
		if !t.advance(&p, q) {
			return Reply{Verdict: WrongPeriod}
		}
		part := Part{Key: q.Key, End: p.End, Settled: req.amountFor(q), hasOwnAmount: q.HasOwnAmount, isAdded: true}
		r.Parts = append(r.Parts, part) // so that a rejection can name it
		parts = append(parts, part)
		periods = append(periods, p)
	}
	ranks := rankParts(req, parts)
	splitSettlement(parts, periods, t.updateLimits(req, parts, periods), ranks)
	if invariants.Enabled && req.DefaultAmount != nil { // a settlement of tiers has one
		checkShares(*req.DefaultAmount, len(parts), func(i int) (int, quipu.Decimal) {
			return ranks[i], parts[i].SettledShare
		})
	}

	for i, part := range parts {
		p := &periods[i]
		if part.isDeleted(p) {
			continue // the quota must not come back
		}
		used, ok := p.Used.Add(part.SettledShare)
		if !ok {
			return reply(Overflow, i)
		}
		p.Used = used
		if part.isAdded {
			t.saveForReservation(p)
			continue
		}
		if r.IsOpen {
			t.releaseHold(p, r.ExpiresAt, part.AmountShare)
		}
		t.save(p)
	}
	r.Parts, r.EventsHash = parts, req.EventsHash
	r.IsOpen, r.IsSettled = false, true
	r.isVersion1 = r.isVersion1 && !req.hasPlan()
	t.saveReservation(req.ReservationID, r)
	return reply(Applied, 0)
}

// isDeleted reports whether the quota of a part, whose period is p, was deleted after the reservation.
func (part *Part) isDeleted(p *period) bool { return !p.exists && !part.isAdded }

// takesAmount reports whether a quota that a Settle lists gets Request.DefaultAmount.
func takesAmount(q Quota) bool { return q.HasLimit && !q.HasOwnAmount }

func (r *Request) hasPlan() bool {
	return slices.ContainsFunc(r.Quotas, func(q Quota) bool { return q.HasLimit })
}

// amountFor returns the amount of a quota that a Settle lists.
func (r *Request) amountFor(q *Quota) quipu.Decimal {
	if takesAmount(*q) {
		return *r.DefaultAmount
	}
	return q.Amount
}

// settledParts returns the parts of r with the amounts of a request to settle, or a rejection.
func (r *Reservation) settledParts(req *Request) (parts []Part, v Verdict, culprit int) {
	for i, q := range req.Quotas {
		switch part := r.part(q.Key); {
		case part == nil && !q.HasLimit:
			return nil, ForeignQuota, i
		case part != nil && part.Tier != 0 && !takesAmount(q):
			return nil, TieredQuota, i
		}
	}
	parts = slices.Clone(r.Parts)
	// If a listed quota takes the default amount, that amount is not meant for the quotas that have their own.
	keepsOwnAmounts := slices.ContainsFunc(req.Quotas, takesAmount)
	if r.isVersion1 && keepsOwnAmounts {
		if unknown := inferOwnAmounts(parts, req); unknown >= 0 {
			return nil, UnlistedQuota, unknown
		}
	}
	hasOnlyOwnAmounts := !slices.ContainsFunc(parts, func(p Part) bool { return !p.hasOwnAmount })

	var unlisted *Part // the last one that got the default amount
	rateLimit := -1    // the index of a part that kept its amount of 1
	for i := range parts {
		part := &parts[i]
		switch q := req.quota(part.Key); {
		case q != nil:
			part.Settled = req.amountFor(q)
			if q.HasLimit && keepsOwnAmounts { // otherwise a retry could get another hasOnlyOwnAmounts
				part.hasOwnAmount = q.HasOwnAmount
			}
		case part.hasOwnAmount && (keepsOwnAmounts || part.isAdded):
			if !r.IsSettled { // an earlier attempt may have listed it
				part.Settled = part.Amount
			}
		case req.DefaultAmount == nil:
			return nil, MissingAmount, i
		case req.DefaultAmount.Sign() == 0 || part.isAdded || r.IsSettled && keepsOwnAmounts:
			part.Settled = *req.DefaultAmount
		case part.hasOwnAmount && !hasOnlyOwnAmounts:
			// An own amount of 1 counts calls. Any other could be an estimate.
			if part.Amount != quipu.Int(1) {
				return nil, UnlistedQuota, i
			}
			part.Settled = part.Amount
			rateLimit = i
		case unlisted != nil && unlisted.Amount != part.Amount:
			// Otherwise, to settle "1 request and 500 tokens" with 420 would count 420 requests.
			return nil, AmbiguousAmount, i
		default:
			part.Settled = *req.DefaultAmount
			unlisted = part
		}
	}
	// If no quota counts the default amount, it may have been meant for the one that kept its 1.
	if rateLimit >= 0 && !slices.ContainsFunc(parts, func(p Part) bool { return p.Settled == *req.DefaultAmount }) {
		return nil, UnlistedQuota, rateLimit
	}
	return parts, Applied, 0
}

// updateLimits applies the plan of req to the periods, and returns the limit with which each part is settled.
//
// A plan describes the present, so it changes only periods that are still running. Any other part gets the higher of
// two limits. The reserved one protects it from a worker with an outdated plan. That of the last admitted request
// applies after an upgrade, when other requests may have used more than the reserved limit.
func (t *transaction) updateLimits(req *Request, parts []Part, periods []period) []quipu.Decimal {
	limits := make([]quipu.Decimal, len(parts))
	for i, part := range parts {
		p := &periods[i]
		if q := req.quota(part.Key); q != nil && q.HasLimit && p.contains(t.now()) {
			p.Limit, p.startDate = q.Limit, q.StartDate
			limits[i] = q.Limit
		} else {
			limits[i] = greater(part.limit, p.Limit)
		}
	}
	return limits
}

// rankParts returns the order in which the parts pay, lowest first. The rank of a part without a tier is 0.
//
// The quotas of a tier all count its share. Suppose that a promotion has ended, and the plan gives its tier to a new
// one. Both would then pay for the same amount. So if a quota joins a tier, the unlisted quotas of that tier pay first,
// as if they had a tier of their own. Tier n has the rank 2n, which leaves 2n-1 for them.
func rankParts(req *Request, parts []Part) []int {
	ranks := make([]int, len(parts))
	var isJoined [limit.MaxTier + 1]bool
	for i, part := range parts {
		ranks[i] = 2 * part.Tier
		if q := req.quota(part.Key); q != nil && q.HasLimit && q.Tier != 0 && q.Tier != part.Tier {
			ranks[i] = 2 * q.Tier
			isJoined[q.Tier] = true
		}
	}
	for i, part := range parts {
		if isJoined[part.Tier] && req.quota(part.Key) == nil {
			ranks[i]--
		}
	}
	return ranks
}

// splitSettlement sets the SettledShare of each part. The other slices have one element for each part.
//
// The deletion of a quota must not move an admitted share to a later tier. So a deleted quota does not limit the others
// in its tier, and if there are none, it still takes what it held.
func splitSettlement(parts []Part, periods []period, limits []quipu.Decimal, ranks []int) {
	var existing, deleted Tiers
	var amount quipu.Decimal
	for i, part := range parts {
		if ranks[i] == 0 {
			continue
		}
		amount = part.Settled
		if part.isDeleted(&periods[i]) {
			deleted = append(deleted, TierQuota{Tier: ranks[i], Unused: part.AmountShare})
		} else {
			existing = append(existing, TierQuota{Tier: ranks[i], Unused: remainder(limits[i], periods[i].Used)})
		}
	}
	tiers := existing
	for _, q := range deleted {
		if !slices.ContainsFunc(existing, func(other TierQuota) bool { return other.Tier == q.Tier }) {
			tiers = append(tiers, q)
		}
	}
	shares := tiers.split(amount)
	for i := range parts {
		parts[i].SettledShare = shares.of(ranks[i], parts[i].Settled)
	}
}
