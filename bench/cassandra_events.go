package main

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	h "github.com/quipudb/quipu/bench/internal/harness"
	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
)

const eventClients, eventBatch = 8, 1000

// cassandraEvents sends 20 million events with random IDs to one tenant, a million at a time. It then kills the
// tenant's owner, and checks that the other node remembers the IDs. A baseline stops after the third million.
func cassandraEvents(b *h.Build) {
	b.Case("memory=512MiB", func() h.Metrics {
		c := startOnCassandra(b, 2, longDeadline, "--memory-limit=512MiB")
		defer c.Stop()
		load := &eventLoad{tenant: h.NewTenant("default", h.Events, 100)}
		shard := shardOf(load.tenant)
		owner := c.Node(stableOwners(c)[shard])
		shardMetric := func(n *h.Node, name string) float64 {
			return n.Metric(fmt.Sprintf(`quipu_shard_%s{shard="%d"}`, name, shard))
		}

		metrics, events := h.Metrics{}, h.Size(1_000_000)
		var step h.Metrics
		for million := 1; million <= 20; million++ {
			step = c.Measure(timed(int64(events), func() { load.send(owner, events) }))
			verifyWithHistory(owner.Target, load.tenant)
			h.Logf("%d events, exact: %.0f per second, %.0f µs of CPU each, RSS %.0f MiB, blobs %.0f MiB, %d retries",
				load.tenant.Applied(), step["ops/s"], step["cpu-us/op"], owner.Status("VmRSS")/1024,
				shardMetric(owner, "blob_bytes")/(1<<20), load.retries.Load())
			if million == 3 {
				if metrics["third-ops/s"] = step["ops/s"]; b.IsBaseline() {
					return metrics
				}
			}
		}
		metrics["last-ops/s"], metrics["last/third"] = step["ops/s"], step["ops/s"]/metrics["third-ops/s"]
		metrics["peak-MiB"] = max(c.Nodes[0].PeakMiB(), c.Nodes[1].PeakMiB())

		owner, survivor := c.Nodes[0], c.Nodes[1] // the shard may have moved during the load
		if shardMetric(survivor, "owned") == 1 {
			owner, survivor = survivor, owner
		}
		metrics["blob-B/op"] = shardMetric(owner, "blob_bytes") / float64(load.tenant.Applied())
		killed := time.Now()
		owner.Kill()
		load.send(survivor, 1)
		metrics["resume-s"] = time.Since(killed).Seconds()
		h.Logf("writes resumed %.2f s after the owner was killed", metrics["resume-s"])
		load.resendSamples(survivor)
		verifyWithHistory(survivor.Target, load.tenant)
		metrics["retries"] = float64(load.retries.Load())
		return metrics
	})
}

// eventLoad sends events with random IDs. It retries failed requests, so the expected totals are exact.
type eventLoad struct {
	tenant  *h.Tenant
	retries atomic.Int64

	mu      sync.Mutex
	samples []quipu.Event // one from each batch
}

func (l *eventLoad) connect(n *h.Node) *client.Client {
	return h.Must(client.New(client.Config{
		Servers: []string{n.HTTP}, Tenant: l.tenant.Name, Timeout: 5 * time.Minute, AttemptTimeout: time.Minute,
		OnRetry: func(err error) {
			l.retries.Add(1)
			h.Logf("retrying: %v", err)
		},
	}))
}

// send sends a number of new events through a node.
func (l *eventLoad) send(n *h.Node, events int) {
	sizes := make(chan int)
	var clients sync.WaitGroup
	for range eventClients {
		clients.Go(func() {
			c := l.connect(n)
			defer c.CloseIdle()
			for size := range sizes {
				l.sendBatch(c, size)
			}
		})
	}
	for ; events > 0; events -= eventBatch {
		sizes <- min(events, eventBatch)
	}
	close(sizes)
	clients.Wait()
}

func (l *eventLoad) sendBatch(c *client.Client, size int) {
	names, batch := make([]int, size), make([]quipu.Event, size)
	for i := range batch {
		names[i] = l.tenant.Random()
		batch[i] = quipu.Event{ID: h.UUIDv4(), Name: "events", Labels: map[string]string{"k": strconv.Itoa(names[i])}}
	}
	h.Must(c.SendEvents(context.Background(), batch...))
	l.tenant.Record(names, size, 0)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.samples = append(l.samples, batch[len(l.samples)%size])
}

// resendSamples checks that a node reports every sample as a duplicate. No call of send may be running.
func (l *eventLoad) resendSamples(n *h.Node) {
	c, start := l.connect(n), time.Now()
	defer c.CloseIdle()
	for batch := range slices.Chunk(l.samples, eventBatch) {
		for i, r := range h.Must(c.SendEvents(context.Background(), batch...)) {
			if !r.Duplicate {
				h.Fatalf("resent event %s: got %+v, want a duplicate", batch[i].ID, r)
			}
		}
	}
	h.Logf("resent %d events in %.1f s: all are duplicates", len(l.samples), time.Since(start).Seconds())
}
