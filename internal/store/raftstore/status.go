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
	inbox        *lane[input]
	capacity     *capacitySignal
	appliedIndex func() uint64
	diskFull     func() bool
	fetching     func() bool // reports whether a snapshot is being fetched

	checksumIndex atomic.Uint64 // index at which checksums are compared, chosen by the leader
	diverged      atomic.Bool   // the voters' checksums differ and none has a majority
}

// pulse is what every member tells all others once in a while. It is JSON, so
// that members of different versions understand each other.
type pulse struct {
	Clock    int64  `json:"clock"` // nanoseconds since the Unix epoch
	Applied  uint64 `json:"applied"`
	Full     bool   `json:"full,omitempty"`     // its disk
	Fetching bool   `json:"fetching,omitempty"` // a snapshot
	Leads    bool   `json:"leads,omitempty"`
	// Check names an entry, Sum is the running checksum after it: of the entry
	// that the leader named last.
	Check   uint64 `json:"check,omitempty"`
	Sum     uint64 `json:"sum,omitempty"`
	Version uint64 `json:"version"` // that its ledger knows
	Build   string `json:"build,omitempty"`

	lag uint64 // how many entries it lacked when this came
}

// broadcast tells all others how this node stands.
func (x *statusExchange) broadcast() {
	p := pulse{Clock: x.clock.now().UnixNano(), Full: x.diskFull(), Fetching: x.fetching(), Leads: x.leader.isSelf.Load(), Version: ledger.Newest, Build: x.cfg.Build}
	x.replica.mu.RLock()
	state := x.replica.ledger
	p.Applied, _ = state.Applied()
	x.replica.mu.RUnlock()
	if p.Leads {
		p.Check = p.Applied
		x.checksumIndex.Store(p.Check)
	} else {
		p.Check = x.checksumIndex.Load()
	}
	members := x.membership.peerIDs(state.Members())
	var known bool
	if p.Sum, known = state.ChecksumAt(p.Check); !known {
		p.Check = 0
	}
	data, err := json.Marshal(p)
	if err != nil {
		panic(err) // plain data
	}
	for _, id := range members {
		x.cfg.Transport.Send(id, kindPulse, slices.Clone(data))
	}
	x.router.flush()
}

// receive takes another member's pulse.
func (x *statusExchange) receive(from uint64, data []byte) {
	var p pulse
	if err := json.Unmarshal(data, &p); err != nil {
		x.logger.Warn("a malformed pulse was dropped", "member", from, "error", err)
		return
	}
	committed := max(x.appliedIndex(), x.freshness.commitIndex())
	p.lag = committed - min(committed, p.Applied)
	x.peers.setReport(from, p)
	if p.Leads && from == x.leader.id.Load() {
		x.checksumIndex.Store(p.Check)
		x.freshness.observeCommit(p.Applied, x.leader.term.Load(), x.cfg.Now())
	}
	if slices.Contains(x.membership.voterIDs(), from) {
		x.clock.heard(from, time.Duration(p.Clock))
	}
	if x.leader.isSelf.Load() && !p.Fetching {
		// Where raft waits for it to have a snapshot, it has one, or never heard
		// that it needs one: either way a probe finds out.
		x.inbox.put(input{call: func(node *raft.RawNode) { node.ReportSnapshot(from, raft.SnapshotFinish) }})
	}
	x.compareChecksums()
}

// compareChecksums compares the members' running checksums at the entry that the leader
// named last. A node that differs from a majority of the voters stops; where no
// majority agrees nobody can tell who is right, and writes are refused.
func (x *statusExchange) compareChecksums() {
	x.replica.mu.RLock()
	defer x.replica.mu.RUnlock()
	check, voters := x.checksumIndex.Load(), x.membership.voterIDs()
	mine, known := x.replica.ledger.ChecksumAt(check)
	if !known {
		return
	}
	votes, heard := map[uint64]int{}, 0
	for _, id := range voters {
		sum := mine
		if id != x.id {
			p, ok := x.peers.report(id)
			if !ok || p.Check != check {
				continue
			}
			sum = p.Sum
		}
		votes[sum]++
		heard++
	}
	majority := len(voters)/2 + 1
	all := heard == len(voters)
	for sum, n := range votes {
		if n < majority {
			continue
		}
		x.diverged.Store(false)
		if sum != mine {
			x.lifecycle.fail(fmt.Errorf("%w: %d of them agree at entry %d", errDiffers, n, check))
		}
		return
	}
	if all && !x.diverged.Swap(true) {
		x.logger.Error("the members' states differ, and no majority agrees: writes are refused", "entry", check, "checksums", votes)
		x.capacity.notify()
	}
}
