// Package replicatest lets the layers above package replica be tested without a whole store.
package replicatest

import (
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/raftstore/replica"
	"github.com/quipudb/quipu/internal/raftstore/wal"
)

// New returns the replica of a new cluster's only node, in memory and without background tasks.
// The caller must open it. It is closed when the test ends.
func New(t *testing.T, cfg replica.Config) (replica.Env, *replica.Replica) {
	t.Helper()
	cfg.Dir = "data"
	cfg.NodeName = "n"
	cfg.FS = wal.VFS(vfs.NewMem())
	cfg.SegmentBytes = 64 << 10
	cfg.Background = NoopRunner{}
	cfg.Deterministic = true
	if err := cfg.ApplyDefaults(); err != nil {
		t.Fatal(err)
	}
	life := replica.NewLifecycle(&cfg, replica.WrapCorruption, func() {})
	r := replica.New(&cfg, life, life.Fail)
	t.Cleanup(func() { r.Close() })
	if err := r.OpenDir(); err != nil {
		t.Fatal(err)
	}
	return replica.Env{Config: &cfg, Logger: cfg.Logger, Lifecycle: life, ID: r.Node().RaftID}, r
}

// NoopRunner is a background.Runner that runs no task, so that a test can call the steps itself.
type NoopRunner struct{}

// Start implements background.Runner.
func (NoopRunner) Start(string, time.Duration, background.Step) background.Task { return NoopRunner{} }

// Wake implements background.Task.
func (NoopRunner) Wake() {}

// Close implements background.Runner.
func (NoopRunner) Close() {}
