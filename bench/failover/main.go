// Command failover measures how long writes stall after the leader of a three-node cluster is killed.
// Each round sends SIGKILL to the leader, times a write through another node, and verifies the count.
// It prints one JSON line per round, then the median.
//
//	go run ./bench/failover -quipu bin/quipu [-rounds 20]
package main

import (
	"context"
	"flag"
	"fmt"
	"slices"
	"time"

	"github.com/quipudb/quipu/bench/internal/measure"
	"github.com/quipudb/quipu/client"
)

func main() {
	binary := flag.String("quipu", "bin/quipu", "the quipu binary")
	rounds := flag.Int("rounds", 20, "number of times to kill the leader")
	flag.Parse()
	measure.Main("failover", func(ctx context.Context) error {
		return measure.InDir("", func(dir string) error { return run(ctx, *binary, dir, *rounds) })
	})
}

func run(ctx context.Context, binary, dir string, rounds int) error {
	cluster, err := measure.StartCluster(ctx, binary, dir, 3)
	if err != nil {
		return err
	}
	defer cluster.Stop()
	var pauses []float64
	for round := range rounds {
		leader, err := cluster.Leader(ctx)
		if err != nil {
			return err
		}
		other := cluster.Nodes[(leader+1)%len(cluster.Nodes)]
		c, err := client.New(client.Config{Servers: []string{"http://" + other.HTTP}, Timeout: 30 * time.Second})
		if err != nil {
			return err
		}
		if _, err := c.Add(ctx, "writes", 1); err != nil {
			return err
		}
		killed := time.Now()
		cluster.Nodes[leader].Kill()
		if _, err := c.Add(ctx, "writes", 1); err != nil {
			return err
		}
		pause := time.Since(killed)
		pauses = append(pauses, float64(pause.Milliseconds()))
		measure.Print("failover", measure.Row{"round": round, "pauseMs": pause.Milliseconds()})
		if err := cluster.Nodes[leader].Start(ctx); err != nil {
			return err
		}
		v, err := c.Get(ctx, "writes")
		if err != nil {
			return err
		}
		if want := int64(2 * (round + 1)); v != want {
			return fmt.Errorf("%d writes were acknowledged, %d counted", want, v)
		}
	}
	fmt.Printf("\nwrites resumed after %.0f ms (median of %d, max %.0f ms); counts exact\n",
		measure.Median(pauses), rounds, slices.Max(pauses))
	return nil
}
