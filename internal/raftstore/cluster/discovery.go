package cluster

import (
	"context"
	"fmt"
	"time"

	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/raftstore/replica"
)

// Discovery probes Config.JoinAddrs for members whose addresses have changed.
//
// A member that moves normally announces its new address when it connects to its peers. That fails if
// all members move at once, for example when a cluster restarts on different ports.
type Discovery struct {
	replica.Env
	replica    *replica.Replica
	membership *Membership
	peers      *Peers

	task background.Task
}

// Start starts the task, which sleeps until Wake.
func (d *Discovery) Start() {
	d.task = d.Config.Background.Start("discovery", background.Never, d.step)
}

// Wake probes the addresses once, in the background.
func (d *Discovery) Wake() { d.task.Wake() }

// step probes each address, and records it if it belongs to a member that has not been seen recently.
// The ticker triggers it periodically while no leader is known.
func (d *Discovery) step() time.Duration {
	moved := false
	for _, addr := range d.Config.JoinAddrs {
		ctx, cancel := context.WithTimeout(context.Background(), CommandTimeout)
		r, err := SendCommand(ctx, d.Config.Transport, addr, Command{Action: ActionIdentify})
		cancel()
		if err != nil || r.Cluster != d.replica.Node().Cluster || r.ID == 0 || r.ID == d.ID ||
			d.peers.SeenWithin(r.ID, AliveTimeout) {
			continue
		}
		moved = d.membership.announce(r.ID, addr, "") || moved
	}
	if moved {
		ref := d.replica.Acquire()
		defer ref.Release()
		d.membership.Refresh(ref.Ledger)
	}
	return background.Never
}

// CheckSplitCluster implements Store.CheckSplitCluster.
func (d *Discovery) CheckSplitCluster(ctx context.Context) error {
	if !d.membership.SoleVoter() {
		return nil // only a sole voter can accept writes without reaching its peers
	}
	ctx, cancel := context.WithTimeout(ctx, CommandTimeout)
	defer cancel()
	results := make(chan error, len(d.Config.JoinAddrs))
	for _, addr := range d.Config.JoinAddrs {
		go func() { results <- d.checkJoinAddr(ctx, addr) }()
	}
	for range d.Config.JoinAddrs {
		if err := <-results; err != nil {
			return err
		}
	}
	return nil
}

// checkJoinAddr returns ErrRejected if the node at addr shows that this sole voter must stop.
func (d *Discovery) checkJoinAddr(ctx context.Context, addr string) error {
	node := d.replica.Node()
	r, err := SendCommand(ctx, d.Config.Transport, addr, Command{Action: ActionIdentify})
	if err != nil || !r.HasLeader || r.Cluster == node.Cluster {
		return nil
	}
	if r.Cluster == node.ReplacedCluster {
		// The operator chose this node's data over that cluster's, so the old nodes are the ones to stop.
		d.Logger.Warn("replaced cluster is still running", "address", addr, "replaced_cluster", r.Cluster,
			"detail", "writes to that cluster are not counted here; stop all of its nodes, "+
				"move their data directories away, and keep them for the writes that they hold")
		return nil
	}
	return fmt.Errorf("%w: this node is the only voter of cluster %s, but the join address %s belongs to cluster %s; "+
		"to join that cluster, move this node's data directory away, and keep it for the writes that it holds",
		replica.ErrRejected, node.Cluster, addr, r.Cluster)
}
