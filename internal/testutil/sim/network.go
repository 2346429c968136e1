package sim

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/quipudb/quipu/internal/ledger/format"
)

// handler mirrors peer.Handler. It is implemented by raftstore.StartupHandler and raftstore.Store.
type handler interface {
	Hello(to uint64) []byte
	HandleHello(hello []byte) (from uint64, err error)
	HelloRejected(to uint64, reason string)
	ConnectionChanged(from uint64, connected bool)
	Receive(from uint64, kind uint8, payload []byte, more bool)
	HandleCall(ctx context.Context, request []byte) ([]byte, error)
}

// network holds the current network conditions. As in package peer, each node dials each of its peers,
// sends a hello, and uses that connection only for sending.
type network struct {
	latency, jitter                      time.Duration
	dropRate, duplicateRate, reorderRate int                // per 1,000 messages
	blocked                              map[route]struct{} // routes that drop all traffic
}

type route struct{ from, to string }

// connection carries messages in one direction between two processes.
type connection struct {
	from, to    *process
	senderID    uint64 // the sender's Raft ID
	closed      bool
	lastArrival time.Duration // arrival time of the latest in-order message
	inbox       []message
	busy        bool // the receiver is handling a message
}

type message struct {
	kind     uint8
	payload  []byte
	checksum uint64 // of payload at Send, to detect later modification
}

// link is a process's outbound state for one peer.
type link struct {
	addr       string
	connection *connection
	queued     []message // waiting for Flush
	dialing    bool
}

func (n *network) isBlocked(from, to string) bool {
	_, blocked := n.blocked[route{from, to}]
	return blocked
}

func (s *Sim) latency() time.Duration {
	return s.net.latency + time.Duration(s.rng.Int64N(int64(s.net.jitter)+1))
}

// SetPeers implements replica.Transport.
func (p *process) SetPeers(peers map[uint64]string) {
	for _, id := range slices.Sorted(maps.Keys(p.links)) {
		out := p.links[id]
		if addr, ok := peers[id]; ok && addr == out.addr {
			continue
		}
		if out.connection != nil {
			out.connection.closed = true
		}
		delete(p.links, id)
		if _, ok := peers[id]; !ok {
			for _, c := range p.accepted {
				c.closed = c.closed || c.senderID == id
			}
		}
	}
	for _, id := range slices.Sorted(maps.Keys(peers)) {
		if p.links[id] == nil {
			p.links[id] = &link{addr: peers[id]}
			p.connect(id, 0)
		}
	}
}

// connect dials a peer after delay, and retries until it succeeds. The three nested events are the
// dial, the arrival of the hello, and the arrival of the response.
func (p *process) connect(id uint64, delay time.Duration) {
	s, out := p.node.sim, p.links[id]
	if out == nil || out.dialing {
		return // no longer a peer, or already dialing
	}
	out.dialing = true
	retry := func(delay time.Duration) {
		out.dialing = false
		p.connect(id, delay/2+time.Duration(s.rng.Int64N(int64(delay))))
	}
	alive := func() bool { return !p.dead && p.links[id] == out }
	s.after(delay+s.latency(), func() {
		if !alive() {
			return
		}
		peer := s.processAt(out.addr)
		if peer == nil || s.net.isBlocked(p.node.name, peer.node.name) || s.net.isBlocked(peer.node.name, p.node.name) {
			retry(200 * time.Millisecond)
			return
		}
		hello, release := p.handler.Hello(id), format.MaxVersion
		s.after(s.latency(), func() {
			// An upgrade switches all nodes at once, so no hello of the old release may arrive after that.
			if peer.dead || !alive() || release != format.MaxVersion {
				retry(50 * time.Millisecond)
				return
			}
			from, err := peer.handler.HandleHello(hello)
			if err != nil {
				s.logf("%s rejected hello from %s: %v", peer.node.name, p.node.name, err)
				s.after(s.latency(), func() {
					if alive() {
						p.handler.HelloRejected(id, err.Error())
						retry(time.Second)
					}
				})
				return
			}
			c := &connection{from: p, to: peer, senderID: from}
			peer.accepted = append(slices.DeleteFunc(peer.accepted, func(c *connection) bool { return c.closed }), c)
			peer.handler.ConnectionChanged(from, true)
			s.after(s.latency(), func() {
				out.dialing = false
				if alive() {
					out.connection = c
				}
			})
		})
	})
}

