//go:build integration

package databases

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	quipuclient "github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/e2e"
	"github.com/quipudb/quipu/internal/supervisor"
	"github.com/quipudb/quipu/internal/testutil/testserver"
)

// systems lists combinations of a table store, a lease service and a load balancer. Any two choices
// appear together in some combination.
var systems = []struct{ database, detect, balancer string }{
	{"cassandra", "etcd", "haproxy"},
	{"postgres", "zookeeper", "haproxy"},
	{"bigtable", "etcd", "nginx"},
	{"cassandra", "zookeeper", "nginx"},
	{"postgres", "etcd", "nginx"},
	{"bigtable", "zookeeper", "haproxy"},
}

// TestSystem checks a complete quipu up deployment under load. One node is killed, one hangs and one
// is shut down, and then the lease service fails. Each node must be restarted with its node counters intact,
// every add with a request ID must be applied once, and no plain POST /items may fail. Only the long tier runs
// more than one configuration of each store.
func TestSystem(t *testing.T) {
	for _, tc := range systems[:e2e.Sized(3, len(systems))] {
		t.Run(tc.database+"-"+tc.detect+"-"+tc.balancer, func(t *testing.T) {
			service := testserver.Start(t, tc.detect, 1)
			db := e2e.TableStores[tc.database](t)
			db.Init(t)
			l := e2e.NewLocalCluster(t, db.Env...)
			up := append([]string{"up", "--detach", "--nodes", "3", "--lb", tc.balancer, "--http-port", "0", "--resp-port", "0",
				"--peer-port", "0", "--detect", tc.detect, "--detect-endpoints", strings.Join(service.Endpoints, ",")}, db.Args...)
			l.MustRun(up...)
			waitForLeases(l, "held")

			load := startSystemLoad(l)
			load.waitForAcks(200) // a new database can take seconds for its first writes
			items := e2e.StartItemLoad(t, l.Status().HTTP)
			items.WaitForAcks(1)
			for node, signal := range []syscall.Signal{syscall.SIGKILL, syscall.SIGSTOP, syscall.SIGTERM} {
				signalAndCheckRestart(l, node, signal, load)
				load.waitForAcks(200)
				t.Logf("%v: the slowest POST /items took %v", signal, items.Slowest())
			}

			// Without the lease service, counting continues and the shards of a killed node still move.
			service.Kill(t, 1)
			waitForLeases(l, "unknown")
			signalAndCheckRestart(l, 0, syscall.SIGKILL, load)
			load.waitForAcks(200)
			load.stop()
			items.Stop()
			t.Logf("killed without the lease service: the slowest POST /items took %v", items.Slowest())
			service.Restart(t)
			waitForLeases(l, "held")
			load.check()

			l.MustRun("down")
			l.MustRun(up...)
			load.check()
		})
	}
}

// signalAndCheckRestart sends a signal to a node, waits until the supervisor has restarted it, and
// checks that none of its node counters has decreased.
func signalAndCheckRestart(l *e2e.LocalCluster, node int, signal syscall.Signal, load *systemLoad) {
	l.T.Helper()
	status := func() *supervisor.ProgramStatus {
		s, err := supervisor.ReadStatus(filepath.Join(l.Dir, "cluster"))
		if err != nil {
			l.T.Fatal(err)
		}
		return s.Nodes[node]
	}
	before := status()
	acknowledged := load.acknowledged.Load()
	if err := syscall.Kill(before.PID, signal); err != nil {
		l.T.Fatal(err)
	}
	e2e.WaitUntil(l.T, "the node to restart", func() bool { return status().Restarts > before.Restarts })
	ackedWhileDown := load.acknowledged.Load() - acknowledged
	var restore *supervisor.RestoreReport
	e2e.WaitUntil(l.T, "the supervisor to compare the node counters", func() bool {
		restore = status().LastRestore
		return status().State == supervisor.StateReady && restore != nil &&
			(before.LastRestore == nil || restore.ExitTime.After(before.LastRestore.ExitTime))
	})
	for name, value := range restore.Before {
		if restore.After[name] < value {
			l.T.Errorf("%s: node counter %s: got %d after the restart, want at least %d",
				before.Name, name, restore.After[name], value)
		}
	}
	l.T.Logf("%s, %v: %s; %d adds acknowledged while down; ready after %d ms; requests: %d before, %d after",
		before.Name, signal, restore.ExitReason, ackedWhileDown, restore.DowntimeMs,
		restore.Before["requests"], restore.After["requests"])
}

