package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
	"golang.org/x/sync/errgroup"

	"github.com/quipudb/quipu/bench/internal/measure"
)

// A workload sends requests that each count one.
type workload struct {
	// run sends the requests. It fills in the number of requests, their rate and their latencies.
	run func(c *config, ctx context.Context, s *server, l load) (result, error)
	// count returns the server's total. It is called before and after run, unless it is nil.
	count func(context.Context, *redis.Options) (int64, error)
}

const defaultWorkload = "incr"

var workloads = map[string]workload{
	"incr":       {(*config).incr, measure.TotalWith},
	"script":     {(*config).script, measure.TotalWith},
	"script-hot": {(*config).scriptHot, measure.TotalWith},
	"sadd":       {(*config).sadd, countAndDeleteSets},
	"sadd-many":  {(*config).saddMany, countAndDeleteSets},
	"http-livez": {(*config).httpLivez, nil},
	"http-add":   {(*config).httpAdd, measure.TotalWith},
	"http-items": {(*config).httpItems, countAndDeleteSets},
	"http-batch": {(*config).httpBatch, nil}, // quipu bench verifies the total
}

// load is a workload, a number of connections and a pipeline depth.
type load struct {
	workload              string
	connections, pipeline int
}

func parseLoad(s string) (l load, err error) {
	name, size, found := strings.Cut(s, ":")
	if !found {
		name, size = defaultWorkload, s
	}
	if _, known := workloads[name]; !known {
		return l, fmt.Errorf("load %q: unknown workload: see go doc ./bench/resp", s)
	}
	l.workload = name
	if _, err := fmt.Sscanf(size, "%dx%d", &l.connections, &l.pipeline); err != nil || l.connections < 1 || l.pipeline < 1 {
		return l, fmt.Errorf("load %q: want connections x pipeline, like 50x16", s)
	}
	return l, nil
}

func (l load) String() string { return fmt.Sprintf("%s:%dx%d", l.workload, l.connections, l.pipeline) }

func (l load) isHTTP() bool { return strings.HasPrefix(l.workload, "http-") }

// measure runs a load once and verifies the server's total.
func (c *config) measure(ctx context.Context, s *server, l load, round int) (r result, err error) {
	w := workloads[l.workload]
	var before int64
	if w.count != nil {
		if before, err = w.count(ctx, s.redisOptions()); err != nil {
			return r, err
		}
	}
	var profiler errgroup.Group
	running, stop := context.WithCancel(ctx)
	if c.profileDir != "" && s.name == "quipu" {
		profiler.Go(func() error { return c.profile(ctx, running, s, fmt.Sprintf("%s-%d", l, round)) })
	}
	cpuBefore := s.cpuSeconds()
	r, err = w.run(c, ctx, s, l)
	cpu := s.cpuSeconds() - cpuBefore
	stop()
	if err = errors.Join(err, profiler.Wait()); err != nil {
		return r, err
	}
	if r.Bench = l.workload; !l.isHTTP() {
		r.Bench = "resp-" + l.workload
	}
	r.Server, r.Connections, r.Pipeline, r.Keys, r.Round = s.name, l.connections, l.pipeline, c.keys, round
	r.CPUMicros = math.Round(cpu*1e8/float64(r.Requests)) / 100
	if w.count == nil {
		return r, nil
	}
	after, err := w.count(ctx, s.redisOptions())
	if err != nil {
		return r, err
	}
	counted, unreported := int(after-before), 0
	if !l.isHTTP() {
		unreported = l.connections * l.pipeline // redis-benchmark may send an extra pipeline per connection
	}
	if r.Exact = counted >= r.Requests && counted <= r.Requests+unreported; !r.Exact {
		return r, fmt.Errorf("sent %d, counted %d", r.Requests, counted)
	}
	return r, nil
}

// profile writes one CPU profile per second until running is done.
func (c *config) profile(ctx, running context.Context, s *server, name string) (err error) {
	for n := 0; err == nil && running.Err() == nil; n++ {
		err = measure.WriteCPUProfile(ctx, s.http, filepath.Join(c.profileDir, fmt.Sprintf("%s-%d.pprof", name, n)), time.Second)
	}
	return err
}

// random is the placeholder that redis-benchmark replaces with a random number of 12 digits.
const random = "__rand_int__"

func (c *config) incr(ctx context.Context, s *server, l load) (result, error) {
	return redisBenchmark(ctx, s, l, c.scaledRequests(l), c.keys, "INCR", "counter:"+random)
}

func (c *config) script(ctx context.Context, s *server, l load) (result, error) {
	return c.runScript(ctx, s, l, "limit:"+random)
}

