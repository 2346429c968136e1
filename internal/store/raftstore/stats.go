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
	s.parts.RLock()
	defer s.parts.RUnlock()
	for _, m := range s.ledger.Members() {
		if m.ID == s.id && s.life.id == m.Incarnation {
			begun = m.BegunAt
		}
	}
	return s.life.id.String(), begun
}

// Stats returns the store's figures.
func (s *Store) Stats() Stats {
	age := s.age()
	s.parts.RLock()
	defer s.parts.RUnlock()
	s.core.mu.Lock()
	raft := s.core.node.BasicStatus()
	s.core.mu.Unlock()
	node := s.dir.Node()
	return Stats{
		Ledger: s.ledger.Stats(), Writes: s.writer.writes.Load(), WrittenBytes: s.writer.bytes.Load(),
		LogBytes: s.checkpoints.behind.Load(), LogTime: s.ledger.LogTime(), WriteMethod: s.log.Method(), DiskFull: s.checkpoints.diskFull(),
		Incarnation: s.life.id.String(), Cluster: node.Cluster.String(), Member: s.id, Leader: s.leader.Load(),
		Term: raft.GetTerm(), Committed: raft.GetCommit(), UnderWay: s.outbox.underWay(),
		Leaders: s.leaders.Load(), Snapshots: s.fetch.installed.Load(), Age: age,
	}
}
