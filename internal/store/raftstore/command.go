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

// Commands change or ask for the membership. A node that does not lead passes
// them on to the leader. Each may be repeated: the answer is pending until what
// it wants holds, so that nobody waits on the leader's side.

// command is a call of one node to another.
type command struct {
	Do string `json:"do"`
	// Name is the node that is meant; the others are those of a node that joins.
	Name string     `json:"name,omitempty"`
	Key  datadir.ID `json:"key"`
	Peer string     `json:"peer,omitempty"`
	// Version is the newest of the ledger that the node knows.
	Version uint64 `json:"version,omitempty"`
	// Waited is for how long the node that joins has been asking.
	Waited time.Duration `json:"waited,omitempty"`
	// Passed: it came through another member.
	Passed bool `json:"passed,omitempty"`
}

// What a command does.
const (
	doWho    = "who"    // tell which cluster the node belongs to
	doJoin   = "join"   // let the node Name join
	doRemove = "remove" // remove the node Name for good
	doLead   = "lead"   // make the node Name the leader
)

// reply answers a command.
type reply struct {
	State string `json:"state"`
	// Text says why it was refused, or what it waits for.
	Text    string     `json:"text,omitempty"`
	Cluster datadir.ID `json:"cluster"`
	ID      uint64     `json:"id,omitempty"` // of the member that answers, or that joined
	// Led: the cluster has a leader, as far as the member that answers knows.
	Led bool `json:"led,omitempty"`
	// Name and Founding are those of a node without a cluster: Founding says that
	// it is about to found one.
	Name     string `json:"name,omitempty"`
	Founding bool   `json:"founding,omitempty"`
}

// States of a reply.
const (
	stateDone    = "done"
	statePending = "pending"
	stateRefused = "refused"
)

// maxMembers bounds the members, learners included.
const maxMembers = 16

func pending(text string) reply { return reply{State: statePending, Text: text} }

func refused(format string, args ...any) reply {
	return reply{State: stateRefused, Text: fmt.Sprintf(format, args...)}
}

// Answer implements the transport's handler: it answers a command.
func (s *Store) Answer(ctx context.Context, request []byte) ([]byte, error) {
	var c command
	if err := json.Unmarshal(request, &c); err != nil {
		return nil, fmt.Errorf("malformed command: %w", err)
	}
	r := s.do(ctx, c)
	r.Cluster = s.node().Cluster
	return json.Marshal(r)
}

// do carries a command out, here or at the leader.
func (s *Store) do(ctx context.Context, c command) reply {
	if c.Do == doWho {
		return reply{State: stateDone, ID: s.id, Led: s.leader.Load() != 0}
	}
	if s.leading.Load() {
		defer s.drive()
		switch c.Do {
		case doJoin:
			return s.join(c)
		case doRemove:
			return s.remove(c.Name)
		case doLead:
			return s.lead(c.Name)
		}
		return refused("unknown command %q", c.Do)
	}
	leader := s.leader.Load()
	for _, m := range s.members() {
		if m.ID == leader && m.Peer != "" && !c.Passed {
			c.Passed = true
			r, err := call(ctx, s.cfg.Transport, m.Peer, c)
			if err != nil {
				return pending(fmt.Sprintf("the leader, node %q, does not answer: %v", m.Name, err))
			}
			return r
		}
	}
	return pending("no leader is known")
}

// call asks the node at an address.
func call(ctx context.Context, t Transport, addr string, c command) (reply, error) {
	request, err := json.Marshal(c)
	if err != nil {
		return reply{}, err
	}
	data, err := t.Call(ctx, addr, request)
	if err != nil {
		return reply{}, err
	}
	var r reply
	if err := json.Unmarshal(data, &r); err != nil {
		return reply{}, fmt.Errorf("malformed answer: %w", err)
	}
	return r, nil
}

// ask returns what the ledger answers.
func ask[T any](s *Store, question func(*ledger.Ledger) T) T {
	s.parts.RLock()
	defer s.parts.RUnlock()
	return question(s.ledger)
}

func (s *Store) members() []ledger.Member { return ask(s, (*ledger.Ledger).Members) }
func (s *Store) version() uint64          { return ask(s, (*ledger.Ledger).Version) }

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
func (s *Store) join(c command) reply {
	members := s.members()
	old := find(members, c.Name)
	switch {
	case old != nil && old.JoinKey == c.Key:
		return reply{State: stateDone, ID: old.ID}
	case c.Version < s.version():
		return refused("the cluster uses version %d of its ledger, this node knows up to %d: start it with a newer program", s.version(), c.Version)
	case old != nil && s.silent(old.ID, s.cfg.Now()) < aliveWithin:
		if !s.heardWithin(old.ID, c.Waited-lastWords) {
			return pending(fmt.Sprintf("a node named %q was heard lately: if it is this one, it can join in a moment", c.Name))
		}
		return refused("a node named %q belongs to the cluster and is alive: choose another name with --node, or remove that one", c.Name)
	case old == nil && len(members) >= maxMembers:
		return refused("the cluster has %d members, the most there may be", len(members))
	}
	if s.firstIndex() == 1 {
		// A new member begins with a snapshot: raft's first entries do not tell who
		// founded the cluster.
		s.checkpoints.now()
		return pending("the cluster's first checkpoint is being written")
	}
	id := ask(s, (*ledger.Ledger).NextMember)
	change := changes(raftpb.ConfChangeAddLearnerNode, id)
	context := ledger.Change{Add: []ledger.Member{{ID: id, Name: c.Name, JoinKey: c.Key, Peer: c.Peer}}}
	if old != nil {
		if text := s.keepsMajority(old.ID); text != "" {
			return pending(text)
		}
		change.Changes = append(change.Changes, changes(raftpb.ConfChangeRemoveNode, old.ID).Changes...)
		context.Remove = []ledger.Removal{{ID: old.ID}}
	}
	s.change(change, &context)
	return pending("the node is being added")
}

