package quota

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/quotarules"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

// model keeps every change of a quota, and computes each answer from them. It supports minutes,
// hours and totals in UTC. If several answers are correct, it joins them with the separator "or".
type model struct {
	now          time.Time
	version      uint64 // of the ledger
	changes      []change
	results      map[string]keyedResult // by request ID
	reservations map[string]*admission
	latest       map[string]change      // by quota, the last change by an admission or a correction
	events       map[string]billedEvent // by series and ID
	batches      int
	closedBefore time.Time
	seen         map[string]bool // the situations that have occurred

	// These only guide the choice of requests.
	days       int       // steps of the clock after which request IDs may be forgotten
	jumpedFrom time.Time // zero unless the clock is ahead
	jumpedTo   time.Time // the latest time from which the clock was reset
}

const (
	or         = " or "
	modelSteps = 400
)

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
	request string // its content
	version uint64
	parts   []part
	expiry  time.Time
	expired bool // stays true after a clock reset
	// settlement is nil until the reservation is settled.
	settlement *Request
}

// part is a quota that was reserved, or that a settlement has added.
type part struct {
	Quota
	at      time.Time
	isAdded bool
	held    int64
	due     int64 // the amount of the settlement, before the tiers split it
	paid    int64
}

// main returns a part that has the reservation's own amounts.
func (a *admission) main() part {
	i := slices.IndexFunc(a.parts, func(p part) bool { return hasTier(p.Quota) })
	return a.parts[max(i, 0)]
}

// find returns the position of q in parts, or -1.
func find(parts []part, q Quota) int {
	return slices.IndexFunc(parts, func(p part) bool { return sameQuota(p.Quota, q) })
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
		text += fmt.Sprint(",", identify(q), q.Amount, q.Tier)
	}
	return text + describeEvents(r.Events...)
}

