package otlp

import (
	"errors"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.opentelemetry.io/collector/pdata/pmetric"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/naming"
	"github.com/quipudb/quipu/internal/store"
)

var defaults metering.OTLPConfig

func second(n int) time.Time { return epoch.Add(time.Duration(n) * time.Second) }

// many returns n copies of p with different values of the attribute i.
func many(p testPoint, n int) []testPoint {
	points := make([]testPoint, n)
	for i := range points {
		points[i] = p
		points[i].attrs = attrs{"i": i}
	}
	return points
}

func TestNames(t *testing.T) {
	service := attrs{
		"service.name": "web", "service.namespace": "shop", "service.instance.id": "1", "host.name": "h", "os": "x",
	}
	for _, row := range []struct {
		point testPoint
		keep  []string
		want  string
	}{
		{testPoint{name: "http.sent", unit: "By", resource: service}, nil, `http_sent_bytes_total{job="shop/web"}`},
		{testPoint{name: "9 lives_total", unit: "{life}"}, nil, `_9_lives_total`},
		{
			testPoint{resource: service}, []string{"host.name", "service.instance.id"},
			`m_total{host_name="h",instance="1",job="shop/web"}`,
		},
		{testPoint{resource: service, attrs: attrs{"job": "j", "os": "y"}}, []string{"os"}, `m_total{job="shop/web",os="y"}`},
		{testPoint{attrs: attrs{"a.b": "1", "a_b": "2", "a/b": "3", "a0": "4"}}, nil, `m_total{a0="4",a_b="1;3;2"}`},
		{
			testPoint{attrs: attrs{"": "1", "__name__": "2", "3": "3", "e": ""}}, nil,
			`m_total{key_="1",key_3="3",key_name_="2"}`,
		},
		{
			testPoint{attrs: attrs{"b": true, "d": 0.5, "i": 7, "l": []any{"x"}}}, nil,
			`m_total{b="true",d="0.5",i="7",l="[\"x\"]"}`,
		},
		{testPoint{attrs: attrs{"v": "a\n\\\x00\xff\u0085é"}}, nil, "m_total{v=\"a\\n\\\\\uFFFD\uFFFD\uFFFDé\"}"},
		{testPoint{attrs: attrs{"v": strings.Repeat("x", 499)}}, nil, `m_total{v="` + strings.Repeat("x", 499) + `"}`},
		{testPoint{attrs: attrs{"v": strings.Repeat("x", 500)}}, nil, `m_total{otel_metric_overflow="true"}`},
		{testPoint{resource: attrs{"service.name": strings.Repeat("x", 9999)}}, nil, `m_total{otel_metric_overflow="true"}`},
	} {
		f := newFixture(t, metering.OTLPConfig{ResourceAttributes: row.keep})
		row.point.start = epoch
		f.export(Accepted, row.point.at(epoch, 1))
		f.check(row.want, "1")
	}
}

