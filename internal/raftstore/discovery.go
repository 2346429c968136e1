package raftstore

import (
	"context"
	"fmt"
	"time"

	"github.com/quipudb/quipu/internal/background"
)

// discovery probes Config.JoinAddrs for members whose addresses have changed.
//
// A member that moves normally announces its new address when it connects to its peers. That fails if
// all members move at once, for example when a cluster restarts on different ports.
type discovery struct {
	env
	replica    *replica
	membership *membership
	peers      *peerTable

	task background.Task
}

func (d *discovery) start() {
	d.task = d.cfg.Background.Start("discovery", background.Never, d.step)
}

func (d *discovery) wake() { d.task.Wake() }

// step probes each address, and records it if it belongs to a member that has not been seen recently.
// The ticker triggers it periodically while no leader is known.
func (d *discovery) step() time.Duration {
	moved := false
	for _, addr := range d.cfg.JoinAddrs {
		ctx, cancel := context.WithTimeout(context.Background(), commandTimeout)
		r, err := sendCommand(ctx, d.cfg.Transport, addr, command{Action: actionIdentify})
		cancel()
		if err != nil || r.Cluster != d.replica.node().Cluster || r.ID == 0 || r.ID == d.id || d.peers.seenWithin(r.ID, aliveTimeout) {
			continue
		}
		moved = d.membership.announce(r.ID, addr, "") || moved
	}
	if moved {
		ref := d.replica.Acquire()
		defer ref.Release()
		d.membership.refresh(ref.Ledger)
	}
	return background.Never
}

// checkSplitCluster implements Store.CheckSplitCluster.
func (d *discovery) checkSplitCluster(ctx context.Context) error {
	if !d.membership.SoleVoter() {
		return nil // only a sole voter can accept writes without reaching its peers
	}
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	results := make(chan error, len(d.cfg.JoinAddrs))
	for _, addr := range d.cfg.JoinAddrs {
		go func() { results <- d.checkJoinAddr(ctx, addr) }()
	}
	for range d.cfg.JoinAddrs {
		if err := <-results; err != nil {
			return err
		}
	}
	return nil
}

// checkJoinAddr returns ErrRejected if the node at addr shows that this sole voter must stop.
func (d *discovery) checkJoinAddr(ctx context.Context, addr string) error {
	node := d.replica.node()
	r, err := sendCommand(ctx, d.cfg.Transport, addr, command{Action: actionIdentify})
	if err != nil || !r.HasLeader || r.Cluster == node.Cluster {
		return nil
	}
	if r.Cluster == node.ReplacedCluster {
		// The operator chose this node's data over that cluster's, so the old nodes are the ones to stop.
		d.logger.Warn("replaced cluster is still running", "address", addr, "replaced_cluster", r.Cluster,
			"detail", "writes to that cluster are not counted here; stop all of its nodes, "+
				"move their data directories away, and keep them for the writes that they hold")
		return nil
	}
	return fmt.Errorf("%w: this node is the only voter of cluster %s, but the join address %s belongs to cluster %s; "+
		"to join that cluster, move this node's data directory away, and keep it for the writes that it holds",
		ErrRejected, node.Cluster, addr, r.Cluster)
}
