//go:build integration

package upgrade

import (
	"strings"
	"time"
)

func (g *generator) sendEvents(events []object) { g.http("POST", "events", object{"events": events}) }

// eventTime returns a recent time, often at or just before the start of a period, in one of several notations.
func (g *generator) eventTime() string {
	at := g.now.Add(-time.Duration(g.Int64N(int64(pick(g, time.Minute, time.Hour, 48*time.Hour, 33*24*time.Hour)))))
	at = at.Truncate(pick(g, 1, time.Millisecond, time.Second, 15*time.Minute, time.Hour, 24*time.Hour))
	at = at.Add(pick[time.Duration](g, 0, 0, -1))
	return at.In(time.FixedZone("", pick(g, 0, 0, 5*3600+1800, -8*3600))).Format(time.RFC3339Nano)
}

// event returns a new event with any combination of the optional fields.
func (g *generator) event(subjects []string) object {
	e := object{"id": g.unique(), "name": pick(g, "calls", "Calls", "a/b c", "http_requests_total")}
	if g.oneIn(4) {
		e["name"], e["item"] = "users", g.text(g.length(512))
	} else {
		g.maybe(e, "value", g.number(45))
	}
	if !g.isTimed || g.oneIn(2) {
		e["time"] = g.eventTime()
	}
	g.maybe(e, "subject", pick(g, subjects...))
	labels := object{}
	for _, name := range []string{"job", "code", "Z", "_a"} {
		g.maybe(labels, name, pick(g, "", "200", "5xx", "a\nb", `"\`))
	}
	g.maybe(e, "labels", labels)
	return e
}

// spoil changes an event so that it may be rejected.
func (g *generator) spoil(e object) {
	switch g.IntN(4) {
	case 0:
		e["id"] = f("u%d", g.IntN(g.serial))
	case 1:
		const ageLimit = 35 * 24 * time.Hour
		offset := pick(g, -ageLimit, 5*time.Minute, time.Hour, 2*time.Hour) + pick(g, -1, 0, time.Millisecond)
		e["time"] = g.now.Add(offset).Format(time.RFC3339Nano)
	case 2:
		e["name"] = pick(g, "users", "calls") // of either kind
	case 3:
		delete(e, "item")
		e["name"], e["value"] = "large", pick(g, extremeNumbers...)
	}
}

// eventLengths reaches the records and checksums of events, and the names of rollups, sums and tombstones.
func (g *generator) eventLengths() {
	var events []object
	add := func(e object) {
		if e["id"] == nil {
			e["id"] = g.unique()
		}
		e["time"] = g.now.Format(time.RFC3339)
		events = append(events, e)
	}
	subjects := g.texts(200)
	for _, subject := range subjects {
		add(object{"name": "sums", "subject": subject, "value": g.number(45)})
		add(object{"name": "sets", "subject": subject, "item": "i"})
	}
	for _, text := range g.texts(512) {
		add(object{"name": "the IDs", "id": text})
		add(object{"name": "the items", "item": text})
	}
	for _, text := range characterTexts() {
		add(object{"name": "n" + strings.ReplaceAll(text, "{", "("), "subject": "s"})
		add(object{"name": "labeled", "subject": "s", "labels": object{"k": text}})
	}
	for range 30 {
		add(object{"name": g.word(g.length(512)), "id": g.text(g.length(512)), "subject": g.text(g.length(200))})
		add(object{"name": "l", "labels": object{g.word(g.length(6)): g.word(g.length(500))}, "subject": "s"})
	}
	for _, value := range extremeNumbers {
		add(object{"name": g.unique() + " extreme", "subject": "s", "value": value})
	}
	inChunks(events, 10_000, g.sendEvents)

	g.beginTimed()
	for _, subject := range []string{"s", " ", "!", "/", "B", "é", subjects[62], subjects[127], subjects[198]} {
		g.http("DELETE", "subjects/"+pathSegment(subject), nil)
	}
}

// events mixes new events with retries, conflicts, closings and erasures, while records and history expire.
func (g *generator) events() {
	subjects := []string{"ann", g.text(9), g.text(200)}
	send := func(n int) {
		var events []object
		for range n {
			e := g.event(subjects)
			if g.isTimed && g.oneIn(4) {
				g.spoil(e)
			}
			events = append(events, e)
		}
		g.sendEvents(events)
	}
	for range 6 {
		send(pick(g, 1, 2, 40))
	}
	g.beginTimed()
	for _, days := range []int{0, 1, 1, 20, 15, 1, 40, 100, 800} {
		g.advance(time.Duration(days)*24*time.Hour + time.Duration(1+g.IntN(7200))*time.Second)
		send(25)
		subject := pick(g, subjects...)
		g.sendEvents([]object{{"id": g.unique(), "name": "calls", "subject": subject}})
		g.http("DELETE", "subjects/"+pathSegment(subject), nil)
		g.http("PUT", "usage/closed", object{"before": g.now.AddDate(0, 0, -2).Format(time.DateOnly)})
		send(10)
	}
}

// backfill loads events of ages up to and beyond the daily retention, and sends them again before and after the
// deadlines of their days. Those deadlines depend on the time of the load, so all steps are timed.
func (g *generator) backfill() {
	const day = 24 * time.Hour
	g.minVersion, g.isTimed = 3, true
	subjects := []string{"ann", g.text(9), g.text(200)}
	var loads [][]object
	for _, days := range []time.Duration{0, 1, 33, 1, 1, 40} {
		g.advance(days*day + time.Duration(1+g.IntN(7200))*time.Second)
		var events []object
		for range 20 {
			e := g.event(subjects)
			age := pick[time.Duration](g, 0, 1, 35, 36, 90, 91, 400, 800, 801)*day + pick(g, -1, 0, time.Millisecond)
			e["time"] = g.now.Add(-age).Format(time.RFC3339Nano)
			events = append(events, e)
		}
		loads = append(loads, events)
		g.http("POST", "backfill", object{"events": events})
		g.http("POST", "backfill", object{"events": loads[0]})
		g.sendEvents(pick(g, loads...))
	}
}

// timeZones has offsets that are not whole hours, the extreme offsets, and clocks that change at midnight or by half
// an hour.
var timeZones = []string{
	"UTC", "Asia/Kathmandu", "America/New_York", "Australia/Lord_Howe", "America/Santiago", "Pacific/Kiritimati",
	"Etc/GMT+12",
}

// calendarTimes has the ends of months and years, a leap day, and the changes of the clocks in timeZones.
var calendarTimes = []string{
	"2030-01-31T23:59:59.999Z", "2030-02-28T18:15:00Z", "2030-03-10T07:00:00Z", "2030-04-06T15:10:00Z",
	"2030-04-07T03:30:00Z", "2030-09-08T04:00:00Z", "2030-10-05T15:40:00Z", "2030-11-03T06:30:00Z",
	"2030-12-31T23:59:59Z", "2032-02-29T12:00:00Z",
}

// calendars reaches the periods of history and of quotas.
func (g *generator) calendars() {
	inEachZone := func(do func(zone string)) {
		for _, zone := range timeZones {
			g.tenant = "in " + zone
			do(zone)
		}
	}
	count := func(string) {
		var events, quotas []object
		for hours := range 4 {
			at := g.now.Add(-time.Duration(hours*hours*hours) * time.Hour).Format(time.RFC3339Nano)
			events = append(events,
				object{"id": g.unique(), "name": "calls", "subject": "ann", "time": at},
				object{"id": g.unique(), "name": "users", "subject": "ann", "time": at, "item": "i"})
		}
		for _, step := range []string{"hour", "day", "week", "month", "year"} {
			quotas = append(quotas, object{"name": "q", "step": step, "limit": 1000})
		}
		for _, step := range []string{"week", "month", "year"} {
			quotas = append(quotas, object{"name": "shifted", "step": step, "limit": 1000, "startDate": g.startDate()})
		}
		g.write("POST", "consume", object{"quotas": quotas, "events": events})
	}
	inEachZone(func(zone string) { g.http("PUT", "time-zone", object{"timeZone": zone}) })
	inEachZone(count)

	g.beginTimed()
	for _, text := range calendarTimes {
		at, err := time.Parse(time.RFC3339, text)
		if err != nil {
			panic(err)
		}
		g.advance(at.Sub(g.now))
		inEachZone(count)
	}
}
