package quota

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/store"
)

// This file has the model's rules for settlements. A plan is a settlement that lists a quota with a limit.

func isPlan(r Request) bool {
	return slices.ContainsFunc(r.Quotas, func(q Quota) bool { return q.HasLimit })
}

// takesAmount reports whether a listed quota counts the settlement's amount.
func takesAmount(q Quota) bool { return q.HasLimit && !q.HasOwnAmount }

// listing returns the element of a settlement for q, or nil.
func listing(r Request, q Quota) *Quota {
	if i := slices.IndexFunc(r.Quotas, func(e Quota) bool { return sameQuota(e, q) }); i >= 0 {
		return &r.Quotas[i]
	}
	return nil
}

func (m *model) isDeleted(p part) bool {
	_, _, last := m.amounts(p.Quota, p.at)
	return last == nil
}

func (m *model) settle(r Request) string {
	id, hasPlan := r.ReservationID, isPlan(r)
	a := m.reservations[id]
	m.see("a plan precedes the upgrade", hasPlan && m.version < store.PlanVersion)
	switch {
	case hasPlan && m.version < store.PlanVersion:
		return "upgrade-unfinished"
	case a == nil:
		return m.withRejections(r.Events, "no-reservation")
	case reflect.DeepEqual(a.settlement, &r): // whatever the rules below say
		return m.reservation(id) + ", replayed"
	}
	for i, e := range r.Quotas {
		j := find(a.parts, e)
		if j < 0 && !e.HasLimit || j >= 0 && hasTier(a.parts[j].Quota) && !takesAmount(e) {
			return m.withRejections(r.Events, fmt.Sprint("invalid quotas/", i))
		}
	}
	parts, ok := m.withDueAmounts(a, r)
	switch {
	case !ok:
		return m.withRejections(r.Events, "invalid amount")
	case a.settlement == nil:
	case !slices.EqualFunc(a.parts, parts, func(p, q part) bool { return p.due == q.due }):
		return m.reservation(id) + ", reservation-closed"
	case describeEvents(a.settlement.Events...) != describeEvents(r.Events...):
		m.see("a settlement has other events", true)
		return "id-reused"
	default:
		m.see("a settlement with events is replayed", r.Events != nil)
		m.see("a retry has another plan", hasPlan)
		return m.reservation(id) + ", replayed"
	}
	if failure := m.withRejections(r.Events, ""); failure != "" {
		return failure
	}
	m.see("a plan settles a reservation from before the upgrade", hasPlan && a.version < m.version)
	m.see("an amount settles a reservation from before the upgrade", !hasPlan && a.version < m.version)
	a.parts = m.applyPlan(parts, r)
	a.settlement = &r
	for i, share := range m.splitSettlement(m.effectiveParts(a, r)) {
		p := &a.parts[i]
		p.paid = share
		if _, _, last := m.amounts(p.Quota, p.at); last != nil {
			m.changes = append(m.changes, change{quota: *last, at: p.at, used: share})
		}
	}
	m.see("a settlement bills", r.Events != nil)
	m.bill(r.Events)
	return m.reservation(id)
}

// withDueAmounts returns the parts of a with the amounts that r gives them. ok is false if those are ambiguous.
func (m *model) withDueAmounts(a *admission, r Request) (parts []part, ok bool) {
	amount, one := r.DefaultAmount.Floor(), quipu.Int(1)
	isRetry, isTaken := a.settlement != nil, slices.ContainsFunc(r.Quotas, takesAmount)
	mustInfer := isTaken && a.version < store.PlanVersion && !(isRetry && isPlan(*a.settlement))
	isMixed := slices.ContainsFunc(a.parts, func(p part) bool { return !p.HasOwnAmount })

	var estimates []quipu.Decimal // of the unlisted parts that count the amount
	keepsOne := false
	for _, p := range a.parts {
		e := listing(r, p.Quota)
		if mustInfer && e == nil {
			p.HasOwnAmount = differsFromEstimate(p, a.parts, r)
		}
		switch {
		case e != nil:
			p.due = e.Amount.Floor()
			if e.HasLimit && isTaken {
				p.HasOwnAmount = e.HasOwnAmount
			}
		case p.HasOwnAmount && isRetry && (isTaken || p.isAdded):
		case p.HasOwnAmount && isTaken:
			m.see("an unlisted quota keeps its own amount", true)
			p.due = p.Amount.Floor()
		case mustInfer && !hasTier(p.Quota) && p.Amount == one && amount > 1:
			m.see("a reservation from before the upgrade may have a rate limit", true)
			return nil, false
		case amount == 0, p.isAdded, isRetry && isTaken:
			p.due = amount
		case p.HasOwnAmount && isMixed:
			if p.Amount != one {
				return nil, false
			}
			p.due, keepsOne = 1, true
		default:
			p.due, estimates = amount, append(estimates, p.Amount)
		}
		parts = append(parts, p)
	}
	isCounted := slices.ContainsFunc(parts, func(p part) bool { return p.due == amount })
	m.see("a rate limit stays at 1", keepsOne && isCounted)
	return parts, len(slices.Compact(estimates)) <= 1 && (isCounted || !keepsOne)
}

