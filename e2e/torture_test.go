//go:build integration && linux

package e2e

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"
)

// progressAcks is the number of acknowledgments that shows that the cluster is available.
const progressAcks = 50

// TestTorture injects a random sequence of faults into a cluster under load. It checks that operations
// succeed whenever a quorum exists, that the history is linearizable, and that every data directory
// passes quipu verify.
//
// QUIPU_FAULTS sets the number of faults (default 10). QUIPU_SEED reproduces their sequence, but not
// the timing of the processes.
func TestTorture(t *testing.T) {
	faults := 10
	seed := randomSeed(t)
	if n, err := strconv.Atoi(os.Getenv("QUIPU_FAULTS")); err == nil {
		faults = n
	}
	rng := rand.New(rand.NewPCG(seed, 0))
	var args []string
	if rng.IntN(2) == 0 {
		// Detect failures quickly, so that most faults last long enough for an eviction.
		args = strings.Fields("--health-interval 1s --dead-after 1")
	}
	nem := &nemesis{isolatedCluster: startIsolatedCluster(t, 3, args...), rng: rng}
	t.Logf("%d faults, node flags %v, node logs in %s", faults, args, t.ArtifactDir())
	const clients = 8
	nem.load = nem.startWorkload(clients, seed)

	var order []int // each kind of fault runs once before any repeats
	for i := range faults {
		if len(order) == 0 {
			order = nem.rng.Perm(len(faultKinds))
		}
		kind := faultKinds[order[0]]
		order = order[1:]
		nem.load.waitForAcks(progressAcks)
		nem.load.takeLongestOutage() // resets the measurement
		name := kind.name
		if nem.rng.IntN(5) == 0 {
			name += " + lossy network"
			nem.network.setDefaultLink(link{loss: 0.02, duplication: 0.02, delay: time.Duration(nem.rng.IntN(10)) * time.Millisecond})
		}

		start := time.Now()
		kind.run(nem)
		healedAt := time.Now()
		nem.network.setLinks(nil)
		nem.network.setDefaultLink(link{})
		nem.waitForRecovery()
		t.Logf("%3d/%d  %-44s %5.1f s, recovered in %4.1f s, longest outage %4.1f s", i+1, faults, name,
			healedAt.Sub(start).Seconds(), time.Since(healedAt).Seconds(), nem.load.takeLongestOutage().Seconds())
	}
	nem.verify(nem.load)
}

// nemesis injects faults into a cluster, like the component of the same name in Jepsen.
type nemesis struct {
	*isolatedCluster
	load *workload
	rng  *rand.Rand
}

// waitForRecovery waits until the cluster has three ready voters and accepts writes.
func (nem *nemesis) waitForRecovery() {
	nem.t.Helper()
	nem.waitAllReady()
	nem.load.waitForAcks(progressAcks)
	nem.waitForVoters(3)
	nem.waitAllReady()
}

// holdFault leaves the current fault in place for a random time, and requires that operations succeed
// meanwhile.
func (nem *nemesis) holdFault() {
	nem.t.Helper()
	duration := time.Second + time.Duration(nem.rng.IntN(2000))*time.Millisecond
	if nem.rng.IntN(8) == 0 {
		duration += 6 * time.Second // exceeds the peer and client timeouts
	}
	timer := time.After(duration)
	nem.load.waitForAcks(progressAcks)
	<-timer
}

// randomNode returns a random running node.
func (nem *nemesis) randomNode() *server {
	nodes := nem.running()
	return nodes[nem.rng.IntN(len(nodes))]
}

func (nem *nemesis) randomFollower() *server {
	n := nem.others(nem.leader())
	return n[nem.rng.IntN(len(n))]
}