// systemLoad sends adds through the load balancer at a fixed rate.
type systemLoad struct {
	cluster      *e2e.LocalCluster
	acknowledged atomic.Int64
	stop         func()

	mu sync.Mutex
	// sums counts the adds with request IDs, by counter. They are retried until acknowledged.
	sums map[string]int64
	// Plain adds have no request ID and are sent once.
	plainSent, plainAcknowledged int64
}

const (
	systemLoadCounters = 5
	systemLoadInterval = 10 * time.Millisecond
	// systemLoadMaxInFlight bounds the concurrent requests, which lowers the rate on a slow machine. With more than 32
	// in all, the backlog of a takeover could count as an overload there, and POST /items could be rejected.
	systemLoadMaxInFlight = 32 - e2e.ItemLoadSenders
	// systemLoadTimeout is so long that the client never abandons an attempt that is still running.
	// The load balancer and the nodes enforce their own timeouts.
	systemLoadTimeout = 10 * time.Minute
)

func startSystemLoad(l *e2e.LocalCluster) *systemLoad {
	l.T.Helper()
	load := &systemLoad{cluster: l, sums: make(map[string]int64)}
	cfg := quipuclient.Config{
		Servers:        []string{"http://" + l.Status().HTTP},
		Timeout:        systemLoadTimeout,
		AttemptTimeout: systemLoadTimeout,
	}
	idClient, err := quipuclient.New(cfg)
	if err != nil {
		l.T.Fatal(err)
	}
	cfg.NoIDs = true
	plainClient, err := quipuclient.New(cfg)
	if err != nil {
		l.T.Fatal(err)
	}

	ctx, cancel := context.WithCancel(context.Background())
	var calls sync.WaitGroup
	slots := make(chan struct{}, systemLoadMaxInFlight)
	call := func(f func()) {
		slots <- struct{}{}
		calls.Go(func() {
			f()
			<-slots
		})
	}
	calls.Go(func() {
		for n := 0; ctx.Err() == nil; n++ {
			call(func() { load.add(idClient, fmt.Sprint("hits", n%systemLoadCounters)) })
			call(func() { load.addPlain(plainClient) })
			time.Sleep(systemLoadInterval)
		}
	})
	load.stop = sync.OnceFunc(func() {
		cancel()
		calls.Wait()
		idClient.CloseIdle()
		plainClient.CloseIdle()
	})
	l.T.Cleanup(load.stop)
	return load
}

func (s *systemLoad) add(c *quipuclient.Client, name string) {
	if _, err := c.Add(context.Background(), name, 1); err != nil {
		s.cluster.T.Errorf("add to %s: %v", name, err)
		return
	}
	s.acknowledged.Add(1)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sums[name]++
}

func (s *systemLoad) addPlain(c *quipuclient.Client) {
	_, err := c.Add(context.Background(), "plain", 1)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.plainSent++
	if err == nil {
		s.plainAcknowledged++
	}
}

// WaitForAcks waits until n more adds with request IDs have been acknowledged.
func (s *systemLoad) waitForAcks(n int64) {
	s.cluster.T.Helper()
	target := s.acknowledged.Load() + n
	start := time.Now()
	done := func() bool { return s.acknowledged.Load() >= target }
	e2e.WaitUntil(s.cluster.T, fmt.Sprint(n, " more acknowledgments"), done)
	s.cluster.T.Logf("%d more adds acknowledged after %v", n, time.Since(start).Round(time.Second/10))
}

// check verifies the counters on every node. The load must be stopped.
func (s *systemLoad) check() {
	s.cluster.T.Helper()
	total := int64(0)
	for i, n := range s.cluster.Status().Nodes {
		value := func(name string) int64 {
			var counter struct{ Value int64 }
			e2e.WaitUntil(s.cluster.T, "a read of "+name, func() bool {
				return s.cluster.GetJSON(n.HTTP, "/v1/tenants/default/counters/"+name, &counter)
			})
			return counter.Value
		}
		total = 0
		for name, want := range s.sums {
			if got := value(name); got != want {
				s.cluster.T.Errorf("%s on n%d: got %d, want %d", name, i+1, got, want)
			}
			total += want
		}
		if got := value("plain"); got < s.plainAcknowledged || got > s.plainSent {
			s.cluster.T.Errorf("plain on n%d: got %d, want %d (acknowledged) to %d (sent)",
				i+1, got, s.plainAcknowledged, s.plainSent)
		}
	}
	s.cluster.T.Logf("%d adds with request IDs; %d of %d plain adds acknowledged", total, s.plainAcknowledged, s.plainSent)
}
