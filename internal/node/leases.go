package node

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu/internal/lease"
	"github.com/quipudb/quipu/internal/lease/detection"
)

// Lease states, as shown by GET /v1/nodes.
const (
	leaseHeld    = "held"
	leaseEnded   = "ended"
	leaseUnknown = "unknown" // the lease service is unavailable
)

const (
	// incarnationPollPeriod is how often a lease holder checks whether its incarnation has changed.
	incarnationPollPeriod = time.Second
	// startPollPeriod is how often a node without a lease checks whether an incarnation has started.
	startPollPeriod = 100 * time.Millisecond
)

// leaseManager holds this node's lease in etcd or ZooKeeper and watches the leases of all nodes.
// Requests never wait for it.
type leaseManager struct {
	service detection.Service
	node    string
	// incarnation returns the node's current incarnation; see storeBackend.Incarnation.
	incarnation func() (incarnation string, epoch uint64)
	logger      *slog.Logger

	stop         context.CancelFunc // nil before start
	wg           sync.WaitGroup
	superseded   atomic.Bool   // set permanently once a newer incarnation elsewhere holds the lease
	acquisitions atomic.Uint64 // number of leases acquired

	mu     sync.Mutex
	latest map[string]lease.Change // by node name; guarded by mu
}

// openLeases sets n.leases if a lease service is configured. The store must be open before the manager starts.
func (n *Node) openLeases(cluster string) error {
	if !n.cfg.Detection.External() {
		return nil
	}
	service, err := n.cfg.Detection.Open(cluster, n.logger)
	if err != nil {
		return err
	}
	n.leases = &leaseManager{
		service: service, node: n.cfg.NodeName, logger: n.logger, latest: make(map[string]lease.Change),
		incarnation: func() (string, uint64) { return n.store.Incarnation() },
	}
	return nil
}

func (m *leaseManager) start() {
	var ctx context.Context
	ctx, m.stop = context.WithCancel(context.Background())
	m.wg.Go(func() { m.hold(ctx) })
	m.wg.Go(func() { m.service.Watch(ctx, m.onChange) })
}

// close releases the lease and disconnects from the service.
func (m *leaseManager) close() {
	if m.stop != nil {
		m.stop()
		m.wg.Wait()
	}
	m.service.Close()
}

// hold holds a lease for each successive incarnation of the node. The store can start a new
// incarnation without a process restart.
func (m *leaseManager) hold(ctx context.Context) {
	for {
		if incarnation, epoch := m.incarnation(); epoch != 0 {
			err := m.holdIncarnation(ctx, incarnation, epoch)
			if errors.Is(err, lease.ErrSuperseded) {
				m.superseded.Store(true)
				m.logger.Error("a newer incarnation of this node holds the lease; reporting not ready",
					"node", m.node, "incarnation", incarnation)
				return
			}
		}
		select {
		case <-time.After(startPollPeriod):
		case <-ctx.Done():
			return
		}
	}
}

// holdIncarnation holds a lease until the incarnation changes, it is superseded, or ctx is done.
func (m *leaseManager) holdIncarnation(ctx context.Context, incarnation string, epoch uint64) error {
	holdCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	m.wg.Go(func() {
		defer cancel()
		for {
			if current, _ := m.incarnation(); current != incarnation {
				return
			}
			select {
			case <-time.After(incarnationPollPeriod):
			case <-holdCtx.Done():
				return
			}
		}
	})
	return lease.Hold(holdCtx, m, lease.Holder{Node: m.node, Incarnation: incarnation}, epoch)
}

// Acquire implements lease.Acquirer. It wraps the service in order to count and log acquisitions.
func (m *leaseManager) Acquire(ctx context.Context, h lease.Holder, epoch uint64) (lease.Lease, error) {
	l, err := m.service.Acquire(ctx, h, epoch)
	if err == nil && m.acquisitions.Add(1) > 1 {
		m.logger.Warn("reacquired lost lease", "incarnation", h.Incarnation)
	}
	return l, err
}

func (m *leaseManager) onChange(c lease.Change) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.latest[c.Node] = c
}

// Ended implements tablestore.Leases.
func (m *leaseManager) Ended(node, incarnation string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	c := m.latest[node]
	return c.Incarnation == incarnation && !c.Held && m.service.UnavailableFor() == 0
}

func leaseStateOf(c lease.Change) string {
	if c.Held {
		return leaseHeld
	}
	return leaseEnded
}

// state returns the state of a node's lease, or "" if m is nil.
func (m *leaseManager) state(node string) string {
	if m == nil {
		return ""
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.latest) == 0 || m.service.UnavailableFor() > 0 {
		return leaseUnknown
	}
	return leaseStateOf(m.latest[node]) // a node missing from m.latest has had no lease since the watch began
}

// collect reports the lease metrics. It does nothing if m is nil.
func (m *leaseManager) collect(emit emitFunc) {
	if m == nil {
		return
	}
	emit("quipu_leases_acquired_total", "Leases acquired by this node. Each after the first replaces a lost lease.",
		counter, float64(m.acquisitions.Load()))
	emit("quipu_lease_superseded", "1 if a newer incarnation of this node holds the lease.", gauge, boolToFloat(m.superseded.Load()))
	emit("quipu_lease_service_unavailable_seconds", "Duration of the current lease service outage, or 0.",
		gauge, m.service.UnavailableFor().Seconds())
	counts := map[string]int{leaseHeld: 0, leaseEnded: 0}
	m.mu.Lock()
	for _, c := range m.latest {
		counts[leaseStateOf(c)]++
	}
	m.mu.Unlock()
	for state, n := range counts {
		emit("quipu_leases", "Nodes by lease state, as last seen by this node.", gauge, float64(n), "state", state)
	}
}