// faultKinds lists the faults. Each run function injects its fault and undoes it, except that the
// caller heals the network.
var faultKinds = []struct {
	name string
	run  func(*nemesis)
}{
	{"kill the leader", func(nem *nemesis) { nem.killAndRestart(nem.leader()) }},
	{"kill a follower", func(nem *nemesis) { nem.killAndRestart(nem.randomFollower()) }},
	{"kill all nodes", func(nem *nemesis) {
		nodes := nem.running()
		for _, n := range nodes {
			n.kill()
		}
		for _, n := range slices.Backward(nodes) {
			n.startAsync()
		}
	}},
	{"suspend the leader", func(nem *nemesis) { nem.suspendAndResume(nem.leader()) }},
	{"suspend a follower", func(nem *nemesis) { nem.suspendAndResume(nem.randomFollower()) }},
	{"rolling restart", func(nem *nemesis) {
		for _, n := range nem.running() {
			n.stop()
			nem.holdFault()
			n.start()
		}
	}},
	{"isolate the leader", func(nem *nemesis) { nem.isolate(nem.leader()); nem.holdFault() }},
	{"isolate a follower", func(nem *nemesis) { nem.isolate(nem.randomFollower()); nem.holdFault() }},
	{"drop packets to the leader", func(nem *nemesis) {
		n := nem.leader()
		nem.partitionOneWay(nem.others(n), []*server{n})
		nem.holdFault()
	}},
	{"drop packets from the leader", func(nem *nemesis) {
		n := nem.leader()
		nem.partitionOneWay([]*server{n}, nem.others(n))
		nem.holdFault()
	}},
	{"bridge partition", func(nem *nemesis) {
		// Two nodes cannot reach each other, but both can reach the third.
		bridge := nem.randomNode()
		rest := nem.others(bridge)
		nem.partition(rest[:1], rest[1:])
		nem.holdFault()
	}},
	{"packet loss and duplication", func(nem *nemesis) {
		nem.network.setDefaultLink(link{loss: 0.02 + 0.1*nem.rng.Float64(), duplication: 0.05})
		nem.holdFault()
	}},
	{"packet delay", func(nem *nemesis) {
		nem.network.setDefaultLink(link{delay: time.Duration(5+nem.rng.IntN(60)) * time.Millisecond})
		nem.holdFault()
	}},
	{"slow disk", func(nem *nemesis) {
		// This strace rule delays every write and sync, by a number of microseconds.
		detach := nem.randomNode().injectDiskFault(fmt.Sprint("delay_enter=", 5_000+nem.rng.IntN(100_000)))
		defer detach()
		nem.holdFault()
	}},
	{"disk I/O error", func(nem *nemesis) {
		n := nem.randomNode()
		// This strace rule fails every write and sync.
		detach := n.injectDiskFault("error=EIO:when=1+")
		defer detach()
		if code := n.wait(); code != exitFailure {
			nem.t.Errorf("%s after a failed write: got exit code %d, want 1", n.name, code)
		}
		nem.holdFault()
		n.startAsync()
	}},
	{"full disk", func(nem *nemesis) {
		n := nem.randomNode()
		nem.hosts[n].fillDisk(nem.t, n.dir)
		nem.holdFault()
		nem.hosts[n].resizeDisk(nem.t, n.dir, diskBytes)
	}},
	{"disk loss", func(nem *nemesis) {
		n := nem.randomNode()
		n.kill()
		nem.wipe(n)
		n.startAsync()
		nem.holdFault()
		n.mustBeReady()
		nem.waitForVoters(3)
	}},
	{"clock skew", func(nem *nemesis) {
		n := nem.randomNode()
		offset := time.Duration(nem.rng.IntN(600)-300) * time.Minute
		n.env = append(n.env, "QUIPU_TEST_CLOCK_OFFSET="+offset.String())
		n.kill()
		n.start()
		nem.transferLeadership(n)
		nem.holdFault()
		n.env = n.env[:len(n.env)-1] // removes the offset
		n.kill()
		n.startAsync()
	}},
	{"leadership transfers", func(nem *nemesis) {
		for range 3 {
			nem.transferLeadership(nem.randomFollower())
		}
	}},
	{"add and remove two nodes", func(nem *nemesis) {
		for len(nem.nodes) < 5 {
			nem.addHost()
		}
		newNodes := nem.nodes[3:]
		for _, n := range newNodes {
			n.startAsync()
		}
		nem.waitForVoters(5)
		nem.holdFault()
		for _, n := range newNodes {
			nem.remove(n)
		}
		nem.waitForVoters(3)
	}},
}

// killAndRestart kills a node and restarts it after holdFault.
func (nem *nemesis) killAndRestart(n *server) {
	n.kill()
	nem.holdFault()
	n.startAsync()
}

// suspendAndResume suspends a node for the duration of holdFault.
func (nem *nemesis) suspendAndResume(n *server) {
	n.signal(syscall.SIGSTOP)
	nem.holdFault()
	n.signal(syscall.SIGCONT)
}

// transferLeadership makes n the leader.
func (nem *nemesis) transferLeadership(n *server) {
	nem.t.Helper()
	waitFor(nem.t, "the leadership transfer to "+n.name, func() error {
		return n.call("POST", "/v1/nodes/"+n.name+"/transfer", new(any))
	})
}

// remove removes n from the cluster, checks its exit code, and wipes its data directory.
func (nem *nemesis) remove(n *server) {
	nem.t.Helper()
	waitFor(nem.t, "the removal of "+n.name, func() error {
		return nem.leader().call("DELETE", "/v1/nodes/"+n.name, new(any))
	})
	if code := n.wait(); code != exitDoNotRestart {
		nem.t.Errorf("removed node %s: got exit code %d, want %d", n.name, code, exitDoNotRestart)
	}
	nem.wipe(n)
}

// takeLongestOutage returns the longest time without an acknowledgment, and resets the measurement.
func (w *workload) takeLongestOutage() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	gap := max(w.longestOutage, time.Since(w.lastAck))
	w.longestOutage = 0
	w.lastAck = time.Now()
	return gap
}
