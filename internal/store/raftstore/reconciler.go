package raftstore

import (
	"maps"
	"slices"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"

	"github.com/quipudb/quipu/internal/ledger"
)

const (
	// maxVoters is the maximum number of voters. Further members stay learners.
	maxVoters = 5
	// maxPromotionLag is how many entries a learner may be behind and still be promoted.
	maxPromotionLag = 1000
)

// reconciler makes the leader's changes to the cluster: it removes dead voters, promotes learners,
// upgrades the ledger version and gives up leadership. It keeps no state between calls.
type reconciler struct {
	env
	replica  *replica
	clock    *clock
	peers    *peerTable
	router   *router
	inbox    *combiningQueue[raftInput]
	driver   driver
	diskFull func() bool
}

// reconcile proposes at most one membership change. It does nothing during a joint configuration. If
// the local disk is full, it steps down instead.
func (r *reconciler) reconcile() {
	st := r.replica.raftStatus()
	// Voters[0] holds the current voters. Voters[1] holds the outgoing ones of a joint configuration.
	if st.RaftState != raft.StateLeader || len(st.Config.Voters[1]) > 0 {
		return
	}
	if r.diskFull() {
		r.stepDown(st)
		return
	}
	r.upgradeLedger(st)
	change, ledgerChange := r.nextChange(st)
	if change == nil {
		return
	}
	if ledgerChange != nil {
		r.proposeMemberChange(change, ledgerChange)
		return
	}
	r.proposeConfChange(change)
}

// upgradeLedger proposes the newest ledger version that all members support, if it is not in use yet.
func (r *reconciler) upgradeLedger(st raft.Status) {
	target := uint64(ledger.MaxVersion)
	for id := range st.Progress {
		if id != r.id {
			report, _ := r.peers.report(id)
			target = min(target, report.Version)
		}
	}
	if current := r.replica.ledgerVersion(); target > current {
		r.logger.Info("upgrading ledger version", "from", current, "to", target)
		e := ledger.Entry{Type: ledger.EntryVersion, Timestamp: r.clock.timestamp(), Version: target}
		r.router.proposeIdempotent(ledger.AppendEntry(nil, &e))
	}
}

// nextChange returns the removal of a dead voter, or else the promotion of enough caught-up learners
// to reach the next odd number of voters, or else nil. Only a removal has a ledger change.
func (r *reconciler) nextChange(st raft.Status) (*raftpb.ConfChangeV2, *ledger.MembershipChange) {
	voters := len(st.Config.Voters[0])
	if id := r.deadVoter(st); id != 0 {
		return newConfChange(raftpb.ConfChangeRemoveNode, id), &ledger.MembershipChange{Remove: []ledger.Removal{{ID: id}}}
	}
	var ready []uint64
	for id, p := range st.Progress {
		if p.IsLearner && p.State == tracker.StateReplicate && p.RecentActive && p.Match+maxPromotionLag >= st.Applied {
			ready = append(ready, id)
		}
	}
	slices.Sort(ready)
	need := 1 + voters%2 // promotions needed to reach the next odd number
	if voters+need > maxVoters || len(ready) < need {
		return nil, nil
	}
	return newConfChange(raftpb.ConfChangeAddNode, ready[:need]...), nil
}

func newConfChange(kind raftpb.ConfChangeType, ids ...uint64) *raftpb.ConfChangeV2 {
	c := new(raftpb.ConfChangeV2)
	for _, id := range ids {
		c.Changes = append(c.Changes, &raftpb.ConfChangeSingle{Type: kind.Enum(), NodeId: new(id)})
	}
	return c
}

// deadVoter returns a voter that has been silent long enough to be removed. It returns 0 if there is
// none, or if the remaining voters would not have a live majority.
func (r *reconciler) deadVoter(st raft.Status) uint64 {
	now := r.cfg.Now()
	var dead []uint64
	alive := 0
	for id := range st.Config.Voters[0] {
		switch silent := r.peers.silentFor(id, now); {
		case silent >= r.cfg.HealthInterval*time.Duration(1+r.cfg.DeadAfter):
			dead = append(dead, id)
		case silent < r.cfg.HealthInterval:
			alive++
		}
	}
	if len(dead) == 0 || alive <= (len(st.Config.Voters[0])-1)/2 {
		return 0
	}
	return slices.Min(dead)
}

// stepDown transfers leadership to the most up-to-date active voter whose disk is not full, if there
// is one.
func (r *reconciler) stepDown(st raft.Status) {
	best, match := uint64(0), uint64(0)
	for _, id := range slices.Sorted(maps.Keys(st.Config.Voters[0])) {
		report, known := r.peers.report(id)
		if id != r.id && known && !report.DiskFull && st.Progress[id].RecentActive && st.Progress[id].Match > match {
			best, match = id, st.Progress[id].Match
		}
	}
	if best != 0 {
		r.logger.Info("transferring leadership", "member", best)
		r.inbox.put(raftInput{call: func(node *raft.RawNode) { node.TransferLeader(best) }})
		r.driver.drive()
	}
}

// proposeMemberChange proposes a raft configuration change and the matching ledger change as one
// entry.
func (r *reconciler) proposeMemberChange(c *raftpb.ConfChangeV2, ledgerChange *ledger.MembershipChange) {
	c.Context = ledger.AppendEntry(nil, &ledger.Entry{Type: ledger.EntryMembers, Timestamp: r.clock.timestamp(), Change: *ledgerChange})
	r.proposeConfChange(c)
}

func (r *reconciler) proposeConfChange(c *raftpb.ConfChangeV2) {
	r.logger.Info("proposing membership change", "change", raftpb.ConfChangesToString(c.Changes))
	r.inbox.put(raftInput{call: func(node *raft.RawNode) { _ = node.ProposeConfChange(c) }})
}
