package e2e

import (
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/network/faultproxy"
	"github.com/quipudb/quipu/internal/testutil/cqlproxy"
	"github.com/quipudb/quipu/internal/testutil/testserver"
)

// onCassandra runs the whole system on a Cassandra that will fail, with a load.
func onCassandra(t *testing.T, endpoints []string, replicas string) (*local, *frontLoad) {
	t.Helper()
	args := []string{"--store", "cassandra", "--cassandra-hosts", strings.Join(endpoints, ","), "--cassandra-keyspace", fmt.Sprintf("faults_%x", rand.Uint32()), "--cassandra-replication", replicas}
	makeSchema(t, args, nil)
	// Nothing is given up for a busy machine: what takes longer than its caller waits is
	// there when he sends it again.
	l := &local{t: t, dir: t.TempDir(), env: []string{"QUIPU_DEADLINE=30s"}}
	t.Cleanup(func() { l.quipu("down") })
	l.must(append([]string{"up", "--detach", "--nodes", "3", "--lb", "haproxy", "--http-port", "0", "--resp-port", "0"}, args...)...)
	return l, l.loadFront()
}

// sameProcesses checks that no node was started again.
func (l *local) sameProcesses(before localStatus) {
	l.t.Helper()
	for i, n := range l.status().Nodes {
		if n.PID != before.Nodes[i].PID {
			l.t.Errorf("n%d was started again", i+1)
		}
	}
}

// TestCassandraServerKilled: the system goes on while one Cassandra of three is killed,
// comes back, and another one is killed. Each add with a request id counts once.
func TestCassandraServerKilled(t *testing.T) {
	needsMatrix(t)
	s := testserver.Shared(t, "cassandra", 3)
	l, load := onCassandra(t, s.Endpoints, "3")
	before := l.status()
	load.awaitMore(300)
	s.Kill(t, 2)
	load.awaitMore(300)
	s.Restart(t)
	load.awaitMore(300)
	s.Kill(t, 3)
	defer s.Restart(t)
	load.awaitMore(300)
	load.stop()
	load.check()
	l.sameProcesses(before)
}

// TestCassandraAway: nodes whose Cassandra times out on writes, applied or not, and then
// can't be reached for half a minute. Each add is refused or unknown in time, all goes on
// by itself afterwards, and each add with a request id counts once.
func TestCassandraAway(t *testing.T) {
	needsMatrix(t)
	way := testserver.NewProxies(t, testserver.Shared(t, "cassandra", 1).Endpoints)
	var timeouts atomic.Bool
	var lost atomic.Int64
	proxy, err := cqlproxy.Start(way.Endpoints[0], func(statements []string) cqlproxy.Fault {
		if !timeouts.Load() || strings.HasPrefix(statements[0], "SELECT") || rand.IntN(20) > 0 {
			return cqlproxy.None
		}
		lost.Add(1)
		return []cqlproxy.Fault{cqlproxy.LoseRequest, cqlproxy.LoseAnswer, cqlproxy.Late}[rand.IntN(3)]
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(proxy.Close)
	l, load := onCassandra(t, []string{proxy.Addr()}, "1")
	before := l.status()

	load.awaitMore(200)
	timeouts.Store(true)
	for range 10 {
		load.awaitMore(200)
		if err := proxy.Deliver(); err != nil {
			t.Fatal(err)
		}
	}
	timeouts.Store(false)
	t.Logf("%d writes timed out", lost.Load())

	for name, state := range map[string]faultproxy.State{"silent": faultproxy.Stalled, "cut": faultproxy.Cut} {
		way.Set(state)
		enough := time.After(30 * time.Second)
		for i, n := range before.Nodes {
			c := &caller{edge: "http", addr: n.HTTP, dial: func(addr string) (net.Conn, error) { return net.Dial("tcp", addr) }, patience: startLimit}
			res, err := c.call(add("plain", 0), "")
			c.close()
			if err != nil || res.Code == quipu.CodeOK {
				t.Errorf("%s: n%d answers %+v, %v", name, i+1, res, err)
			}
			t.Logf("%s: n%d says %s", name, i+1, c.said)
		}
		<-enough
		way.Set(faultproxy.Open)
		load.awaitMore(1000)
	}
	load.stop()
	load.check()
	l.sameProcesses(before)
}

// TestCassandraForgets: the only Cassandra is killed, and comes back without the last seconds: by its
// defaults it acknowledges writes before they are on the disk. What a node that lives has counted is there
// again, and what it counts from then on is there for all, also when the node dies next.
func TestCassandraForgets(t *testing.T) {
	needsMatrix(t)
	s := testserver.Shared(t, "cassandra", 1)
	l, load := onCassandra(t, s.Endpoints, "1")
	load.awaitMore(100)
	load.stop()
	load.check()
	nodes := l.status().Nodes
	at := func(node int) *caller {
		return &caller{edge: "http", addr: nodes[node].HTTP, dial: func(addr string) (net.Conn, error) { return net.Dial("tcp", addr) }, patience: startLimit}
	}
	last := at(2)
	defer last.close()
	sent, applied := int64(0), int64(0)
	count := func(more int64) {
		t.Helper()
		began := time.Now()
		for until := applied + more; applied < until && time.Since(began) < startLimit; sent++ {
			if res, err := last.call(add("forgotten", 1), ""); err == nil && res.Code == quipu.CodeOK {
				applied++
			}
		}
	}
	count(500)
	s.Kill(t, 1)
	s.Restart(t)
	count(500)
	syscall.Kill(nodes[2].PID, syscall.SIGKILL)
	for i := range nodes[:2] {
		c := at(i)
		res, err := c.call(get("forgotten"), "")
		c.close()
		if err != nil || res.Value < applied || res.Value > sent {
			t.Errorf("n%d reads %d (%s, %v), after %d adds of which %d were acknowledged", i+1, res.Value, c.said, err, sent, applied)
		}
	}
}

func needsMatrix(t *testing.T) {
	t.Helper()
	if os.Getenv("QUIPU_MATRIX") == "" {
		t.Skip("runs with QUIPU_MATRIX=1")
	}
}
