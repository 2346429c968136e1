package quota

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/store"
)

// This file checks the reads and listings of the period that contains a given time.

const invalidAt = "invalid at"

// listAt returns all periods of a step that contain at, which it reads in small pages.
func (f *fixture) listAt(step metering.Step, at time.Time) ([]Status, error) {
	return f.listAll(Filter{Step: step, At: at})
}

func (f *fixture) listAll(filter Filter) (all []Status, err error) {
	for req := (store.ListRequest{Tenant: "t", Limit: 2}); ; {
		quotas, next, err := f.List(f.t.Context(), req, filter)
		if err != nil {
			return nil, err
		}
		all, req.After = append(all, quotas...), next
		if next == "" {
			return all, nil
		}
	}
}

// checkAt compares a read and a listing with the model. After a clock reset, they may fail instead.
func (m *model) checkAt(f *fixture, rng *rand.Rand) {
	q := modelQuotas[rng.IntN(len(modelQuotas))]
	if q.Step == metering.Total {
		return
	}
	length := lengthOf(q)
	at := m.now.Add(length * time.Duration(rng.IntN(36)-25) / 10)
	wasReset := m.jumpedTo.After(at.Add(-2 * length))

	got, want := f.checkAt(q, at), m.status(q, at)
	if _, _, last := m.amounts(q, at); last != nil {
		want = m.status(*last, at)
	}
	if age := startOf(q, m.now).Sub(startOf(q, at)); age != 0 && age != length && !wasReset {
		want = invalidAt
	}
	if got != invalidAt || !wasReset {
		f.expect(got, want)
	}

	var used []string
	for _, other := range modelQuotas {
		if _, _, last := m.amounts(other, at); other.Step == q.Step && last != nil {
			used = append(used, m.status(*last, at))
		}
	}
	listed, err := f.listAt(q.Step, at)
	got, want = summarize(listed, false, err), strings.Join(used, ", ")
	m.see("a previous period is listed", listed != nil && at.Before(startOf(q, m.now)))
	if age := m.now.Sub(at); got != invalidAt || age >= 0 && age < length && !wasReset {
		f.expect(got, want)
	}
}

func (f *fixture) checkAt(q Quota, at time.Time) string {
	status, err := f.CheckAt(f.t.Context(), "t", q, at)
	if err != nil {
		return summarize(nil, false, err)
	}
	return summarize([]Status{status}, false, nil)
}

// calendarModel remembers each period as the last write has reported it, and compares reads with that. Unlike model, it
// therefore works in any time zone and with start dates.
type calendarModel struct {
	*fixture
	rng      *rand.Rand
	shortest time.Duration // of a step
	quotas   []Quota       // with their current start dates
	periods  []usedPeriod
	latest   time.Time // that the clock has shown

	changesStartDates bool
	lacksMargin       bool // the ledger stays below store.ShiftedEndVersion
	// historyStart is the time from which every month or year must be kept. It is zero until the upgrade.
	historyStart time.Time
}

type usedPeriod struct {
	Status
	startDate time.Time
	forgetAt  time.Time // from then on, the period may be forgotten
	wasAhead  bool      // it began after the time of the upgrade, but was used before it
}

func describePeriod(s Status) string {
	return fmt.Sprintf("%s from %v to %v: %v/%v", s.Name, s.Period, s.ResetAt, s.Used, s.Limit)
}

func contains(s Status, at time.Time) bool { return !at.Before(s.Period) && at.Before(s.ResetAt) }

