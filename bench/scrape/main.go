// Command scrape compares a Prometheus scrape of one node with a scrape of a Pushgateway that holds the same series.
// It prints one JSON line per server, with the medians of all rounds, and verifies every response.
//
// The node has a memory limit of 512 MiB. After the rounds, many clients scrape it at once while others stop reading,
// and the last line for the node gives its peak resident memory.
//
//	go run ./bench/scrape -quipu bin/quipu [-cassandra] [-series 100000] [-rounds 7] [-scrapers 32]
package main

import (
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
	"golang.org/x/sync/errgroup"

	"github.com/quipudb/quipu/bench/internal/measure"
	"github.com/quipudb/quipu/internal/network/freeport"
)

const scrapePath = "/v1/tenants/default/metrics"

// bench holds the flags.
type bench struct {
	quipu, pushgateway, scripts string
	cassandra                   bool
	series, rounds, scrapers    int
}

// server holds the series. node is nil for the Pushgateway.
type server struct {
	name, url  string
	cpuSeconds func() float64
	node       *measure.Node
}

func main() {
	var b bench
	flag.StringVar(&b.quipu, "quipu", "bin/quipu", "the quipu binary")
	flag.StringVar(&b.pushgateway, "pushgateway", "prometheus-pushgateway", "the Pushgateway binary")
	flag.StringVar(&b.scripts, "scripts", "scripts", "directory of cassandra.sh")
	flag.BoolVar(&b.cassandra, "cassandra", false, "also measure a node on Cassandra")
	flag.IntVar(&b.series, "series", 100_000, "number of series")
	flag.IntVar(&b.rounds, "rounds", 7, "measured scrapes of each server, after one to warm up")
	flag.IntVar(&b.scrapers, "scrapers", 32, "concurrent scrapers in the memory test; a quarter as many stop reading")
	flag.Parse()
	measure.Main("scrape", func(ctx context.Context) error {
		if min(b.series, b.rounds, b.scrapers) < 1 {
			return errors.New("-series, -rounds and -scrapers must be at least 1")
		}
		return measure.InDir("", func(dir string) error { return b.run(ctx, dir) })
	})
}

// seriesName returns the name of the series whose value is i. Each metric has 1,000 series.
func seriesName(i int) string {
	return fmt.Sprintf(`bench_%d_requests_total{code="%d",job="bench",method="GET",route="/api/v1/items/%d"}`, i/1000, 200+i%5, i%1000/5)
}

func (b *bench) run(ctx context.Context, dir string) error {
	gateway, stop, err := b.startPushgateway(ctx)
	if err != nil {
		return err
	}
	defer stop()
	stores := [][]string{{"--store", "raft"}}
	if b.cassandra {
		db, flags, err := measure.StartCassandraStore(ctx, b.quipu, b.scripts, dir)
		if err != nil {
			return err
		}
		defer db.Stop()
		stores = append(stores, flags)
	}
	servers := []*server{gateway}
	for _, flags := range stores {
		nodeDir, err := os.MkdirTemp(dir, "node")
		if err != nil {
			return err
		}
		node, err := measure.StartNode(ctx, b.quipu, nodeDir, append(flags, "--memory-limit", "512MiB")...)
		if err != nil {
			return err
		}
		defer node.Kill()
		if err := b.load(ctx, node); err != nil {
			return err
		}
		servers = append(servers, &server{"quipu-" + flags[1], "http://" + node.HTTP + scrapePath, node.CPUSeconds, node})
	}
	if err := b.compare(ctx, servers); err != nil {
		return err
	}
	for _, s := range servers[1:] {
		if err := b.overload(ctx, s); err != nil {
			return err
		}
	}
	return nil
}

func (b *bench) startPushgateway(ctx context.Context) (s *server, stop func(), err error) {
	addr, err := freeport.Addr()
	if err != nil {
		return nil, nil, err
	}
	// Debian's build persists to a system directory by default.
	cmd := exec.Command(b.pushgateway, "--web.listen-address", addr, "--persistence.file", "")
	if err := cmd.Start(); err != nil {
		return nil, nil, fmt.Errorf("%w (Debian: apt-get install prometheus-pushgateway)", err)
	}
	stop = func() { cmd.Process.Kill(); cmd.Wait() }
	var text strings.Builder
	for i := range b.series {
		if i%1000 == 0 {
			fmt.Fprintf(&text, "# TYPE bench_%d_requests_total counter\n", i/1000)
		}
		fmt.Fprintln(&text, seriesName(i), i)
	}
	for range 100 { // until it listens
		if _, err = measure.Request(ctx, http.MethodPut, "http://"+addr+"/metrics/job/bench", nil, []byte(text.String())); err == nil {
			cpuSeconds := func() float64 { return measure.CPUSeconds(cmd.Process.Pid) }
			return &server{"pushgateway", "http://" + addr + "/metrics", cpuSeconds, nil}, stop, nil
		}
		measure.Sleep(ctx, 100*time.Millisecond)
	}
	stop()
	return nil, nil, err
}

