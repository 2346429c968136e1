//go:build integration && linux

package e2e

import (
	"path/filepath"
	"testing"
)

// TestPartitionedSnapshotAlert restores a recent snapshot on two nodes. The third keeps running and is scraped, but it is
// partitioned from them, so only the alert can report the lost write.
func TestPartitionedSnapshotAlert(t *testing.T) {
	t.Parallel()
	c, snapshot := startIsolatedCluster(t, 3), t.TempDir()
	restored, survivor := c.nodes[:2], c.nodes[2]
	for _, n := range restored {
		n.stop()
		copyDir(t, filepath.Join(snapshot, n.name), c.dataDir(n))
	}
	startRestored := func() {
		for _, n := range restored {
			n.startAsync()
		}
		for _, n := range restored {
			n.mustBeReady()
		}
	}
	startRestored()
	survivor.addEventually("hits", "lost")
	addr, _ := startPrometheus(t, writeAlertConfig(t, c.nodes))
	expectNoRollbackAlert(t, addr)

	c.isolate(survivor)
	for _, n := range restored {
		n.kill()
		c.wipe(n)
		copyDir(t, c.dataDir(n), filepath.Join(snapshot, n.name))
	}
	startRestored()
	restored[0].expectValue("hits", 0)
	waitForResult(t, addr, rollbackAlert)
}