func (m *calendarModel) consume(q Quota) {
	q.Limit, q.Amount = quipu.Int(1000+m.rng.Int64N(1000)), quipu.Int(1)
	result := m.Do(m.t.Context(), "t", Request{Action: Consume, Quotas: []Quota{q}})[0]
	if result.Err != nil {
		m.t.Fatal(result.Err)
	}
	s := result.Quotas[0].QuotaStatus
	i := slices.IndexFunc(m.periods, func(p usedPeriod) bool { return p.Name == s.Name && p.ResetAt.Equal(s.ResetAt) })
	if i >= 0 && s.Used == quipu.Int(1) {
		if m.latest.Before(m.periods[i].forgetAt) && m.hasHistory(q) && !m.changesStartDates {
			m.t.Errorf("at %v: %s has lost its usage", m.now(), describePeriod(m.periods[i].Status))
		}
		m.periods, i = slices.Delete(m.periods, i, i+1), -1 // it was forgotten before a clock reset
	}
	if i < 0 {
		_, nextEnd := q.periodAt(s.ResetAt, s.ResetAt.Location())
		m.periods, i = append(m.periods, usedPeriod{startDate: q.StartDate, forgetAt: nextEnd}), len(m.periods)
	}
	m.periods[i].Status = s
	if m.hasHistory(q) {
		m.periods[i].forgetAt = s.ResetAt.Add(limit.QuotaHistory)
	}
}

func (m *calendarModel) hasHistory(q Quota) bool {
	return q.Step >= metering.Month && !m.historyStart.IsZero()
}

// isInHistory reports whether every read and listing for a time must succeed.
func (m *calendarModel) isInHistory(q Quota, at time.Time) bool {
	return m.hasHistory(q) && !at.Before(m.historyStart) && !at.After(m.now()) && m.now().Sub(at) <= limit.QuotaHistory
}

// remove deletes a quota. It does so only if that has a defined effect on all its periods.
func (m *calendarModel) remove(q Quota) {
	if m.hasHistory(q) && !m.now().Before(m.latest) {
		m.delete("", q)
		m.periods = slices.DeleteFunc(m.periods, func(p usedPeriod) bool { return p.Name == q.Name })
	}
}

// checkPeriod checks a status that a read of q has returned for at. It is the zero value if a listing omits q.
func (m *calendarModel) checkPeriod(q Quota, at time.Time, got Status) {
	isListing := q.Limit.Sign() == 0
	var want []string
	mayBeUnused := true
	for _, p := range m.periods {
		if p.Name != q.Name || !contains(p.Status, at) {
			continue
		}
		want = append(want, describePeriod(p.Status))
		// Nothing is left of a period that has expired. That is harmless, unless the clock is then set back, or a read has
		// a start date by which the period would still be the previous one.
		isLostInJump := m.now().Before(m.latest) && !m.latest.Before(p.forgetAt)
		hasOtherCalendar := !isListing && q.StartDate != p.startDate && !m.now().Before(p.forgetAt)
		// An upgrade after a clock reset does not know the periods that the wrong clock has put in the future.
		isLostInUpgrade := p.wasAhead && !m.latest.Before(p.forgetAt)
		mayBeUnused = mayBeUnused && (isLostInJump || hasOtherCalendar || isLostInUpgrade)
	}
	isUnused := got == Status{} || !isListing && got.Used.Sign() == 0 && got.Limit == q.Limit && contains(got, at)
	if !slices.Contains(want, describePeriod(got)) && !(isUnused && mayBeUnused) {
		m.t.Errorf("at %v: %v for %v (listing: %t): got %s, want one of %q",
			m.now(), q, at, isListing, describePeriod(got), want)
	}
	if isFinal := m.now().Sub(got.ResetAt) >= 25*time.Hour; got != (Status{}) && got.Final != isFinal {
		m.t.Errorf("at %v: %s: got final=%t, want %t", m.now(), describePeriod(got), got.Final, isFinal)
	}
}

// isAnswered reports whether a read has succeeded. It fails the test if that was required.
func (m *calendarModel) isAnswered(err error, at time.Time, isRequired bool) bool {
	wasReset := m.now().Before(m.latest)
	if err != nil && (!errors.Is(err, quipu.ErrInvalid) || isRequired && !wasReset) {
		m.t.Errorf("at %v: for %v: %v", m.now(), at, err)
	}
	return err == nil
}

