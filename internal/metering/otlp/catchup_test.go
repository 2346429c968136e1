package otlp

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"go.opentelemetry.io/collector/pdata/pmetric"

	"github.com/quipudb/quipu/internal/limit"
)

// minute returns a time relative to the epoch.
func minute(n float64) time.Time { return epoch.Add(time.Duration(n * float64(time.Minute))) }

// served returns a point of the service web, which started an hour before the epoch and has served n requests.
func served(route string, at time.Time, n uint64) testPoint {
	p := requests("web", n, attrs{"http.route": route})
	p.start, p.bounds = minute(-60), []float64{1}
	return p.at(at, float64(n), n, 0)
}

func startedAt(start time.Time, p testPoint) testPoint {
	p.start = start
	return p
}

func asDelta(p testPoint) testPoint {
	p.delta = true
	return p
}

// services returns all services of the tenant, with one request for each.
func (f *fixture) services() (all []Service) {
	f.t.Helper()
	for after := ""; ; {
		page, next, err := ListServices(f.t.Context(), f, f.tenant, after, 1)
		if err != nil {
			f.t.Fatal(err)
		}
		if all, after = append(all, page...), next; next == "" {
			return all
		}
	}
}

func (f *fixture) checkServices(want ...Service) {
	f.t.Helper()
	if got := f.services(); !slices.Equal(got, want) {
		f.t.Errorf("got the services %v, want %v", got, want)
	}
}

func TestCatchUp(t *testing.T) {
	first := served("/a", minute(-59), 1)
	for name, row := range map[string]struct {
		points      []testPoint // each is an export
		inMinutes   int64
		lastCatchUp time.Time
	}{
		"a gap of five minutes": {
			[]testPoint{first, served("/a", minute(-54), 3)}, 3, time.Time{},
		},
		"a longer gap, and the next point": {
			[]testPoint{first, served("/a", minute(-53.9), 11), served("/a", minute(-53.8), 111)}, 101, minute(-54),
		},
		"an idle gap": {
			[]testPoint{first, served("/a", minute(-30), 1), served("/a", minute(-29), 3)}, 3, time.Time{},
		},
		"an export in two steps": {
			[]testPoint{first, served("/a", minute(-30).Add(-1), 1), served("/a", minute(-30), 11)}, 1, minute(-30),
		},
		"a queue that is sent in order": {
			[]testPoint{first, served("/a", minute(-55), 2), served("/a", minute(-51), 3)}, 3, time.Time{},
		},
		"a queue whose newest point comes first": {
			[]testPoint{first, served("/a", minute(-51), 3), served("/a", minute(-55), 2)}, 1, minute(-51),
		},
		"a new sender that has been running": {
			[]testPoint{served("/a", minute(-30), 7), served("/b", minute(-30), 7)}, 0, minute(-30),
		},
		"a new stream of a sender that exports": {
			[]testPoint{first, served("/a", minute(-58.5), 1), served("/b", minute(-53.5), 10)}, 11, time.Time{},
		},
		"a new stream after a gap": {
			[]testPoint{first, served("/b", minute(-30), 10)}, 1, minute(-30),
		},
		"a new stream in the second batch after a gap": {
			[]testPoint{first, served("/a", minute(-30), 1), served("/b", minute(-29.999), 10)}, 1, minute(-30),
		},
		"a new stream in the export after that": {
			[]testPoint{first, served("/a", minute(-30), 1), served("/b", minute(-29), 10)}, 11, time.Time{},
		},
		"a sender that has just restarted with its old ID": {
			[]testPoint{first, startedAt(minute(-31), served("/a", minute(-30), 10))}, 11, time.Time{},
		},
		"a short delta": {
			[]testPoint{asDelta(startedAt(minute(-35), served("/a", minute(-30), 10)))}, 10, time.Time{},
		},
		"a long delta": {
			[]testPoint{asDelta(startedAt(minute(-36), served("/a", minute(-30), 10)))}, 0, minute(-30),
		},
		"a delta without a start": {
			[]testPoint{asDelta(startedAt(time.Time{}, served("/a", minute(-30), 10)))}, 10, time.Time{},
		},
		"a clock that jumps ahead and back": {
			[]testPoint{first, served("/a", minute(90), 11), served("/a", minute(0), 111)}, 101, minute(0),
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, defaults)
			for _, p := range slices.Concat(row.points, row.points) { // the repetitions change nothing
				if _, err := f.try(p); err != nil {
					t.Fatal(err)
				}
			}
			minutes := f.minutes()
			for _, series := range []string{`_count{job="web"}`, `_sum{job="web"}`, `_bucket{job="web",le="1"}`} {
				if got := minutes[durations+series]; got != row.inMinutes {
					t.Errorf("the minutes of %s have %d, want %d", series, got, row.inMinutes)
				}
			}
			if got := f.services()[0].LastCatchUp; got != row.lastCatchUp {
				t.Errorf("the last catch-up is at %v, want %v", got, row.lastCatchUp)
			}
			f.checkHistory()
		})
	}
}

