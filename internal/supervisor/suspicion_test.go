//go:build unix

package supervisor

import (
	"log/slog"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/quipudb/quipu/internal/lease"
	"github.com/quipudb/quipu/internal/lease/detection"
	"github.com/quipudb/quipu/internal/testutil/testserver"
)

// TestLeases: a node whose lease in etcd has ended goes on while it answers, and is ended
// when it fails two health checks.
func TestLeases(t *testing.T) {
	cfg := detection.Config{By: detection.Etcd, Endpoints: testserver.Start(t, "etcd", 1).Endpoints}
	timing := quick()
	timing.HealthFailures = 1_000_000
	dir := t.TempDir()
	s := superviseBy(t, dir, cfg, timing, "n1", "n2")
	s.await("", Ready)

	service, err := cfg.Open(filepath.Base(dir), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer service.Close()
	take := func() lease.Lease {
		t.Helper()
		l, err := service.Take(t.Context(), lease.Holder{Node: "n2", Incarnation: "1"}, 1)
		if err != nil {
			t.Fatal(err)
		}
		return l
	}
	held := take()
	s.awaitIncarnation("n2", "1")
	pid := s.status().Of("n2").PID
	if err := held.Release(t.Context()); err != nil {
		t.Fatal(err)
	}
	s.await("n2", Suspected)
	held = take()
	if e := s.await("n2", Heard); e.PID != pid {
		t.Errorf("process %d was ended though it answers", pid)
	}
	syscall.Kill(pid, syscall.SIGSTOP)
	if err := held.Release(t.Context()); err != nil {
		t.Fatal(err)
	}
	if e := s.await("n2", Hung); e.PID != pid || !strings.Contains(e.Why, "health checks in a row") {
		t.Errorf("told %+v", e)
	}
	s.await("n2", Ready)
}
