package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"testing"

	"github.com/quipudb/quipu/internal/testutil/bigtableemulator"
)

// database is an empty database for a table store.
type database struct {
	args, env []string // the flags and the environment that select it
}

// tableStores maps each table store to a function that provides a database. The integration tier adds
// Cassandra and PostgreSQL.
var tableStores = map[string]func(t *testing.T) database{
	"bigtable": func(t *testing.T) database { return bigtableAt(startEmulator(t).Address) },
}

// forEachTableStore runs test on a new database of each kind.
func forEachTableStore(t *testing.T, test func(t *testing.T, db database)) {
	for name, newDatabase := range tableStores {
		t.Run(name, func(t *testing.T) { test(t, newDatabase(t)) })
	}
}

// onOneTableStore is for tests of behavior that does not depend on the driver. It runs test on the Bigtable
// emulator, and in the long tier on every table store.
func onOneTableStore(t *testing.T, test func(t *testing.T, db database)) {
	if longTier {
		forEachTableStore(t, test)
	} else {
		test(t, tableStores["bigtable"](t))
	}
}

// startEmulator runs a Bigtable emulator until the test ends.
func startEmulator(t *testing.T) *bigtableemulator.Server {
	t.Helper()
	s, err := bigtableemulator.Start("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Close)
	return s
}

func bigtableAt(emulatorAddr string) database {
	return database{
		args: []string{"--store", "bigtable", "--bigtable-project", "p", "--bigtable-instance", "i"},
		env:  []string{"BIGTABLE_EMULATOR_HOST=" + emulatorAddr},
	}
}

// longTimeouts keeps a slow machine from causing errors. The deadline alone is not enough, because a node rejects
// all requests once its heartbeats have failed for two failure timeouts.
var longTimeouts = []string{
	"QUIPU_DEADLINE=2m", "QUIPU_FAILURE_TIMEOUT=5s", "QUIPU_CASSANDRA_TIMEOUT=30s", "QUIPU_POSTGRES_TIMEOUT=30s",
}

// run runs a quipu store command and returns its output.
func (db database) run(args ...string) (string, error) {
	cmd := exec.Command(binary, slices.Concat([]string{"store"}, args, []string{"--timeout", "5m"}, db.args)...)
	cmd.Env = slices.Concat(cmd.Environ(), longTimeouts, db.env)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// init runs quipu store init.
func (db database) init(t *testing.T, flags ...string) {
	t.Helper()
	if out, err := db.run(append([]string{"init"}, flags...)...); err != nil {
		t.Fatalf("quipu store init: %v\n%s", err, out)
	}
}

// newNode returns a node that uses the database and is not yet started. The flags override longTimeouts.
func (db database) newNode(t *testing.T, name string, flags ...string) *server {
	n := newServer(t)
	n.name, n.args = name, slices.Concat(db.args, flags)
	n.env = slices.Concat(longTimeouts, db.env)
	n.client.Timeout = waitTimeout
	return n
}

// startCluster initializes the database with the given number of shards, starts the nodes, and waits until
// they agree on the owner of every shard.
func (db database) startCluster(t *testing.T, nodes, shards int, flags ...string) *tableCluster {
	t.Helper()
	db.init(t, "--shards", fmt.Sprint(shards))
	c := &tableCluster{cluster: cluster{t: t}, shards: shards}
	for i := range nodes {
		c.nodes = append(c.nodes, db.newNode(t, fmt.Sprint("n", i+1), flags...))
	}
	t.Cleanup(func() {
		for _, n := range c.nodes {
			if t.Failed() {
				t.Logf("output of %s:\n%s", n.name, n.out.String())
			}
		}
	})
	c.startAll()
	return c
}

// startRestored restores a backup into the given number of shards, and starts one node.
func (db database) startRestored(t *testing.T, backup string, shards int) *server {
	t.Helper()
	db.init(t, "--shards", fmt.Sprint(shards))
	if out, err := db.restore(backup); err != nil {
		t.Fatalf("restore: %v\n%s", err, out)
	}
	return db.startCluster(t, 1, shards).nodes[0]
}

// restore runs quipu restore and returns its output.
func (db database) restore(args ...string) (string, error) {
	cmd := exec.Command(binary, slices.Concat([]string{"restore"}, args, db.args)...)
	cmd.Env = append(os.Environ(), db.env...)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// tableCluster is a cluster on a table store.
type tableCluster struct {
	cluster
	shards int
}

// startAll starts the nodes that are not running, and waits until every shard has an owner.
func (c *tableCluster) startAll() {
	c.t.Helper()
	for _, n := range c.nodes {
		if n.cmd == nil {
			n.startAsync()
		}
	}
	c.waitAllReady()
	c.waitForOwners(c.nodes...)
}

// waitForOwners waits until the nodes report that exactly they are alive, and agree that each shard is owned
// by one of them. It returns the owners by shard.
func (c *tableCluster) waitForOwners(nodes ...*server) (owners []*server) {
	c.t.Helper()
	waitFor(c.t, "an owner for every shard", func() error {
		for i, n := range nodes {
			view, err := c.ownersSeenBy(n, nodes)
			if err != nil {
				return err
			}
			if i > 0 && !slices.Equal(view, owners) {
				return fmt.Errorf("%s and %s report different owners", n.name, nodes[0].name)
			}
			owners = view
		}
		return nil
	})
	return owners
}

// ownersSeenBy returns the owner of each shard according to n. It fails unless n reports exactly the given
// nodes as alive, and one of them as the owner of each shard.
func (c *tableCluster) ownersSeenBy(n *server, alive []*server) ([]*server, error) {
	m, err := n.membership()
	if err != nil {
		return nil, err
	}
	owners, missing := make([]*server, c.shards), len(alive)
	for _, member := range m.Nodes {
		if member.State != "alive" {
			continue
		}
		i := slices.IndexFunc(alive, func(s *server) bool { return s.name == member.Name })
		if i < 0 {
			return nil, fmt.Errorf("%s reports that %s is alive", n.name, member.Name)
		}
		missing--
		for _, shard := range member.Shards {
			owners[shard] = alive[i]
		}
	}
	if missing > 0 || slices.Contains(owners, nil) {
		return nil, fmt.Errorf("%s reports %+v", n.name, m.Nodes)
	}
	return owners, nil
}
