package tablestore

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/network/peer"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/tablestore/table/tabletest"
	"github.com/quipudb/quipu/internal/testutil/storetest"
)

func TestRandomFaults(t *testing.T) {
	seeds := uint64(10)
	if testing.Short() {
		seeds = 2
	}
	runRandomFaults(t, 0, seeds)
}

// runRandomFaults runs clients on three nodes while it injects faults. The seed determines the faults of whole nodes.
// The faults of single calls also depend on the scheduler.
func runRandomFaults(t *testing.T, firstSeed, seeds uint64) {
	for seed := firstSeed; seed < firstSeed+seeds; seed++ {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			runCluster(t, func(c *cluster) {
				r := &randomRun{cluster: c, rng: rand.New(rand.NewPCG(seed, 0)), callRNG: rand.New(rand.NewPCG(seed, 1))}
				r.run()
			})
		})
	}
}

type randomRun struct {
	*cluster
	rng     *rand.Rand
	current [3]hook[*node]
	stopped atomic.Bool
	// counters has one element per shard. Half of the adds are calls that read and then set the counter. The adds to odd
	// shards have request IDs.
	counters [testShards]counterHistory

	callMu  sync.Mutex
	callRNG *rand.Rand
}

func (r *randomRun) intN(n int) int {
	r.callMu.Lock()
	defer r.callMu.Unlock()
	return r.callRNG.IntN(n)
}

// counterHistory checks a counter that is only incremented. Its operations are linearizable if the results of adds are
// unique, and each operation sees those that ended before it started, and no more adds than have started.
type counterHistory struct {
	mu sync.Mutex
	// started counts the adds, except those that were not applied. latest is the highest value that was returned.
	started, acknowledged, latest int64
	results                       map[int64]bool
}

// begin records the start of an add or a read, and returns the lowest valid result.
func (h *counterHistory) begin(delta int64) (lowest int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.started += delta
	return h.latest + delta
}

func (h *counterHistory) end(t *testing.T, delta, lowest, value int64, outcome quipu.Outcome) {
	h.mu.Lock()
	defer h.mu.Unlock()
	switch outcome {
	case quipu.NotApplied:
		h.started -= delta
	case quipu.Applied:
		if value < lowest || value > h.started || delta > 0 && h.results[value] {
			t.Errorf("operation with delta %d returned %d, want a value from %d to %d that no add has returned",
				delta, value, lowest, h.started)
		}
		h.results[value] = h.results[value] || delta > 0
		h.acknowledged, h.latest = h.acknowledged+delta, max(h.latest, value)
	}
}

func (r *randomRun) run() {
	for i := range r.current {
		r.current[i].set(r.start(fmt.Sprint("n", i)))
	}
	var clients sync.WaitGroup
	for shard := range testShards {
		r.counters[shard].results = make(map[int64]bool)
		for i := range r.current {
			clients.Go(func() { r.runClient(shard, i) })
		}
	}
	r.network.set(r.faultyNetwork)
	for range 12 {
		r.injectFault(r.rng.IntN(len(r.current)), time.Duration(r.rng.IntN(6000))*time.Millisecond)
	}
	r.network.set(nil)
	r.stopped.Store(true)
	clients.Wait()

	time.Sleep(maxAcquireBackoff + 2*settleTime)
	for shard := range testShards {
		h := &r.counters[shard]
		count, err := r.current[shard%len(r.current)].get().get(shard)
		if err != nil || h.acknowledged == 0 || count < h.acknowledged || count > h.started ||
			shard%2 == 1 && count != h.acknowledged {
			r.Errorf("shard %d has the count %d (%v) after %d acknowledged and %d unknown adds",
				shard, count, err, h.acknowledged, h.started-h.acknowledged)
		}
	}
}

func (r *randomRun) runClient(shard, index int) {
	h := &r.counters[shard]
	for i := 0; !r.stopped.Load(); i++ {
		time.Sleep(time.Duration(r.intN(400)) * time.Millisecond)
		n := r.current[index].get()
		if r.intN(3) == 0 {
			lowest := h.begin(0)
			if value, err := n.get(shard); err == nil {
				h.end(r.T, 0, lowest, value, quipu.Applied)
			}
			continue
		}
		op := n.addOp(shard)
		if shard%2 == 1 {
			op.Options = &store.Options{ID: store.RequestID{Key: fmt.Sprint(index, "/", i)}}
		}
		if r.intN(2) == 0 {
			op = storetest.Increment(op.Tenant, op.Name, 1).Op(op.Tenant, op.ID())
		}
		lowest := h.begin(1)
		result := n.submit(op)
		for retries := 0; !op.ID().IsZero() && result.Code != quipu.CodeOK; retries++ {
			if retries == 1000 {
				r.Errorf("shard %d is stuck: add = %s", shard, result.Code)
				return
			}
			time.Sleep(200 * time.Millisecond)
			result = r.current[index].get().submit(op)
		}
		h.end(r.T, 1, lowest, result.Value.Floor(), result.Outcome())
	}
}

// injectFault makes one node fail for the duration.
func (r *randomRun) injectFault(index int, duration time.Duration) {
	n := r.current[index].get()
	restart := func() { r.current[index].set(r.start(n.self.Node)) }
	switch r.rng.IntN(7) {
	case 0:
		n.kill()
		defer restart()
	case 1:
		n.StepDown()
		n.Close()
		defer restart()
	case 2:
		n.pause()
		defer n.resume()
	case 3:
		restart() // while the old process runs
		defer n.kill()
	case 4:
		n.wallOffset.set(time.Hour)
		defer n.wallOffset.set(0)
	case 5:
		n.database.set(loseAll)
		defer n.database.set(nil)
	case 6:
		n.database.set(r.faultyDatabase)
		defer n.database.set(nil)
	}
	time.Sleep(duration)
}

// later calls f after a random delay.
func (r *randomRun) later(f func()) {
	r.background.Go(func() {
		time.Sleep(time.Duration(r.intN(8000)) * time.Millisecond)
		f()
	})
}

func (r *randomRun) faultyNetwork(ctx context.Context, _ message, deliver func() []byte) ([]byte, error) {
	switch r.intN(40) {
	case 0:
		return nil, peer.ErrNotSent
	case 1:
		r.later(func() { deliver() })
		return nil, lose(ctx)
	case 2:
		deliver()
		return nil, lose(ctx)
	case 3, 4:
		deliver()
		return nil, peer.ErrNoResponse
	}
	return deliver(), nil
}

func (r *randomRun) faultyDatabase(_ context.Context, _ tabletest.Call, execute func()) error {
	switch r.intN(8) {
	case 0:
	case 1:
		execute()
	case 2:
		r.later(execute)
	default:
		execute()
		return nil
	}
	return tabletest.ErrInjected
}
