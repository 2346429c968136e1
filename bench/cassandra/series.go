package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/quipudb/quipu/bench/internal/measure"
)

// A load generates writes.
type load interface {
	// run starts writes for the given time, waits for their results, and returns how many succeeded.
	run(ctx context.Context, length time.Duration) (acked int64, err error)
	// verify checks the stored values against the results of all runs.
	verify(ctx context.Context) error
}

// series is a load and its measurements, with one element per round.
type series struct {
	name  string
	load  load
	nodes []*measure.Node

	perSecond []float64
	// cpuMicros is the CPU time of the nodes and Cassandra per operation.
	cpuMicros []float64
	// dbBytes is the traffic to and from Cassandra per operation.
	dbBytes []float64
}

// flushInterval is the longest time for which a node defers writing rows to the database. A round measures
// the steady state if its length is a multiple of this, and if the same load has already run for this long.
const flushInterval = 4 * time.Second

// alternate warms up and measures the series in turn, and then verifies their counts.
func (b *bench) alternate(ctx context.Context, all ...*series) error {
	for round := -b.warmup; round < b.rounds; round++ {
		for _, s := range all {
			var err error
			// After another series, a lead-in lets that series finish its deferred work.
			if round < 0 || len(all) > 1 {
				_, err = s.load.run(ctx, min(flushInterval, b.length))
			}
			if round >= 0 && err == nil {
				err = b.measureRound(ctx, s, b.length)
			}
			if err != nil {
				return fmt.Errorf("%s: %w", s.name, err)
			}
		}
	}
	for _, s := range all {
		if err := b.profile(ctx, s); err != nil {
			return fmt.Errorf("%s: CPU profile: %w", s.name, err)
		}
		if err := s.load.verify(ctx); err != nil {
			return fmt.Errorf("%s: verify: %w", s.name, err)
		}
	}
	return nil
}

// measureRound runs the load once, and records the measurements.
func (b *bench) measureRound(ctx context.Context, s *series, length time.Duration) error {
	bytesBefore, err := b.db.trafficBytes()
	if err != nil {
		return err
	}
	cpuBefore, start := b.cpuSeconds(s), time.Now()
	acked, err := s.load.run(ctx, length)
	if err != nil {
		return err
	}
	if acked == 0 {
		return errors.New("no write succeeded")
	}
	ops := float64(acked)
	perSecond := ops / time.Since(start).Seconds()
	cpuMicros := (b.cpuSeconds(s) - cpuBefore) * 1e6 / ops
	bytesAfter, err := b.db.trafficBytes()
	if err != nil {
		return err
	}
	dbBytes := (bytesAfter - bytesBefore) / ops
	s.perSecond = append(s.perSecond, perSecond)
	s.cpuMicros = append(s.cpuMicros, cpuMicros)
	s.dbBytes = append(s.dbBytes, dbBytes)
	log.Printf("%-15s %8.0f ops/s %8.1f µs of CPU/op %7.0f database bytes/op", s.name, perSecond, cpuMicros, dbBytes)
	return nil
}

func (b *bench) cpuSeconds(s *series) float64 {
	sum := measure.CPUSeconds(b.db.pid)
	for _, n := range s.nodes {
		sum += n.CPUSeconds()
	}
	return sum
}

// profile writes a CPU profile of the first node under load, if -cpuprofile is set.
func (b *bench) profile(ctx context.Context, s *series) error {
	if b.profileDir == "" || len(s.nodes) == 0 || strings.HasPrefix(s.name, baselinePrefix) {
		return nil
	}
	if err := os.MkdirAll(b.profileDir, 0o755); err != nil {
		return err
	}
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error {
		_, err := s.load.run(ctx, b.length)
		return err
	})
	group.Go(func() error {
		return measure.WriteCPUProfile(ctx, s.nodes[0].HTTP, filepath.Join(b.profileDir, s.name+".pprof"), b.length)
	})
	return group.Wait()
}

// medianRatio returns the median of the ratios of measurements from the same round.
func medianRatio(numerators, denominators []float64) float64 {
	ratios := make([]float64, len(numerators))
	for i := range ratios {
		ratios[i] = numerators[i] / denominators[i]
	}
	return measure.Median(ratios)
}

func wholeMedian(values []float64) string { return whole(measure.Median(values)) }
