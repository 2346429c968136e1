package raftstore

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/quipudb/quipu/internal/ledger"
	"github.com/quipudb/quipu/internal/store/raftstore/datadir"
)

// Transport carries messages to other members. None is altered; any may be lost,
// delayed, doubled or overtaken.
type Transport interface {
	// SetPeers says to whom connections are kept: raft id to address.
	SetPeers(peers map[uint64]string)
	// Send queues a message, which is the transport's from now on, though others
	// may read it. It never blocks and makes no system call; if the peer's queue
	// is full, or nobody is connected, the message is dropped.
	Send(to uint64, kind uint8, payload []byte)
	// Flush writes what Send queued, on the caller's goroutine if nobody else does.
	Flush()
	// Call asks the node at an address, which need not be a member, and waits for
	// its answer.
	Call(ctx context.Context, addr string, request []byte) ([]byte, error)
}

// Kinds of messages.
const (
	kindRaft     uint8 = iota + 1 // raftpb.Message
	kindForward                   // an entry for the leader to propose
	kindPulse                     // pulse
	kindSnapshot                  // fetch a snapshot from me: the entries you need were cut
	kindFetch                     // fetchRequest
	kindChunk                     // chunk
)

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

// peers is what this node has heard of the other members.
type peers struct {
	mu      sync.Mutex
	last    map[uint64]pulse
	heardAt map[uint64]time.Time
	// ledAt is when raft heard its leader last. One that was restarted is heard, too,
	// but leads no more.
	ledAt time.Time
	check uint64 // the entry that the leader named last
	// told are addresses that members said themselves when they connected, as long
	// as the log does not tell them: they are new, or have moved.
	told     map[uint64]string
	refusals map[uint64]refusal // of this node, by others
	fresh    freshness
	// connecting: the transport may open connections.
	connecting atomic.Bool
	changing   sync.Mutex // held by membersChanged, so that the last one to run is right
	// voters and joint are as of the last change of membership.
	voters []uint64
	// disagree: the voters' checksums differ, and no majority has one.
	disagree atomic.Bool
}

// refusal is what a member said when it refused this node.
type refusal struct {
	reason string
	at     time.Time
}

// refusedFor is for how long a refusal counts: a node that is refused tries again
// each second.
const refusedFor = 10 * time.Second

// freshness tells how old the state is that this node shows.
type freshness struct {
	at     time.Time // all committed then was applied
	sentAt time.Time // when the leader told of commit
	commit uint64
	term   uint64 // of that leader
}

// hello is what a node says of itself on each connection that it opens.
type hello struct {
	Cluster datadir.ID `json:"cluster"`
	ID      uint64     `json:"id"`
	Name    string     `json:"name"`
	Peer    string     `json:"peer"` // its address
	// Known are the incarnations that the node's folder knows.
	Known []datadir.ID `json:"known"`
	// ConfirmedAt is the entry that began the first of them.
	ConfirmedAt uint64 `json:"confirmedAt"`
	// LogEnd is the index behind the last entry of its log, 0 if it does not tell.
	LogEnd  uint64 `json:"logEnd"`
	Version uint64 `json:"version"` // that its ledger knows
}

// Hello implements the transport's handler.
func (s *Store) Hello(uint64) []byte {
	node := s.node()
	h := hello{Cluster: node.Cluster, ID: node.RaftID, Name: node.Name, Peer: s.cfg.PeerAddr, Version: ledger.Newest, Known: []datadir.ID{node.Incarnation}, ConfirmedAt: node.ConfirmedAt}
	h.Known = append(h.Known, node.Unconfirmed...)
	s.parts.RLock()
	if s.log != nil { // else a snapshot could not be installed, and the process ends
		h.LogEnd = s.log.LastIndex() + 1
	}
	s.parts.RUnlock()
	data, err := json.Marshal(h)
	if err != nil {
		panic(err) // plain data
	}
	return data
}

// node returns what the folder says of this node.
func (s *Store) node() datadir.Node {
	s.dirMu.Lock()
	defer s.dirMu.Unlock()
	return s.dir.Node()
}

// Reasons to refuse a hello; they begin the text, so that the refused node knows
// what to do.
const (
	refusedCluster = "other cluster"
	refusedRemoved = "removed"
	refusedForGood = "removed for good"
	refusedCopy    = "copy"
	refusedName    = "other name"
	refusedVersion = "too old"
	refusedYet     = "not yet"
)

