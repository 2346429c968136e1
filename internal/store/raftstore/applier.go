package raftstore

import (
	"errors"
	"fmt"
	"log/slog"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/ledger"
	"github.com/quipudb/quipu/internal/store"
)

// applier is what the lane of the ledger works with.
type applier struct {
	entry ledger.Entry // decoded into
	// replaying: the store is being opened, and nobody else uses the ledger.
	replaying bool
}

// applyAll works on the lane of the ledger.
func (s *Store) applyAll() bool {
	waiting := s.applies.claim()
	if waiting == nil {
		return false
	}
	for _, m := range waiting {
		if err := s.applyEntries(m.Entries); err != nil {
			s.fail(err)
			break
		}
		for _, r := range m.GetResponses() {
			s.inbox.put(input{message: r})
		}
		last := m.Entries[len(m.Entries)-1]
		s.inbox.put(input{applied: last.GetIndex()})
		s.reads.applied(last.GetIndex(), last.GetTerm())
	}
	s.applies.finish()
	if s.checkpoints != nil {
		s.checkpoints.consider()
		s.sweeper.consider()
	}
	return true
}

func (s *Store) applyEntries(entries []*raftpb.Entry) error {
	if s.apply.replaying {
		return s.replay(entries)
	}
	for _, e := range entries {
		if err := s.applyOne(e); err != nil {
			return fmt.Errorf("apply entry %d: %w", e.GetIndex(), err)
		}
	}
	return nil
}

// applyOne applies one entry that a majority has. A batch of this node's own is
// applied as it was built, and ends.
func (s *Store) applyOne(e *raftpb.Entry) error {
	if e.GetType() != raftpb.EntryNormal {
		return s.applyMembers(e)
	}
	incarnation, number, stamp, isBatch := ledger.PeekBatch(e.Data)
	if isBatch && incarnation == s.life.id {
		if j := s.outbox.begin(number); j != nil {
			return s.applyOwn(j, e, stamp)
		}
	}
	d := &s.apply.entry
	if err := decodeEntry(e, d, s.logger); err != nil {
		return err
	}
	if d.Type == ledger.EntryBatch {
		// The lock of the ledger is not held for a disk.
		if err := s.ledger.LoadBatch(d.Batch); err != nil {
			return err
		}
	}
	fate, err := s.ledger.Apply(d)
	if err != nil {
		return err
	}
	if s.cfg.ObserveApply != nil {
		s.cfg.ObserveApply(d, fate)
	}
	if d.Type != ledger.EntryBegin {
		return nil
	}
	if fate == store.Applied {
		s.membersChanged() // it may have moved
	}
	if d.Node == s.cfg.NodeName {
		return s.life.applied(s, d, fate)
	}
	return nil
}

// decodeEntry reads an entry of raft's log. A leader's first entry is empty. Of a
// malformed one all members read the same bytes: none does anything with them.
func decodeEntry(e *raftpb.Entry, into *ledger.Entry, logger *slog.Logger) error {
	nothing := ledger.Entry{Type: ledger.EntryTime, Batch: into.Batch}
	if len(e.Data) == 0 {
		*into = nothing
	} else if err := ledger.DecodeEntry(e.Data, into); errors.Is(err, ledger.ErrMalformed) {
		logger.Error("a malformed entry is passed over", "entry", e.GetIndex(), "error", err)
		*into = nothing
	} else if err != nil {
		return err
	}
	into.Index, into.Term = e.GetIndex(), e.GetTerm()
	return nil
}

