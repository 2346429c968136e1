package raftstore

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/quipudb/quipu/internal/ledger"
	"github.com/quipudb/quipu/internal/store/raftstore/datadir"
)

// admin executes membership commands from operators and joining nodes, and lists the members.
type admin struct {
	env
	lifecycle         *lifecycle
	replica           *replica
	leader            *leaderState
	membership        *membership
	peers             *peerTable
	freshness         *freshnessTracker
	inbox             *lane[input]
	reconciler        *reconciler
	driver            driver
	requestCheckpoint func()
}

// maxMembers bounds the members, learners included.
const maxMembers = 16

// handleCall implements the transport's handler: it answers a command.
func (a *admin) handleCall(ctx context.Context, request []byte) ([]byte, error) {
	var c command
	if err := json.Unmarshal(request, &c); err != nil {
		return nil, fmt.Errorf("malformed command: %w", err)
	}
	r := a.execute(ctx, c)
	r.Cluster = a.replica.node().Cluster
	return json.Marshal(r)
}

// execute carries a command out, here or at the leader.
func (a *admin) execute(ctx context.Context, c command) reply {
	if c.Do == doWho {
		return reply{State: stateDone, ID: a.id, Led: a.leader.id.Load() != 0}
	}
	if a.leader.isSelf.Load() {
		defer a.driver.drive()
		switch c.Do {
		case doJoin:
			return a.join(c)
		case doRemove:
			return a.remove(c.Name)
		case doLead:
			return a.transferLeadership(c.Name)
		}
		return refused("unknown command %q", c.Do)
	}
	leader := a.leader.id.Load()
	for _, m := range a.replica.members() {
		if m.ID == leader && m.Peer != "" && !c.Passed {
			c.Passed = true
			r, err := call(ctx, a.cfg.Transport, m.Peer, c)
			if err != nil {
				return pending(fmt.Sprintf("the leader, node %q, does not answer: %v", m.Name, err))
			}
			return r
		}
	}
	return pending("no leader is known")
}

func find(members []ledger.Member, name string) *ledger.Member {
	for i := range members {
		if members[i].Name == name {
			return &members[i]
		}
	}
	return nil
}

const (
	// aliveWithin is how lately a member must have been heard to count as alive.
	aliveWithin = 3 * time.Second
	// lastWords is how long after its end a member may still be heard.
	lastWords = time.Second
)

// join adds a node as a learner. One that had its name, and lost its folder, goes:
// a node that was killed and begins anew asks while its former process was heard
// a moment ago. Only where that one is heard on are they two.
func (a *admin) join(c command) reply {
	members := a.replica.members()
	old := find(members, c.Name)
	switch {
	case old != nil && old.JoinKey == c.Key:
		return reply{State: stateDone, ID: old.ID}
	case c.Version < a.replica.ledgerVersion():
		return refused("the cluster uses version %d of its ledger, this node knows up to %d: start it with a newer program", a.replica.ledgerVersion(), c.Version)
	case old != nil && a.peers.silentFor(old.ID, a.cfg.Now()) < aliveWithin:
		if !a.peers.seenWithin(old.ID, c.Waited-lastWords) {
			return pending(fmt.Sprintf("a node named %q was heard lately: if it is this one, it can join in a moment", c.Name))
		}
		return refused("a node named %q belongs to the cluster and is alive: choose another name with --node, or remove that one", c.Name)
	case old == nil && len(members) >= maxMembers:
		return refused("the cluster has %d members, the most there may be", len(members))
	}
	if a.replica.firstIndex() == 1 {
		// A new member begins with a snapshot: raft's first entries do not tell who
		// founded the cluster.
		a.requestCheckpoint()
		return pending("the cluster's first checkpoint is being written")
	}
	id := queryLedger(a.replica, (*ledger.Ledger).NextMember)
	change := changes(raftpb.ConfChangeAddLearnerNode, id)
	ledgerChange := ledger.Change{Add: []ledger.Member{{ID: id, Name: c.Name, JoinKey: c.Key, Peer: c.Peer}}}
	if old != nil {
		if text := a.quorumProblemWithout(old.ID); text != "" {
			return pending(text)
		}
		change.Changes = append(change.Changes, changes(raftpb.ConfChangeRemoveNode, old.ID).Changes...)
		ledgerChange.Remove = []ledger.Removal{{ID: old.ID}}
	}
	a.reconciler.proposeMemberChange(change, &ledgerChange)
	return pending("the node is being added")
}

