package quota

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

// model keeps every change of a quota, and computes each answer from them. It supports minutes, hours and totals in UTC.
type model struct {
	now          time.Time
	changes      []change
	results      map[string]keyedResult // by request ID
	reservations map[string]*admission
}

// change adds to the usage of the period that contains at. A reservation adds 0. The quota has the period's new limit.
type change struct {
	quota Quota
	at    time.Time
	used  int64
}

type keyedResult struct{ request, result string }

// admission is an admitted reservation.
type admission struct {
	Request
	at, expiry time.Time
	settled    []int64
}

func lengthOf(q Quota) time.Duration {
	if q.Step == metering.Minute {
		return time.Minute
	}
	return time.Hour
}

// startOf returns the start of the period that contains at.
func startOf(q Quota, at time.Time) time.Time {
	if q.Step == metering.Total {
		return time.Time{}
	}
	return at.Truncate(lengthOf(q))
}

func identify(q Quota) string { return q.Name + " " + q.Step.String() }

func sameQuota(a, b Quota) bool { return a.Name == b.Name && a.Step == b.Step }

// content returns the parts of a request that a retry must repeat.
func content(r Request) string {
	text := fmt.Sprint(r.Action)
	for _, q := range r.Quotas {
		text += fmt.Sprint(",", identify(q), q.Amount)
	}
	return text
}

func (m *model) state(a *admission) string {
	switch {
	case a.settled != nil && slices.Max(a.settled) == 0:
		return "canceled"
	case a.settled != nil:
		return "settled"
	case m.now.Before(a.expiry):
		return "open"
	}
	return "expired"
}

// amounts returns the sums of the period that contains at. last has its limit, or is nil if the period has no changes.
func (m *model) amounts(q Quota, at time.Time) (used, reserved int64, last *Quota) {
	for i, c := range m.changes {
		if sameQuota(c.quota, q) && startOf(q, c.at).Equal(startOf(q, at)) {
			used, last = used+c.used, &m.changes[i].quota
		}
	}
	for _, a := range m.reservations {
		for _, other := range a.Quotas {
			if sameQuota(other, q) && m.state(a) == "open" && startOf(q, a.at).Equal(startOf(q, at)) {
				reserved += other.Amount.Floor()
			}
		}
	}
	return used, reserved, last
}

// listed returns q with its last limit, or nil if it has no change in its current or previous period.
func (m *model) listed(q Quota) *Quota {
	_, _, last := m.amounts(q, m.now)
	if last == nil {
		_, _, last = m.amounts(q, m.now.Add(-lengthOf(q)))
	}
	return last
}

func (m *model) status(q Quota, at time.Time) string {
	used, reserved, _ := m.amounts(q, at)
	return fmt.Sprintf("%s %s %d+%d/%v", q.Name, startOf(q, at).Format("15:04"), used, reserved, q.Limit)
}

func (m *model) statuses(quotas []Quota, at time.Time) string {
	var parts []string
	for _, q := range quotas {
		if _, _, last := m.amounts(q, at); last != nil {
			parts = append(parts, m.status(*last, at))
		} else {
			parts = append(parts, q.Name+" 00:00 0+0/0") // it was deleted
		}
	}
	return strings.Join(parts, ", ")
}

// deny returns the denial of a request, or "".
func (m *model) deny(quotas []Quota) (denial string) {
	const forever = 1000 * time.Hour
	longest := time.Duration(-1)
	for _, q := range quotas {
		used, reserved, _ := m.amounts(q, m.now)
		var wait time.Duration
		text := m.status(q, m.now) + ", quota-exceeded"
		switch room := q.Limit.Floor() - q.Amount.Floor(); {
		case room < 0:
			wait, text = forever, text+" amount"
		case used > room && q.Step == metering.Total:
			wait = forever
		case used > room:
			wait = startOf(q, m.now).Add(lengthOf(q)).Sub(m.now)
		case used+reserved <= room:
			continue
		}
		if wait > longest {
			longest, denial = wait, text
		}
	}
	return denial
}

func (m *model) do(r Request) string {
	switch r.Action {
	case Consume:
		return m.once(r, m.consume)
	case SetUsage:
		return m.once(r, m.setUsage)
	case Delete:
		return m.once(r, m.delete)
	case Reserve:
		return m.reserve(r)
	}
	return m.settle(r)
}

