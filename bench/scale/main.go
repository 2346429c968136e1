// Command scale measures a node that holds more counters than fit in its cache: fill rate, memory use,
// throughput on cold (uncached) counters, the longest write stall during checkpoints, and worst-case
// recovery time after SIGKILL. It prints one JSON line per step and verifies every counter.
//
//	go run ./bench/scale -quipu bin/quipu [-counters 10000000] [-seconds 20]
package main

import (
	"context"
	"flag"
	"fmt"
	"time"

	"github.com/quipudb/quipu/bench/internal/measure"
)

// memoryFlag gives the node a name cache of 512 MiB on any machine.
const memoryFlag = "--memory-limit=2GiB"

func main() {
	var b bench
	flag.StringVar(&b.quipu, "quipu", "bin/quipu", "the quipu binary")
	flag.StringVar(&b.dir, "dir", "", "data directory (default: a temporary directory)")
	flag.IntVar(&b.counters, "counters", 10_000_000, "number of counters to create")
	seconds := flag.Int("seconds", 20, "duration of each load step, in seconds")
	flag.Parse()
	b.stepDuration = time.Duration(*seconds) * time.Second
	measure.Main("scale", func(ctx context.Context) error {
		return measure.InDir(b.dir, func(dir string) error {
			b.dir = dir
			return b.run(ctx)
		})
	})
}

// Names of the node's metrics.
const (
	checkpointsMetric     = "quipu_checkpoints_total"
	coldSubmissionsMetric = "quipu_cold_submissions_total"
	backlogMetric         = "quipu_log_since_checkpoint_bytes"
)

// bench is one run of all steps.
type bench struct {
	quipu, dir   string
	counters     int
	stepDuration time.Duration
	node         *measure.Node
	// The number of increments to each counter, by outcome. The outcome is unknown if the node was
	// killed before it replied.
	acknowledged, unknown []uint32
}

func (b *bench) print(stepName string, r measure.Row) {
	r["step"] = stepName
	r["counters"] = b.counters
	measure.Print("scale", r)
}

