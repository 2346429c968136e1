//go:build integration && linux

package e2e

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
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
// the timing of the processes. QUIPU_FAULT_PATTERN is a regular expression that selects faults by name.
func TestTorture(t *testing.T) {
	faults := 10
	seed := randomSeed(t)
	if n, err := strconv.Atoi(os.Getenv("QUIPU_FAULTS")); err == nil {
		faults = n
	}
	pattern := regexp.MustCompile(os.Getenv("QUIPU_FAULT_PATTERN"))
	kinds := slices.DeleteFunc(slices.Clone(faultKinds), func(k faultKind) bool { return !pattern.MatchString(k.name) })
	if len(kinds) == 0 {
		t.Fatalf("no fault matches QUIPU_FAULT_PATTERN=%s", pattern)
	}
	rng := rand.New(rand.NewPCG(seed, 0))
	args := []string{"--scrub-interval", "1s"}
	if rng.IntN(2) == 0 {
		// Detect failures quickly, so that most faults last long enough for an eviction.
		args = append(args, "--health-interval", "1s", "--dead-after", "1")
	}
	nem := &nemesis{isolatedCluster: startIsolatedCluster(t, 3, args...), rng: rng}
	t.Logf("%d faults, node flags %v, node logs in %s", faults, args, t.ArtifactDir())
	const clients = 8
	nem.load = nem.startWorkload(clients, seed)

	var order []int // each kind of fault runs once before any repeats
	for i := range faults {
		if len(order) == 0 {
			order = nem.rng.Perm(len(kinds))
		}
		kind := kinds[order[0]]
		order = order[1:]
		nem.load.waitForAcks(progressAcks)
		nem.load.takeLongestOutage() // resets the measurement
		name := kind.name
		if nem.rng.IntN(5) == 0 {
			name += " + lossy network"
			nem.network.setDefaultLink(link{
				loss: 0.02, duplication: 0.02, delay: time.Duration(nem.rng.IntN(10)) * time.Millisecond,
			})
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

// faultKind is one kind of fault. Its run function injects the fault and undoes it, except that the
// caller heals the network.
type faultKind struct {
	name string
	run  func(*nemesis)
}

var faultKinds = []faultKind{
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
	{"30% packet loss on one node", func(nem *nemesis) {
		nem.losePackets(nem.randomNode())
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
	{"hung disk", func(nem *nemesis) {
		detach := nem.randomNode().injectDiskFault(hungDisk)
		defer detach()
		nem.holdFault()
	}},
	{"bit flip in an sstable", func(nem *nemesis) {
		nem.damage(func(n *server, dir string) {
			// A backup writes a checkpoint, so that there is a table.
			waitFor(nem.t, "a backup of "+n.name, func() error { return n.call("GET", "/v1/backup", nil) })
			waitFor(nem.t, "an sstable to damage", func() error {
				_, err := flipTableBit(dir)
				return err
			})
		})
	}},
	{"bit flip in the log", func(nem *nemesis) { nem.damageLog(flipLogBit) }},
	{"truncated log segment", func(nem *nemesis) {
		nem.damageLog([]logDamage{truncateAtFrame, truncateInFrame, zeroLogTail}[nem.rng.IntN(3)])
	}},
	{"deleted log segment", func(nem *nemesis) { nem.damageLog(deleteSegment) }},
	{"deleted state file", func(nem *nemesis) {
		nem.damage(func(n *server, dir string) {
			n.stop() // writes a checkpoint, so that there is a table
			pattern := []string{"*.sst", "MANIFEST-*", "marker.manifest.*"}[nem.rng.IntN(3)]
			files, _ := filepath.Glob(filepath.Join(dir, "state*", pattern))
			if len(files) == 0 {
				nem.t.Fatalf("%s has no state file %s", n.name, pattern)
			}
			if err := os.Remove(files[len(files)-1]); err != nil {
				nem.t.Fatal(err)
			}
			n.startAsync()
		})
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
		n.becomeLeader()
		nem.holdFault()
		n.env = n.env[:len(n.env)-1] // removes the offset
		n.kill()
		n.startAsync()
	}},
	{"leadership transfers", func(nem *nemesis) {
		for range 3 {
			nem.randomFollower().becomeLeader()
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

// damage calls inject, which must damage the data of a random node and leave the node running. It then
// waits until the damage is gone, so that the next fault cannot destroy a second copy. The node either
// repairs itself, or passes a whole scrub because the damaged file was obsolete.
func (nem *nemesis) damage(inject func(n *server, dir string)) {
	nem.t.Helper()
	n := nem.randomNode()
	metrics := func() (m map[string]float64) {
		waitFor(nem.t, "the metrics of "+n.name, func() (err error) {
			if n.hasExited() {
				nem.t.Fatalf("%s exited with code %d:\n%s", n.name, n.wait(), n.out.String())
			}
			m, err = n.metrics()
			return err
		})
		return m
	}
	lastRepair := metrics()[lastRepairMetric]
	inject(n, nem.dataDir(n))
	nem.holdFault()
	scrubs := metrics()["quipu_scrubs_total"] + 2 // the current round may have started before the damage
	waitFor(nem.t, n.name+" to repair itself or pass a scrub", func() error {
		m := metrics()
		if m["quipu_corrupt"] == 0 && (m[lastRepairMetric] > lastRepair || m["quipu_scrubs_total"] >= scrubs) {
			return nil
		}
		return fmt.Errorf("output is:\n%s", n.out.String())
	})
	nem.waitUntilHealed(nem.dataDir(n))
}

// damageLog kills a random node, damages its log before the final write, and restarts it.
func (nem *nemesis) damageLog(damage logDamage) {
	nem.t.Helper()
	nem.damage(func(n *server, dir string) {
		n.kill()
		damageLog(nem.t, dir, 2+nem.rng.IntN(5), damage)
		n.startAsync()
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
