package raftstore

import (
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/quipudb/quipu/internal/ledger"
)

// stepper is the second pipeline stage. It feeds the inputs in its inbox to raft, and distributes
// raft's output to the log writer, the applier and the peers.
type stepper struct {
	env
	replica    *replica
	clock      *clock
	leader     *leaderState
	membership *membership
	peers      *peerTable
	freshness  *freshnessTracker
	router     *router
	outbox     *outbox
	reads      *readIndex
	schedule   *tickSchedule
	capacity   *capacitySignal
	catchUp    *catchUpReader
	appends    *combiningQueue[*message] // the log writer's queue
	applies    *combiningQueue[*message] // the applier's queue

	inbox         *combiningQueue[raftInput]
	leaderChanged atomic.Bool // requests sent to the previous leader must be resent
}

// raftInput is one event for the raft node. Exactly one field is set, except that from accompanies
// forwarded.
type raftInput struct {
	// propose is an encoded batch from this node.
	propose []byte
	// forwarded is an encoded entry from a follower. The leader replaces its timestamp.
	forwarded []byte
	from      uint64
	// message comes from a peer, the log writer or the applier.
	message *raftpb.Message
	// stored holds entries that have become durable.
	stored []*raftpb.Entry
	// applied is the ledger's new applied index.
	applied uint64
	// call is any other operation. It runs with raftCore.mu held.
	call func(*raft.RawNode)
}

// process handles all queued inputs and reports whether there were any.
func (s *stepper) process() bool {
	inputs := s.inbox.claim()
	if inputs == nil {
		return false
	}
	s.replica.core.mu.Lock()
	for i := range inputs {
		s.handleInput(&inputs[i])
	}
	s.handleReady()
	s.replica.core.mu.Unlock()
	s.inbox.release()
	return true
}

// handleInput passes one input to raft. The caller holds raftCore.mu and has claimed the inbox.
func (s *stepper) handleInput(in *raftInput) {
	node := s.replica.core.node
	switch {
	case in.propose != nil:
		if err := node.Propose(in.propose); err != nil {
			s.outbox.markLost() // leadership was lost or too much is uncommitted; resend later
		}
	case in.forwarded != nil:
		if s.leader.isSelf.Load() && s.clock.synced.Load() {
			// Failures are not reported. The follower resends after a timeout.
			entry := ledger.AppendWithTimestamp(nil, in.forwarded, s.clock.timestamp())
			if node.Propose(entry) == nil {
				s.replica.core.commits.recordForwarded(in.from, entry)
			}
		}
	case in.message != nil:
		// Step fails for messages from unknown members, for example. Treat them as lost.
		_ = node.Step(in.message)
	case in.stored != nil:
		s.replica.core.storage.appendToTail(in.stored)
	case in.applied != 0:
		s.replica.core.storage.appliedTo(in.applied)
	case in.call != nil:
		in.call(node)
	}
}

// handleReady distributes raft's pending output. The caller holds raftCore.mu and has claimed the
// inbox.
func (s *stepper) handleReady() {
	for s.replica.core.node.HasReady() {
		rd := s.replica.core.node.Ready()
		if rd.HardState != nil {
			s.leader.term.Store(rd.GetTerm())
		}
		if rd.SoftState != nil {
			s.setLeader(rd.SoftState.Lead, rd.SoftState.RaftState == raft.StateLeader)
		}
		for _, r := range rd.ReadStates {
			s.reads.handleReadState(r.RequestCtx, r.Index)
		}
		for _, m := range rd.Messages {
			switch m.GetTo() {
			case raft.LocalAppendThread:
				s.replica.core.commits.recordAppended(m.Entries)
				s.appends.put(m)
			case raft.LocalApplyThread:
				s.applies.put(m)
			default:
				flushed, current := s.replica.core.commits.filter(m)
				if current == nil {
					s.schedule.wake() // m was deferred until the next tick at the latest
				}
				s.router.send(flushed)
				s.router.send(current)
			}
		}
	}
	if len(s.replica.core.storage.catchUp.misses) > 0 {
		s.catchUp.wake()
	}
}

// setLeader records the leader, or 0 for none, and notifies the components affected by a change.
func (s *stepper) setLeader(id uint64, isSelf bool) {
	previous := s.leader.id.Swap(id)
	s.leader.isSelf.Store(isSelf)
	if previous == id {
		return
	}
	s.replica.core.commits = newCommitNotifier(s.replica.core.commits.confChangeIndex)
	now := s.cfg.Now()
	s.leader.changedAt.Store(&now)
	s.schedule.wake() // must follow the update of changedAt, which the ticker reads
	if id == 0 {
		s.leader.lostAt.Store(&now)
		s.capacity.notify()
		s.logger.Info("no leader is known")
		return
	}
	s.leader.lostAt.Store(nil)
	s.leader.changes.Add(1)
	s.logger.Info("leader elected", "member", id, "this_node", isSelf)
	s.schedule.leaderFound.Store(true)
	// Requests sent to the previous leader may have been lost.
	s.outbox.markLost()
	s.reads.markLost()
	s.leaderChanged.Store(true)
}

// tick queues n raft ticks. It also sends deferred commit notifications and, on the leader, records
// the commit index for stale reads.
func (s *stepper) tick(n int, now time.Time) {
	s.inbox.put(raftInput{call: func(node *raft.RawNode) {
		for _, m := range s.replica.core.commits.flush() {
			s.router.send(m)
		}
		for range n {
			node.Tick()
		}
		if st := node.BasicStatus(); st.RaftState == raft.StateLeader {
			s.freshness.observeCommit(st.GetCommit(), st.GetTerm(), s.peers.quorumSeenAt(s.membership.voterIDs(), now))
		}
	}})
}
