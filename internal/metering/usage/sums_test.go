package usage

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/store"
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

// TestShortRanges checks ranges that are part of a month, before and after their hours expire.
func TestShortRanges(t *testing.T) {
	const subjects = 40
	f := newFixture(t, "Europe/Berlin", "2026-11-25T00:00:00Z")
	f.cfg.EventAge = 80 * day
	loc, _ := time.LoadLocation(f.cfg.TimeZone)
	october := func(day, hour int) time.Time { return time.Date(2026, time.October, day, hour, 0, 0, 0, loc) }
	events := recordRegularEvents(f, subjects, october(1, 12), day)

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
	check("total", october(25, 0), october(26, 0))
}

// TestCellsAroundClockChanges fills every cell of the days around a change of the UTC offset.
func TestCellsAroundClockChanges(t *testing.T) {
	for _, tc := range []struct{ zone, now string }{
		{"Australia/Lord_Howe", "2026-04-06T00:00:00Z"}, {"Australia/Lord_Howe", "2026-10-05T00:00:00Z"},
		{"Antarctica/Troll", "2026-10-26T12:00:00Z"}, {"America/Havana", "2026-11-02T12:00:00Z"},
		{"America/St_Johns", "2010-03-15T00:00:00Z"}, // changed at 00:01
	} {
		f := newFixture(t, tc.zone, tc.now)
		loc, _ := time.LoadLocation(tc.zone)
		events := recordRegularEvents(f, 1, f.now().Add(-2*day).In(loc), 10*time.Minute)
		for _, step := range []string{"hour", "day", "month"} {
			checkReport(f, rand.New(rand.NewPCG(1, 0)), events, rawQuery{name: "sum", step: step, subject: "0"})
		}
	}
}

// fakeFields replaces the listings of packed sums.
type fakeFields struct {
	store.Reader
	fields []store.ListEntry
}

func (r fakeFields) List(ctx context.Context, req store.ListRequest) (page store.ListPage, _ error) {
	if req.Type != store.TypeSums {
		return r.Reader.List(ctx, req)
	}
	for _, field := range r.fields {
		if field.Name > req.After && !page.More {
			page.Entries = append(page.Entries, field)
			page.After = field.Name
			page.More = len(page.Entries) == req.Limit
		}
	}
	return page, nil
}

// TestSubjectWithManySeries checks that the memory of a report depends on its rows, not on its cells.
func TestSubjectWithManySeries(t *testing.T) {
	const series, days = 3000, 31
	f := newFixture(t, "UTC", noon)
	f.acceptAll(add("1", "c", "1", nil).of("ann"))
	var cells []byte
	for d := range uint16(days) {
		cells = store.AppendCell(cells, store.Cell{Index: d * 24 * 60, Value: quipu.Int(1)})
	}
	reader := fakeFields{Reader: f}
	for i := range series {
		name := fmt.Sprintf(`ann {a="%04d",b="%03d"}`, i, i%1000)
		reader.fields = append(reader.fields, store.ListEntry{Name: name, Value: quipu.Int(days), Cells: string(cells)})
	}
	for _, tc := range []struct {
		query Query
		rows  int
		value int64
	}{
		{Query{}, days, series},
		{Query{allLabels: true, limit: 100}, 100, 1},
		{Query{labels: []string{"b"}, limit: 100}, 100, 3},
	} {
		reserved := 0
		r := f.reporter()
		r.Reader = reader
		r.Reserve = func(bytes int) error {
			reserved += bytes
			return nil
		}
		tc.query.metric, tc.query.subject, tc.query.step = "c", "ann", metering.Day
		report, err := r.Report(t.Context(), tc.query)
		if err != nil {
			t.Fatal(err)
		}
		if len(report.Rows) != tc.rows || reserved > pageBytes+1<<20 {
			t.Errorf("%+v: got %d rows with %d bytes", tc.query, len(report.Rows), reserved)
		}
		for _, row := range report.Rows {
			if row.Value != quipu.Int(tc.value) {
				t.Fatalf("%+v: got %+v, want %d", tc.query, row, tc.value)
			}
		}
	}
}

func TestInvalidSums(t *testing.T) {
	f := newFixture(t, "UTC", noon)
	f.acceptAll(add("1", "c", "1", nil).of("ann"))
	valid := string(store.AppendCell(nil, store.Cell{Value: quipu.Int(1)}))
	for _, field := range []store.ListEntry{
		{Name: "ann "}, {Name: "ann ", Cells: valid + "\x01"}, {Name: "ann", Cells: valid},
	} {
		r := f.reporter()
		r.Reader = fakeFields{f, []store.ListEntry{field}}
		_, err := r.Report(t.Context(), Query{metric: "c", bySubject: true, step: metering.Day})
		if !errors.Is(err, quipu.ErrWrongKind) {
			t.Errorf("%+v: got %v, want ErrWrongKind", field, err)
		}
	}
	f.apply(store.Op{
		Kind: store.OpAdd, Tenant: tenant, Name: metering.SumsName("d", metering.Day, *at("2026-03-01T00:00:00Z")),
	})
	f.expectError("name=d&subject=ann", "does not hold valid sums")
}

// TestSubjectOverflows fills a subject's month, although its series stays at 0.
func TestSubjectOverflows(t *testing.T) {
	f := newFixture(t, "UTC", noon)
	f.expect("accepted accepted overflow accepted",
		add("1", "c", largest, nil).of("ann"), add("2", "c", "-"+largest, nil),
		add("3", "c", "1", new(f.now().Add(-day))).of("ann"), add("4", "c", "2", nil).of("bob"))
	f.expectRows("name=c&by=subject&step=hour", noon+",ann,"+largest, noon+",bob,2")
	f.expectTotal("c", "2")
}

func TestLongestField(t *testing.T) {
	f := newFixture(t, "UTC", noon)
	subject := strings.Repeat("!", limit.SubjectBytes)
	f.acceptAll(add("1", fmt.Sprintf(`c{k="%0505d"}`, 0), "1", nil).of(subject))
	f.expectRows("name=c&step=hour&subject="+subject, noon+",1")
	f.mustErase(subject)
	f.expectNoTrace("!1")
}
