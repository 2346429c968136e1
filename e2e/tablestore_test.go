package e2e

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/testutil/bigtableemulator"
)

// database is an empty database for a table store.
type database struct {
	args, env []string // the flags and the environment that select it
}

// tableStores maps each table store to a function that provides a database. The integration tier adds
// Cassandra.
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
	return startEmulatorAt(t, "127.0.0.1:0")
}

func startEmulatorAt(t *testing.T, addr string) *bigtableemulator.Server {
	t.Helper()
	s, err := bigtableemulator.Start(addr)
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
var longTimeouts = []string{"QUIPU_DEADLINE=2m", "QUIPU_FAILURE_TIMEOUT=5s", "QUIPU_CASSANDRA_TIMEOUT=30s"}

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

// TestTableStoreContention checks that counts are exact when all nodes write to the same counter and
// item set concurrently. The long tier sends a million adds.
func TestTableStoreContention(t *testing.T) {
	onOneTableStore(t, func(t *testing.T, db database) {
		adds, items := shortOr(2_000, 10_000), shortOr(200, 500) // per connection
		if longTier {
			adds, items = 125_000, 5_000
		}
		const connections = 8
		nodes := db.startCluster(t, 3, 2).nodes
		var wg sync.WaitGroup
		for c := range connections {
			n := nodes[c%len(nodes)]
			wg.Go(func() { n.pipeline(adds, func(int) string { return "INCR hits" }) })
			wg.Go(func() { n.pipeline(items, func(i int) string { return fmt.Sprintf("SADD people %d-%d", c, i) }) })
		}
		wg.Wait()
		for _, n := range nodes {
			people := n.pipeline(1, func(int) string { return "SCARD people" })[0]
			if hits := n.get("hits"); hits != int64(connections*adds) || people != connections*items {
				t.Errorf("%s: got %d adds and %d items, want %d and %d", n.name, hits, people, connections*adds, connections*items)
			}
		}
	})
}

// TestTableStoreSmallMemory checks that counts are exact when the names do not fit in a node's memory, so that
// most counters must be read back from the database.
func TestTableStoreSmallMemory(t *testing.T) {
	if testing.Short() {
		t.Skip("writes 48 MiB to the emulator")
	}
	names := 3 * int(limit.DivideMemory(limit.MinMemoryBytes).ForTableStore().NameCache) / quipu.MaxNameBytes
	s := tableStores["bigtable"](t).startCluster(t, 1, 1, "--memory-limit", fmt.Sprint(limit.MinMemoryBytes)).nodes[0]
	// Each round adds n to counter n. The later rounds use a sample, because the emulator is slow.
	for round, step := range []int{1, 8, 16} {
		if round == 2 {
			s.kill()
			s.start()
		}
		values := s.pipeline(names/step, func(i int) string { return fmt.Sprintf("INCRBY %0*d %d", quipu.MaxNameBytes, i*step, i*step) })
		for i, got := range values {
			if want := (round + 1) * i * step; got != want {
				t.Fatalf("round %d, counter %d: got %d, want %d", round, i*step, got, want)
			}
		}
		if got := s.pipeline(1, func(int) string { return "DBSIZE" })[0]; got != names {
			t.Fatalf("round %d: got %d names, want %d", round, got, names)
		}
	}
}

// pipeline sends RESP commands over one connection and returns one reply for each. Every reply must be an
// integer.
func (s *server) pipeline(commands int, command func(i int) string) []int {
	s.t.Helper()
	const depth = 500
	replies := make([]int, commands)
	c, err := net.Dial("tcp", s.respAddr)
	if err != nil {
		s.t.Error(err)
		return replies
	}
	defer c.Close()
	r := bufio.NewReader(c)
	for first := 0; first < commands; first += depth {
		burst := min(depth, commands-first)
		var text strings.Builder
		for i := range burst {
			text.WriteString(command(first+i) + "\r\n")
		}
		io.WriteString(c, text.String())
		for i := range burst {
			line, err := r.ReadString('\n')
			if _, scanErr := fmt.Sscanf(line, ":%d\r\n", &replies[first+i]); err != nil || scanErr != nil {
				s.t.Errorf("%s on %s: got %q, %v, want an integer", command(first+i), s.name, line, err)
				return replies
			}
		}
	}
	return replies
}

// TestTableStoreCommands checks the output and exit codes of CLI commands on a table store, and that a node
// writes no files.
func TestTableStoreCommands(t *testing.T) {
	onOneTableStore(t, func(t *testing.T, db database) {
		s := db.startCluster(t, 1, 4, "--tenant-max-names", "small=1").nodes[0]
		s.checkCommands([]commandCase{
			{"add c --upper 1 --ttl 1h --request-id first", "1", 0},
			{"add c --upper 1 --ttl 1h --request-id first", "1", 0},
			{"add c --upper 1", "the value would be out of bounds", 1},
			{"add c --tenant small", "1", 0},
			{"add d --tenant small", "limit", 1},
			{"items add a b a", "2", 0},
			{"node transfer n1", "has no leader", 1},
			{"node remove n1", "stop", 1},
			{"clock status", "the database's clock", 1},
			{"clock reset --yes", "the database's clock", 1},
			{"verify . --store bigtable", "omit the path", 2},
			{"node rebuild --data . --store bigtable", "restart it", 2},
			{"node recover . --to new --store bigtable", "start any node", 2},
			{"store init --store bigtable", "--bigtable-project", 2},
			{"health", "", 0},
		})
		if _, err := newStrictClient(t, s, "default").Clock(t.Context()); !errors.Is(err, quipu.ErrInvalid) {
			t.Errorf("clock: got %v, want a rejection without retries", err)
		}
		checkContains(t, s.mustRun("node", "list"), "SHARDS", "n1", "alive", " 0-3 ")
		s.waitForSamples(`quipu_shard_owned{shard="3"} 1`, `quipu_shard_commits_total{shard="."} [1-9].*`, `quipu_members{state="alive"} 1`)

		checkFinalFlush(t, s, 8)
		if entries, err := os.ReadDir(s.dir); err != nil || len(entries) > 0 {
			t.Errorf("the node's working and data directory has the entries %v, %v; want none", entries, err)
		}
	})
}

// checkFinalFlush restarts the only node of a cluster. It checks that the node logs no problem, and flushes its
// count of operations before it stops. A slow machine can exceed the time limit of that flush, so the node gets
// several attempts.
func checkFinalFlush(t *testing.T, s *server, wantOperations int64) {
	t.Helper()
	for attempt := 1; ; attempt++ {
		s.stop()
		out := s.out.String()
		s.start()
		var status struct{ Counters map[string]int64 }
		if err := s.call(http.MethodGet, "/v1/nodes/n1/counters", &status); err != nil {
			t.Fatal(err)
		}
		operations := status.Counters["operations"]
		_, shutdown, _ := strings.Cut(out, "shutting down")
		if strings.Contains(out, "ERROR") || strings.Contains(shutdown, "failed") && attempt == 5 {
			t.Fatalf("%s logged a problem:\n%s", s.name, out)
		}
		if !strings.Contains(shutdown, "failed") {
			if operations < wantOperations {
				t.Errorf("got node counters %v, want at least %d operations", status.Counters, wantOperations)
			}
			return
		}
		s.mustRun("add", "retry")
		wantOperations = operations + 1
	}
}

// TestStoreInit checks that a node needs an initialized database, and that the layout cannot change.
func TestStoreInit(t *testing.T) {
	forEachTableStore(t, func(t *testing.T, db database) {
		db.newNode(t, "n1").mustExit(exitFailure, "quipu store init")
		for _, tc := range []struct {
			args, want string
			ok         bool
		}{
			{"check", "quipu store init", false},
			{"init --shards 257", "256", false},
			{"init --shards 3", "3 shards", true},
			{"init", "3 shards", true},
			{"init --shards 4", "quipu migrate", false},
		} {
			if out, err := db.run(strings.Fields(tc.args)...); (err == nil) != tc.ok || !strings.Contains(out, tc.want) {
				t.Errorf("quipu store %s: got %v, want success = %t and %q:\n%s", tc.args, err, tc.ok, tc.want, out)
			}
		}
	})
}

// TestTableStorePeerSettings checks that a node exits and names the flag if its peer settings keep it from
// connecting to the running nodes, and that those nodes keep counting.
func TestTableStorePeerSettings(t *testing.T) {
	t.Parallel()
	const secret = "--peer-secret=the first node's secret"
	db := tableStores["bigtable"](t)
	c := db.startCluster(t, 1, 4, secret)
	load := startTenantLoad(t, "hits", c.nodes)
	load.waitForAllClients()
	other := db.newNode(t, "n2")
	other.mustBeRejected("the same --peer-secret-file", "--peer-secret=the other node's secret")
	load.waitForAllClients()
	other.start(secret)
	load.stopAndCheck(other)
}

// TestTableStoreLoopbackPeer checks that a node exits and names the flag if it cannot connect to the loopback
// address of a running node, as happens when the nodes are on different machines.
func TestTableStoreLoopbackPeer(t *testing.T) {
	t.Parallel()
	db := tableStores["bigtable"](t)
	db.startCluster(t, 1, 1, "--peer", freeAddr(t), "--advertise-peer", freeAddr(t))
	db.newNode(t, "n2").mustBeRejected("nodes on different machines each need --peer")
}
