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
	"github.com/quipudb/quipu/internal/quotarules"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

// model keeps every change of a quota, and computes each answer from them. It supports minutes,
// hours and totals in UTC.
type model struct {
	now          time.Time
	changes      []change
	results      map[string]keyedResult // by request ID
	reservations map[string]*admission
	latest       map[string]change // by quota, the last change other than a settlement

	// These only guide the choice of requests.
	days       int       // steps of the clock after which request IDs may be forgotten
	jumpedFrom time.Time // zero unless the clock is ahead
	jumpedTo   time.Time // the latest time from which the clock was reset
}

// change adds to the usage of the period that contains at. A reservation adds 0. The quota has the period's new limit.
type change struct {
	quota     Quota
	at        time.Time
	used      int64
	keepUntil time.Time
}

type keyedResult struct{ request, result string }

// admission is an admitted reservation.
type admission struct {
	Request
	at, expiry time.Time
	expired    bool // stays true after a clock reset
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
	if r.Action == Reserve {
		text += fmt.Sprint(",", r.TTLMs)
	}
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
	case !a.expired:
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
	last, ok := m.latest[identify(q)]
	if !ok || last.at.Before(startOf(q, m.now.Add(-lengthOf(q)))) {
		return nil
	}
	return &last.quota
}

// record changes the current period, and keeps it for the given time after its end.
func (m *model) record(q Quota, used int64, keep time.Duration) {
	c := change{q, m.now, used, startOf(q, m.now).Add(lengthOf(q) + keep)}
	if q.Step == metering.Total {
		c.keepUntil = m.now.AddDate(100, 0, 0)
	}
	m.changes = append(m.changes, c)
	c.keepUntil = later(c.keepUntil, m.latest[identify(q)].keepUntil)
	m.latest[identify(q)] = c
	m.forget()
}

func later(a, b time.Time) time.Time { return slices.MaxFunc([]time.Time{a, b}, time.Time.Compare) }

// forget drops the periods that nothing keeps. A clock reset does not bring them back.
func (m *model) forget() {
	type period struct {
		name  string
		step  metering.Step
		start time.Time
	}
	periodOf := func(c change) period { return period{c.quota.Name, c.quota.Step, startOf(c.quota, c.at)} }
	kept := make(map[period]bool)
	for _, c := range slices.AppendSeq(slices.Clone(m.changes), maps.Values(m.latest)) {
		if m.now.Before(c.keepUntil) {
			kept[periodOf(c)] = true
		}
	}
	m.changes = slices.DeleteFunc(m.changes, func(c change) bool { return !kept[periodOf(c)] })
	maps.DeleteFunc(m.latest, func(_ string, c change) bool { return !kept[periodOf(c)] })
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
		case q.Amount.Sign() == 0:
			continue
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
		m.record(q, q.Amount.Floor(), lengthOf(q))
	}
	return m.statuses(quotas, m.now), true
}

func (m *model) setUsage(quotas []Quota) (string, bool) {
	q := m.listed(quotas[0])
	if q == nil {
		return "no-quota", false
	}
	used, _, _ := m.amounts(*q, m.now)
	m.record(*q, quotas[0].Amount.Floor()-used, lengthOf(*q))
	return m.statuses(quotas, m.now), true
}

func (m *model) delete(quotas []Quota) (string, bool) {
	q := quotas[0]
	for _, a := range m.reservations {
		if m.state(a) == "open" && slices.ContainsFunc(a.Quotas, func(o Quota) bool { return sameQuota(o, q) }) {
			return "reservation-open", false
		}
	}
	if m.listed(q) == nil {
		return "deleted=false", true
	}
	delete(m.latest, identify(q))
	previous := startOf(q, m.now.Add(-lengthOf(q)))
	m.changes = slices.DeleteFunc(m.changes, func(c change) bool {
		return sameQuota(c.quota, q) && !c.at.Before(previous)
	})
	return "deleted=true", true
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
		m.record(q, 0, limit.MaxReservationTTL+limit.SettleTime)
	}
	ttl := time.Duration(r.TTLMs) * time.Millisecond
	m.reservations[id] = &admission{Request: r, at: m.now, expiry: m.now.Add(ttl + time.Second - 1).Truncate(time.Second)}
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
			m.changes = append(m.changes, change{quota: *last, at: a.at, used: amounts[i]})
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

// advance moves the clocks of the model and of f ahead.
func (m *model) advance(f *fixture, d time.Duration) {
	f.advance(d)
	m.now = m.now.Add(d)
	m.days += int(d / limit.RequestIDRetention)
	m.forget()
	for _, a := range m.reservations {
		a.expired = a.expired || !m.now.Before(a.expiry)
	}
	maps.DeleteFunc(m.reservations, func(_ string, a *admission) bool {
		return !m.now.Before(a.expiry.Add(limit.SettleTime))
	})
}

