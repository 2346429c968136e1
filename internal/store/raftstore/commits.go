package raftstore

import (
	"maps"
	"slices"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/quipudb/quipu/internal/ledger"
)

// commits keeps back what a leader sends only to tell a member up to where the
// log is committed: each such message, and its answer, costs both sides as much
// as one that carries entries. The next entries tell it as well, and the ticker
// sends what is still kept then. It is sent at once where somebody may wait for
// it: to a member that formed an entry which it was not told to be committed, and
// before the answer to a member's read. So is that of a change of membership: as
// long as the others hold on to the former voters, they could not do without this
// node.
//
// It is guarded by core.mu.
type commits struct {
	listeners map[uint64]*listener
	changed   uint64 // the last entry that changes the membership
}

// listener is another member, as the leader knows it.
type listener struct {
	incarnation [16]byte // that it sent batches of
	formed      uint64   // the last entry that holds one
	told        uint64   // up to where it was told that the log is committed
	kept        *message
}

// newCommits returns what a leader knows that has told nobody anything yet. The
// membership may have changed last with the entry changed.
func newCommits(changed uint64) *commits {
	return &commits{listeners: make(map[uint64]*listener), changed: changed}
}

func (c *commits) of(member uint64) *listener {
	l := c.listeners[member]
	if l == nil {
		l = new(listener)
		c.listeners[member] = l
	}
	return l
}

// proposed notes whose entry raft has taken.
func (c *commits) proposed(from uint64, entry []byte) {
	if incarnation, _, _, ok := ledger.PeekBatch(entry); ok {
		c.of(from).incarnation = incarnation
	}
}

// placed notes where entries lie.
func (c *commits) placed(entries []*raftpb.Entry) {
	for _, e := range entries {
		if e.GetType() != raftpb.EntryNormal {
			c.changed = e.GetIndex()
			continue
		}
		incarnation, _, _, ok := ledger.PeekBatch(e.Data)
		for _, l := range c.listeners {
			if ok && l.incarnation == incarnation {
				l.formed = e.GetIndex()
			}
		}
	}
}

// due returns what to send now that raft wants to send m.
func (c *commits) due(m *message) (before, now *message) {
	l := c.of(m.GetTo())
	switch m.GetType() {
	case raftpb.MsgApp:
		// One that says nothing new asks whether entries were lost.
		if len(m.Entries) == 0 && m.GetCommit() > l.heard() && max(l.formed, c.changed) <= l.told {
			l.kept = m
			return nil, nil
		}
		l.kept, l.told = nil, m.GetCommit()
	case raftpb.MsgReadIndexResp:
		return l.release(), m
	}
	return nil, m
}

// heard is up to where a message that was sent or kept says that the log is committed.
func (l *listener) heard() uint64 {
	if l.kept != nil {
		return l.kept.GetCommit()
	}
	return l.told
}

func (l *listener) release() (kept *message) {
	if kept, l.kept = l.kept, nil; kept != nil {
		l.told = kept.GetCommit()
	}
	return kept
}

// release returns all that is kept.
func (c *commits) release() (kept []*message) {
	for _, member := range slices.Sorted(maps.Keys(c.listeners)) {
		if m := c.listeners[member].release(); m != nil {
			kept = append(kept, m)
		}
	}
	return kept
}
