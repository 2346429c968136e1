package raftstore

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/quipudb/quipu/internal/ledger"
	"github.com/quipudb/quipu/internal/store/raftstore/datadir"
)

// handshake identifies this node to its peers, validates peers that connect, and reacts when a peer
// rejects this node. It is safe for concurrent use.
type handshake struct {
	env
	lifecycle  *lifecycle
	replica    *replica
	membership *membership
	peers      *peerTable

	mu         sync.Mutex
	rejections map[uint64]refusal // each peer's latest rejection of this node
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

// refusal is what a member said when it refused this node.
type refusal struct {
	reason string
	at     time.Time
}

// refusedFor is for how long a refusal counts: a node that is refused tries again
// each second.
const refusedFor = 10 * time.Second

// hello returns this node's encoded hello.
func (hs *handshake) hello() []byte {
	node := hs.replica.node()
	h := hello{Cluster: node.Cluster, ID: node.RaftID, Name: node.Name, Peer: hs.cfg.PeerAddr, Version: ledger.Newest, Known: []datadir.ID{node.Incarnation}, ConfirmedAt: node.ConfirmedAt}
	h.Known = append(h.Known, node.Unconfirmed...)
	hs.replica.mu.RLock()
	if hs.replica.log != nil { // else a snapshot could not be installed, and the process ends
		h.LogEnd = hs.replica.log.LastIndex() + 1
	}
	hs.replica.mu.RUnlock()
	data, err := json.Marshal(h)
	if err != nil {
		panic(err) // plain data
	}
	return data
}

// validate implements the transport's handler: it judges the hello of a node that
// has connected. Before any vote or acknowledgement of that node counts, it must
// be the member it says, and its folder must know the start of that node which
// this node's log tells last, or a later one: else it is a copy, or was rolled
// back. So it was if its log ends before what it once told to have applied.
func (hs *handshake) validate(data []byte) (from uint64, err error) {
	var h hello
	if err := json.Unmarshal(data, &h); err != nil {
		return 0, fmt.Errorf("malformed hello: %w", err)
	}
	hs.replica.mu.RLock()
	defer hs.replica.mu.RUnlock()
	if h.Cluster == (datadir.ID{}) {
		return 0, errors.New(refusedYet + ": the other node has not opened its data folder")
	}
	if mine := hs.replica.node().Cluster; h.Cluster != mine {
		return 0, fmt.Errorf("%s: this node belongs to cluster %s, not %s: check the addresses given with --join", refusedCluster, mine, h.Cluster)
	}
	if r, gone := hs.replica.ledger.Removed(h.ID); gone {
		reason := refusedRemoved
		if r.ForGood {
			reason = refusedForGood
		}
		return 0, fmt.Errorf("%s: member %d (node %q) does not belong to the cluster any more", reason, h.ID, h.Name)
	}
	if used := hs.replica.ledger.Version(); h.Version < used {
		return 0, fmt.Errorf("%s: the cluster uses version %d of its ledger, node %q knows up to %d: start it with a newer program", refusedVersion, used, h.Name, h.Version)
	}
	known := ""
	for _, m := range hs.replica.ledger.Members() {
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
	report, _ := hs.peers.report(h.ID)
	if applied := report.Applied; h.LogEnd != 0 && h.LogEnd <= applied {
		return 0, fmt.Errorf("%s: node %q has acknowledged entry %d, and its log ends at entry %d: an old state was restored", refusedCopy, h.Name, applied, h.LogEnd-1)
	}
	// A member may have joined, or moved, later than this node's log tells, which
	// may be empty.
	if hs.membership.announce(h.ID, h.Peer, known) {
		hs.membership.refresh()
	}
	return h.ID, nil
}

// handleRejection implements the transport's handler.
func (hs *handshake) handleRejection(to uint64, reason string) {
	now := hs.cfg.Now()
	voters := hs.membership.voterIDs()
	hs.mu.Lock()
	known := hs.rejections[to].reason == reason
	hs.rejections[to] = refusal{reason, now}
	outside := hs.outside(voters, now)
	hs.mu.Unlock()
	code, _, _ := strings.Cut(reason, ":")
	if !known && code != refusedYet {
		hs.logger.Warn("a member refused this node", "member", to, "reason", reason)
	}
	switch code {
	case refusedForGood:
		hs.lifecycle.fail(fmt.Errorf("%w for good: %s; with an empty data folder it can join as a new node", ErrRemoved, reason))
	case refusedRemoved:
		hs.lifecycle.fail(&RejoinError{reason})
	case refusedCopy:
		hs.lifecycle.fail(fmt.Errorf("%w: %s; rebuild it: quipu node rebuild", ErrCopy, reason))
	case refusedCluster:
		// One of them may be the one that is wrong.
		if outside {
			hs.lifecycle.fail(fmt.Errorf("%w by the other members: %s; to join that cluster, begin with an empty data folder", ErrRefused, reason))
		}
	}
}

// outside reports whether so many voters say that they belong to another cluster
// that this node can never be part of a majority of its own.
func (hs *handshake) outside(voters []uint64, now time.Time) bool {
	gone := 0
	for _, id := range voters {
		if r := hs.rejections[id]; strings.HasPrefix(r.reason, refusedCluster) && now.Sub(r.at) < refusedFor {
			gone++
		}
	}
	return len(voters)-gone < len(voters)/2+1
}

// recentRejection returns a peer that has recently rejected this node, and its reason.
func (hs *handshake) recentRejection() (id uint64, reason string, ok bool) {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	for id, r := range hs.rejections {
		if hs.cfg.Now().Sub(r.at) < refusedFor {
			return id, r.reason, true
		}
	}
	return 0, "", false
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
