package pipeline

import (
	"fmt"
	"log/slog"
	"slices"
	"sync"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/quipudb/quipu/internal/ledger"
	"github.com/quipudb/quipu/internal/raftstore/cluster"
	"github.com/quipudb/quipu/internal/raftstore/replica"
	"github.com/quipudb/quipu/internal/raftstore/wal"
)

// raftCore is etcd's raft.RawNode together with the state that shares its lock. It is passive and has
// no goroutine, clock or network: the stepper supplies its inputs and carries out its requests. mu
// guards all fields and is never held during a log write or a ledger apply.
type raftCore struct {
	mu      sync.Mutex
	node    *raft.RawNode
	storage *raftLog
	commits *commitNotifier
}

const (
	// maxAppendBytes bounds the entries in one message to a follower.
	maxAppendBytes = 1 << 20
	// maxUncommittedBytes bounds the leader's uncommitted entries.
	maxUncommittedBytes = 64 << 20
)

func newRaftCore(
	id uint64, cfg *replica.Config, log *wal.Log, state *ledger.DiskLedger, logger *slog.Logger,
) (*raftCore, error) {
	applied, _ := state.Applied()
	members, err := cluster.ConfState(state, id)
	if err != nil {
		return nil, err
	}
	storage := &raftLog{log: log, members: members, applied: applied}
	if cfg.Transport != nil {
		storage.maxTailBytes = int(cfg.LogCacheBytes)
		if err := storage.loadUncommitted(); err != nil {
			return nil, err
		}
	}
	storage.snapshot = func() (*raftpb.Snapshot, error) {
		index, term := state.CheckpointIndex()
		if index == 0 {
			return nil, raft.ErrSnapshotTemporarilyUnavailable
		}
		cs, err := cluster.ConfState(state, id)
		return &raftpb.Snapshot{Metadata: &raftpb.SnapshotMetadata{Index: &index, Term: &term, ConfState: cs}}, err
	}
	// A follower holds the entries in flight in addition to its apply queue.
	inflightBytes := min(max(cfg.ApplyQueueBytes, maxAppendBytes), 32<<20)
	// This bounds one apply request, unless a single entry is larger. It is also how much log a restart
	// preloads at once; larger values mean fewer passes over the state.
	applyBytes := cfg.ApplyQueueBytes / 4
	node, err := raft.NewRawNode(&raft.Config{
		ID:                        id,
		ElectionTick:              cfg.ElectionTicks,
		HeartbeatTick:             cfg.HeartbeatTicks,
		Storage:                   storage,
		Applied:                   applied,
		AsyncStorageWrites:        true,
		MaxSizePerMsg:             maxAppendBytes,
		MaxCommittedSizePerReady:  uint64(applyBytes),
		MaxUncommittedEntriesSize: maxUncommittedBytes,
		MaxInflightMsgs:           64,
		MaxInflightBytes:          uint64(inflightBytes),
		CheckQuorum:               true,
		PreVote:                   true,
		ReadOnlyOption:            raft.ReadOnlySafe, // failover rules out lease-based reads
		StepDownOnRemoval:         true,
		DisableProposalForwarding: true,
		Logger:                    raftLogger{logger},
	})
	if err != nil {
		return nil, fmt.Errorf("start raft: %w", err)
	}
	return &raftCore{node: node, storage: storage, commits: newCommitNotifier(log.LastIndex())}, nil
}

// applyQueueExceeds reports whether committed entries use more than limit bytes in addition to the log cache.
// Uncommitted entries do not count, because it may take further entries to commit them. c.mu must be held.
func (c *raftCore) applyQueueExceeds(limit int64) bool {
	excess := c.storage.tailBytes - c.storage.maxTailBytes - int(limit)
	if excess <= 0 {
		return false
	}
	commit := c.node.BasicStatus().GetCommit()
	for _, e := range slices.Backward(c.storage.tail) {
		if e.GetIndex() <= commit {
			break
		}
		excess -= sizeInMemory(e)
	}
	return excess > 0
}

// applied returns the index of the last entry that raft knows to be applied. The ledger can be ahead of it.
func (c *raftCore) applied() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.storage.applied
}