// differsFromEstimate reports whether p was reserved with another amount than a part that counts the settlement's.
func differsFromEstimate(p part, parts []part, r Request) bool {
	i := slices.IndexFunc(parts, func(other part) bool { return hasTier(other.Quota) })
	if i < 0 {
		i = slices.IndexFunc(parts, func(other part) bool {
			e := listing(r, other.Quota)
			return e != nil && takesAmount(*e)
		})
	}
	return !hasTier(p.Quota) && i >= 0 && p.Amount != parts[i].Amount
}

// isRunning reports whether the period of p is the current one.
func (m *model) isRunning(p part) bool {
	return startOf(p.Quota, p.at).Equal(startOf(p.Quota, m.now))
}

// applyPlan stores the limits of r, and returns parts with the quotas that r adds.
func (m *model) applyPlan(parts []part, r Request) []part {
	for _, e := range r.Quotas {
		switch i := find(parts, e); {
		case i < 0:
			m.see("a plan adds a quota", true)
			m.record(e, 0, limit.MaxReservationTTL+limit.SettleTime)
			added := part{Quota: e, at: m.now, isAdded: true, due: e.Amount.Floor()}
			added.Tier, added.Amount = 0, quipu.Decimal{} // as it was reserved
			parts = append(parts, added)
		case e.HasLimit && m.isRunning(parts[i]) && !m.isDeleted(parts[i]):
			m.changes = append(m.changes, change{quota: e, at: m.now})
		}
	}
	return parts
}

// effectiveParts returns the parts of a with the limits and the tiers by which r is split.
func (m *model) effectiveParts(a *admission, r Request) []part {
	parts := slices.Clone(a.parts)
	for i := range parts {
		p, e := &parts[i], listing(r, parts[i].Quota)
		if _, _, last := m.amounts(p.Quota, p.at); last != nil {
			hasNewLimit := e != nil && e.HasLimit && m.isRunning(*p)
			isRaised := a.version >= store.PlanVersion && !hasNewLimit && p.Limit.Cmp(last.Limit) > 0
			m.see("the reserved limit outranks a stale one", isRaised && hasTier(p.Quota))
			m.see("a plan's limit is too late for its period", e != nil && e.HasLimit && !hasNewLimit)
			if !isRaised {
				p.Limit = last.Limit
			}
		}
		if e != nil && hasTier(*e) {
			p.Tier = e.Tier
		}
		p.Tier *= 2 // leaves a number before each tier
		if e == nil && hasTier(p.Quota) && joinsTier(r, a.parts, a.parts[i].Tier) {
			m.see("an unlisted quota pays before one that joins its tier", p.due > 0)
			p.Tier--
		}
	}
	return parts
}

// joinsTier reports whether r lists a quota in a tier in which it was not reserved.
func joinsTier(r Request, reserved []part, tier int) bool {
	return slices.ContainsFunc(r.Quotas, func(e Quota) bool {
		return e.Tier == tier && reserved[find(reserved, e)].Tier != tier
	})
}

// randomSettlement replaces the reserved quotas in r with the elements of a settlement. rng chooses only the limits.
func (m *model) randomSettlement(r *Request, own, rng *rand.Rand) {
	reserved, hasPlan := *r, own.IntN(2) == 0
	r.Quotas = nil
	for _, i := range own.Perm(len(modelQuotas)) {
		e, original := modelQuotas[i], listing(reserved, modelQuotas[i])
		if original != nil {
			e.Tier, e.HasOwnAmount = original.Tier, original.HasOwnAmount
		}
		isValidWithoutLimit := original != nil && !hasTier(e)
		switch {
		case own.IntN(2) == 0:
			continue
		case hasPlan && own.IntN(10) > 0:
			e.HasLimit = true
		case isValidWithoutLimit || own.IntN(20) == 0:
			r.Quotas = append(r.Quotas, Quota{Name: e.Name, Step: e.Step, Amount: quipu.Int(own.Int64N(4))})
			continue
		default:
			continue
		}
		if original == nil || own.IntN(5) == 0 {
			e.Tier = []int{0, 0, 1, 11, 21}[own.IntN(5)]
			e.HasOwnAmount = !hasTier(e) && own.IntN(3) == 0
		}
		e.Limit, e.Amount = m.randomLimit(rng, e), *r.DefaultAmount
		if e.HasOwnAmount {
			e.Amount = quipu.Int(own.Int64N(3))
		}
		r.Quotas = append(r.Quotas, e)
	}
}
