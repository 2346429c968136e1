package raftstore

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/ledger"
)

// controller is what the ticker works with: it gives raft its time, sends again
// what may be lost, tells the others how this node stands, and, where this node
// leads, looks after the membership.
type controller struct {
	ticker
	task      background.Task
	addresses atomic.Pointer[[]string] // of the other members
	// pulse: a leader was found, which needs to know the others' clocks.
	pulse atomic.Bool
}

const (
	// pulseEvery, tendEvery and seekEvery are how often, in ticks, a node tells the
	// others how it stands, a leader looks after the membership, and a node that knows
	// of no leader looks for members that have moved. An idle one is up to a heartbeat,
	// or half an election timeout, late.
	pulseEvery = 20
	tendEvery  = 10
	seekEvery  = 20
	// maxVoters is how many members vote at most.
	maxVoters = 5
	// caughtUpEntries is how far a learner may be behind to become a voter.
	caughtUpEntries = 1000
)

// mark is the step that states the log's durable end.
func (s *Store) mark() time.Duration {
	s.parts.RLock()
	again, err := s.markDurable(s.cfg.Now())
	s.parts.RUnlock()
	if err != nil {
		s.fail(fmt.Errorf("state the log's end: %w", err))
	}
	s.drive() // whoever found the lane busy left its work
	if again == 0 {
		return background.Never // the next write wakes it
	}
	return again
}

// tick is the ticker's step.
func (s *Store) tick() time.Duration {
	if s.failed.Load() != nil {
		return background.Never
	}
	if !s.peers.connecting.Swap(true) {
		// Not before: what this node says of itself on a connection, the transport asks
		// of the store, which its opener has made the handler by now.
		s.parts.RLock()
		s.membersChanged()
		s.parts.RUnlock()
	}
	now := s.cfg.Now()
	passed := s.control.pass(now, s.cfg.TickEvery)
	if passed == 0 {
		return s.control.next(1, now, s.cfg.TickEvery)
	}
	counting := s.counting(passed, now)
	s.inbox.put(input{call: func(node *raft.RawNode) {
		for _, m := range s.core.commits.release() {
			s.send(m)
		}
		for range counting {
			node.Tick()
		}
		if st := node.BasicStatus(); st.RaftState == raft.StateLeader {
			s.committed(st.GetCommit(), st.GetTerm(), s.peers.majorityAt(s.id, now))
		}
	}})
	if !s.life.begun.Load() {
		s.sendLife()
	}
	if err := s.confirm(); err != nil {
		s.fail(err)
	}
	s.resend()
	s.refuseWaiting()
	s.ask()
	s.serveReads(true)
	found := s.control.pulse.Swap(false)
	if found || s.control.due(passed, pulseEvery) {
		s.pulse()
	}
	if found {
		s.sweeper.task.Wake()
	}
	if s.leader.Load() == 0 && s.control.due(passed, seekEvery) {
		s.seeker.Wake()
	}
	if s.control.due(passed, tendEvery) && s.leading.Load() {
		s.tend()
	}
	s.notePeers()
	s.flush()
	s.drive()
	return s.rest()
}

// notePeers has the folder know where the other members are, and whether they are a majority
// without this one.
func (s *Store) notePeers() {
	if addrs := s.control.addresses.Swap(nil); addrs != nil {
		s.peers.mu.Lock()
		needed := len(s.peers.voters) < 3 && slices.Contains(s.peers.voters, s.id)
		s.peers.mu.Unlock()
		s.dirMu.Lock()
		err := s.dir.SetPeers(*addrs, needed)
		s.dirMu.Unlock()
		switch {
		case noRoom(err):
			s.control.addresses.CompareAndSwap(nil, addrs) // again at the next tick
		case err != nil:
			s.fail(err)
		}
	}
}

// neededBehind returns the entry behind which members that are heard still need
// the log, at most index.
func (s *Store) neededBehind(index uint64) uint64 {
	if s.cfg.Transport == nil {
		return index
	}
	now := s.cfg.Now()
	s.peers.mu.Lock()
	for id, p := range s.peers.last {
		if now.Sub(s.peers.heardAt[id]) < s.cfg.HealthInterval {
			index = min(index, p.Applied)
		}
	}
	s.peers.mu.Unlock()
	return s.serve.needed(index)
}

// status returns raft's.
func (s *Store) status() raft.Status {
	s.parts.RLock()
	defer s.parts.RUnlock()
	s.core.mu.Lock()
	defer s.core.mu.Unlock()
	return s.core.node.Status()
}

// tend looks after the membership, one change at a time: a dead voter is removed,
// learners that have caught up become voters so that the number of voters is odd.
func (s *Store) tend() {
	st := s.status()
	if st.RaftState != raft.StateLeader || len(st.Config.Voters[1]) > 0 {
		return
	}
	if s.checkpoints.diskFull() {
		s.handOver(st)
		return
	}
	s.raise(st)
	change, context := s.wanted(st)
	if change == nil {
		return
	}
	if context != nil {
		s.change(change, context)
		return
	}
	s.proposeChange(change)
}