// TestIdentity checks that streams that differ in one property count separately, in both temporalities.
func TestIdentity(t *testing.T) {
	scope := func(edit func(pmetric.ScopeMetrics)) testPoint {
		return testPoint{edit: func(sm pmetric.ScopeMetrics, _ pmetric.Metric) { edit(sm) }}
	}
	variants := []testPoint{
		{}, {name: "m_total"}, {unit: "1"}, {start: second(-1)},
		{resource: attrs{"a": "1"}}, {resource: attrs{"a": 1}}, {resource: attrs{"a": 1.0}},
		{resource: attrs{"a": []byte("1")}},
		{resource: attrs{"a1": ""}}, {resource: attrs{"a": nil}}, {resource: attrs{"a": true}}, {resource: attrs{"a": false}},
		{resource: attrs{"a": []any{"1"}}}, {resource: attrs{"a": []any{[]any{}, "1"}}},
		{resource: attrs{"a": []any{[]any{"1"}}}},
		{resource: attrs{"a": attrs{"x": 1, "y": 2, "z": 3}, "b": 1, "c": 2}},
		{resource: attrs{"a": attrs{"x": 2, "y": 1, "z": 3}, "b": 1, "c": 2}},
		{attrs: attrs{"a1": ""}}, {attrs: attrs{"a1": "", "b": "", "c": ""}},
		scope(func(sm pmetric.ScopeMetrics) { sm.Scope().SetName("x") }),
		scope(func(sm pmetric.ScopeMetrics) { sm.Scope().SetVersion("x") }),
		scope(func(sm pmetric.ScopeMetrics) { sm.SetSchemaUrl("x") }),
		scope(func(sm pmetric.ScopeMetrics) { sm.Scope().Attributes().PutStr("a1", "") }),
	}
	f := newFixture(t, defaults)
	for _, delta := range []bool{false, true} {
		for _, p := range variants {
			if p.delta = delta; p.start.IsZero() {
				p.start = epoch
			}
			f.export(Accepted, p.at(epoch, 1))
			f.export(Duplicate, p.at(epoch, 1), p.at(epoch, 1), p.at(epoch, 1))
		}
	}
	f.check("m_total", fmt.Sprint(2*len(variants)))
}

func TestCumulativeSum(t *testing.T) {
	f := newFixture(t, defaults)
	p := testPoint{start: epoch}
	f.export(Accepted, p.at(epoch, 0))
	f.check("m_total", "0")
	f.export(Accepted, p.at(second(1), 0.1), p.at(second(3), 0.3))
	f.export(Duplicate, p.at(second(2), 0.2), p.at(second(3), 0.3))
	f.export(Accepted, p.at(second(4), 0.1)) // a lower value is not a restart
	f.check("m_total", "0.3")
	f.export(Accepted, p.at(second(2), 1)) // the sender's clock was set back
	f.export(Accepted, testPoint{start: second(5)}.at(second(5), 2))
	f.check("m_total", "3")
}

func TestBaselines(t *testing.T) {
	for name, start := range map[string]time.Time{
		"before the horizon": epoch.Add(-limit.OTLPRetention - 1),
		"in microseconds":    time.Unix(0, epoch.UnixMicro()),
		"decades ahead":      epoch.AddDate(200, 0, 0),
		"missing":            {},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, defaults)
			p := testPoint{start: start}
			f.export(Baseline, p.at(epoch, 100))
			f.check("m_total", "0")
			f.export(Accepted, p.at(second(1), 103))
			f.forget()
			if streams := f.list(timePrefix); len(streams) > 0 {
				t.Errorf("idle streams remain: %v", streams)
			}
			f.export(TooOld, p.at(second(1), 103))
			f.export(Baseline, p.at(f.now(), 110))
			f.export(Accepted, p.at(f.now().Add(1), 111))
			f.check("m_total", "4")
		})
	}
}

// TestStartAfterTime checks that a stream is not forgotten while its start time could make it count in full.
func TestStartAfterTime(t *testing.T) {
	for _, ahead := range []time.Duration{time.Millisecond, time.Hour, 5 * time.Hour} {
		f := newFixture(t, defaults)
		p := testPoint{start: epoch.Add(ahead)}
		f.try(p.at(epoch, 0), p.at(second(1), 5))
		for range 20 {
			f.advance(time.Hour)
			f.heartbeat()
			if len(f.list(timePrefix)) == 0 {
				break
			}
		}
		f.export(Baseline, p.at(f.now(), 5))
		f.check("m_total", "5")
	}
}

func TestWithoutStartTime(t *testing.T) {
	f := newFixture(t, defaults)
	p, h := testPoint{}, testPoint{name: "h", bounds: []float64{1}}
	f.export(Baseline, p.at(second(1), 10), h.at(second(1), 10, 4, 4))
	f.export(Accepted, p.at(second(2), 15), h.at(second(2), 12, 4, 5))
	f.export(Accepted, p.at(second(3), 2), h.at(second(3), 20, 1, 9)) // restarts
	f.export(Duplicate, p.at(second(2), 15), p.at(second(3), 2), h.at(second(2), 12, 4, 5))
	f.check("m_total", "7", "h_count", "11", "h_sum", "22", `h_bucket{le="1"}`, "1", `h_bucket{le="+Inf"}`, "11")
}

