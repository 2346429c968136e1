//go:build integration

package upgrade

import (
	"testing"

	"github.com/quipudb/quipu/e2e"
)

// TestSkippedRelease upgrades from a release that is too old to run beside this build. A rolling upgrade must stop at
// its first node, and an upgrade with all nodes stopped must work. One node's rollback must then not harm the others.
func TestSkippedRelease(t *testing.T) {
	b := builds{previous: previousBuild(t, "0.2.0"), current: currentBuild(t)}
	t.Run("embedded", func(t *testing.T) { skipRelease(t, b, startEmbedded(t, b.previous, 3)) })
	e2e.OnTableStores(t, func(t *testing.T, db e2e.Database) { skipRelease(t, b, startOnTable(t, b.previous, db)) })
}

func skipRelease(t *testing.T, b builds, c cluster) {
	const remedy = "stop all nodes before you skip a release"
	nodes := c.members()
	first, other := nodes[0], nodes[1]
	count := 0
	add := func(n *e2e.Server) {
		t.Helper()
		count++
		id := e2e.NewUUID()
		e2e.WaitFor(t, "an add through "+n.Name, func() error {
			got, err := try(b.current.quipu("add", "hits", "--id", id, "--server", n.HTTPAddr))
			if want := f("%d\n", count); err == nil && got != want {
				t.Fatalf("got the count %q, want %q", got, want)
			}
			return err
		})
	}
	switchTo := func(build build, n *e2e.Server) {
		n.Stop()
		n.Binary = build.binary
	}
	add(first)

	switchTo(b.current, first)
	first.MustBeRejected(remedy)
	add(other)
	first.Binary = b.previous.binary
	first.Start()
	c.waitUntilWhole()

	for _, n := range nodes {
		n.Kill() // so that nothing records that the nodes have stopped
		n.Binary = b.current.binary
	}
	for _, n := range nodes {
		n.StartAsync()
	}
	c.waitUntilWhole()
	add(first)

	switchTo(b.previous, first)
	first.StartAsync()
	other.WaitForLog(remedy)
	add(other)

	first.Kill()
	first.Binary = b.current.binary
	first.Start()
	c.waitUntilWhole()
	add(first)
}
