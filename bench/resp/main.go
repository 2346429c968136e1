// Command resp compares Quipu with Redis using redis-benchmark INCR. Each round runs every load on
// every server, so that changes in machine speed affect all servers equally. It verifies the counts
// after each run, and prints one JSON line per run and a table of medians.
//
//	go run ./bench/resp -quipu bin/quipu [-rounds 5] [-loads 1x1,50x1,50x16,50x128]
//
// The -servers flag selects from:
//
//	quipu         a single node
//	baseline      a single node that runs the binary given by -baseline
//	leader        a three-node cluster, accessed through its leader
//	follower      the same cluster, accessed through a follower
//	redis-fsync   redis-server with appendfsync always
//	redis-memory  redis-server without persistence
//
// The suffix +tokens makes quipu or a Redis server require a token or password, and +tls makes it use
// TLS, as in quipu+tokens+tls. With -api http, the load comes from quipu bench, and a pipeline is a batch.
package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/quipudb/quipu/bench/internal/measure"
	"github.com/quipudb/quipu/internal/network/freeport"
	"github.com/quipudb/quipu/internal/tool/loadgen"
)

func main() {
	var cfg config
	flag.StringVar(&cfg.quipu, "quipu", "bin/quipu", "the quipu binary")
	flag.StringVar(&cfg.baseline, "baseline", "", "another quipu binary, for the server named baseline")
	flag.StringVar(&cfg.redis, "redis", "redis-server", "the redis-server binary")
	flag.StringVar(&cfg.dir, "dir", "", "data directory (default: a temporary directory)")
	flag.IntVar(&cfg.rounds, "rounds", 5, "number of rounds; each runs every load on every server")
	flag.IntVar(&cfg.keys, "keys", 100_000, "number of counters to choose from at random")
	flag.IntVar(&cfg.requests, "requests", 400_000, "requests per unpipelined run; pipelined runs send more")
	flag.StringVar(&cfg.api, "api", "resp", "resp, or http for single Quipu nodes")
	flag.DurationVar(&cfg.duration, "duration", 2*time.Second, "duration of each run with -api http")
	loadSpecs := flag.String("loads", "1x1,50x1,50x16,50x128", "comma-separated loads, as connections x pipeline depth")
	servers := flag.String("servers", "redis-fsync,quipu,redis-memory",
		"comma-separated servers: quipu, baseline, leader, follower, redis-fsync, redis-memory, "+
			"with optional suffixes +tokens and +tls; ratios are relative to the first")
	flag.Parse()
	measure.Main("resp", func(ctx context.Context) error {
		return measure.InDir(cfg.dir, func(dir string) error {
			cfg.dir = dir
			return cfg.run(ctx, strings.Split(*loadSpecs, ","), strings.Split(*servers, ","))
		})
	})
}

type config struct {
	quipu, baseline, redis, dir string
	rounds, keys, requests      int
	api                         string
	duration                    time.Duration
	cluster                     *measure.Cluster
}

// load is a number of connections and a pipeline depth.
type load struct{ connections, pipeline int }

func parseLoad(s string) (load, error) {
	var out load
	if _, err := fmt.Sscanf(s, "%dx%d", &out.connections, &out.pipeline); err != nil || out.connections < 1 || out.pipeline < 1 {
		return out, fmt.Errorf("load %q: want connections x pipeline, like 50x16", s)
	}
	return out, nil
}

func (l load) String() string { return fmt.Sprintf("%dx%d", l.connections, l.pipeline) }

// result is one run, printed as one JSON line.
type result struct {
	Bench       string  `json:"bench"`
	Server      string  `json:"server"`
	Connections int     `json:"connections"`
	Pipeline    int     `json:"pipeline"`
	Keys        int     `json:"keys"`
	Round       int     `json:"round"`
	Requests    int     `json:"requests"`
	PerSecond   float64 `json:"perSecond"`
	P50Ms       float64 `json:"p50Ms"`
	P99Ms       float64 `json:"p99Ms"`
	MaxMs       float64 `json:"maxMs"`
	Exact       bool    `json:"exact"`
}

