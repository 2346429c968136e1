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

// message is raft's; the lanes of log and ledger get their work as such.
type message = raftpb.Message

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

// campaign makes the member stand for election.
func campaign(node *raft.RawNode) { _ = node.Campaign() }