func (b *bench) run(ctx context.Context) (err error) {
	b.acknowledged, b.unknown = make([]uint32, b.counters), make([]uint32, b.counters)
	if b.node, err = measure.StartNode(ctx, b.quipu, b.dir, memoryFlag); err != nil {
		return err
	}
	defer func() { b.node.Kill() }()
	for _, step := range []func(context.Context) error{
		b.fill, b.measureHot, b.coldStep(1), b.coldStep(100), b.measureStalls, b.measureRecovery, b.check,
	} {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

// fill creates all counters.
func (b *bench) fill(ctx context.Context) error {
	const connections = 4
	start := time.Now()
	err := b.runConnections(connections, func(worker int) source {
		next := worker
		return func(burst []int) []int {
			for len(burst) < cap(burst) && next < b.counters {
				burst = append(burst, next)
				next += connections
			}
			return burst
		}
	}, nil)
	elapsed := time.Since(start)
	b.print("fill", measure.Row{
		"seconds": elapsed.Seconds(), "perSecond": float64(b.counters) / elapsed.Seconds(), "memory": b.node.Memory(),
	})
	return err
}

// hotCounters is the size of the working set, which fits in the node's cache.
const hotCounters = 100_000

// measureHot increments only hot counters.
func (b *bench) measureHot(ctx context.Context) error { return b.measureMixed(ctx, "hot", 0) }

// coldStep returns a step in which the given percentage of bursts use any counter, not only the hot
// counters.
func (b *bench) coldStep(coldPercent int) func(context.Context) error {
	return func(ctx context.Context) error {
		return b.measureMixed(ctx, fmt.Sprintf("cold %d %%", coldPercent), coldPercent)
	}
}

func (b *bench) measureMixed(ctx context.Context, name string, coldPercent int) error {
	before := b.node.Metrics()
	stats := &loadStats{}
	elapsed, err := b.runForStepDuration(ctx, func(ctx context.Context) error {
		return b.runWorkload(ctx, workload{connections: 50, pipelineDepth: 16, coldPercent: coldPercent}, stats)
	})
	after := b.node.Metrics()
	b.print(name, measure.Row{
		"perSecond":       float64(stats.total()) / elapsed.Seconds(),
		"hotP50Ms":        stats.hotLatencies.PercentileMs(50),
		"hotP99Ms":        stats.hotLatencies.PercentileMs(99),
		"coldSubmissions": after[coldSubmissionsMetric] - before[coldSubmissionsMetric],
		"checkpoints":     after[checkpointsMetric] - before[checkpointsMetric],
		"memory":          b.node.Memory(),
	})
	return err
}

// measureStalls finds the longest write latency on a probe connection while other connections load the
// node and trigger checkpoints. It also prints the disk's longest sync, for comparison.
func (b *bench) measureStalls(ctx context.Context) error {
	for _, coldPercent := range []int{0, 100} {
		before := b.node.Metrics()
		probe, stats := &loadStats{}, &loadStats{}
		elapsed, err := b.runForStepDuration(ctx, func(ctx context.Context) error {
			done := make(chan error, 1)
			go func() { done <- b.runWorkload(ctx, workload{connections: 1, pipelineDepth: 1}, probe) }()
			err := b.runWorkload(ctx, workload{connections: 16, pipelineDepth: 128, coldPercent: coldPercent}, stats)
			if probeErr := <-done; err == nil {
				err = probeErr
			}
			return err
		})
		if err != nil {
			return err
		}
		after := b.node.Metrics()
		b.print(fmt.Sprintf("stalls, %d %% cold", coldPercent), measure.Row{
			"perSecond":   float64(stats.total()) / elapsed.Seconds(),
			"checkpoints": after[checkpointsMetric] - before[checkpointsMetric],
			"probeP50Ms":  probe.hotLatencies.PercentileMs(50),
			"probeP999Ms": probe.hotLatencies.PercentileMs(99.9),
			"probeMaxMs":  probe.hotLatencies.PercentileMs(100),
			"memory":      b.node.Memory(),
		})
	}

	disk, err := measure.DiskWrites(b.dir, b.stepDuration/4)
	if err != nil {
		return err
	}
	b.print("4 KiB write and sync", measure.Row{"p50Ms": disk.PercentileMs(50), "maxMs": disk.PercentileMs(100)})
	return nil
}

// measureRecovery kills the node when it has the most log to replay, drops the page cache, and
// measures the time until the restarted node is ready.
func (b *bench) measureRecovery(ctx context.Context) error {
	for _, coldPercent := range []int{100, 0} {
		loadCtx, cancel := context.WithCancel(ctx)
		done := make(chan error, 1)
		w := workload{connections: 50, pipelineDepth: 64, coldPercent: coldPercent}
		go func() { done <- b.runWorkload(loadCtx, w, &loadStats{}) }()
		backlog, err := b.waitForPeakBacklog(ctx)
		b.node.Kill()
		cancel()
		<-done // the load fails because the node was killed
		if err != nil {
			return err
		}

		dropped := dropPageCache()
		start := time.Now()
		if b.node, err = measure.StartNode(ctx, b.quipu, b.dir, memoryFlag); err != nil {
			return err
		}
		b.print(fmt.Sprintf("ready after kill -9, %d %% cold", coldPercent), measure.Row{
			"seconds": time.Since(start).Seconds(), "logBytes": backlog, "pageCacheDropped": dropped, "memory": b.node.Memory(),
		})
	}
	return nil
}

// waitForPeakBacklog observes three checkpoints, then waits until the backlog (the log written since
// the last checkpoint) is close to the largest seen. It gives up after 20 seconds. In either case it
// returns the current backlog in bytes.
func (b *bench) waitForPeakBacklog(ctx context.Context) (backlog float64, err error) {
	var peak float64
	wantCheckpoints := b.node.Metrics()[checkpointsMetric] + 3
	deadline := time.Now().Add(20 * time.Second)
	for time.Now().Before(deadline) && ctx.Err() == nil {
		metrics := b.node.Metrics()
		backlog = metrics[backlogMetric]
		if metrics[checkpointsMetric] >= wantCheckpoints && backlog >= 0.95*peak {
			return backlog, nil
		}
		peak = max(peak, backlog)
		time.Sleep(5 * time.Millisecond)
	}
	return backlog, ctx.Err()
}
