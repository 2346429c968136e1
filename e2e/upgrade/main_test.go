//go:build integration

package upgrade

import (
	"testing"

	"github.com/redis/go-redis/v9/logging"

	"github.com/quipudb/quipu/e2e"
)

func TestMain(m *testing.M) {
	logging.Disable() // go-redis would log each attempt to reach a node that is down
	e2e.Main(m)
}

func TestUpgrade(t *testing.T) {
	release := recordedReleases(t)[0]
	b := builds{previous: previousBuild(t, release), current: currentBuild(t)}

	t.Run("single node", func(t *testing.T) { drillSingleNode(t, b) })
	t.Run("embedded", func(t *testing.T) { drillCluster(t, b, startEmbedded(t, b.previous, 3)) })
	e2e.OnTableStores(t, func(t *testing.T, db e2e.Database) { drillCluster(t, b, startOnTable(t, b.previous, db)) })

	t.Run("previous libraries", func(t *testing.T) { testLibraries(t, b.previous, b.current) })
	t.Run("current libraries", func(t *testing.T) { testLibraries(t, b.current, b.previous, newScenarios[release]...) })
	for _, server := range []build{b.previous, b.current} {
		t.Run("persist with the "+server.name+" server", func(t *testing.T) { testPersist(t, b, server) })
		t.Run("import with the "+server.name+" server", func(t *testing.T) { testImport(t, b, server) })
	}
}