// Greet implements the transport's handler: it judges the hello of a node that
// has connected. Before any vote or acknowledgement of that node counts, it must
// be the member it says, and its folder must know the start of that node which
// this node's log tells last, or a later one: else it is a copy, or was rolled
// back. So it was if its log ends before what it once told to have applied.
func (s *Store) Greet(data []byte) (from uint64, err error) {
	var h hello
	if err := json.Unmarshal(data, &h); err != nil {
		return 0, fmt.Errorf("malformed hello: %w", err)
	}
	s.parts.RLock()
	defer s.parts.RUnlock()
	if h.Cluster == (datadir.ID{}) {
		return 0, errors.New(refusedYet + ": the other node has not opened its data folder")
	}
	if mine := s.node().Cluster; h.Cluster != mine {
		return 0, fmt.Errorf("%s: this node belongs to cluster %s, not %s: check the addresses given with --join", refusedCluster, mine, h.Cluster)
	}
	if r, gone := s.ledger.Removed(h.ID); gone {
		reason := refusedRemoved
		if r.ForGood {
			reason = refusedForGood
		}
		return 0, fmt.Errorf("%s: member %d (node %q) does not belong to the cluster any more", reason, h.ID, h.Name)
	}
	if used := s.ledger.Version(); h.Version < used {
		return 0, fmt.Errorf("%s: the cluster uses version %d of its ledger, node %q knows up to %d: start it with a newer program", refusedVersion, used, h.Name, h.Version)
	}
	known := ""
	for _, m := range s.ledger.Members() {
		switch {
		case m.ID != h.ID:
			continue
		case m.Name != h.Name:
			return 0, fmt.Errorf("%s: member %d is node %q, not %q", refusedName, h.ID, m.Name, h.Name)
		case m.BegunAt > h.ConfirmedAt && !slices.Contains(h.Known, datadir.ID(m.Incarnation)):
			return 0, fmt.Errorf("%s: the folder of node %q does not know that node's last start: it is a copy, or an old state was restored", refusedCopy, h.Name)
		}
		known = m.Peer
	}
	// A member may have joined, or moved, later than this node's log tells, which
	// may be empty.
	s.peers.mu.Lock()
	if applied := s.peers.last[h.ID].Applied; h.LogEnd != 0 && h.LogEnd <= applied {
		s.peers.mu.Unlock()
		return 0, fmt.Errorf("%s: node %q has acknowledged entry %d, and its log ends at entry %d: an old state was restored", refusedCopy, h.Name, applied, h.LogEnd-1)
	}
	told := s.peers.told[h.ID]
	if h.Peer != known {
		s.peers.told[h.ID] = h.Peer
	} else {
		delete(s.peers.told, h.ID)
	}
	moved := told != s.peers.told[h.ID]
	s.peers.mu.Unlock()
	if moved {
		s.membersChanged()
	}
	return h.ID, nil
}

// Refused implements the transport's handler.
func (s *Store) Refused(to uint64, reason string) {
	now := s.cfg.Now()
	s.peers.mu.Lock()
	known := s.peers.refusals[to].reason == reason
	s.peers.refusals[to] = refusal{reason, now}
	outside := s.peers.outside(now)
	s.peers.mu.Unlock()
	code, _, _ := strings.Cut(reason, ":")
	if !known && code != refusedYet {
		s.logger.Warn("a member refused this node", "member", to, "reason", reason)
	}
	switch code {
	case refusedForGood:
		s.fail(fmt.Errorf("%w for good: %s; with an empty data folder it can join as a new node", ErrRemoved, reason))
	case refusedRemoved:
		s.fail(&RejoinError{reason})
	case refusedCopy:
		s.fail(fmt.Errorf("%w: %s; rebuild it: quipu node rebuild", ErrCopy, reason))
	case refusedCluster:
		// One of them may be the one that is wrong.
		if outside {
			s.fail(fmt.Errorf("%w by the other members: %s; to join that cluster, begin with an empty data folder", ErrRefused, reason))
		}
	}
}

// outside reports whether so many voters say that they belong to another cluster
// that this node can never be part of a majority of its own.
func (p *peers) outside(now time.Time) bool {
	gone := 0
	for _, id := range p.voters {
		if r := p.refusals[id]; strings.HasPrefix(r.reason, refusedCluster) && now.Sub(r.at) < refusedFor {
			gone++
		}
	}
	return len(p.voters)-gone < len(p.voters)/2+1
}

// RejoinError says that the cluster took this node for dead and removed it: it
// may leave its folder (datadir.Dir.Leave) and join again.
type RejoinError struct{ reason string }

// Error tells what the cluster said.
func (e *RejoinError) Error() string {
	return "the cluster took this node for dead, it has to join again: " + e.reason
}

// Is reports that the error is an ErrRemoved.
func (e *RejoinError) Is(target error) bool { return errors.Is(target, ErrRemoved) }

