package tablestore

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu/internal/tablestore/table"
)

const (
	// MaxClockOffset is the largest difference between the database's clock and a node's wall clock at which the
	// node still runs shards.
	MaxClockOffset = 10 * time.Second

	clockPeriod  = time.Second
	clockTimeout = 2 * time.Second
	// clockSamples is the number of recent samples whose median is used. Up to two of them may be wrong.
	clockSamples = 5
)

// clock estimates the database's time. It samples that time regularly, and extrapolates with the monotonic clock.
type clock struct {
	table  table.Table
	wall   func() time.Time
	logger *slog.Logger
	start  time.Time

	// Each sample is an estimate of the database's time at start, in Unix milliseconds.
	samples []int64 // oldest first; used only by sample
	median  atomic.Int64
}

func newClock(ctx context.Context, t table.Table, wall func() time.Time, logger *slog.Logger) (*clock, error) {
	c := &clock{table: t, wall: wall, logger: logger, start: time.Now()}
	for range clockSamples {
		if err := c.sample(ctx); err != nil {
			return nil, err
		}
	}
	return c, nil
}

// sample reads the database's clock. It attributes the reading to the end of the call, so a slow call makes the
// estimate late. That is harmless, whereas log time would never recover from an estimate in the future.
func (c *clock) sample(ctx context.Context) error {
	t, err := c.table.Now(ctx)
	if err != nil {
		return err
	}
	recent := c.samples[max(0, len(c.samples)-clockSamples+1):]
	c.samples = append(recent, t.Add(-time.Since(c.start)).UnixMilli())
	c.median.Store(slices.Sorted(slices.Values(c.samples))[len(c.samples)/2])
	return nil
}

// run samples the database's clock until ctx is done, and logs when it starts or stops disagreeing with the node's.
func (c *clock) run(ctx context.Context) {
	for wrong := false; ; {
		_, err := c.now()
		switch {
		case err != nil && !wrong:
			c.logger.Error("clock differs from the database's; releasing all shards",
				"offset", c.offset(), "limit", MaxClockOffset)
		case err == nil && wrong:
			c.logger.Info("clock agrees with the database's again")
		}
		wrong = err != nil
		select {
		case <-time.After(clockPeriod):
		case <-ctx.Done():
			return
		}
		sampleCtx, cancel := context.WithTimeout(ctx, clockTimeout)
		_ = c.sample(sampleCtx) // membership reports an unreachable database
		cancel()
	}
}

// estimate returns the database's time in Unix milliseconds, without checking it.
func (c *clock) estimate() int64 { return c.median.Load() + time.Since(c.start).Milliseconds() }

// offset returns how far the node's wall clock is ahead of the database's.
func (c *clock) offset() time.Duration { return c.wall().Sub(time.UnixMilli(c.estimate())) }

// now returns the database's time in Unix milliseconds, or an error if the node's wall clock contradicts it.
func (c *clock) now() (int64, error) {
	now := c.estimate()
	if offset := c.wall().Sub(time.UnixMilli(now)).Abs(); offset > MaxClockOffset {
		return 0, fmt.Errorf("the clocks of this node and the database differ by %s (limit: %s): synchronize them",
			offset.Round(time.Second), MaxClockOffset)
	}
	return now, nil
}
