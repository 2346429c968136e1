// Command otlp compares the OTLP ingestion rate of one node with that of an OpenTelemetry Collector, whose pipeline
// adds up the points in memory (scripts/otelcol/prometheus.yaml). It prints one JSON line per temporality and
// server, with the medians of all rounds.
//
// Each round encodes its requests in advance and sends the same bytes to each server in turn. The totals of every
// server are verified. The first run builds the Collector, which takes several minutes.
//
//	go run ./bench/otlp -quipu bin/quipu [-cassandra] [-senders 10] [-points 1000] [-exports 10] [-rounds 5]
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math"
	"net/http"
	"os"
	"time"

	"go.opentelemetry.io/collector/pdata/pmetric"
	"golang.org/x/sync/errgroup"

	"github.com/quipudb/quipu/bench/internal/measure"
	"github.com/quipudb/quipu/internal/network/freeport"
)

// bench holds the flags.
type bench struct {
	quipu, scripts                   string
	cassandra                        bool
	senders, points, exports, rounds int
}

var protobuf = http.Header{"Content-Type": {"application/x-protobuf"}}

// server is a receiver of OTLP requests.
type server struct {
	name, otlpAddr, scrapeURL string
	cpuSeconds                func() float64
	stop                      func()
}

func main() {
	var b bench
	flag.StringVar(&b.quipu, "quipu", "bin/quipu", "the quipu binary")
	flag.StringVar(&b.scripts, "scripts", "scripts", "directory of otelcol.sh and cassandra.sh")
	flag.BoolVar(&b.cassandra, "cassandra", false, "also measure a node on Cassandra")
	flag.IntVar(&b.senders, "senders", 10, "number of services, each with its own series and connection")
	flag.IntVar(&b.points, "points", 1000, "series per sender, and points per request")
	flag.IntVar(&b.exports, "exports", 10, "requests per sender in each round")
	flag.IntVar(&b.rounds, "rounds", 5, "measured rounds, after one that creates the series")
	flag.Parse()
	measure.Main("otlp", func(ctx context.Context) error {
		if min(b.senders, b.points, b.exports, b.rounds) < 1 {
			return errors.New("-senders, -points, -exports and -rounds must be at least 1")
		}
		for _, temporality := range []pmetric.AggregationTemporality{
			pmetric.AggregationTemporalityDelta, pmetric.AggregationTemporalityCumulative,
		} {
			if err := measure.InDir("", func(dir string) error { return b.run(ctx, dir, temporality) }); err != nil {
				return err
			}
		}
		return nil
	})
}

// run measures one temporality on new servers.
func (b *bench) run(ctx context.Context, dir string, temporality pmetric.AggregationTemporality) error {
	starts := []func(context.Context, string) (*server, error){b.startCollector, b.startRaft}
	if b.cassandra {
		starts = append(starts, b.startCassandra)
	}
	var servers []*server // the first is the Collector
	for _, start := range starts {
		s, err := start(ctx, dir)
		if err != nil {
			return err
		}
		defer s.stop()
		servers = append(servers, s)
	}

	in := newInput(temporality, b.senders, b.points, (b.rounds+1)*b.exports)
	points := float64(b.senders * b.points * b.exports)
	rates, ratios, cpu := map[*server][]float64{}, map[*server][]float64{}, map[*server][]float64{}
	for round := range b.rounds + 1 {
		requests, err := in.next(b.exports)
		if err != nil {
			return err
		}
		for _, s := range servers {
			start, startCPU := time.Now(), s.cpuSeconds()
			if err := b.send(ctx, s, requests); err != nil {
				return fmt.Errorf("%s: %w", s.name, err)
			}
			if round > 0 {
				rates[s] = append(rates[s], points/time.Since(start).Seconds())
				ratios[s] = append(ratios[s], rates[s][round-1]/rates[servers[0]][round-1])
				cpu[s] = append(cpu[s], (s.cpuSeconds()-startCPU)*1e6/points)
			}
		}
	}
	for _, s := range servers {
		text, err := measure.Request(ctx, http.MethodGet, s.scrapeURL, nil, nil)
		if err == nil {
			err = in.verify(text)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", s.name, err)
		}
		round := func(x float64) float64 { return math.Round(100*x) / 100 }
		measure.Print("otlp", measure.Row{
			"server": s.name, "temporality": temporality.String(), "series": b.senders * b.points,
			"pointsPerSecond":  int(measure.Median(rates[s])),
			"ratioToCollector": round(measure.Median(ratios[s])), "cpuMicrosPerPoint": round(measure.Median(cpu[s])),
		})
	}
	return nil
}

// send sends the requests of all senders concurrently. Each sender's requests are in order, because the Collector
// drops a delta point that arrives after a later one.
func (b *bench) send(ctx context.Context, s *server, requests [][][]byte) error {
	group, ctx := errgroup.WithContext(ctx)
	for _, ofSender := range requests {
		group.Go(func() error {
			for _, body := range ofSender {
				if _, err := measure.Request(ctx, http.MethodPost, "http://"+s.otlpAddr+"/v1/metrics", protobuf, body); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return group.Wait()
}

func (b *bench) startCollector(ctx context.Context, dir string) (*server, error) {
	exporter, err := freeport.Addr()
	if err != nil {
		return nil, err
	}
	service, err := measure.StartService(ctx, b.scripts, "otelcol", dir, 1, "PIPELINE=prometheus", "EXPORTER_ADDR="+exporter)
	if err != nil {
		return nil, err
	}
	return &server{"collector", service.Endpoints[0], "http://" + exporter + "/metrics", service.CPUSeconds, service.Stop}, nil
}

func (b *bench) startRaft(ctx context.Context, dir string) (*server, error) {
	return b.startNode(ctx, dir, "raft")
}

// startCassandra starts Cassandra and a node. The server's CPU time includes both.
func (b *bench) startCassandra(ctx context.Context, dir string) (*server, error) {
	db, flags, err := measure.StartCassandraStore(ctx, b.quipu, b.scripts, dir)
	if err != nil {
		return nil, err
	}
	s, err := b.startNode(ctx, dir, "cassandra", flags...)
	if err != nil {
		db.Stop()
		return nil, err
	}
	node := *s
	s.cpuSeconds = func() float64 { return node.cpuSeconds() + db.CPUSeconds() }
	s.stop = func() { node.stop(); db.Stop() }
	return s, nil
}

func (b *bench) startNode(ctx context.Context, dir, store string, flags ...string) (*server, error) {
	dir, err := os.MkdirTemp(dir, store)
	if err != nil {
		return nil, err
	}
	// The long deadline keeps a slow request from failing the run.
	node, err := measure.StartNode(ctx, b.quipu, dir, append(flags, "--deadline=1m")...)
	if err != nil {
		return nil, err
	}
	scrapeURL := "http://" + node.HTTP + "/v1/tenants/default/metrics"
	return &server{"quipu-" + store, node.HTTP, scrapeURL, node.CPUSeconds, node.Kill}, nil
}
