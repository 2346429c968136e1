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
	// maxVoters is how many members vote at most.
	maxVoters = 5
	// caughtUpEntries is how far a learner may be behind to become a voter.
	caughtUpEntries = 1000
)

// reconciler makes the leader's changes to the cluster: it removes dead voters, promotes learners,
// upgrades the ledger version and gives up leadership. It keeps no state between calls.
type reconciler struct {
	env
	replica  *replica
	clock    *clock
	peers    *peerTable
	router   *router
	inbox    *lane[input]
	driver   driver
	diskFull func() bool
}

// reconcile looks after the membership, one change at a time: a dead voter is removed,
// learners that have caught up become voters so that the number of voters is odd.
func (r *reconciler) reconcile() {
	st := r.replica.raftStatus()
	if st.RaftState != raft.StateLeader || len(st.Config.Voters[1]) > 0 {
		return
	}
	if r.diskFull() {
		r.stepDown(st)
		return
	}
	r.upgradeLedger(st)
	change, context := r.nextChange(st)
	if change == nil {
		return
	}
	if context != nil {
		r.proposeMemberChange(change, context)
		return
	}
	r.proposeConfChange(change)
}

// upgradeLedger raises the version of the ledger when all members know a newer one.
func (r *reconciler) upgradeLedger(st raft.Status) {
	to := uint64(ledger.Newest)
	for id := range st.Progress {
		if id != r.id {
			report, _ := r.peers.report(id)
			to = min(to, report.Version)
		}
	}
	if now := r.replica.ledgerVersion(); to > now {
		r.logger.Info("all members know a newer version of the ledger", "from", now, "to", to)
		r.router.proposeIdempotent(ledger.AppendEntry(nil, &ledger.Entry{Type: ledger.EntryVersion, Stamp: r.clock.stamp(), Version: to}))
	}
}

// nextChange returns the change of membership that is due, nil if none is.
func (r *reconciler) nextChange(st raft.Status) (*raftpb.ConfChangeV2, *ledger.Change) {
	voters := len(st.Config.Voters[0])
	if id := r.deadVoter(st); id != 0 {
		return changes(raftpb.ConfChangeRemoveNode, id), &ledger.Change{Remove: []ledger.Removal{{ID: id}}}
	}
	var ready []uint64
	for id, p := range st.Progress {
		if p.IsLearner && p.State == tracker.StateReplicate && p.RecentActive && p.Match+caughtUpEntries >= st.Applied {
			ready = append(ready, id)
		}
	}
	slices.Sort(ready)
	need := 1 + voters%2 // to the next odd number
	if voters+need > maxVoters || len(ready) < need {
		return nil, nil
	}
	return changes(raftpb.ConfChangeAddNode, ready[:need]...), nil
}

func changes(kind raftpb.ConfChangeType, ids ...uint64) *raftpb.ConfChangeV2 {
	c := new(raftpb.ConfChangeV2)
	for _, id := range ids {
		c.Changes = append(c.Changes, &raftpb.ConfChangeSingle{Type: kind.Enum(), NodeId: new(id)})
	}
	return c
}

// deadVoter returns a voter that has failed its health checks so often that it is
// to be removed, if a majority of those left is alive; else 0.
func (r *reconciler) deadVoter(st raft.Status) uint64 {
	now := r.cfg.Now()
	dead, alive := []uint64(nil), 0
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

// stepDown gives the leadership to the voter that is furthest, if one has room on
// its disk.
func (r *reconciler) stepDown(st raft.Status) {
	best, match := uint64(0), uint64(0)
	for _, id := range slices.Sorted(maps.Keys(st.Config.Voters[0])) {
		p, known := r.peers.report(id)
		if id != r.id && known && !p.Full && st.Progress[id].RecentActive && st.Progress[id].Match > match {
			best, match = id, st.Progress[id].Match
		}
	}
	if best != 0 {
		r.logger.Info("handing the leadership over", "member", best)
		r.inbox.put(input{call: func(node *raft.RawNode) { node.TransferLeader(best) }})
		r.driver.drive()
	}
}

// proposeMemberChange proposes a change of membership.
func (r *reconciler) proposeMemberChange(c *raftpb.ConfChangeV2, context *ledger.Change) {
	c.Context = ledger.AppendEntry(nil, &ledger.Entry{Type: ledger.EntryMembers, Stamp: r.clock.stamp(), Change: *context})
	r.proposeConfChange(c)
}

func (r *reconciler) proposeConfChange(c *raftpb.ConfChangeV2) {
	r.logger.Info("changing the membership", "change", raftpb.ConfChangesToString(c.Changes))
	r.inbox.put(input{call: func(node *raft.RawNode) { _ = node.ProposeConfChange(c) }})
}
