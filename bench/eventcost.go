package main

import (
	"context"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	h "github.com/quipudb/quipu/bench/internal/harness"
	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
)

// eventCost measures the servers' CPU time and disk space per event. Each case restarts its servers first, because a
// new node knows that it has no stored IDs or rollups, and never looks for them.
func eventCost(b *h.Build) {
	for _, server := range []string{"raft", "cassandra"} {
		start := func(nodes int) *h.Cluster {
			flags := []string{"--memory-limit=1GiB", longDeadline}
			if server == "cassandra" {
				return startOnCassandra(b, nodes, flags...)
			}
			return b.Start(h.Options{Nodes: nodes, Flags: flags})
		}
		isEmbedded := server == "raft"
		b.Case("load=month/server="+server, func() h.Metrics { return monthOfCalls().measure(start(1), isEmbedded) })
		b.Case("load=hour/server="+server, func() h.Metrics { return busyHour().measure(start(1), isEmbedded) })
		b.Case("load=single/server="+server, func() h.Metrics { return singleEvents(start(3), isEmbedded) })
	}
	b.Reference("load=month/server=postgres", func() h.Metrics { return monthOfCalls().measurePostgres() })
}

// costClients is the number of clients that send a costLoad.
const costClients = 2

// costLoad holds the events to send before and after a restart.
type costLoad struct{ before, after []quipu.Event }

func randomCustomers(rng *rand.Rand) []string {
	customers := make([]string, h.Size(100_000))
	for i := range customers {
		customers[i] = fmt.Sprintf("cus_%012x", rng.Uint64N(1<<48))
	}
	return customers
}

// monthOfCalls returns 31 days of an API company, in order of time: 500,000 calls with two events each. Most of the
// customers are rarely active.
func monthOfCalls() costLoad {
	rng := rand.New(rand.NewPCG(1, 1))
	customers := randomCustomers(rng)
	callers := slices.Clone(customers)
	for len(callers) < h.Size(500_000) {
		callers = append(callers, customers[int(float64(len(customers))*math.Pow(rng.Float64(), 3))])
	}
	rng.Shuffle(len(callers), func(i, j int) { callers[i], callers[j] = callers[j], callers[i] })

	labels := []map[string]string{{"model": "a"}, {"model": "b"}, {"model": "b"}}
	first := time.Now().UTC().AddDate(0, 0, -billedDays-2)
	interval := billedDays * 24 * time.Hour / time.Duration(len(callers))
	var events []quipu.Event
	for i, caller := range callers {
		e := quipu.Event{
			ID: h.UUIDv4(), Subject: caller, Labels: labels[rng.IntN(len(labels))],
			Time: first.Add(time.Duration(i) * interval), Value: new(quipu.Int(int64(i % 1000))),
		}
		for _, e.Name = range []string{"input_tokens", "output_tokens"} {
			events = append(events, e)
		}
	}
	return costLoad{events[:len(events)/20], events[len(events)/20:]}
}

// busyHour returns two million events of random customers, all in the current hour.
func busyHour() costLoad {
	rng := rand.New(rand.NewPCG(1, 1))
	customers, now, one := randomCustomers(rng), time.Now(), quipu.Int(1)
	events := make([]quipu.Event, h.Size(2_000_000))
	for i := range events {
		subject := customers[rng.IntN(len(customers))]
		events[i] = quipu.Event{ID: h.UUIDv4(), Name: "calls", Subject: subject, Time: now, Value: &one}
	}
	return costLoad{events[:len(events)/2], events[len(events)/2:]}
}

func (l costLoad) size() float64 { return float64(len(l.before) + len(l.after)) }

// verify compares the events with a server's sums. read returns the sums of one name, by subject.
func (l costLoad) verify(read func(name string) map[string]int64) {
	sums := make(map[string]map[string]int64)
	for _, events := range [][]quipu.Event{l.before, l.after} {
		for _, e := range events {
			if sums[e.Name] == nil {
				sums[e.Name] = make(map[string]int64)
			}
			sums[e.Name][e.Subject] += e.Value.Floor()
		}
	}
	for name, want := range sums {
		if !maps.Equal(read(name), want) {
			h.Fatalf("the sums of %s differ from the events", name)
		}
	}
}

// measure runs the load on a cluster of one node, and stops it. The CPU time includes the node's last checkpoint.
func (l costLoad) measure(c *h.Cluster, isEmbedded bool) h.Metrics {
	defer c.Stop()
	node, api := c.Nodes[0], tenantClient(c.Target, "default")
	defer api.CloseIdle()
	sendBatches(api, costClients, slices.Chunk(l.before, eventBatch))
	restartAll(c)

	events := int64(len(l.after))
	metrics := c.Measure(timed(events, func() { sendBatches(api, costClients, slices.Chunk(l.after, eventBatch)) }))
	metrics["cpu-us/op"] += h.Measure(c, timed(events, func() { node.Stop(syscall.SIGTERM) }))["cpu-us/op"]
	if isEmbedded {
		kibibytes := strings.Fields(h.Run("du", "-sk", filepath.Join(node.DataDir, "state")))[0]
		metrics["disk-B/op"] = h.Must(strconv.ParseFloat(kibibytes, 64)) * 1024 / l.size()
	}

	node.Restart()
	start := time.Now()
	l.verify(func(name string) map[string]int64 {
		sums := make(map[string]int64)
		query := client.UsageQuery{Name: name, Step: "total", By: []string{"subject"}}
		for _, row := range h.Must(api.Usage(context.Background(), query)).Rows {
			sums[row.Subject] += h.Must(row.Value.Int64())
		}
		return sums
	})
	metrics["verify-s"] = time.Since(start).Seconds()
	return metrics
}

// singleEvents sends one event per request through all nodes of a cluster, and stops it.
func singleEvents(c *h.Cluster, isEmbedded bool) h.Metrics {
	defer c.Stop()
	tenant := h.NewTenant("default", h.Events, 100)
	load := h.Load{Clients: 48, Connect: func(i int) h.Client {
		return h.Writes{Target: c.Nodes[i%len(c.Nodes)].Target, Tenant: tenant, ID: h.UUIDv4}.HTTP(i)
	}}
	load.For(h.Duration(2 * time.Second))
	restartAll(c)
	if !isEmbedded {
		stableOwners(c)
	}
	defer verifyWithHistory(c.Target, tenant)
	return measureFor(c, load, 10*time.Second)
}

// restartAll restarts the nodes, one at a time.
func restartAll(c *h.Cluster) {
	for _, n := range c.Nodes {
		n.Stop(syscall.SIGTERM)
		n.Restart()
	}
}