func TestDelta(t *testing.T) {
	f := newFixture(t, defaults)
	p := testPoint{delta: true}
	f.export(Accepted, p.at(epoch, 0))
	f.check("m_total", "0")
	report, _ := f.try(p.at(second(1), 1), p.at(second(1), 1), p.at(second(1), 2), p.at(second(-999), 1))
	if report.Points[Duplicate] != 1 {
		t.Errorf("got outcomes %v, want one duplicate", report.Points)
	}
	f.export(Duplicate, p.at(second(-999), 1), p.at(second(1), 2))
	f.forget()
	f.export(TooOld, p.at(second(1), 1))
	f.check("m_total", "4")
	if slices := f.list(slicePrefix); len(slices) != 2 {
		t.Errorf("got slices %v, want those of the last two heartbeats", slices)
	}
}

// TestSliceAtHorizon checks that a slice is kept while the horizon is within it.
func TestSliceAtHorizon(t *testing.T) {
	f := newFixture(t, defaults)
	f.advance(time.Minute)
	p := testPoint{delta: true}.at(f.now().Add(-limit.OTLPRetention/4), 1)
	f.export(Accepted, p)
	f.advance(limit.OTLPRetention)
	f.heartbeat()
	f.export(Duplicate, p)
	f.export(TooOld, p.at(p.time.Add(-1), 1))
}

func TestHistograms(t *testing.T) {
	f := newFixture(t, defaults)
	h := testPoint{
		unit: "s", start: epoch, attrs: attrs{"le": "x", "z": 1}, bounds: []float64{math.Copysign(0, -1), 1e300, math.Inf(1)},
	}
	f.export(Accepted, h.at(second(1), 5.5, 0, 2, 0, 0))
	f.export(Accepted, h.at(second(3), -1.25, 2, 2, 0, 0))
	f.export(Duplicate, h.at(second(2), 4, 1, 2, 0, 0))
	h.delta = true
	f.export(Accepted, h.at(second(3), -1, 1, 0, 1, 0))
	f.export(Duplicate, h.at(second(3), -1, 1, 0, 1, 0))
	f.check(`m_seconds_count{z="1"}`, "6", `m_seconds_sum{z="1"}`, "-2.25",
		`m_seconds_bucket{le="0",z="1"}`, "3", `m_seconds_bucket{le="1e+300",z="1"}`, "5",
		`m_seconds_bucket{le="+Inf",z="1"}`, "6")
	f.checkHistory()
}

// TestChangingBounds sends one stream with three sets of bounds, in separate requests and in one.
func TestChangingBounds(t *testing.T) {
	a, b, c := testPoint{start: epoch, bounds: []float64{1}}, testPoint{start: epoch}, testPoint{start: epoch}
	b.bounds, c.bounds = []float64{2, 3, 4}, []float64{5}
	points := []testPoint{
		a.at(second(1), 1, 1, 1),
		b.at(second(2), 2, 1, 2, 1, 0), // of the totals 1, 3 and 4, at least 0, 1 and 2 are new
		a.at(second(1), 1, 1, 1),
		b.at(second(3), 3, 2, 2, 1, 0),
		c.at(second(4), 3, 0, 5),
		b.at(second(3), 3, 2, 2, 1, 0),
		c.at(second(5), 4, 1, 5),
	}
	for _, size := range []int{1, 2, len(points)} {
		f := newFixture(t, defaults)
		for request := range slices.Chunk(points, size) {
			f.try(request...)
		}
		f.export(Duplicate, points...)
		f.forget()
		f.check("m_count", "6", "m_sum", "4", `m_bucket{le="+Inf"}`, "6", `m_bucket{le="1"}`, "1",
			`m_bucket{le="2"}`, "2", `m_bucket{le="3"}`, "3", `m_bucket{le="4"}`, "4", `m_bucket{le="5"}`, "5")
	}
}