func (m *calendarModel) current(q Quota) Status {
	s, err := m.Check(m.t.Context(), "t", q)
	if err != nil {
		m.t.Fatal(err)
	}
	return s
}

// checkReads reads around the boundaries of the current period of q, and of the times that a listing accepts.
func (m *calendarModel) checkReads(q Quota) {
	q.Limit = quipu.Int(7)
	current, now := m.current(q), m.now()
	lastSecond := current.Period.Add(-time.Second)
	mayHaveExpired := m.lacksMargin && q.Step >= metering.Day && current.ResetAt.Sub(now) <= limit.ZoneShift
	hasPrevious := !m.changesStartDates && !mayHaveExpired
	for _, at := range []time.Time{
		now, lastSecond, current.ResetAt, now.Add(time.Second - m.shortest), now.Add(m.between(-3*m.shortest, m.shortest)),
		now.Add(-limit.QuotaHistory), now.Add(m.between(-limit.QuotaHistory-m.shortest, 0)),
	} {
		got, err := m.CheckAt(m.t.Context(), "t", q, at)
		if m.isAnswered(err, at, at.Equal(now) || at.Equal(lastSecond) && hasPrevious || m.isInHistory(q, at)) {
			m.checkPeriod(q, at, got)
		}
		listed, err := m.listAt(q.Step, at)
		if !m.isAnswered(err, at, !at.After(now) && now.Sub(at) < m.shortest/2 || m.isInHistory(q, at)) {
			continue
		}
		for _, other := range m.quotas {
			var got Status
			if i := slices.IndexFunc(listed, func(s Status) bool { return s.Name == other.Name }); i >= 0 {
				got = listed[i]
			}
			m.checkPeriod(other, at, got)
		}
	}
}

// checkStartedIn checks that a listing has exactly the periods that started in an earlier month.
func (m *calendarModel) checkStartedIn(step metering.Step, now time.Time, monthsAgo int) {
	month := time.Date(now.Year(), now.Month()-time.Month(monthsAgo), 1, 0, 0, 0, 0, now.Location())
	listed, err := m.listAll(Filter{Step: step, StartedIn: month})
	if !m.isAnswered(err, month, m.isInHistory(Quota{Step: step}, month.Add(-limit.ZoneShift))) {
		return
	}
	var got, want []string
	for _, s := range listed {
		got = append(got, describePeriod(s))
	}
	for _, p := range m.periods {
		if p.Period.Year() == month.Year() && p.Period.Month() == month.Month() {
			want = append(want, describePeriod(p.Status))
		}
	}
	if slices.Sort(want); !slices.Equal(got, want) {
		m.t.Errorf("at %v: started in %v: got %q, want %q", now, month, got, want)
	}
}

func (m *calendarModel) between(least, most time.Duration) time.Duration {
	return (least + time.Duration(m.rng.Int64N(int64(most-least)))).Truncate(time.Second)
}