func TestBaselineIsCatchUp(t *testing.T) {
	f := newFixture(t, defaults)
	f.export(Baseline, startedAt(minute(-600), served("/a", epoch, 10)))
	f.checkServices(Service{Job: "web", LastPoint: epoch, LastCatchUp: epoch})
	f.advance(limit.MinuteRetention + time.Second)
	f.heartbeat()
	f.checkServices(Service{Job: "web", LastPoint: epoch})
}

func TestLastPoint(t *testing.T) {
	web := attrs{"service.name": "web"}
	gauge := func(edits ...func(pmetric.ScopeMetrics, pmetric.Metric)) testPoint {
		return testPoint{resource: web, edit: func(sm pmetric.ScopeMetrics, m pmetric.Metric) {
			m.SetEmptyGauge().DataPoints().AppendEmpty().SetTimestamp(timestamp(minute(-2)))
			for _, edit := range edits {
				edit(sm, m)
			}
		}}
	}
	counter := testPoint{resource: web, delta: true}
	cron := testPoint{resource: attrs{"service.name": "cron"}, delta: true}
	scraped := testPoint{resource: web, delta: true, edit: fromCollector}
	polled := testPoint{resource: web, delta: true, withoutSDK: true}
	polled.edit = func(sm pmetric.ScopeMetrics, _ pmetric.Metric) { sm.Scope().SetName("otelcol/kubeletstatsreceiver") }
	for name, row := range map[string]struct {
		point testPoint
		want  time.Time
	}{
		"unchanged requests":         {served("/a", minute(-1.5), 1), minute(-2)},
		"another metric":             {counter.at(minute(-2), 1), minute(-2)},
		"a job in an attribute":      {testPoint{attrs: attrs{"job": "web"}, delta: true}.at(minute(-2), 1), minute(-2)},
		"a gauge":                    {gauge(), minute(-2)},
		"a time in the future":       {counter.at(minute(30), 1), epoch},
		"an older point":             {counter.at(minute(-70), 1), minute(-59)},
		"a rejected point":           {counter.at(minute(-2), -1), minute(-59)},
		"the gauge of a Collector":   {gauge(fromCollector), minute(-59)},
		"a scraped counter":          {scraped.at(minute(-2), 1), minute(-2)},
		"a polled counter":           {polled.at(minute(-2), 1), minute(-59)},
		"a service without requests": {cron.at(epoch, 1), minute(-59)},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, defaults)
			f.export(Accepted, served("/a", minute(-59), 1))
			if _, err := f.try(row.point); err != nil {
				t.Fatal(err)
			}
			f.checkServices(Service{Job: "web", LastPoint: row.want})
		})
	}
	t.Run("a gauge beside rejected requests", func(t *testing.T) {
		f := newFixture(t, defaults)
		f.export(Accepted, served("/a", minute(-59), 1))
		if _, err := f.try(gauge(), served("/a", minute(180), 2)); err != nil {
			t.Fatal(err)
		}
		f.checkServices(Service{Job: "web", LastPoint: minute(-59)})
	})
}

func TestServiceRecords(t *testing.T) {
	f := newFixture(t, noSeries)
	const odd = "a\"\n\\{é"
	tooLong := fmt.Sprintf("%0500d", 1)
	f.export(Accepted, requests("", 1, nil), requests(odd, 1, nil), requests(tooLong, 1, nil))
	f.checkServices(Service{LastPoint: epoch}, Service{Job: odd, LastPoint: epoch})
	f.advance(limit.ServiceRetention + time.Second)
	f.heartbeat()
	f.checkServices()
}
