package raftstore

import (
	"fmt"
	"log/slog"
	"sync"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/quipudb/quipu/internal/ledger"
	"github.com/quipudb/quipu/internal/store/raftstore/wal"
)

// core is the consensus of one member: go.etcd.io/raft's RawNode over our log.
// It is passive: it has no goroutine, clock, disk or network of its own. Whoever
// drives the store tells it inputs, and takes what it wants done: messages to
// send, entries to write, entries to apply. mu is held for work in memory only.
type core struct {
	mu      sync.Mutex
	node    *raft.RawNode
	storage *raftLog
	commits *commits
}

const (
	// maxApplyBytes bounds what one unit of work has to apply, unless a single
	// entry is larger. At a restart it is how much log is preloaded at once: the
	// more, the fewer passes over the state.
	maxApplyBytes = 32 << 20
	// maxAppendBytes bounds the entries of one message to another member.
	maxAppendBytes = 1 << 20
	// maxUncommittedBytes bounds what the leader takes before a majority has it.
	maxUncommittedBytes = 64 << 20
	// keptTailBytes is what a member of a cluster keeps in memory of applied
	// entries, for others that are a little behind.
	keptTailBytes = 16 << 20
)

func newCore(id uint64, cfg *Config, log *wal.Log, state *ledger.Ledger, logger *slog.Logger) (*core, error) {
	applied, _ := state.Applied()
	members, err := confState(state, id)
	if err != nil {
		return nil, err
	}
	storage := &raftLog{log: log, members: members, applied: applied}
	if cfg.Transport != nil {
		storage.keep = keptTailBytes
	}
	storage.snapshot = func() (*raftpb.Snapshot, error) {
		index, term := state.CheckpointIndex()
		if index == 0 {
			return nil, raft.ErrSnapshotTemporarilyUnavailable
		}
		cs, err := confState(state, id)
		return &raftpb.Snapshot{Metadata: &raftpb.SnapshotMetadata{Index: &index, Term: &term, ConfState: cs}}, err
	}
	node, err := raft.NewRawNode(&raft.Config{
		ID:                        id,
		ElectionTick:              cfg.ElectionTicks,
		HeartbeatTick:             cfg.HeartbeatTicks,
		Storage:                   storage,
		Applied:                   applied,
		AsyncStorageWrites:        true,
		MaxSizePerMsg:             maxAppendBytes,
		MaxCommittedSizePerReady:  maxApplyBytes,
		MaxUncommittedEntriesSize: maxUncommittedBytes,
		MaxInflightMsgs:           64,
		MaxInflightBytes:          32 << 20,
		CheckQuorum:               true,
		PreVote:                   true,
		StepDownOnRemoval:         true,
		DisableProposalForwarding: true,
		Logger:                    raftLogger{logger},
	})
	if err != nil {
		return nil, fmt.Errorf("start raft: %w", err)
	}
	return &core{node: node, storage: storage, commits: newCommits(log.LastIndex())}, nil
}

// founder is the raft id of the node that founded the cluster.
const founder = 1

// confState reads raft's part of the membership. Before any change the founder is
// the only voter; a node that has joined and has no state yet knows of none.
func confState(state *ledger.Ledger, id uint64) (*raftpb.ConfState, error) {
	data := state.ConfState()
	if applied, _ := state.Applied(); len(data) == 0 && (applied > 0 || id == founder) {
		return &raftpb.ConfState{Voters: []uint64{founder}}, nil
	}
	cs := new(raftpb.ConfState)
	if err := proto.Unmarshal(data, cs); err != nil {
		return nil, fmt.Errorf("the state's membership is malformed: %w", err)
	}
	return cs, nil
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

// take tells the core an input. The drive and core.mu are held.
func (s *Store) take(in *input) {
	node := s.core.node
	switch {
	case in.propose != nil:
		if err := node.Propose(in.propose); err != nil {
			s.outbox.missed() // not the leader any more, or too much under way: it is sent again
		}
	case in.forwarded != nil:
		if s.leading.Load() && s.clock.isSet() {
			// The sender hears of a refusal by hearing nothing, and sends again.
			entry := ledger.Restamp(nil, in.forwarded, s.stamp())
			if node.Propose(entry) == nil {
				s.core.commits.proposed(in.from, entry)
			}
		}
	case in.message != nil:
		// What comes from a member that raft does not know, or too late, is
		// dropped as if it had been lost.
		_ = node.Step(in.message)
	case in.stored != nil:
		s.core.storage.appended(in.stored)
	case in.applied != 0:
		s.core.storage.appliedTo(in.applied)
	case in.call != nil:
		in.call(node)
	}
}

// ready takes from the core what it wants done and hands it on: to the lanes of
// log and ledger, and to the transport. The drive and core.mu are held.
func (s *Store) ready() {
	for s.core.node.HasReady() {
		rd := s.core.node.Ready()
		if rd.HardState != nil {
			s.term.Store(rd.GetTerm())
		}
		if rd.SoftState != nil {
			s.leaderIs(rd.SoftState.Lead, rd.SoftState.RaftState == raft.StateLeader)
		}
		for _, r := range rd.ReadStates {
			s.readIndex(r.RequestCtx, r.Index)
		}
		for _, m := range rd.Messages {
			switch m.GetTo() {
			case raft.LocalAppendThread:
				s.core.commits.placed(m.Entries)
				s.appends.put(m)
			case raft.LocalApplyThread:
				s.applies.put(m)
			default:
				before, now := s.core.commits.due(m)
				if now == nil {
					s.stir() // the ticker sends it, if nothing else does
				}
				s.send(before)
				s.send(now)
			}
		}
	}
	if len(s.core.storage.past.wanted) > 0 {
		s.pastReader.Wake()
	}
}

// leaderIs notes who leads.
func (s *Store) leaderIs(id uint64, me bool) {
	was := s.leader.Swap(id)
	s.leading.Store(me)
	if was == id {
		return
	}
	s.core.commits = newCommits(s.core.commits.changed)
	now := s.cfg.Now()
	s.leaderSince.Store(&now)
	s.stir() // not before: the ticker counts from then
	if id == 0 {
		s.leaderless.Store(&now)
		s.tellRoom()
		s.logger.Info("no leader is known")
		return
	}
	s.leaderless.Store(nil)
	s.leaders.Add(1)
	s.logger.Info("leader", "member", id, "this_node", me)
	s.control.pulse.Store(true)
	// What was sent to the former leader may be lost.
	s.outbox.missed()
	s.reads.missed()
	s.newLeader.Store(true)
}
