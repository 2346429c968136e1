package raftstore

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/quipudb/quipu"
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
