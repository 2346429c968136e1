package main

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	h "github.com/quipudb/quipu/bench/internal/harness"
)

// nodeCPUPercent is the quota of each node in the scenario scaling. Eight nodes must leave enough
// of two cores for Cassandra and the clients.
const nodeCPUPercent = 8

// scaling measures how the rate of events grows with the number of nodes on Cassandra. A CPU quota
// stands in for a machine per node. The runs are too short to include the cost of flushing.
func scaling(b *h.Build) {
	// A cold JVM would slow down the first cases, and so exaggerate the gain of the later ones.
	warmUp := sync.OnceFunc(func() {
		measureTenants(startOnCassandra(b, 1, longDeadline), 64, 1, 20*time.Second)
	})
	for _, tenants := range []int{64, 1} {
		for _, nodes := range []int{1, 2, 4, 8} {
			b.Case(fmt.Sprintf("tenants=%d/nodes=%d", tenants, nodes), func() h.Metrics {
				warmUp()
				return measureScaling(startOnCassandra(b, nodes, longDeadline), tenants)
			})
		}
	}
}

// measureScaling sends single events and then batches, and stops the cluster.
func measureScaling(c *h.Cluster, count int) h.Metrics {
	defer c.Stop()
	stableOwners(c)
	tenants := make([]*h.Tenant, count)
	for i := range tenants {
		tenants[i] = h.NewTenant(fmt.Sprint("tenant-", i), h.Events, customers/count)
		defer tenants[i].Verify(c.Target)
	}
	single := spreadLoad(c, tenants, callers, 1)
	single.Until(1000) // creates the tenants, which would take much of a run under the quota
	m := h.Metrics{}
	m["single-ops/s"], m["single-cores"] = limitedRate(c, single)
	m["batched-ops/s"], m["batched-cores"] = limitedRate(c, spreadLoad(c, tenants, batchers, 100))
	return m
}

// spreadLoad gives each node the same number of clients. Each request is for a random tenant, so
// nodes forward writes to the shards' owners as they do behind a load balancer.
func spreadLoad(c *h.Cluster, tenants []*h.Tenant, clientsPerNode, batch int) h.Load {
	return h.Load{Clients: clientsPerNode * len(c.Nodes), Connect: func(i int) h.Client {
		conn := c.Nodes[i%len(c.Nodes)].DialHTTP()
		byTenant := make([]h.Client, len(tenants))
		for j, tenant := range tenants {
			byTenant[j] = h.Writes{Tenant: tenant, Batch: batch, ID: h.UUIDv7}.HTTPOn(conn)
		}
		send := func() (int, error) { return byTenant[rand.N(len(byTenant))].Send() }
		return h.Client{Close: conn.Close, Send: send}
	}}
}

// limitedRate returns the rate of a load while every node has its quota, and the number of cores
// that the nodes and Cassandra use. If that is nearly all cores, the machine has limited the rate.
func limitedRate(c *h.Cluster, load h.Load) (rate, cores float64) {
	running := load.Start()
	defer running.Stop()
	for _, n := range c.Nodes {
		defer n.LimitCPU(nodeCPUPercent)()
	}
	time.Sleep(h.Duration(2 * time.Second)) // warm-up
	start, before := time.Now(), c.CPUSeconds()
	rate = running.RateDuring(func() { time.Sleep(h.Duration(6 * time.Second)) })
	return rate, (c.CPUSeconds() - before) / time.Since(start).Seconds()
}
