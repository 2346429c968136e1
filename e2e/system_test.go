//go:build integration

package e2e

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
	"github.com/quipudb/quipu/internal/supervisor"
	"github.com/quipudb/quipu/internal/testutil/testserver"
)

// systems lists combinations of a table store, a lease service and a load balancer. Any two choices
// appear together in some combination.
var systems = []struct{ database, detect, balancer string }{
	{"cassandra", "etcd", "haproxy"},
	{"cassandra", "zookeeper", "nginx"},
	{"postgres", "etcd", "nginx"},
	{"postgres", "zookeeper", "haproxy"},
	{"bigtable", "etcd", "nginx"},
	{"bigtable", "zookeeper", "haproxy"},
}

// TestSystem checks a complete quipu up deployment under load. One node is killed, one hangs and one
// is shut down, and then the lease service fails. Each node must be restarted with its node counters intact,
// and every add with a request ID must be applied once. Only the long tier runs more than the first
// configuration.
func TestSystem(t *testing.T) {
	configs := systems[:1]
	if longTier {
		configs = systems
	}
	for _, tc := range configs {
		t.Run(tc.database+"-"+tc.detect+"-"+tc.balancer, func(t *testing.T) {
			service := testserver.Start(t, tc.detect, 1)
			db := tableStores[tc.database](t)
			db.init(t)
			l := newLocalCluster(t, db.env...)
			up := append([]string{"up", "--detach", "--nodes", "3", "--lb", tc.balancer, "--http-port", "0", "--resp-port", "0",
				"--peer-port", "0", "--detect", tc.detect, "--detect-endpoints", strings.Join(service.Endpoints, ",")}, db.args...)
			l.mustRun(up...)
			l.waitForLeases("held")

			load := l.startSystemLoad()
			for node, signal := range []syscall.Signal{syscall.SIGKILL, syscall.SIGSTOP, syscall.SIGTERM} {
				load.waitForAcks(200)
				l.signalAndCheckRestart(node, signal, load)
			}
			load.waitForAcks(200)

			// Without the lease service, counting continues and the shards of a killed node still move.
			service.Kill(t, 1)
			l.waitForLeases("unknown")
			l.signalAndCheckRestart(0, syscall.SIGKILL, load)
			load.waitForAcks(200)
			load.stop()
			service.Restart(t)
			l.waitForLeases("held")
			load.check()

			l.mustRun("down")
			l.mustRun(up...)
			load.check()
		})
	}
}

// signalAndCheckRestart sends a signal to a node, waits until the supervisor has restarted it, and
// checks that none of its node counters has decreased.
func (l *localCluster) signalAndCheckRestart(node int, signal syscall.Signal, load *systemLoad) {
	l.t.Helper()
	status := func() *supervisor.ProgramStatus {
		s, err := supervisor.ReadStatus(filepath.Join(l.dir, "cluster"))
		if err != nil {
			l.t.Fatal(err)
		}
		return s.Nodes[node]
	}
	before := status()
	acknowledged := load.acknowledged.Load()
	if err := syscall.Kill(before.PID, signal); err != nil {
		l.t.Fatal(err)
	}
	l.waitUntil("the node to restart", func() bool { return status().Restarts > before.Restarts })
	ackedWhileDown := load.acknowledged.Load() - acknowledged
	var restore *supervisor.RestoreReport
	l.waitUntil("the supervisor to compare the node counters", func() bool {
		restore = status().LastRestore
		return status().State == supervisor.StateReady && restore != nil &&
			(before.LastRestore == nil || restore.ExitTime.After(before.LastRestore.ExitTime))
	})
	for name, value := range restore.Before {
		if restore.After[name] < value {
			l.t.Errorf("%s: node counter %s: got %d after the restart, want at least %d",
				before.Name, name, restore.After[name], value)
		}
	}
	l.t.Logf("%s, %v: %s; %d adds acknowledged while down; ready after %d ms; requests: %d before, %d after",
		before.Name, signal, restore.ExitReason, ackedWhileDown, restore.DowntimeMs,
		restore.Before["requests"], restore.After["requests"])
}

// systemLoad sends adds through the load balancer at a fixed rate.
type systemLoad struct {
	cluster      *localCluster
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
	// systemLoadMaxInFlight bounds the concurrent requests, which lowers the rate on a slow machine.
	systemLoadMaxInFlight = 400
	// systemLoadTimeout is so long that the client never abandons an attempt that is still running.
	// The load balancer and the nodes enforce their own timeouts.
	systemLoadTimeout = 10 * time.Minute
)

func (l *localCluster) startSystemLoad() *systemLoad {
	l.t.Helper()
	load := &systemLoad{cluster: l, sums: make(map[string]int64)}
	cfg := quipuclient.Config{
		Servers:        []string{"http://" + l.status().HTTP},
		Timeout:        systemLoadTimeout,
		AttemptTimeout: systemLoadTimeout,
	}
	idClient, err := quipuclient.New(cfg)
	if err != nil {
		l.t.Fatal(err)
	}
	cfg.NoIDs = true
	plainClient, err := quipuclient.New(cfg)
	if err != nil {
		l.t.Fatal(err)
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
	l.t.Cleanup(load.stop)
	return load
}

func (s *systemLoad) add(c *quipuclient.Client, name string) {
	if _, err := c.Add(context.Background(), name, 1); err != nil {
		s.cluster.t.Errorf("add to %s: %v", name, err)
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

// waitForAcks waits until n more adds with request IDs have been acknowledged.
func (s *systemLoad) waitForAcks(n int64) {
	s.cluster.t.Helper()
	target := s.acknowledged.Load() + n
	start := time.Now()
	s.cluster.waitUntil(fmt.Sprint(n, " more acknowledgments"), func() bool { return s.acknowledged.Load() >= target })
	s.cluster.t.Logf("%d more adds acknowledged after %v", n, time.Since(start).Round(time.Second/10))
}

// check verifies the counters on every node. The load must be stopped.
func (s *systemLoad) check() {
	s.cluster.t.Helper()
	total := int64(0)
	for i, n := range s.cluster.status().Nodes {
		value := func(name string) int64 {
			var counter struct{ Value int64 }
			s.cluster.waitUntil("a read of "+name, func() bool {
				return s.cluster.getJSON(n.HTTP, "/v1/tenants/default/counters/"+name, &counter)
			})
			return counter.Value
		}
		total = 0
		for name, want := range s.sums {
			if got := value(name); got != want {
				s.cluster.t.Errorf("%s on n%d: got %d, want %d", name, i+1, got, want)
			}
			total += want
		}
		if got := value("plain"); got < s.plainAcknowledged || got > s.plainSent {
			s.cluster.t.Errorf("plain on n%d: got %d, want %d (acknowledged) to %d (sent)",
				i+1, got, s.plainAcknowledged, s.plainSent)
		}
	}
	s.cluster.t.Logf("%d adds with request IDs; %d of %d plain adds acknowledged", total, s.plainAcknowledged, s.plainSent)
}
