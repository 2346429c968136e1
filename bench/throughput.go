package main

import (
	"bytes"
	"compress/gzip"
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	h "github.com/quipudb/quipu/bench/internal/harness"
	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/internal/tool/loadgen"
)

// longDeadline keeps slow requests from failing, which would end a benchmark that measures a rate.
const longDeadline = "--deadline=30s"

// idKinds holds the values for Writes.ID by name.
var idKinds = map[string]func() string{"none": nil, "uuid7": h.UUIDv7, "uuid4": h.UUIDv4}

// measureFor measures a load for d, multiplied by the -scale flag.
func measureFor(c *h.Cluster, load h.Load, d time.Duration) h.Metrics {
	return c.Measure(func() h.Result { return load.For(h.Duration(d)) })
}

// disk measures sequential 4 KiB writes to a preallocated file. Their latency is the lower bound for a durable commit.
func disk(b *h.Build) {
	b.Reference("block=4KiB", func() h.Metrics {
		const blockSize, blocks = 4096, 16384
		path := filepath.Join(h.TempDir(), "probe")
		f := h.Must(os.OpenFile(path, os.O_CREATE|os.O_WRONLY|syscall.O_DSYNC, 0o644))
		defer f.Close()
		zeros, next := make([]byte, blockSize*blocks), 0
		h.Must(f.Write(zeros))
		write := h.Client{Send: func() (int, error) {
			next = (next + 1) % blocks
			_, err := f.WriteAt(zeros[:blockSize], int64(next*blockSize))
			return 1, err
		}}
		r := h.Load{Clients: 1, Connect: func(int) h.Client { return write }}.For(h.Duration(2 * time.Second))
		return h.Metrics{"p50-ms": h.Millis(r.P50), "p99-ms": h.Millis(r.P99), "max-ms": h.Millis(r.Max)}
	})
}

// production sends adds with request IDs on a fixed schedule. Latency counts from the scheduled time, so a stall
// also counts for the requests that it delays.
func production(b *h.Build) {
	cluster := b.Lazy(h.Options{Nodes: 3, Tokens: true, TLS: true})
	balancer := sync.OnceValue(func() h.Target {
		t, _ := cluster().StartBalancer("haproxy")
		return t
	})
	for _, l := range []struct {
		protocol    string
		batch, rate int
	}{{"http", 1, 250}, {"http", 1, 1000}, {"http", 100, 20_000}, {"resp", 1, 2000}, {"resp", 16, 20_000}} {
		b.Case(fmt.Sprintf("protocol=%s/batch=%d/rate=%d", l.protocol, l.batch, l.rate), func() h.Metrics {
			t := balancer()
			config := loadgen.Config{
				Servers: []string{t.HTTP}, Tenant: "default", API: l.protocol, RESPAddr: t.RESP, Token: t.Token, TLS: t.TLS(), RESPTLS: t.TLS(),
				Rate: l.rate, Connections: 50, BatchSize: l.batch, Counters: 10_000, RequestIDs: true,
				WarmUp: h.Duration(3 * time.Second), // for the TLS handshakes of the clients and of HAProxy
			}
			config.Duration = config.WarmUp + h.Duration(20*time.Second)
			r := h.Must(loadgen.Run(context.Background(), config))
			if !r.Exact || r.Acknowledged != r.Sent {
				h.Fatalf("a write failed or was miscounted:\n%s", r)
			}
			if r.PerSecond < 0.99*float64(l.rate) {
				h.Logf("the latencies are too low: the load fell behind its schedule, and the most delayed requests were never sent")
			}
			return h.Metrics{"ops/s": r.PerSecond, "p50-ms": r.P50Ms, "p99-ms": r.P99Ms, "max-ms": r.MaxMs}
		})
	}
}

func singleRequests(b *h.Build) {
	cluster := b.Lazy(h.Options{})
	measure := func(connect func(int) h.Client) h.Metrics {
		return measureFor(cluster(), h.Load{Clients: 50, Connect: connect}, 2*time.Second)
	}
	requests := func(method, path string, body func() []byte) func(int) h.Client {
		return func(int) h.Client {
			conn := cluster().DialHTTP()
			return h.Client{Close: conn.Close, Send: func() (int, error) {
				_, err := conn.Do(method, path, body())
				return 1, err
			}}
		}
	}
	b.Case("request=livez", func() h.Metrics { return measure(requests(http.MethodGet, "/livez", func() []byte { return nil })) })

	tenant := h.NewTenant("default", h.Adds, 1000)
	b.Case("request=add", func() h.Metrics {
		defer tenant.Verify(cluster().Target)
		return measure(h.Writes{Target: cluster().Target, Tenant: tenant}.Single)
	})

	var items atomic.Int64
	b.Case("request=items", func() h.Metrics {
		metrics := measure(requests(http.MethodPost, "/items", func() []byte {
			items.Add(1)
			return []byte(`[{"id":"` + h.UUIDv4() + `","tenant":"items"}]`)
		}))
		got := strings.TrimSpace(string(h.Must(cluster().Do(http.MethodGet, "/items/items/count", nil))))
		if want := fmt.Sprintf(`{"count":%d}`, items.Load()); got != want {
			h.Fatalf("got %s, want %s", got, want)
		}
		return metrics
	})
}