// once applies a request, unless its ID is used.
func (m *model) once(r Request, apply func([]Quota) (result string, applied bool)) string {
	if earlier, ok := m.results[r.ID.Key]; earlier.request == content(r) {
		return earlier.result + ", replayed"
	} else if ok {
		return "id-reused"
	}
	result, applied := apply(r.Quotas)
	if applied {
		m.results[r.ID.Key] = keyedResult{content(r), result}
	}
	return result
}

func (m *model) consume(quotas []Quota) (string, bool) {
	if denial := m.deny(quotas); denial != "" {
		return denial, false
	}
	for _, q := range quotas {
		m.changes = append(m.changes, change{q, m.now, q.Amount.Floor()})
	}
	return m.statuses(quotas, m.now), true
}

func (m *model) setUsage(quotas []Quota) (string, bool) {
	q := m.listed(quotas[0])
	if q == nil {
		return "no-quota", false
	}
	used, _, _ := m.amounts(*q, m.now)
	m.changes = append(m.changes, change{*q, m.now, quotas[0].Amount.Floor() - used})
	return m.statuses(quotas, m.now), true
}

func (m *model) delete(quotas []Quota) (string, bool) {
	q := quotas[0]
	for _, a := range m.reservations {
		if m.state(a) == "open" && slices.ContainsFunc(a.Quotas, q.is) {
			return "reservation-open", false
		}
	}
	existed, previous := m.listed(q) != nil, startOf(q, m.now.Add(-lengthOf(q)))
	m.changes = slices.DeleteFunc(m.changes, func(c change) bool { return sameQuota(c.quota, q) && !c.at.Before(previous) })
	return fmt.Sprint("deleted=", existed), true
}

func (m *model) reservation(id string) string {
	if a := m.reservations[id]; a != nil {
		return m.state(a) + " " + m.statuses(a.Quotas, a.at)
	}
	return "no-reservation"
}

func (m *model) reserve(r Request) string {
	id := r.ReservationID
	switch a := m.reservations[id]; {
	case a == nil:
	case content(a.Request) != content(r):
		return "id-reused"
	case m.state(a) == "open":
		return m.reservation(id) + ", replayed"
	default:
		return m.reservation(id) + ", reservation-closed"
	}
	if denial := m.deny(r.Quotas); denial != "" {
		return denial
	}
	for _, q := range r.Quotas {
		m.changes = append(m.changes, change{q, m.now, 0})
	}
	timeout := time.Duration(r.TTLMs) * time.Millisecond
	m.reservations[id] = &admission{Request: r, at: m.now, expiry: m.now.Add(timeout + time.Second - 1).Truncate(time.Second)}
	return m.reservation(id)
}

// settle requires that r lists the first quotas of the reservation in order, and has a default amount for the others.
func (m *model) settle(r Request) string {
	id := r.ReservationID
	a := m.reservations[id]
	if a == nil {
		return "no-reservation"
	}
	var amounts []int64
	for _, q := range r.Quotas {
		amounts = append(amounts, q.Amount.Floor())
	}
	unlisted := a.Quotas[len(r.Quotas):]
	for _, q := range unlisted {
		if q.Amount != unlisted[0].Amount && r.DefaultAmount.Floor() != 0 {
			return "invalid amount"
		}
		amounts = append(amounts, r.DefaultAmount.Floor())
	}
	if slices.Equal(a.settled, amounts) {
		return m.reservation(id) + ", replayed"
	} else if a.settled != nil {
		return m.reservation(id) + ", reservation-closed"
	}
	a.settled = amounts
	for i, q := range a.Quotas {
		if _, _, last := m.amounts(q, a.at); last != nil {
			m.changes = append(m.changes, change{*last, a.at, amounts[i]})
		}
	}
	return m.reservation(id)
}

// modelQuotas is in the order of a listing, and has the highest limits.
var modelQuotas = []Quota{
	per(metering.Hour, "a", "340"), per(metering.Minute, "a", "40"), per(metering.Total, "a", "200"),
	per(metering.Hour, "b", "340"), per(metering.Minute, "b", "40"),
}

func (m *model) list() string {
	var parts []string
	for _, q := range modelQuotas {
		if last := m.listed(q); last != nil {
			parts = append(parts, m.status(*last, m.now))
		}
	}
	return strings.Join(parts, ", ")
}

