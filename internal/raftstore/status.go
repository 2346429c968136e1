package raftstore

import (
	"encoding/json"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3"

	"github.com/quipudb/quipu/internal/ledger"
)

// statusExchange sends and receives the members' periodic status reports. It feeds their clock
// readings to the clock, and compares their checksums to detect diverged replicas.
type statusExchange struct {
	env
	lifecycle    *lifecycle
	replica      *replica
	clock        *clock
	leader       *leaderState
	membership   *membership
	peers        *peerTable
	freshness    *freshnessTracker
	router       *router
	inbox        *combiningQueue[raftInput]
	capacity     *capacitySignal
	appliedIndex func() uint64
	fetching     func() bool // reports whether a snapshot is being fetched

	checksumIndex atomic.Uint64 // index at which checksums are compared, chosen by the leader
	diverged      atomic.Bool   // the voters' checksums differ and none has a majority
}

// statusReport is the message that every member periodically sends to all others, independently of
// raft's heartbeats. It is encoded as JSON so that different releases can interoperate.
type statusReport struct {
	// WallClock and Timestamp are the results of clock.report, in milliseconds since the Unix epoch.
	WallClock int64 `json:"wall"`
	Timestamp int64 `json:"timestamp,omitempty"`

	Applied  uint64 `json:"applied"`
	Fetching bool   `json:"fetching,omitempty"` // a snapshot transfer is running
	IsLeader bool   `json:"leads,omitempty"`
	// Checksum is the ledger's running checksum at ChecksumIndex, the latest index chosen by the
	// leader.
	ChecksumIndex uint64 `json:"check,omitempty"`
	Checksum      uint64 `json:"sum,omitempty"`
	Version       uint64 `json:"version"` // newest ledger version that the sender supports
	Build         string `json:"build,omitempty"`

	lag uint64 // committed entries that the sender was missing; computed by the receiver
}

// broadcast sends this node's status report to all peers.
func (x *statusExchange) broadcast() {
	wall, timestamp := x.clock.report()
	report := statusReport{
		WallClock: wall.UnixMilli(), Timestamp: timestamp, Fetching: x.fetching(),
		IsLeader: x.leader.isSelf.Load(), Version: ledger.MaxVersion, Build: x.cfg.Build,
	}
	x.replica.mu.RLock()
	state := x.replica.ledger
	report.Applied, _ = state.Applied()
	x.replica.mu.RUnlock()
	if report.IsLeader {
		report.ChecksumIndex = report.Applied
		x.checksumIndex.Store(report.ChecksumIndex)
	} else {
		report.ChecksumIndex = x.checksumIndex.Load()
	}
	var known bool
	if report.Checksum, known = state.ChecksumAt(report.ChecksumIndex); !known {
		report.ChecksumIndex = 0
	}
	data, err := json.Marshal(report)
	if err != nil {
		panic(err) // this type always marshals
	}
	for _, id := range x.membership.linkedIDs() {
		x.cfg.Transport.Send(id, kindStatus, slices.Clone(data))
	}
	x.router.flush()
}

// receive handles a peer's encoded status report.
func (x *statusExchange) receive(from uint64, data []byte) {
	var report statusReport
	if err := json.Unmarshal(data, &report); err != nil {
		x.logger.Warn("dropping malformed status report", "member", from, "error", err)
		return
	}
	committed := max(x.appliedIndex(), x.freshness.commitIndex())
	report.lag = committed - min(committed, report.Applied)
	x.peers.setReport(from, report)
	if report.IsLeader && from == x.leader.id.Load() {
		x.checksumIndex.Store(report.ChecksumIndex)
		x.freshness.observeCommit(report.Applied, x.leader.term.Load(), x.cfg.Now())
	}
	x.clock.observePeer(from, time.UnixMilli(report.WallClock), report.Timestamp, from == x.leader.id.Load())
	if report.Timestamp == 0 && x.clock.synced.Load() {
		x.broadcast() // the peer has just started, and rejects writes until it has this node's clock
	}
	if x.leader.isSelf.Load() && !report.Fetching {
		// If raft is waiting for this peer to install a snapshot, the peer has either finished or
		// never received the offer. In both cases raft should probe it again.
		x.inbox.put(raftInput{call: func(node *raft.RawNode) { node.ReportSnapshot(from, raft.SnapshotFinish) }})
	}
	x.compareChecksums()
}

// compareChecksums compares the voters' checksums at checksumIndex. If a majority agrees on a checksum
// that differs from the local one, the store fails. If all live voters have reported, and they disagree
// without a majority, the correct state is unknown and writes are rejected.
func (x *statusExchange) compareChecksums() {
	x.replica.mu.RLock()
	defer x.replica.mu.RUnlock()
	index, voters := x.checksumIndex.Load(), x.membership.voterIDs()
	localSum, known := x.replica.ledger.ChecksumAt(index)
	if !known {
		return
	}
	votes, allReported := map[uint64]int{}, true
	for _, id := range voters {
		sum := localSum
		if id != x.id {
			report, ok := x.peers.report(id)
			if !ok || report.ChecksumIndex != index {
				allReported = allReported && !x.peers.seenWithin(id, aliveTimeout)
				continue
			}
			sum = report.Checksum
		}
		votes[sum]++
	}
	majority := len(voters)/2 + 1
	for sum, n := range votes {
		if n < majority {
			continue
		}
		x.diverged.Store(false)
		if sum != localSum {
			x.lifecycle.fail(x.replica.markDiverged(fmt.Sprintf("%d of them agree at entry %d", n, index)))
		}
		return
	}
	if allReported && len(votes) > 1 && !x.diverged.Swap(true) {
		x.logger.Error("replicas diverged with no majority; rejecting writes", "index", index, "checksums", votes)
		x.capacity.notify()
	}
}
