package e2e

import (
	"bufio"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/testutil/bigtableemulator"
	"github.com/quipudb/quipu/internal/testutil/testserver"
)

// databases are those that nodes can count in, each with the flags and the environment
// of an empty one.
var databases = map[string]func(t *testing.T) (args, env []string){
	"cassandra": func(t *testing.T) (args, env []string) {
		s := testserver.Shared(t, "cassandra", 1)
		return []string{
			"--store", "cassandra", "--cassandra-hosts", strings.Join(s.Endpoints, ","),
			"--cassandra-keyspace", fmt.Sprintf("e2e_%x", rand.Uint32()), "--cassandra-replication", "1",
		}, nil
	},
	"bigtable": func(t *testing.T) (args, env []string) {
		s, err := bigtableemulator.Start("127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(s.Close)
		return []string{"--store", "bigtable", "--bigtable-project", "p", "--bigtable-instance", "i"}, []string{"BIGTABLE_EMULATOR_HOST=" + s.Address}
	},
}

// makeSchema makes what nodes need in a database.
func makeSchema(t *testing.T, args, env []string) {
	t.Helper()
	setUp := exec.Command(binary, append([]string{"store", "init", "--within", "5m"}, args...)...)
	setUp.Env = append(setUp.Environ(), env...)
	if out, err := setUp.CombinedOutput(); err != nil {
		t.Fatalf("quipu store init: %v\n%s", err, out)
	}
}

// inDatabase makes the schema and returns so many nodes that count there, started. Their
// clocks are up to two hours apart.
func inDatabase(t *testing.T, args, env []string, size int) []*server {
	t.Helper()
	first := newServer(t)
	first.env = env
	makeSchema(t, args, env)
	nodes := []*server{first}
	for len(nodes) < size {
		nodes = append(nodes, newServer(t))
	}
	for i, n := range nodes {
		wrong := []string{"0", "1h", "-1h"}[i%3]
		n.name, n.args, n.env = fmt.Sprint("n", i+1), args, slices.Concat(env, []string{"QUIPU_TEST_CLOCK_OFFSET=" + wrong})
		n.launch()
	}
	for _, n := range nodes {
		n.mustBeReady()
	}
	return nodes
}

// TestNodesInDatabase: three nodes count the same counters in one database, over both
// edges, while one after the other is killed and started again. Acknowledged ≤ value ≤
// sent, and exactly once with request ids, whichever node the retry goes to.
func TestNodesInDatabase(t *testing.T) {
	for name, setUp := range databases {
		t.Run(name, func(t *testing.T) {
			args, env := setUp(t)
			nodes := inDatabase(t, args, env, 3)
			rounds := 6
			if testing.Short() {
				rounds = 2
			}
			var mu sync.Mutex
			var plainSent, plainAcked, respSent, respAcked, keyed int64
			for round := range rounds {
				var pending []string
				stop := make(chan struct{})
				var wg sync.WaitGroup
				running := func() bool {
					select {
					case <-stop:
						return false
					default:
						return true
					}
				}
				for _, n := range nodes {
					wg.Go(func() { n.pipeline(stop, &mu, &respSent, &respAcked) })
					wg.Go(func() {
						for running() {
							ok, _ := n.add("plain", "")
							mu.Lock()
							plainSent++
							if ok {
								plainAcked++
							}
							mu.Unlock()
						}
					})
					wg.Go(func() {
						for ids := quipu.NewIDSource(nil); running(); {
							id := ids.Next().String()
							ok, _ := n.add("keyed", id)
							mu.Lock()
							keyed++
							if !ok {
								pending = append(pending, id)
							}
							mu.Unlock()
							if !ok {
								time.Sleep(10 * time.Millisecond) // a dead node refuses thousands at once, each to be sent again
							}
						}
					})
				}
				time.Sleep(time.Second)
				victim, other := nodes[round%len(nodes)], nodes[(round+1)%len(nodes)]
				victim.kill()
				time.Sleep(300 * time.Millisecond) // the others go on
				close(stop)
				wg.Wait()
				victim.start()
				for _, id := range pending {
					if ok, err := other.add("keyed", id); !ok {
						t.Fatalf("retry of %s: %v", id, err)
					}
				}
				for _, n := range nodes {
					if v := n.get("plain"); v < plainAcked || v > plainSent {
						t.Fatalf("round %d: %s has plain at %d; acknowledged %d, sent %d", round, n.name, v, plainAcked, plainSent)
					}
					if v := n.get("resp"); v < respAcked || v > respSent {
						t.Fatalf("round %d: %s has resp at %d; acknowledged %d, sent %d", round, n.name, v, respAcked, respSent)
					}
					if v := n.get("keyed"); v != keyed {
						t.Fatalf("round %d: %s has keyed at %d, want %d", round, n.name, v, keyed)
					}
				}
			}
			t.Logf("plain %d of %d acknowledged, resp %d of %d, keyed %d", plainAcked, plainSent, respAcked, respSent, keyed)
			if plainAcked == 0 || respAcked == 0 || keyed == 0 {
				t.Error("nothing was acknowledged")
			}
			for _, n := range nodes {
				n.stop()
			}
		})
	}
}

// TestAllNodesAtOnce: all nodes add to one counter and put items into one set at the same
// time, and then tell exactly what was sent: a million adds with QUIPU_MATRIX=1.
func TestAllNodesAtOnce(t *testing.T) {
	for name, setUp := range databases {
		t.Run(name, func(t *testing.T) {
			adds, items := 10_000, 500 // of each connection
			if os.Getenv("QUIPU_MATRIX") != "" {
				adds, items = 125_000, 5_000
			}
			if name == "bigtable" {
				items = 100 // its emulator takes seconds to change a large row
			}
			const connections = 8
			args, env := setUp(t)
			env = append(env, "QUIPU_DEADLINE=2m") // nothing may stay unknown, however busy the machine is
			nodes := inDatabase(t, args, env, 3)
			var wg sync.WaitGroup
			for c := range connections {
				n := nodes[c%len(nodes)]
				wg.Go(func() { n.numbers(adds, func(int) string { return "INCR hits" }) })
				wg.Go(func() { n.numbers(items, func(i int) string { return fmt.Sprintf("SADD people %d-%d", c, i) }) })
			}
			began := time.Now()
			wg.Wait()
			t.Logf("%d adds and %d items took %v", connections*adds, connections*items, time.Since(began).Round(time.Second))
			for _, n := range nodes {
				people := n.numbers(1, func(int) string { return "SCARD people" })
				if hits := n.get("hits"); hits != int64(connections*adds) || people != connections*items {
					t.Errorf("%s tells %d adds and %d items; %d and %d were sent", n.name, hits, people, connections*adds, connections*items)
				}
			}
		})
	}
}

// numbers sends commands over one connection, many at a time, each of which is answered
// by a number, and returns the last one.
func (s *server) numbers(commands int, command func(i int) string) (last int) {
	s.t.Helper()
	const together = 500
	c, err := net.Dial("tcp", s.resp)
	if err != nil {
		s.t.Error(err)
		return 0
	}
	defer c.Close()
	r := bufio.NewReader(c)
	for first := 0; first < commands; first += together {
		burst := min(together, commands-first)
		var text strings.Builder
		for i := range burst {
			text.WriteString(command(first+i) + "\r\n")
		}
		io.WriteString(c, text.String())
		for i := range burst {
			line, err := r.ReadString('\n')
			if _, scanErr := fmt.Sscanf(line, ":%d\r\n", &last); err != nil || scanErr != nil {
				s.t.Errorf("%s answers %s: %q, %v", s.name, command(first+i), line, err)
				return 0
			}
		}
	}
	return last
}

// TestStoreCommands: what quipu store and quipu tenant say over a database.
func TestStoreCommands(t *testing.T) {
	for name, setUp := range databases {
		t.Run(name, func(t *testing.T) {
			args, env := setUp(t)
			s := inDatabase(t, args, env, 1)[0]
			for _, row := range []struct {
				args, out string
				code      int
			}{
				{"tenant set strong --mode strict", "strong is strict", 0},
				{"add c --tenant strong --upper 1", "1", 0},
				{"add c --tenant strong --upper 1", "the value would pass its bound", 1},
				{"add c --upper 1", "does not serve the operation", 1},
				{"add c", "1", 0},
				{"tenant set default --mode strict", "before the first write", 1},
				{"tenant list --json", `{"_node":"spread","default":"spread","strong":"strict"}`, 0},
				{"items add a b a", "2", 0},
				{"items count", "2", 0},
				{"node transfer n1", "no node leads", 1},
				{"backup -", "use its own backup", 1},
				{"health", "", 0},
			} {
				out, code := s.run(strings.Fields(row.args)...)
				if code != row.code || !strings.Contains(out, row.out) || code == 0 && out != row.out {
					t.Errorf("quipu %s: exit %d, %q; want %d, %q", row.args, code, out, row.code, row.out)
				}
			}
			if out, code := s.run("node", "list"); code != 0 || !strings.Contains(out, "n1") || !strings.Contains(out, "alive") {
				t.Errorf("quipu node list: exit %d, %s", code, out)
			}
		})
	}
}

// TestDatabaseRefused: a node that can't count in its Cassandra ends at the start and says
// why, and quipu store check says what to do.
func TestDatabaseRefused(t *testing.T) {
	hosts := strings.Join(testserver.Shared(t, "cassandra", 1).Endpoints, ",")
	for _, row := range []struct{ name, hosts, keyspace, serve, check string }{
		{"wrong keyspace", hosts, "wrong", "quipu store init makes them", "there is no keyspace wrong: quipu store init creates it"},
		{"unreachable hosts", freeAddr(t), "any", "quipu store check tells more", "check hosts and port"},
	} {
		args := []string{"--store", "cassandra", "--cassandra-hosts", row.hosts, "--cassandra-keyspace", row.keyspace}
		s := newServer(t)
		s.args = args
		s.launch()
		if s.awaitReady() {
			t.Fatalf("%s: the node is ready", row.name)
		}
		if code := s.wait(); code != 1 || !strings.Contains(s.out.String(), row.serve) {
			t.Errorf("%s: exit code %d, %s", row.name, code, s.out.String())
		}
		out, err := exec.Command(binary, append([]string{"store", "check"}, args...)...).CombinedOutput()
		if err == nil || !strings.Contains(string(out), row.check) {
			t.Errorf("%s: quipu store check says %v, %s", row.name, err, out)
		}
	}
}
