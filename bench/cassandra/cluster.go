package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/cespare/xxhash/v2"
	"golang.org/x/sync/errgroup"

	"github.com/quipudb/quipu/bench/internal/measure"
)

const (
	// defaultShards is the number of shards that quipu store init creates.
	defaultShards = 16
	// countersPerTenant spreads about as many counters as the other benchmarks over many tenants.
	countersPerTenant = hotCounters / manyTenants
)

// shardOf repeats the store's assignment of tenants to shards, which is part of the database format.
func shardOf(tenant string) int { return int(xxhash.Sum64String(tenant) % defaultShards) }

// scaling compares the cost of an add in a small and a large cluster. The clusters cannot take turns,
// because the idle cluster's database requests would be attributed to the other.
func (b *bench) scaling(ctx context.Context) error {
	small, err := b.measureCluster(ctx, 2)
	if err != nil {
		return err
	}
	large, err := b.measureCluster(ctx, 8)
	if err != nil {
		return err
	}
	printHeader("Adds with a UUIDv7, 64 tenants", "2 nodes", "8 nodes", "Ratio")
	row := func(description string, small, large []float64) {
		ratio := measure.Median(large) / measure.Median(small)
		printRow(description, wholeMedian(small), wholeMedian(large), fmt.Sprintf("%.2f", ratio))
	}
	row("Adds per second", small.perSecond, large.perSecond)
	row("CPU µs per add, nodes and Cassandra", small.cpuMicros, large.cpuMicros)
	row("Bytes per add, to and from Cassandra", small.dbBytes, large.dbBytes)
	return nil
}

func (b *bench) measureCluster(ctx context.Context, size int) (*series, error) {
	nodes, stop, err := b.startCluster(ctx, b.quipu, size, longDeadline)
	if err != nil {
		return nil, err
	}
	defer stop()
	if _, err := stableOwners(ctx, nodes); err != nil {
		return nil, err
	}
	l := newRESPLoad(uuid7Adds, nodes, manyTenants, countersPerTenant)
	s := &series{name: fmt.Sprint("scaling-", size), load: l, nodes: nodes}
	return s, b.alternate(ctx, s)
}

// failover kills the node with the most shards in each round, while clients use the other nodes.
func (b *bench) failover(ctx context.Context) error {
	nodes, stop, err := b.startCluster(ctx, b.quipu, 3)
	if err != nil {
		return err
	}
	defer stop()
	l := newRESPLoad(uuid7Adds, nodes, manyTenants, countersPerTenant)
	var resumeMs, stallMs []float64
	for range b.rounds {
		owners, err := stableOwners(ctx, nodes)
		if err != nil {
			return err
		}
		victim := slices.MaxFunc(nodes, func(x, y *measure.Node) int { return countShards(owners, x) - countShards(owners, y) })
		l.nodes = slices.DeleteFunc(slices.Clone(nodes), func(n *measure.Node) bool { return n == victim })
		stalls, err := killUnderLoad(ctx, l, victim)
		if err != nil {
			return err
		}
		var resume, stall time.Duration
		for i, s := range stalls {
			if owners[shardOf(l.tenants[i].name)] == victim {
				resume = max(resume, s.end)
			} else {
				stall = max(stall, s.length)
			}
		}
		log.Printf("failover: %d shards resumed after %v, others stalled for %v", countShards(owners, victim), resume, stall)
		resumeMs, stallMs = append(resumeMs, float64(resume.Milliseconds())), append(stallMs, float64(stall.Milliseconds()))
		if err := victim.Start(ctx); err != nil {
			return err
		}
	}
	if err := l.verify(ctx); err != nil {
		return err
	}
	printHeader("One of 3 nodes killed, 64 tenants", "Median", "Worst")
	printRow("Time until all its tenants resume, ms", wholeMedian(resumeMs), whole(slices.Max(resumeMs)))
	printRow("Longest stall of another tenant, ms", wholeMedian(stallMs), whole(slices.Max(stallMs)))
	printRow("Failed writes in all rounds", "", fmt.Sprint(l.failed.Load()))
	return nil
}

// stall is a period in which a tenant had no successful write. Its end is relative to the kill.
type stall struct{ length, end time.Duration }

// killUnderLoad runs the load, kills victim, and returns each tenant's longest stall after the kill.
func killUnderLoad(ctx context.Context, l *respLoad, victim *measure.Node) ([]stall, error) {
	const before, after = time.Second, 6 * time.Second
	var (
		mu        sync.Mutex
		killed    time.Time
		lastReply = make([]time.Duration, len(l.tenants))
		longest   = make([]stall, len(l.tenants))
	)
	l.onReply = func(tenant int) {
		mu.Lock()
		defer mu.Unlock()
		if killed.IsZero() {
			return
		}
		now := time.Since(killed)
		if length := now - lastReply[tenant]; length > longest[tenant].length {
			longest[tenant] = stall{length, now}
		}
		lastReply[tenant] = now
	}

	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error {
		_, err := l.run(ctx, before+after)
		return err
	})
	if measure.Sleep(ctx, before) == nil {
		mu.Lock()
		killed = time.Now()
		mu.Unlock()
		victim.Kill()
	}
	if err := group.Wait(); err != nil {
		return nil, err
	}
	// A tenant that is being served has replies in the last second. An earlier reply may precede its stall.
	if i := slices.IndexFunc(lastReply, func(d time.Duration) bool { return d < after-time.Second }); i >= 0 {
		return nil, fmt.Errorf("tenant %s had not resumed %v after the kill", l.tenants[i].name, after)
	}
	return longest, nil
}

func countShards(owners map[int]*measure.Node, node *measure.Node) (n int) {
	for _, owner := range owners {
		if owner == node {
			n++
		}
	}
	return n
}

// stableOwners waits until every shard has an owner and the shards have stopped moving.
func stableOwners(ctx context.Context, nodes []*measure.Node) (map[int]*measure.Node, error) {
	const stablePeriod, timeout = 4 * time.Second, 2 * time.Minute
	var previous map[int]*measure.Node
	for start, changed := time.Now(), time.Now(); time.Since(start) < timeout; {
		owners, err := readOwners(nodes)
		if err != nil {
			return nil, err
		}
		if len(owners) != defaultShards || !maps.Equal(owners, previous) {
			previous, changed = owners, time.Now()
		} else if time.Since(changed) >= stablePeriod {
			return owners, nil
		}
		if err := measure.Sleep(ctx, 250*time.Millisecond); err != nil {
			return nil, err
		}
	}
	return nil, errors.New("timed out waiting for every shard to have a stable owner")
}

// readOwners returns the owner of each shard that has one, according to the first node.
func readOwners(nodes []*measure.Node) (map[int]*measure.Node, error) {
	client := http.Client{Timeout: time.Minute}
	r, err := client.Get("http://" + nodes[0].HTTP + "/v1/nodes")
	if err != nil {
		return nil, err
	}
	defer r.Body.Close()
	var list struct {
		Nodes []struct {
			HTTP   string
			Shards []int
		}
	}
	if err := json.NewDecoder(r.Body).Decode(&list); err != nil {
		return nil, fmt.Errorf("GET /v1/nodes: %s: %w", r.Status, err)
	}
	owners := make(map[int]*measure.Node)
	for _, member := range list.Nodes {
		if i := slices.IndexFunc(nodes, func(n *measure.Node) bool { return n.HTTP == member.HTTP }); i >= 0 {
			for _, shard := range member.Shards {
				owners[shard] = nodes[i]
			}
		}
	}
	return owners, nil
}
