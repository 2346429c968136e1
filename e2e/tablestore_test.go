package e2e

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/testutil/bigtableemulator"
)

// tableStores maps each table store to a function that provides an empty database, and returns the
// flags and environment for using it. The integration tier adds Cassandra.
var tableStores = map[string]func(t *testing.T) (args, env []string){
	"bigtable": func(t *testing.T) (args, env []string) {
		s, err := bigtableemulator.Start("127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(s.Close)
		args = []string{"--store", "bigtable", "--bigtable-project", "p", "--bigtable-instance", "i"}
		return args, []string{"BIGTABLE_EMULATOR_HOST=" + s.Address}
	},
}

// createSchema runs quipu store init.
func createSchema(t *testing.T, args, env []string) {
	t.Helper()
	setUp := exec.Command(binary, append([]string{"store", "init", "--timeout", "5m"}, args...)...)
	setUp.Env = append(setUp.Environ(), env...)
	if out, err := setUp.CombinedOutput(); err != nil {
		t.Fatalf("quipu store init: %v\n%s", err, out)
	}
}

// startTableStoreNodes creates the schema and starts size nodes on it. Their clocks are up to two
// hours apart.
func startTableStoreNodes(t *testing.T, args, env []string, size int) []*server {
	t.Helper()
	createSchema(t, args, env)
	var nodes []*server
	for len(nodes) < size {
		nodes = append(nodes, newServer(t))
	}
	for i, n := range nodes {
		offset := []string{"0", "1h", "-1h"}[i%3]
		n.name = fmt.Sprint("n", i+1)
		n.args = args
		n.env = slices.Concat(env, []string{"QUIPU_TEST_CLOCK_OFFSET=" + offset})
		n.startAsync()
	}
	for _, n := range nodes {
		n.mustBeReady()
	}
	return nodes
}

// TestTableStoreKills checks that three nodes sharing a table store lose no acknowledged add when they
// are killed in turn, and that a retry with a request ID is applied once even on a different node.
func TestTableStoreKills(t *testing.T) {
	for name, setUp := range tableStores {
		t.Run(name, func(t *testing.T) {
			args, env := setUp(t)
			nodes := startTableStoreNodes(t, args, env, 3)
			load := &killLoad{t: t}
			for cycle := range shortOr(2, 6) {
				stop := load.start(nodes...)
				time.Sleep(time.Second)
				victim, survivor := nodes[cycle%len(nodes)], nodes[(cycle+1)%len(nodes)]
				victim.kill()
				time.Sleep(300 * time.Millisecond) // keep the other nodes under load
				stop()
				victim.start()
				load.retryPending(survivor)
				load.check(cycle, nodes...)
			}
			load.checkProgress()
			for _, n := range nodes {
				n.stop()
			}
		})
	}
}

// TestTableStoreContention checks that counts are exact when all nodes write to the same counter and
// item set concurrently. The long tier sends a million adds.
func TestTableStoreContention(t *testing.T) {
	for name, setUp := range tableStores {
		t.Run(name, func(t *testing.T) {
			adds, items := shortOr(2_000, 10_000), 500 // per connection
			if longTier {
				adds, items = 125_000, 5_000
			}
			if name == "bigtable" {
				items = shortOr(25, 100) // the emulator takes seconds to update a large row
			}
			const connections = 8
			args, env := setUp(t)
			env = append(env, "QUIPU_DEADLINE=2m") // avoids unknown outcomes on a slow machine
			nodes := startTableStoreNodes(t, args, env, 3)
			var wg sync.WaitGroup
			for c := range connections {
				n := nodes[c%len(nodes)]
				wg.Go(func() { n.pipeline(adds, func(int) string { return "INCR hits" }) })
				wg.Go(func() { n.pipeline(items, func(i int) string { return fmt.Sprintf("SADD people %d-%d", c, i) }) })
			}
			start := time.Now()
			wg.Wait()
			t.Logf("%d adds and %d items took %v", connections*adds, connections*items, time.Since(start).Round(time.Second))
			for _, n := range nodes {
				people := n.pipeline(1, func(int) string { return "SCARD people" })
				if hits := n.get("hits"); hits != int64(connections*adds) || people != connections*items {
					t.Errorf("%s: got %d adds and %d items, want %d and %d", n.name, hits, people, connections*adds, connections*items)
				}
			}
		})
	}
}

// pipeline sends RESP commands over one connection and returns the last reply. Every reply must be an
// integer.
func (s *server) pipeline(commands int, command func(i int) string) (last int) {
	s.t.Helper()
	const depth = 500
	c, err := net.Dial("tcp", s.respAddr)
	if err != nil {
		s.t.Error(err)
		return 0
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
			if _, scanErr := fmt.Sscanf(line, ":%d\r\n", &last); err != nil || scanErr != nil {
				s.t.Errorf("%s on %s: got %q, %v, want an integer", command(first+i), s.name, line, err)
				return 0
			}
		}
	}
	return last
}

// TestTableStoreCommands checks the output and exit codes of CLI commands on a table store.
func TestTableStoreCommands(t *testing.T) {
	for name, setUp := range tableStores {
		t.Run(name, func(t *testing.T) {
			args, env := setUp(t)
			s := startTableStoreNodes(t, args, env, 1)[0]
			s.checkCommands([]commandCase{
				{"tenant set strong --mode strict", "strong is strict", 0},
				{"add c --tenant strong --upper 1", "1", 0},
				{"add c --tenant strong --upper 1", "the value would be out of bounds", 1},
				{"add c --upper 1", "does not support the operation", 1},
				{"add c", "1", 0},
				{"tenant set default --mode strict", "before the first write", 1},
				{"tenant list --json", `{"_node":"spread","default":"spread","strong":"strict"}`, 0},
				{"items add a b a", "2", 0},
				{"items count", "2", 0},
				{"node transfer n1", "store has no leader", 1},
				{"backup -", "use its own backup", 1},
				{"health", "", 0},
			})
			checkContains(t, s.mustRun("node", "list"), "n1", "alive")
		})
	}
}
