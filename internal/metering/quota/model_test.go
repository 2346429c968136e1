package quota

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

// model keeps every admitted request, and computes each answer from them. It supports minutes and hours in UTC.
type model struct {
	now          time.Time
	admissions   []*admission
	consumes     map[string]*admission // by request ID
	reservations map[string]*admission
}

type admission struct {
	at     time.Time
	quotas []Quota
	amount int64
	used   int64     // the consumed or settled amount
	expiry time.Time // zero for a consume
	ended  bool      // settled or canceled
	result string    // of a consume
}

func lengthOf(q Quota) time.Duration {
	return map[metering.Step]time.Duration{metering.Minute: time.Minute, metering.Hour: time.Hour}[q.Step]
}

func identify(q Quota) string { return q.Name + " " + q.Step.String() }

func (a *admission) repeats(amount int64, quotas []Quota) bool {
	return a.amount == amount && slices.EqualFunc(a.quotas, quotas, func(x, y Quota) bool { return identify(x) == identify(y) })
}

func (m *model) state(a *admission) string {
	switch {
	case a.ended && a.used == 0:
		return "canceled"
	case a.ended:
		return "settled"
	case m.now.Before(a.expiry):
		return "open"
	}
	return "expired"
}

// amounts returns the sums and the last limit of the period that contains at.
func (m *model) amounts(q Quota, at time.Time) (used, reserved, lastLimit int64) {
	for _, a := range m.admissions {
		for _, other := range a.quotas {
			if other.Name == q.Name && other.Step == q.Step && a.at.Truncate(lengthOf(q)).Equal(at.Truncate(lengthOf(q))) {
				used, lastLimit = used+a.used, other.Limit.Whole
				if m.state(a) == "open" {
					reserved += a.amount
				}
			}
		}
	}
	return used, reserved, lastLimit
}

func (m *model) status(q Quota, at time.Time, limit int64) string {
	used, reserved, _ := m.amounts(q, at)
	return fmt.Sprintf("%s %s %d+%d/%d", q.Name, at.Truncate(lengthOf(q)).Format("15:04"), used, reserved, limit)
}

func (m *model) statuses(a *admission) string {
	var parts []string
	for _, q := range a.quotas {
		_, _, lastLimit := m.amounts(q, a.at)
		parts = append(parts, m.status(q, a.at, lastLimit))
	}
	return strings.Join(parts, ", ")
}

// admit records a request and returns "", or returns its denial.
func (m *model) admit(a *admission) (denial string) {
	longest := time.Duration(-1)
	for _, q := range a.quotas {
		used, reserved, _ := m.amounts(q, m.now)
		var wait time.Duration
		text := m.status(q, m.now, q.Limit.Whole) + ", quota-exceeded"
		switch {
		case a.amount > q.Limit.Whole:
			wait, text = 1000*time.Hour, text+" amount"
		case used+a.amount > q.Limit.Whole:
			wait = m.now.Truncate(lengthOf(q)).Add(lengthOf(q)).Sub(m.now)
		case used+reserved+a.amount <= q.Limit.Whole:
			continue
		}
		if wait > longest {
			longest, denial = wait, text
		}
	}
	if denial != "" {
		return denial
	}
	m.admissions = append(m.admissions, a)
	return ""
}

func (m *model) consume(key string, amount int64, quotas []Quota) string {
	if a := m.consumes[key]; a != nil && a.repeats(amount, quotas) {
		return a.result + ", replayed"
	} else if a != nil {
		return "id-reused"
	}
	a := &admission{at: m.now, quotas: quotas, amount: amount, used: amount}
	if denial := m.admit(a); denial != "" {
		return denial
	}
	m.consumes[key], a.result = a, m.statuses(a)
	return a.result
}

func (m *model) reservation(id string) string {
	if a := m.reservations[id]; a != nil {
		return m.state(a) + " " + m.statuses(a)
	}
	return "no-reservation"
}

func (m *model) reserve(id string, amount int64, timeout time.Duration, quotas []Quota) string {
	switch a := m.reservations[id]; {
	case a == nil:
	case !a.repeats(amount, quotas):
		return "id-reused"
	case m.state(a) == "open":
		return m.reservation(id) + ", replayed"
	default:
		return m.reservation(id) + ", reservation-closed"
	}
	a := &admission{at: m.now, quotas: quotas, amount: amount, expiry: m.now.Add(timeout + time.Second - 1).Truncate(time.Second)}
	if denial := m.admit(a); denial != "" {
		return denial
	}
	m.reservations[id] = a
	return m.reservation(id)
}

