package e2e

import (
	"context"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	quipuclient "github.com/quipudb/quipu/client"
	"github.com/quipudb/quipu/internal/lease"
	"github.com/quipudb/quipu/internal/lease/detection"
	"github.com/quipudb/quipu/internal/testutil/testserver"
)

// TestDetection: a cluster counts on while etcd or ZooKeeper, which detect its failures,
// are away for ten seconds, or a minute where there is time for it, and when they come back without anything that they knew: no
// request fails, no node restarts, and each takes its lease anew. A node that hangs is
// restarted and takes its lease over. One that stops gives it back.
func TestDetection(t *testing.T) {
	for _, by := range []string{detection.Etcd, detection.ZooKeeper} {
		t.Run(by, func(t *testing.T) {
			t.Parallel()
			service := testserver.Start(t, by, 1)
			l := &local{t: t, dir: t.TempDir()}
			t.Cleanup(func() { l.quipu("down") })
			cfg := detection.Config{By: by, Endpoints: service.Endpoints, TTL: 20 * time.Second}
			l.must("up", "--detach", "--nodes", "3", "--lb", "none", "--http-port", "0", "--resp-port", "0", "--peer-port", "0",
				"--detect", by, "--detect-endpoints", strings.Join(cfg.Endpoints, ","), "--lease-ttl", cfg.TTL.String())
			l.awaitLeases("held")
			before := l.status()

			stop := l.load()
			service.Kill(t, 1)
			l.awaitLeases("unknown")
			away := 10 * time.Second
			if os.Getenv("QUIPU_MATRIX") != "" {
				away = time.Minute
			}
			time.Sleep(away) // not for anything to happen: for nothing to happen
			forget(t, service.Dir, by)
			service.Restart(t)
			l.awaitLeases("held")
			stop()
			for i, node := range l.status().Nodes {
				if node.Restarts != 0 || node.PID != before.Nodes[i].PID {
					t.Errorf("n%d was restarted", i+1)
				}
			}

			hung := l.status().Nodes[1].PID
			syscall.Kill(hung, syscall.SIGSTOP)
			l.await("the node that hangs is restarted", func() bool {
				n := l.status().Nodes[1]
				return n.Restarts == 1 && n.State == "ready"
			})
			l.awaitLeases("held")
			list, err := exec.Command(binary, "node", "list", "--server", "http://"+l.status().HTTP).CombinedOutput()
			if err != nil || strings.Count(string(list), " held ") != 3 {
				t.Errorf("node list says\n%s", list)
			}

			var status struct{ Cluster string }
			l.ask(l.status().HTTP, "/v1/status", &status)
			l.must("down")
			if left := leases(t, &cfg, status.Cluster); !slices.Equal(left, []string{"probe"}) {
				t.Errorf("after the end of all nodes leases are held by %q", left)
			}
		})
	}
}

// forget removes what a stopped service has kept.
func forget(t *testing.T, dir, by string) {
	t.Helper()
	data := filepath.Join(dir, "1", "data")
	if by == detection.ZooKeeper {
		data = filepath.Join(data, "version-2")
	}
	if err := os.RemoveAll(data); err != nil {
		t.Fatal(err)
	}
}

// awaitLeases waits until every node says this of all.
func (l *local) awaitLeases(state string) {
	l.t.Helper()
	l.await("the leases are "+state, func() bool {
		for _, n := range l.status().Nodes {
			var m struct{ Nodes []struct{ Lease string } }
			if !l.ask(n.HTTP, "/v1/nodes", &m) || len(m.Nodes) != 3 {
				return false
			}
			for _, seen := range m.Nodes {
				if seen.Lease != state {
					return false
				}
			}
		}
		return true
	})
}

// load adds through all nodes until it is stopped, and then checks that no attempt has
// failed and all are counted.
func (l *local) load() (stop func()) {
	l.t.Helper()
	var servers []string
	for _, n := range l.status().Nodes {
		servers = append(servers, "http://"+n.HTTP)
	}
	c, err := quipuclient.New(quipuclient.Config{Servers: servers, Timeout: time.Minute,
		OnRepeat: func(err error) { l.t.Errorf("an attempt failed: %v", err) }})
	if err != nil {
		l.t.Fatal(err)
	}
	var (
		callers sync.WaitGroup
		added   atomic.Int64
		enough  = make(chan struct{})
	)
	for range 4 {
		callers.Go(func() {
			for {
				select {
				case <-enough:
					return
				case <-time.After(5 * time.Millisecond): // a load, not a benchmark
				}
				if _, err := c.Add(context.Background(), "load", 1); err != nil {
					l.t.Error(err)
					return
				}
				added.Add(1)
			}
		})
	}
	end := sync.OnceFunc(func() {
		close(enough)
		callers.Wait()
	})
	l.t.Cleanup(end)
	return func() {
		l.t.Helper()
		end()
		defer c.CloseIdle()
		if value, err := c.Get(l.t.Context(), "load"); err != nil || value != added.Load() {
			l.t.Errorf("%d adds were acknowledged and %d are counted (%v)", added.Load(), value, err)
		}
	}
}

// leases returns whose leases are held, with one of our own among them.
func leases(t *testing.T, cfg *detection.Config, cluster string) (nodes []string) {
	t.Helper()
	service, err := cfg.Open(cluster, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer service.Close()
	if _, err := service.Take(t.Context(), lease.Holder{Node: "probe", Incarnation: "1"}, 1); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	service.Watch(ctx, func(c lease.Change) { // tells all that is held, by name
		nodes = append(nodes, c.Node)
		if c.Node == "probe" {
			cancel()
		}
	})
	return nodes
}
