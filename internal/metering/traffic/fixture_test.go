package traffic

import (
	"context"
	"maps"
	"net/url"
	"slices"
	"sort"
	"sync/atomic"
	"testing"
	"time"

	"go.opentelemetry.io/collector/pdata/pcommon"
	"go.opentelemetry.io/collector/pdata/pmetric"

	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/metering/otlp"
	"github.com/quipudb/quipu/internal/metering/usage"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

const tenant = "t"

// fixture is a receiver on the reference model, with a clock that only the test advances.
type fixture struct {
	*pool.Pool
	t        *testing.T
	store    *memstore.Store
	cfg      metering.Config
	receiver *otlp.Receiver
	nowMs    atomic.Int64
	skew     time.Duration // of the senders
	listed   int           // the entries of all listings
}

func newFixture(t *testing.T, now string, cfg metering.Config) *fixture {
	f := &fixture{t: t, cfg: cfg}
	start, err := time.Parse(time.RFC3339, now)
	if err != nil {
		t.Fatal(err)
	}
	f.nowMs.Store(start.UnixMilli())
	f.store = memstore.New(memstore.Config{Now: f.now})
	limits := new(limit.Tenants)
	f.Pool, err = pool.New(pool.Config{
		Store: f.store, Limits: limits, EntryBytes: limit.ShardBatchBytes, Deadline: time.Hour,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(f.Close)
	f.receiver = otlp.NewReceiver(otlp.Config{Backend: f.Pool, Metering: cfg, Limits: limits, Deadline: time.Hour})
	return f
}

func (f *fixture) now() time.Time { return time.UnixMilli(f.nowMs.Load()).UTC() }

// advance moves the clock and log time.
func (f *fixture) advance(d time.Duration) {
	f.nowMs.Add(d.Milliseconds())
	if _, err := metering.Commit(f.t.Context(), f, []store.Op{{Kind: store.OpAdd, Tenant: "x", Name: "x"}}); err != nil {
		f.t.Fatal(err)
	}
}

func (f *fixture) List(ctx context.Context, req store.ListRequest) (store.ListPage, error) {
	page, err := f.Pool.List(ctx, req)
	f.listed += len(page.Entries)
	return page, err
}

func (f *fixture) try(query string) (*Report, error) {
	params, err := url.ParseQuery(query)
	if err != nil {
		return nil, err
	}
	q, err := ParseQuery(params)
	if err != nil {
		return nil, err
	}
	reporter := &usage.Reporter{Reader: f, Config: &f.cfg, Tenant: tenant, Reserve: func(int) error { return nil }}
	return Read(f.t.Context(), reporter, q)
}

func (f *fixture) read(query string) *Report {
	f.t.Helper()
	report, err := f.try(query)
	if err != nil {
		f.t.Fatalf("%s: %v", query, err)
	}
	return report
}

// instrumentation describes what a library sends, with the names that it uses itself.
type instrumentation struct {
	histogram, unit string
	status, route   string
	counter         string // if not empty, the histogram has no status
}

var (
	otel       = instrumentation{"http.server.request.duration", "s", "http.response.status_code", "http.route", ""}
	olderOTel  = instrumentation{"http.server.duration", "ms", "http.status_code", "http.target", ""}
	micrometer = instrumentation{"http.server.requests", "ms", "status", "uri", ""}
	prometheus = instrumentation{"http_request_duration_seconds", "", "code", "handler", "http_requests_total"}
	grpc       = instrumentation{"rpc.server.duration", "ms", "rpc.grpc.status_code", "rpc.method", ""}
)

var boundsMs = []float64{10, 50, 250, 1000}

// requests are n requests that each took ms.
type requests struct {
	route, status string
	n             uint64
	ms            float64
}

// sender is a process that exports cumulative metrics.
type sender struct {
	instrumentation
	job, node string
	start     time.Time
	series    map[[2]string]*histogram // by route and status
}

type histogram struct {
	buckets []uint64
	ms      float64
}

func (f *fixture) newSender(job, node string, i instrumentation) *sender {
	return &sender{i, job, node, f.now().Add(f.skew - time.Second), make(map[[2]string]*histogram)}
}

func (s *sender) serve(all ...requests) *sender {
	for _, r := range all {
		key := [2]string{r.route, r.status}
		if s.series[key] == nil {
			s.series[key] = &histogram{buckets: make([]uint64, len(boundsMs)+1)}
		}
		s.series[key].buckets[sort.SearchFloat64s(boundsMs, r.ms)] += r.n
		s.series[key].ms += float64(r.n) * r.ms
	}
	return s
}

func (s *sender) appendTo(metrics pmetric.Metrics, now time.Time) {
	resource := metrics.ResourceMetrics().AppendEmpty()
	resource.Resource().Attributes().FromRaw(map[string]any{
		"service.name": s.job, "service.instance.id": s.node + s.histogram, "telemetry.sdk.language": "go",
	})
	scope := resource.ScopeMetrics().AppendEmpty().Metrics()
	m := scope.AppendEmpty()
	m.SetName(s.histogram)
	m.SetUnit(s.unit)
	m.SetEmptyHistogram().SetAggregationTemporality(pmetric.AggregationTemporalityCumulative)
	counter := pmetric.NewMetric()
	if s.counter != "" {
		counter = scope.AppendEmpty()
	}
	counter.SetName(s.counter)
	counter.SetEmptySum().SetAggregationTemporality(pmetric.AggregationTemporalityCumulative)
	counter.Sum().SetIsMonotonic(true)

	unitMs := 1000.0
	if s.unit == "ms" {
		unitMs = 1
	}
	points := make(map[[2]string]pmetric.HistogramDataPoint)
	for _, key := range slices.SortedFunc(maps.Keys(s.series), func(a, b [2]string) int {
		return slices.Compare(a[:], b[:])
	}) {
		own, attributes := s.series[key], map[string]any{s.route: key[0], s.status: key[1], "instance": s.node}
		count := counter.Sum().DataPoints().AppendEmpty()
		count.Attributes().FromRaw(attributes)
		count.SetStartTimestamp(pcommon.NewTimestampFromTime(s.start))
		count.SetTimestamp(pcommon.NewTimestampFromTime(now))
		if s.counter != "" {
			key[1], attributes[s.status] = "", ""
		}
		p, ok := points[key]
		if !ok {
			p = m.Histogram().DataPoints().AppendEmpty()
			points[key] = p
			p.Attributes().FromRaw(attributes)
			p.SetStartTimestamp(count.StartTimestamp())
			p.SetTimestamp(count.Timestamp())
			p.BucketCounts().FromRaw(make([]uint64, len(own.buckets)))
			for _, bound := range boundsMs {
				p.ExplicitBounds().Append(bound / unitMs)
			}
		}
		p.SetSum(p.Sum() + own.ms/unitMs)
		for i, n := range own.buckets {
			p.BucketCounts().SetAt(i, p.BucketCounts().At(i)+n)
			p.SetCount(p.Count() + n)
			count.SetIntValue(count.IntValue() + int64(n))
		}
	}
}

// export sends the current values of the senders, of which none may be rejected.
func (f *fixture) export(senders ...*sender) {
	f.t.Helper()
	metrics := pmetric.NewMetrics()
	for _, s := range senders {
		s.appendTo(metrics, f.now().Add(f.skew))
	}
	body, err := new(pmetric.ProtoMarshaler).MarshalMetrics(metrics)
	if err != nil {
		f.t.Fatal(err)
	}
	request, err := otlp.Protobuf.Decode(body, func(int) error { return nil })
	if err != nil {
		f.t.Fatal(err)
	}
	report, err := f.receiver.Export(f.t.Context(), tenant, request)
	if err != nil {
		f.t.Fatal(err)
	}
	if rejected, message := report.PartialSuccess(); rejected > 0 {
		f.t.Fatal(message)
	}
}
