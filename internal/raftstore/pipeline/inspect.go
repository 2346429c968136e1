package pipeline

import (
	"fmt"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/quipudb/quipu/internal/raftstore/cluster"
)

// Reads returns the component that makes reads linearizable.
func (p *Pipeline) Reads() *ReadIndex { return p.reads }

// Freshness returns the component that bounds the staleness of local reads.
func (p *Pipeline) Freshness() *FreshnessTracker { return p.stepper.freshness }

// Idle reports whether no batch or read is in flight.
func (p *Pipeline) Idle() bool { return p.proposer.outbox.inFlight() == 0 && p.reads.idle() }

// LowLatency reports whether commits are so fast that one batch in flight is best.
func (p *Pipeline) LowLatency() bool { return p.proposer.outbox.latency.low.Load() }

// WrittenBytes returns the total size of the written entries. It takes no lock.
func (p *Pipeline) WrittenBytes() uint64 { return p.writer.bytes.Load() }

// RaftApplied implements snapshot.WritePath.
func (p *Pipeline) RaftApplied() uint64 { return p.attached.core.applied() }

// inspect calls f with the raft node locked. The caller must hold no replica.Ref, which therefore also
// applies to the following methods.
func (p *Pipeline) inspect(f func(*raftCore)) {
	ref := p.replica.Acquire()
	defer ref.Release()
	core := p.attached.core
	core.mu.Lock()
	defer core.mu.Unlock()
	f(core)
}

// RaftStatus returns the raft node's status.
func (p *Pipeline) RaftStatus() (status raft.Status) {
	p.inspect(func(core *raftCore) { status = core.node.Status() })
	return status
}

// Stats describes a pipeline. The totals count up from Init.
type Stats struct {
	Term, Committed uint64        // raft's current term and commit index
	Writes          uint64        // total of durable log writes
	EvaluationTime  time.Duration // total time spent on calls
	InFlight        int           // batches that have a sequence number and have not completed
	Held            int           // batches that wait for the next round of calls
	EntryBytes      int           // memory used by the latest entries
	ApplyQueueFull  bool          // entries from peers are being dropped
}

// Stats returns the pipeline's current metrics.
func (p *Pipeline) Stats() (stats Stats) {
	p.inspect(func(core *raftCore) {
		status := core.node.BasicStatus()
		stats = Stats{
			Term:           status.GetTerm(),
			Committed:      status.GetCommit(),
			Writes:         p.writer.writes.Load(),
			EvaluationTime: time.Duration(p.evaluator.busy.Load()),
			InFlight:       p.proposer.outbox.inFlight(),
			Held:           len(p.stepper.held.batches),
			EntryBytes:     core.storage.tailBytes,
			ApplyQueueFull: core.applyQueueExceeds(p.Config.ApplyQueueBytes),
		}
	})
	return stats
}

// CheckForRollback returns ErrStaleDataDir if m shows that the log has lost acknowledged entries,
// which would make raft panic. The commit index in a heartbeat never exceeds the index that the
// follower has acknowledged. This detects rollbacks within one incarnation, which the handshake can
// miss.
func (p *Pipeline) CheckForRollback(m *raftpb.Message) error {
	if m.GetType() != raftpb.MsgHeartbeat {
		return nil
	}
	var term, last uint64
	p.inspect(func(core *raftCore) {
		term = core.node.BasicStatus().GetTerm()
		last = p.attached.log.LastIndex()
	})
	if m.GetTerm() >= term && m.GetCommit() > last {
		return fmt.Errorf("%w: this node has acknowledged entry %d, but its log ends at entry %d; run quipu node rebuild",
			cluster.ErrStaleDataDir, m.GetCommit(), last)
	}
	return nil
}