func (c *config) run(ctx context.Context, loadSpecs, names []string) error {
	var loads []load
	for _, s := range loadSpecs {
		l, err := parseLoad(s)
		if err != nil {
			return err
		}
		loads = append(loads, l)
	}

	if slices.Contains(names, "leader") || slices.Contains(names, "follower") {
		var err error
		if c.cluster, err = measure.StartCluster(ctx, c.quipu, c.dir, 3); err != nil {
			return err
		}
		defer c.cluster.Stop()
	}
	var servers []*server
	defer func() {
		for _, s := range servers {
			s.stop()
		}
	}()
	for _, name := range names {
		s, err := c.start(ctx, name)
		if err != nil {
			return fmt.Errorf("start %s: %w", name, err)
		}
		servers = append(servers, s)
	}

	measureOnce := map[string]func(context.Context, *server, load, int) (result, error){"resp": c.measure, "http": c.measureHTTP}[c.api]
	if measureOnce == nil {
		return fmt.Errorf("api %q: want resp or http", c.api)
	}
	rates := make(map[string]map[string][]float64) // by load, then server
	syncRatios := make(map[string][]float64)       // by server: single-client latency divided by disk sync latency
	for round := range c.rounds {
		for _, l := range loads {
			var syncMs float64
			if l == (load{connections: 1, pipeline: 1}) {
				latencies, err := measure.DiskWrites(c.dir, syncProbeDuration)
				if err != nil {
					return err
				}
				syncMs = latencies.PercentileMs(50)
			}
			for _, s := range servers {
				r, err := measureOnce(ctx, s, l, round)
				if err != nil {
					return fmt.Errorf("%s at %s: %w", s.name, l, err)
				}
				line, _ := json.Marshal(r)
				fmt.Println(string(line))
				if rates[l.String()] == nil {
					rates[l.String()] = make(map[string][]float64)
				}
				rates[l.String()][s.name] = append(rates[l.String()][s.name], r.PerSecond)
				if syncMs > 0 {
					syncRatios[s.name] = append(syncRatios[s.name], r.P50Ms/syncMs)
				}
			}
		}
	}

	c.printTable(loads, names, rates)
	if len(syncRatios) > 0 {
		fmt.Println("\nsingle-client p50 latency, as a multiple of one disk sync (median of the rounds):")
		for _, n := range names {
			fmt.Printf("%-14s %.1f\n", n, measure.Median(syncRatios[n]))
		}
	}
	return nil
}

// syncProbeDuration is how long the disk's sync latency is measured in each round.
const syncProbeDuration = 500 * time.Millisecond

// printTable prints the median rates, and the median per-round ratios to the first server.
func (c *config) printTable(loads []load, names []string, rates map[string]map[string][]float64) {
	base := names[0]
	fmt.Printf("\n%-10s", "")
	for _, n := range names {
		fmt.Printf(" %18s", n+"/s")
	}
	for _, n := range names {
		if n != base {
			fmt.Printf(" %30s", n+"/"+base)
		}
	}
	fmt.Println()
	for _, l := range loads {
		byServer := rates[l.String()]
		fmt.Printf("%-10s", l)
		for _, n := range names {
			fmt.Printf(" %18.0f", measure.Median(byServer[n]))
		}
		for _, n := range names {
			if n == base || len(byServer[base]) == 0 {
				continue
			}
			ratios := make([]float64, len(byServer[n]))
			for i := range ratios {
				ratios[i] = byServer[n][i] / byServer[base][i]
			}
			fmt.Printf(" %30.2f", measure.Median(ratios))
		}
		fmt.Println()
	}
}

// server is a running server under test.
type server struct {
	name string
	addr string
	http string // empty unless the server is a single Quipu node
	security
	cmd *exec.Cmd
	log *os.File
}