func (b *bench) load(ctx context.Context, node *measure.Node) error {
	client := redis.NewClient(&redis.Options{Addr: node.RESP, ReadTimeout: time.Minute})
	defer client.Close()
	pipe := client.Pipeline()
	for i := range b.series {
		if pipe.Set(ctx, seriesName(i), i, 0); pipe.Len() == 1000 || i == b.series-1 {
			if _, err := pipe.Exec(ctx); err != nil {
				return err
			}
		}
	}
	return nil
}

// compare scrapes the servers in turn. The first server is the baseline.
func (b *bench) compare(ctx context.Context, servers []*server) error {
	ms, cpuMs, ratios := map[*server][]float64{}, map[*server][]float64{}, map[*server][]float64{}
	for round := range b.rounds + 1 {
		for _, s := range servers {
			start, startCPU := time.Now(), s.cpuSeconds()
			body, err := measure.Request(ctx, http.MethodGet, s.url, acceptGzip, nil)
			ms[s] = append(ms[s], time.Since(start).Seconds()*1000)
			cpuMs[s] = append(cpuMs[s], (s.cpuSeconds()-startCPU)*1000)
			ratios[s] = append(ratios[s], ms[s][round]/ms[servers[0]][round])
			if err == nil {
				err = b.verify(body)
			}
			if err != nil {
				return fmt.Errorf("%s: %w", s.name, err)
			}
		}
	}
	for _, s := range servers {
		row := measure.Row{
			"server": s.name, "series": b.series, "ms": int(measure.Median(ms[s][1:])), "cpuMs": int(measure.Median(cpuMs[s][1:])),
			"timeRatioToPushgateway": math.Round(100*measure.Median(ratios[s][1:])) / 100,
		}
		if s.node != nil {
			row["peakMiB"] = s.node.Memory()["VmHWMMiB"]
		}
		measure.Print("scrape", row)
	}
	return nil
}

// overload starts scrapes that are never read, and then many concurrent scrapes. The node may reject some as busy.
func (b *bench) overload(ctx context.Context, s *server) error {
	for range b.scrapers / 4 {
		c, err := net.Dial("tcp", s.node.HTTP)
		if err != nil {
			return err
		}
		defer c.Close()
		fmt.Fprintf(c, "GET %s HTTP/1.0\r\n\r\n", scrapePath)
	}
	var group errgroup.Group
	var rejected atomic.Int64
	bodies := make([][]byte, b.scrapers)
	for i := range bodies {
		group.Go(func() (err error) {
			for {
				if bodies[i], err = measure.Request(ctx, http.MethodGet, s.url, acceptGzip, nil); !errors.Is(err, measure.ErrBusy) {
					return err
				}
				rejected.Add(1)
			}
		})
	}
	err := group.Wait()
	for i := 0; i < len(bodies) && err == nil; i++ {
		err = b.verify(bodies[i])
	}
	if err != nil {
		return fmt.Errorf("%s: %w", s.name, err)
	}
	measure.Print("scrape", measure.Row{
		"server": s.name, "scrapers": b.scrapers, "rejectedAndRetried": rejected.Load(), "peakMiB": s.node.Memory()["VmHWMMiB"],
	})
	return nil
}

// acceptGzip requests a compressed response, as Prometheus does.
var acceptGzip = http.Header{"Accept-Encoding": {"gzip"}}

// verify checks that a compressed response has each series once, with its value.
func (b *bench) verify(body []byte) error {
	r, err := gzip.NewReader(bytes.NewReader(body))
	if err != nil {
		return err
	}
	text, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	seen := make([]bool, b.series)
	for line := range strings.Lines(string(text)) {
		if !strings.HasPrefix(line, "bench_") {
			continue
		}
		name, value, _ := strings.Cut(strings.Replace(line, `instance="",`, "", 1), " ") // the Pushgateway adds this label
		f, _ := strconv.ParseFloat(strings.TrimSpace(value), 64)
		if i := int(f); i < 0 || i >= b.series || seen[i] || name != seriesName(i) {
			return fmt.Errorf("unexpected line %q", line)
		}
		seen[int(f)] = true
	}
	if i := slices.Index(seen, false); i >= 0 {
		return fmt.Errorf("%s is missing", seriesName(i))
	}
	return nil
}
