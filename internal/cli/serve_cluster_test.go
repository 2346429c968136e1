package cli

import (
	"strings"
	"testing"
)

func TestExpectedCluster(t *testing.T) {
	data, other := " --data "+t.TempDir(), strings.Repeat("ab", 16)
	expect := data + " --expected-cluster "
	for _, invalid := range []string{"abc", strings.Repeat("0", 32)} {
		expectExit(t, serveArgs+expect+invalid, exitUsage, "is not a cluster ID")
	}
	expectExit(t, serveArgs+expect+other, exitPermanent, "has no data of the expected cluster")

	var id string
	t.Run("create the cluster", func(t *testing.T) { // its node stops with the subtest
		t.Setenv("QUIPU_CLUSTER", other) // applies only to backups
		startNodeWithFlags(t, data)
		run(t, "add hits 5", 0)
		_, id, _ = strings.Cut(run(t, "node list", 0), "Cluster ID: ")
	})
	expectExit(t, serveArgs+expect+other, exitPermanent, "belongs to cluster "+id)
	startNodeWithFlags(t, expect+id)
	expectOutput(t, "get hits", "5")
}
