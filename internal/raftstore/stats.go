package raftstore

import (
	"time"

	"github.com/quipudb/quipu/internal/ledger"
)

// Stats holds the store's metrics. Writes, WrittenBytes, LeaderChanges and Snapshots count up from
// Open.
type Stats struct {
	Ledger       ledger.Stats
	Writes       uint64 // durable log writes
	WrittenBytes uint64 // entry bytes written, excluding padding
	LogBytes     int64  // log bytes since the last checkpoint
	WriteMethod  string
	DiskFull     bool
	LogTime      int64 // milliseconds since the Unix epoch
	Incarnation  string
	Cluster      string
	// Member and Leader are the raft IDs of this node and the leader. Leader is 0 if unknown.
	Member, Leader uint64
	// Term and Committed are raft's current term and commit index.
	Term, Committed uint64
	// InFlight is the number of batches that have a sequence number and have not completed.
	InFlight int
	// LeaderChanges counts how often a new leader became known. Snapshots counts installed snapshots.
	LeaderChanges, Snapshots uint64
	// EvaluationTime is the total time for which this node, as the leader, has evaluated calls.
	EvaluationTime time.Duration
	// Staleness is an upper bound on how far the local state is behind the cluster.
	Staleness time.Duration
	// Corrupt is true once the node has found corruption. Scrubs counts the completed checks of all data.
	Corrupt bool
	Scrubs  uint64
	// RepairedAt is when the latest repair of the data directory began, in seconds since the Unix epoch, or 0.
	RepairedAt int64
}

// Incarnation returns the ID of the current incarnation and the log index at which it began. The index
// increases with every start of the node, and is 0 until the begin entry has been applied.
func (s *Store) Incarnation() (incarnation string, beginIndex uint64) {
	ref := s.replica.Acquire()
	defer ref.Release()
	for _, m := range ref.Ledger.Members() {
		if m.ID == s.id && s.cluster.Incarnation.UID() == m.Incarnation {
			beginIndex = m.IncarnationIndex
		}
	}
	return s.cluster.Incarnation.UID().String(), beginIndex
}

// Stats returns the store's current metrics.
func (s *Store) Stats() Stats {
	staleness := s.local.staleness()
	stages := s.pipeline.Stats()
	ref := s.replica.Acquire()
	defer ref.Release()
	node := s.replica.Node()
	return Stats{
		Ledger:        ref.Ledger.Stats(),
		Writes:        stages.Writes,
		WrittenBytes:  s.pipeline.WrittenBytes(),
		LogBytes:      s.checkpoints.BacklogBytes(),
		LogTime:       ref.Ledger.LogTime(),
		WriteMethod:   ref.Log.Method(),
		DiskFull:      s.checkpoints.DiskFull(),
		Incarnation:   s.cluster.Incarnation.UID().String(),
		Cluster:       node.Cluster.String(),
		Member:        s.id,
		Leader:        s.cluster.Leader.ID(),
		Term:          stages.Term,
		Committed:     stages.Committed,
		InFlight:      stages.InFlight,
		LeaderChanges: s.cluster.Leader.Changes(),
		Snapshots:     s.fetcher.Installed(),
		Staleness:     staleness,
		Corrupt:       s.repair.corrupt(),
		Scrubs:        s.scrubber.rounds.Load(),
		RepairedAt:    node.RepairedAt,

		EvaluationTime: stages.EvaluationTime,
	}
}