// checkCalendar starts a few periods before the clocks of a time zone change. The seed selects the zone and the step,
// whether start dates change, whether log time is set back, and when the upgrade is finished.
func checkCalendar(t *testing.T, seed uint64) {
	const day = 24 * time.Hour
	zones := []string{"America/New_York", "America/Santiago", "Australia/Lord_Howe", "Europe/London", "Asia/Kathmandu"}
	steps := []metering.Step{metering.Hour, metering.Day, metering.Week, metering.Month, metering.Year}
	lengths := []time.Duration{time.Hour, day, 7 * day, 28 * day, 365 * day}
	rng := rand.New(rand.NewPCG(seed, 0))
	zone, step, shortest := zones[seed/5%5], steps[seed%5], lengths[seed%5]
	setsClockBack := rng.IntN(3) == 0
	loc, err := metering.LoadZone(zone)
	if err != nil {
		t.Fatal(err)
	}
	change := parseTime(noon).AddDate(0, rng.IntN(12), 0).In(loc)
	if _, end := change.ZoneBounds(); end.Year() < 2032 && !end.IsZero() {
		change = end
	}
	m := &calendarModel{
		fixture: newFixture(t, zone, change.Add(-3*shortest).Format(time.RFC3339)),
		rng:     rng, shortest: shortest, changesStartDates: rng.IntN(2) == 0,
	}
	randomStartDate := func() time.Time {
		if step < metering.Week || rng.IntN(4) == 0 {
			return time.Time{}
		}
		return parseTime("2028-01-01T00:00:00Z").AddDate(0, 0, rng.IntN(62))
	}
	for _, name := range []string{"a", "b", "c"} {
		m.quotas = append(m.quotas, Quota{Name: name, Step: step, StartDate: randomStartDate()})
	}
	const rounds = 100
	upgradeRound := []int{-1, -1, rng.IntN(rounds / 2), rounds}[rng.IntN(4)]
	if upgradeRound < 0 {
		m.historyStart = time.Unix(0, 0)
	} else {
		m.store.SetVersion(store.PlanVersion)
		m.lacksMargin = true
	}
	m.consume(m.quotas[0]) // fixes the time zone
	for i := 0; i < rounds && !t.Failed(); i++ {
		if i == upgradeRound {
			m.store.SetVersion(store.HistoryVersion)
			m.historyStart = m.now().Add(shortest + 4*day)
			for j := range m.periods {
				m.periods[j].wasAhead = m.periods[j].Period.After(m.now())
			}
		}
		q := &m.quotas[rng.IntN(len(m.quotas))]
		switch n := rng.IntN(25); {
		case n == 24:
			m.remove(*q)
		case n == 23:
			m.advance(m.between(0, 5*shortest))
		case n >= 20:
			m.archiveIdle()
		case n < 10:
			m.consume(*q)
		case n < 13:
			m.advance(m.between(0, shortest))
		case n < 16:
			m.advance(m.current(*q).ResetAt.Sub(m.now()) + m.between(0, min(shortest/2, time.Hour)))
		case n < 19 && m.changesStartDates:
			q.StartDate = randomStartDate()
		case n == 19 && setsClockBack:
			m.consume(*q) // so that log time has reached the clock
			m.rewind(m.between(0, 3*shortest))
		}
		m.latest = later(m.latest, m.now())
		m.checkReads(*q)
		if step >= metering.Month && !setsClockBack {
			m.checkStartedIn(step, m.now().In(loc), i%4)
			m.checkStartedIn(step, m.now().In(loc), i%28)
		}
	}
	if t.Failed() {
		t.Log("seed", seed, zone, step)
	}
}

// TestPeriodReads checks that a read is right or fails, and that a listing omits no period that was used.
func TestPeriodReads(t *testing.T) {
	for seed := range uint64(50) {
		checkCalendar(t, seed)
		checkCalendar(t, 5*seed+3) // more months
	}
}

// TestListingAfterShortHour lists an hour that is followed by one of 30 minutes, and is therefore forgotten early.
// The seeds of TestPeriodReads miss this case, because it needs a period that is stored without a margin.
func TestListingAfterShortHour(t *testing.T) {
	f := newFixture(t, "Australia/Lord_Howe", "2030-10-06T01:59:59+10:30")
	at := f.now()
	f.store.SetVersion(store.ShiftedEndVersion - 1)
	f.tryConsume(per(metering.Hour, "a", "100").by("70"))
	f.advance(30 * time.Minute)
	if listed, err := f.listAt(metering.Hour, at); err != nil || len(listed) != 1 {
		t.Errorf("during the short hour: got %v, %v; want one quota", listed, err)
	}
	f.advance(time.Second)
	if listed, err := f.listAt(metering.Hour, at); !errors.Is(err, quipu.ErrInvalid) {
		t.Errorf("after the short hour: got %v, %v; want %v", listed, err, quipu.ErrInvalid)
	}
}

func FuzzPeriodReads(f *testing.F) {
	f.Add(uint64(0))
	f.Fuzz(checkCalendar)
}
