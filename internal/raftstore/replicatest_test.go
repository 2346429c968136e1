package raftstore

import (
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/raftstore/wal"
)

// newTestReplica returns the replica of a new cluster's only node, in memory and without background tasks.
// The caller must open it. It is closed when the test ends.
func newTestReplica(t *testing.T, cfg Config) (env, *replica) {
	t.Helper()
	cfg.Dir = "data"
	cfg.NodeName = "n"
	cfg.FS = wal.VFS(vfs.NewMem())
	cfg.SegmentBytes = 64 << 10
	cfg.Background = noopRunner{}
	cfg.Deterministic = true
	if err := cfg.applyDefaults(); err != nil {
		t.Fatal(err)
	}
	life := newLifecycle(&cfg, wrapCorruption, func() {})
	r := newReplica(&cfg, life, life.fail)
	t.Cleanup(func() { r.close() })
	if err := r.openDir(); err != nil {
		t.Fatal(err)
	}
	return env{cfg: &cfg, logger: cfg.Logger, lifecycle: life, id: r.node().RaftID}, r
}

// noopRunner is a background.Runner that runs no task, so that a test can call the steps itself.
type noopRunner struct{}

// Start implements background.Runner.
func (noopRunner) Start(string, time.Duration, background.Step) background.Task { return noopRunner{} }

// Wake implements background.Task.
func (noopRunner) Wake() {}

// Close implements background.Runner.
func (noopRunner) Close() {}
