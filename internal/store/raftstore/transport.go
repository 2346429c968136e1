package raftstore

import (
	"context"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// Transport carries messages to other members. None is altered; any may be lost,
// delayed, doubled or overtaken.
type Transport interface {
	// SetPeers says to whom connections are kept: raft id to address.
	SetPeers(peers map[uint64]string)
	// Send queues a message, which is the transport's from now on, though others
	// may read it. It never blocks and makes no system call; if the peer's queue
	// is full, or nobody is connected, the message is dropped.
	Send(to uint64, kind uint8, payload []byte)
	// Flush writes what Send queued, on the caller's goroutine if nobody else does.
	Flush()
	// Call asks the node at an address, which need not be a member, and waits for
	// its answer.
	Call(ctx context.Context, addr string, request []byte) ([]byte, error)
}

// Kinds of messages.
const (
	kindRaft     uint8 = iota + 1 // raftpb.Message
	kindForward                   // an entry for the leader to propose
	kindPulse                     // pulse
	kindSnapshot                  // fetch a snapshot from me: the entries you need were cut
	kindFetch                     // fetchRequest
	kindChunk                     // chunk
)

// router sends raft messages to peers and entries to the leader.
type router struct {
	env
	leader *leaderState
	inbox  *lane[input]
}

// send gives a message of raft's, if there is one, to the transport.
func (r *router) send(m *message) {
	if r.cfg.Transport == nil || m == nil {
		return
	}
	if m.GetType() == raftpb.MsgSnap {
		r.cfg.Transport.Send(m.GetTo(), kindSnapshot, nil)
		return
	}
	data, err := proto.Marshal(m)
	if err != nil {
		panic(err) // raft's own message
	}
	r.cfg.Transport.Send(m.GetTo(), kindRaft, data)
}

func (r *router) flush() {
	if r.cfg.Transport != nil {
		r.cfg.Transport.Flush()
	}
}

// proposeIdempotent gives an entry that may be applied twice to whoever leads.
func (r *router) proposeIdempotent(data []byte) {
	if r.leader.isSelf.Load() {
		r.inbox.put(input{call: func(node *raft.RawNode) { _ = node.Propose(data) }})
	} else if leader := r.leader.id.Load(); leader != 0 {
		r.cfg.Transport.Send(leader, kindForward, append([]byte(nil), data...))
	}
}

// receiver dispatches messages from peers to the components that handle them.
type receiver struct {
	env
	lifecycle *lifecycle
	replica   *replica
	leader    *leaderState
	peers     *peerTable
	freshness *freshnessTracker
	inbox     *lane[input]
	status    *statusExchange
	fetcher   *fetcher
	server    *server
	driver    driver
}

// receive handles one message. more is true if another message is ready to be delivered.
func (r *receiver) receive(from uint64, kind uint8, payload []byte, more bool) {
	if r.lifecycle.stopped() {
		return
	}
	r.dispatch(from, kind, payload)
	if !more { // what comes at once is written at once
		r.driver.drive()
	}
}

func (r *receiver) dispatch(from uint64, kind uint8, payload []byte) {
	now := r.cfg.Now()
	r.peers.heard(from, now)
	switch kind {
	case kindRaft:
		m := new(message)
		if err := proto.Unmarshal(payload, m); err != nil || m.GetFrom() != from || m.GetTo() != r.id || m.GetType() == raftpb.MsgSnap {
			r.logger.Warn("a message was dropped", "member", from, "type", m.GetType().String(), "error", err)
			return
		}
		if err := r.replica.checkForRollback(m); err != nil {
			r.lifecycle.fail(err)
			return
		}
		if t := m.GetType(); from == r.leader.id.Load() && (t == raftpb.MsgApp || t == raftpb.MsgHeartbeat) {
			r.peers.led(now)
			if t == raftpb.MsgApp { // a heartbeat may tell less than is committed
				r.freshness.observeCommit(m.GetCommit(), m.GetTerm(), now)
			}
		}
		r.inbox.put(input{message: m})
	case kindForward:
		r.inbox.put(input{forwarded: payload, from: from})
	case kindPulse:
		r.status.receive(from, payload)
	case kindSnapshot:
		r.fetcher.from(from)
	case kindFetch:
		r.server.asked(from, payload)
	case kindChunk:
		r.fetcher.got(from, payload)
	}
}
