package raftstore

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu/internal/ledger"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/store/raftstore/datadir"
)

var (
	// ErrCopy: the folder is a copy, or an old state, of one that has gone on
	// elsewhere. It must not take part any more.
	ErrCopy = errors.New("this data folder is a copy or an old state of the node's folder")
	// ErrRemoved: the node does not belong to the cluster any more.
	ErrRemoved = errors.New("this node was removed from the cluster")
)

// life is the incarnation of the node that this store began. The id stands in
// the folder before the log hears of it; the entry that begins it is sent until
// this node has applied it.
type incarnation struct {
	env
	replica    *replica
	clock      *clock
	leader     *leaderState
	membership *membership
	router     *router

	uid   datadir.ID // the incarnation's random ID
	begun atomic.Bool

	mu     sync.Mutex
	data   []byte // of the entry, until it was applied
	sentAt time.Time
	index  uint64 // of the entry, until the folder knows it
}

// begin records a new incarnation in the data directory and proposes its begin entry.
func (inc *incarnation) begin() error {
	id, err := inc.replica.dir.Begin()
	if err != nil {
		return err
	}
	inc.uid = id
	node := inc.replica.dir.Node()
	e := ledger.Entry{
		Type: ledger.EntryBegin, Incarnation: id, Node: inc.cfg.NodeName, Stamp: inc.clock.stamp(),
		Member: ledger.Member{ID: inc.id, Peer: inc.cfg.PeerAddr, HTTP: inc.cfg.HTTPAddr, RESP: inc.cfg.RESPAddr},
		Known:  [][16]byte{node.Incarnation},
	}
	for _, known := range node.Unconfirmed {
		e.Known = append(e.Known, known)
	}
	inc.data = ledger.AppendEntry(nil, &e)
	inc.propose()
	return nil
}

// propose sends the entry that begins the incarnation, unless it was applied.
func (inc *incarnation) propose() {
	now := inc.cfg.Now()
	inc.mu.Lock()
	data := inc.data
	if data == nil || now.Sub(inc.sentAt) < minResendPause {
		inc.mu.Unlock()
		return
	}
	if inc.leader.id.Load() != 0 {
		inc.sentAt = now
	}
	inc.mu.Unlock()
	inc.router.proposeIdempotent(data)
}

// applied is told that an incarnation of a node of this name was applied.
func (inc *incarnation) applied(e *ledger.Entry, fate store.Fate) error {
	mine := inc.uid == datadir.ID(e.Incarnation)
	switch {
	case !mine && fate == store.Applied && inc.begun.Load():
		return fmt.Errorf("%w: another process began as node %q; stop one of them", ErrCopy, e.Node)
	case !mine || fate == store.Duplicate && inc.begun.Load():
		return nil
	case fate == store.Ended:
		if _, gone := inc.replica.ledger.Removed(inc.id); gone {
			return ErrRemoved
		}
		return fmt.Errorf("%w: the cluster knows a later start of node %q than it; rebuild it: quipu node rebuild", ErrCopy, e.Node)
	}
	inc.found(e.Index)
	return nil
}

// found notes that the incarnation began, by the entry index.
func (inc *incarnation) found(index uint64) {
	inc.mu.Lock()
	inc.data, inc.index = nil, index
	inc.mu.Unlock()
	inc.begun.Store(true)
}

// settled reports whether the incarnation began, and the folder knows.
func (inc *incarnation) settled() bool {
	inc.mu.Lock()
	defer inc.mu.Unlock()
	return inc.begun.Load() && inc.index == 0
}

// confirm notes in the folder that the incarnation's beginning was applied.
func (inc *incarnation) confirm() error {
	inc.mu.Lock()
	index := inc.index
	inc.index = 0
	inc.mu.Unlock()
	if index == 0 {
		return nil
	}
	inc.replica.mu.RLock()
	defer inc.replica.mu.RUnlock()
	err := inc.replica.updateDir(func(d *datadir.Dir) error { return d.Confirm(inc.uid, index) })
	if noRoom(err) {
		// The folder knows the incarnation already. It is confirmed when there is room.
		inc.mu.Lock()
		inc.index = max(inc.index, index)
		inc.mu.Unlock()
		return nil
	}
	if err != nil {
		return fmt.Errorf("confirm the incarnation: %w", err)
	}
	if inc.membership.soleMember.Load() && inc.replica.ledger.Version() < ledger.Newest {
		inc.router.proposeIdempotent(ledger.AppendEntry(nil, &ledger.Entry{Type: ledger.EntryVersion, Stamp: inc.clock.stamp(), Version: ledger.Newest}))
	}
	if want := inc.cfg.settings(inc.replica.ledger.Settings()); inc.replica.ledger.Settings() != want {
		inc.router.proposeIdempotent(ledger.AppendEntry(nil, &ledger.Entry{Type: ledger.EntrySettings, Stamp: inc.clock.stamp(), Settings: want}))
	}
	return nil
}
