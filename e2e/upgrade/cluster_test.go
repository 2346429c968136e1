//go:build integration

package upgrade

import (
	"fmt"
	"path"
	"slices"
	"testing"

	"github.com/quipudb/quipu/e2e"
)

// A cluster has the steps of the drill that depend on the store.
type cluster interface {
	members() []*e2e.Server
	// waitUntilWhole waits until every node takes part.
	waitUntilWhole()
	// lead makes a node the leader, if the store has one.
	lead(*e2e.Server)
	// verify runs quipu verify on the data. The nodes must be stopped.
	verify(build)
	// restore restores a backup into an empty store of the same kind, and starts one node on it.
	restore(b build, file string) *e2e.Server
}

type embeddedCluster struct{ e2e.Cluster }

func startEmbedded(t *testing.T, b build, size int) *embeddedCluster {
	c := &embeddedCluster{e2e.Cluster{T: t, Binary: b.binary}}
	for range size {
		logOnFailure(c.StartNode())
	}
	c.waitUntilWhole()
	return c
}

func logOnFailure(n *e2e.Server) {
	n.T.Cleanup(func() {
		if n.T.Failed() {
			n.T.Logf("output of %s:\n%s", n.Name, n.Out.String())
		}
	})
}

func (c *embeddedCluster) members() []*e2e.Server { return c.Nodes }

func (c *embeddedCluster) waitUntilWhole() {
	c.WaitAllReady()
	c.WaitForVoters(len(c.Nodes))
}

func (c *embeddedCluster) lead(n *e2e.Server) { n.BecomeLeader() }

// rebuild discards a node's data, so that it has to install a snapshot from leader.
func (c *embeddedCluster) rebuild(n, leader *e2e.Server) {
	c.lead(leader)
	n.Stop()
	run(c.T, build{binary: n.Binary}.quipu("node", "rebuild", "--data", n.Dir, "--yes"))
	n.Start()
	n.WaitForSamples(`quipu_snapshots_installed_total [1-9]\d*`)
	c.waitUntilWhole()
}

func (c *embeddedCluster) verify(b build) {
	for _, n := range c.Nodes {
		run(c.T, b.quipu("verify", n.Dir))
	}
}

func (c *embeddedCluster) restore(b build, file string) *e2e.Server {
	n := e2e.NewServer(c.T)
	n.Binary = b.binary
	logOnFailure(n)
	run(c.T, b.quipu("restore", file, "--data", n.Dir, "--node", n.Name))
	n.Start()
	return n
}

// shards is the number of shards of a table store.
const shards = 4

type tableCluster struct {
	*e2e.TableCluster
	db e2e.Database
}

func startOnTable(t *testing.T, b build, db e2e.Database) *tableCluster {
	db.Binary = b.binary
	c := &tableCluster{db.StartCluster(t, 2, shards), db}
	c.waitUntilWhole()
	return c
}

func (c *tableCluster) members() []*e2e.Server { return c.Nodes }

func (c *tableCluster) waitUntilWhole() {
	c.WaitAllReady()
	e2e.WaitFor(c.T, "each node to own a shard", func() error {
		owners := c.WaitForOwners(c.Nodes...)
		for _, n := range c.Nodes {
			if !slices.Contains(owners, n) {
				return fmt.Errorf("%s owns none", n.Name)
			}
		}
		return nil
	})
}

// lead does nothing. Each node owns some shards, and the load reaches every shard through every node.
func (c *tableCluster) lead(*e2e.Server) {}

func (c *tableCluster) verify(b build) {
	cmd := b.quipu(append([]string{"verify"}, c.db.Args...)...)
	cmd.Env = slices.Concat(cmd.Environ(), e2e.LongTimeouts, c.db.Env)
	run(c.T, cmd)
}

func (c *tableCluster) restore(b build, file string) *e2e.Server {
	db := e2e.TableStores[path.Base(c.T.Name())](c.T) // OnTableStores names the test after the store
	db.Binary = b.binary
	return db.StartRestored(c.T, file, shards)
}
