package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/quipudb/quipu/bench/internal/measure"
)

// maxMemoryMiB is the memory that a node may use, regardless of how many request IDs it retains.
const maxMemoryMiB = 1024

// soak sends at least the given number of adds with request IDs, and prints the node's metrics every
// second. It then checks memory use, deduplication and the total.
func (b *bench) soak(ctx context.Context, ids int64) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	t := &tally{samples: &samples{}}
	l := b.loads[len(b.loads)-1]
	done := make(chan error, 1)
	start := time.Now()
	const withIDs = true
	go func() { done <- l.run(ctx, b, withIDs, t) }()

	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	var err error
	var previousAdds int64
	previousTick := start
	for ctx.Err() == nil {
		select {
		case err = <-done:
			cancel()
			done <- err // received again after the loop
		case now := <-ticker.C:
			adds := t.adds.Load()
			metrics := b.node.Metrics()
			measure.Print("requestids", measure.Row{
				"second": int(now.Sub(start).Seconds()), "ids": adds, "memory": b.node.Memory(),
				"idsPerSecond": int(float64(adds-previousAdds) / now.Sub(previousTick).Seconds()),
				"dirtyMiB":     int(metrics["quipu_dirty_bytes"]) >> 20,
				"checkpoints":  metrics["quipu_checkpoints_total"],
				"stateMiB":     int(metrics["quipu_state_disk_bytes"]) >> 20,
				"logBehindMiB": int(metrics["quipu_log_since_checkpoint_bytes"]) >> 20,
			})
			previousAdds, previousTick = adds, now
			if adds >= ids {
				cancel()
			}
		}
	}
	if err = <-done; err != nil {
		return err
	}

	b.acknowledged = t.adds.Load()
	memory := b.node.Memory()
	measure.Print("requestids", measure.Row{
		"load": l.String(), "ids": b.acknowledged, "idsPerSecond": int(float64(b.acknowledged) / time.Since(start).Seconds()), "memory": memory,
	})
	if peak := memory["VmHWMMiB"]; peak > maxMemoryMiB {
		return fmt.Errorf("the node used %d MiB of memory, want at most %d", peak, maxMemoryMiB)
	}
	if err := b.replay(context.WithoutCancel(ctx), t.samples.list); err != nil {
		return err
	}
	return b.check(context.WithoutCancel(ctx))
}

// samples holds a periodic sample of acknowledged adds and their results, for replaying later.
type samples struct {
	next atomic.Int64 // Unix time of the next sample, in milliseconds
	mu   sync.Mutex
	list []sample
}

type sample struct {
	at      time.Time
	id      string
	counter int
	value   int64
}

const samplePeriodMs = 20

// due returns true for one caller in each sampling period. A nil receiver returns false.
func (s *samples) due() bool {
	if s == nil {
		return false
	}
	now, next := time.Now().UnixMilli(), s.next.Load()
	return now >= next && s.next.CompareAndSwap(next, now+samplePeriodMs)
}

// take records one add of the request.
func (s *samples) take(req *request, values []int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	i := len(s.list) % len(req.idOffsets) // rotate through the positions in a request
	offset := req.idOffsets[i]
	id := string(req.data[offset : offset+idLength])
	s.list = append(s.list, sample{at: time.Now(), id: id, counter: req.counters[i], value: values[i]})
}

// replay resends the sampled adds. An add within the retention period must return its original result,
// and an older add must be rejected. Samples close to the boundary are skipped.
func (b *bench) replay(ctx context.Context, list []sample) error {
	const margin = 5 * time.Second
	client := redis.NewClient(&redis.Options{Addr: b.node.RESP, MaxRetries: -1, Protocol: 2})
	defer client.Close()
	replayed, rejected := 0, 0
	for _, s := range list {
		age := time.Since(s.at)
		if age > b.retention-margin && age < b.retention+margin {
			continue
		}
		// With REPLAYED, the reply is a pair: 1 for a replay, and the counter's value.
		reply, err := client.Do(ctx, "QUIPU.ONCE", s.id, "REPLAYED", "INCR", counterName(s.counter)).Int64Slice()
		switch {
		case age > b.retention:
			if err == nil || !strings.HasPrefix(err.Error(), "IDEXPIRED") {
				return fmt.Errorf("replay after %v: got %v, %v, want IDEXPIRED", age, reply, err)
			}
			rejected++
		case err != nil:
			return fmt.Errorf("replay after %v: %w", age, err)
		case reply[0] != 1 || reply[1] != s.value:
			return fmt.Errorf("replay after %v: got %v, want [1 %d]", age, reply, s.value)
		default:
			replayed++
		}
	}
	measure.Print("requestids", measure.Row{"replayed": replayed, "rejectedAsExpired": rejected})
	if replayed == 0 {
		return errors.New("no request ID was replayed")
	}
	return nil
}
