package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/redis/go-redis/v9"

	h "github.com/quipudb/quipu/bench/internal/harness"
	"github.com/quipudb/quipu/clients/go/client"
)

// stalls measures how long clients of three nodes wait when a node is killed or hangs. No request may fail.
func stalls(b *h.Build) {
	cluster, tenant := b.Lazy(h.Options{Nodes: 3}), h.NewTenant("default", h.Adds, 1)
	// settle lets both load balancers return to a node that has resumed. The random delay varies the timing of a fault
	// relative to health checks and heartbeats.
	settle := func() { time.Sleep(h.Duration(6*time.Second + rand.N(time.Second))) }

	b.Case("fault=kill/node=leader", func() h.Metrics {
		settle()
		leader, follower := cluster().WithRole("leader"), cluster().WithRole("follower")
		defer tenant.Verify(follower.Target)
		defer leader.Restart()
		c := h.Must(client.New(client.Config{Servers: []string{follower.HTTP}}))
		defer c.CloseIdle()
		add := func() {
			h.Must(c.Add(context.Background(), tenant.Key(0), 1))
			tenant.Record([]int{0}, 1, 0)
		}
		add()
		killed := time.Now()
		leader.Kill()
		add()
		return h.Metrics{"write-ms": h.Millis(time.Since(killed))}
	})

	for _, kind := range []string{"haproxy", "nginx"} {
		for _, role := range []string{"follower", "leader"} {
			b.Case(fmt.Sprintf("fault=hang/node=%s/balancer=%s", role, kind), func() h.Metrics {
				balancer, stop := cluster().StartBalancer(kind)
				defer stop()
				settle()
				victim, w := cluster().WithRole(role), h.Writes{Target: balancer, Tenant: tenant, ID: h.UUIDv7}
				h.Load{Clients: 1, Connect: w.Single}.Until(1) // creates the counter for the readers
				const clients, pause = 4, 5 * time.Millisecond
				reads := h.Load{Clients: clients, Connect: w.Reads("http"), Pause: pause}.Start()
				writes := h.Load{Clients: clients, Connect: w.Single, Pause: pause}.Start()
				time.Sleep(200 * time.Millisecond)
				victim.Signal(syscall.SIGSTOP)
				time.Sleep(2 * time.Second) // does not limit the stall, because Stop waits for pending requests
				metrics := h.Metrics{"read-ms": h.Millis(reads.Stop().Max), "write-ms": h.Millis(writes.Stop().Max)}
				victim.Signal(syscall.SIGCONT)
				// The node now handles the requests that were retried elsewhere. They must not count again.
				time.Sleep(time.Second)
				victim.WaitUntil(victim.Ready)
				tenant.Verify(victim.Target)
				return metrics
			})
		}
	}
}

// A fault makes one node of a cluster slow or corrupt, until heal is called. The node is in the group victimGroup.
type fault func(c *h.Cluster, victim *h.Node) (heal func())

// victimGroup is the group ID by which nft recognizes the connections that the faulty node opens.
const victimGroup = 61000

// faults measures the throughput through a load balancer while one of three nodes has a fault.
func faults(b *h.Build) {
	for _, f := range []struct {
		name   string
		inject fault
	}{
		{"slow-disk", delayDisk(50 * time.Millisecond)}, {"hung-disk", delayDisk(10 * time.Minute)},
		{"packet-loss", dropPackets}, {"corruption", corruptState},
	} {
		for _, setup := range []struct{ role, balancer string }{{"leader", "haproxy"}, {"follower", "haproxy"}, {"leader", "nginx"}} {
			b.Case(fmt.Sprintf("fault=%s/node=%s/balancer=%s", f.name, setup.role, setup.balancer), func() h.Metrics {
				c := b.Start(h.Options{Nodes: 3})
				defer c.Stop()
				victim := prepareVictim(c, setup.role)
				balancer, stop := c.StartBalancer(setup.balancer)
				defer stop()
				return measureFault(c, balancer, func() func() {
					if (c.WithRole("leader") == victim) != (setup.role == "leader") {
						h.Fatalf("the leader changed before the fault: run the benchmark on an idle machine")
					}
					return f.inject(c, victim)
				})
			})
		}
	}
}

// prepareVictim returns a node that has the given role, belongs to victimGroup, and has counters in its sstables.
func prepareVictim(c *h.Cluster, role string) *h.Node {
	victim, leader := c.Nodes[1], c.Nodes[0]
	if role == "leader" {
		leader = victim
	}
	// Random names keep the sstables from being compressed to almost nothing.
	stored := h.NewTenant("stored", h.Adds, 10_000_000)
	h.Load{Clients: 1, Connect: h.Writes{Target: victim.Target, Tenant: stored, Batch: 1000}.RESP}.Until(h.Size(100_000))
	victim.Stop(syscall.SIGTERM) // writes a checkpoint
	victim.Credential = &syscall.Credential{Gid: victimGroup}
	victim.Restart()
	h.WaitFor(func() error {
		_, err := victim.Do(http.MethodPost, "/v1/nodes/"+leader.Name+"/transfer", nil)
		return err
	})
	return victim
}

// traffic is one kind of write during a fault.
type traffic struct {
	name   string
	tenant *h.Tenant
	load   *h.Generator
}

