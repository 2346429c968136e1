package raftstore

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

// TestFailedSnapshotInstall checks that an installation that fails after closing the old ledger and
// log fails the store with the cause, and that using the store afterward does not panic.
func TestFailedSnapshotInstall(t *testing.T) {
	for name, fault := range map[string]errorfs.Op{
		"switching state":    {Kind: errorfs.OpCreate, Path: "data/NODE"},
		"opening the log":    {Kind: errorfs.OpList, Path: "data/wal"},
		"opening the ledger": {Kind: errorfs.OpLock, Path: "data/state-2"},
	} {
		t.Run(name, func(t *testing.T) {
			var broken atomic.Bool
			cfg := testConfig(errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
				if broken.Load() && op.Kind == fault.Kind && strings.HasPrefix(op.Path, fault.Path) {
					return errInjected
				}
				return nil
			})))
			cfg.Background = noopRunner{}
			var fatalErr error
			cfg.Fatal = func(err error) { fatalErr = err }
			s := open(t, cfg)
			path, err := s.replica.dir.NewState()
			if err != nil {
				t.Fatal(err)
			}

			broken.Store(true)
			const index, term = 100, 1 // ahead of the ledger
			if err := s.installSnapshot(path, index, term); !errors.Is(err, errInjected) {
				t.Fatalf("installSnapshot: got %v, want the injected error", err)
			}

			// Other goroutines may make any of these calls before the process exits.
			s.Stats()
			s.Members()
			s.Hello(0)
			s.pipeline.drive()
			s.pipeline.writer.runConfirmTask()
			s.checkpoints.step()
			s.sweeper.step()
			if _, err := readCounter(t.Context(), s.local.Read); err == nil {
				t.Error("stale read succeeded, want an error")
			}
			if code := s.admission.check(); code != quipu.CodeNotReady {
				t.Errorf("admission: got %v, want %v", code, quipu.CodeNotReady)
			}
			if !errors.Is(fatalErr, errInjected) {
				t.Errorf("got fatal error %v, want the injected error", fatalErr)
			}
			s.Close()
		})
	}
}

// TestSnapshotOfRolledBackMajority keeps a node away until neither the others' incarnations nor their logs show the rollback.
func TestSnapshotOfRolledBackMajority(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, newNetwork(), 3, ignoreFatal, func(c *Config) { c.FS = crashFS{newCrashDisk(vfs.NewCrashableMem())} })
	restored, survivor := nodes[:2], nodes[2]
	old := []vfs.FS{nodes[0].cfg.FS.(crashFS).Crash(), nodes[1].cfg.FS.(crashFS).Crash()}
	for range 5 { // a crash can lose the commit index of the last entries
		do(t, survivor.pool, add("c", 1, quipu.RequestID{}))
	}
	for _, m := range nodes {
		m.crash(t)
	}
	for i, m := range restored {
		m.cfg.FS = crashFS{old[i].(*crashDisk)}
	}
	for _, m := range restored {
		m.restart(t)
	}
	lost := survivor.reads.lastApplied()
	poll.Until(t, "the logs to be truncated", func() bool {
		if nodes[0].Ready() == nil {
			do(t, nodes[0].pool, add("other", 1, quipu.RequestID{}))
		}
		return min(nodes[0].firstLogIndex(), nodes[1].firstLogIndex()) > lost+10
	})
	for _, m := range restored {
		m.stop()
		m.restart(t)
		defer m.stop()
		poll.Until(t, "a new incarnation", m.incarnation.confirmed)
	}

	survivor.restart(t)
	defer survivor.stop()
	poll.Until(t, "the survivor to fail or catch up", func() bool { return survivor.Err() != nil || survivor.Ready() == nil })
	if err := survivor.Err(); !errors.Is(err, errDiverged) || !strings.Contains(err.Error(), "snapshot lacks") {
		t.Errorf("got error %v, want a divergence from the snapshot", err)
	}
}

func (m *member) firstLogIndex() uint64 {
	m.replica.mu.RLock()
	defer m.replica.mu.RUnlock()
	return m.replica.log.FirstIndex()
}
