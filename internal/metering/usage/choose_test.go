package usage

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/limit"
)

// recordRegularEvents records one event of the name "sum" for each subject and interval, from a time until now.
func recordRegularEvents(f *fixture, subjects int, from time.Time, interval time.Duration) (raw []rawEvent) {
	var events []Event
	for when := from; when.Before(f.now()); when = when.Add(interval) {
		for subject := range subjects {
			e := rawEvent{time: when, subject: fmt.Sprint(subject), value: int64(len(raw))}
			events = append(events, add(fmt.Sprint(len(raw)), "sum", fmt.Sprint(e.value), &e.time).of(e.subject))
			raw = append(raw, e)
		}
	}
	f.acceptAll(events...)
	return raw
}

// expectRankingCost checks that a ranking reads no more than a sample for each month, and the given number of rollups.
func expectRankingCost(f *fixture, bounds string, months, rollups int) {
	f.t.Helper()
	f.listed.Store(0)
	if _, err := f.report("name=sum&kind=counter&by=subject&top=3&" + bounds); err != nil {
		f.t.Fatal(err)
	}
	const listOfMonths = 2
	if got, want := int(f.listed.Load()), listOfMonths+months*sampleRollups+rollups; got > want {
		f.t.Errorf("%s: listed %d entries, want at most %d", bounds, got, want)
	}
}

// TestShortRanges checks that a report of a few days does not read whole months, unless their hours have expired.
func TestShortRanges(t *testing.T) {
	const subjects = 40
	f := newFixture(t, "Europe/Berlin", "2026-11-25T00:00:00Z")
	f.cfg.EventAge = 80 * day
	loc, _ := time.LoadLocation(f.cfg.TimeZone)
	october := func(day, hour int) time.Time { return time.Date(2026, time.October, day, hour, 0, 0, 0, loc) }
	events := recordRegularEvents(f, subjects, october(1, 12), day)

	const perDay = 2 * subjects // a day's hours are sampled, and then read
	expectRankingCost(f, "from=2026-10-01&to=2026-10-02", 1, perDay)
	expectRankingCost(f, "from=2026-10-20&to=2026-10-27", 1, 7*perDay)
	expectRankingCost(f, "from=2026-10-30&to=2026-11-03", 2, 4*perDay)

	rng := rand.New(rand.NewPCG(1, 0))
	check := func(step string, from, to time.Time) {
		checkReport(f, rng, events, rawQuery{name: "sum", step: step, by: []string{"subject"}, from: from, to: to})
	}
	check("total", october(25, 0), october(26, 0)) // has 25 hours
	check("day", october(30, 0), october(34, 0))
	check("week", october(23, 13), october(35, 12))
	f.advance(limit.HourlyRetention + 10*day)
	f.expectError("name=sum&step=hour&from=2026-10-30", "hours that have expired")
	check("total", october(30, 0), october(34, 0))
}

// TestShortRangeOfBusySubjects checks that a report reads the days of a month if its range has more hours than that.
func TestShortRangeOfBusySubjects(t *testing.T) {
	const subjects, days = 60, 9
	f := newFixture(t, "UTC", "2026-03-10T00:00:00Z")
	recordRegularEvents(f, subjects, f.now().Add(-days*day), 8*time.Hour)
	expectRankingCost(f, "from=2026-03-02&to=2026-03-09", 1, sampleRollups+subjects*days)
}
