//go:build integration && long && linux

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"testing"
)

// TestHungDiskExit checks that a node whose disk stays hung exits with a code that gets it restarted, and
// that it loses nothing. The node waits for a minute first.
func TestHungDiskExit(t *testing.T) {
	t.Parallel()
	c, load := startLoadedCluster(t)
	n := c.leader()
	detach := n.injectDiskFault(hungDisk)
	n.waitForLog("disk has not responded")
	// strace holds the hung threads even after the process has called exit, and the main thread may be one of them. Detach
	// only once all other threads are gone, so that a shutdown that waits for the disk fails the test.
	heldOrDead := regexp.MustCompile(`State:\t[tZ]`)
	waitFor(t, n.name+" to exit", func() error {
		threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", n.cmd.Process.Pid))
		for _, path := range threads {
			if status, err := os.ReadFile(path); err == nil && !heldOrDead.Match(status) {
				return fmt.Errorf("it is still running:\n%s", n.out.String())
			}
		}
		return nil
	})
	detach()
	if code := n.wait(); code != exitFailure {
		t.Errorf("got exit code %d, want %d", code, exitFailure)
	}
	load.waitForAcks(progressAcks)
	n.start()
	c.waitAllReady()
	c.verify(load)
}