// resetConnection closes the connection from p to a node. The receiver notices after the messages in
// flight, unless the route is blocked now. If p is still running, it redials.
func (p *process) resetConnection(to *node) {
	s := p.node.sim
	for _, id := range slices.Sorted(maps.Keys(p.links)) {
		out := p.links[id]
		c := out.connection
		if out.addr != to.name || c == nil || c.closed || s.net.isBlocked(p.node.name, to.name) {
			continue
		}
		out.connection = nil
		s.after(max(c.lastArrival-s.now, 0)+s.latency(), func() {
			if !c.closed && !c.to.dead {
				c.closed = true
				c.to.handler.ConnectionChanged(c.senderID, false)
			}
			p.connect(id, 10*time.Millisecond)
		})
	}
}

// resetConnections closes all connections from p, as the operating system does when a process exits.
func (p *process) resetConnections() {
	for _, n := range p.node.sim.nodes {
		p.resetConnection(n)
	}
}

// Send implements replica.Transport.
func (p *process) Send(to uint64, kind uint8, payload []byte) {
	out := p.links[to]
	if p.dead || out == nil {
		return
	}
	if c := out.connection; c == nil || c.closed || c.to.dead {
		out.connection = nil
		p.connect(to, 10*time.Millisecond)
		return
	}
	out.queued = append(out.queued, message{kind, payload, xxhash.Sum64(payload)})
}

// Flush implements replica.Transport.
func (p *process) Flush() {
	if p.dead {
		return
	}
	for _, id := range slices.Sorted(maps.Keys(p.links)) {
		out := p.links[id]
		for _, m := range out.queued {
			p.node.sim.transmit(out.connection, m)
		}
		clear(out.queued)
		out.queued = out.queued[:0]
	}
}

// transmit schedules the delivery of a message, which may be dropped, reordered or duplicated.
func (s *Sim) transmit(c *connection, m message) {
	if term := grantedVote(m); term != 0 && c != nil {
		c.from.node.votedTerm = term
		if onVote := c.from.onVote; onVote != nil {
			c.from.onVote = nil
			s.after(0, func() { onVote(c.to.node) })
		}
	}
	chance := func(rate int) bool { return rate > 0 && s.rng.IntN(1000) < rate }
	if c == nil || chance(s.net.dropRate) {
		return
	}
	at := c.to.node.nextRun(max(c.lastArrival, s.now+s.latency()))
	if (c.from.node.lossy || c.to.node.lossy) && s.chance(30) {
		at = max(at, s.now+s.between(50*time.Millisecond, 600*time.Millisecond)) // TCP retransmits the message
	}
	if chance(s.net.reorderRate) {
		at += time.Duration(s.rng.Int64N(int64(20*s.net.latency + time.Millisecond)))
	} else {
		c.lastArrival = at
	}
	s.push(event{at: at, run: func() { s.deliver(c, m) }})
	if chance(s.net.duplicateRate) {
		s.after(at-s.now+s.latency(), func() { s.deliver(c, m) })
	}
}

// deliver passes a message to the receiver. Messages on one connection are handled sequentially.
func (s *Sim) deliver(c *connection, m message) {
	from, to := c.from.node.name, c.to.node.name
	if c.closed || c.to.dead || s.net.isBlocked(from, to) {
		return
	}
	if xxhash.Sum64(m.payload) != m.checksum {
		s.fail("%s modified a message after sending it to %s (kind %d)", from, to, m.kind)
		return
	}
	c.inbox = append(c.inbox, m)
	if c.busy {
		return
	}
	c.busy, s.running.peerWork = true, true
	for len(c.inbox) > 0 && !c.to.dead && !c.closed {
		m := c.inbox[0]
		c.inbox = c.inbox[1:]
		s.messages++
		if m.kind == kindChunk {
			// Snapshot contents are nondeterministic, because Pebble stores real creation times in its
			// files.
			s.addToDigest(uint64(m.kind), uint64(len(m.payload)))
		} else {
			s.addToDigest(uint64(m.kind), m.checksum)
		}
		if s.log != nil {
			s.logf("%s -> %s: %s", from, to, describe(m))
		}
		c.to.handler.Receive(c.senderID, m.kind, bytes.Clone(m.payload), len(c.inbox) > 0)
	}
	c.busy = false
}

var errUnreachable = errors.New("peer unreachable")

// Call implements replica.Transport.
func (p *process) Call(ctx context.Context, addr string, request []byte) ([]byte, error) {
	s := p.node.sim
	peer := s.processAt(addr)
	lost := func() bool { return s.net.dropRate > 0 && s.rng.IntN(1000) < s.net.dropRate }
	if p.dead || peer == nil || s.net.isBlocked(p.node.name, peer.node.name) || lost() {
		return nil, errUnreachable
	}
	response, err := peer.handler.HandleCall(ctx, request)
	if s.net.isBlocked(peer.node.name, p.node.name) || peer.dead || lost() {
		return nil, errUnreachable
	}
	return response, err
}