// heardWithin reports whether the member was heard in the last d.
func (s *Store) heardWithin(id uint64, d time.Duration) bool {
	s.peers.mu.Lock()
	defer s.peers.mu.Unlock()
	return id == s.id && d > 0 || s.cfg.Now().Sub(s.peers.heardAt[id]) < d
}

func (s *Store) firstIndex() uint64 {
	s.parts.RLock()
	defer s.parts.RUnlock()
	return s.log.FirstIndex()
}

// remove takes a node out for good.
func (s *Store) remove(name string) reply {
	m := find(s.members(), name)
	if m == nil {
		return reply{State: stateDone}
	}
	if m.ID == s.id {
		if s.alone.Load() {
			return refused("node %q is the only voter", name)
		}
		s.handOver(s.status())
		return pending("the node leads: the leadership is being handed over")
	}
	if text := s.keepsMajority(m.ID); text != "" {
		return refused("%s", text)
	}
	s.change(changes(raftpb.ConfChangeRemoveNode, m.ID), &ledger.Change{Remove: []ledger.Removal{{ID: m.ID, ForGood: true}}})
	return pending("the node is being removed")
}

// keepsMajority returns "" if a majority of the voters is alive without the
// member, else why not.
func (s *Store) keepsMajority(without uint64) string {
	now := s.cfg.Now()
	voters, alive := 0, 0
	for id := range s.status().Config.Voters.IDs() {
		if id == without {
			continue
		}
		voters++
		if s.silent(id, now) < aliveWithin {
			alive++
		}
	}
	if alive > voters/2 {
		return ""
	}
	return fmt.Sprintf("of the %d other voters only %d are alive: without this member no majority would be", voters, alive)
}

// lead makes a node the leader.
func (s *Store) lead(name string) reply {
	m := find(s.members(), name)
	switch {
	case m == nil:
		return refused("there is no node %q", name)
	case m.ID == s.id:
		return reply{State: stateDone}
	}
	if _, votes := s.status().Config.Voters.IDs()[m.ID]; !votes {
		return refused("node %q does not vote yet", name)
	}
	s.inbox.put(input{call: func(node *raft.RawNode) { node.TransferLeader(m.ID) }})
	return pending("the leadership is being handed over")
}

// change proposes a change of membership.
func (s *Store) change(c *raftpb.ConfChangeV2, context *ledger.Change) {
	c.Context = ledger.AppendEntry(nil, &ledger.Entry{Type: ledger.EntryMembers, Stamp: s.stamp(), Change: *context})
	s.proposeChange(c)
}

func (s *Store) proposeChange(c *raftpb.ConfChangeV2) {
	s.logger.Info("changing the membership", "change", raftpb.ConfChangesToString(c.Changes))
	s.inbox.put(input{call: func(node *raft.RawNode) { _ = node.ProposeConfChange(c) }})
}

// Remove takes a node out of the cluster for good, and returns when that is done.
func (s *Store) Remove(ctx context.Context, name string) error {
	return s.until(ctx, command{Do: doRemove, Name: name})
}

// Lead makes a node the leader, and returns when it is.
func (s *Store) Lead(ctx context.Context, name string) error {
	return s.until(ctx, command{Do: doLead, Name: name})
}

// ErrRefused: a change of membership was refused.
var ErrRefused = errors.New("refused")

const repeatEvery = 50 * time.Millisecond

// until repeats a command until it is done.
func (s *Store) until(ctx context.Context, c command) error {
	for {
		r := s.do(ctx, c)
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

// Members returns the nodes of the cluster, by name.
func (s *Store) Members() []Member {
	s.parts.RLock()
	members := s.ledger.Members()
	applied, _ := s.ledger.Applied()
	cs, _ := confState(s.ledger, s.id)
	s.parts.RUnlock()
	leader, now := s.leader.Load(), s.cfg.Now()
	s.peers.mu.Lock()
	defer s.peers.mu.Unlock()
	committed := max(applied, s.peers.fresh.commit)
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
		if m.ID == s.id {
			o.State, o.Applied, o.Lag, o.LastSeenMs, o.Version = "alive", applied, committed-applied, 0, s.cfg.Build
			continue
		}
		p := s.peers.last[m.ID]
		o.Applied, o.Version = p.Applied, p.Build
		o.Lag = committed - min(committed, p.Applied)
		if at, heard := s.peers.heardAt[m.ID]; heard {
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