func TestChangingBoundsWithoutStartTime(t *testing.T) {
	f := newFixture(t, defaults)
	a, b := testPoint{bounds: []float64{1}}, testPoint{bounds: []float64{0}}
	f.export(Baseline, a.at(second(1), 4, 4, 0))
	f.export(Accepted, b.at(second(2), 5, 0, 5)) // a lower value in another bucket is not a restart
	f.export(Accepted, a.at(second(3), 2, 1, 1))
	f.check("m_count", "3", "m_sum", "3", `m_bucket{le="+Inf"}`, "3", `m_bucket{le="0"}`, "0", `m_bucket{le="1"}`, "1")
}

func TestHistogramWithoutSum(t *testing.T) {
	f := newFixture(t, defaults)
	with := testPoint{start: epoch.AddDate(-1, 0, 0)}
	without := with
	without.edit = func(_ pmetric.ScopeMetrics, m pmetric.Metric) { m.Histogram().DataPoints().At(0).RemoveSum() }
	f.export(Baseline, without.at(second(1), 0, 10))
	f.check("m_count", "0", `m_bucket{le="+Inf"}`, "0")
	f.export(Accepted, with.at(second(2), 100, 11), without.at(second(3), 0, 12), with.at(second(4), 107, 13))
	f.check("m_count", "3", `m_bucket{le="+Inf"}`, "3", "m_sum", "7")
	f.checkHistory()
}

func TestExponentialHistogram(t *testing.T) {
	f := newFixture(t, defaults)
	point := func(n int, sum float64) testPoint {
		return testPoint{edit: func(_ pmetric.ScopeMetrics, m pmetric.Metric) {
			m.SetEmptyExponentialHistogram().SetAggregationTemporality(pmetric.AggregationTemporalityCumulative)
			d := m.ExponentialHistogram().DataPoints().AppendEmpty()
			d.SetStartTimestamp(timestamp(epoch))
			d.SetTimestamp(timestamp(second(n)))
			d.SetScale(int32(-n))
			d.SetCount(uint64(n))
			d.SetSum(sum)
		}}
	}
	f.export(Accepted, point(1, 0.5), point(3, 2.5))
	f.export(Duplicate, point(2, 1))
	f.check("m_count", "3", "m_sum", "2.5")
	f.checkHistory()
}

func TestSummary(t *testing.T) {
	f := newFixture(t, defaults)
	f.export(Accepted, testPoint{edit: func(_ pmetric.ScopeMetrics, m pmetric.Metric) {
		d := m.SetEmptySummary().DataPoints().AppendEmpty()
		d.SetStartTimestamp(timestamp(epoch))
		d.SetTimestamp(timestamp(second(1)))
		d.SetCount(3)
		d.SetSum(2.5)
	}})
	f.check("m_count", "3", "m_sum", "2.5")
	f.checkHistory()
}

// TestHistory also checks that a point in a closed period counts in the first open hour.
func TestHistory(t *testing.T) {
	f := newFixture(t, defaults)
	delta, cumulative := testPoint{delta: true}, testPoint{start: second(-9)}
	f.export(Accepted, delta.at(second(-2), 1), cumulative.at(epoch, 2.5))
	f.export(Accepted, cumulative.at(second(-2), 0.5, 2), cumulative.at(epoch, -1, 5))
	f.do((&metering.Calendar{}).CloseOp(epoch))
	f.export(Accepted, delta.at(second(-1), 4), delta.at(second(-1), 0.25, 10))
	history := f.checkHistory()
	for metric, want := range map[string]string{"m_total": "1 6.5 7.5", "m_count": "2 13 15", "m_sum": "0.5 -1.25 -0.75"} {
		closed := history[period{metric, metering.Hour, second(-3600)}]
		open := history[period{metric, metering.Hour, epoch}]
		day := history[period{metric, metering.Day, second(-12 * 3600)}]
		if got := fmt.Sprint(closed, open, day); got != want {
			t.Errorf("%s has %s in the closed hour, the open hour and the day, want %s", metric, got, want)
		}
	}
}

