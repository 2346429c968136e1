package otlp

import (
	"context"
	"fmt"
	"testing"
	"time"

	"go.opentelemetry.io/collector/pdata/pmetric"

	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store/raftstore"
)

// BenchmarkExport decodes and commits requests of 1,000 points on a Raft store. Ten senders share 1,000 series.
func BenchmarkExport(b *testing.B) {
	for _, name := range []string{"delta", "cumulative", "histogram"} {
		b.Run(name, func(b *testing.B) {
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
			receiver, start := NewReceiver(Config{Backend: p, Deadline: time.Minute}), time.Now()
			bodies := make([][]byte, b.N)
			for i := range bodies {
				bodies[i] = benchmarkBody(name, start, i)
			}
			b.ReportAllocs()
			b.ResetTimer()
			for _, body := range bodies {
				req, _ := Protobuf.Decode(body, reserveAny)
				if report, err := receiver.Export(context.Background(), "t", req); err != nil || report.Points[Accepted] != 1000 {
					b.Fatal(report, err)
				}
			}
			b.StopTimer()
			b.ReportMetric(float64(b.N)*1000/b.Elapsed().Seconds(), "points/s")
		})
	}
}

func benchmarkBody(kind string, start time.Time, request int) []byte {
	md := pmetric.NewMetrics()
	rm := md.ResourceMetrics().AppendEmpty()
	rm.Resource().Attributes().FromRaw(attrs{"service.name": "web", "service.instance.id": request % 10})
	m := rm.ScopeMetrics().AppendEmpty().Metrics().AppendEmpty()
	for i := range 1000 {
		p := testPoint{
			name: "http.server.requests", attrs: attrs{"http.route": fmt.Sprint("/route/", i/4), "http.response.status_code": 200 + i%4},
			delta: kind == "delta", start: start, time: start.Add(time.Duration(request) * time.Millisecond), value: float64(request + 1),
		}
		if kind == "histogram" {
			p.bounds, p.buckets = []float64{.005, .01, .025, .05, .1, .25, .5, 1, 2.5}, make([]uint64, 10)
			p.value, p.buckets[3] = p.value*0.037, uint64(request+1)
		}
		p.appendTo(m)
	}
	body, _ := new(pmetric.ProtoMarshaler).MarshalMetrics(md)
	return body
}