func (m *model) state(a *admission) string {
	switch {
	case a.settlement != nil && !slices.ContainsFunc(a.parts, func(p part) bool { return p.due > 0 }):
		return "canceled"
	case a.settlement != nil:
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
		for _, p := range a.parts {
			if sameQuota(p.Quota, q) && m.state(a) == "open" && startOf(q, p.at).Equal(startOf(q, at)) {
				reserved += p.held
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
	_, _, stored := m.amounts(q, last.at) // a plan may have changed the limit
	return stored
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

// storedStatus is like status, with the limit that the period has.
func (m *model) storedStatus(q Quota, at time.Time) string {
	if _, _, last := m.amounts(q, at); last != nil {
		return m.status(*last, at)
	}
	return q.Name + " 00:00 0+0/0" // it was deleted
}

func (m *model) statuses(quotas []Quota) string {
	var all []string
	for _, q := range quotas {
		all = append(all, m.storedStatus(q, m.now))
	}
	return strings.Join(all, ", ")
}

const forever = 1000 * time.Hour

func (m *model) untilReset(q Quota) time.Duration {
	if q.Step == metering.Total {
		return forever
	}
	return startOf(q, m.now).Add(lengthOf(q)).Sub(m.now)
}

// deny returns the denial of a request, or "".
func (m *model) deny(quotas []Quota) (denial string) {
	longest := time.Duration(-1)
	for _, q := range quotas {
		used, reserved, _ := m.amounts(q, m.now)
		var wait time.Duration
		text := m.status(q, m.now) + ", quota-exceeded"
		switch room := q.Limit.Floor() - q.Amount.Floor(); {
		case q.Amount.Sign() == 0, hasTier(q):
			continue
		case room < 0:
			wait, text = forever, text+" amount"
		case used > room:
			wait = m.untilReset(q)
		case used+reserved <= room:
			continue
		}
		if wait > longest {
			longest, denial = wait, text
		}
	}
	switch wait, text := m.denyTiers(quotas); {
	case text == "" || wait < longest:
		return denial
	case wait == longest:
		return denial + or + text
	default:
		return text
	}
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
func (m *model) once(r Request, apply func(Request) (result string, applied bool)) string {
	if earlier, ok := m.results[r.ID.Key]; earlier.request == content(r) {
		m.see("a consume with events is replayed", r.Events != nil)
		m.see("a retry follows the closing", slices.ContainsFunc(r.Events, m.isClosed))
		return earlier.result + ", replayed"
	} else if ok {
		return "id-reused"
	}
	result, applied := apply(r)
	if applied {
		m.results[r.ID.Key] = keyedResult{content(r), result}
	}
	return result
}

func (m *model) consume(r Request) (string, bool) {
	if failure := m.withRejections(r.Events, m.deny(r.Quotas)); failure != "" {
		return failure, false
	}
	shares := split(r.Quotas, m.unusedAfter(r.Quotas, 0))
	m.see("a consume is split", isSplit(r.Quotas, shares))
	m.see("a consume takes what is held", !slices.Equal(shares, split(r.Quotas, m.unheld(r.Quotas))))
	m.see("a consume bills", r.Events != nil)
	for i, q := range r.Quotas {
		m.record(q, shares[i], lengthOf(q))
	}
	m.bill(r.Events)
	return fmt.Sprintln(shares) + m.statuses(r.Quotas), true
}

func (m *model) setUsage(r Request) (string, bool) {
	q := m.listed(r.Quotas[0])
	if q == nil {
		return "no-quota", false
	}
	used, _, _ := m.amounts(*q, m.now)
	m.record(*q, r.Quotas[0].Amount.Floor()-used, lengthOf(*q))
	return "[0]\n" + m.statuses(r.Quotas), true
}

func (m *model) delete(r Request) (string, bool) {
	q := r.Quotas[0]
	for _, a := range m.reservations {
		if m.state(a) == "open" && find(a.parts, q) >= 0 {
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
	a := m.reservations[id]
	if a == nil {
		return "no-reservation"
	}
	var held, paid []int64
	var statuses []string
	for _, p := range a.parts {
		held, paid = append(held, p.held), append(paid, p.paid)
		statuses = append(statuses, m.storedStatus(p.Quota, p.at))
	}
	return fmt.Sprintln(a.main().Amount, held, a.main().due, paid) + m.state(a) + " " + strings.Join(statuses, ", ")
}

func (m *model) reserve(r Request) string {
	id := r.ReservationID
	switch a := m.reservations[id]; {
	case a == nil:
	case a.request != content(r):
		return "id-reused"
	case m.state(a) == "open":
		return m.reservation(id) + ", replayed"
	default:
		return m.reservation(id) + ", reservation-closed"
	}
	if denial := m.deny(r.Quotas); denial != "" {
		return denial
	}
	held := split(r.Quotas, m.unheld(r.Quotas))
	m.see("a reservation is split", isSplit(r.Quotas, held))
	ttl := time.Duration(r.TTLMs) * time.Millisecond
	expiry := m.now.Add(ttl + time.Second - 1).Truncate(time.Second)
	a := &admission{request: content(r), version: m.version, expiry: expiry}
	for i, q := range r.Quotas {
		m.record(q, 0, limit.MaxReservationTTL+limit.SettleTime)
		q.HasOwnAmount = q.HasOwnAmount && m.version >= store.PlanVersion
		a.parts = append(a.parts, part{Quota: q, at: m.now, held: held[i]})
	}
	m.reservations[id] = a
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
			parts = append(parts, fmt.Sprint(id, " ", a.main().Amount, " ", a.expiry.Format(time.TimeOnly)))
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
	time.Sleep(time.Second) // until the recorder's cache has expired, because no commit can detect a reset
	m.jumpedTo = later(m.jumpedTo, m.now)
	m.now, m.jumpedFrom = m.jumpedFrom, time.Time{}
}

// canDelete is false while a jump affects the periods of q. It is not defined which of them a deletion
// then leaves for their reservations.
func (m *model) canDelete(q Quota) bool {
	return q.Step == metering.Total || m.jumpedFrom.IsZero() && startOf(q, m.now).After(m.jumpedTo)
}

// randomRequest returns a request with one of the recent IDs. Except for the action, the limits and an
// occasional other amount, TTL, tier, plan or event, it depends only on that ID.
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
	if seed%4 == 0 { // open reservations prevent most deletions
		r.TTLMs = 1 + r.TTLMs%3000
	}
	if rng.IntN(20) == 0 {
		r.TTLMs = max(r.TTLMs-1, 1)
	}
	amount := func() quipu.Decimal { return quipu.Int(own.Int64N(4)*3 + rng.Int64N(30)/29) }
	hasTiers, estimate := own.IntN(2) == 0, amount()
	if own.IntN(10) == 0 {
		estimate = quipu.Int(1)
	}
	for _, i := range own.Perm(len(modelQuotas))[:1+own.IntN(4)] {
		q := modelQuotas[i].by(estimate.String())
		switch {
		case hasTiers && own.IntN(6) > 0:
			q.Tier = 1 + 10*own.IntN(3) + rng.IntN(50)/49
		case own.IntN(3) == 0:
			q.Amount, q.HasOwnAmount = quipu.Int(1), true
		case own.IntN(2) == 0:
			q.Amount, q.HasOwnAmount = amount(), true
		}
		q.Limit = m.randomLimit(rng, q)
		r.Quotas = append(r.Quotas, q)
	}
	switch r.Action {
	case Consume:
		r.Events = randomEvents(r.Action, n, own, rng)
	case Settle:
		r.DefaultAmount = new(amount())
		r.Events = randomEvents(r.Action, n, own, rng)
		if rng.IntN(4) == 0 {
			own = rng
		}
		m.randomSettlement(&r, own, rng)
	case SetUsage, Delete:
		r.Quotas = r.Quotas[:1]
		r.Quotas[0].Tier = 0
		if !m.canDelete(r.Quotas[0]) {
			r.Action = SetUsage
		}
	}
	return r
}

// randomLimit returns a limit that is at most that of q.
func (m *model) randomLimit(rng *rand.Rand, q Quota) quipu.Decimal {
	if used, _, _ := m.amounts(q, m.now); hasTier(q) && rng.IntN(4) > 0 { // a tier matters when it is nearly used up
		return quipu.Int(max(used+rng.Int64N(14)-2, 0))
	}
	return quipu.Int(rng.Int64N(q.Limit.Floor()))
}

// randomBatch sometimes deletes a quota just before its settlement. Otherwise another request would soon recreate it.
func (m *model) randomBatch(rng *rand.Rand, seed uint64, step int) (requests []Request) {
	for i := range 1 + rng.IntN(3) {
		r := m.randomRequest(rng, seed, step)
		for r.Action == Settle && m.reservations[r.ReservationID] == nil && rng.IntN(3) > 0 {
			r = m.randomRequest(rng, seed, step)
		}
		a := m.reservations[r.ReservationID]
		if r.Action == Settle && a != nil && a.settlement != nil && rng.IntN(3) == 0 {
			r = *a.settlement
		}
		if r.Action == Settle && a != nil && rng.IntN(3) == 0 {
			if p := a.parts[rng.IntN(len(a.parts))]; m.canDelete(p.Quota) {
				requests = append(requests, keyed(Delete, fmt.Sprint("delete/", step, "/", i), per(p.Step, p.Name, "0")))
			}
		}
		requests = append(requests, r)
	}
	return requests
}

func mayBeSentAgain(r store.Result) bool {
	return isDeferred(r) || r.Code == quipu.CodePrecondition || r.Code == quipu.CodeUpgradeUnfinished
}

// describe is like summarizeResult, but begins with a line that has the amounts.
func describe(r Result) string {
	var amounts, settled []quipu.Decimal
	switch {
	case r.Reservation != nil:
		for _, q := range r.Reservation.Quotas {
			amounts, settled = append(amounts, q.Amount), append(settled, q.Settled)
		}
		return fmt.Sprintln(r.Reservation.Amount, amounts, r.Reservation.Settled, settled) + summarizeResult(r)
	case r.Quotas != nil:
		for _, q := range r.Quotas {
			amounts = append(amounts, q.Amount)
		}
		return fmt.Sprintln(amounts) + summarizeResult(r)
	}
	return summarizeResult(r)
}

func describeRequest(r Request) string {
	type fields Quota // without the method String
	text := fmt.Sprintf("%+v", r)
	for _, q := range r.Quotas {
		text += fmt.Sprintf("\n%+v", fields(q))
	}
	return text
}

// checkBatch compares the results of a batch with the model. FailBefore affects its first commit, and
// LoseResult its last, so that the model knows which requests are applied.
func (m *model) checkBatch(f *fixture, requests []Request, fault memstore.Fault) {
	m.batches++
	if fault == memstore.FailBefore && m.version < store.PlanVersion && slices.ContainsFunc(requests, isPlan) {
		fault = memstore.NoFault // a plan fails without a commit
	}
	lost := 0
	switch fault {
	case memstore.FailBefore:
		f.faults = []memstore.Fault{fault}
	case memstore.LoseResult:
		f.pool.afterDo = func(ops []store.Op, results []store.Result) {
			if ops[0].Kind != store.OpQuota || slices.ContainsFunc(results, mayBeSentAgain) {
				return
			}
			for i := range results {
				results[i] = store.Result{Code: quipu.CodeUnknown}
				if ops[i].Kind == store.OpQuota {
					lost++
				}
			}
		}
	}
	for i, result := range f.Do(f.t.Context(), "t", requests...) {
		got, want := describe(result), "not-ready"
		if fault != memstore.FailBefore {
			want = m.do(requests[i])
		}
		if got == "unknown" {
			m.see("the result of a request with events is lost", requests[i].Events != nil)
			lost--
		} else if !slices.Contains(strings.Split(want, or), got) {
			f.t.Errorf("at %v: request %d, %s: got %q, want %q", m.now, i, describeRequest(requests[i]), got, want)
		}
	}
	if lost != 0 {
		f.t.Errorf("the lost and the unknown results differ by %d", lost)
	}
	f.pool.afterDo = nil
}

// see notes whether a situation has occurred.
func (m *model) see(situation string, occurs bool) { m.seen[situation] = m.seen[situation] || occurs }

// TestModel also checks that the random requests lead to every situation that the model looks out for.
func TestModel(t *testing.T) {
	seen := make(map[string]bool)
	for seed := range uint64(20) {
		synctest.Test(t, func(t *testing.T) { checkModel(t, seed, seen) })
	}
	for situation, occurred := range seen {
		if !occurred {
			t.Errorf("no seed has the situation that %s", situation)
		}
	}
}

func FuzzModel(f *testing.F) {
	f.Add(uint64(441)) // a closed event hides a duplicate from its own batch
	f.Fuzz(func(t *testing.T, seed uint64) {
		synctest.Test(t, func(t *testing.T) { checkModel(t, seed, make(map[string]bool)) })
	})
}

// checkModel compares random batches, retries, faults, wrong guesses and clock changes with the model. The seed selects
// when the upgrade is finished. In a synctest bubble, the recorder's cache does not age, so it is often outdated.
func checkModel(t *testing.T, seed uint64, seen map[string]bool) {
	t.Log("seed", seed)
	rng, f := rand.New(rand.NewPCG(seed, 0)), newFixture(t, "UTC", "2030-01-15T12:55:00Z")
	m := &model{
		now: f.now(), version: store.FirstVersion, results: make(map[string]keyedResult),
		reservations: make(map[string]*admission), latest: make(map[string]change),
		events: make(map[string]billedEvent), seen: seen,
	}
	f.store.SetVersion(m.version)
	f.addTo("users", "1") // so that an item has the wrong kind
	upgradeStep := []int{0, 0, modelSteps / 4, modelSteps / 2, modelSteps}[seed%5]
	for step := 0; step < modelSteps && !t.Failed(); step++ {
		if step == upgradeStep {
			m.version = store.PlanVersion
			f.store.SetVersion(m.version)
		}
		switch rng.IntN(20) {
		case 0:
			f.clockError = time.Duration(rng.IntN(7)-3) * 25 * time.Minute
		case 1:
			f.zones.Add("t", time.FixedZone("Wrong", 45*60))
		case 2:
			if seed%2 == 1 { // the other seeds have more deletions
				m.jumpOrReset(f, rng)
			}
		case 3:
			m.closedBefore = backdated(step/2 - 2)
			f.closeBefore(m.closedBefore.Format(time.RFC3339))
		}
		switch rng.IntN(10) {
		case 0:
			id, q := m.randomRequest(rng, seed, step).ReservationID, modelQuotas[rng.IntN(len(modelQuotas))]
			reservation, err := f.Reservation(t.Context(), "t", id)
			f.expect(describe(Result{Reservation: reservation, Err: err}), m.reservation(id))
			f.expect(f.check(q), m.status(q, m.now))
			m.checkAt(f, rng)
		case 1:
			f.expect(f.list(""), m.list())
			f.expect(f.listOpen(), m.listOpen())
			f.expect(f.billed(), m.billed())
		case 2, 3, 4:
			d := time.Duration(rng.IntN(40)) * 500 * time.Millisecond
			if rng.IntN(50) == 0 {
				d += limit.SettleTime
			}
			m.advance(f, d)
		default:
			m.checkBatch(f, m.randomBatch(rng, seed, step), memstore.Fault(max(rng.IntN(10)-7, 0)))
		}
	}
	f.advance(max(m.jumpedTo.Sub(m.now), 0) + time.Hour + limit.MaxReservationTTL + limit.SettleTime)
	f.expect(f.billed(), m.billed())
	f.delete("", per(metering.Total, "a", "0"))
	if got := f.stored(quotarules.Prefix); len(got) != 0 || len(m.results) < 10 {
		t.Errorf("%d applied requests left %v; want many, and all names expired", len(m.results), got)
	}
}
