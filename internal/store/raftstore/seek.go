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

// Stray returns an error if the node is a cluster of its own while one that it was to join
// belongs to another, which has a leader: what clients count here would be missing there. Who
// does not answer in time does not count.
func (s *Store) Stray(ctx context.Context) error {
	if !s.Alone() {
		return nil // who hears no others of its cluster is not ready
	}
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	found := make(chan error, len(s.cfg.Others))
	for _, addr := range s.cfg.Others {
		go func() {
			r, err := call(ctx, s.cfg.Transport, addr, command{Do: doWho})
			if own := s.node().Cluster; err == nil && r.Led && r.Cluster != own {
				found <- fmt.Errorf("%w: this node is cluster %s by itself, and the one at %s, which it was to join, belongs to cluster %s: "+
					"one of them has to begin with an empty folder, or this one without --join", ErrRefused, own, addr, r.Cluster)
				return
			}
			found <- nil
		}()
	}
	for range s.cfg.Others {
		if err := <-found; err != nil {
			return err
		}
	}
	return nil
}

// seek is a step: it asks who is at Config.Others, and connects to members there that it
// does not hear otherwise. The ticker wakes it once in a while as long as no leader is
// known.
func (s *Store) seek() time.Duration {
	moved := false
	for _, addr := range s.cfg.Others {
		ctx, cancel := context.WithTimeout(context.Background(), askTimeout)
		r, err := call(ctx, s.cfg.Transport, addr, command{Do: doWho})
		cancel()
		if err != nil || r.Cluster != s.node().Cluster || r.ID == 0 || r.ID == s.id || s.heardWithin(r.ID, aliveWithin) {
			continue
		}
		s.peers.mu.Lock()
		moved = moved || s.peers.told[r.ID] != addr
		s.peers.told[r.ID] = addr
		s.peers.mu.Unlock()
	}
	if moved {
		s.parts.RLock()
		defer s.parts.RUnlock()
		s.membersChanged()
	}
	return background.Never
}
