package main

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"time"

	gocql "github.com/apache/cassandra-gocql-driver/v2"
	"github.com/cespare/xxhash/v2"

	h "github.com/quipudb/quipu/bench/internal/harness"
)

const (
	// inFlight is the number of operations that each load keeps in flight.
	inFlight    = 512
	hotCounters = 10_000
	manyTenants = 64
	// defaultShards is the number of shards that quipu store init creates.
	defaultShards = 16
	// flushInterval is the longest time for which a node defers a flush. A shorter run could omit the cost of flushing.
	flushInterval = 30 * time.Second
	// leadIn is how long a load runs before it is measured.
	leadIn = 4 * time.Second
)

// database is the Cassandra server that all builds in a scenario share, or nil if it has not been started.
var database *h.Service

// startCassandra returns the scenario's Cassandra server, which has durable commits.
func startCassandra() *h.Service {
	if database == nil {
		const heap = "_JAVA_OPTIONS=-Xms2g -Xmx2g" // the script's default is sized for tests
		database = h.StartService("cassandra", 1, "SYNC=batch", "PAXOS=v2", heap)
		h.Cleanup(func() { database = nil })
	}
	return database
}

func newKeyspaceName() string { return fmt.Sprintf("bench_%08x", rand.Uint32()) }

// startOnCassandra starts nodes on a new keyspace.
func startOnCassandra(b *h.Build, nodes int, flags ...string) *h.Cluster {
	db := startCassandra()
	store := []string{"--store", "cassandra", "--cassandra-hosts", db.Endpoints[0], "--cassandra-keyspace", newKeyspaceName()}
	h.Run(append([]string{b.Binary, "store", "init", "--cassandra-replication", "1"}, store...)...)
	return b.Start(h.Options{Nodes: nodes, Flags: append(store, flags...), Database: db})
}

func lazyOnCassandra(b *h.Build, nodes int, flags ...string) func() *h.Cluster {
	return sync.OnceValue(func() *h.Cluster { return startOnCassandra(b, nodes, flags...) })
}

// steadyState measures a load after a lead-in, for long enough to include a flush.
func steadyState(measure measureFunc, load h.Load) h.Metrics {
	load.For(h.Duration(leadIn))
	return measure(func() h.Result { return load.For(h.Duration(flushInterval)) })
}

// pipelines returns a load that keeps inFlight writes in flight.
func pipelines(w h.Writes) h.Load {
	const clients = 32
	w.Batch = inFlight / clients
	return h.Load{Clients: clients, Connect: w.RESP}
}

// cassandra measures one node, and Cassandra's own counters.
func cassandra(b *h.Build) {
	cluster := lazyOnCassandra(b, 1, longDeadline)
	for _, l := range []struct {
		kind  h.Kind
		id    string
		names int
	}{{h.Adds, "uuid7", hotCounters}, {h.Adds, "uuid4", hotCounters}, {h.Items, "uuid4", 1000}, {h.Adds, "none", hotCounters}} {
		tenant := h.NewTenant(fmt.Sprint(l.kind, "-", l.id), l.kind, h.Size(l.names))
		b.Case(fmt.Sprintf("kind=%s/id=%s", l.kind, l.id), func() h.Metrics {
			defer tenant.Verify(cluster().Target)
			return steadyState(cluster().Measure, pipelines(h.Writes{Target: cluster().Target, Tenant: tenant, ID: idKinds[l.id]}))
		})
	}

	tenants := newTenants()
	b.Case(fmt.Sprint("tenants=", manyTenants), func() h.Metrics {
		metrics := steadyState(cluster().Measure, spread(tenants, cluster().Nodes))
		for _, t := range tenants {
			t.Verify(cluster().Target)
		}
		return metrics
	})

	b.Reference("kind=native", func() h.Metrics {
		config := gocql.NewCluster(startCassandra().Endpoints[0])
		config.Timeout, config.ConnectTimeout = time.Minute, time.Minute
		session, keyspace := h.Must(config.CreateSession()), newKeyspaceName()
		defer session.Close()
		table := keyspace + ".counters"
		h.Check(session.Query("CREATE KEYSPACE " + keyspace + " WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}").Exec())
		h.Check(session.Query("CREATE TABLE " + table + " (name text PRIMARY KEY, value counter)").Exec())

		tenant, update := h.NewTenant("native", h.Adds, hotCounters), "UPDATE "+table+" SET value = value + 1 WHERE name = ?"
		add := h.Client{Send: func() (int, error) {
			name := tenant.Random()
			tenant.Record([]int{name}, 1, 0) // a failure ends the program
			return 1, session.Query(update, tenant.Key(name)).Exec()
		}}
		measure := func(run func() h.Result) h.Metrics { return h.Measure(database, run) }
		metrics := steadyState(measure, h.Load{Clients: inFlight, Connect: func(int) h.Client { return add }})
		var sum int64
		h.Check(session.Query("SELECT sum(value) FROM " + table).Scan(&sum))
		if sum != tenant.Applied() {
			h.Fatalf("the counters add up to %d, want %d", sum, tenant.Applied())
		}
		return metrics
	})
}

