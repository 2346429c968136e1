// Command resp compares Quipu with Redis. Each round runs every load on every server, so that changes in
// machine speed affect all servers equally. It verifies the counts after each run, and prints one JSON line
// per run and a table of medians.
//
//	go run ./bench/resp -quipu bin/quipu [-rounds 5] [-loads 1x1,50x16,sadd:50x16]
//
// A load has the form [WORKLOAD:]CONNECTIONSxPIPELINE. The workloads are:
//
//	incr          INCR of random counters (the default)
//	script        EVALSHA of a script with INCR and EXPIRE, on random counters
//	script-hot    the same script on one counter
//	sadd          SADD of new items to one set
//	sadd-many     SADD of new items to random sets
//	http-livez    GET /livez, to which the other HTTP workloads are compared
//	http-add      one add to a random counter per request
//	http-items    POST /items with one new item
//	http-batch    batches of adds from quipu bench; the pipeline depth is the batch size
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
// TLS, as in quipu+tokens+tls. The HTTP workloads run only on quipu and baseline.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"text/tabwriter"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/quipudb/quipu/bench/internal/measure"
	"github.com/quipudb/quipu/internal/network/freeport"
)

func main() {
	var cfg config
	flag.StringVar(&cfg.quipu, "quipu", "bin/quipu", "the quipu binary")
	flag.StringVar(&cfg.baseline, "baseline", "", "another quipu binary, for the server named baseline")
	flag.StringVar(&cfg.redis, "redis", "redis-server", "the redis-server binary")
	flag.StringVar(&cfg.dir, "dir", "", "data directory (default: a temporary directory)")
	flag.IntVar(&cfg.rounds, "rounds", 5, "number of rounds; each runs every load on every server")
	flag.IntVar(&cfg.keys, "keys", 100_000, "number of counters or sets to choose from at random")
	flag.IntVar(&cfg.requests, "requests", 400_000, "requests per unpipelined run; pipelined runs send more")
	flag.IntVar(&cfg.items, "items", 2_000_000, "items per run of sadd and sadd-many")
	flag.StringVar(&cfg.profileDir, "profile", "", "directory for CPU profiles of the server named quipu (default: none)")
	flag.DurationVar(&cfg.duration, "duration", 2*time.Second, "duration of each HTTP run")
	loadSpecs := flag.String("loads", "1x1,50x1,50x16,50x128", "comma-separated loads, as [workload:]connections x pipeline depth")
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
	quipu, baseline, redis, dir   string
	profileDir                    string
	rounds, keys, requests, items int
	duration                      time.Duration
	cluster                       *measure.Cluster
}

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
	CPUMicros   float64 `json:"cpuMicros,omitempty"` // the server's CPU time per request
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

	runs := make(results)
	syncRatios := make(map[string][]float64) // by server: single-client latency divided by disk sync latency
	for round := range c.rounds {
		for _, l := range loads {
			var syncMs float64
			if l == (load{defaultWorkload, 1, 1}) {
				latencies, err := measure.DiskWrites(c.dir, syncProbeDuration)
				if err != nil {
					return err
				}
				syncMs = latencies.PercentileMs(50)
			}
			for _, s := range servers {
				if l.isHTTP() && s.http == "" {
					continue
				}
				r, err := c.measure(ctx, s, l, round)
				if err != nil {
					return fmt.Errorf("%s at %s: %w", s.name, l, err)
				}
				line, _ := json.Marshal(r)
				fmt.Println(string(line))
				runs[series{l, s.name}] = append(runs[series{l, s.name}], r)
				if syncMs > 0 {
					syncRatios[s.name] = append(syncRatios[s.name], r.P50Ms/syncMs)
				}
			}
		}
	}

	runs.print(loads, names)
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

// results holds one result per round for each series.
type results map[series][]result

type series struct {
	load
	server string
}

// print prints the medians of each series, and the median of its per-round ratios to a reference: http-livez on the
// same server for an HTTP load, and otherwise the same load on the first server.
func (all results) print(loads []load, servers []string) {
	w := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	defer w.Flush()
	fmt.Fprintln(w, "\nload\tserver\tper second\tCPU µs per request\tratio")
	for _, l := range loads {
		for _, name := range servers {
			this, reference := series{l, name}, series{l, servers[0]}
			if livez := (series{load{"http-livez", l.connections, 1}, name}); l.isHTTP() && all[livez] != nil {
				reference = livez
			}
			var rates, cpu, ratios []float64
			for round, r := range all[this] {
				rates, cpu = append(rates, r.PerSecond), append(cpu, r.CPUMicros)
				if reference != this && all[reference] != nil {
					ratios = append(ratios, r.PerSecond/all[reference][round].PerSecond)
				}
			}
			if rates == nil {
				continue
			}
			fmt.Fprintf(w, "%s\t%s\t%.0f\t%.2f\t", l, name, measure.Median(rates), measure.Median(cpu))
			if ratios != nil {
				fmt.Fprintf(w, "%.2f of %s on %s", measure.Median(ratios), reference.load, reference.server)
			}
			fmt.Fprintln(w)
		}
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

// cpuSeconds returns the CPU time used by the server, or 0 for a node of the cluster.
func (s *server) cpuSeconds() float64 {
	if s.cmd == nil {
		return 0
	}
	return measure.CPUSeconds(s.cmd.Process.Pid)
}

func (s *server) stop() {
	if s.cmd == nil {
		return // a cluster node, which run stops
	}
	s.cmd.Process.Signal(syscall.SIGTERM)
	s.cmd.Wait()
	s.log.Close()
}