func (m *model) settle(id string, amount int64) string {
	switch a := m.reservations[id]; {
	case a == nil:
	case !a.ended:
		a.ended, a.used = true, amount
	case a.used == amount:
		return m.reservation(id) + ", replayed"
	default:
		return m.reservation(id) + ", reservation-closed"
	}
	return m.reservation(id)
}

func (m *model) list() string {
	current := make(map[string]string)
	for _, a := range m.admissions {
		for _, q := range a.quotas {
			if m.now.Before(a.at.Truncate(lengthOf(q)).Add(2 * lengthOf(q))) {
				current[identify(q)] = m.status(q, m.now, q.Limit.Whole)
			}
		}
	}
	var parts []string
	for _, key := range slices.Sorted(maps.Keys(current)) {
		parts = append(parts, current[key])
	}
	return strings.Join(parts, ", ")
}

func (m *model) listOpen() string {
	var parts []string
	for _, id := range slices.Sorted(maps.Keys(m.reservations)) {
		if a := m.reservations[id]; m.state(a) == "open" {
			parts = append(parts, fmt.Sprint(id, " ", a.amount, " ", a.expiry.Format(time.TimeOnly)))
		}
	}
	return strings.Join(parts, ", ")
}

func (m *model) advance(d time.Duration) {
	m.now = m.now.Add(d)
	maps.DeleteFunc(m.reservations, func(_ string, a *admission) bool { return !m.now.Before(a.expiry.Add(limit.SettleTime)) })
}

// FuzzModel compares random requests, retries, faults and clock steps with the model.
func FuzzModel(f *testing.F) {
	for seed := range uint64(20) {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, seed uint64) {
		rng, f := rand.New(rand.NewPCG(seed, 0)), newFixture(t, "UTC", "2030-01-15T12:55:00Z")
		m := &model{now: f.now(), consumes: make(map[string]*admission), reservations: make(map[string]*admission)}
		for step := 0; step < 500 && !t.Failed(); step++ {
			// A request depends only on its ID, except for the limits and an occasional other amount.
			n := max(step/3-rng.IntN(12), 0)
			id, own := fmt.Sprint("id", n), rand.New(rand.NewPCG(seed, uint64(n)+1))
			amount, actual := 1+own.Int64N(9)+rng.Int64N(20)/19, own.Int64N(4)*3+rng.Int64N(20)/19
			timeout := time.Duration(1+own.IntN(90_000)) * time.Millisecond
			var quotas []Quota
			for _, i := range own.Perm(4)[:1+own.IntN(3)] {
				q := per(metering.Minute+metering.Step(i%2), string(rune('a'+i/2)), "0")
				q.Limit.Whole = rng.Int64N(40 + 300*int64(i%2))
				quotas = append(quotas, q)
			}
			write := func(send, predict func() string) {
				f.fault = memstore.Fault(max(rng.IntN(10)-7, 0))
				want := "not-ready"
				if f.fault != memstore.FailBefore {
					want = predict()
				}
				if f.fault == memstore.LoseResult {
					want = "unknown"
				}
				f.expect(send(), want)
			}
			switch rng.IntN(10) {
			case 0:
				key := fmt.Sprint(id, "/", m.now.YearDay()) // older request IDs may be forgotten
				write(func() string { return f.consume(key, fmt.Sprint(amount), quotas...) }, func() string { return m.consume(key, amount, quotas) })
			case 1, 2, 3:
				write(func() string { return f.reserve(id, fmt.Sprint(amount), timeout, quotas...) },
					func() string { return m.reserve(id, amount, timeout, quotas) })
			case 4, 5:
				write(func() string { return f.settle(id, fmt.Sprint(actual)) }, func() string { return m.settle(id, actual) })
			case 6:
				f.expect(f.reservation(id), m.reservation(id))
				f.expect(f.check(quotas[0]), m.status(quotas[0], m.now, quotas[0].Limit.Whole))
			case 7:
				f.expect(f.list(""), m.list())
				f.expect(f.listOpen(), m.listOpen())
			default:
				d := time.Duration(rng.IntN(40)) * 500 * time.Millisecond
				if rng.IntN(50) == 0 {
					d += limit.SettleTime
				}
				f.advance(d)
				m.advance(d)
			}
		}
		f.advance(time.Hour + limit.MaxReservationTimeout + limit.SettleTime)
		if got := f.stored(prefix); len(got) != 0 || len(m.admissions) < 20 {
			t.Errorf("%d admissions left %v; want many, and all names expired", len(m.admissions), got)
		}
	})
}
