package cli

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/quipudb/quipu/internal/supervisor"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

// openTerminal returns both ends of a new pseudoterminal.
func openTerminal(t *testing.T) (master, terminal *os.File) {
	t.Helper()
	open := func(path string) *os.File {
		file, err := os.OpenFile(path, os.O_RDWR|unix.O_NOCTTY, 0)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { file.Close() })
		return file
	}
	master = open("/dev/ptmx")
	if err := unix.IoctlSetPointerInt(int(master.Fd()), unix.TIOCSPTLCK, 0); err != nil { // unlockpt(3)
		t.Fatal(err)
	}
	number, err := unix.IoctlGetUint32(int(master.Fd()), unix.TIOCGPTN) // ptsname(3)
	if err != nil {
		t.Fatal(err)
	}
	return master, open(fmt.Sprint("/dev/pts/", number))
}

// terminalWithInput returns a pseudoterminal on which input has been typed.
func terminalWithInput(t *testing.T, input string) *os.File {
	t.Helper()
	master, terminal := openTerminal(t)
	if _, err := master.WriteString(input); err != nil {
		t.Fatal(err)
	}
	return terminal
}

// TestTenantDeletePrompt checks that, on a terminal, only an explicit yes deletes the tenant.
func TestTenantDeletePrompt(t *testing.T) {
	startNode(t)
	for input, wantDeleted := range map[string]bool{
		"\n": false, "n\n": false, "y not\n": false, "y\n": true, "Yes\n": true,
	} {
		expectOutput(t, "set hits 1", "1")
		cmd := quipuCommand(t, "tenant delete default")
		cmd.Stdin = terminalWithInput(t, input)
		out, err := cmd.CombinedOutput()
		if !strings.Contains(string(out), "[y/N]") || (err == nil) != wantDeleted {
			t.Errorf("input %q: got %q, %v, want a prompt and success = %v", input, out, err, wantDeleted)
		}
		if deleted := run(t, "list", 0) == ""; deleted != wantDeleted {
			t.Errorf("input %q: got deleted = %v, want %v", input, deleted, wantDeleted)
		}
	}
}

// TestUpHangup checks that quipu up survives SIGHUP, but stops gracefully if its terminal was closed. It also
// checks that a node that logs in JSON format starts, and ignores the supervisor's QUIPU_CONFIG.
func TestUpHangup(t *testing.T) {
	t.Setenv("QUIPU_CONFIG", "missing.yaml")
	t.Setenv("QUIPU_LOG_FORMAT", "json")
	t.Setenv("QUIPU_SEGMENT", "1MiB")
	master, terminal := openTerminal(t)
	dir := t.TempDir()
	cmd := quipuCommand(t, "up --nodes 1 --lb none --http-port 0 --resp-port 0 --peer-port 0 --data "+dir)
	cmd.Stdout = terminal
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	waitForNodeOtherThan := func(oldPID int) (pid int) {
		poll.Until(t, "a ready node", func() bool {
			status, err := supervisor.ReadStatus(dir)
			if err == nil && status.Ready() {
				pid = status.Nodes[0].PID
			}
			return pid != 0 && pid != oldPID
		})
		return pid
	}
	pid := waitForNodeOtherThan(0)
	cmd.Process.Signal(unix.SIGHUP)
	unix.Kill(pid, unix.SIGKILL)
	waitForNodeOtherThan(pid) // only a running supervisor restarts the node

	master.Close()
	cmd.Process.Signal(unix.SIGHUP)
	if err := cmd.Wait(); err != nil {
		t.Errorf("after the terminal was closed: got %v, want a graceful exit", err)
	}
}

// TestUpExplainsJSONError checks that the supervisor extracts the error from a node's log in JSON format.
func TestUpExplainsJSONError(t *testing.T) {
	t.Setenv("QUIPU_LOG_FORMAT", "json")
	expectExit(t, "up --nodes 1 --lb none --http-port 0 --resp-port 0 --peer-port 0 --deadline 1ns", exitFailure,
		"exit status 6: node cannot continue: deadline: 1ns is below the minimum")
}