// startTraffic starts HTTP writes with and without request IDs, and INCR commands. Two nodes can carry this load.
func startTraffic(balancer h.Target) (all []traffic) {
	start := func(name string, t *h.Tenant, connect func(int) h.Client) {
		all = append(all, traffic{name, t, h.Load{Clients: 6, Connect: connect, Pause: 20 * time.Millisecond, MayFail: true}.Start()})
	}
	withID, withoutID, incr := h.NewTenant("id", h.Adds, 1), h.NewTenant("no-id", h.Adds, 1), h.NewTenant("default", h.Adds, 1)
	start("id", withID, h.Writes{Target: balancer, Tenant: withID, ID: h.UUIDv7, Retry: true}.Single)
	start("no-id", withoutID, h.Writes{Target: balancer, Tenant: withoutID}.Single)
	start("incr", incr, func(int) h.Client {
		// Like a typical application, this client reconnects after a timeout of a few seconds.
		c := redis.NewClient(&redis.Options{Addr: balancer.RESP, MaxRetries: -1, PoolSize: 1, ReadTimeout: 3 * time.Second})
		return h.Client{Close: func() { c.Close() }, Send: func() (applied int, err error) {
			if err = c.Incr(context.Background(), incr.Key(0)).Err(); err == nil {
				applied = 1
			}
			incr.Record([]int{0}, applied, 0)
			return applied, err
		}}
	})
	return all
}

// measureFault returns the rate of writes with request IDs in each second after inject, in percent of the rate before.
// It also returns the seconds until each kind of traffic stays at a high rate, and the number of failed writes.
func measureFault(c *h.Cluster, balancer h.Target, inject func() (heal func())) h.Metrics {
	const seconds, recoveredPercent = 12, 80
	second, all := h.Duration(time.Second), startTraffic(balancer)
	rates := func(d time.Duration) []float64 {
		result := make([]float64, len(all))
		var samplers sync.WaitGroup
		for i, t := range all {
			samplers.Go(func() { result[i] = t.load.RateDuring(func() { time.Sleep(d) }) })
		}
		samplers.Wait()
		return result
	}
	time.Sleep(second)
	before, heal := rates(3*second), inject()
	metrics := h.Metrics{"id-recovery-s": 0, "no-id-recovery-s": 0, "incr-recovery-s": 0}
	for s := 1; s <= seconds; s++ {
		during := rates(second)
		metrics[fmt.Sprintf("second%02d-%%", s)] = 100 * during[0] / before[0]
		for i, t := range all {
			if 100*during[i]/before[i] < recoveredPercent {
				metrics[t.name+"-recovery-s"] = float64(s)
			}
		}
	}
	heal()
	for _, t := range all {
		metrics["failed"] += float64(t.load.Stop().Failed)
		for _, n := range c.Nodes {
			n.WaitUntil(n.Ready)
			t.tenant.Verify(n.Target)
		}
	}
	return metrics
}

// delayDisk delays every write and sync. strace also slows down the node's other system calls.
func delayDisk(delay time.Duration) fault {
	return func(_ *h.Cluster, victim *h.Node) func() {
		const calls = "pwrite64,pwritev,pwritev2,fdatasync,fsync"
		strace := h.Start("strace", "-f", "-qq", "-o", "/dev/null", "-e", "trace="+calls,
			"-e", fmt.Sprintf("inject=%s:delay_enter=%d", calls, delay.Microseconds()), "-p", fmt.Sprint(victim.PID))
		strace.WaitUntil(func() error {
			if victim.Status("TracerPid") == 0 {
				return errors.New("strace has not attached")
			}
			return nil
		})
		return func() { strace.Stop(syscall.SIGINT) }
	}
}

// dropPackets drops 30% of the packets in both directions of the victim's peer connections. It drops
// them on arrival, because TCP would notice a drop on output and resend at once.
func dropPackets(c *h.Cluster, victim *h.Node) (heal func()) {
	var ports []string
	for _, n := range c.Nodes {
		ports = append(ports, h.Port(n.Peer))
	}
	nft := exec.Command("nft", "-f", "-")
	nft.Stdin = strings.NewReader(fmt.Sprintf(`table inet loss {
		chain output {
			type filter hook output priority 0
			meta skgid %d tcp dport { %s } ct mark set 1
			tcp dport %s ct mark set 1
		}
		chain input {
			type filter hook input priority 0
			ct mark 1 numgen random mod 100 < 30 drop
		}
	}`+"\n", victimGroup, strings.Join(ports, ", "), h.Port(victim.Peer)))
	h.Output(nft)
	return func() { h.Run("nft", "delete table inet loss") }
}

// corruptState flips a bit in the victim's largest sstable. It then requests a backup, so that the node
// finds the damage now rather than in its next scrub. The node must repair itself.
func corruptState(_ *h.Cluster, victim *h.Node) (heal func()) {
	var largest string
	var size int64
	for _, path := range h.Must(filepath.Glob(filepath.Join(victim.DataDir, "state*", "*.sst"))) {
		if info, err := os.Stat(path); err == nil && info.Size() > size {
			largest, size = path, info.Size()
		}
	}
	f, b := h.Must(os.OpenFile(largest, os.O_RDWR, 0)), make([]byte, 1)
	h.Must(f.ReadAt(b, size/2))
	h.Must(f.WriteAt([]byte{b[0] ^ 4}, size/2))
	h.Check(f.Close())
	if victim.Probe("/v1/backup") == nil {
		h.Fatalf("the backup succeeded although %s is corrupt", largest)
	}
	return func() {
		victim.WaitUntil(func() error {
			if victim.Metric("quipu_last_repair_timestamp_seconds") == 0 {
				return errors.New("the node has not repaired itself")
			}
			return nil
		})
	}
}
