package sim

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/cespare/xxhash/v2"
)

// handler is what raftstore's Lobby and Store implement for the transport.
type handler interface {
	Hello(to uint64) []byte
	Greet(hello []byte) (from uint64, err error)
	Refused(to uint64, reason string)
	Receive(from uint64, kind uint8, payload []byte, more bool)
	Answer(ctx context.Context, request []byte) ([]byte, error)
}

// network says how messages fare. Like package peer, each node opens a connection
// to each of its peers, introduces itself, and only sends on it.
type network struct {
	latency, jitter       time.Duration
	lose, double, overtak int              // of 1,000 messages
	cuts                  map[way]struct{} // nothing gets from one node to the other
}

type way struct{ from, to string }

// connection carries messages from one life of a node to one of another.
type connection struct {
	from, to *life
	as       uint64 // the raft id of from
	closed   bool
	last     time.Duration // when the last message arrives
	inbox    []message
	busy     bool // the receiver works on one
}

type message struct {
	kind    uint8
	payload []byte
	sum     uint64 // of the payload when it was sent
}

// link is a peer to which a life keeps a connection.
type link struct {
	addr       string
	connection *connection
	queued     []message // sent, not flushed
	trying     bool
}

func (n *network) cut(from, to string) bool {
	_, cut := n.cuts[way{from, to}]
	return cut
}

func (s *Sim) latency() time.Duration {
	return s.net.latency + time.Duration(s.rng.Int64N(int64(s.net.jitter)+1))
}

// SetPeers implements raftstore.Transport.
func (l *life) SetPeers(peers map[uint64]string) {
	for _, id := range slices.Sorted(maps.Keys(l.links)) {
		k := l.links[id]
		if addr, ok := peers[id]; ok && addr == k.addr {
			continue
		}
		if k.connection != nil {
			k.connection.closed = true
		}
		delete(l.links, id)
		if _, ok := peers[id]; !ok {
			for _, c := range l.accepted {
				c.closed = c.closed || c.as == id
			}
		}
	}
	for _, id := range slices.Sorted(maps.Keys(peers)) {
		if l.links[id] == nil {
			l.links[id] = &link{addr: peers[id]}
			l.connect(id, 0)
		}
	}
}

// connect opens a connection to a peer after a pause, again and again.
func (l *life) connect(id uint64, pause time.Duration) {
	s, k := l.node.sim, l.links[id]
	if k == nil || k.trying {
		return // it is no peer any more, or somebody is at it
	}
	k.trying = true
	again := func(pause time.Duration) {
		k.trying = false
		l.connect(id, pause/2+time.Duration(s.rng.Int64N(int64(pause))))
	}
	alive := func() bool { return !l.dead && l.links[id] == k }
	s.after(pause+s.latency(), func() {
		if !alive() {
			return
		}
		peer := s.at(k.addr)
		if peer == nil || s.net.cut(l.node.name, peer.node.name) || s.net.cut(peer.node.name, l.node.name) {
			again(200 * time.Millisecond)
			return
		}
		hello := l.handler.Hello(id)
		s.after(s.latency(), func() {
			if peer.dead || !alive() {
				again(50 * time.Millisecond)
				return
			}
			from, err := peer.handler.Greet(hello)
			if err != nil {
				s.logf("%s refuses %s: %v", peer.node.name, l.node.name, err)
				s.after(s.latency(), func() {
					if alive() {
						l.handler.Refused(id, err.Error())
						again(time.Second)
					}
				})
				return
			}
			c := &connection{from: l, to: peer, as: from}
			peer.accepted = append(slices.DeleteFunc(peer.accepted, func(c *connection) bool { return c.closed }), c)
			s.after(s.latency(), func() {
				k.trying = false
				if alive() {
					k.connection = c
				}
			})
		})
	})
}

// Send implements raftstore.Transport.
func (l *life) Send(to uint64, kind uint8, payload []byte) {
	k := l.links[to]
	if l.dead || k == nil {
		return
	}
	if c := k.connection; c == nil || c.closed || c.to.dead {
		k.connection = nil
		l.connect(to, 10*time.Millisecond)
		return
	}
	k.queued = append(k.queued, message{kind, payload, xxhash.Sum64(payload)})
}

// Flush implements raftstore.Transport.
func (l *life) Flush() {
	if l.dead {
		return
	}
	for _, id := range slices.Sorted(maps.Keys(l.links)) {
		k := l.links[id]
		for _, m := range k.queued {
			l.node.sim.transmit(k.connection, m)
		}
		clear(k.queued)
		k.queued = k.queued[:0]
	}
}

// transmit sends a message on its way.
func (s *Sim) transmit(c *connection, m message) {
	if c != nil && c.from.voted != nil && isVote(m) {
		voted, candidate := c.from.voted, c.to.node
		c.from.voted = nil
		s.after(0, func() { voted(candidate) })
	}
	chance := func(of int) bool { return of > 0 && s.rng.IntN(1000) < of }
	if c == nil || chance(s.net.lose) {
		return
	}
	at := max(c.last, s.now+s.latency())
	if chance(s.net.overtak) {
		at += time.Duration(s.rng.Int64N(int64(20*s.net.latency + time.Millisecond)))
	} else {
		c.last = at
	}
	s.push(event{at: at, run: func() { s.arrive(c, m) }})
	if chance(s.net.double) {
		s.after(at-s.now+s.latency(), func() { s.arrive(c, m) })
	}
}

// arrive hands a message to the receiver, one at a time.
func (s *Sim) arrive(c *connection, m message) {
	from, to := c.from.node.name, c.to.node.name
	if c.closed || c.to.dead || s.net.cut(from, to) {
		return
	}
	if xxhash.Sum64(m.payload) != m.sum {
		s.fail("%s changed a message after it was sent to %s (kind %d)", from, to, m.kind)
		return
	}
	c.inbox = append(c.inbox, m)
	if c.busy {
		return
	}
	c.busy = true
	for len(c.inbox) > 0 && !c.to.dead && !c.closed {
		m := c.inbox[0]
		c.inbox = c.inbox[1:]
		s.messages++
		if m.kind == kindChunk {
			// Pebble notes in its files when they were made, by a clock of its own.
			s.note(uint64(m.kind), uint64(len(m.payload)))
		} else {
			s.note(uint64(m.kind), m.sum)
		}
		if s.log != nil {
			s.logf("%s -> %s: %s", from, to, describe(m))
		}
		c.to.handler.Receive(c.as, m.kind, bytes.Clone(m.payload), len(c.inbox) > 0)
	}
	c.busy = false
}

var errNotReached = errors.New("not reached")

// Call implements raftstore.Transport.
func (l *life) Call(ctx context.Context, addr string, request []byte) ([]byte, error) {
	s := l.node.sim
	peer := s.at(addr)
	lost := func() bool { return s.net.lose > 0 && s.rng.IntN(1000) < s.net.lose }
	if l.dead || peer == nil || s.net.cut(l.node.name, peer.node.name) || lost() {
		return nil, errNotReached
	}
	answer, err := peer.handler.Answer(ctx, request)
	if s.net.cut(peer.node.name, l.node.name) || peer.dead || lost() {
		return nil, errNotReached
	}
	return answer, err
}
