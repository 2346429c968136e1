package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	h "github.com/quipudb/quipu/bench/internal/harness"
	"github.com/quipudb/quipu/internal/tool/loadgen"
)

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
		t, _ := cluster().StartHAProxy()
		return t
	})
	for _, l := range []struct {
		protocol    string
		batch, rate int
	}{{"http", 1, 250}, {"http", 1, 1000}, {"http", 100, 20_000}, {"resp", 1, 2000}} {
		b.Case(fmt.Sprintf("protocol=%s/batch=%d/rate=%d", l.protocol, l.batch, l.rate), func() h.Metrics {
			t := balancer()
			config := loadgen.Config{
				Servers: []string{t.HTTP}, Tenant: "default", API: l.protocol, RESPAddr: t.RESP,
				Token: t.Token, TLS: t.TLS(), RESPTLS: t.TLS(), Rate: l.rate, Connections: 50,
				BatchSize: l.batch, Counters: 10_000, RequestIDs: true,
				WarmUp: 3 * time.Second, // for the TLS handshakes of the clients and of HAProxy
			}
			config.Duration = config.WarmUp + h.Duration(10*time.Second)
			r := h.Must(loadgen.Run(context.Background(), config))
			if !r.Exact || r.Acknowledged != r.Sent {
				h.Fatalf("a write failed or was miscounted:\n%s", r)
			}
			// The most delayed requests are never sent, so the latencies of such a run would be too low.
			if r.PerSecond < 0.95*float64(l.rate) {
				h.Fatalf("the load fell behind its schedule, at %.0f adds per second: use an idle machine", r.PerSecond)
			}
			return h.Metrics{"ops/s": r.PerSecond, "p50-ms": r.P50Ms, "p99-ms": r.P99Ms, "max-ms": r.MaxMs}
		})
	}
}
