//go:build integration

package e2e

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	quipuclient "github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/network/faultproxy"
	"github.com/quipudb/quipu/internal/store"
)

// ownerFaults are the ways in which a node loses its shards.
var ownerFaults = []struct {
	name            string
	inject, recover func(*server)
}{
	{"kill", (*server).kill, func(s *server) { s.start() }},
	{"pause", func(s *server) { s.signal(syscall.SIGSTOP) }, func(s *server) { s.signal(syscall.SIGCONT) }},
	{"stop", (*server).stop, func(s *server) { s.start() }},
}

// TestTableStoreLinearizable checks that the history of clients on all nodes is linearizable while the
// owner of their shard is killed, paused and stopped, and when all nodes are killed.
func TestTableStoreLinearizable(t *testing.T) {
	forEachTableStore(t, func(t *testing.T, db database) {
		c := db.startCluster(t, 3, 1, "--deadline", "5s", "--failure-timeout", "2s")
		const clients = 6
		load := c.startWorkload(clients, randomSeed(t))
		load.waitForAcks(100)
		for _, fault := range ownerFaults {
			owner := c.waitForOwners(c.nodes...)[0]
			others := c.others(owner)
			fault.inject(owner)
			c.waitForOwners(others...)
			load.waitForAcks(100)
			fault.recover(owner)
			load.waitForAcks(100)
		}
		for _, n := range c.nodes {
			n.kill()
			n.args = db.args // restores longTimeouts, because the final reads are not retried
		}
		c.startAll()
		load.waitForAcks(100)
		c.verifyHistory(load)
	})
}

// TestTableStoreFailover checks that the clients of the surviving nodes get no errors when an owner is
// killed, paused or stopped. Their adds have no request IDs and are never retried, and must be counted exactly.
func TestTableStoreFailover(t *testing.T) {
	onOneTableStore(t, func(t *testing.T, db database) {
		c := db.startCluster(t, 3, 4)
		for _, fault := range ownerFaults {
			owner := c.waitForOwners(c.nodes...)[0]
			others := c.others(owner)
			load := startTenantLoad(t, fault.name, others)
			load.waitForAllClients()
			start := time.Now()
			fault.inject(owner)
			load.waitForAllClients()
			t.Logf("%s: all tenants were served again after %v", fault.name, time.Since(start).Round(time.Millisecond))
			c.waitForOwners(others...)
			fault.recover(owner)
			c.waitAllReady()
			c.waitForOwners(c.nodes...)
			load.waitForAllClients()
			load.stopAndCheck(owner)
		}
		for _, n := range c.nodes {
			n.stop()
		}
	})
}

// loadTenants is large enough for a tenantLoad to cover every shard of a small cluster.
const loadTenants = 16

// tenantLoad has a client for each tenant, which increments one counter. Any error fails the test.
type tenantLoad struct {
	t       *testing.T
	counter string
	acked   [loadTenants]atomic.Int64
	stop    func()
}

// startTenantLoad starts clients that use no request IDs, and never retry.
func startTenantLoad(t *testing.T, counter string, nodes []*server) *tenantLoad {
	return startClients(t, counter, func(i int, tenant string) *quipuclient.Client {
		return newStrictClient(t, nodes[i%len(nodes)], tenant)
	})
}

func startClients(t *testing.T, counter string, connect func(int, string) *quipuclient.Client) *tenantLoad {
	l := &tenantLoad{t: t, counter: counter}
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	for i := range loadTenants {
		client := connect(i, fmt.Sprint("t", i))
		wg.Go(func() {
			for ctx.Err() == nil {
				got, err := client.Add(context.Background(), counter, 1)
				if want := l.acked[i].Add(1); err != nil || got != want {
					t.Errorf("add to %s in t%d: got %d, %v; want %d", counter, i, got, err, want)
					return
				}
				time.Sleep(5 * thinkTime)
			}
		})
	}
	l.stop = func() { cancel(); wg.Wait() }
	t.Cleanup(l.stop)
	return l
}

func (l *tenantLoad) total() (sum int64) {
	for i := range l.acked {
		sum += l.acked[i].Load()
	}
	return sum
}

// waitForAllClients waits until each client has completed an add that it sent after the call.
func (l *tenantLoad) waitForAllClients() {
	l.t.Helper()
	var targets [loadTenants]int64
	for i := range targets {
		targets[i] = l.acked[i].Load() + 2
	}
	for i, target := range targets {
		waitFor(l.t, fmt.Sprint("adds in tenant t", i), func() error {
			if l.acked[i].Load() < target && !l.t.Failed() {
				return errors.New("no response")
			}
			return nil
		})
	}
	if l.t.Failed() {
		l.t.FailNow()
	}
}

// stopAndCheck stops the clients, and checks the counters through n.
func (l *tenantLoad) stopAndCheck(n *server) {
	l.t.Helper()
	l.stop()
	for i := range l.acked {
		got, err := newStrictClient(l.t, n, fmt.Sprint("t", i)).Get(l.t.Context(), l.counter)
		if want := l.acked[i].Load(); err != nil || got != want {
			l.t.Errorf("%s in t%d on %s: got %d, %v; want %d", l.counter, i, n.name, got, err, want)
		}
	}
}

