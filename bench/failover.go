package main

import (
	"fmt"
	"math/rand/v2"
	"syscall"
	"time"

	h "github.com/quipudb/quipu/bench/internal/harness"
	"github.com/quipudb/quipu/internal/store"
)

// The timeline of a failover, in samples of the throughput.
const (
	sampleInterval     = 100 * time.Millisecond
	samplesBeforeFault = 20
	totalSamples       = 60
)

// sampleUnit returns the unit under which a sample is recorded.
func sampleUnit(i int) string { return fmt.Sprintf("sample%02d-ops/s", i) }

// failover measures how long writes through HAProxy wait when one of three nodes is killed or hangs.
func failover(b *h.Build) {
	for _, fault := range []struct {
		name, role string
		signal     syscall.Signal
	}{
		{"kill", "leader", syscall.SIGKILL},
		{"hang", "leader", syscall.SIGSTOP},
		{"hang", "follower", syscall.SIGSTOP},
	} {
		b.Case(fmt.Sprintf("fault=%s/node=%s", fault.name, fault.role), func() h.Metrics {
			c := b.Start(h.Options{Nodes: 3})
			return measureFailover(c, fault.signal, func() *h.Node { return c.WithRole(fault.role) })
		})
	}
	b.Case("fault=kill/node=owner", func() h.Metrics {
		c := startOnCassandra(b, 3)
		owner := c.Node(stableOwners(c)[store.ShardOf("default", defaultShards)])
		return measureFailover(c, syscall.SIGKILL, func() *h.Node { return owner })
	})
}

// measureFailover sends a signal to a node under load, and then stops the cluster. Clients retry each add with its
// request ID until it succeeds, so the counts must be exact.
func measureFailover(c *h.Cluster, signal syscall.Signal, pickVictim func() *h.Node) h.Metrics {
	defer c.Stop()
	balancer, stop := c.StartHAProxy()
	defer stop()
	tenant := h.NewTenant("default", h.Adds, 100)
	load := h.Load{Clients: 16, Connect: h.Writes{Target: balancer, Tenant: tenant, ID: h.UUIDv7}.HTTP}
	// The random warm-up varies the timing of the fault relative to health checks and heartbeats.
	load.For(time.Second + rand.N(time.Second))

	victim, metrics := pickVictim(), h.Metrics{}
	running, start := load.Start(), time.Now()
	for i := range totalSamples {
		if i == samplesBeforeFault {
			victim.Signal(signal)
		}
		end := start.Add(time.Duration(i+1) * sampleInterval)
		metrics[sampleUnit(i)] = running.RateDuring(func() { time.Sleep(time.Until(end)) })
	}
	metrics["stall-ms"] = h.Millis(running.Stop().Max) // Stop waits for pending requests

	if signal == syscall.SIGSTOP {
		// The node now handles the requests that were retried elsewhere. They must not count again.
		victim.Signal(syscall.SIGCONT)
		time.Sleep(time.Second)
	}
	for _, n := range c.Nodes {
		if n != victim {
			tenant.Verify(n.Target)
		}
	}
	return metrics
}