func (c *config) scriptHot(ctx context.Context, s *server, l load) (result, error) {
	return c.runScript(ctx, s, l, "limit")
}

// rateLimitScript is the core of a fixed-window rate limiter.
const rateLimitScript = `local count = redis.call('INCR', KEYS[1])
if count == 1 then redis.call('EXPIRE', KEYS[1], ARGV[1]) end
return count`

// runScript sends EVALSHA of rateLimitScript. The window is a day, so that no count expires before it is verified.
func (c *config) runScript(ctx context.Context, s *server, l load, key string) (result, error) {
	client := redis.NewClient(s.redisOptions())
	defer client.Close()
	sha, err := client.ScriptLoad(ctx, rateLimitScript).Result()
	if err != nil {
		return result{}, fmt.Errorf("load the script: %w", err)
	}
	return redisBenchmark(ctx, s, l, max(c.scaledRequests(l)/4, 1), c.keys, "EVALSHA", sha, "1", key, "86400")
}

// scaledRequests scales the number of requests, so that slow loads do not run much longer than fast loads.
func (c *config) scaledRequests(l load) int {
	requests := c.requests
	if l.connections == 1 {
		requests = max(requests/10, 1)
	}
	return requests * min(l.pipeline, 16)
}

// sadd uses two random numbers per item, so that no item repeats.
func (c *config) sadd(ctx context.Context, s *server, l load) (result, error) {
	return redisBenchmark(ctx, s, l, c.items, math.MaxInt32, "SADD", "set", random+random)
}

// saddMany gives each item as many random numbers as are needed to make a repeated item in a set unlikely.
func (c *config) saddMany(ctx context.Context, s *server, l load) (result, error) {
	sets := max(c.keys, 2)
	numbers := int(math.Ceil(18/math.Log10(float64(sets)))) - 1
	return redisBenchmark(ctx, s, l, c.items, sets, "SADD", "set:"+random, strings.Repeat(random, numbers))
}

// countAndDeleteSets returns the number of items in all sets. It deletes the sets, so that each run starts without any.
func countAndDeleteSets(ctx context.Context, options *redis.Options) (total int64, err error) {
	client := redis.NewClient(options)
	defer client.Close()
	var sets []string
	scan := client.ScanType(ctx, 0, "*", 1000, "set").Iterator()
	for scan.Next(ctx) {
		sets = append(sets, scan.Val())
	}
	if err := scan.Err(); err != nil {
		return 0, fmt.Errorf("scan: %w", err)
	}
	for chunk := range slices.Chunk(sets, 1000) {
		pipeline := client.Pipeline()
		counts := make([]*redis.IntCmd, len(chunk))
		for i, set := range chunk {
			counts[i] = pipeline.SCard(ctx, set)
		}
		pipeline.Del(ctx, chunk...)
		if _, err := pipeline.Exec(ctx); err != nil {
			return 0, fmt.Errorf("count and delete sets: %w", err)
		}
		for _, count := range counts {
			total += count.Val()
		}
	}
	return total, nil
}

// summary matches redis-benchmark's throughput, followed by its six latency columns.
var summary = regexp.MustCompile(`(?s)throughput summary: ([0-9.]+) requests per second.*?` +
	`latency summary \(msec\):\s+avg\s+min\s+p50\s+p95\s+p99\s+max` + strings.Repeat(`\s+([0-9.]+)`, 6))

// redisBenchmark sends a command with redis-benchmark. Its random numbers are less than randomRange.
func redisBenchmark(ctx context.Context, s *server, l load, requests, randomRange int, command ...string) (result, error) {
	_, port, _ := net.SplitHostPort(s.addr)
	args := strings.Fields(fmt.Sprintf("-p %s -c %d -P %d -n %d -r %d", port, l.connections, l.pipeline, requests, randomRange))
	out, err := exec.CommandContext(ctx, "redis-benchmark", slices.Concat(args, s.benchmarkArgs(), command)...).CombinedOutput()
	tail := out[max(0, len(out)-500):]
	if err != nil {
		return result{}, fmt.Errorf("redis-benchmark: %w: %s", err, tail)
	}
	m := summary.FindStringSubmatch(strings.ReplaceAll(string(out), "\r", "\n"))
	if m == nil {
		return result{}, fmt.Errorf("redis-benchmark printed no summary: %s", tail)
	}
	number := func(group int) float64 {
		f, _ := strconv.ParseFloat(m[group], 64)
		return f
	}
	const throughput, p50, p99, maxLatency = 1, 4, 6, 7 // capture groups of summary
	return result{Requests: requests, PerSecond: number(throughput), P50Ms: number(p50), P99Ms: number(p99), MaxMs: number(maxLatency)}, nil
}
