package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"strconv"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/quipudb/quipu/bench/internal/measure"
)

// A source appends counter indexes to burst, up to its capacity. A burst is the list of counters that
// one RESP pipeline increments. Returning an empty burst stops the connection.
type source func(burst []int) []int

// maxBurstLength is the maximum number of counters in one pipeline or MGET.
const maxBurstLength = 1000

// loadStats counts operations, and records the latency of bursts that touch only hot counters.
type loadStats struct {
	ops          atomic.Int64
	hotLatencies measure.Latencies
}

func (t *loadStats) add(ops int, elapsed time.Duration, hot bool) {
	t.ops.Add(int64(ops))
	if hot {
		t.hotLatencies.Add(elapsed)
	}
}

func (t *loadStats) total() int64 { return t.ops.Load() }

// runForStepDuration calls run with a context that expires after b.stepDuration, and returns how long
// the call took.
func (b *bench) runForStepDuration(ctx context.Context, run func(context.Context) error) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, b.stepDuration)
	defer cancel()
	start := time.Now()
	err := run(ctx)
	return time.Since(start), err
}

// workload describes increments of random counters.
type workload struct {
	connections   int
	pipelineDepth int
	coldPercent   int // percentage of bursts that use any counter, not only the hot counters
}

// runWorkload runs w until ctx is done.
func (b *bench) runWorkload(ctx context.Context, w workload, stats *loadStats) error {
	newSource := func(worker int) source {
		rng := rand.New(rand.NewPCG(uint64(time.Now().UnixNano()), uint64(worker)))
		return func(burst []int) []int {
			if ctx.Err() != nil {
				return burst
			}
			population := min(hotCounters, b.counters)
			if rng.IntN(100) < w.coldPercent {
				population = b.counters
			}
			for range w.pipelineDepth {
				burst = append(burst, rng.IntN(population))
			}
			return burst
		}
	}
	return b.runConnections(w.connections, newSource, stats)
}

// runConnections opens connections that each send the bursts from their own source. It records every
// increment in b.acknowledged or b.unknown. stats may be nil.
func (b *bench) runConnections(connections int, newSource func(worker int) source, stats *loadStats) error {
	var group errgroup.Group
	for worker := range connections {
		group.Go(func() error {
			conn, err := net.Dial("tcp", b.node.RESP)
			if err != nil {
				return err
			}
			defer conn.Close()
			return b.runConnection(conn, newSource(worker), stats)
		})
	}
	return group.Wait()
}

func (b *bench) runConnection(conn net.Conn, next source, stats *loadStats) error {
	in := bufio.NewReaderSize(conn, 64<<10)
	burst := make([]int, 0, maxBurstLength)
	var out []byte
	for {
		burst = next(burst[:0])
		if len(burst) == 0 {
			return nil
		}
		hot := true
		out = out[:0]
		for _, n := range burst {
			out = appendIncr(out, n)
			hot = hot && n < hotCounters
		}

		start := time.Now()
		_, err := conn.Write(out)
		replies := 0
		for err == nil && replies < len(burst) {
			if err = skipIntegerReply(in); err == nil {
				replies++
			}
		}

		for i, n := range burst {
			if i < replies {
				atomic.AddUint32(&b.acknowledged[n], 1)
			} else {
				atomic.AddUint32(&b.unknown[n], 1)
			}
		}
		if err != nil {
			return err
		}
		if stats != nil {
			stats.add(len(burst), time.Since(start), hot)
		}
	}
}

// appendName appends the 16-byte name of counter n.
func appendName(dst []byte, n int) []byte {
	dst = append(dst, "cnt:000000000000"...)
	for i := len(dst) - 1; n > 0; i-- {
		dst[i] = byte('0' + n%10)
		n /= 10
	}
	return dst
}

func appendIncr(dst []byte, n int) []byte {
	dst = append(dst, "*2\r\n$4\r\nINCR\r\n$16\r\n"...)
	return append(appendName(dst, n), '\r', '\n')
}

func skipIntegerReply(in *bufio.Reader) error {
	line, err := in.ReadSlice('\n')
	if err != nil {
		return err
	}
	if line[0] != ':' {
		return fmt.Errorf("unexpected reply %q", line)
	}
	return nil
}

// check verifies that every counter includes all its acknowledged increments, plus at most those with
// an unknown outcome.
func (b *bench) check(context.Context) error {
	conn, err := net.Dial("tcp", b.node.RESP)
	if err != nil {
		return err
	}
	defer conn.Close()
	in := bufio.NewReaderSize(conn, 64<<10)
	start := time.Now()
	total := uint64(0)
	var out []byte
	for first := 0; first < b.counters; first += maxBurstLength {
		n := min(maxBurstLength, b.counters-first)
		out = fmt.Appendf(out[:0], "*%d\r\n$4\r\nMGET\r\n", n+1)
		for i := range n {
			out = append(out, "$16\r\n"...)
			out = append(appendName(out, first+i), '\r', '\n')
		}
		if _, err := conn.Write(out); err != nil {
			return err
		}
		if _, err := in.ReadSlice('\n'); err != nil { // the array's length
			return err
		}
		for i := range n {
			value, err := readBulk(in)
			if err != nil {
				return err
			}
			acknowledged, unknown := uint64(b.acknowledged[first+i]), uint64(b.unknown[first+i])
			if value < acknowledged || value > acknowledged+unknown {
				return fmt.Errorf("counter %d holds %d: %d were acknowledged, %d unknown", first+i, value, acknowledged, unknown)
			}
			total += value
		}
	}
	b.print("check", measure.Row{"exact": true, "total": total, "seconds": time.Since(start).Seconds(), "memory": b.node.Memory()})
	return nil
}

func readBulk(in *bufio.Reader) (uint64, error) {
	head, err := in.ReadSlice('\n')
	if err != nil {
		return 0, err
	}
	if head[0] != '$' || head[1] == '-' {
		return 0, errors.New("a counter is missing: " + strconv.Quote(string(head)))
	}
	line, err := in.ReadSlice('\n')
	if err != nil {
		return 0, err
	}
	return strconv.ParseUint(string(line[:len(line)-2]), 10, 64)
}