// applyOwn applies a batch that this node formed.
func (s *Store) applyOwn(j *job, e *raftpb.Entry, stamp int64) error {
	j.entry.Index, j.entry.Term, j.entry.Stamp = e.GetIndex(), e.GetTerm(), stamp
	fate, err := s.ledger.Apply(&j.entry)
	switch {
	case err != nil:
		j.code = quipu.CodeUnknown
	case fate == store.Applied:
	case fate == store.Duplicate:
		// It was applied before this node's state came as a snapshot. The results
		// are kept for as many batches as may be under way, until the incarnation
		// ends.
		if len(j.batch.Results) != len(j.batch.Records) {
			j.code = quipu.CodeUnknown
		}
	case fate == store.Gap:
		s.outbox.leave()
		s.outbox.missed()
		if s.Err() != nil { // and nobody sends it again
			s.abandon(quipu.CodeUnknown)
		}
		return nil
	default: // the incarnation ended: see life.applied
		j.code = quipu.CodeUnknown
	}
	s.outbox.end(j, s.cfg.Now(), s.cfg.Near)
	s.answers.put(j)
	return err
}

// applyMembers applies a change of membership: to the ledger and, if that allows
// it, to raft.
func (s *Store) applyMembers(e *raftpb.Entry) error {
	change, d, err := decodeChange(e)
	if err != nil {
		return err
	}
	if s.ledger.Allows(&d.Change) {
		s.core.mu.Lock()
		state := s.core.node.ApplyConfChange(change)
		s.core.mu.Unlock()
		if d.ConfState, err = (proto.MarshalOptions{Deterministic: true}).Marshal(state); err != nil {
			return err
		}
	} else {
		*d = ledger.Entry{Type: ledger.EntryTime, Index: d.Index, Term: d.Term, Stamp: d.Stamp}
	}
	if _, err := s.ledger.Apply(d); err != nil {
		return err
	}
	s.membersChanged()
	return nil
}

// decodeChange reads a change of membership: raft's part, and the ledger's, which
// is its context. An entry that leaves a joint configuration has none.
func decodeChange(e *raftpb.Entry) (*raftpb.ConfChangeV2, *ledger.Entry, error) {
	change := new(raftpb.ConfChangeV2)
	if err := proto.Unmarshal(e.Data, change); err != nil {
		return nil, nil, fmt.Errorf("malformed change of membership: %w", err)
	}
	d := &ledger.Entry{Type: ledger.EntryMembers}
	if len(change.GetContext()) > 0 {
		if err := ledger.DecodeEntry(change.GetContext(), d); err != nil {
			return nil, nil, err
		}
	}
	d.Index, d.Term = e.GetIndex(), e.GetTerm()
	return change, d, nil
}

// replay applies entries when the store is opened, decoding ahead of the one that
// is applied. What they need is read beforehand, in the order of the state.
func (s *Store) replay(entries []*raftpb.Entry) error {
	data := make([][]byte, 0, len(entries))
	for _, e := range entries {
		if e.GetType() == raftpb.EntryNormal {
			data = append(data, e.Data)
		}
	}
	if err := s.ledger.Preload(data); err != nil {
		return fmt.Errorf("preload for replay: %w", err)
	}
	const ahead = 4
	type decoded struct {
		entry *ledger.Entry
		err   error
	}
	out, free := make(chan decoded, ahead), make(chan *ledger.Entry, ahead)
	for range ahead {
		free <- new(ledger.Entry)
	}
	go func() {
		defer close(out)
		for _, e := range entries {
			d, ok := <-free
			if !ok {
				return
			}
			var err error
			if e.GetType() == raftpb.EntryNormal {
				err = decodeEntry(e, d, s.logger)
			}
			out <- decoded{d, err}
		}
	}()
	defer func() {
		close(free)
		for range out { // until the decoder has ended
		}
	}()
	for _, e := range entries {
		d := <-out
		err := d.err
		if err == nil && e.GetType() != raftpb.EntryNormal {
			err = s.applyMembers(e)
		} else if err == nil {
			_, err = s.ledger.Apply(d.entry)
		}
		if err != nil {
			return fmt.Errorf("apply entry %d: %w", e.GetIndex(), err)
		}
		free <- d.entry
	}
	return nil
}