// newStrictClient returns a client that adds no request IDs, and fails the test instead of hiding an error
// with a retry.
func newStrictClient(t *testing.T, s *server, tenant string) *quipuclient.Client {
	t.Helper()
	c, err := quipuclient.New(quipuclient.Config{
		Servers: []string{"http://" + s.httpAddr}, Tenant: tenant, NoIDs: true, Timeout: waitTimeout,
		AttemptTimeout: waitTimeout,
		OnRetry:        func(err error) { t.Errorf("a request to %s failed: %v", s.name, err) },
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.CloseIdle)
	return c
}

// TestDatabaseUnreachable checks that writes get an error with a true outcome while the database is
// unreachable, that the nodes then report not ready, and that they recover without a restart.
func TestDatabaseUnreachable(t *testing.T) {
	t.Parallel()
	proxy, err := faultproxy.Listen(startEmulator(t).Address, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(proxy.Close)
	c := bigtableAt(proxy.Addr()).startCluster(t, 2, 1, "--deadline", "1s", "--failure-timeout", "2s")
	states := []faultproxy.State{faultproxy.Cut, faultproxy.Stalled}
	for round, state := range states {
		proxy.Set(state)
		outcomes := make(map[string]quipu.Outcome) // by counter, which is also the request ID
		for _, n := range c.nodes {
			add := func(name string) {
				client := n.newRawClient("http")
				defer client.close()
				res, err := client.call(addOp(name, 1), name)
				if err != nil || res.Code == quipu.CodeOK {
					t.Fatalf("%s: got %+v, %v; want an error response", name, res, err)
				}
				outcomes[name] = res.Code.Outcome()
				t.Logf("%s: %s", name, client.lastError)
			}
			add(fmt.Sprintf("early-%d-%s", round, n.name))
			waitFor(t, n.name+" to report the outage", func() error {
				if err := n.call("GET", "/readyz", nil); err == nil || !strings.Contains(err.Error(), "database") {
					return fmt.Errorf("/readyz returned %v", err)
				}
				return nil
			})
			add(fmt.Sprintf("late-%d-%s", round, n.name))
		}

		proxy.Set(faultproxy.Open)
		for name, outcome := range outcomes {
			if got := c.nodes[0].sendUntilOK(getOp(name), ""); outcome == quipu.NotApplied && got.Value != quipu.Int(0) {
				t.Errorf("%s: got %d after the outcome %v", name, got.Value.Floor(), outcome)
			}
			if got := c.nodes[1].sendUntilOK(addOp(name, 1), name); got.Value != quipu.Int(1) {
				t.Errorf("%s: got %d after the outcome %v and a retry, want 1", name, got.Value.Floor(), outcome)
			}
		}
		c.waitAllReady()
	}
}

// sendUntilOK repeats an operation over HTTP until it succeeds.
func (s *server) sendUntilOK(op store.Op, id string) (res store.Result) {
	s.t.Helper()
	client := s.newRawClient("http")
	defer client.close()
	waitFor(s.t, "an operation on "+op.Name, func() (err error) {
		if res, err = client.call(op, id); err == nil && res.Code != quipu.CodeOK {
			err = errors.New(client.lastError)
		}
		return err
	})
	return res
}

// TestOversizedBatch checks that an atomic batch that does not fit in a commit record is rejected as not
// applied, and that its shard keeps working.
func TestOversizedBatch(t *testing.T) {
	onOneTableStore(t, func(t *testing.T, db database) {
		var ops []quipuclient.Op
		for i := range 2000 {
			ops = append(ops, quipuclient.Op{Kind: quipuclient.KindAdd, Name: fmt.Sprintf("%0400d", i), Value: quipu.Int(1)})
		}
		for i, n := range db.startCluster(t, 2, 1).nodes { // the owner, and a node that forwards
			client := newStrictClient(t, n, quipu.DefaultTenant)
			_, err := client.Atomic(t.Context(), ops)
			if !errors.Is(err, quipu.ErrTooLarge) {
				t.Errorf("%s: got %v, want %v", n.name, err, quipu.ErrTooLarge)
			}
			// Without atomicity, the same operations take several records.
			results, err := client.Batch(t.Context(), ops)
			if err != nil {
				t.Fatal(err)
			}
			j := slices.IndexFunc(results, func(r quipuclient.Result) bool { return r.Value != quipu.Int(int64(i+1)) })
			if j >= 0 {
				t.Errorf("%s: operation %d: got %+v, want the value %d", n.name, j, results[j], i+1)
			}
		}
	})
}

// TestTableStoreWrongClock checks that a node whose clock differs from the database's reports the problem,
// acquires no shard, and forwards its requests.
func TestTableStoreWrongClock(t *testing.T) {
	db := tableStores["bigtable"](t)
	c := db.startCluster(t, 1, 4)
	wrong := db.newNode(t, "n2")
	wrong.env = append(wrong.env, "QUIPU_TEST_CLOCK_OFFSET=1h")
	wrong.start()
	wrong.waitForSamples("quipu_clock_warning 1", `quipu_clock_offset_seconds 3[56]\d\d(\.\d+)?`)
	var status struct{ Warning string }
	if err := wrong.call("GET", "/v1/status", &status); err != nil || !strings.Contains(status.Warning, "clock") {
		t.Errorf("got the warning %q, %v; want a warning about the clock", status.Warning, err)
	}
	load := startTenantLoad(t, "hits", []*server{c.nodes[0], wrong})
	load.waitForAllClients()
	load.stopAndCheck(wrong)
	wrong.waitForSamples("quipu_shard_takeovers_total 0")
}
