//go:build integration

package e2e

import (
	"testing"

	"github.com/quipudb/quipu/internal/testutil/redistest"
)

// TestTableStoreMatchesRedis checks that a table store and a real Redis give the same replies to random
// commands and scripts, both on the owner of the shard and on a node that forwards to it.
func TestTableStoreMatchesRedis(t *testing.T) {
	commands := 500 // per node
	if longTier {
		commands = 10_000
	}
	redis := redistest.Start(t)
	forEachTableStore(t, func(t *testing.T, db database) {
		for i, n := range db.startCluster(t, 2, 2).nodes {
			redistest.Compare(t, n.respAddr, redis, uint64(i), commands)
			redistest.CompareScripts(t, n.respAddr, redis, uint64(i), commands/5)
		}
	})
}
