// Command requestids measures the cost of request IDs. It alternates runs with and without IDs against
// one node, over RESP (QUIPU.ONCE) and HTTP batches. It prints one JSON line per run and a table of
// medians, and verifies the total.
//
// A load is written as connections x adds per request, with the prefix "http" for HTTP batches. For
// example, 50x16 is 50 RESP connections that each pipeline 16 adds.
//
//	go run ./bench/requestids -quipu bin/quipu [-rounds 5] [-loads 50x1,50x16,http8x1000]
//
// With -ids it runs a soak test instead. It sends that many request IDs, then checks that the node
// deduplicates a sample of the retained IDs and rejects the expired IDs.
//
//	go run ./bench/requestids -quipu bin/quipu -ids 100000000 [-retention 1m]
package main

import (
	"context"
	"flag"
	"fmt"
	"strings"
	"time"

	"github.com/quipudb/quipu/bench/internal/measure"
)

func main() {
	var b bench
	flag.StringVar(&b.quipu, "quipu", "bin/quipu", "the quipu binary")
	flag.StringVar(&b.dir, "dir", "", "data directory (default: a temporary directory)")
	flag.IntVar(&b.counters, "counters", 100_000, "number of counters")
	flag.IntVar(&b.rounds, "rounds", 5, "number of rounds; each runs every load with and without IDs")
	flag.DurationVar(&b.duration, "duration", 3*time.Second, "duration of a run")
	loads := flag.String("loads", "50x1,50x16,http8x1000", "comma-separated loads; -ids uses the last")
	ids := flag.Int64("ids", 0, "run a soak test with this many request IDs")
	flag.DurationVar(&b.retention, "retention", 24*time.Hour, "the node's request ID retention")
	flag.Parse()
	measure.Main("requestids", func(ctx context.Context) error {
		for _, text := range strings.Split(*loads, ",") {
			l, err := parseLoad(text)
			if err != nil {
				return err
			}
			b.loads = append(b.loads, l)
		}
		return measure.InDir(b.dir, func(dir string) (err error) {
			if b.node, err = measure.StartNode(ctx, b.quipu, dir, "--request-id-retention", b.retention.String()); err != nil {
				return err
			}
			defer b.node.Stop()
			if *ids > 0 {
				return b.soak(ctx, *ids)
			}
			return b.compare(ctx)
		})
	})
}

type bench struct {
	quipu, dir          string
	counters, rounds    int
	duration, retention time.Duration
	loads               []load
	node                *measure.Node
	acknowledged        int64
}

// compare runs every load with and without IDs. Runs alternate, so that changes in machine speed
// affect both equally.
func (b *bench) compare(ctx context.Context) error {
	results := make(map[load]map[bool][]runResult) // by load, then by whether request IDs were used
	for _, l := range b.loads {
		results[l] = make(map[bool][]runResult)
	}
	for round := range b.rounds {
		for _, l := range b.loads {
			idsFirst := round%2 == 1
			for _, withIDs := range []bool{idsFirst, !idsFirst} {
				r, err := b.run(ctx, l, withIDs)
				if err != nil {
					return fmt.Errorf("%s: %w", l, err)
				}
				results[l][withIDs] = append(results[l][withIDs], r)
				measure.Print("requestids", measure.Row{
					"load": l.String(), "withIDs": withIDs, "round": round, "addsPerSecond": r.perSecond, "cpuMicrosPerAdd": r.cpuMicros,
				})
			}
		}
	}
	b.printTable(results)
	return b.check(ctx)
}

// runResult holds a run's throughput and the node's CPU time per add. CPU time is less sensitive to
// other work on the machine.
type runResult struct{ perSecond, cpuMicros float64 }

func (b *bench) run(ctx context.Context, l load, withIDs bool) (runResult, error) {
	ctx, cancel := context.WithTimeout(ctx, b.duration)
	defer cancel()
	cpuBefore := b.node.CPUSeconds()
	start := time.Now()
	t := &tally{}
	err := l.run(ctx, b, withIDs, t)
	adds := float64(t.adds.Load())
	elapsed := time.Since(start)
	b.acknowledged += t.adds.Load()
	return runResult{perSecond: adds / elapsed.Seconds(), cpuMicros: (b.node.CPUSeconds() - cpuBefore) * 1e6 / adds}, err
}

// printTable prints the median rates, and the median per-round cost of an add with an ID relative to
// an add without one.
func (b *bench) printTable(results map[load]map[bool][]runResult) {
	fmt.Printf("\n%-12s %12s %12s %12s %12s\n", "", "no ID/s", "with ID/s", "time ratio", "CPU ratio")
	for _, l := range b.loads {
		var plainRates, idRates, timeRatios, cpuRatios []float64
		for i, plain := range results[l][false] {
			withIDs := results[l][true][i]
			plainRates = append(plainRates, plain.perSecond)
			idRates = append(idRates, withIDs.perSecond)
			timeRatios = append(timeRatios, plain.perSecond/withIDs.perSecond)
			cpuRatios = append(cpuRatios, withIDs.cpuMicros/plain.cpuMicros)
		}
		fmt.Printf("%-12s %12.0f %12.0f %12.2f %12.2f\n", l,
			measure.Median(plainRates), measure.Median(idRates), measure.Median(timeRatios), measure.Median(cpuRatios))
	}
}

// check verifies that the total equals the number of acknowledged adds.
func (b *bench) check(ctx context.Context) error {
	total, err := measure.Total(ctx, b.node.RESP)
	if err != nil {
		return err
	}
	if total != b.acknowledged {
		return fmt.Errorf("%d adds were acknowledged, the counters hold %d", b.acknowledged, total)
	}
	measure.Print("requestids", measure.Row{"exact": true, "total": total})
	return nil
}