// jumpOrReset makes the clock jump ahead, or ends such a jump.
func (m *model) jumpOrReset(f *fixture, rng *rand.Rand) {
	if m.jumpedFrom.IsZero() {
		jumps := []time.Duration{0, time.Minute, 5 * time.Minute, time.Hour, 3 * time.Hour, 30 * time.Hour}
		m.jumpedFrom = m.now
		m.advance(f, jumps[rng.IntN(len(jumps))])
		return
	}
	f.rewind(m.now.Sub(m.jumpedFrom))
	m.jumpedTo = later(m.jumpedTo, m.now)
	m.now, m.jumpedFrom = m.jumpedFrom, time.Time{}
}

// canDelete is false while a jump affects the periods of q. It is not defined which of them a deletion
// then leaves for their reservations.
func (m *model) canDelete(q Quota) bool {
	return q.Step == metering.Total || m.jumpedFrom.IsZero() && startOf(q, m.now).After(m.jumpedTo)
}

// randomRequest returns a request with one of the recent IDs. Except for the action, the limits and an
// occasional other amount or TTL, it depends only on that ID.
func (m *model) randomRequest(rng *rand.Rand, seed uint64, step int) Request {
	n := max(step/2-rng.IntN(12), 0)
	own := rand.New(rand.NewPCG(seed, uint64(n)+1))
	actions := []Action{
		Consume, Consume, Reserve, Reserve, Reserve, Reserve, Settle, Settle, Settle, Settle, SetUsage, Delete,
	}
	r := Request{
		Action:        actions[rng.IntN(len(actions))],
		ID:            store.RequestID{Key: fmt.Sprint(n, "/", m.days)},
		ReservationID: fmt.Sprint("id", n),
		TTLMs:         1 + own.Int64N(90_000),
	}
	if own.IntN(8) == 0 {
		r.TTLMs = 1 + own.Int64N(limit.MaxReservationTTL.Milliseconds())
	}
	if rng.IntN(20) == 0 {
		r.TTLMs = max(r.TTLMs-1, 1)
	}
	amount := func() quipu.Decimal { return quipu.Int(own.Int64N(4)*3 + rng.Int64N(30)/29) }
	for _, i := range own.Perm(len(modelQuotas))[:1+own.IntN(3)] {
		q := modelQuotas[i]
		q.Limit = quipu.NewDecimal(rng.Int64N(q.Limit.Floor()), q.Limit.Fraction())
		q.Amount = amount()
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
		if !m.canDelete(r.Quotas[0]) {
			r.Action = SetUsage
		}
	}
	return r
}

// checkBatch compares the results of a batch with the model. FailBefore affects its first commit, and
// LoseResult its last, so that the model knows which requests are applied.
func (m *model) checkBatch(f *fixture, requests []Request, fault memstore.Fault) {
	lost := 0
	switch fault {
	case memstore.FailBefore:
		f.faults = []memstore.Fault{fault}
	case memstore.LoseResult:
		f.pool.afterDo = func(_ []store.Op, results []store.Result) {
			if !slices.ContainsFunc(results, isDeferred) {
				lost = copy(results, slices.Repeat([]store.Result{{Code: quipu.CodeUnknown}}, len(results)))
			}
		}
	}
	for i, got := range f.batch(requests) {
		want := "not-ready"
		if fault != memstore.FailBefore {
			want = m.do(requests[i])
		}
		if got == "unknown" {
			lost--
		} else {
			f.expect(got, want)
		}
	}
	if lost != 0 {
		f.t.Errorf("the lost and the unknown results differ by %d", lost)
	}
	f.pool.afterDo = nil
}

// FuzzModel compares random batches, retries, faults, wrong guesses and clock changes with the model.
func FuzzModel(f *testing.F) {
	for seed := range uint64(20) {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, seed uint64) {
		rng, f := rand.New(rand.NewPCG(seed, 0)), newFixture(t, "UTC", "2030-01-15T12:55:00Z")
		m := &model{
			now: f.now(), results: make(map[string]keyedResult),
			reservations: make(map[string]*admission), latest: make(map[string]change),
		}
		for step := 0; step < 400 && !t.Failed(); step++ {
			switch rng.IntN(20) {
			case 0:
				f.clockError = time.Duration(rng.IntN(7)-3) * 25 * time.Minute
			case 1:
				f.zones.Add("t", time.FixedZone("Wrong", 45*60))
			case 2:
				if seed%2 == 1 { // the other seeds have more deletions
					m.jumpOrReset(f, rng)
				}
			}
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
				m.advance(f, d)
			default:
				requests := make([]Request, 1+rng.IntN(3))
				for i := range requests {
					requests[i] = m.randomRequest(rng, seed, step)
				}
				m.checkBatch(f, requests, memstore.Fault(max(rng.IntN(10)-7, 0)))
			}
		}
		f.advance(max(m.jumpedTo.Sub(m.now), 0) + time.Hour + limit.MaxReservationTTL + limit.SettleTime)
		f.delete("", per(metering.Total, "a", "0"))
		if got := f.stored(quotarules.Prefix); len(got) != 0 || len(m.results) < 10 {
			t.Errorf("%d applied requests left %v; want many, and all names expired", len(m.results), got)
		}
	})
}
