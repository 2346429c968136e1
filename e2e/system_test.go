package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	quipuclient "github.com/quipudb/quipu/client"
	"github.com/quipudb/quipu/internal/supervisor"
	"github.com/quipudb/quipu/internal/testutil/testserver"
)

// systems cover all pairs of a database, what detects failures, and a balancer.
var systems = []struct{ database, detect, balancer string }{
	{"cassandra", "etcd", "haproxy"},
	{"cassandra", "zookeeper", "nginx"},
	{"bigtable", "etcd", "nginx"},
	{"bigtable", "zookeeper", "haproxy"},
}

// TestSystem runs the whole system, as quipu up does for its users, under load through the
// balancer. One node is killed, one hangs, one is restarted in order: each comes back
// with its counters as they were, the others go on meanwhile, and in the end every add
// with a request id counts once. Without QUIPU_MATRIX=1 only the first system runs.
func TestSystem(t *testing.T) {
	if os.Getenv("QUIPU_WITHOUT_BALANCERS") != "" {
		t.Skip("needs haproxy and nginx")
	}
	for i, row := range systems {
		t.Run(row.database+"-"+row.detect+"-"+row.balancer, func(t *testing.T) {
			if i > 0 && os.Getenv("QUIPU_MATRIX") == "" {
				t.Skip("runs with QUIPU_MATRIX=1")
			}
			service := testserver.Start(t, row.detect, 1)
			args, env := databases[row.database](t)
			makeSchema(t, args, env)
			l := &local{t: t, dir: t.TempDir(), env: env}
			t.Cleanup(func() { l.quipu("down") })
			up := append([]string{"up", "--detach", "--nodes", "3", "--lb", row.balancer, "--http-port", "0", "--resp-port", "0",
				"--detect", row.detect, "--detect-endpoints", strings.Join(service.Endpoints, ",")}, args...)
			l.must(up...)
			l.awaitLeases("held")

			load := l.loadFront()
			for node, signal := range []syscall.Signal{syscall.SIGKILL, syscall.SIGSTOP, syscall.SIGTERM} {
				load.awaitMore(200)
				l.strike(node, signal, load)
			}
			load.awaitMore(200)
			load.stop()
			l.awaitLeases("held")
			load.check()

			l.must("down")
			l.must(up...)
			load.check()
		})
	}
}

// strike sends a signal to a node, and returns when it has been restarted with all that
// it had counted, and the others have gone on.
func (l *local) strike(node int, signal syscall.Signal, load *frontLoad) {
	l.t.Helper()
	now := func() *supervisor.ProgramStatus {
		s, err := supervisor.ReadStatus(filepath.Join(l.dir, "cluster"))
		if err != nil {
			l.t.Fatal(err)
		}
		return s.Nodes[node]
	}
	before, acknowledged := now(), load.acknowledged.Load()
	if err := syscall.Kill(before.PID, signal); err != nil {
		l.t.Fatal(err)
	}
	l.await("it is restarted", func() bool { return now().Restarts > before.Restarts })
	meanwhile := load.acknowledged.Load() - acknowledged
	var restore *supervisor.Restore
	l.await("its counters are compared", func() bool {
		restore = now().LastRestore
		return now().State == supervisor.StateReady && restore != nil && (before.LastRestore == nil || restore.Ended.After(before.LastRestore.Ended))
	})
	for name, value := range restore.Before {
		if restore.After[name] < value {
			l.t.Errorf("%s had counted %d %s, and has %d after its restart", before.Name, value, name, restore.After[name])
		}
	}
	l.t.Logf("%s, %v: %s; %d adds were acknowledged until it was started again, ready after %d ms, requests %d before, %d after",
		before.Name, signal, restore.Why, meanwhile, restore.TookMs, restore.Before["requests"], restore.After["requests"])
}

