package main

import (
	"context"
	"encoding/csv"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"

	h "github.com/quipudb/quipu/bench/internal/harness"
	"github.com/quipudb/quipu/internal/tool/loadgen"
)

// startRedis starts a server that syncs each write before it replies.
func startRedis(useTLS bool, flags ...string) (h.Target, *h.Process) {
	t := h.Target{RESP: h.Addr()}
	args := []string{
		h.Redis.Program("redis-server"), "--bind", "127.0.0.1", "--port", h.Port(t.RESP), "--dir", h.TempDir(),
		"--save", "", "--appendonly", "yes", "--appendfsync", "always",
	}
	if useTLS {
		t.Cert = h.NewCertificate()
		args = append(args, "--port", "0", "--tls-port", h.Port(t.RESP), "--tls-auth-clients", "no",
			"--tls-cert-file", t.Cert.File, "--tls-key-file", t.Cert.KeyFile)
	}
	p := h.Start(append(args, flags...)...)
	client := t.Redis("")
	defer client.Close()
	p.WaitUntil(func() error { return client.Ping(context.Background()).Err() })
	return t, p
}

// redisScripts implements the jobs. The keys are the request ID, the customer's total and the customer's history.
var redisScripts = map[h.Kind]string{
	h.Adds: `
		if not redis.call('SET', KEYS[1], '1', 'NX', 'EX', '86400') then return 0 end
		return redis.call('INCR', KEYS[2])`,
	h.Events: `
		local hour = ARGV[1]
		if not redis.call('SET', KEYS[1], '1', 'NX', 'EX', '86400') then return 0 end
		redis.call('HINCRBY', KEYS[3], hour, '1')
		return redis.call('INCR', KEYS[2])`,
	h.Consumes: `
		local limit = tonumber(ARGV[1])
		if not redis.call('SET', KEYS[1], '1', 'NX', 'EX', '86400') then return 1 end
		if redis.call('INCR', KEYS[2]) <= limit then return 1 end
		redis.call('DECR', KEYS[2])
		redis.call('DEL', KEYS[1])
		return 0`,
}

// loadScript loads the job's script into Redis, and returns a function that connects its callers.
func (j writeLoad) loadScript(client *redis.Client) connectFunc {
	script := h.Must(client.ScriptLoad(context.Background(), redisScripts[j.kind]).Result())
	hour := time.Now().UTC().Format("2006010215")
	return func(w h.Writes, _ int) h.Client {
		return w.Pipelines(func(conn *loadgen.RESPConn, key string) {
			switch j.kind {
			case h.Adds:
				conn.Queue("EVALSHA", script, "2", w.ID(), key)
			case h.Events:
				conn.Queue("EVALSHA", script, "3", w.ID(), key, "hours:"+key, hour)
			case h.Consumes:
				conn.Queue("EVALSHA", script, "2", w.ID(), key, h.QuotaLimit)
			}
		})
	}
}

// An incrLoad is a run of redis-benchmark, which increments random counters.
type incrLoad struct{ connections, batch, requests int }

const incrCounters = 100_000

// incr compares INCR without request IDs on Quipu and Redis.
func incr(b *h.Build) {
	for _, load := range []incrLoad{{1, 1, h.Size(10_000)}, {50, 1, h.Size(150_000)}, {50, 16, h.Size(1_500_000)}} {
		for _, useTLS := range []bool{false, true} {
			name := fmt.Sprintf("load=%dx%d/tls=%t", load.connections, load.batch, useTLS)
			b.Case(name+"/server=quipu", func() h.Metrics {
				c := b.Start(h.Options{TLS: useTLS})
				defer c.Stop()
				defer load.verify(c.Target)
				return c.Measure(func() h.Result { return load.run(c.Target) })
			})
			b.Reference(name+"/server=redis", func() h.Metrics {
				target, server := startRedis(useTLS)
				defer server.Kill()
				defer load.verify(target)
				return h.Measure(server, func() h.Result { return load.run(target) })
			})
		}
	}
}

func (l incrLoad) verify(t h.Target) {
	client := t.Redis("")
	defer client.Close()
	keys := make([]string, h.Size(incrCounters))
	for i := range keys {
		keys[i] = fmt.Sprintf("counter:%012d", i)
	}
	var counted int
	for _, value := range h.Values(client, keys) {
		counted += int(value)
	}
	extra := l.connections * l.batch // redis-benchmark may send one more pipeline on each connection
	if counted < l.requests || counted > l.requests+extra {
		h.Fatalf("sent %d requests, counted %d", l.requests, counted)
	}
}

func (l incrLoad) run(t h.Target) h.Result {
	args := strings.Fields(fmt.Sprintf("--csv -t incr -p %s -c %d -P %d -n %d -r %d",
		h.Port(t.RESP), l.connections, l.batch, l.requests, h.Size(incrCounters)))
	if t.Cert != nil {
		args = append(args, "--tls", "--cacert", t.Cert.File)
	}
	args = slices.Insert(args, 0, h.Redis.Program("redis-benchmark"))
	rows := h.Must(csv.NewReader(strings.NewReader(h.Run(args...))).ReadAll())
	field := func(name string) float64 {
		return h.Must(strconv.ParseFloat(rows[1][slices.Index(rows[0], name)], 64))
	}
	latency := func(name string) time.Duration {
		return time.Duration(field(name+"_latency_ms") * float64(time.Millisecond))
	}
	elapsed := time.Duration(float64(l.requests) / field("rps") * float64(time.Second))
	return h.Result{
		Ops: int64(l.requests), Elapsed: elapsed, P50: latency("p50"), P99: latency("p99"), Max: latency("max"),
	}
}
