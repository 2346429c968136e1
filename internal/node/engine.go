package node

import (
	"context"
	"fmt"
	"io"

	"github.com/quipudb/quipu/internal/api/httpapi"
	"github.com/quipudb/quipu/internal/node/nodecounter"
	"github.com/quipudb/quipu/internal/store"
)

// engine is the store under a node, with what a node tells of it and lets people do
// with it. There are two: the embedded store (raft.go), and one in a database that
// others run (tables.go).
type engine interface {
	store.Store
	// Ready returns nil while the store serves, else why not.
	Ready() error
	// StepDown gives away what others would miss once the node has stopped.
	StepDown()
	// Life tells this start of the node, and a number that later ones exceed, 0 if it has
	// not begun.
	Life() (incarnation string, epoch uint64)
	// Close ends the store. Nothing is submitted any more.
	Close() error

	about() httpapi.About
	metrics() []reader
	nodes() []httpapi.Node
	removeNode(ctx context.Context, name string) error
	transferTo(ctx context.Context, name string) error
	backup(ctx context.Context, w io.Writer) error
	tenantMode(ctx context.Context, tenant string) (string, error)
	setTenantMode(ctx context.Context, tenant, mode string) error
}

// openStore opens the store that the configuration names.
func (n *Node) openStore(ctx context.Context) error {
	if n.cfg.Database != nil {
		return n.openTables(ctx)
	}
	return n.openRaft(ctx)
}

// refuse is the answer to what this kind of store does not do.
func refuse(what, instead string) error {
	return fmt.Errorf("%w: %s: %s", httpapi.ErrRefused, what, instead)
}

// Nodes, and the methods below, implement httpapi's Cluster and Tenants.
func (n *Node) Nodes() []httpapi.Node {
	nodes := n.store.nodes()
	for i := range nodes {
		nodes[i].Lease = n.presence.of(nodes[i].Name)
	}
	return nodes
}

// NodeCounters reads the counters of any node, alive or dead.
func (n *Node) NodeCounters(ctx context.Context, from store.Reader, name string) (map[string]int64, error) {
	return nodecounter.Lifetime(ctx, from, name)
}

// RemoveNode takes a node out of the cluster for good.
func (n *Node) RemoveNode(ctx context.Context, name string) error {
	return n.store.removeNode(ctx, name)
}

// TransferTo makes a node the leader.
func (n *Node) TransferTo(ctx context.Context, name string) error {
	return n.store.transferTo(ctx, name)
}

// Backup writes all that was acknowledged before the call.
func (n *Node) Backup(ctx context.Context, w io.Writer) error { return n.store.backup(ctx, w) }

// TenantMode tells how a tenant's counters are kept.
func (n *Node) TenantMode(ctx context.Context, tenant string) (string, error) {
	return n.store.tenantMode(ctx, tenant)
}

// SetTenantMode chooses it.
func (n *Node) SetTenantMode(ctx context.Context, tenant, mode string) error {
	return n.store.setTenantMode(ctx, tenant, mode)
}
