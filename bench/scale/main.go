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

func main() {
	var b bench
	flag.StringVar(&b.quipu, "quipu", "bin/quipu", "the quipu binary")
	flag.StringVar(&b.dir, "dir", "", "data directory (default: a temporary directory)")
	flag.IntVar(&b.counters, "counters", 10_000_000, "counters")
	seconds := flag.Int("seconds", 20, "seconds of each step under load")
	flag.Parse()
	b.step = time.Duration(*seconds) * time.Second
	measure.Main("scale", func(ctx context.Context) error {
		return measure.InDir(b.dir, func(dir string) error {
			b.dir = dir
			return b.run(ctx)
		})
	})
}

// bench is one run of all steps.
type bench struct {
	quipu, dir string
	counters   int
	step       time.Duration
	server     *measure.Node
	// Increments per counter index. The outcome is unknown if the node was killed before it replied.
	acknowledged, unknown []uint32
}

func (b *bench) print(step string, r measure.Row) {
	r["step"], r["counters"] = step, b.counters
	measure.Print("scale", r)
}

func (b *bench) run(ctx context.Context) (err error) {
	b.acknowledged, b.unknown = make([]uint32, b.counters), make([]uint32, b.counters)
	if b.server, err = measure.StartNode(ctx, b.quipu, b.dir); err != nil {
		return err
	}
	defer func() { b.server.Kill() }()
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
	start := time.Now()
	err := b.load(ctx, 4, func(worker int) source {
		next := worker
		return func(burst []int) []int {
			for len(burst) < cap(burst) && next < b.counters {
				burst = append(burst, next)
				next += 4
			}
			return burst
		}
	}, nil)
	elapsed := time.Since(start)
	b.print("fill", measure.Row{"seconds": elapsed.Seconds(), "perSecond": float64(b.counters) / elapsed.Seconds(), "memory": b.server.Memory()})
	return err
}

// hotNames is the size of the working set, which fits in the node's cache.
const hotNames = 100_000

// measureHot increments only hot counters.
func (b *bench) measureHot(ctx context.Context) error { return b.measureMixed(ctx, "hot", 0) }

// coldStep returns a step in which the given percentage of bursts picks among all counters.
func (b *bench) coldStep(percent int) func(context.Context) error {
	return func(ctx context.Context) error {
		return b.measureMixed(ctx, fmt.Sprintf("cold %d %%", percent), percent)
	}
}

func (b *bench) measureMixed(ctx context.Context, name string, percent int) error {
	before := b.server.Metrics("quipu_cold_submissions_total", "quipu_checkpoints_total")
	count, elapsed := &tally{}, time.Duration(0)
	err := b.timed(ctx, &elapsed, func(ctx context.Context) error {
		return b.load(ctx, 50, b.randomSources(ctx, 16, percent), count)
	})
	after := b.server.Metrics("quipu_cold_submissions_total", "quipu_checkpoints_total")
	b.print(name, measure.Row{
		"perSecond": float64(count.total()) / elapsed.Seconds(), "hotP50Ms": count.hot.Ms(50), "hotP99Ms": count.hot.Ms(99),
		"coldSubmissions": after[0] - before[0], "checkpoints": after[1] - before[1], "memory": b.server.Memory(),
	})
	return err
}

// measureStalls finds the longest write latency on a probe connection while other connections load the
// node and trigger checkpoints. It also prints the disk's longest sync, for comparison.
func (b *bench) measureStalls(ctx context.Context) error {
	for _, percent := range []int{0, 100} {
		before := b.server.Metrics("quipu_checkpoints_total")
		probe, count, elapsed := &tally{}, &tally{}, time.Duration(0)
		err := b.timed(ctx, &elapsed, func(ctx context.Context) error {
			done := make(chan error, 1)
			go func() { done <- b.load(ctx, 1, b.randomSources(ctx, 1, 0), probe) }()
			err := b.load(ctx, 16, b.randomSources(ctx, 128, percent), count)
			if e := <-done; err == nil {
				err = e
			}
			return err
		})
		if err != nil {
			return err
		}
		after := b.server.Metrics("quipu_checkpoints_total")
		b.print(fmt.Sprintf("stalls, %d %% cold", percent), measure.Row{
			"perSecond": float64(count.total()) / elapsed.Seconds(), "checkpoints": after[0] - before[0],
			"probeP50Ms": probe.hot.Ms(50), "probeP999Ms": probe.hot.Ms(99.9), "probeMaxMs": probe.hot.Ms(100), "memory": b.server.Memory(),
		})
	}
	disk, err := measure.DiskWrites(b.dir, b.step/4)
	if err != nil {
		return err
	}
	b.print("4 KiB write and sync", measure.Row{"p50Ms": disk.Ms(50), "maxMs": disk.Ms(100)})
	return nil
}

// measureRecovery kills the node when it has the most log to replay, drops the page cache, and
// measures the time until the restarted node is ready.
func (b *bench) measureRecovery(ctx context.Context) error {
	for _, percent := range []int{100, 0} {
		loadCtx, cancel := context.WithCancel(ctx)
		done := make(chan error, 1)
		go func() { done <- b.load(loadCtx, 50, b.randomSources(loadCtx, 64, percent), &tally{}) }()
		backlog, err := b.waitForPeakBacklog(ctx)
		b.server.Kill()
		cancel()
		<-done // the load fails because the node was killed
		if err != nil {
			return err
		}
		dropped := dropPageCache()
		start := time.Now()
		if b.server, err = measure.StartNode(ctx, b.quipu, b.dir); err != nil {
			return err
		}
		b.print(fmt.Sprintf("ready after kill -9, %d %% cold", percent), measure.Row{
			"seconds": time.Since(start).Seconds(), "logBytes": backlog, "pageCacheDropped": dropped, "memory": b.server.Memory(),
		})
	}
	return nil
}

// waitForPeakBacklog observes three checkpoints, then waits until the log written since the last
// checkpoint is close to the largest size seen. It returns that size in bytes.
func (b *bench) waitForPeakBacklog(ctx context.Context) (backlog float64, err error) {
	peak, first := 0.0, b.server.Metrics("quipu_checkpoints_total")[0]
	for deadline := time.Now().Add(20 * time.Second); time.Now().Before(deadline) && ctx.Err() == nil; time.Sleep(5 * time.Millisecond) {
		m := b.server.Metrics("quipu_log_since_checkpoint_bytes", "quipu_checkpoints_total")
		if m[1] >= first+3 && m[0] >= 0.95*peak {
			return m[0], nil
		}
		peak = max(peak, m[0])
	}
	return peak, ctx.Err()
}