// TestHistogramFixesTimeZone matters because reports ignore the rollups of a tenant whose time zone is not fixed.
func TestHistogramFixesTimeZone(t *testing.T) {
	f := newFixture(t, defaults)
	f.export(Accepted, testPoint{delta: true}.at(epoch, 1, 1))
	calendar, err := metering.ReadCalendar(t.Context(), f, &metering.Config{}, f.tenant)
	if err != nil || !calendar.Fixed {
		t.Errorf("got %+v, %v, want a fixed time zone", calendar, err)
	}
}

// TestRollupOfSumOverflows uses negative observations, with which an hour can overflow although the total does not.
func TestRollupOfSumOverflows(t *testing.T) {
	f := newFixture(t, defaults)
	h := testPoint{delta: true}
	f.export(Accepted, h.at(second(-1), -9e18, 1), h.at(second(1), 9e18, 1))
	f.export(Conflict, h.at(second(2), 9e18, 1))
	f.check("m_count", "2", "m_sum", "0", `m_bucket{le="+Inf"}`, "2")
	f.checkHistory()
}

func TestRejectedPoints(t *testing.T) {
	ok := testPoint{start: epoch, time: epoch, bounds: []float64{1}}
	edited := func(p testPoint, edit func(pmetric.Metric)) testPoint {
		p.edit = func(_ pmetric.ScopeMetrics, m pmetric.Metric) { edit(m) }
		return p
	}
	f := newFixture(t, defaults)
	f.export(Unsupported, edited(testPoint{delta: true}, func(m pmetric.Metric) { m.Sum().SetIsMonotonic(false) }))
	f.export(NoValue, edited(ok.at(epoch, math.NaN()), func(m pmetric.Metric) {
		m.Sum().DataPoints().At(0).SetFlags(pmetric.DefaultDataPointFlags.WithNoRecordedValue(true))
	}))
	f.export(Invalid,
		ok.at(epoch, -1), ok.at(epoch, math.NaN()), ok.at(epoch, math.Inf(1)), ok.at(epoch, 1e19), ok.at(time.Time{}, 1),
		testPoint{delta: true}.at(epoch, -0.5), testPoint{name: strings.Repeat("x", 399), time: epoch},
		ok.at(epoch, 0, 1), ok.at(epoch, 0, math.MaxUint64, 2), ok.at(epoch, 0, 1<<63, 0),
		testPoint{bounds: []float64{1, 1}}.at(epoch, 0, 1, 1, 1), testPoint{bounds: []float64{math.NaN()}}.at(epoch, 0, 1, 1),
		largeHistogram(limit.OTLPBuckets+1),
		edited(ok, func(m pmetric.Metric) { m.SetName("") }),
		edited(ok, func(m pmetric.Metric) { m.Sum().SetAggregationTemporality(0) }))
	f.export(TooNew, ok.at(epoch.Add(limit.MaxClockSkew+1), 1), ok.at(time.Unix(0, -1), 1))
	f.export(TooOld, ok.at(epoch.Add(-limit.OTLPRetention-1), 1))
	f.check()
	if hidden := f.list(naming.HiddenPrefix); len(hidden) > 0 {
		t.Errorf("rejected points wrote %v", hidden)
	}
	if s := f.receiver.Stats(); s.Points[Unsupported] != 1 || s.Points[TooNew] != 2 {
		t.Errorf("got stats %v", s)
	}
}

func largeHistogram(buckets int) testPoint {
	p := testPoint{start: epoch, time: epoch, value: 0.5, buckets: []uint64{1}}
	for i := range buckets - 1 {
		p.bounds, p.buckets = append(p.bounds, float64(i)), append(p.buckets, 1)
	}
	return p
}

