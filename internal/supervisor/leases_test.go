//go:build unix && integration

package supervisor

import (
	"log/slog"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/quipudb/quipu/internal/lease"
	"github.com/quipudb/quipu/internal/lease/detection"
	"github.com/quipudb/quipu/internal/testutil/testserver"
)

// TestEtcdLeaseLost checks that a node that loses its etcd lease keeps running while it passes health
// checks, and is killed once it fails them.
func TestEtcdLeaseLost(t *testing.T) {
	cfg := detection.Config{Backend: detection.Etcd, Endpoints: testserver.Start(t, "etcd", 1).Endpoints}
	timing := testTiming()
	timing.HealthFailures = 1_000_000 // only suspicion can get the node killed
	dir := t.TempDir()
	s := startClusterWithDetection(t, dir, cfg, timing, "n1", "n2")
	s.waitForEvent("", EventReady)

	service, err := cfg.Open(filepath.Base(dir), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer service.Close()
	acquire := func() lease.Lease {
		t.Helper()
		l, err := service.Acquire(t.Context(), lease.Holder{Node: "n2", Incarnation: "1"}, 1)
		if err != nil {
			t.Fatal(err)
		}
		return l
	}
	nodeLease := acquire()
	s.waitForIncarnation("n2", "1")
	pid := s.status().Program("n2").PID
	if err := nodeLease.Release(t.Context()); err != nil {
		t.Fatal(err)
	}
	s.waitForEvent("n2", EventSuspected)
	nodeLease = acquire()
	if e := s.waitForEvent("n2", EventAlive); e.PID != pid {
		t.Errorf("got PID %d, want the original process %d", e.PID, pid)
	}
	syscall.Kill(pid, syscall.SIGSTOP)
	if err := nodeLease.Release(t.Context()); err != nil {
		t.Fatal(err)
	}
	if e := s.expectEvent("n2", EventHung, "health checks in a row"); e.PID != pid {
		t.Errorf("got PID %d, want %d", e.PID, pid)
	}
	s.waitForEvent("n2", EventReady)
}
