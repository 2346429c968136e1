package raftstore

import (
	"errors"
	"fmt"

	"go.etcd.io/raft/v3"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store/raftstore/wal"
)

// Open opens the data folder, or makes one that founds a cluster, recovers, and
// begins a new incarnation of the node. On return a lone node serves; a member of
// a cluster serves as soon as Ready says so.
func Open(cfg Config) (*Store, error) {
	if err := cfg.defaults(); err != nil {
		return nil, fmt.Errorf("raft store: %w", err)
	}
	s := &Store{env: env{cfg: &cfg, logger: cfg.Logger}}
	s.lifecycle = &lifecycle{cfg: &cfg, blocked: make(chan error, 1)}
	s.replica = &replica{cfg: &cfg, lifecycle: s.lifecycle}
	opened := make(chan error, 1)
	open := func() {
		err := s.open()
		if err != nil {
			s.cfg.Background.Close()
			err = judge(errors.Join(err, s.replica.close()), cfg.Dir)
		}
		opened <- err
	}
	if cfg.Deterministic {
		open() // a simulation's Fatal unwinds its caller, and so nobody is held
	} else {
		go open()
	}
	select {
	case err := <-opened:
		if err != nil {
			return nil, err
		}
		return s, nil
	case err := <-s.lifecycle.blocked:
		return nil, err // what is held is free when the process has ended
	}
}

func (s *Store) open() (err error) {
	started := s.cfg.Now()
	if err := s.replica.openDir(); err != nil {
		return err
	}
	s.id = s.replica.dir.Node().RaftID
	s.wire(started)
	s.pipeline.start()
	if err := s.openReplica(); err != nil {
		return err
	}
	applied, _ := s.replica.ledger.Applied()
	s.pipeline.applier.replaying = true
	if err := s.recover(); err != nil {
		return err
	}
	s.pipeline.applier.replaying = false
	if err := s.replica.dir.MarkReady(); err != nil {
		return err
	}
	s.clock.goOn(s.replica.ledger.LogTime())
	s.checkpoints.start()
	s.sweeper.start()
	s.fetcher.start()
	s.server.start()
	if err := s.begin(); err != nil {
		return err
	}
	if s.cfg.Transport != nil {
		s.discovery.start()
		s.ticker.start()
	}
	last, _ := s.replica.ledger.Applied()
	s.logger.Info("store open", "dir", s.cfg.Dir, "member", s.id, "replayed", last-applied, "entry", last,
		"took", s.cfg.Now().Sub(started), "write", s.replica.log.Method())
	return nil
}

// openReplica opens the replica and initializes the components that cache parts of its state.
func (s *Store) openReplica() error {
	if err := s.replica.open(s.id); err != nil {
		return err
	}
	state := s.replica.log.State()
	s.pipeline.writer.state = state
	s.leader.term.Store(state.Term)
	s.membership.refresh()
	return nil
}

// recover brings the state up to what the log knows to be committed; a lone
// voter elects itself, which commits the rest.
func (s *Store) recover() error {
	s.pipeline.stepper.inbox.put(input{call: func(*raft.RawNode) {}}) // it has something to hand out already
	s.pipeline.drain()
	if s.membership.soleVoter.Load() {
		s.pipeline.stepper.inbox.put(input{call: campaign})
		s.pipeline.drain()
		if s.pipeline.writer.full.Load() {
			return fmt.Errorf("elect: %w", wal.ErrNoSpace)
		}
		if s.lifecycle.err() == nil && !s.leader.isSelf.Load() {
			return errors.New("elect: the only voter did not become leader")
		}
	}
	return s.lifecycle.err()
}

// begin starts the incarnation, first in the folder, then in the log. A lone
// node's has begun on return.
func (s *Store) begin() error {
	if err := s.incarnation.begin(); err != nil {
		return err
	}
	s.pipeline.drain()
	if err := s.incarnation.confirm(); err != nil {
		return err
	}
	s.pipeline.drain()
	if s.membership.soleVoter.Load() && !s.incarnation.begun.Load() {
		return errors.Join(errors.New("the node's incarnation did not begin"), s.lifecycle.err())
	}
	return nil
}

// install replaces the state by the one in path, and opens the store's parts
// anew, as after a crash: what was queued for log and ledger was promised to
// nobody.
func (s *Store) install(path string, index, term uint64) error {
	s.checkpoints.mu.Lock()
	defer s.checkpoints.mu.Unlock()
	s.replica.mu.Lock()
	defer s.pipeline.wake()
	defer s.replica.mu.Unlock()
	if applied, _ := s.replica.ledger.Applied(); applied >= index {
		return nil
	}
	if err := s.replica.switchState(path, index, term); err != nil {
		return err
	}
	s.pipeline.reset()
	if err := s.openReplica(); err != nil {
		return err
	}
	s.clock.goOn(s.replica.ledger.LogTime())
	s.reads.applied(s.replica.ledger.Applied())
	s.reads.missed()
	s.pipeline.proposer.outbox.missed()
	for _, i := range s.replica.ledger.Incarnations() {
		if i.ID == s.incarnation.uid && !i.Ended {
			s.incarnation.found(i.Index)
		}
	}
	return nil
}

// Close ends what is under way, writes a checkpoint so that the next start has
// nothing to replay, and closes. The caller has stopped submitting. Batches that
// no majority takes are told unknown.
func (s *Store) Close() error {
	if s.lifecycle.closing.Swap(true) {
		return nil
	}
	s.sweeper.close()
	if s.membership.soleVoter.Load() {
		s.pipeline.drain()
	}
	s.cfg.Background.Close()
	s.replica.markClosed()
	s.pipeline.proposer.abort(quipu.CodeUnknown)
	s.pipeline.completer.process()
	s.reads.complete(true)
	s.replica.mu.Lock()
	defer s.replica.mu.Unlock()
	var err error
	if s.lifecycle.err() == nil {
		err = errors.Join(s.checkpoints.last(), s.replica.log.MarkDurable())
	}
	return errors.Join(err, s.replica.close())
}

// errKilled is what the store answers after Kill.
var errKilled = errors.New("the node was killed")

// Kill lets go of files and memory and does nothing else that an orderly stop
// does: nobody is answered, nothing is written. For simulations of a crash,
// where the process goes on.
func (s *Store) Kill() error {
	s.lifecycle.closing.Store(true)
	s.lifecycle.failure.CompareAndSwap(nil, &errKilled)
	s.cfg.Background.Close()
	s.replica.mu.Lock()
	defer s.replica.mu.Unlock()
	return s.replica.close()
}
