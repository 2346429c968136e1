//go:build integration && linux

package e2e

import (
	"fmt"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// TestLeaderFailover checks that clients of the followers see no errors when the leader crashes, hangs
// or is partitioned, even without request IDs or retries.
func TestLeaderFailover(t *testing.T) {
	c := startIsolatedCluster(t, 3, "--deadline", "2m")
	var want int64
	for _, fault := range []struct {
		name         string
		inject, heal func(*server)
	}{
		{"kill -9", func(n *server) { n.kill() }, func(n *server) { n.startAsync() }},
		{"hang", func(n *server) { n.signal(syscall.SIGSTOP) }, func(n *server) { n.signal(syscall.SIGCONT) }},
		{"partition", c.isolate, func(*server) { c.network.setLinks(nil) }},
	} {
		leader := c.leader()
		var injected atomic.Bool
		var acked atomic.Int64
		var clients, started sync.WaitGroup
		for _, n := range c.others(leader) {
			for _, protocol := range []string{"http", "resp"} {
				client := n.newRawClient(protocol)
				client.timeout = waitTimeout
				started.Add(1)
				clients.Go(func() {
					defer client.close()
					markStarted := sync.OnceFunc(started.Done)
					defer markStarted()
					for last := false; !last; {
						last = injected.Load() // the last call starts after the fault
						if res, err := client.call(addOp("hits", 1), ""); err != nil || res.Code != quipu.CodeOK {
							t.Errorf("%s: %s add on %s: got %v, %v, want success: %s",
								fault.name, protocol, n.name, res.Code, err, client.lastError)
							return
						}
						acked.Add(1)
						markStarted()
					}
				})
			}
		}

		started.Wait()
		fault.inject(leader)
		injected.Store(true)
		clients.Wait()
		fault.heal(leader)
		c.waitAllReady()
		want += acked.Load()
		for _, n := range c.nodes {
			if v := n.get("hits"); v != want {
				t.Errorf("%s: got value %d on %s, want %d", fault.name, v, n.name, want)
			}
		}
	}
}

// TestMinorityPartition checks that an isolated node rejects writes and linearizable reads but serves
// stale reads, that the majority stays available, and that retries after the partition are applied once.
func TestMinorityPartition(t *testing.T) {
	t.Parallel()
	c := startIsolatedCluster(t, 3, "--deadline", "1s")
	for _, role := range []string{"leader", "follower"} {
		leader := c.leader()
		isolatedNode := leader
		if role == "follower" {
			isolatedNode = c.others(leader)[0]
		}
		majority := c.others(isolatedNode)
		if err := isolatedNode.add("hits", ""); err != nil {
			t.Fatalf("add on the %s: %v", role, err)
		}
		c.isolate(isolatedNode)
		waitFor(t, "the isolated "+role+" to report no leader", func() error {
			if v, err := isolatedNode.membership(); err != nil || v.Leader != "" {
				return fmt.Errorf("got leader %q, error %v", v.Leader, err)
			}
			return nil
		})

		// The isolated node rejects writes and linearizable reads.
		ids := store.NewIDSource(nil)
		pendingWrites := map[string]store.Op{} // writes sent to the isolated node, by request ID
		for _, protocol := range []string{"http", "resp"} {
			client := isolatedNode.newRawClient(protocol)
			defer client.close()
			for _, op := range []store.Op{addOp("hits", 1), getOp("hits")} {
				id := ""
				if op.Kind == store.OpAdd {
					id = ids.Next().String()
					pendingWrites[id] = op
				}
				client.lastError = ""
				res, err := client.call(op, id)
				if err != nil || res.Code == quipu.CodeOK {
					t.Errorf("isolated %s: %v over %s: got %+v, %v, want an error response", role, op.Kind, protocol, res, err)
				}
				if !strings.Contains(client.lastError, "majority") {
					t.Errorf("isolated %s: %v over %s: got %q, want it to name the cause", role, op.Kind, protocol, client.lastError)
				}
			}
		}

		// It still serves stale reads, and the majority still accepts writes.
		waitFor(t, "the majority to elect a leader", func() error {
			for _, n := range majority {
				if v, err := n.membership(); err != nil || v.Leader == "" || v.Leader == isolatedNode.name {
					return fmt.Errorf("%s: got leader %q, error %v", n.name, v.Leader, err)
				}
			}
			return nil
		})
		before := majority[0].get("hits")
		var stale struct{ Value, AgeMs int64 }
		err := isolatedNode.call(http.MethodGet, "/v1/tenants/default/counters/hits?consistency=stale", &stale)
		if err != nil || stale.Value != before || stale.AgeMs == 0 {
			t.Errorf("isolated %s: stale read: got %+v, %v, want value %d and a nonzero age", role, stale, err, before)
		}
		if err := majority[1].add("hits", ""); err != nil {
			t.Errorf("add on the majority side: %v", err)
		}

		// After the partition heals, each retried write is applied once.
		c.network.setLinks(nil)
		c.waitAllReady()
		retryClient := majority[0].newRawClient("http")
		defer retryClient.close()
		for id, op := range pendingWrites {
			if res, err := retryClient.call(op, id); err != nil || res.Code != quipu.CodeOK {
				t.Errorf("retry: got %v, %v, want success", res.Code, err)
			}
		}
		for _, n := range c.nodes {
			if v, want := n.get("hits"), before+1+int64(len(pendingWrites)); v != want {
				t.Errorf("got value %d on %s, want %d", v, n.name, want)
			}
		}
	}
}