func (m *model) listOpen() string {
	var parts []string
	for _, id := range slices.Sorted(maps.Keys(m.reservations)) {
		if a := m.reservations[id]; m.state(a) == "open" {
			parts = append(parts, fmt.Sprint(id, " ", a.Quotas[0].Amount, " ", a.expiry.Format(time.TimeOnly)))
		}
	}
	return strings.Join(parts, ", ")
}

func (m *model) advance(d time.Duration) {
	m.now = m.now.Add(d)
	maps.DeleteFunc(m.reservations, func(_ string, a *admission) bool { return !m.now.Before(a.expiry.Add(limit.SettleTime)) })
}

// randomRequest returns a request with one of the recent IDs. Except for the action, the limits and an occasional other amount,
// it depends only on that ID.
func (m *model) randomRequest(rng *rand.Rand, seed uint64, step int) Request {
	n := max(step/2-rng.IntN(12), 0)
	own := rand.New(rand.NewPCG(seed, uint64(n)+1))
	actions := []Action{Consume, Consume, Reserve, Reserve, Reserve, Reserve, Settle, Settle, Settle, Settle, SetUsage, Delete}
	r := Request{
		Action:        actions[rng.IntN(len(actions))],
		ID:            store.RequestID{Key: fmt.Sprint(n, "/", m.now.YearDay())}, // older request IDs may be forgotten
		ReservationID: fmt.Sprint("id", n),
		TTLMs:         1 + own.Int64N(90_000),
	}
	amount := func() quipu.Decimal { return quipu.Int(own.Int64N(3)*3 + rng.Int64N(30)/29) }
	for _, i := range own.Perm(len(modelQuotas))[:1+own.IntN(3)] {
		q := modelQuotas[i]
		q.Limit = quipu.NewDecimal(rng.Int64N(q.Limit.Floor()), q.Limit.Fraction())
		q.Amount = quipu.NewDecimal(1+amount().Floor(), q.Amount.Fraction())
		r.Quotas = append(r.Quotas, q)
	}
	switch r.Action {
	case Settle:
		r.DefaultAmount = new(amount())
		r.Quotas = r.Quotas[:own.IntN(len(r.Quotas)+1)]
		for i := range r.Quotas {
			r.Quotas[i].Amount = amount()
		}
	case SetUsage, Delete:
		r.Quotas = r.Quotas[:1]
	}
	return r
}

// checkBatch compares the results of a batch with the model.
func (m *model) checkBatch(f *fixture, requests []Request, fault memstore.Fault) {
	f.fault = fault
	for i, result := range f.Do(f.t.Context(), "t", requests...) {
		want := "not-ready"
		if fault != memstore.FailBefore {
			want = m.do(requests[i])
		}
		if fault == memstore.LoseResult {
			want = "unknown"
		}
		f.expect(summarizeResult(result), want)
	}
}

// FuzzModel compares random batches, retries, faults and clock steps with the model.
func FuzzModel(f *testing.F) {
	for seed := range uint64(20) {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, seed uint64) {
		rng, f := rand.New(rand.NewPCG(seed, 0)), newFixture(t, "UTC", "2030-01-15T12:55:00Z")
		m := &model{now: f.now(), results: make(map[string]keyedResult), reservations: make(map[string]*admission)}
		for step := 0; step < 400 && !t.Failed(); step++ {
			switch rng.IntN(10) {
			case 0:
				id, q := m.randomRequest(rng, seed, step).ReservationID, modelQuotas[rng.IntN(len(modelQuotas))]
				f.expect(f.reservation(id), m.reservation(id))
				f.expect(f.check(q), m.status(q, m.now))
			case 1:
				f.expect(f.list(""), m.list())
				f.expect(f.listOpen(), m.listOpen())
			case 2, 3, 4:
				d := time.Duration(rng.IntN(40)) * 500 * time.Millisecond
				if rng.IntN(50) == 0 {
					d += limit.SettleTime
				}
				f.advance(d)
				m.advance(d)
			default:
				requests := make([]Request, 1+rng.IntN(3))
				for i := range requests {
					requests[i] = m.randomRequest(rng, seed, step)
				}
				m.checkBatch(f, requests, memstore.Fault(max(rng.IntN(10)-7, 0)))
			}
		}
		f.advance(time.Hour + limit.MaxReservationTTL + limit.SettleTime)
		f.delete("", per(metering.Total, "a", "0"))
		if got := f.stored(prefix); len(got) != 0 || len(m.results) < 10 {
			t.Errorf("%d applied requests left %v; want many, and all names expired", len(m.results), got)
		}
	})
}