// raise raises the version of the ledger when all members know a newer one.
func (s *Store) raise(st raft.Status) {
	to := uint64(ledger.Newest)
	s.peers.mu.Lock()
	for id := range st.Progress {
		if id != s.id {
			to = min(to, s.peers.last[id].Version)
		}
	}
	s.peers.mu.Unlock()
	if now := s.version(); to > now {
		s.logger.Info("all members know a newer version of the ledger", "from", now, "to", to)
		s.proposeEntry(ledger.AppendEntry(nil, &ledger.Entry{Type: ledger.EntryVersion, Stamp: s.stamp(), Version: to}))
	}
}

// wanted returns the change of membership that is due, nil if none is.
func (s *Store) wanted(st raft.Status) (*raftpb.ConfChangeV2, *ledger.Change) {
	voters := len(st.Config.Voters[0])
	if id := s.deadVoter(st); id != 0 {
		return changes(raftpb.ConfChangeRemoveNode, id), &ledger.Change{Remove: []ledger.Removal{{ID: id}}}
	}
	var ready []uint64
	for id, p := range st.Progress {
		if p.IsLearner && p.State == tracker.StateReplicate && p.RecentActive && p.Match+caughtUpEntries >= st.Applied {
			ready = append(ready, id)
		}
	}
	slices.Sort(ready)
	need := 1 + voters%2 // to the next odd number
	if voters+need > maxVoters || len(ready) < need {
		return nil, nil
	}
	return changes(raftpb.ConfChangeAddNode, ready[:need]...), nil
}

func changes(kind raftpb.ConfChangeType, ids ...uint64) *raftpb.ConfChangeV2 {
	c := new(raftpb.ConfChangeV2)
	for _, id := range ids {
		c.Changes = append(c.Changes, &raftpb.ConfChangeSingle{Type: kind.Enum(), NodeId: new(id)})
	}
	return c
}

// deadVoter returns a voter that has failed its health checks so often that it is
// to be removed, if a majority of those left is alive; else 0.
func (s *Store) deadVoter(st raft.Status) uint64 {
	now := s.cfg.Now()
	dead, alive := []uint64(nil), 0
	for id := range st.Config.Voters[0] {
		switch silent := s.silent(id, now); {
		case silent >= s.cfg.HealthInterval*time.Duration(1+s.cfg.DeadAfter):
			dead = append(dead, id)
		case silent < s.cfg.HealthInterval:
			alive++
		}
	}
	if len(dead) == 0 || alive <= (len(st.Config.Voters[0])-1)/2 {
		return 0
	}
	return slices.Min(dead)
}

// silent is for how long nothing was heard of a member, as far as this node can
// tell: it counts from when it began to lead.
func (s *Store) silent(id uint64, now time.Time) time.Duration {
	if id == s.id {
		return 0
	}
	s.peers.mu.Lock()
	at := s.peers.heardAt[id]
	s.peers.mu.Unlock()
	if since := *s.leaderSince.Load(); at.Before(since) {
		at = since
	}
	return max(now.Sub(at), 0)
}

// handOver gives the leadership to the voter that is furthest, if one has room on
// its disk.
func (s *Store) handOver(st raft.Status) {
	best, match := uint64(0), uint64(0)
	s.peers.mu.Lock()
	for _, id := range slices.Sorted(maps.Keys(st.Config.Voters[0])) {
		p, known := s.peers.last[id]
		if id != s.id && known && !p.Full && st.Progress[id].RecentActive && st.Progress[id].Match > match {
			best, match = id, st.Progress[id].Match
		}
	}
	s.peers.mu.Unlock()
	if best != 0 {
		s.logger.Info("handing the leadership over", "member", best)
		s.inbox.put(input{call: func(node *raft.RawNode) { node.TransferLeader(best) }})
		s.drive()
	}
}

// StepDown gives the leadership away before the node stops, if it has it.
func (s *Store) StepDown() {
	if s.leading.Load() && !s.alone.Load() && s.Err() == nil {
		s.handOver(s.status())
	}
}

// Ready returns nil if the store serves writes, else why not. A short time
// without a leader is none: writes wait for the next one.
func (s *Store) Ready() error {
	if err := s.Err(); err != nil {
		return err
	}
	if s.checkpoints.diskFull() {
		return quipu.ErrDiskFull
	}
	if s.peers.disagree.Load() {
		return errors.New("the members' states differ, and no majority agrees")
	}
	if without := s.withoutLeader(); without > s.cfg.LeaderlessAfter || without > 0 && !s.life.begun.Load() {
		s.peers.mu.Lock()
		defer s.peers.mu.Unlock()
		for id, r := range s.peers.refusals {
			if s.cfg.Now().Sub(r.at) < refusedFor {
				return fmt.Errorf("no leader is known; member %d refused this node: %s", id, r.reason)
			}
		}
		return errors.New("no leader is known: fewer than a majority of the cluster's voters is reached")
	}
	if !s.life.begun.Load() {
		return errors.New("the node is catching up with its cluster")
	}
	return nil
}
