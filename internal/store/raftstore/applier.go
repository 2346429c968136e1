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

// applier is the fourth pipeline stage. It applies committed entries to the ledger and passes this
// node's own batches on to the completer.
type applier struct {
	env
	lifecycle   *lifecycle
	replica     *replica
	incarnation *incarnation
	membership  *membership
	inbox       *lane[input]
	outbox      *outbox
	completer   *completer
	reads       *reads
	checkpoints *checkpointer
	sweeper     *sweeper
	abort       func(quipu.Code) // proposer.abort

	queue lane[*message]
	entry ledger.Entry // decoded into
	// replaying: the store is being opened, and nobody else uses the ledger.
	replaying bool
}

// process works on the lane of the ledger.
func (a *applier) process() bool {
	waiting := a.queue.claim()
	if waiting == nil {
		return false
	}
	for _, m := range waiting {
		if err := a.applyEntries(m.Entries); err != nil {
			a.lifecycle.fail(err)
			break
		}
		for _, r := range m.GetResponses() {
			a.inbox.put(input{message: r})
		}
		last := m.Entries[len(m.Entries)-1]
		a.inbox.put(input{applied: last.GetIndex()})
		a.reads.applied(last.GetIndex(), last.GetTerm())
	}
	a.queue.finish()
	if a.checkpoints.started() {
		a.checkpoints.consider()
		a.sweeper.consider()
	}
	return true
}

func (a *applier) applyEntries(entries []*raftpb.Entry) error {
	if a.replaying {
		return a.replay(entries)
	}
	for _, e := range entries {
		if err := a.applyEntry(e); err != nil {
			return fmt.Errorf("apply entry %d: %w", e.GetIndex(), err)
		}
	}
	return nil
}

// applyEntry applies one entry that a majority has. A batch of this node's own is
// applied as it was built, and ends.
func (a *applier) applyEntry(e *raftpb.Entry) error {
	if e.GetType() != raftpb.EntryNormal {
		return a.applyConfChange(e)
	}
	incarnation, number, stamp, isBatch := ledger.PeekBatch(e.Data)
	if isBatch && incarnation == a.incarnation.uid {
		if j := a.outbox.begin(number); j != nil {
			return a.applyLocalBatch(j, e, stamp)
		}
	}
	d := &a.entry
	if err := decodeEntry(e, d, a.logger); err != nil {
		return err
	}
	if d.Type == ledger.EntryBatch {
		// The lock of the ledger is not held for a disk.
		if err := a.replica.ledger.LoadBatch(d.Batch); err != nil {
			return err
		}
	}
	fate, err := a.replica.ledger.Apply(d)
	if err != nil {
		return err
	}
	if a.cfg.ObserveApply != nil {
		a.cfg.ObserveApply(d, fate)
	}
	if d.Type != ledger.EntryBegin {
		return nil
	}
	if fate == store.Applied {
		a.membership.refresh() // it may have moved
	}
	if d.Node == a.cfg.NodeName {
		return a.incarnation.applied(d, fate)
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

// applyLocalBatch applies a batch that this node formed.
func (a *applier) applyLocalBatch(j *job, e *raftpb.Entry, stamp int64) error {
	j.entry.Index, j.entry.Term, j.entry.Stamp = e.GetIndex(), e.GetTerm(), stamp
	fate, err := a.replica.ledger.Apply(&j.entry)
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
		a.outbox.leave()
		a.outbox.missed()
		if a.lifecycle.err() != nil { // and nobody sends it again
			a.abort(quipu.CodeUnknown)
		}
		return nil
	default: // the incarnation ended: see life.applied
		j.code = quipu.CodeUnknown
	}
	a.outbox.end(j, a.cfg.Now(), a.cfg.Near)
	a.completer.enqueue(j, j.code)
	return err
}

// applyConfChange applies a change of membership: to the ledger and, if that allows
// it, to raft.
func (a *applier) applyConfChange(e *raftpb.Entry) error {
	change, d, err := decodeChange(e)
	if err != nil {
		return err
	}
	if a.replica.ledger.Allows(&d.Change) {
		a.replica.core.mu.Lock()
		state := a.replica.core.node.ApplyConfChange(change)
		a.replica.core.mu.Unlock()
		if d.ConfState, err = (proto.MarshalOptions{Deterministic: true}).Marshal(state); err != nil {
			return err
		}
	} else {
		*d = ledger.Entry{Type: ledger.EntryTime, Index: d.Index, Term: d.Term, Stamp: d.Stamp}
	}
	if _, err := a.replica.ledger.Apply(d); err != nil {
		return err
	}
	a.membership.refresh()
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
func (a *applier) replay(entries []*raftpb.Entry) error {
	data := make([][]byte, 0, len(entries))
	for _, e := range entries {
		if e.GetType() == raftpb.EntryNormal {
			data = append(data, e.Data)
		}
	}
	if err := a.replica.ledger.Preload(data); err != nil {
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
				err = decodeEntry(e, d, a.logger)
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
			err = a.applyConfChange(e)
		} else if err == nil {
			_, err = a.replica.ledger.Apply(d.entry)
		}
		if err != nil {
			return fmt.Errorf("apply entry %d: %w", e.GetIndex(), err)
		}
		free <- d.entry
	}
	return nil
}