// remove takes a node out for good.
func (a *admin) remove(name string) reply {
	m := find(a.replica.members(), name)
	if m == nil {
		return reply{State: stateDone}
	}
	if m.ID == a.id {
		if a.membership.soleVoter.Load() {
			return refused("node %q is the only voter", name)
		}
		a.reconciler.stepDown(a.replica.raftStatus())
		return pending("the node leads: the leadership is being handed over")
	}
	if text := a.quorumProblemWithout(m.ID); text != "" {
		return refused("%s", text)
	}
	a.reconciler.proposeMemberChange(changes(raftpb.ConfChangeRemoveNode, m.ID), &ledger.Change{Remove: []ledger.Removal{{ID: m.ID, ForGood: true}}})
	return pending("the node is being removed")
}

// quorumProblemWithout returns "" if a majority of the voters is alive without the
// member, else why not.
func (a *admin) quorumProblemWithout(without uint64) string {
	now := a.cfg.Now()
	voters, alive := 0, 0
	for id := range a.replica.raftStatus().Config.Voters.IDs() {
		if id == without {
			continue
		}
		voters++
		if a.peers.silentFor(id, now) < aliveWithin {
			alive++
		}
	}
	if alive > voters/2 {
		return ""
	}
	return fmt.Sprintf("of the %d other voters only %d are alive: without this member no majority would be", voters, alive)
}

// transferLeadership makes a node the leader.
func (a *admin) transferLeadership(name string) reply {
	m := find(a.replica.members(), name)
	switch {
	case m == nil:
		return refused("there is no node %q", name)
	case m.ID == a.id:
		return reply{State: stateDone}
	}
	if _, votes := a.replica.raftStatus().Config.Voters.IDs()[m.ID]; !votes {
		return refused("node %q does not vote yet", name)
	}
	a.inbox.put(input{call: func(node *raft.RawNode) { node.TransferLeader(m.ID) }})
	return pending("the leadership is being handed over")
}

// stepDown implements Store.StepDown.
func (a *admin) stepDown() {
	if a.leader.isSelf.Load() && !a.membership.soleVoter.Load() && a.lifecycle.err() == nil {
		a.reconciler.stepDown(a.replica.raftStatus())
	}
}

// ErrRefused: a change of membership was refused.
var ErrRefused = errors.New("refused")

const repeatEvery = 50 * time.Millisecond

// executeUntilDone repeats a command until it is done.
func (a *admin) executeUntilDone(ctx context.Context, c command) error {
	for {
		r := a.execute(ctx, c)
		switch r.State {
		case stateDone:
			return nil
		case stateRefused:
			return fmt.Errorf("%w: %s", ErrRefused, r.Text)
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("%s node %q: not done yet, it may still come: %s: %w", c.Do, c.Name, r.Text, ctx.Err())
		case <-time.After(repeatEvery):
		}
	}
}

// Member is a node of the cluster, as this node sees it.
type Member struct {
	Name string
	ID   uint64
	// Role is "leader", "voter" or "learner"; State is "alive", "dead", or
	// "unknown" where nothing was heard since this node started.
	Role, State      string
	Peer, HTTP, RESP string
	// Incarnation is the one begun last.
	Incarnation string
	// Applied is the last entry that the node is known to have applied, Lag how many
	// it lacked when it told that; of one that is not heard, how many it lacks now.
	Applied, Lag uint64
	// LastSeenMs is how long ago it was heard, -1 if never.
	LastSeenMs int64
	Version    string
}

func (a *admin) listMembers() []Member {
	a.replica.mu.RLock()
	members := a.replica.ledger.Members()
	applied, _ := a.replica.ledger.Applied()
	cs, _ := confState(a.replica.ledger, a.id)
	a.replica.mu.RUnlock()
	leader, now := a.leader.id.Load(), a.cfg.Now()
	committed := max(applied, a.freshness.commitIndex())
	out := make([]Member, len(members))
	for i, m := range members {
		o := &out[i]
		*o = Member{
			Name: m.Name, ID: m.ID, Role: "learner", State: "unknown", Peer: m.Peer, HTTP: m.HTTP, RESP: m.RESP,
			Incarnation: datadir.ID(m.Incarnation).String(), LastSeenMs: -1,
		}
		switch {
		case m.ID == leader:
			o.Role = "leader"
		case slices.Contains(cs.GetVoters(), m.ID):
			o.Role = "voter"
		}
		if m.ID == a.id {
			o.State, o.Applied, o.Lag, o.LastSeenMs, o.Version = "alive", applied, committed-applied, 0, a.cfg.Build
			continue
		}
		p, _ := a.peers.report(m.ID)
		o.Applied, o.Version = p.Applied, p.Build
		o.Lag = committed - min(committed, p.Applied)
		if at, heard := a.peers.lastSeen(m.ID); heard {
			o.LastSeenMs = now.Sub(at).Milliseconds()
			o.State = "dead"
			if now.Sub(at) < aliveWithin {
				o.State, o.Lag = "alive", p.lag
			}
		}
	}
	slices.SortFunc(out, func(a, b Member) int { return cmp.Compare(a.Name, b.Name) })
	return out
}
