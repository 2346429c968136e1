package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"syscall"
	"time"

	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/network/peer"
	"github.com/quipudb/quipu/internal/tablestore"
)

const (
	// identifyRequest asks for the name of the node at a peer address.
	identifyRequest = "identify/1"

	peerCheckPeriod  = 500 * time.Millisecond
	peerCheckTimeout = 2 * time.Second
	// unreachableAfter is the number of failed checks after which a node is reported. Each must follow a new
	// heartbeat, so that a node that has just exited is not reported.
	unreachableAfter = 4
)

// handleTableCall handles the peer calls of a table store node that are not for the store.
func (n *Node) handleTableCall(request []byte) (response []byte, ok bool) {
	if string(request) == identifyRequest {
		return []byte(n.cfg.NodeName), true
	}
	return n.cursors.HandleCall(request)
}

// startPeerCheck runs a peerCheck until the node closes or fails the check.
func (n *Node) startPeerCheck(st *tablestore.Store) {
	_, epoch := st.Incarnation()
	check := &peerCheck{self: n.cfg.NodeName, epoch: epoch, call: n.peers.Call, logger: n.logger}
	n.background.Start("peer check", peerCheckPeriod, func() time.Duration {
		if err := check.step(st.Nodes()); err != nil {
			n.fail(configError{err})
			return background.Never
		}
		return peerCheckPeriod
	})
}

// peerCheck verifies that this node can connect to each live node once. Table store nodes join through the
// database, so wrong peer settings would otherwise only show as requests that time out.
type peerCheck struct {
	self   string
	epoch  uint64
	call   func(ctx context.Context, addr string, request []byte) ([]byte, error)
	logger *slog.Logger

	peers      map[string]*peerStatus // by incarnation
	reachedAny bool
}

type peerStatus struct {
	tablestore.Node // as of the last check
	reached         bool
	failures        int
	err             error // see record
}

// record stores the result of a check. A failure that proves nothing, such as a timeout, does not replace a conflict.
func (p *peerStatus) record(err error) {
	_, hadConflict := diagnosePeer(p.Peer, p.err)
	if _, conflict := diagnosePeer(p.Peer, err); err == nil || conflict || !hadConflict {
		p.err = err
	}
}

// step checks the live nodes that have not been reached yet, and logs those that stay unreachable. It returns
// an error if this node should leave the cluster: it has never reached any node, and its settings conflict
// with those of a node that started earlier.
func (c *peerCheck) step(nodes []tablestore.Node) error {
	previous := c.peers
	c.peers = make(map[string]*peerStatus)
	var checked []*peerStatus
	var calls sync.WaitGroup
	for _, n := range nodes {
		if n.Name == c.self || n.State != tablestore.NodeAlive {
			continue
		}
		p := previous[n.Incarnation]
		if p == nil {
			p = new(peerStatus)
		}
		c.peers[n.Incarnation] = p
		if !p.reached && p.failures < unreachableAfter && n.LastSeen.After(p.LastSeen) {
			p.Node, checked = n, append(checked, p)
			calls.Go(func() { p.record(c.identify(n)) })
		}
	}
	calls.Wait()

	for _, p := range checked {
		p.reached = p.err == nil
		c.reachedAny = c.reachedAny || p.reached
	}
	for _, p := range checked {
		if p.reached {
			continue
		}
		if p.failures++; p.failures < unreachableAfter {
			continue
		}
		remedy, conflict := diagnosePeer(p.Peer, p.err)
		if conflict && !c.reachedAny && p.Epoch < c.epoch {
			return fmt.Errorf("cannot connect to node %s at %s: %w; %s", p.Name, p.Peer, p.err, remedy)
		}
		c.logger.Error("cannot connect to a live node", "name", p.Name, "addr", p.Peer, "error", p.err, "remedy", remedy)
	}
	return nil
}

var errOtherNode = errors.New("another node is listening on that address")

// identify returns an error unless n responds at its peer address.
func (c *peerCheck) identify(n tablestore.Node) error {
	ctx, cancel := context.WithTimeout(context.Background(), peerCheckTimeout)
	defer cancel()
	name, err := c.call(ctx, n.Peer, []byte(identifyRequest))
	if err == nil && string(name) != n.Name {
		return errOtherNode
	}
	return err
}

// diagnosePeer returns the remedy for a failure to connect to addr. conflict is true if the cause must be the
// nodes' settings, rather than the network or a slow machine.
func diagnosePeer(addr string, err error) (remedy string, conflict bool) {
	const setPeer = "nodes on different machines each need --peer with an address that the others can reach, " +
		"and --peer-secret-file"
	host, _, _ := net.SplitHostPort(addr)
	switch {
	case errors.Is(err, peer.ErrMismatch):
		return "give all nodes the same --peer-secret-file, or certificates from the same --peer-ca", true
	case errors.Is(err, errOtherNode), errors.Is(err, peer.ErrNoCredentials):
		return setPeer, true
	case net.ParseIP(host).IsLoopback() || host == "localhost":
		return setPeer, errors.Is(err, syscall.ECONNREFUSED)
	}
	return "check the node's --peer and --advertise-peer, and the firewall", false
}
