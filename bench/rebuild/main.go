// Command rebuild measures the idle CPU use of a three-node cluster, and the drop in its throughput
// while a follower is rebuilt from a snapshot. It prints one JSON line per step and verifies the
// counts on every node.
//
// Clients load the leader continuously. Each round compares the throughput during a rebuild with the
// throughput just before and after it. A control measurement of the same length, without a rebuild,
// shows how much of the drop is noise.
//
//	go run ./bench/rebuild -quipu bin/quipu [-counters 1000000] [-rounds 5]
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
	"golang.org/x/sync/errgroup"

	"github.com/quipudb/quipu/bench/internal/measure"
)

func main() {
	var b bench
	flag.StringVar(&b.quipu, "quipu", "bin/quipu", "the quipu binary")
	flag.StringVar(&b.dir, "dir", "", "data directory (default: a temporary directory)")
	flag.IntVar(&b.counters, "counters", 1_000_000, "number of counters to create")
	flag.IntVar(&b.clients, "clients", 50, "clients that load the leader")
	flag.IntVar(&b.rounds, "rounds", 5, "number of rebuilds; 0 measures only the idle cluster")
	flag.DurationVar(&b.steady, "steady", 3*time.Second, "duration of the measurements before and after a rebuild")
	flag.DurationVar(&b.idle, "idle", 20*time.Second, "duration of the idle measurement")
	flag.Parse()
	measure.Main("rebuild", func(ctx context.Context) error {
		return measure.InDir(b.dir, func(dir string) error {
			b.dir = dir
			return b.run(ctx)
		})
	})
}

type bench struct {
	quipu, dir                string
	counters, clients, rounds int
	steady, idle              time.Duration
	cluster                   *measure.Cluster
	leader                    int
	acknowledged              atomic.Int64
}