// start starts the named server and waits until it responds. For leader and follower, it selects a
// node of the running cluster instead.
func (c *config) start(ctx context.Context, name string) (*server, error) {
	if name == "leader" || name == "follower" {
		index, err := c.cluster.Leader(ctx)
		if name == "follower" {
			index = (index + 1) % len(c.cluster.Nodes)
		}
		return &server{name: name, addr: c.cluster.Nodes[index].RESP}, err
	}

	dir := filepath.Join(c.dir, name)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	addr, err := freeport.Addr()
	if err != nil {
		return nil, err
	}
	_, port, _ := net.SplitHostPort(addr)
	s := &server{name: name, addr: addr}
	kind, suffixes, _ := strings.Cut(name, "+")
	if s.security, err = newSecurity(ctx, dir, suffixes); err != nil {
		return nil, err
	}
	var args []string
	switch kind {
	case "quipu", "baseline":
		binary := c.quipu
		if kind == "baseline" {
			binary = c.baseline
		}
		if s.http, err = freeport.Addr(); err != nil {
			return nil, err
		}
		args = []string{binary, "serve", "--data", filepath.Join(dir, "data"), "--node", "bench", "--http", s.http, "--resp", addr}
		args = append(args, s.quipuArgs()...)
	case "redis-fsync", "redis-memory":
		args = append([]string{c.redis, "--bind", "127.0.0.1", "--dir", dir, "--save", ""}, s.redisArgs(port)...)
		if kind == "redis-fsync" {
			args = append(args, "--appendonly", "yes", "--appendfsync", "always")
		}
	default:
		return nil, errors.New("unknown server: see -help")
	}

	log, err := os.Create(filepath.Join(c.dir, name+".log"))
	if err != nil {
		return nil, err
	}
	s.log, s.cmd = log, exec.Command(args[0], args[1:]...)
	s.cmd.Stdout, s.cmd.Stderr = log, log
	if err := s.cmd.Start(); err != nil {
		return nil, err
	}

	client := redis.NewClient(s.redisOptions())
	defer client.Close()
	for deadline := time.Now().Add(30 * time.Second); ; {
		err := client.Ping(ctx).Err()
		if err == nil {
			return s, nil
		}
		if time.Now().After(deadline) || ctx.Err() != nil {
			s.stop()
			return nil, fmt.Errorf("not ready: %w", err)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

func (s *server) redisOptions() *redis.Options {
	return &redis.Options{Addr: s.addr, Password: s.token, TLSConfig: s.tls, MaxRetries: -1, ReadTimeout: time.Minute}
}

func (s *server) stop() {
	if s.cmd == nil {
		return // a cluster node, which run stops
	}
	s.cmd.Process.Signal(syscall.SIGTERM)
	s.cmd.Wait()
	s.log.Close()
}

// summary matches redis-benchmark's throughput, followed by its six latency columns.
var summary = regexp.MustCompile(`(?s)throughput summary: ([0-9.]+) requests per second.*?` +
	`latency summary \(msec\):\s+avg\s+min\s+p50\s+p95\s+p99\s+max` + strings.Repeat(`\s+([0-9.]+)`, 6))

// measure runs redis-benchmark once and verifies the server's total.
func (c *config) measure(ctx context.Context, s *server, l load, round int) (result, error) {
	// Scale the number of requests, so that slow loads do not run much longer than fast loads.
	requests := c.requests
	if l.connections == 1 {
		requests = max(requests/10, 1)
	}
	requests *= min(l.pipeline, 16)
	before, err := measure.TotalWith(ctx, s.redisOptions())
	if err != nil {
		return result{}, err
	}

	_, port, _ := net.SplitHostPort(s.addr)
	args := []string{"-p", port, "-c", strconv.Itoa(l.connections), "-P", strconv.Itoa(l.pipeline), "-n", strconv.Itoa(requests)}
	if c.keys > 1 {
		args = append(args, "-r", strconv.Itoa(c.keys))
	}
	args = append(append(args, s.benchmarkArgs()...), "-t", "incr")
	var out bytes.Buffer
	cmd := exec.CommandContext(ctx, "redis-benchmark", args...)
	cmd.Stdout, cmd.Stderr = &out, &out
	if err := cmd.Run(); err != nil {
		return result{}, fmt.Errorf("redis-benchmark: %w: %s", err, tail(&out))
	}
	m := summary.FindStringSubmatch(strings.ReplaceAll(out.String(), "\r", "\n"))
	if m == nil {
		return result{}, fmt.Errorf("redis-benchmark printed no summary: %s", tail(&out))
	}

	after, err := measure.TotalWith(ctx, s.redisOptions())
	if err != nil {
		return result{}, err
	}
	const throughput, p50, p99, maxLatency = 1, 4, 6, 7 // capture groups of summary
	r := result{
		Bench: "resp-incr", Server: s.name, Connections: l.connections, Pipeline: l.pipeline, Keys: c.keys, Round: round, Requests: requests,
		PerSecond: number(m[throughput]), P50Ms: number(m[p50]), P99Ms: number(m[p99]), MaxMs: number(m[maxLatency]),
	}
	// redis-benchmark may send up to one extra pipeline per connection without reporting it.
	counted := after - before
	r.Exact = counted >= int64(requests) && counted <= int64(requests+l.connections*l.pipeline)
	if !r.Exact {
		return r, fmt.Errorf("sent %d, counted %d", requests, counted)
	}
	return r, nil
}

// measureHTTP runs quipu bench once, which verifies the server's total itself.
func (c *config) measureHTTP(ctx context.Context, s *server, l load, round int) (result, error) {
	if s.http == "" {
		return result{}, errors.New("-api http supports only quipu and baseline")
	}
	cmd := exec.CommandContext(ctx, c.quipu, "bench", "--json", "--server", s.http, "--token", s.token, "--tls-ca", s.certFile,
		"--rate", "0", "--duration", c.duration.String(), "--counters", strconv.Itoa(c.keys),
		"--connections", strconv.Itoa(l.connections), "--batch", strconv.Itoa(l.pipeline))
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	var report loadgen.Report
	if err := errors.Join(err, json.Unmarshal(out, &report)); err != nil {
		return result{}, fmt.Errorf("quipu bench: %w", err)
	}
	return result{
		Bench: "http-add", Server: s.name, Connections: l.connections, Pipeline: l.pipeline, Keys: c.keys, Round: round,
		Requests: int(report.Sent), PerSecond: report.PerSecond, P50Ms: report.P50Ms, P99Ms: report.P99Ms, MaxMs: report.MaxMs,
		Exact: report.Exact,
	}, nil
}

func number(s string) float64 {
	f, _ := strconv.ParseFloat(s, 64)
	return f
}

func tail(r io.Reader) string {
	b, _ := io.ReadAll(r)
	return string(b[max(0, len(b)-500):])
}
