package raftstore

import (
	"context"
	"fmt"
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// Transport carries messages between members. It may lose, delay, duplicate or reorder messages, but
// must not alter them. It must be safe for concurrent use.
type Transport interface {
	// SetPeers sets the peers to stay connected to, as a map from raft ID to address.
	SetPeers(peers map[uint64]string)
	// Send queues a message without blocking or making a system call. Neither side may modify payload
	// afterwards. The message is dropped if the peer is disconnected or its queue is full.
	Send(to uint64, kind uint8, payload []byte)
	// Flush writes the queued messages, on the calling goroutine unless another is already writing.
	Flush()
	// Call sends a request to the node at addr, which need not be a member, and waits for the
	// response.
	Call(ctx context.Context, addr string, request []byte) ([]byte, error)
}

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
	inbox  *combiningQueue[raftInput]
}

// send queues a raft message for a peer. It does nothing if m is nil.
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
	if r.leader.isSelf.Load() {
		r.inbox.put(raftInput{proposeOther: func(node *raft.RawNode) { _ = node.Propose(data) }})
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
	reads     *readIndex
	freshness *freshnessTracker
	inbox     *combiningQueue[raftInput]
	status    *statusExchange
	prober    *prober
	failover  *failover
	fetcher   *snapshotFetcher
	server    *snapshotServer
	driver    driver
}

// receive handles one message, without waiting for the disk. more is true if another message is ready to
// be delivered.
func (r *receiver) receive(from uint64, kind uint8, payload []byte, more bool) {
	if r.lifecycle.stopped() {
		return
	}
	r.dispatch(from, kind, payload)
	if !more { // messages that arrive together share one log write
		r.driver.drive()
	}
}

func (r *receiver) dispatch(from uint64, kind uint8, payload []byte) {
	now := r.cfg.Now()
	r.peers.markSeen(from, now)
	switch kind {
	case kindRaft:
		m := new(message)
		if err := proto.Unmarshal(payload, m); err != nil || m.GetFrom() != from || m.GetTo() != r.id || m.GetType() == raftpb.MsgSnap {
			r.logger.Warn("dropping invalid raft message", "member", from, "type", m.GetType().String(), "error", err)
			return
		}
		if claimsLeadership(m) && r.prober.steppedAside(from) {
			return // a transfer needs several round trips, which a slow network may never complete in time
		}
		if err := r.replica.checkForRollback(m); err != nil {
			r.lifecycle.fail(err)
			return
		}
		if err := r.checkLeaderCompleteness(m); err != nil {
			r.lifecycle.fail(err)
			return
		}
		if t := m.GetType(); from == r.leader.id.Load() && (t == raftpb.MsgApp || t == raftpb.MsgHeartbeat) {
			r.peers.markLeaderSeen(now)
			if t == raftpb.MsgApp { // a heartbeat may understate the commit index
				r.freshness.observeCommit(m.GetCommit(), m.GetTerm(), now)
			}
		}
		r.inbox.put(raftInput{message: m})
	case kindForward, kindForwardCalls:
		r.inbox.put(raftInput{forwarded: payload, from: from, hasCalls: kind == kindForwardCalls})
	case kindStatus:
		r.status.receive(from, payload)
	case kindProbe:
		r.prober.receive(from, payload, now)
		if r.prober.steppedAside(from) {
			r.failover.abandon(from)
		}
	case kindSnapshot:
		r.fetcher.fetchFrom(from)
	case kindFetch:
		r.server.handleRequest(from, payload)
	case kindChunk:
		r.fetcher.handleChunk(from, payload)
	}
}

// checkLeaderCompleteness marks this node as diverged if m is an append from a leader that lacks the last applied
// entry. Raft rules that out (Raft paper, section 5.4), and so does not check for it. It can still happen if the data
// directories of a majority are rolled back.
func (r *receiver) checkLeaderCompleteness(m *message) error {
	if m.GetType() != raftpb.MsgApp {
		return nil
	}
	// A deposed leader may lack the entry, even if its term is later than the entry's (figure 8 of the paper).
	index, term := r.reads.applied()
	if m.GetTerm() < max(term, r.leader.term.Load()) {
		return nil
	}
	// Terms never decrease within a log.
	conflicts := func(i, t uint64) bool { return i <= index && t > term || i >= index && t < term }
	entryConflicts := func(e *raftpb.Entry) bool { return conflicts(e.GetIndex(), e.GetTerm()) }
	if conflicts(m.GetIndex(), m.GetLogTerm()) || slices.ContainsFunc(m.Entries, entryConflicts) {
		return r.replica.markDiverged(fmt.Sprintf("the leader lacks the committed entry %d", index))
	}
	return nil
}

// claimsLeadership reports whether a message helps its sender to become or to remain the leader.
func claimsLeadership(m *message) bool {
	switch m.GetType() {
	case raftpb.MsgApp, raftpb.MsgHeartbeat, raftpb.MsgPreVote, raftpb.MsgVote:
		return true
	}
	return false
}
