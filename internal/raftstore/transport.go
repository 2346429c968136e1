package raftstore

import (
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// Message kinds and their payloads.
const (
	kindRaft         uint8 = iota + 1 // raftpb.Message
	kindForward                       // an entry for the leader to propose
	kindStatus                        // statusReport
	kindSnapshot                      // no payload; the receiver should fetch a snapshot from the sender
	kindFetch                         // fetchRequest
	kindChunk                         // chunkHeader and file data
	kindForwardCalls                  // like kindForward, for a batch that has calls
	kindProbe                         // probe
)

// router sends raft messages to peers and entries to the leader.
type router struct {
	env
	leader *leaderState
	raft   Raft
}

// send queues a raft message for a peer. It does nothing if m is nil.
func (r *router) send(m *raftpb.Message) {
	if r.cfg.Transport == nil || m == nil {
		return
	}
	if m.GetType() == raftpb.MsgSnap {
		r.cfg.Transport.Send(m.GetTo(), kindSnapshot, nil)
		return
	}
	data, err := proto.Marshal(m)
	if err != nil {
		panic(err) // raft's messages always marshal
	}
	r.cfg.Transport.Send(m.GetTo(), kindRaft, data)
}

func (r *router) flush() {
	if r.cfg.Transport != nil {
		r.cfg.Transport.Flush()
	}
}

// proposeIdempotent sends an entry to the leader once, bypassing the outbox. The entry may be lost or
// applied more than once.
func (r *router) proposeIdempotent(data []byte) {
	if r.leader.IsSelf() {
		r.raft.Propose(func(node *raft.RawNode) { _ = node.Propose(data) })
	} else if leader := r.leader.ID(); leader != 0 {
		r.cfg.Transport.Send(leader, kindForward, append([]byte(nil), data...))
	}
}
