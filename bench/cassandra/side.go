package main

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/quipudb/quipu/bench/internal/measure"
)

// side is a way to count.
type side struct {
	name string
	node *measure.Node // that counts, nil for none
	// connect opens what one client uses.
	connect func(ctx context.Context) (connection, error)
	// total returns what the counters below n hold together; nil if nothing is counted.
	total                 func(ctx context.Context, n int) (int64, error)
	acknowledged, unknown int64
}

// connection is used by one client.
type connection interface {
	// add adds 1 to some counters, drawn from those below n. It returns how many adds were
	// acknowledged, and of how many nobody knows.
	add(ctx context.Context, n int) (applied, unknown int, err error)
	close()
}

// clients is how many add at once where the rate is measured.
const clients = 64

// result is what came of one run.
type result struct {
	perSecond, p50Ms, p99Ms float64
	// What Cassandra and the node took of the processors for an add.
	cassandraMicros, nodeMicros float64
	unknown                     int64 // adds whose outcome the client was not told
}

// row is the result as it is printed; rounds before the first warm up.
func (r result) row(of *run, round int) measure.Row {
	return measure.Row{
		"side": of.name, "counters": of.counters, "round": round, "addsPerSecond": int(r.perSecond), "p50Ms": r.p50Ms, "p99Ms": r.p99Ms,
		"cassandraMicrosPerAdd": r.cassandraMicros, "nodeMicrosPerAdd": r.nodeMicros, "unknown": r.unknown, "exact": true,
	}
}

// load has some clients add to n counters for the length of a run, and checks these. No
// add is cut off.
func (b *bench) load(ctx context.Context, s *side, clients, n int) (result, error) {
	connections := make([]connection, clients)
	for i := range connections {
		c, err := s.connect(ctx)
		if err != nil {
			return result{}, err
		}
		defer c.close()
		connections[i] = c
	}
	took := &measure.Latencies{}
	var adds, lost atomic.Int64
	nodeSeconds := func() float64 {
		if s.node == nil {
			return 0
		}
		return s.node.CPUSeconds()
	}
	cassandra, node, began := b.cassandra.CPUSeconds(), nodeSeconds(), time.Now()
	group, sending := errgroup.WithContext(ctx)
	for _, c := range connections {
		group.Go(func() error {
			for time.Since(began) < b.length {
				sent := time.Now()
				applied, unknown, err := c.add(sending, n)
				if err != nil {
					return err
				}
				took.Add(time.Since(sent))
				adds.Add(int64(applied))
				lost.Add(int64(unknown))
			}
			return nil
		})
	}
	if err := group.Wait(); err != nil {
		return result{}, fmt.Errorf("%s: %w", s.name, err)
	}
	count, seconds := float64(adds.Load()), time.Since(began).Seconds()
	r := result{
		perSecond: count / seconds, p50Ms: took.PercentileMs(50), p99Ms: took.PercentileMs(99),
		cassandraMicros: (b.cassandra.CPUSeconds() - cassandra) * 1e6 / count, nodeMicros: (nodeSeconds() - node) * 1e6 / count,
	}
	r.unknown = lost.Load()
	s.acknowledged, s.unknown = s.acknowledged+adds.Load(), s.unknown+r.unknown
	return r, s.check(ctx, max(n, mostCounters))
}

// mostCounters is among how many the rounds draw.
const mostCounters = 1000

// begin notes what the counters below n hold from a run before this one.
func (s *side) begin(ctx context.Context, n int) (err error) {
	if s.total != nil {
		s.acknowledged, err = s.total(ctx, n)
	}
	return err
}

// check compares the counters of a side with what was acknowledged. Adds whose outcome is
// unknown are in them or not.
func (s *side) check(ctx context.Context, n int) error {
	if s.total == nil {
		return nil
	}
	total, err := s.total(ctx, n)
	if err != nil {
		return fmt.Errorf("%s: read the counters: %w", s.name, err)
	}
	if total < s.acknowledged || total > s.acknowledged+s.unknown {
		return fmt.Errorf("%s: %d adds were acknowledged, %d are unknown, the counters hold %d", s.name, s.acknowledged, s.unknown, total)
	}
	return nil
}

func nameOf(n int) string { return fmt.Sprintf("cnt:%06d", n) }