// Receive implements the transport's handler.
func (s *Store) Receive(from uint64, kind uint8, payload []byte, more bool) {
	if s.closing.Load() || s.failed.Load() != nil {
		return
	}
	s.received(from, kind, payload)
	if !more { // what comes at once is written at once
		s.drive()
	}
}

func (s *Store) received(from uint64, kind uint8, payload []byte) {
	now := s.cfg.Now()
	s.peers.heard(from, now)
	switch kind {
	case kindRaft:
		m := new(message)
		if err := proto.Unmarshal(payload, m); err != nil || m.GetFrom() != from || m.GetTo() != s.id || m.GetType() == raftpb.MsgSnap {
			s.logger.Warn("a message was dropped", "member", from, "type", m.GetType().String(), "error", err)
			return
		}
		if err := s.checkLog(m); err != nil {
			s.fail(err)
			return
		}
		if t := m.GetType(); from == s.leader.Load() && (t == raftpb.MsgApp || t == raftpb.MsgHeartbeat) {
			s.peers.led(now)
			if t == raftpb.MsgApp { // a heartbeat may tell less than is committed
				s.committed(m.GetCommit(), m.GetTerm(), now)
			}
		}
		s.inbox.put(input{message: m})
	case kindForward:
		s.inbox.put(input{forwarded: payload, from: from})
	case kindPulse:
		s.pulsed(from, payload)
	case kindSnapshot:
		s.fetch.from(from)
	case kindFetch:
		s.serve.asked(from, payload)
	case kindChunk:
		s.fetch.got(from, payload)
	}
}

// checkLog returns an error if the message shows that this node's log lacks what
// it has acknowledged: a heartbeat tells of no entry that the leader does not know
// this member to have. So an old state of the folder is found that knows the
// node's last start. (raft itself would panic.)
func (s *Store) checkLog(m *message) error {
	if m.GetType() != raftpb.MsgHeartbeat {
		return nil
	}
	s.parts.RLock()
	defer s.parts.RUnlock()
	s.core.mu.Lock()
	term := s.core.node.BasicStatus().GetTerm()
	s.core.mu.Unlock()
	if last := s.log.LastIndex(); m.GetTerm() >= term && m.GetCommit() > last {
		return fmt.Errorf("%w: this node has acknowledged entry %d, and its log ends at entry %d; rebuild it: quipu node rebuild", ErrCopy, m.GetCommit(), last)
	}
	return nil
}

// send gives a message of raft's, if there is one, to the transport.
func (s *Store) send(m *message) {
	if s.cfg.Transport == nil || m == nil {
		return
	}
	if m.GetType() == raftpb.MsgSnap {
		s.cfg.Transport.Send(m.GetTo(), kindSnapshot, nil)
		return
	}
	data, err := proto.Marshal(m)
	if err != nil {
		panic(err) // raft's own message
	}
	s.cfg.Transport.Send(m.GetTo(), kindRaft, data)
}

func (s *Store) flush() {
	if s.cfg.Transport != nil {
		s.cfg.Transport.Flush()
	}
}

// pulse tells all others how this node stands.
func (s *Store) pulse() {
	p := pulse{Clock: s.clock.now().UnixNano(), Full: s.checkpoints.diskFull(), Fetching: s.fetch.running(), Leads: s.leading.Load(), Version: ledger.Newest, Build: s.cfg.Build}
	s.parts.RLock()
	state := s.ledger
	p.Applied, _ = state.Applied()
	s.parts.RUnlock()
	s.peers.mu.Lock()
	if p.Leads {
		s.peers.check = p.Applied
	}
	p.Check = s.peers.check
	members := s.peers.others(s.id, state.Members())
	s.peers.mu.Unlock()
	var known bool
	if p.Sum, known = state.ChecksumAt(p.Check); !known {
		p.Check = 0
	}
	data, err := json.Marshal(p)
	if err != nil {
		panic(err) // plain data
	}
	for _, id := range members {
		s.cfg.Transport.Send(id, kindPulse, slices.Clone(data))
	}
	s.flush()
}

