package raftstore

import (
	"errors"
	"fmt"

	"go.etcd.io/raft/v3"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/raftstore/wal"
)

// Open opens the data directory, replays the log and begins a new incarnation. An empty directory is
// initialized with cfg.Identity, or bootstraps a new cluster if that is zero.
//
// A single node accepts writes as soon as Open returns, unless it was down for longer than
// cfg.MaxDowntime. A cluster member does so once Ready returns nil.
func Open(cfg Config) (*Store, error) {
	if err := cfg.applyDefaults(); err != nil {
		return nil, fmt.Errorf("raft store: %w", err)
	}
	s := &Store{env: env{cfg: &cfg, logger: cfg.Logger}, disk: newDiskMonitor(cfg.FS, cfg.Now)}
	cfg.FS = s.disk
	s.lifecycle = &lifecycle{cfg: &cfg, blocked: make(chan error, 1)}
	s.replica = &replica{cfg: &cfg, lifecycle: s.lifecycle}
	s.lifecycle.explain = s.explainFailure
	opened := make(chan error, 1)
	open := func() {
		err := s.open()
		if err != nil {
			s.cfg.Background.Close()
			err = s.explainFailure(err)
			if cause := s.lifecycle.err(); cause != nil {
				err = cause
			}
			err = errors.Join(err, s.replica.close())
		}
		opened <- err
	}
	// A fatal Pebble error or a hung disk blocks its goroutine forever, so open on another one.
	if cfg.Deterministic {
		open() // the simulation's Fatal panics instead of blocking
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
		return nil, err // files and locks stay held until the process exits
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
	s.health.start()
	if err := s.openReplica(); err != nil {
		return err
	}
	applied, _ := s.replica.ledger.Applied()
	s.pipeline.applier.replaying = true
	if err := s.replayLog(); err != nil {
		return err
	}
	s.pipeline.applier.replaying = false
	if err := s.replica.dir.MarkReady(); err != nil {
		return err
	}
	s.checkpoints.start()
	s.sweeper.start()
	s.timekeeper.start()
	s.reclaimer.start()
	s.scrubber.start()
	s.fetcher.start()
	s.server.start()
	if err := s.beginIncarnation(); err != nil {
		return err
	}
	if s.cfg.Transport != nil {
		s.discovery.start()
		s.failover.start()
		s.repair.start()
		s.ticker.start()
	}
	last, _ := s.replica.ledger.Applied()
	s.logger.Info("store opened", "dir", s.cfg.Dir, "member", s.id, "replayed", last-applied, "index", last,
		"duration", s.cfg.Now().Sub(started), "write_method", s.replica.log.Method())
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
	s.reads.setApplied(s.replica.ledger.Applied())
	s.membership.refresh()
	return nil
}

// replayLog applies the entries that the log records as committed. A sole voter then elects itself,
// which commits the remaining entries.
func (s *Store) replayLog() error {
	s.pipeline.stepper.inbox.put(raftInput{call: func(*raft.RawNode) {}}) // a no-op, to collect raft's initial output
	s.pipeline.drain()
	if s.membership.soleVoter.Load() {
		s.pipeline.stepper.inbox.put(raftInput{call: campaign})
		s.pipeline.drain()
		if s.pipeline.writer.isOutOfSpace() {
			return fmt.Errorf("elect: %w", wal.ErrNoSpace)
		}
		if s.lifecycle.err() == nil && !s.leader.isSelf.Load() {
			return errors.New("elect: the only voter did not become leader")
		}
	}
	return s.lifecycle.err()
}

// beginIncarnation starts registering the incarnation. On a sole voter it also completes the
// registration; otherwise the ticker does.
func (s *Store) beginIncarnation() error {
	if err := s.incarnation.begin(); err != nil {
		return err
	}
	s.pipeline.drain()
	if err := s.incarnation.confirm(); err != nil {
		return err
	}
	s.pipeline.drain()
	if s.membership.soleVoter.Load() && !s.incarnation.active.Load() {
		return errors.Join(errors.New("the node's incarnation did not begin"), s.lifecycle.err())
	}
	return nil
}

// installSnapshot replaces the ledger with the snapshot in path and reopens the replica, as after a
// crash. Queued appends and applies can be dropped, because they have not been acknowledged.
// Any error also fails the store.
func (s *Store) installSnapshot(path string, index, term uint64) (err error) {
	s.checkpoints.mu.Lock()
	defer s.checkpoints.mu.Unlock()
	s.replica.mu.Lock()
	defer s.pipeline.wake()
	defer s.replica.mu.Unlock()
	// Fail before unlocking, so that no other goroutine first reports the closed log or ledger.
	defer func() {
		if err != nil {
			s.lifecycle.fail(fmt.Errorf("install snapshot at index %d: %w", index, err))
		}
	}()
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
	s.reads.markLost()
	s.pipeline.proposer.outbox.markLost()
	// If the snapshot includes this incarnation's begin entry, the applier will never see that entry.
	for _, inc := range s.replica.ledger.Incarnations() {
		if inc.ID == s.incarnation.uid && !inc.Ended {
			s.incarnation.activate(inc.Index)
		}
	}
	return nil
}

// Close completes all pending batches and reads, writes a checkpoint so that the next start has
// nothing to replay, and releases the data directory. Proposed batches that this node has not applied
// complete with an unknown outcome. The caller must have stopped submitting.
func (s *Store) Close() error {
	if s.lifecycle.closing.Swap(true) {
		return nil
	}
	s.sweeper.close()
	if s.membership.soleVoter.Load() {
		s.pipeline.drain()
	}
	s.pipeline.evaluator.stop()
	s.cfg.Background.Close()
	s.replica.markClosed()
	s.pipeline.proposer.abort(quipu.CodeUnknown)
	s.pipeline.completer.process()
	s.reads.complete(true /* checkTimeouts */)
	s.replica.mu.Lock()
	defer s.replica.mu.Unlock()
	var err error
	if s.lifecycle.err() == nil {
		// This acquires checkpointer.mu after replica.mu. It cannot deadlock, because installSnapshot,
		// which takes them in the normal order, runs only in background tasks, which have stopped.
		err = errors.Join(s.checkpoints.finalCheckpoint(), s.replica.log.ConfirmLastFrame())
	}
	return errors.Join(err, s.replica.close())
}
