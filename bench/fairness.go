package main

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	h "github.com/quipudb/quipu/bench/internal/harness"
	"github.com/quipudb/quipu/internal/testutil/costly"
)

// probe returns the load of a quiet tenant, which sends one small request at a time.
func probe(connect func(int) h.Client) h.Load {
	return h.Load{Clients: 1, Connect: connect, Pause: 5 * time.Millisecond}
}

// fairness measures a quiet tenant's adds while a noisy tenant sends large batches on many connections. The quiet
// tenant uses a single node, the same node of three as the noisy tenant, or another node.
func fairness(b *h.Build) {
	for _, layout := range []struct {
		name             string
		nodes, quietNode int
	}{{"single", 1, 0}, {"same", 3, 0}, {"other", 3, 1}} {
		for _, protocol := range []string{"http", "resp"} {
			for _, workload := range []struct {
				name  string
				names int
				id    func() string
			}{{"hot", 100, nil}, {"new", 20_000_000, h.UUIDv7}} { // a run creates far fewer names than that
				b.Case(fmt.Sprintf("layout=%s/protocol=%s/names=%s", layout.name, protocol, workload.name), func() h.Metrics {
					c := b.Start(h.Options{Nodes: layout.nodes})
					defer c.Stop()
					quiet := h.Writes{Target: c.Nodes[layout.quietNode].Target, Tenant: h.NewTenant("quiet", h.Adds, 1), ID: workload.id}
					noisy := h.Writes{Target: c.Target, Tenant: h.NewTenant("noisy", h.Adds, workload.names), Batch: h.Size(10_000), ID: workload.id}
					noisy.Pick = noisy.Tenant.InOrder
					defer quiet.Tenant.Verify(c.Target)
					defer noisy.Tenant.Verify(c.Target)

					adds, d := probe(quiet.Via(protocol)), h.Duration(3*time.Second)
					idle := adds.For(d / 6)
					var loaded h.Result
					noise := h.Load{Clients: 32, Connect: noisy.Via(protocol), MayFail: true}.While(func() {
						time.Sleep(d / 6)
						loaded = adds.For(d)
					})
					return h.Metrics{
						"idle-p50-ms": h.Millis(idle.P50), "p50-ms": h.Millis(loaded.P50), "max-ms": h.Millis(loaded.Max), "noisy-ops/s": noise.Rate(),
					}
				})
			}
		}
	}
}

// costlyRequests sends the most expensive form of each command and route. Meanwhile, a quiet tenant reads and
// writes over both protocols, on the same node and on another. It fails if the cluster holds an election.
func costlyRequests(b *h.Build) {
	requests := costly.Cases()
	for _, nodes := range []int{1, 3} {
		cluster := sync.OnceValue(func() *h.Cluster {
			c := b.Start(h.Options{Nodes: nodes, Flags: []string{"--memory-limit=512MiB", "--flush=on"}})
			h.Check(costly.Populate(costly.Node{HTTP: c.HTTP, RESP: c.RESP}))
			return c
		})
		tenant := h.NewTenant("quiet", h.Adds, 1)
		for _, request := range requests[:min(h.Size(len(requests)), len(requests))] {
			name := strings.NewReplacer("/", ".", " ", "_").Replace(request.String())
			b.Case(fmt.Sprintf("nodes=%d/request=%s", nodes, name), func() h.Metrics {
				c, send := cluster(), request.Encode()
				defer tenant.Verify(c.Target)
				term := c.Nodes[0].Metric("quipu_term")
				stops := map[string]func() time.Duration{"max-ms": startProbes(c.Target, tenant)}
				if nodes > 1 {
					stops["other-max-ms"] = startProbes(c.Nodes[1].Target, tenant)
				}
				target := costly.Node{HTTP: c.HTTP, RESP: c.RESP}
				if err := errors.Join(send(target), send(target)); err != nil { // the second finds its data cached
					h.Logf("%s was rejected: %v", request, err)
				}
				metrics := h.Metrics{}
				for unit, stop := range stops {
					metrics[unit] = h.Millis(stop())
				}
				if now := c.Nodes[0].Metric("quipu_term"); now != term {
					h.Fatalf("an election raised the term from %v to %v", term, now)
				}
				return metrics
			})
		}
	}
}

// startProbes starts reads and writes over both protocols. The function stop returns their highest latency.
func startProbes(t h.Target, tenant *h.Tenant) (stop func() time.Duration) {
	w := h.Writes{Target: t, Tenant: tenant}
	w.Fill(1)
	var loads []*h.Generator
	for _, connect := range []func(int) h.Client{w.RESP, w.HTTP, w.Reads("resp"), w.Reads("http")} {
		loads = append(loads, probe(connect).Start())
	}
	return func() (slowest time.Duration) {
		for _, l := range loads {
			slowest = max(slowest, l.Stop().Max)
		}
		return slowest
	}
}
