package raftstore

import (
	"context"
	"fmt"
	"time"

	"github.com/quipudb/quipu/internal/background"
)

// A member that has moved tells the others where it is when it connects to them. Where
// all have moved at once, as when a cluster gets other ports, none finds another one, and
// each asks at the addresses that it was started with.
type discovery struct {
	env
	replica    *replica
	membership *membership
	peers      *peerTable

	task background.Task
}

func (d *discovery) start() {
	d.task = d.cfg.Background.Start("find members that have moved", background.Never, d.step)
}

func (d *discovery) wake() { d.task.Wake() }

// step is a step: it asks who is at Config.Others, and connects to members there that it
// does not hear otherwise. The ticker wakes it once in a while as long as no leader is
// known.
func (d *discovery) step() time.Duration {
	moved := false
	for _, addr := range d.cfg.Others {
		ctx, cancel := context.WithTimeout(context.Background(), askTimeout)
		r, err := call(ctx, d.cfg.Transport, addr, command{Do: doWho})
		cancel()
		if err != nil || r.Cluster != d.replica.node().Cluster || r.ID == 0 || r.ID == d.id || d.peers.seenWithin(r.ID, aliveWithin) {
			continue
		}
		moved = d.membership.announce(r.ID, addr, "") || moved
	}
	if moved {
		d.replica.mu.RLock()
		defer d.replica.mu.RUnlock()
		d.membership.refresh()
	}
	return background.Never
}

// checkSplitCluster implements Store.CheckSplitCluster.
func (d *discovery) checkSplitCluster(ctx context.Context) error {
	if !d.membership.soleVoter.Load() {
		return nil // who hears no others of its cluster is not ready
	}
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	found := make(chan error, len(d.cfg.Others))
	for _, addr := range d.cfg.Others {
		go func() {
			r, err := call(ctx, d.cfg.Transport, addr, command{Do: doWho})
			if own := d.replica.node().Cluster; err == nil && r.Led && r.Cluster != own {
				found <- fmt.Errorf("%w: this node is cluster %s by itself, and the one at %s, which it was to join, belongs to cluster %s: "+
					"one of them has to begin with an empty folder, or this one without --join", ErrRefused, own, addr, r.Cluster)
				return
			}
			found <- nil
		}()
	}
	for range d.cfg.Others {
		if err := <-found; err != nil {
			return err
		}
	}
	return nil
}
