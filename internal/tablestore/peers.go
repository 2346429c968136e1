package tablestore

// A copy of the database, such as a restored backup, has the cluster ID of its original. Its heads and heartbeats name
// the original's nodes, which may still be running. A node on the copy must not send them requests, or a test on the
// copy would change the original's counts.
//
// Two nodes therefore talk only if each has found the other in its own database:
//
//   - The caller must have seen the other node write a heartbeat. In a copy, those rows never change.
//   - The other node must have read the caller's row.

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/network/peer"
	"github.com/quipudb/quipu/internal/tablestore/rpc"
	"github.com/quipudb/quipu/internal/tablestore/shard"
)

var errUnknownCaller = fmt.Errorf("%w: the caller has no heartbeat in this node's database", shard.ErrNotApplied)

// callPeer sends a request to another node, and returns the result of parseResponse.
func (s *Store) callPeer(ctx context.Context, to rpc.Endpoint, request []byte) ([]byte, error) {
	e := s.members.view().find(to.ID)
	if e == nil || e.lastSeen.IsZero() {
		return nil, fmt.Errorf("%w: no heartbeat of node %s has arrived yet", peer.ErrNotSent, to.Node)
	}
	if err := e.checkRelease(); err != nil {
		return nil, fmt.Errorf("%w: %v", peer.ErrNotSent, err) // without store.ErrIncompatible, which stops a node
	}
	return parseResponse(s.cfg.Transport.Call(ctx, to, request))
}

// handlePeer implements rpc.Handler.
func (s *Store) handlePeer(from uint64, request []byte) []byte {
	caller := s.members.view().find(from)
	if caller == nil {
		return errorResponse(errUnknownCaller)
	}
	if err := caller.checkRelease(); err != nil {
		return errorResponse(fmt.Errorf("%w: %v", shard.ErrNotApplied, err))
	}
	return s.server.handleRemote(from, request)
}

// isolationTimeouts is the number of failure timeouts after which a node that reaches no shard is isolated. It leaves
// time to find out that an owner which does not answer is dead.
const isolationTimeouts = 3

// isolationCheck finds out whether a node can reach no shard, while other nodes run them. Such a node would fail every
// request. It is safe for concurrent use.
type isolationCheck struct {
	store   *Store
	wakeups background.Signal // after each round

	mu      sync.Mutex
	reached time.Time // when the last check succeeded; zero before the first
	failure error     // of the last check that failed
}

func newIsolationCheck(s *Store) *isolationCheck {
	return &isolationCheck{store: s, wakeups: background.NewSignal(), failure: errors.New("no owner has answered yet")}
}

// err returns an error if the node is isolated, or has just started and has yet to reach an owner.
func (c *isolationCheck) err() error {
	c.mu.Lock()
	reached, failure := c.reached, c.failure
	c.mu.Unlock()
	if time.Since(reached) < isolationTimeouts*c.store.cfg.FailureTimeout || len(c.neededOwners()) == 0 {
		return nil
	}
	return fmt.Errorf("this node owns no shard, and cannot reach the nodes that do: %w", failure)
}

// neededOwners returns the other nodes that claim shards, unless this node runs one itself.
func (c *isolationCheck) neededOwners() (owners []member) {
	s := c.store
	if slices.ContainsFunc(s.owners, func(o *owner) bool { return o.running.Load() != nil }) {
		return nil
	}
	for _, e := range s.members.view().members {
		if e.ID != s.self.ID && !e.state.down() && len(e.Shards) > 0 {
			owners = append(owners, e)
		}
	}
	return owners
}

// run checks once per failure timeout, and after a failure in each round, until ctx is done.
func (c *isolationCheck) run(ctx context.Context) {
	for ctx.Err() == nil {
		err := c.reachAny(ctx, c.neededOwners())
		c.mu.Lock()
		if err == nil {
			c.reached = time.Now()
		} else {
			c.failure = err
		}
		c.mu.Unlock()
		if err == nil {
			background.Sleep(ctx, c.store.cfg.FailureTimeout)
		} else {
			c.wakeups.Wait(ctx)
		}
	}
}

// reachAny reads the ledger version of one shard from each owner, which every release supports. It returns nil if any
// owner answers, or if there are none.
func (c *isolationCheck) reachAny(ctx context.Context, owners []member) (err error) {
	var calls sync.WaitGroup
	defer calls.Wait()
	ctx, cancel := context.WithTimeout(ctx, c.store.cfg.FailureTimeout)
	defer cancel()
	round := c.store.members.view().round
	results := make(chan error, len(owners))
	for _, e := range owners {
		calls.Go(func() {
			index := e.Shards[round%uint64(len(e.Shards))] // one stalled shard must not decide
			_, err := c.store.callPeer(ctx, e.Endpoint, newRequest(opVersion, index))
			if err != nil {
				err = fmt.Errorf("node %s at %s: %w", e.Node, e.Addr, err)
			}
			results <- err
		})
	}
	for range owners {
		if err = <-results; err == nil {
			break
		}
	}
	return err
}
