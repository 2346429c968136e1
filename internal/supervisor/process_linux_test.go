package supervisor

import (
	"errors"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/testutil/poll"
)

// TestSupervisorKilled checks that kill -9 of the supervisor also kills its nodes, that
// ReadCurrentStatus then reports them as stopped, and that the next supervisor uses the saved
// counters in its restore report.
func TestSupervisorKilled(t *testing.T) {
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	addr := freeAddr(t)
	if err := os.WriteFile(filepath.Join(dir, "n1.requests"), []byte("55"), 0o644); err != nil {
		t.Fatal(err)
	}
	first := exec.Command(self, "fake-supervisor", dir, "n1="+addr)
	first.Stdout = t.Output()
	if err := first.Start(); err != nil {
		t.Fatal(err)
	}
	defer first.Process.Kill()
	poll.Until(t, "the supervisor to save the node's counters", func() bool {
		status, err := ReadStatus(dir)
		return err == nil && status.State == StateReady && status.Program("n1").Counters != nil
	})
	first.Process.Kill()
	first.Wait()

	// If the node still accepts a connection, the connection breaks when the node dies.
	if conn, err := net.Dial("tcp", addr); err == nil {
		defer conn.Close()
		conn.SetDeadline(time.Now().Add(poll.Timeout))
		if _, err := conn.Read(make([]byte, 1)); errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatal("the node outlived its supervisor")
		}
	}
	status, err := ReadCurrentStatus(dir)
	if err != nil {
		t.Fatal(err)
	}
	n1 := status.Program("n1")
	if status.PID != 0 || status.State != StateStopped || n1.PID != 0 || n1.State != StateStopped {
		t.Errorf("got status %+v and node %+v, want both stopped", status, n1)
	}

	s := startClusterIn(t, dir, testTiming(), "n1")
	if e := s.waitForEvent("n1", EventRestored); e.Restore.Before["requests"] != 55 || e.Restore.After["requests"] != 55 {
		t.Errorf("got report %+v, want 55 requests before and after", e.Restore)
	}
}
