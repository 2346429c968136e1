//go:build integration && linux

package faults

import (
	"fmt"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/quipudb/quipu/e2e"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/poll"
	"github.com/quipudb/quipu/internal/testutil/repo"
)

// TestNextRelease checks how this build treats a future release with a higher ledger version, which the build tag
// nextrelease simulates. The suite e2e/upgrade covers the real previous release.
func TestNextRelease(t *testing.T) {
	t.Run("raft", func(t *testing.T) { checkNextRelease(t, e2e.StartLoopbackCluster(t, 3)) })
	e2e.OnTableStores(t, func(t *testing.T, db e2e.Database) {
		checkNextRelease(t, &db.StartCluster(t, 3, 4).Cluster)
		if out, err := db.Run("check"); err == nil || !strings.Contains(out, "use a newer release") {
			t.Errorf("store check of the old release: got %v, want a refusal:\n%s", err, out)
		}
	})
}

// checkNextRelease upgrades a cluster of three nodes under load, and rolls it back before and after the upgrade is
// finished.
func checkNextRelease(t *testing.T, c *e2e.Cluster) {
	const oldVersion, newVersion = store.LatestVersion, store.LatestVersion + 1
	current, next := e2e.Binary, repo.Binary(t, "testhooks", "nextrelease")
	const clients, seed = 4, 1
	load := c.StartWorkload(clients, seed)
	restartAs := func(binary string, nodes ...*e2e.Server) {
		for _, n := range nodes {
			n.Stop()
			n.Binary = binary
			n.Start()
			c.WaitAllReady()
			load.WaitForAcks(100)
		}
	}
	first, last := c.Nodes[0], c.Nodes[2]

	restartAs(next, first, c.Nodes[1])
	waitForVersion(t, c, oldVersion, true /* unfinished */)
	if err := useNewFeature(t, first); !strings.Contains(fmt.Sprint(err), "quipu upgrade finish") {
		t.Errorf("a new feature during the upgrade: got %v, want an error that names the command", err)
	}
	expectRefusal := func(through *e2e.Server) {
		t.Helper()
		want := fmt.Sprintf("node %q supports at most version %d", last.Name, oldVersion)
		if out, code := through.Run("upgrade", "finish", "--yes"); code == 0 || !strings.Contains(out, want) {
			t.Errorf("upgrade finish through %s: got exit code %d, want %q:\n%s", through.Name, code, want, out)
		}
	}
	expectRefusal(first)
	expectRefusal(last)
	last.Stop()
	c.WaitAllReady()
	expectRefusal(first)
	last.Binary = next
	last.Start()

	restartAs(current, c.Nodes...)
	waitForVersion(t, c, oldVersion, false /* unfinished */)

	restartAs(next, c.Nodes...)
	for _, want := range []string{"The upgrade is finished", "There is no upgrade to finish"} {
		if out := first.MustRun("upgrade", "finish", "--yes"); !strings.HasPrefix(out, want) {
			t.Errorf("upgrade finish: got %q, want %q", out, want)
		}
	}
	if err := useNewFeature(t, c.Nodes[1]); err != nil {
		t.Errorf("a new feature after the upgrade: %v", err)
	}
	waitForVersion(t, c, newVersion, false /* unfinished */)

	first.Stop()
	first.Binary = current
	first.MustBeRejected(fmt.Sprintf("version %d, but this release supports at most version %d", newVersion, oldVersion))
	first.Binary = next
	first.Start()
	c.WaitAllReady()
	load.WaitForAcks(100)
	c.VerifyHistory(load)
}

// useNewFeature sends a command that needs the next release's version, and returns its error. The other command of its
// pipeline must succeed.
func useNewFeature(t *testing.T, n *e2e.Server) error {
	client := redis.NewClient(&redis.Options{Addr: n.RESPAddr, DB: 1, MaxRetries: -1, ReadTimeout: e2e.WaitTimeout})
	defer client.Close()
	pipeline := client.Pipeline()
	newCommand, oldCommand := pipeline.HIncrBy(t.Context(), "views", "home", 1), pipeline.Incr(t.Context(), "hits")
	_, _ = pipeline.Exec(t.Context()) // each command has its error
	if err := oldCommand.Err(); err != nil {
		t.Errorf("INCR beside a new feature: %v", err)
	}
	if newCommand.Err() == nil && newCommand.Val() != 1 {
		t.Errorf("got the value %d, want 1, because the rejected command must have no effect", newCommand.Val())
	}
	return newCommand.Err()
}

// waitForVersion waits until every node shows the ledger version, and whether an upgrade is unfinished.
func waitForVersion(t *testing.T, c *e2e.Cluster, version int, unfinished bool) {
	t.Helper()
	for _, n := range c.Nodes {
		poll.Until(t, fmt.Sprintf("node %s to show version %d", n.Name, version), func() bool {
			list := n.MustRun("node", "list")
			metrics, _ := n.Metrics()
			return strings.Contains(list, fmt.Sprintf("Ledger version: %d\n", version)) &&
				strings.Contains(list, "quipu upgrade finish") == unfinished &&
				metrics["quipu_ledger_version"] == float64(version) && (metrics["quipu_upgrade_unfinished"] == 1) == unfinished
		})
	}
}
