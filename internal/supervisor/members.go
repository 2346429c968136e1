package supervisor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/quipudb/quipu/internal/lease/detection"
	"github.com/quipudb/quipu/internal/wire"
)

// MemberClient fetches a cluster's node list, GET /v1/nodes. It is not safe for concurrent use.
type MemberClient struct {
	client  *http.Client
	timeout time.Duration
	addrs   []string // in the order to try them
}

// NewMemberClient returns a client for the nodes at the given HTTP addresses (host:port). The timeout limits how long
// a hung node can delay trying the next node.
func NewMemberClient(timeout time.Duration, addrs []string) *MemberClient {
	return &MemberClient{client: newHTTPClient(), timeout: timeout, addrs: slices.Clone(addrs)}
}

// Fetch returns the list from the first node that has a reliable view. The next call tries the leader first, because
// its view is the most recent.
func (c *MemberClient) Fetch(ctx context.Context) (*wire.Nodes, error) {
	errs := []error{errors.New("cannot fetch the membership from any node")}
	for i, addr := range c.addrs {
		membership, err := getJSON[wire.Nodes](ctx, c.client, c.timeout, addr, "/v1/nodes")
		if err == nil && lostLeader(membership) {
			err = errors.New("no known leader")
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", addr, err))
			continue
		}
		if leader := slices.Index(c.addrs, findMember(membership, membership.Leader).HTTP); leader >= 0 {
			i = leader
		}
		c.addrs[0], c.addrs[i] = c.addrs[i], c.addrs[0]
		return membership, nil
	}
	return nil, errors.Join(errs...)
}

// lostLeader reports whether the responding node should have a leader but has none. Its view is then
// unreliable, because it may consider all other nodes dead. Table store nodes never have a leader, and
// read liveness from the database.
func lostLeader(m *wire.Nodes) bool {
	return m.Leader == "" && !slices.ContainsFunc(m.Nodes, func(n wire.Node) bool { return n.Role == wire.RoleMember })
}

// findMember returns the named node, or the zero Node if it is not a member.
func findMember(m *wire.Nodes, name string) wire.Node {
	if i := slices.IndexFunc(m.Nodes, func(n wire.Node) bool { return n.Name == name }); i >= 0 {
		return m.Nodes[i]
	}
	return wire.Node{}
}

// Lease states of a child's current process. Without etcd or ZooKeeper, a node holds a lease for as long as the
// cluster lists it as alive.
const (
	leaseUnknown   = iota // no lease seen yet
	leaseHeld             // the process holds a lease
	leaseSuspected        // the process has lost its lease
)

// observeLease applies the failure detector's verdict in the child's entry of the node list. A lost lease alone never
// kills a node; see maxFailures. The state "unknown", as in an outage of the lease service, changes nothing.
func (c *child) observeLease(member wire.Node) {
	switch cmp.Or(member.Lease, member.State, "removed") {
	case "held", "alive":
		if c.leaseHolder == member.Incarnation {
			return // after a restart, this may still be the lease of the previous process
		}
		c.leaseHolder = member.Incarnation
		if c.leaseState.Swap(leaseHeld) == leaseSuspected {
			c.record(EventAlive, "the failure detector considers it alive again", nil)
		}
		c.updateStatus(func(p *ProgramStatus) { p.Incarnation = member.Incarnation })
	case "ended", "dead", "stopped", "removed":
		c.leaseHolder = ""
		// While a process is starting, the verdict may be about its predecessor.
		if c.wasReady.Load() && c.leaseState.CompareAndSwap(leaseHeld, leaseSuspected) {
			c.record(EventSuspected, "the failure detector considers it dead; it will be killed if health checks also fail", nil)
		}
	}
}

// maxFailures returns the number of consecutive failed health checks at which the process is killed.
func (c *child) maxFailures() int {
	cfg := &c.supervisor.cfg
	switch {
	case c.leaseState.Load() != leaseSuspected:
		return cfg.Timing.HealthFailures
	case cfg.Detection == detection.Membership:
		return 1
	}
	// An outage of etcd or ZooKeeper can expire all leases at once, so one slow health check must not kill a node.
	return min(2, cfg.Timing.HealthFailures)
}
