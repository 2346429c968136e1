package raftstore

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"go.etcd.io/raft/v3"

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
type life struct {
	id    datadir.ID
	begun atomic.Bool

	mu     sync.Mutex
	data   []byte // of the entry, until it was applied
	sentAt time.Time
	index  uint64 // of the entry, until the folder knows it
}

// begin starts the incarnation, first in the folder, then in the log. A lone
// node's has begun on return.
func (s *Store) begin() error {
	id, err := s.dir.Begin()
	if err != nil {
		return err
	}
	s.life.id = id
	node := s.dir.Node()
	e := ledger.Entry{
		Type: ledger.EntryBegin, Incarnation: id, Node: s.cfg.NodeName, Stamp: s.stamp(),
		Member: ledger.Member{ID: s.id, Peer: s.cfg.PeerAddr, HTTP: s.cfg.HTTPAddr, RESP: s.cfg.RESPAddr},
		Known:  [][16]byte{node.Incarnation},
	}
	for _, known := range node.Unconfirmed {
		e.Known = append(e.Known, known)
	}
	s.life.data = ledger.AppendEntry(nil, &e)
	s.sendLife()
	s.settle()
	if err := s.confirm(); err != nil {
		return err
	}
	s.settle()
	if s.alone.Load() && !s.life.begun.Load() {
		return errors.Join(errors.New("the node's incarnation did not begin"), s.Err())
	}
	return nil
}

// sendLife sends the entry that begins the incarnation, unless it was applied.
func (s *Store) sendLife() {
	l := &s.life
	now := s.cfg.Now()
	l.mu.Lock()
	data := l.data
	if data == nil || now.Sub(l.sentAt) < minResendPause {
		l.mu.Unlock()
		return
	}
	if s.leader.Load() != 0 {
		l.sentAt = now
	}
	l.mu.Unlock()
	s.proposeEntry(data)
}

// proposeEntry gives an entry that may be applied twice to whoever leads.
func (s *Store) proposeEntry(data []byte) {
	if s.leading.Load() {
		s.inbox.put(input{call: func(node *raft.RawNode) { _ = node.Propose(data) }})
	} else if leader := s.leader.Load(); leader != 0 {
		s.cfg.Transport.Send(leader, kindForward, append([]byte(nil), data...))
	}
}

// applied is told that an incarnation of a node of this name was applied.
func (l *life) applied(s *Store, e *ledger.Entry, fate store.Fate) error {
	mine := l.id == datadir.ID(e.Incarnation)
	switch {
	case !mine && fate == store.Applied && l.begun.Load():
		return fmt.Errorf("%w: another process began as node %q; stop one of them", ErrCopy, e.Node)
	case !mine || fate == store.Duplicate && l.begun.Load():
		return nil
	case fate == store.Ended:
		if _, gone := s.ledger.Removed(s.id); gone {
			return ErrRemoved
		}
		return fmt.Errorf("%w: the cluster knows a later start of node %q than it; rebuild it: quipu node rebuild", ErrCopy, e.Node)
	}
	l.found(e.Index)
	return nil
}

// found notes that the incarnation began, by the entry index.
func (l *life) found(index uint64) {
	l.mu.Lock()
	l.data, l.index = nil, index
	l.mu.Unlock()
	l.begun.Store(true)
}

// settled reports whether the incarnation began, and the folder knows.
func (l *life) settled() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.begun.Load() && l.index == 0
}

// noRoom reports whether nothing was written for want of space.
func noRoom(err error) bool {
	return !errors.Is(err, datadir.ErrUnknown) && (errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT))
}

// confirm notes in the folder that the incarnation's beginning was applied.
func (s *Store) confirm() error {
	l := &s.life
	l.mu.Lock()
	index := l.index
	l.index = 0
	l.mu.Unlock()
	if index == 0 {
		return nil
	}
	s.parts.RLock()
	defer s.parts.RUnlock()
	s.dirMu.Lock()
	err := s.dir.Confirm(l.id, index)
	s.dirMu.Unlock()
	if noRoom(err) {
		// The folder knows the incarnation already. It is confirmed when there is room.
		l.mu.Lock()
		l.index = max(l.index, index)
		l.mu.Unlock()
		return nil
	}
	if err != nil {
		return fmt.Errorf("confirm the incarnation: %w", err)
	}
	if s.only.Load() && s.ledger.Version() < ledger.Newest {
		s.proposeEntry(ledger.AppendEntry(nil, &ledger.Entry{Type: ledger.EntryVersion, Stamp: s.stamp(), Version: ledger.Newest}))
	}
	if want := s.cfg.settings(s.ledger.Settings()); s.ledger.Settings() != want {
		s.proposeEntry(ledger.AppendEntry(nil, &ledger.Entry{Type: ledger.EntrySettings, Stamp: s.stamp(), Settings: want}))
	}
	return nil
}
