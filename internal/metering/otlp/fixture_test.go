package otlp

import (
	"context"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"go.opentelemetry.io/collector/pdata/pcommon"
	"go.opentelemetry.io/collector/pdata/pmetric"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/naming"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

var epoch = time.Date(2030, 1, 1, 12, 0, 0, 0, time.UTC)

// fixture is a Receiver on the reference model, with a clock that only the test advances.
type fixture struct {
	*pool.Pool
	store    *memstore.Store
	t        testing.TB
	tenant   string
	receiver *Receiver
	limits   limit.Tenants
	elapsed  atomic.Int64
	// intercept, if not nil, replaces each commit of the receiver. It may call apply.
	intercept func(ops []store.Op, apply func()) quipu.Code
}

func newFixture(t testing.TB, cfg metering.OTLPConfig) *fixture {
	f := &fixture{t: t, tenant: "t"}
	var err error
	f.store = memstore.New(memstore.Config{Now: f.now})
	f.Pool, err = pool.New(pool.Config{Store: f.store, Limits: &f.limits})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(f.Close)
	f.configure(cfg)
	return f
}

// configure replaces the receiver, as a restart does.
func (f *fixture) configure(cfg metering.OTLPConfig) {
	f.receiver = NewReceiver(Config{
		Backend: f, Metering: metering.Config{OTLP: cfg}, Limits: &f.limits, Deadline: time.Hour,
	})
}

func (f *fixture) now() time.Time          { return epoch.Add(time.Duration(f.elapsed.Load())) }
func (f *fixture) advance(d time.Duration) { f.elapsed.Add(int64(d)) }

// Read reports the fixture's time as log time, so that a test can rewind it.
func (f *fixture) Read(ctx context.Context, ops []store.Op, results []store.Result) error {
	err := f.Pool.Read(ctx, ops, results)
	for i := range results {
		results[i].Now = f.now().UnixMilli()
	}
	return err
}

// Do checks that a table store would accept the group.
func (f *fixture) Do(ctx context.Context, ops []store.Op, groups []store.Group, results []store.Result) {
	if err := (pool.AtomicLimits{Sharded: true, Bytes: limit.ShardBatchBytes}).Check(ops, groups); err != nil {
		f.t.Error(err)
	}
	apply := func() { f.Pool.Do(ctx, ops, groups, results) }
	if f.intercept == nil {
		apply()
	} else if code := f.intercept(ops, apply); code != quipu.CodeOK {
		for i := range results {
			results[i] = store.Result{Code: code}
		}
	}
}

// before runs action once, immediately before the next commit that has an operation of the given kind on a name with
// the given prefix.
func (f *fixture) before(kind store.Kind, prefix string, action func()) {
	ran := false
	f.t.Cleanup(func() {
		if !ran {
			f.t.Errorf("there was no %s of %q", kind, prefix)
		}
	})
	f.intercept = func(ops []store.Op, apply func()) quipu.Code {
		for _, op := range ops {
			if !ran && op.Kind == kind && strings.HasPrefix(op.Name, prefix) {
				ran, f.intercept = true, nil
				action()
			}
		}
		apply()
		return quipu.CodeOK
	}
}

func (f *fixture) do(op store.Op) {
	f.t.Helper()
	op.Tenant = f.tenant
	if _, err := metering.Commit(context.Background(), f.Pool, []store.Op{op}); err != nil {
		f.t.Fatal(err)
	}
}

func (f *fixture) try(points ...testPoint) (*Report, error) {
	return f.receiver.Export(context.Background(), f.tenant, newRequest(points...))
}

// export sends points, and checks that they all have the given outcome.
func (f *fixture) export(want Outcome, points ...testPoint) *Report {
	f.t.Helper()
	report, err := f.try(points...)
	if err != nil {
		f.t.Fatal(err)
	}
	if report.Points[want] != int64(len(points)) {
		_, message := report.PartialSuccess()
		f.t.Fatalf("got outcomes %v %s, want %d %s", report.Points, message, len(points), want)
	}
	return report
}

// heartbeat sends a point that adds nothing, which lets the horizon and the cleanup advance.
func (f *fixture) heartbeat() {
	f.t.Helper()
	for range 1000 {
		_, err := f.try(testPoint{name: "heartbeat", delta: true, time: f.now()})
		if err == nil && len(f.list(sweepName)) == 0 {
			return
		}
	}
	f.t.Fatal("the cleanup does not finish")
}

// forget advances the horizon past all points so far, and completes the cleanup.
func (f *fixture) forget() {
	for range 3 {
		f.advance(limit.OTLPRetention)
		f.heartbeat()
	}
}

// list returns the values of the names with a prefix, which may be hidden, except the heartbeat.
func (f *fixture) list(prefix string) map[string]quipu.Decimal {
	f.t.Helper()
	req := store.ListRequest{Tenant: f.tenant, Prefix: prefix}
	if naming.IsHidden(prefix) {
		req.Target = store.ListHiddenNames
	}
	values := make(map[string]quipu.Decimal)
	if err := metering.Scan(context.Background(), f.Pool, req, func(e *store.ListEntry) error {
		if !strings.HasPrefix(e.Name, "heartbeat") {
			values[e.Name] = e.Value
		}
		return nil
	}); err != nil {
		f.t.Fatal(err)
	}
	return values
}

// check compares all series with want, which has alternating names and values.
func (f *fixture) check(want ...string) {
	f.t.Helper()
	wanted := make(map[string]quipu.Decimal)
	for i := 0; i < len(want); i += 2 {
		wanted[want[i]], _ = quipu.ParseDecimal(want[i+1])
	}
	if got := f.list(""); !maps.Equal(got, wanted) {
		f.t.Fatalf("got series %v, want %v", got, wanted)
	}
	f.checkStreamCount()
}

// period identifies the rollups of a metric's series in one hour or day.
type period struct {
	metric string
	step   metering.Step
	start  time.Time
}

// checkHistory checks that the hours and the days of each series both add up to its total, and that buckets have no
// history of their own. It returns the sum of each period.
func (f *fixture) checkHistory() map[period]quipu.Decimal {
	f.t.Helper()
	periods := make(map[period]quipu.Decimal)
	totals := map[metering.Step]map[string]quipu.Decimal{metering.Hour: {}, metering.Day: {}}
	for name, value := range f.list(metering.RollupPrefix) {
		r, _ := metering.ParseRollup(name)
		if r.Step == metering.Minute || metering.IsRequestBuckets(r.Metric, store.LatestVersion) {
			continue
		}
		series, p := r.Metric+r.Labels, period{r.Metric, r.Step, r.Start}
		totals[r.Step][series], _ = totals[r.Step][series].Add(value)
		periods[p], _ = periods[p].Add(value)
	}
	want := f.list("")
	maps.DeleteFunc(want, func(name string, d quipu.Decimal) bool {
		return d.Sign() == 0 || strings.Contains(name, "_bucket{")
	})
	for step, got := range totals {
		maps.DeleteFunc(got, func(_ string, d quipu.Decimal) bool { return d.Sign() == 0 })
		if !maps.Equal(got, want) {
			f.t.Fatalf("the %vs add up to %v, want %v", step, got, want)
		}
	}
	return periods
}

// streams returns the number of stored streams and targets.
func (f *fixture) streams() (n int) {
	for name := range f.list(timePrefix) {
		if len(name) > len(timePrefix)+senderIDLength {
			n++
		}
	}
	return n
}

func (f *fixture) checkStreamCount() {
	f.t.Helper()
	if got, want := f.list(streamsName)[streamsName].Floor(), f.streams(); got != int64(want) {
		f.t.Fatalf("the stream count is %d, but %d streams are stored", got, want)
	}
	owners := make(map[string]bool) // streams and senders
	for name := range f.list(timePrefix) {
		id := strings.TrimPrefix(name, timePrefix)
		owners[id[:min(len(id), 2*hashBytes)]] = true
	}
	for name := range f.list(senderPrefix) {
		id, _, _ := strings.Cut(strings.TrimPrefix(name, senderPrefix), "/")
		if !owners[id] {
			f.t.Fatalf("%q has no stream", name)
		}
	}
}

// checkBuckets checks that the buckets of each histogram are cumulative, and that the last one equals the count.
func (f *fixture) checkBuckets() {
	f.t.Helper()
	all := f.list("")
	histograms := make(map[string]map[float64]int64) // by the name of the count
	for name, value := range all {
		metric, labels, _ := quipu.ParseSeries(name)
		if i, ok := findLabel(labels, "le"); ok {
			bound, _ := strconv.ParseFloat(labels[i].Value, 64)
			count := string(quipu.AppendLabels([]byte(strings.TrimSuffix(metric, "bucket")+"count"),
				slices.Delete(labels, i, i+1)))
			if histograms[count] == nil {
				histograms[count] = make(map[float64]int64)
			}
			histograms[count][bound] = value.Floor()
		}
	}
	for count, buckets := range histograms {
		var values []int64
		for _, bound := range slices.Sorted(maps.Keys(buckets)) {
			values = append(values, buckets[bound])
		}
		if !slices.IsSorted(values) || values[len(values)-1] != all[count].Floor() {
			f.t.Fatalf("%s is %v, and has the buckets %v", count, all[count], buckets)
		}
	}
}

type attrs = map[string]any

// testPoint is a point of a sum, or of a histogram if it has buckets.
type testPoint struct {
	name, unit        string // the default name is "m"
	resource, attrs   attrs
	delta, withoutSDK bool
	start, time       time.Time // the zero time is sent as 0
	value             float64   // for a histogram, the sum
	bounds            []float64
	buckets           []uint64
	joined            bool // see together
	edit              func(pmetric.ScopeMetrics, pmetric.Metric)
}

// at returns the point with another time and value.
func (p testPoint) at(t time.Time, value float64, buckets ...uint64) testPoint {
	p.time, p.value, p.buckets = t, value, buckets
	return p
}

func timestamp(t time.Time) pcommon.Timestamp {
	if t.IsZero() {
		return 0
	}
	return pcommon.NewTimestampFromTime(t)
}

func newRequest(points ...testPoint) *Request {
	md := pmetric.NewMetrics()
	var sm pmetric.ScopeMetrics
	var m pmetric.Metric
	for i, p := range points {
		if !p.joined {
			rm := md.ResourceMetrics().AppendEmpty()
			rm.Resource().Attributes().FromRaw(p.resource) // in random order
			if !p.withoutSDK {
				rm.Resource().Attributes().PutStr("telemetry.sdk.language", "go")
			}
			sm = rm.ScopeMetrics().AppendEmpty()
		}
		if !p.joined || p.name != points[i-1].name {
			m = sm.Metrics().AppendEmpty()
		}
		p.appendTo(m)
		if p.edit != nil {
			p.edit(sm, m)
		}
	}
	return &Request{metrics: md}
}

func (p testPoint) appendTo(m pmetric.Metric) {
	if p.name == "" {
		p.name = "m"
	}
	m.SetName(p.name)
	m.SetUnit(p.unit)
	temporality := pmetric.AggregationTemporalityCumulative
	if p.delta {
		temporality = pmetric.AggregationTemporalityDelta
	}
	if p.buckets == nil {
		if m.Type() == pmetric.MetricTypeEmpty {
			m.SetEmptySum().SetIsMonotonic(true)
		}
		m.Sum().SetAggregationTemporality(temporality)
		d := m.Sum().DataPoints().AppendEmpty()
		d.Attributes().FromRaw(p.attrs)
		d.SetStartTimestamp(timestamp(p.start))
		d.SetTimestamp(timestamp(p.time))
		d.SetDoubleValue(p.value)
		return
	}
	if m.Type() == pmetric.MetricTypeEmpty {
		m.SetEmptyHistogram()
	}
	m.Histogram().SetAggregationTemporality(temporality)
	d := m.Histogram().DataPoints().AppendEmpty()
	d.Attributes().FromRaw(p.attrs)
	d.SetStartTimestamp(timestamp(p.start))
	d.SetTimestamp(timestamp(p.time))
	d.SetSum(p.value)
	d.ExplicitBounds().FromRaw(p.bounds)
	d.BucketCounts().FromRaw(p.buckets)
	for _, n := range p.buckets {
		d.SetCount(d.Count() + n)
	}
}
