package node

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu/internal/lease"
	"github.com/quipudb/quipu/internal/lease/detection"
)

// What a lease service tells of a node.
const (
	leaseHeld    = "held"
	leaseEnded   = "ended"
	leaseUnknown = "unknown" // the service does not answer
)

// lifePeriod is the time between two looks at which life the node has.
const lifePeriod = time.Second

// presence is the node's place among the leases where a service beside the cluster
// keeps them: it holds the node's own as long as the node runs, and sees all others.
// Counting never waits for it.
type presence struct {
	service detection.Service
	node    string
	// life returns the present life of the node and its epoch, 0 if it has not begun.
	life   func() (incarnation string, epoch uint64)
	logger *slog.Logger

	stop    context.CancelFunc // nil before start
	running sync.WaitGroup
	refused atomic.Bool // for good: the node has a later life elsewhere
	taken   atomic.Uint64

	mu   sync.Mutex
	seen map[string]string // leaseHeld or leaseEnded, by node
}

func newPresence(cfg *Config, cluster string, life func() (string, uint64)) (*presence, error) {
	service, err := cfg.Detection.Open(cluster, cfg.Logger)
	if err != nil {
		return nil, err
	}
	return &presence{service: service, node: cfg.NodeName, life: life, logger: cfg.Logger, seen: make(map[string]string)}, nil
}

func (p *presence) start() {
	var ctx context.Context
	ctx, p.stop = context.WithCancel(context.Background())
	p.running.Go(func() { p.hold(ctx) })
	p.running.Go(func() { p.service.Watch(ctx, p.see) })
}

// close gives the lease back.
func (p *presence) close() {
	if p.stop != nil {
		p.stop()
		p.running.Wait()
	}
	p.service.Close()
}

// hold holds a lease for the node's life, and for the next one if the store begins one
// in place.
func (p *presence) hold(ctx context.Context) {
	for {
		if incarnation, epoch := p.life(); epoch != 0 {
			err := p.holdLife(ctx, incarnation, epoch)
			if errors.Is(err, lease.ErrRefused) {
				p.refused.Store(true)
				p.logger.Error("not ready any more: a later start of this node holds its lease", "node", p.node, "incarnation", incarnation)
				return
			}
		}
		select {
		case <-time.After(lifePeriod / 10):
		case <-ctx.Done():
			return
		}
	}
}

// holdLife returns when the life is over, ctx ends, or the lease is refused.
func (p *presence) holdLife(ctx context.Context, incarnation string, epoch uint64) error {
	life, end := context.WithCancel(ctx)
	defer end()
	p.running.Go(func() {
		defer end()
		for now, _ := p.life(); now == incarnation; now, _ = p.life() {
			select {
			case <-time.After(lifePeriod):
			case <-life.Done():
				return
			}
		}
	})
	return lease.Hold(life, p, lease.Holder{Node: p.node, Incarnation: incarnation}, epoch)
}

// Take implements lease.Keeper for lease.Hold.
func (p *presence) Take(ctx context.Context, h lease.Holder, epoch uint64) (lease.Lease, error) {
	l, err := p.service.Take(ctx, h, epoch)
	if err == nil && p.taken.Add(1) > 1 {
		p.logger.Warn("took a new lease: the former one was lost", "incarnation", h.Incarnation)
	}
	return l, err
}

func (p *presence) see(c lease.Change) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.seen[c.Node] = leaseEnded
	if c.Held {
		p.seen[c.Node] = leaseHeld
	}
}

// of returns what is seen of a node's lease; nothing if there is no presence.
func (p *presence) of(node string) string {
	if p == nil {
		return ""
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.seen) == 0 || p.service.Silence() > 0 {
		return leaseUnknown
	}
	return cmp.Or(p.seen[node], leaseEnded) // long before this node began to look
}

// read tells the metrics.
func (p *presence) read(emit emit) {
	if p == nil {
		return
	}
	emit("quipu_leases_taken_total", "Leases that this node has taken for itself; each but the first for one that was lost.", total, float64(p.taken.Load()))
	emit("quipu_lease_refused", "1 if a later start of this node holds its lease.", gauge, oneIf(p.refused.Load()))
	emit("quipu_lease_service_silence_seconds", "How long what keeps the leases has not answered, 0 while it does.", gauge, p.service.Silence().Seconds())
	states := map[string]int{leaseHeld: 0, leaseEnded: 0}
	p.mu.Lock()
	for _, state := range p.seen {
		states[state]++
	}
	p.mu.Unlock()
	for state, n := range states {
		emit("quipu_leases", "Nodes by the state of their lease, as this one saw it last.", gauge, float64(n), "state", state)
	}
}