// newTenants returns manyTenants tenants, which have about hotCounters counters together.
func newTenants() (tenants []*h.Tenant) {
	for i := range manyTenants {
		tenants = append(tenants, h.NewTenant(fmt.Sprint("tenant-", i), h.Adds, hotCounters/manyTenants))
	}
	return tenants
}

// spread returns a load with one client per tenant. Each pipeline goes to a random node, as with a load balancer.
func spread(tenants []*h.Tenant, nodes []*h.Node) h.Load {
	return h.Load{Clients: len(tenants), Connect: func(i int) h.Client {
		var conns []h.Client
		for _, n := range nodes {
			conns = append(conns, h.Writes{Target: n.Target, Tenant: tenants[i], Batch: inFlight / manyTenants, ID: h.UUIDv7}.RESP(i))
		}
		return h.Client{
			Send: func() (int, error) { return conns[rand.IntN(len(conns))].Send() },
			Close: func() {
				for _, c := range conns {
					c.Close()
				}
			},
		}
	}}
}

// cassandraNodes compares the cost of an add in a small and a large cluster. Each run has a new cluster, because the
// database requests of an idle cluster would be attributed to the other.
func cassandraNodes(b *h.Build) {
	for _, nodes := range []int{2, 8} {
		b.Case(fmt.Sprint("nodes=", nodes), func() h.Metrics {
			c, tenants := startOnCassandra(b, nodes, longDeadline), newTenants()
			defer c.Stop()
			stableOwners(c)
			var bytesPerOp float64
			metrics := steadyState(func(run func() h.Result) h.Metrics {
				return c.Measure(func() h.Result {
					before := databaseTraffic()
					r := run()
					bytesPerOp = (databaseTraffic() - before) / float64(r.Ops)
					return r
				})
			}, spread(tenants, c.Nodes))
			metrics["database-B/op"] = bytesPerOp
			for _, t := range tenants {
				t.Verify(c.Target)
			}
			return metrics
		})
	}
}

// databaseTraffic returns the bytes sent and received so far on Cassandra's open client connections.
func databaseTraffic() (sum float64) {
	sockets := h.Run("ss", "--tcp", "--numeric", "--info", "state", "established", "sport", "=", ":"+h.Port(database.Endpoints[0]))
	for _, match := range regexp.MustCompile(`bytes_(?:acked|received):(\d+)`).FindAllStringSubmatch(sockets, -1) {
		sum += h.Must(strconv.ParseFloat(match[1], 64))
	}
	return sum
}

// cassandraFailover kills one of three nodes, while clients use the others. It measures the longest stall of that
// node's tenants, and of the other tenants.
func cassandraFailover(b *h.Build) {
	cluster, tenants := lazyOnCassandra(b, 3), newTenants()
	b.Case("nodes=3", func() h.Metrics {
		c := cluster()
		owners := stableOwners(c)
		victim := c.Node(owners[shardOf(tenants[0])])
		survivors := slices.DeleteFunc(slices.Clone(c.Nodes), func(n *h.Node) bool { return n == victim })
		start := func(onVictim bool) *h.Generator {
			group := slices.DeleteFunc(slices.Clone(tenants), func(t *h.Tenant) bool { return (owners[shardOf(t)] == victim.Name) != onVictim })
			load := spread(group, survivors)
			load.MayFail = true
			return load.Start()
		}
		spread(tenants, survivors).For(h.Duration(leadIn))
		moving, staying := start(true), start(false)
		time.Sleep(time.Second)
		victim.Kill()
		time.Sleep(6 * time.Second)
		moved, stayed := moving.Stop(), staying.Stop()
		if stalled := moved.Stalled + stayed.Stalled; stalled > 0 {
			h.Fatalf("%d tenants have not resumed", stalled)
		}
		victim.Restart()
		for _, t := range tenants {
			t.Verify(survivors[0].Target)
		}
		return h.Metrics{"resume-s": moved.Max.Seconds(), "other-stall-s": stayed.Max.Seconds(), "failed": float64(moved.Failed + stayed.Failed)}
	})
}

// shardOf repeats the store's assignment of tenants to shards, which is part of the database format.
func shardOf(t *h.Tenant) int { return int(xxhash.Sum64String(t.Name) % defaultShards) }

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

// cassandraScale creates more counters than a node can cache, and then adds to random counters.
func cassandraScale(b *h.Build) {
	b.Case("memory=512MiB", func() h.Metrics {
		c := startOnCassandra(b, 1, longDeadline, "--memory-limit=512MiB")
		defer c.Stop()
		tenant := h.NewTenant("default", h.Adds, h.Size(5_000_000))
		defer tenant.VerifySample(c.Target, 50_000)
		fill := h.Writes{Target: c.Target, Tenant: tenant, Batch: 256}.Fill(32)
		metrics := steadyState(c.Measure, pipelines(h.Writes{Target: c.Target, Tenant: tenant, ID: h.UUIDv7}))
		metrics["fill-ops/s"], metrics["peak-MiB"] = fill.Rate(), c.Nodes[0].PeakMiB()
		return metrics
	})
}
