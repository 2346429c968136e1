package otlp

import (
	"context"
	"fmt"
	"testing"
	"time"

	"go.opentelemetry.io/collector/pdata/pmetric"

	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/raftstore"
	"github.com/quipudb/quipu/internal/store"
)

// BenchmarkExport decodes and commits requests on a Raft store. Ten senders share the series.
func BenchmarkExport(b *testing.B) {
	for _, row := range []struct {
		name, kind string
		points     int
		encoding   Encoding
	}{
		{"delta", "delta", 1000, Protobuf},
		{"cumulative", "cumulative", 1000, Protobuf},
		{"histogram", "histogram", 1000, Protobuf},
		{"json", "cumulative", 1000, JSON},
		{"small", "cumulative", 10, Protobuf},
	} {
		b.Run(row.name, func(b *testing.B) {
			s, err := raftstore.Open(raftstore.Config{Dir: b.TempDir(), NodeName: "n", MinFreeSpaceBytes: 1})
			if err != nil {
				b.Fatal(err)
			}
			defer s.Close()
			p, err := pool.New(pool.Config{Store: s})
			if err != nil {
				b.Fatal(err)
			}
			defer p.Close()
			backend := &countingBackend{Pool: p}
			receiver, start := NewReceiver(Config{Backend: backend, Deadline: time.Minute}), time.Now()
			marshaler := pmetric.Marshaler(&pmetric.ProtoMarshaler{})
			if row.encoding == JSON {
				marshaler = &pmetric.JSONMarshaler{}
			}
			bodies := make([][]byte, b.N)
			for i := range bodies {
				bodies[i], _ = marshaler.MarshalMetrics(benchmarkMetrics(row.kind, row.points, start, i))
			}
			b.ReportAllocs()
			b.ResetTimer()
			for _, body := range bodies {
				req, _ := row.encoding.Decode(body, reserveAny)
				report, err := receiver.Export(context.Background(), "t", req)
				if err != nil || report.Points[Accepted] != int64(row.points) {
					b.Fatal(report, err)
				}
			}
			b.StopTimer()
			b.ReportMetric(float64(b.N*row.points)/b.Elapsed().Seconds(), "points/s")
			b.ReportMetric(backend.reads/float64(b.N), "reads/op")
			b.ReportMetric(backend.writes/float64(b.N), "writes/op")
			b.ReportMetric(backend.commits/float64(b.N), "commits/op")
		})
	}
}

// countingBackend counts the operations that are read and written, and the commits.
type countingBackend struct {
	*pool.Pool
	reads, writes, commits float64
}

func (c *countingBackend) Read(ctx context.Context, ops []store.Op, results []store.Result) error {
	c.reads += float64(len(ops))
	return c.Pool.Read(ctx, ops, results)
}

func (c *countingBackend) Do(ctx context.Context, ops []store.Op, groups []store.Group, results []store.Result) {
	c.writes += float64(len(ops))
	c.commits++
	c.Pool.Do(ctx, ops, groups, results)
}

func benchmarkMetrics(kind string, points int, start time.Time, request int) pmetric.Metrics {
	md := pmetric.NewMetrics()
	rm := md.ResourceMetrics().AppendEmpty()
	rm.Resource().Attributes().FromRaw(attrs{"service.name": "web", "service.instance.id": request % 10})
	m := rm.ScopeMetrics().AppendEmpty().Metrics().AppendEmpty()
	for i := range points {
		p := testPoint{
			name:  "http.server.requests",
			attrs: attrs{"http.route": fmt.Sprint("/route/", i/4), "http.response.status_code": 200 + i%4},
			delta: kind == "delta", start: start, time: start.Add(time.Duration(request+1) * time.Millisecond),
			value: float64(request + 1),
		}
		if kind == "histogram" {
			p.name, p.unit = "http.server.request.duration", "s"
			p.bounds, p.buckets = []float64{.005, .01, .025, .05, .1, .25, .5, 1, 2.5}, make([]uint64, 10)
			p.value, p.buckets[3] = p.value*0.037, uint64(request+1)
		}
		p.appendTo(m)
	}
	return md
}