// TestLargestGroups relies on the fixture's check of each group's size.
func TestLargestGroups(t *testing.T) {
	f := newFixture(t, defaults)
	f.tenant = strings.Repeat("t", quipu.MaxNameBytes)
	h := largeHistogram(limit.OTLPBuckets)
	h.resource = attrs{"service.name": strings.Repeat("x", 475)}
	sum := testPoint{start: epoch, time: epoch, value: 0.5, resource: h.resource}
	h.value = 0.5
	small := testPoint{name: "s", delta: true, resource: attrs{"service.name": strings.Repeat("x", 470)}}.at(epoch, 0.5, 1)
	report := f.export(Accepted, slices.Concat(many(h, 4), many(sum, 300), many(small, 300))...)
	if report.Warnings[Overflow] > 0 {
		t.Errorf("%d points overflowed", report.Warnings[Overflow])
	}
	f.forget()
	if state := f.list(senderPrefix); len(state) > 0 {
		t.Errorf("%d values remain", len(state))
	}
	f.checkStreamCount()
}

func TestSeriesLimit(t *testing.T) {
	f := newFixture(t, metering.OTLPConfig{MaxSeries: limit.PerTenant{"t": 3}})
	p, h := testPoint{delta: true}, testPoint{name: "h", start: epoch, attrs: attrs{"a": 1}, bounds: []float64{1}}
	f.export(Accepted, many(p.at(epoch, 1), 2)...)
	f.export(Accepted, h.at(epoch, 3, 1, 1)) // only one of its four series would fit
	if report := f.export(Accepted, many(p.at(second(1), 1), 5)...); report.Warnings[Overflow] != 3 {
		t.Errorf("%d points overflowed, want 3", report.Warnings[Overflow])
	}
	const overflow = `otel_metric_overflow="true"}`
	f.check(`m_total{i="0"}`, "2", `m_total{i="1"}`, "2", `m_total{`+overflow, "3",
		`h_count{`+overflow, "2", `h_sum{`+overflow, "3", `h_bucket{le="1",`+overflow,
		"1", `h_bucket{le="+Inf",`+overflow, "2")

	var invented []testPoint
	for i := range 1100 {
		invented = append(invented, testPoint{name: fmt.Sprint("x", i), delta: true, time: epoch})
	}
	report, _ := f.try(invented...)
	if names := len(f.list("")); names != 1003 || report.Points[SeriesLimit] != 1100-996 {
		t.Errorf("got %d names and outcomes %v", names, report.Points)
	}
}

func TestTenantNameLimit(t *testing.T) {
	f := newFixture(t, defaults)
	f.limits.Set(nil, limit.PerTenant{"t": 4})
	f.before(store.OpAdd, "m_total", func() {
		f.do(store.Op{Kind: store.OpAdd, Name: "other"})
	})
	f.export(Accepted, many(testPoint{start: epoch}.at(epoch, 1), 10)...)
	f.export(SeriesLimit, testPoint{name: "x", start: epoch}.at(epoch, 1))
	f.check("other", "0", `m_total{i="0"}`, "1", `m_total{i="1"}`, "1", `m_total{otel_metric_overflow="true"}`, "8")
}

func TestStreamLimit(t *testing.T) {
	f := newFixture(t, metering.OTLPConfig{MaxStreams: limit.PerTenant{"*": 2}})
	stream := func(n int) testPoint { return testPoint{start: f.now(), resource: attrs{"n": n}}.at(f.now(), 1) }
	f.export(Accepted, stream(1))
	f.before(store.OpAdd, streamsName, func() { f.export(Accepted, stream(2)) })
	f.export(StreamLimit, stream(3))
	f.export(Accepted, stream(1).at(second(1), 2), testPoint{delta: true}.at(epoch, 1))
	f.forget()
	f.export(Accepted, stream(3), stream(4))
	f.check("m_total", "6")
}

