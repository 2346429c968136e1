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
	reads      *reads
	schedule   *tickSchedule
	capacity   *capacitySignal
	catchUp    *catchUpReader
	appends    *lane[*message] // the log writer's queue
	applies    *lane[*message] // the applier's queue

	inbox         *lane[input]
	leaderChanged atomic.Bool // requests sent to the previous leader must be resent
}

// input is one thing that the core is told; one of its fields is set.
type input struct {
	// propose is an encoded entry for the log.
	propose []byte
	// forwarded is one that the member from sent: it still needs a stamp.
	forwarded []byte
	from      uint64
	// message is one of another member, or what log and ledger answer.
	message *raftpb.Message
	// stored are entries that were written.
	stored []*raftpb.Entry
	// applied is the index up to which the ledger has applied.
	applied uint64
	// call is anything else. The core's mutex is held.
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
	s.inbox.finish()
	return true
}

// handleInput tells the core an input. The drive and core.mu are held.
func (s *stepper) handleInput(in *input) {
	node := s.replica.core.node
	switch {
	case in.propose != nil:
		if err := node.Propose(in.propose); err != nil {
			s.outbox.missed() // not the leader any more, or too much under way: it is sent again
		}
	case in.forwarded != nil:
		if s.leader.isSelf.Load() && s.clock.isSet() {
			// The sender hears of a refusal by hearing nothing, and sends again.
			entry := ledger.Restamp(nil, in.forwarded, s.clock.stamp())
			if node.Propose(entry) == nil {
				s.replica.core.commits.proposed(in.from, entry)
			}
		}
	case in.message != nil:
		// What comes from a member that raft does not know, or too late, is
		// dropped as if it had been lost.
		_ = node.Step(in.message)
	case in.stored != nil:
		s.replica.core.storage.appended(in.stored)
	case in.applied != 0:
		s.replica.core.storage.appliedTo(in.applied)
	case in.call != nil:
		in.call(node)
	}
}

// handleReady takes from the core what it wants done and hands it on: to the lanes of
// log and ledger, and to the transport. The drive and core.mu are held.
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
				s.replica.core.commits.placed(m.Entries)
				s.appends.put(m)
			case raft.LocalApplyThread:
				s.applies.put(m)
			default:
				before, now := s.replica.core.commits.due(m)
				if now == nil {
					s.schedule.wake() // the ticker sends it, if nothing else does
				}
				s.router.send(before)
				s.router.send(now)
			}
		}
	}
	if len(s.replica.core.storage.past.wanted) > 0 {
		s.catchUp.wake()
	}
}

// setLeader notes who leads.
func (s *stepper) setLeader(id uint64, me bool) {
	was := s.leader.id.Swap(id)
	s.leader.isSelf.Store(me)
	if was == id {
		return
	}
	s.replica.core.commits = newCommits(s.replica.core.commits.changed)
	now := s.cfg.Now()
	s.leader.changedAt.Store(&now)
	s.schedule.wake() // not before: the ticker counts from then
	if id == 0 {
		s.leader.lostAt.Store(&now)
		s.capacity.notify()
		s.logger.Info("no leader is known")
		return
	}
	s.leader.lostAt.Store(nil)
	s.leader.changes.Add(1)
	s.logger.Info("leader", "member", id, "this_node", me)
	s.schedule.leaderFound.Store(true)
	// What was sent to the former leader may be lost.
	s.outbox.missed()
	s.reads.missed()
	s.leaderChanged.Store(true)
}

// tick queues n raft ticks. It also sends deferred commit notifications and, on the leader, records
// the commit index for stale reads.
func (s *stepper) tick(n int, now time.Time) {
	s.inbox.put(input{call: func(node *raft.RawNode) {
		for _, m := range s.replica.core.commits.release() {
			s.router.send(m)
		}
		for range n {
			node.Tick()
		}
		if st := node.BasicStatus(); st.RaftState == raft.StateLeader {
			s.freshness.observeCommit(st.GetCommit(), st.GetTerm(), s.peers.majorityAt(s.membership.voterIDs(), now))
		}
	}})
}