// frontLoad adds through the balancer, at a steady rate whatever the answers take.
type frontLoad struct {
	l            *local
	acknowledged atomic.Int64
	stop         func()

	mu sync.Mutex
	// sums are the adds with request ids, by counter; each is sent until it is answered.
	sums map[string]int64
	// plain ones have none, and are sent once.
	plainSent, plainAcknowledged int64
}

const (
	frontCounters = 5
	frontPeriod   = 10 * time.Millisecond
	// frontCalls bounds those under way: a slow machine gets fewer.
	frontCalls = 400
	// frontPatience is how long an add is repeated. Nothing is given up before, and sent once more
	// beside the first: balancer and nodes have their own limits.
	frontPatience = 10 * time.Minute
)

func (l *local) loadFront() *frontLoad {
	l.t.Helper()
	load := &frontLoad{l: l, sums: make(map[string]int64)}
	front := []string{"http://" + l.status().HTTP}
	keyed, err := quipuclient.New(quipuclient.Config{Servers: front, Timeout: frontPatience, AttemptTimeout: frontPatience})
	if err != nil {
		l.t.Fatal(err)
	}
	plain, err := quipuclient.New(quipuclient.Config{Servers: front, Timeout: frontPatience, AttemptTimeout: frontPatience, NoIDs: true})
	if err != nil {
		l.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	var calls sync.WaitGroup
	room := make(chan struct{}, frontCalls)
	call := func(f func()) {
		room <- struct{}{}
		calls.Go(func() {
			f()
			<-room
		})
	}
	calls.Go(func() {
		for n := 0; ctx.Err() == nil; n++ {
			call(func() { load.add(keyed, fmt.Sprint("hits", n%frontCounters)) })
			call(func() { load.addPlain(plain) })
			time.Sleep(frontPeriod) // a rate, not a wait for anything
		}
	})
	load.stop = sync.OnceFunc(func() {
		cancel()
		calls.Wait()
		keyed.CloseIdle()
		plain.CloseIdle()
	})
	l.t.Cleanup(load.stop)
	return load
}

func (f *frontLoad) add(c *quipuclient.Client, name string) {
	if _, err := c.Add(context.Background(), name, 1); err != nil {
		f.l.t.Errorf("add to %s: %v", name, err)
		return
	}
	f.acknowledged.Add(1)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.sums[name]++
}

func (f *frontLoad) addPlain(c *quipuclient.Client) {
	_, err := c.Add(context.Background(), "plain", 1)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.plainSent++
	if err == nil {
		f.plainAcknowledged++
	}
}

// awaitMore waits until so many more adds are acknowledged.
func (f *frontLoad) awaitMore(n int64) {
	f.l.t.Helper()
	enough, began := f.acknowledged.Load()+n, time.Now()
	f.l.await(fmt.Sprint(n, " more adds are acknowledged"), func() bool { return f.acknowledged.Load() >= enough })
	f.l.t.Logf("%d more adds are acknowledged after %v", n, time.Since(began).Round(time.Second/10))
}

// check has every node tell what was counted.
func (f *frontLoad) check() {
	f.l.t.Helper()
	total := int64(0)
	for i, n := range f.l.status().Nodes {
		value := func(name string) int64 {
			var counter struct{ Value int64 }
			f.l.await("a counter is read", func() bool { return f.l.ask(n.HTTP, "/v1/tenants/default/counters/"+name, &counter) })
			return counter.Value
		}
		total = 0
		for name, want := range f.sums {
			if got := value(name); got != want {
				f.l.t.Errorf("n%d has %s at %d; %d adds were sent until they were acknowledged", i+1, name, got, want)
			}
			total += want
		}
		if got := value("plain"); got < f.plainAcknowledged || got > f.plainSent {
			f.l.t.Errorf("n%d has plain at %d; %d of %d adds were acknowledged", i+1, got, f.plainAcknowledged, f.plainSent)
		}
	}
	f.l.t.Logf("%d adds with request ids, each counted once; without, %d of %d acknowledged", total, f.plainAcknowledged, f.plainSent)
}