func TestConflicts(t *testing.T) {
	f := newFixture(t, defaults)
	point := func(name string, n int, value float64) testPoint {
		return testPoint{name: name, start: second(n)}.at(second(n), value)
	}
	f.export(Accepted, point("big", 0, 9e18), point("rollup", 0, 9e18))
	f.do(store.Op{Kind: store.OpReset, Name: "rollup_total"})
	f.do(store.Op{Kind: store.OpAddItem, Name: "set_total", Member: "x"})
	f.before(store.OpAdd, "late", func() { f.do(store.Op{Kind: store.OpAddItem, Name: "late_total", Member: "x"}) })
	report, err := f.try(point("big", 1, 9e18), point("rollup", 1, 9e18), point("set", 1, 5),
		point("late", 1, 5), point("ok", 1, 5))
	if err != nil || report.Points[Conflict] != 4 {
		t.Fatalf("got %v, %v; want 4 conflicts", report, err)
	}
	f.do(store.Op{Kind: store.OpDelete, Name: "set_total"})
	f.export(Accepted, point("set", 1, 5))
	f.check("big_total", "9e18", "rollup_total", "0", "set_total", "5", "late_total", "1", "ok_total", "5")
	f.do(store.Op{Kind: store.OpAddField, Name: "hash_total", Member: "x"})
	f.export(Conflict, point("hash", 1, 5))
}

// TestStalledCommit delays a commit until another node has counted the point, and its state has been deleted.
func TestStalledCommit(t *testing.T) {
	for _, delta := range []bool{false, true} {
		f := newFixture(t, defaults)
		p := testPoint{start: epoch, delta: delta}.at(epoch, 1)
		f.before(store.OpAdd, "m_total", func() {
			f.export(Accepted, p)
			f.forget()
		})
		f.export(TooOld, p)
		f.check("m_total", "1")
	}
}

func TestTenantDroppedBeforeCommit(t *testing.T) {
	f := newFixture(t, defaults)
	p := testPoint{start: epoch}
	f.export(Accepted, p.at(epoch, 1))
	f.before(store.OpAdd, "m_total", func() { f.do(store.Op{Kind: store.OpDropTenant}) })
	f.export(Accepted, p.at(second(1), 3))
	f.check("m_total", "3")
}

func TestCleanupSparesRefreshedStream(t *testing.T) {
	f := newFixture(t, defaults)
	p := testPoint{start: epoch}
	f.export(Accepted, p.at(epoch, 1))
	f.before(store.OpDelete, timePrefix, func() { f.export(Accepted, p.at(f.now(), 2)) })
	f.forget()
	f.export(Accepted, p.at(f.now(), 3))
	f.check("m_total", "3")
}

func TestFailedCleanupIsLogged(t *testing.T) {
	f, log := newFixture(t, defaults), new(strings.Builder)
	f.receiver.cfg.Logger = slog.New(slog.NewTextHandler(log, nil))
	f.receiver.cfg.Now = func() time.Time { return epoch }
	f.export(Accepted, testPoint{start: epoch}.at(epoch, 1))
	failures := 3
	f.intercept = func(ops []store.Op, apply func()) quipu.Code {
		if ops[0].Kind == store.OpDelete && failures > 0 {
			failures--
			return quipu.CodeBusy
		}
		apply()
		return quipu.CodeOK
	}
	f.forget()
	if got := strings.Count(log.String(), `task="delete expired state"`); got != 1 {
		t.Errorf("got %d warnings, want 1:\n%s", got, log)
	}
	f.check("m_total", "1")
}

func TestCleanupResumes(t *testing.T) {
	f := newFixture(t, defaults)
	points := many(testPoint{start: epoch}.at(epoch, 0), 2500)
	f.export(Accepted, points...)
	for range 2 {
		f.advance(limit.OTLPRetention)
		for i := range 1200 {
			points[i].time = f.now()
		}
		f.export(Accepted, points[:1200]...)
	}
	f.configure(defaults)
	f.heartbeat()
	if streams := f.streams(); streams != 1200 {
		t.Errorf("%d streams remain, want 1200", streams)
	}
	f.checkStreamCount()
}

