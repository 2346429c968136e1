package raftstore

import (
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/raftstore/health"
	"github.com/quipudb/quipu/internal/raftstore/replica/replicatest"
	"github.com/quipudb/quipu/internal/raftstore/wal"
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
			cfg.Background = replicatest.NoopRunner{}
			var fatalErr error
			cfg.Fatal = func(err error) { fatalErr = err }
			s := open(t, cfg)
			path, err := s.replica.Dir().NewState()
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
			s.pipeline.Drive()
			s.task("durability mark").step()
			s.task("checkpointer").step()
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

// TestSnapshotWaitsForSpace checks that a member without space for a snapshot reports a full disk, keeps only
// its old state, and catches up once there is space.
func TestSnapshotWaitsForSpace(t *testing.T) {
	t.Parallel()
	const minFree, plenty = 1 << 20, 1 << 30
	for name, c := range map[string]struct {
		free      uint64
		downloads int64 // that fail
	}{
		"little free space": {minFree + 1000, 0},
		"disk quota":        {plenty, 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			nodes := startCluster(t, newNetwork(), 2)
			leader, learner := nodes[0], nodes[1]
			defer leader.stop()
			learner.stop()
			writeBacklog(t, leader.pool) // more log than the leader keeps for its peers
			if err := leader.checkpoints.Checkpoint(); err != nil {
				t.Fatal(err)
			}

			var hasSpace atomic.Bool
			var downloads, skipped atomic.Int64
			var free atomic.Uint64
			free.Store(c.free)
			oldState := learner.replica.Dir().State()
			incoming := func(path string) bool {
				return strings.HasPrefix(path, "data/state") && !strings.HasPrefix(path, oldState)
			}
			fs := errorfs.Wrap(learner.cfg.FS, errorfs.InjectorFunc(func(op errorfs.Op) error {
				if !hasSpace.Load() && op.Kind == errorfs.OpFileSync && incoming(op.Path) {
					downloads.Add(1)
					return syscall.EDQUOT
				}
				return nil
			}))
			learner.cfg.FS, learner.cfg.MinFreeSpaceBytes = wal.VFS(freeSpaceFS{fs, &free, new(atomic.Uint64)}), minFree
			learner.cfg.Now = func() time.Time { return time.Now().Add(time.Duration(skipped.Load())) }
			learner.restart(t)
			defer learner.stop()

			poll.Until(t, "the leader to see a full disk", func() bool {
				return leader.Members()[1].Condition == health.DiskFull
			})
			if err := learner.Ready(); !errors.Is(err, quipu.ErrDiskFull) {
				t.Errorf("Ready: got %v, want ErrDiskFull", err)
			}
			if got := downloads.Load(); got != c.downloads {
				t.Errorf("got %d failed downloads, want %d", got, c.downloads)
			}
			if _, err := fs.Stat(oldState); err != nil {
				t.Errorf("old state: %v", err)
			}
			poll.Until(t, "the unfinished download to be removed", func() bool {
				names, err := fs.List("data")
				return err == nil && !slices.ContainsFunc(names, func(name string) bool { return incoming("data/" + name) })
			})

			hasSpace.Store(true)
			free.Store(plenty)
			if c.downloads > 0 {
				skipped.Store(int64(time.Minute))     // the wait after a failed download
				learner.task("fetch snapshot").Wake() // its timer runs on real time
			}
			poll.Until(t, "the learner to be ready", func() bool { return learner.Ready() == nil })
			checkBacklog(t, learner.replica.Current().Ledger)
		})
	}
}
