package node

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/lease"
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

// leaseManager holds this node's lease in etcd or ZooKeeper and polls the leases of all nodes.
// Requests never wait for it.
type leaseManager struct {
	service    lease.Service
	pollPeriod time.Duration
	node       string
	// incarnation returns the node's current incarnation; see storeBackend.Incarnation.
	incarnation func() (incarnation string, epoch uint64)
	logger      *slog.Logger
	// outlastsNewer makes the node wait for its lease instead of being superseded. On a table store, the newer
	// incarnation may run on a copy of the database. Only its heartbeats show that it replaces this node.
	outlastsNewer bool

	stop         context.CancelFunc // nil before start
	wg           sync.WaitGroup
	superseded   atomic.Bool   // set permanently once a newer incarnation elsewhere holds the lease
	acquisitions atomic.Uint64 // number of leases acquired

	mu          sync.Mutex        // guards the fields below
	holders     map[string]string // by node name, the incarnations that held a lease at the last poll
	lastHolders map[string]string // like holders, but keeps a node after its lease has ended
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
		service: service, pollPeriod: n.cfg.Detection.PollPeriod(), node: n.cfg.NodeName, logger: n.logger,
		lastHolders: make(map[string]string), outlastsNewer: n.cfg.Database != nil,
		incarnation: func() (string, uint64) { return n.store.Incarnation() },
	}
	return nil
}

func (m *leaseManager) start() {
	var ctx context.Context
	ctx, m.stop = context.WithCancel(context.Background())
	m.wg.Go(func() { m.hold(ctx) })
	m.wg.Go(func() {
		for range background.Every(ctx, m.pollPeriod) {
			m.poll(ctx)
		}
	})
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
	for range background.Every(ctx, startPollPeriod) {
		incarnation, epoch := m.incarnation()
		if epoch == 0 || !errors.Is(m.holdIncarnation(ctx, incarnation, epoch), lease.ErrSuperseded) {
			continue
		}
		if m.outlastsNewer {
			background.Sleep(ctx, incarnationPollPeriod)
			continue
		}
		m.superseded.Store(true)
		m.logger.Error("a newer incarnation of this node holds the lease; reporting not ready",
			"node", m.node, "incarnation", incarnation)
		return
	}
}

// holdIncarnation holds a lease until the incarnation changes, it is superseded, or ctx is done.
func (m *leaseManager) holdIncarnation(ctx context.Context, incarnation string, epoch uint64) error {
	holdCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	m.wg.Go(func() {
		defer cancel()
		for range background.Every(holdCtx, incarnationPollPeriod) {
			if current, _ := m.incarnation(); current != incarnation {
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

// poll lists the leases. If that fails, it keeps the previous list, so that an outage ends no lease.
func (m *leaseManager) poll(ctx context.Context) {
	holders, err := m.service.List(ctx)
	if err != nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.holders = holders
	maps.Copy(m.lastHolders, holders)
}

// Ended implements tablestore.Leases.
func (m *leaseManager) Ended(node, incarnation string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.lastHolders[node] == incarnation && m.holders[node] == "" && m.service.UnavailableFor() == 0
}

// state returns the state of a node's lease, or "" if m is nil.
func (m *leaseManager) state(node string) string {
	if m == nil {
		return ""
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case len(m.lastHolders) == 0, m.service.UnavailableFor() > 0:
		return leaseUnknown
	case m.holders[node] != "":
		return leaseHeld
	}
	return leaseEnded
}

// collect reports the lease metrics. It does nothing if m is nil.
func (m *leaseManager) collect(emit emitFunc) {
	if m == nil {
		return
	}
	emit("quipu_leases_acquired_total", "Leases acquired by this node. Each after the first replaces a lost lease.",
		counter, float64(m.acquisitions.Load()))
	emit("quipu_lease_superseded", "1 if a newer incarnation of this node holds the lease.", gauge,
		boolToFloat(m.superseded.Load()))
	emit("quipu_lease_service_unavailable_seconds", "Duration of the current lease service outage, or 0.",
		gauge, m.service.UnavailableFor().Seconds())
	m.mu.Lock()
	held, ended := len(m.holders), len(m.lastHolders)-len(m.holders)
	m.mu.Unlock()
	const help = "Nodes by lease state, as last seen by this node."
	emit("quipu_leases", help, gauge, float64(held), "state", leaseHeld)
	emit("quipu_leases", help, gauge, float64(ended), "state", leaseEnded)
}