func TestOutageKeepsLiveStreams(t *testing.T) {
	f := newFixture(t, defaults)
	p, queued := testPoint{start: epoch}, testPoint{delta: true}
	for range 40 {
		f.advance(10 * time.Minute)
		f.export(Accepted, p.at(f.now(), 1))
	}
	queued.time, queued.value = f.now(), 10
	f.advance(100 * time.Hour)
	f.heartbeat()
	f.export(Accepted, p.at(f.now(), 5), queued)
	f.check("m_total", "15")
}

func TestLongerRetentionDoesNotRecount(t *testing.T) {
	f := newFixture(t, defaults)
	p, d := testPoint{start: epoch}, testPoint{delta: true}.at(epoch, 1)
	f.export(Accepted, p.at(epoch, 1), d)
	f.forget()
	f.configure(metering.OTLPConfig{Retention: 30 * time.Hour})
	f.advance(30 * time.Hour)
	f.export(Baseline, p.at(f.now(), 1))
	f.export(TooOld, d)
	f.check("m_total", "2")
}

// TestStoreClockAhead checks that the horizon does not pass the senders' time, and that a mark in the future is reset.
func TestStoreClockAhead(t *testing.T) {
	f := newFixture(t, defaults)
	for i := range 4 {
		f.export(Accepted, testPoint{delta: true}.at(second(i), 1))
		f.advance(1000 * time.Hour)
	}
	f.do(store.Op{Kind: store.OpSet, Name: markName, Value: quipu.Int(f.now().AddDate(1, 0, 0).UnixNano())})
	f.forget()
	f.export(TooOld, testPoint{delta: true}.at(second(9), 1))
}

// TestClockReset corrects the clocks after those of the store and the senders have moved the horizon a year ahead.
func TestClockReset(t *testing.T) {
	f := newFixture(t, defaults)
	running, before := testPoint{start: epoch}, testPoint{delta: true}.at(epoch, 1)
	f.export(Accepted, running.at(epoch, 10), before)
	f.advance(365 * 24 * time.Hour)
	during := before.at(f.now(), 100)
	f.export(Accepted, during)
	f.forget()

	f.elapsed.Store(int64(time.Minute))
	f.export(TooOld, during) // this sender does not confirm the store's time
	f.export(Baseline, running.at(f.now(), 10))
	f.export(TooOld, before)
	f.export(TooNew, during)
	f.export(Accepted, running.at(second(61), 20), before.at(second(61), 1000))
	f.check("m_total", "1121")
	f.forget()
	f.export(TooOld, before.at(second(61), 1000))
}

func TestFailureAfterFirstGroup(t *testing.T) {
	f := newFixture(t, defaults)
	f.heartbeat()
	points := many(testPoint{delta: true}.at(epoch, 1), 1000)
	commits := 0
	f.intercept = func(_ []store.Op, apply func()) quipu.Code {
		if commits++; commits > 1 {
			return quipu.CodeBusy
		}
		apply()
		return quipu.CodeOK
	}
	if _, err := f.try(points...); !errors.Is(err, quipu.ErrUnknown) {
		t.Errorf("got %v, want an unknown outcome", err)
	}
}

func TestConcurrentDuplicates(t *testing.T) {
	f := newFixture(t, defaults)
	var wg sync.WaitGroup
	for range 4 {
		wg.Go(func() {
			for i := 1; i <= 25; i++ {
				points := []testPoint{testPoint{start: epoch}.at(second(i), float64(i)), testPoint{delta: true}.at(second(i), 0.1)}
				for _, err := f.try(points...); err != nil; _, err = f.try(points...) {
					if !errors.Is(err, quipu.ErrBusy) {
						t.Error(err)
						return
					}
				}
			}
		})
	}
	wg.Wait()
	f.check("m_total", "27.5")
}
