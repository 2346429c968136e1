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
	replica      *replica
	clock        *clock
	leader       *leaderState
	membership   *membership
	peers        *peerTable
	freshness    *freshnessTracker
	router       *router
	pipeline     *pipeline
	capacity     *capacitySignal
	appliedIndex func() uint64
	fetching     func() bool // reports whether a snapshot is being fetched

	checksumIndex atomic.Uint64 // index at which checksums are compared, chosen by the leader
	diverged      atomic.Bool   // the voters' checksums differ and none has a majority
}

// broadcast sends this node's status report to all peers.
func (x *statusExchange) broadcast() {
	wall, timestamp := x.clock.report()
	report := statusReport{
		WallClock: wall.UnixMilli(), Timestamp: timestamp, Fetching: x.fetching(),
		IsLeader: x.leader.IsSelf(), Version: ledger.MaxVersion, Build: x.cfg.Build,
	}
	ref := x.replica.Acquire()
	state := ref.Ledger
	report.Applied, _ = state.Applied()
	ref.Release()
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
	report.Lag = committed - min(committed, report.Applied)
	x.peers.setReport(from, report)
	if report.IsLeader && from == x.leader.ID() {
		x.checksumIndex.Store(report.ChecksumIndex)
		x.freshness.observeCommit(report.Applied, x.leader.Term(), x.cfg.Now())
	}
	x.clock.observePeer(from, time.UnixMilli(report.WallClock), report.Timestamp, from == x.leader.ID())
	if report.Timestamp == 0 && x.clock.Synced() {
		x.broadcast() // the peer has just started, and rejects writes until it has this node's clock
	}
	if x.leader.IsSelf() && !report.Fetching {
		// If raft is waiting for this peer to install a snapshot, the peer has either finished or
		// never received the offer. In both cases raft should probe it again.
		x.pipeline.Call(func(node *raft.RawNode) { node.ReportSnapshot(from, raft.SnapshotFinish) })
	}
	x.compareChecksums()
}

// compareChecksums compares the voters' checksums at checksumIndex. If a majority agrees on a checksum
// that differs from the local one, the store fails. If all live voters have reported, and they disagree
// without a majority, the correct state is unknown and writes are rejected.
func (x *statusExchange) compareChecksums() {
	ref := x.replica.Acquire()
	defer ref.Release()
	index, voters := x.checksumIndex.Load(), x.membership.voterIDs()
	localSum, known := ref.Ledger.ChecksumAt(index)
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