func (b *bench) run(ctx context.Context) (err error) {
	if b.cluster, err = measure.StartCluster(ctx, b.quipu, b.dir, 3); err != nil {
		return err
	}
	defer b.cluster.Stop()
	if b.leader, err = b.cluster.Leader(ctx); err != nil {
		return err
	}
	for _, step := range []func(context.Context) error{b.fill, b.measureIdle, b.rebuild, b.check} {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

func counterName(n int) string { return fmt.Sprintf("cnt:%012d", n) }

func (b *bench) client() *redis.Client {
	return redis.NewClient(&redis.Options{
		Addr: b.cluster.Nodes[b.leader].RESP, MaxRetries: -1, PoolSize: b.clients,
		Protocol: 2, DisableIdentity: true, ReadTimeout: time.Minute,
	})
}

// fill creates all counters.
func (b *bench) fill(ctx context.Context) error {
	const burst = 1000
	client := b.client()
	defer client.Close()
	start := time.Now()
	for first := 0; first < b.counters; first += burst {
		n := min(burst, b.counters-first)
		if _, err := client.Pipelined(ctx, func(p redis.Pipeliner) error {
			for i := range n {
				p.Incr(ctx, counterName(first+i))
			}
			return nil
		}); err != nil {
			return err
		}
		b.acknowledged.Add(int64(n))
	}
	measure.Print("rebuild", measure.Row{"step": "fill", "counters": b.counters, "seconds": time.Since(start).Seconds()})
	return nil
}

// measureIdle measures the nodes' CPU use without client traffic.
func (b *bench) measureIdle(ctx context.Context) error {
	// Let the checkpoints caused by fill finish first.
	if err := measure.Sleep(ctx, b.idle/4); err != nil {
		return err
	}
	before := b.cluster.CPUSeconds()
	start := time.Now()
	if err := measure.Sleep(ctx, b.idle); err != nil {
		return err
	}
	used := b.cluster.CPUSeconds() - before
	percent := 100 * used / time.Since(start).Seconds()
	measure.Print("rebuild", measure.Row{"step": "idle", "seconds": b.idle.Seconds(), "percentOfACore": percent})
	return nil
}

// rebuild repeatedly rebuilds a follower while the leader is under load.
func (b *bench) rebuild(ctx context.Context) error {
	if b.rounds == 0 {
		return nil
	}
	loadCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	done := make(chan error, 1)
	go func() { done <- b.load(loadCtx) }()
	rebuildDrops, controlDrops, err := b.runRounds(ctx)
	cancel()
	if err := errors.Join(err, <-done); err != nil {
		return err
	}
	fmt.Printf("\nthroughput drop during a rebuild: %.0f%% (median of %.0f)\n", measure.Median(rebuildDrops), rebuildDrops)
	fmt.Printf("throughput drop without a rebuild: %.0f%% (median of %.0f)\n", measure.Median(controlDrops), controlDrops)
	return nil
}

// runRounds returns each round's throughput drop in percent, with and without a rebuild.
func (b *bench) runRounds(ctx context.Context) (rebuildDrops, controlDrops []float64, err error) {
	node := b.cluster.Nodes[(b.leader+1)%len(b.cluster.Nodes)]
	erase := func() error {
		node.Kill()
		return node.Rebuild(ctx)
	}
	restart := func() error { return node.Start(ctx) }
	doNothing := func() error { return nil }

	for range b.rounds {
		drop, elapsed, err := b.measureDrop(ctx, "rebuild", erase, restart)
		if err != nil {
			return nil, nil, err
		}
		rebuildDrops = append(rebuildDrops, drop)

		drop, _, err = b.measureDrop(ctx, "control", doNothing, func() error { return measure.Sleep(ctx, elapsed) })
		if err != nil {
			return nil, nil, err
		}
		controlDrops = append(controlDrops, drop)
	}
	return rebuildDrops, controlDrops, nil
}

// measureDrop calls prepare and then run. It returns the percentage by which throughput dropped during
// run, and the duration of run. The baseline is the mean of the throughput before prepare and after
// run.
func (b *bench) measureDrop(ctx context.Context, step string, prepare, run func() error) (float64, time.Duration, error) {
	steady := func() error { return measure.Sleep(ctx, b.steady) }
	before, err := b.rate(steady)
	if err != nil {
		return 0, 0, err
	}
	if err := prepare(); err != nil {
		return 0, 0, err
	}
	start := time.Now()
	during, err := b.rate(run)
	if err != nil {
		return 0, 0, err
	}
	elapsed := time.Since(start)
	after, err := b.rate(steady)
	if err != nil {
		return 0, 0, err
	}
	percent := 100 * (1 - during/((before+after)/2))
	measure.Print("rebuild", measure.Row{
		"step": step, "seconds": elapsed.Seconds(), "before": int(before), "during": int(during), "after": int(after), "dropPercent": percent,
	})
	return percent, elapsed, nil
}

// rate returns the acknowledged adds per second during run.
func (b *bench) rate(run func() error) (float64, error) {
	before := b.acknowledged.Load()
	start := time.Now()
	err := run()
	return float64(b.acknowledged.Load()-before) / time.Since(start).Seconds(), err
}

// load increments random counters until ctx is done. In-flight adds complete, so every outcome is
// known.
func (b *bench) load(ctx context.Context) error {
	client := b.client()
	defer client.Close()
	var group errgroup.Group
	for range b.clients {
		group.Go(func() error {
			for ctx.Err() == nil {
				if err := client.Incr(context.WithoutCancel(ctx), counterName(rand.IntN(b.counters))).Err(); err != nil {
					return err
				}
				b.acknowledged.Add(1)
			}
			return nil
		})
	}
	return group.Wait()
}

// check verifies that each node's total equals the number of acknowledged adds.
func (b *bench) check(ctx context.Context) error {
	for i, n := range b.cluster.Nodes {
		total, err := measure.Total(ctx, n.RESP)
		if err != nil {
			return err
		}
		if want := b.acknowledged.Load(); total != want {
			return fmt.Errorf("node %d: got total %d, want %d", i+1, total, want)
		}
	}
	measure.Print("rebuild", measure.Row{"step": "check", "exact": true, "total": b.acknowledged.Load()})
	return nil
}
