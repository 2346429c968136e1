package raftstore

import (
	"time"

	"github.com/quipudb/quipu/internal/ledger"
)

// Stats are figures of the store; Writes, WrittenBytes, Leaders and Snapshots are
// monotonic.
type Stats struct {
	Ledger       ledger.Stats
	Writes       uint64 // durable writes of the log
	WrittenBytes uint64 // of entries, without padding
	LogBytes     int64  // entries since the last checkpoint
	WriteMethod  string
	DiskFull     bool
	LogTime      int64 // milliseconds
	Incarnation  string
	Cluster      string
	// Member is the node's raft id, Leader that of the leader, 0 if none is known.
	Member, Leader uint64
	// Term is raft's, Committed the last entry that a majority has.
	Term, Committed uint64
	// UnderWay is how many batches have a number and no end.
	UnderWay int
	// Leaders is how often a leader was found, Snapshots how often the state
	// was replaced by a snapshot of another member.
	Leaders, Snapshots uint64
	// Age is how old at most the state is that this node shows.
	Age time.Duration
}

// Life returns this start of the node and the entry that began it, which comes later
// for each further start; 0 until it has begun.
func (s *Store) Life() (incarnation string, begun uint64) {
	s.replica.mu.RLock()
	defer s.replica.mu.RUnlock()
	for _, m := range s.replica.ledger.Members() {
		if m.ID == s.id && s.incarnation.uid == m.Incarnation {
			begun = m.BegunAt
		}
	}
	return s.incarnation.uid.String(), begun
}

// Stats returns the store's figures.
func (s *Store) Stats() Stats {
	age := s.local.staleness()
	s.replica.mu.RLock()
	defer s.replica.mu.RUnlock()
	s.replica.core.mu.Lock()
	status := s.replica.core.node.BasicStatus()
	s.replica.core.mu.Unlock()
	node := s.replica.dir.Node()
	return Stats{
		Ledger: s.replica.ledger.Stats(), Writes: s.pipeline.writer.writes.Load(), WrittenBytes: s.pipeline.writer.bytes.Load(),
		LogBytes: s.checkpoints.behind.Load(), LogTime: s.replica.ledger.LogTime(), WriteMethod: s.replica.log.Method(), DiskFull: s.checkpoints.diskFull(),
		Incarnation: s.incarnation.uid.String(), Cluster: node.Cluster.String(), Member: s.id, Leader: s.leader.id.Load(),
		Term: status.GetTerm(), Committed: status.GetCommit(), UnderWay: s.pipeline.proposer.outbox.underWay(),
		Leaders: s.leader.changes.Load(), Snapshots: s.fetcher.installed.Load(), Age: age,
	}
}