// others returns the ids of the other members, also of those that this node's log
// does not tell of yet: one that has just joined knows nobody else. p.mu is held.
func (p *peers) others(me uint64, members []ledger.Member) []uint64 {
	ids := slices.Collect(maps.Keys(p.told))
	for i := range members {
		if members[i].ID != me {
			ids = append(ids, members[i].ID)
		}
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

// pulsed takes another member's pulse.
func (s *Store) pulsed(from uint64, data []byte) {
	var p pulse
	if err := json.Unmarshal(data, &p); err != nil {
		s.logger.Warn("a malformed pulse was dropped", "member", from, "error", err)
		return
	}
	applied := s.reads.upTo()
	s.peers.mu.Lock()
	committed := max(applied, s.peers.fresh.commit)
	p.lag = committed - min(committed, p.Applied)
	s.peers.last[from] = p
	leads := p.Leads && from == s.leader.Load()
	if leads {
		s.peers.check = p.Check
	}
	voter := slices.Contains(s.peers.voters, from)
	s.peers.mu.Unlock()
	if leads {
		s.committed(p.Applied, s.term.Load(), s.cfg.Now())
	}
	if voter {
		s.clock.heard(from, time.Duration(p.Clock))
	}
	if s.leading.Load() && !p.Fetching {
		// Where raft waits for it to have a snapshot, it has one, or never heard
		// that it needs one: either way a probe finds out.
		s.inbox.put(input{call: func(node *raft.RawNode) { node.ReportSnapshot(from, raft.SnapshotFinish) }})
	}
	s.compare()
}

// compare compares the members' running checksums at the entry that the leader
// named last. A node that differs from a majority of the voters stops; where no
// majority agrees nobody can tell who is right, and writes are refused.
func (s *Store) compare() {
	s.parts.RLock()
	defer s.parts.RUnlock()
	s.peers.mu.Lock()
	check := s.peers.check
	mine, known := s.ledger.ChecksumAt(check)
	if !known {
		s.peers.mu.Unlock()
		return
	}
	votes, heard := map[uint64]int{}, 0
	for _, id := range s.peers.voters {
		sum := mine
		if id != s.id {
			p, ok := s.peers.last[id]
			if !ok || p.Check != check {
				continue
			}
			sum = p.Sum
		}
		votes[sum]++
		heard++
	}
	majority := len(s.peers.voters)/2 + 1
	all := heard == len(s.peers.voters)
	s.peers.mu.Unlock()
	for sum, n := range votes {
		if n < majority {
			continue
		}
		s.peers.disagree.Store(false)
		if sum != mine {
			s.fail(fmt.Errorf("%w: %d of them agree at entry %d", errDiffers, n, check))
		}
		return
	}
	if all && !s.peers.disagree.Swap(true) {
		s.logger.Error("the members' states differ, and no majority agrees: writes are refused", "entry", check, "checksums", votes)
		s.tellRoom()
	}
}

func (p *peers) heard(from uint64, now time.Time) {
	p.mu.Lock()
	p.heardAt[from] = now
	p.mu.Unlock()
}

func (p *peers) led(now time.Time) {
	p.mu.Lock()
	p.ledAt = now
	p.mu.Unlock()
}

// committed notes up to where the leader in a term says, or knows as such, that the log was committed at a time.
func (s *Store) committed(commit, term uint64, at time.Time) {
	s.peers.mu.Lock()
	defer s.peers.mu.Unlock()
	f := &s.peers.fresh
	if s.reads.holds(f) {
		*f = freshness{at: f.sentAt, sentAt: at, commit: max(f.commit, commit), term: term}
	}
}

// membersChanged takes what follows from the present membership.
func (s *Store) membersChanged() {
	s.peers.changing.Lock()
	defer s.peers.changing.Unlock()
	cs, err := confState(s.ledger, s.id)
	if err != nil {
		s.fail(err)
		return
	}
	members := s.ledger.Members()
	s.peers.mu.Lock()
	addrs := maps.Clone(s.peers.told)
	s.peers.mu.Unlock()
	maps.DeleteFunc(addrs, func(id uint64, _ string) bool {
		_, removed := s.ledger.Removed(id)
		return removed
	})
	var peerAddrs []string
	for _, m := range members {
		// While a node that has joined again catches up, it finds its own former self.
		if m.ID != s.id && m.Peer != "" && m.Peer != s.cfg.PeerAddr {
			addrs[m.ID] = cmp.Or(addrs[m.ID], m.Peer)
			peerAddrs = append(peerAddrs, addrs[m.ID])
		}
	}
	voters := append(slices.Clone(cs.Voters), cs.VotersOutgoing...)
	slices.Sort(voters)
	voters = slices.Compact(voters)
	s.alone.Store(len(voters) == 1 && voters[0] == s.id)
	s.only.Store(s.alone.Load() && len(cs.Learners) == 0)
	s.clock.voters(s.id, voters)
	s.peers.mu.Lock()
	s.peers.voters = voters
	s.peers.mu.Unlock()
	if s.peers.connecting.Load() {
		s.cfg.Transport.SetPeers(addrs)
	}
	s.control.addresses.Store(&peerAddrs)
}
