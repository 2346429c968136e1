package main

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"time"

	h "github.com/quipudb/quipu/bench/internal/harness"
)

// defaultShards is the number of shards that quipu store init creates.
const defaultShards = 16

// database is the Cassandra server that all builds in a scenario share, or nil if it has not been started.
var database *h.Service

// startCassandra returns the scenario's Cassandra server, which has durable commits.
func startCassandra() *h.Service {
	if database == nil {
		const heap = "_JAVA_OPTIONS=-Xms2g -Xmx2g" // the script's default is sized for tests
		database = h.StartService("cassandra", "SYNC=batch", "PAXOS=v2", heap)
		h.Cleanup(func() { database = nil })
	}
	return database
}

// newKeyspace creates an empty store on Cassandra, and returns the flags that select it.
func newKeyspace(b *h.Build) []string {
	db := startCassandra()
	keyspace := fmt.Sprintf("bench_%08x", rand.Uint32())
	store := []string{"--store", "cassandra", "--cassandra-hosts", db.Addr, "--cassandra-keyspace", keyspace}
	h.Run(append([]string{b.Binary, "store", "init", "--cassandra-replication", "1"}, store...)...)
	return store
}

// startOnCassandra starts nodes on a new keyspace.
func startOnCassandra(b *h.Build, nodes int, flags ...string) *h.Cluster {
	flags = append(newKeyspace(b), flags...)
	return b.Start(h.Options{Nodes: nodes, Flags: flags, Database: startCassandra()})
}

// cassandra compares one node on Cassandra with one on the embedded store.
func cassandra(b *h.Build) {
	for _, load := range []struct{ batch, tenants int }{{100, 1}, {100, 64}, {1, 1}, {1, 64}} {
		name := fmt.Sprintf("batch=%d/tenants=%d", load.batch, load.tenants)
		b.Case(name+"/store=embedded", func() h.Metrics {
			c := b.Start(h.Options{Flags: []string{longDeadline}})
			return measureTenants(c, load.tenants, load.batch, 10*time.Second)
		})
		b.Case(name+"/store=cassandra", func() h.Metrics {
			const flushInterval = 30 * time.Second // a shorter run could omit the cost of flushing
			return measureTenants(startOnCassandra(b, 1, longDeadline), load.tenants, load.batch, flushInterval)
		})
	}
}

// measureTenants sends events from 64 clients, which are divided among the tenants. It then stops the cluster.
func measureTenants(c *h.Cluster, count, batch int, d time.Duration) h.Metrics {
	defer c.Stop()
	tenants := make([]*h.Tenant, count)
	for i := range tenants {
		tenants[i] = h.NewTenant(fmt.Sprint("tenant-", i), h.Events, customers/count)
		defer tenants[i].Verify(c.Target)
	}
	// The clients take turns, because 64 batches at once would measure how the node sheds load.
	inFlight := make(chan struct{}, callers)
	if batch > 1 {
		inFlight = make(chan struct{}, batchers)
	}
	load := h.Load{Clients: 64, Connect: func(i int) h.Client {
		client := h.Writes{Target: c.Target, Tenant: tenants[i%count], Batch: batch, ID: h.UUIDv7}.HTTP(i)
		return h.Client{Close: client.Close, Send: func() (int, error) {
			inFlight <- struct{}{}
			defer func() { <-inFlight }()
			return client.Send()
		}}
	}}
	load.For(h.Duration(2 * time.Second))
	m := c.Measure(lasting(d, load))
	return h.Metrics{"ops/s": m["ops/s"], "cpu-us/op": m["cpu-us/op"]} // the latencies include the wait for a turn
}

// stableOwners waits until every shard has an owner and the shards have stopped moving. It returns the owners' names.
func stableOwners(c *h.Cluster) (owners map[int]string) {
	const stablePeriod = 4 * time.Second
	changed := time.Now()
	h.WaitFor(func() error {
		time.Sleep(250 * time.Millisecond)
		current := make(map[int]string)
		for _, member := range c.Membership().Nodes {
			for _, shard := range member.Shards {
				current[shard] = member.Name
			}
		}
		if len(current) != defaultShards || !maps.Equal(current, owners) {
			owners, changed = current, time.Now()
		}
		if time.Since(changed) < stablePeriod {
			return fmt.Errorf("the shards have no stable owners: %v", owners)
		}
		return nil
	})
	return owners
}
