package cli

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// terminalWithInput returns a pseudoterminal on which input has been typed.
func terminalWithInput(t *testing.T, input string) *os.File {
	t.Helper()
	open := func(path string) *os.File {
		file, err := os.OpenFile(path, os.O_RDWR|unix.O_NOCTTY, 0)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { file.Close() })
		return file
	}
	master := open("/dev/ptmx")
	if err := unix.IoctlSetPointerInt(int(master.Fd()), unix.TIOCSPTLCK, 0); err != nil { // unlockpt(3)
		t.Fatal(err)
	}
	number, err := unix.IoctlGetUint32(int(master.Fd()), unix.TIOCGPTN) // ptsname(3)
	if err != nil {
		t.Fatal(err)
	}
	terminal := open(fmt.Sprint("/dev/pts/", number))
	if _, err := master.WriteString(input); err != nil {
		t.Fatal(err)
	}
	return terminal
}

// TestTenantDeletePrompt checks that, on a terminal, only an explicit yes deletes the tenant.
func TestTenantDeletePrompt(t *testing.T) {
	startNode(t)
	for input, wantDeleted := range map[string]bool{"\n": false, "n\n": false, "y not\n": false, "y\n": true, "Yes\n": true} {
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
