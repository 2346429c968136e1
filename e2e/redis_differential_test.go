//go:build integration

package e2e

import (
	"testing"

	"github.com/quipudb/quipu/internal/testutil/redistest"
)

// TestRaftMatchesRedis checks that the embedded store and a real Redis give the same replies to random
// commands and scripts, on the leader and on its followers.
func TestRaftMatchesRedis(t *testing.T) {
	compareWithRedis(t, startLoopbackCluster(t, 3).nodes)
}

// TestTableStoreMatchesRedis is like TestRaftMatchesRedis for the owner of a shard and a node that forwards to it.
func TestTableStoreMatchesRedis(t *testing.T) {
	forEachTableStore(t, func(t *testing.T, db database) { compareWithRedis(t, db.startCluster(t, 2, 2).nodes) })
}

func compareWithRedis(t *testing.T, nodes []*server) {
	commands := 500 // per node
	if longTier {
		commands = 10_000
	}
	redis := redistest.Start(t)
	for i, n := range nodes {
		redistest.Compare(t, n.respAddr, redis, uint64(i), commands)
		redistest.CompareScripts(t, n.respAddr, redis, uint64(i), commands/5)
	}
}