func requestIDs(b *h.Build) {
	cluster, tenant := b.Lazy(h.Options{}), h.NewTenant("default", h.Adds, h.Size(100_000))
	for _, l := range []struct {
		protocol string
		shape
	}{{"resp", shape{50, 1}}, {"resp", shape{50, 16}}, {"http", shape{8, 1000}}} {
		for _, id := range []string{"none", "uuid7"} {
			b.Case(fmt.Sprintf("protocol=%s/load=%s/id=%s", l.protocol, l.shape, id), func() h.Metrics {
				w := h.Writes{Target: cluster().Target, Tenant: tenant, Batch: l.batch, ID: idKinds[id]}
				defer tenant.Verify(w.Target)
				return measureFor(cluster(), h.Load{Clients: l.connections, Connect: w.Via(l.protocol)}, 3*time.Second)
			})
		}
	}
}

// events compares batches of events with batches of adds that have request IDs.
func events(b *h.Build) {
	clusters := map[string]func() *h.Cluster{"raft": b.Lazy(h.Options{}), "cassandra": lazyOnCassandra(b, 1, longDeadline)}
	for _, l := range []struct {
		store string
		batch int
	}{{"raft", 100}, {"raft", 1000}, {"cassandra", 100}} {
		for _, kind := range []h.Kind{h.Adds, h.Events} {
			tenant := h.NewTenant(fmt.Sprint(kind, l.batch), kind, 100)
			b.Case(fmt.Sprintf("store=%s/batch=%d/kind=%s", l.store, l.batch, kind), func() h.Metrics {
				c := clusters[l.store]()
				defer verifyWithHistory(c.Target, tenant)
				w := h.Writes{Target: c.Target, Tenant: tenant, Batch: l.batch, ID: h.UUIDv7}
				return measureFor(c, h.Load{Clients: 16, Connect: w.HTTP}, 4*time.Second)
			})
		}
	}
}

// verifyWithHistory verifies a tenant. If it has events, its usage history must also have each of them.
func verifyWithHistory(t h.Target, tenant *h.Tenant) {
	tenant.Verify(t)
	if tenant.Kind != h.Events {
		return
	}
	c := h.Must(client.New(client.Config{Servers: []string{t.HTTP}, Tenant: tenant.Name}))
	defer c.CloseIdle()
	var history int64
	for _, row := range h.Must(c.Usage(context.Background(), client.UsageQuery{Name: "events"})).Rows {
		history += h.Must(row.Value.Int64())
	}
	if history != tenant.Applied() {
		h.Fatalf("the history has %d events, want %d", history, tenant.Applied())
	}
}

// logImport imports 500,000 lines in the combined log format into a new node.
func logImport(b *h.Build) {
	const sample, sampleLines = "internal/tool/accesslog/testdata/apache_access.log.gz", 10_000
	copies := h.Size(50)
	dir := sync.OnceValue(func() string {
		dir, compressed := h.TempDir(), bytes.Repeat(h.Must(os.ReadFile(sample)), copies)
		h.Check(os.WriteFile(filepath.Join(dir, "gzip"), compressed, 0o644))
		h.Check(os.WriteFile(filepath.Join(dir, "file"), gunzip(compressed), 0o644))
		return dir
	})
	for _, input := range []string{"file", "pipe", "gzip"} {
		b.Case("input="+input, func() h.Metrics {
			c := b.Start(h.Options{})
			defer c.Stop()
			cmd := exec.Command(b.Binary, "import", "--server", "http://"+c.HTTP)
			if input == "pipe" {
				cmd.Args = append(cmd.Args, "--source", "pipe", "-")
				cmd.Stdin = bytes.NewReader(h.Must(os.ReadFile(filepath.Join(dir(), "file"))))
			} else {
				cmd.Args = append(cmd.Args, filepath.Join(dir(), input))
			}
			lines := int64(copies * sampleLines)
			metrics := c.Measure(timed(lines, func() { h.Output(cmd) }))
			client := c.Redis("")
			defer client.Close()
			if got := h.Values(client, h.Adds, []string{"requests"})[0]; got != lines {
				h.Fatalf("counted %d requests, want %d", got, lines)
			}
			return metrics
		})
	}
}

// timed returns an argument for Measure that times f, which performs a known number of operations.
func timed(ops int64, f func()) func() h.Result {
	return func() h.Result {
		start := time.Now()
		f()
		return h.Result{Ops: ops, Elapsed: time.Since(start)}
	}
}

func gunzip(compressed []byte) []byte {
	return h.Must(io.ReadAll(h.Must(gzip.NewReader(bytes.NewReader(compressed)))))
}
