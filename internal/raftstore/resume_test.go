package raftstore

import (
	"context"
	"errors"
	"io/fs"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/quipudb/quipu/internal/raftstore/wal"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

// unreliableConfig returns the configuration of a single node whose reads fail whenever fails returns true.
func unreliableConfig(fails func() bool) Config {
	cfg := testConfig(errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if (op.Kind == errorfs.OpFileRead || op.Kind == errorfs.OpFileReadAt) && fails() {
			return &fs.PathError{Op: "read", Path: op.Path, Err: syscall.EIO}
		}
		return nil
	})))
	ignoreFatal(&cfg)
	rareCheckpoints(&cfg)
	return cfg
}

// repairOnce limits Repair to one attempt. It returns context.Canceled if the node must keep waiting.
func repairOnce(cfg Config, cause error) error {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return Repair(ctx, cfg, cause, func(string) {})
}

var errUnreadableLog = &wal.CorruptionError{File: "segment", Err: syscall.EIO}

// TestReadErrorsDuringOpen checks that a node resumes with its count, at whichever read the errors begin.
func TestReadErrorsDuringOpen(t *testing.T) {
	t.Parallel()
	const unlimited = 1 << 60
	for reads, opened := int64(0), false; !opened; reads++ {
		var left atomic.Int64
		cfg := unreliableConfig(func() bool { return left.Add(-1) < 0 })
		cfg.Deterministic = true
		increment := func() int64 {
			s := open(t, cfg)
			defer s.Close()
			p := newPool(t, s)
			defer p.Close()
			return do(t, p, add("c", 1, store.RequestID{}))[0].Value.Floor()
		}
		left.Store(unlimited)
		increment()

		left.Store(reads)
		s, cause := Open(cfg)
		if opened = cause == nil; opened {
			left.Store(unlimited)
			s.Close()
		} else {
			during := repairOnce(cfg, cause)
			left.Store(unlimited)
			after := repairOnce(cfg, cause)
			if !errors.Is(cause, ErrRepairable) || !errors.Is(during, context.Canceled) || after != nil {
				t.Fatalf("after %d reads: Open: %v\nRepair during the errors: %v\nRepair after them: %v",
					reads, cause, during, after)
			}
		}
		if got := increment(); got != 2 {
			t.Fatalf("after %d reads: got the count %d, want 2", reads, got)
		}
	}
}

// TestRunningNodeResumes checks that a node that kept running after a read error stops to reopen its files.
func TestRunningNodeResumes(t *testing.T) {
	t.Parallel()
	cfg := unreliableConfig(func() bool { return false })
	s := open(t, cfg)
	s.repair.report(errUnreadableLog)
	poll.Until(t, "the store to stop", func() bool { return s.Err() != nil })
	s.Close()
	if err := repairOnce(cfg, s.Err()); err != nil || !errors.Is(s.Err(), ErrRepairable) {
		t.Errorf("Repair after %q: got %v, want the node to resume", s.Err(), err)
	}
}

// TestUnsafeResume checks that a read error does not let a node resume that has another problem too.
func TestUnsafeResume(t *testing.T) {
	t.Parallel()
	lostEntries := &wal.CorruptionError{File: "segment", Reason: "file is truncated"}
	for name, problem := range map[string]func(*testing.T, *Store){
		"stopped for lost entries":  func(_ *testing.T, s *Store) { s.lifecycle.Fail(lostEntries) },
		"running with lost entries": func(_ *testing.T, s *Store) { s.repair.report(lostEntries) },
		"disputed checksum":         func(_ *testing.T, s *Store) { s.admission.status.diverged.Store(true) },
		"divergence": func(t *testing.T, s *Store) {
			if err := s.replica.Dir().MarkDiverged(); err != nil {
				t.Fatal(err)
			}
		},
		"unnoticed damage": func(t *testing.T, s *Store) {
			saveColdData(t, s)
			flipBit(t, s.cfg.FS, stateDir(s))
		},
	} {
		t.Run(name, func(t *testing.T) {
			cfg := unreliableConfig(func() bool { return false })
			cfg.Deterministic = true
			s := open(t, cfg)
			problem(t, s)
			s.lifecycle.Fail(errUnreadableLog)
			s.Close()
			err := s.Err()
			if errors.Is(err, ErrRepairable) {
				err = repairOnce(cfg, err)
			}
			if !errors.Is(err, ErrCorrupt) || errors.Is(err, ErrRepairable) {
				t.Errorf("got %v, want corruption that needs an operator", err)
			}
		})
	}
}
