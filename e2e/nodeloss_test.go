//go:build integration

package e2e

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/lease/detection"
	"github.com/quipudb/quipu/internal/testutil/testserver"
)

// quickEviction makes a voter eligible for eviction after one second without contact.
var quickEviction = []string{"--health-interval", "500ms", "--dead-after", "1"}

// waitUntilDead waits until the leader lists n as dead. That takes three seconds, which is well past
// the time of an eviction under quickEviction. It returns the role of n.
func (c *cluster) waitUntilDead(n *server) (role string) {
	c.t.Helper()
	waitFor(c.t, n.name+" to be listed as dead", func() error {
		m, err := c.leader().membership()
		for _, member := range m.Nodes {
			if member.Name == n.name && member.State == "dead" {
				role = member.Role
				return nil
			}
		}
		if err == nil && len(m.Nodes) < len(c.nodes) {
			c.t.Fatalf("%s is no longer listed: %+v", n.name, m.Nodes)
		}
		return fmt.Errorf("members are %+v, error %v", m.Nodes, err)
	})
	return role
}

// checkDeadMetric checks the number of dead members in the leader's metrics.
func (c *cluster) checkDeadMetric(want int) {
	c.t.Helper()
	resp, err := http.Get("http://" + c.leader().httpAddr + "/metrics")
	if err != nil {
		c.t.Fatal(err)
	}
	defer resp.Body.Close()
	metrics, _ := io.ReadAll(resp.Body)
	checkContains(c.t, string(metrics), fmt.Sprintf("quipu_members{state=\"dead\"} %d\n", want))
}

// checkAdd adds 1 through n, with retries, and checks the new value.
func checkAdd(t *testing.T, n *server, want int64) {
	t.Helper()
	waitFor(t, "an add on "+n.name, func() error { return n.add("hits", fmt.Sprint("add-", want)) })
	if got := n.get("hits"); got != want {
		t.Errorf("%s: got value %d, want %d", n.name, got, want)
	}
}

// TestSequentialLoss checks, for each failure detector, that any two of three nodes form a working
// cluster, even if one of them was down for longer than --dead-after.
func TestSequentialLoss(t *testing.T) {
	for _, backend := range []string{"membership", detection.Etcd, detection.ZooKeeper} {
		t.Run(backend, func(t *testing.T) {
			t.Parallel()
			flags := append(slices.Clone(quickEviction), "--detect", backend)
			if backend != "membership" {
				flags = append(flags, "--detect-endpoints", strings.Join(testserver.Start(t, backend, 1).Endpoints, ","))
			}
			c := startLoopbackCluster(t, 3, flags...)
			n1, n2, n3 := c.nodes[0], c.nodes[1], c.nodes[2]
			checkAdd(t, n3, 1)

			n3.kill()
			if role := c.waitUntilDead(n3); role != "voter" {
				t.Errorf("the dead node is a %s, want a voter", role)
			}
			c.checkDeadMetric(1)
			checkAdd(t, n2, 2)
			n2.kill()
			n3.start()
			checkAdd(t, n3, 3)
			checkAdd(t, n1, 4)
		})
	}
}

// TestSequentialLossUnderSupervisor is like TestSequentialLoss, but quipu up restarts the nodes. The
// second lost node cannot start again, because its disk is no longer mounted.
func TestSequentialLossUnderSupervisor(t *testing.T) {
	t.Parallel()
	l := newLocalCluster(t, "QUIPU_HEALTH_INTERVAL=500ms", "QUIPU_DEAD_AFTER=1")
	l.mustRun("up", "--detach", "--nodes", "3", "--lb", "none", "--http-port", "0", "--resp-port", "0", "--peer-port", "0")
	l.waitForVoters(3)
	l.add(1)

	status := l.status()
	syscall.Kill(status.PID, syscall.SIGSTOP) // delays the restarts
	defer syscall.Kill(status.PID, syscall.SIGCONT)
	syscall.Kill(status.Nodes[2].PID, syscall.SIGKILL)
	l.waitUntil("n3 to be listed as a dead voter", func() bool {
		var m membership
		return l.getJSON(status.HTTP, "/v1/nodes", &m) && m.voters() == 3 && m.Nodes[2].State == "dead"
	})
	syscall.Kill(status.Nodes[1].PID, syscall.SIGKILL)
	dir := filepath.Join(l.dir, "cluster", "n2")
	if err := errors.Join(os.Rename(dir, filepath.Join(l.dir, "unmounted")), os.Symlink("missing/n2", dir)); err != nil {
		t.Fatal(err)
	}
	syscall.Kill(status.PID, syscall.SIGCONT)
	if got := l.add(1); got != 2 {
		t.Errorf("got value %d, want 2", got)
	}
}

// TestEviction checks that five voters shrink to three but no further, that evicted nodes stay visible,
// and that they become voters again under load when they return.
func TestEviction(t *testing.T) {
	t.Parallel()
	c := startLoopbackCluster(t, 5, quickEviction...)
	const clients, seed = 4, 1
	load := c.startWorkload(clients, seed)
	load.waitForAcks(50)
	c.waitForVoters(5) // a node that was slow while the load started may have been evicted
	lost := []*server{c.leader()}
	lost = append(lost, c.others(lost[0])[:2]...)
	lost[0].kill()
	lost[1].kill()
	c.waitForVoters(3)
	load.waitForAcks(50)
	lost[2].kill()
	if role := c.waitUntilDead(lost[2]); role != "voter" {
		t.Errorf("the third dead node is a %s, want a voter", role)
	}
	load.waitForAcks(50)

	for _, n := range lost {
		n.start()
	}
	c.waitForVoters(5)
	load.stop()
	if err := load.Check(time.Minute); err != nil {
		t.Error(err)
	}
}

// TestLearnerReplacesDeadVoter checks that four nodes survive two losses in a row, and that the first
// lost node takes over from the second when it returns.
func TestLearnerReplacesDeadVoter(t *testing.T) {
	t.Parallel()
	c := startLoopbackCluster(t, 4, quickEviction...)
	n2, n3, n4 := c.nodes[1], c.nodes[2], c.nodes[3]
	checkAdd(t, n3, 1)
	waitForEviction := func(n *server) {
		waitFor(t, n.name+" to be evicted", func() error {
			if role := c.waitUntilDead(n); role != "learner" {
				return fmt.Errorf("its role is %s", role)
			}
			return nil
		})
		c.waitForVoters(3)
	}
	n3.kill()
	waitForEviction(n3)
	c.checkDeadMetric(1)
	n2.kill()
	checkAdd(t, n4, 2)
	n3.start()
	waitForEviction(n2)
	n4.kill()
	checkAdd(t, n3, 3)
}

// TestEvictionDisabled checks that --dead-after 0 keeps dead voters, even if a learner could replace one.
func TestEvictionDisabled(t *testing.T) {
	t.Parallel()
	c := startLoopbackCluster(t, 4, "--health-interval", "100ms", "--dead-after", "0")
	c.nodes[2].kill()
	if role := c.waitUntilDead(c.nodes[2]); role != "voter" {
		t.Errorf("the dead node is a %s, want a voter", role)
	}
}

// TestReplacedNodeKeepsData checks that a data directory is not erased if it reappears after its node
// has joined with an empty one, as when a disk was not mounted.
func TestReplacedNodeKeepsData(t *testing.T) {
	t.Parallel()
	c := startLoopbackCluster(t, 3)
	n := c.nodes[2]
	checkAdd(t, n, 1)
	n.kill()
	original := n.dir
	n.dir = t.TempDir()
	n.start()
	n.kill()

	n.dir = original
	n.mustBeRejected("another data directory has joined")
	checkRecoveredValue(t, original, "1")
}

// TestRebuildKeepsData checks that a rebuilt node keeps its old data, both while it cannot get a new copy
// and after it has caught up. Only the operator deletes that data.
func TestRebuildKeepsData(t *testing.T) {
	t.Parallel()
	c := startLoopbackCluster(t, 3)
	n2, n3 := c.nodes[1], c.nodes[2]
	checkAdd(t, n3, 1)
	n2.kill()
	n3.kill()
	n3.mustRun("node", "rebuild", "--data", n3.dir, "--yes")
	n3.startAsync()
	n3.waitForLog("waiting to join")
	n3.kill()
	kept := filepath.Join(n3.dir, "before-rebuild")
	checkRecoveredValue(t, kept, "1")

	n2.start()
	n3.start()
	checkAdd(t, n3, 2)
	c.waitForVoters(3)
	n3.restart()
	checkRecoveredValue(t, kept, "1")
}

// TestChooseSurvivor checks that quipu verify shows a lower term for a deposed leader, which lacks
// an acknowledged write.
func TestChooseSurvivor(t *testing.T) {
	t.Parallel()
	c := startLoopbackCluster(t, 3)
	deposed := c.leader()
	checkAdd(t, deposed, 1)
	deposed.becomeLeader()
	deposed.kill()
	survivor := c.others(deposed)[0]
	survivor.addEventually("hits", "after-the-election")
	survivor.stop()

	lastTerm := func(n *server) (term int) {
		out := n.mustRun("verify", n.dir)
		_, rest, _ := strings.Cut(out, "last entry: ")
		if _, err := fmt.Sscanf(rest, "term %d", &term); err != nil {
			t.Fatalf("%v in:\n%s", err, out)
		}
		return term
	}
	if old, current := lastTerm(deposed), lastTerm(survivor); old >= current {
		t.Errorf("got term %d for the deposed leader, want less than the survivor's %d", old, current)
	}
	checkRecoveredValue(t, survivor.dir, "2")
}

// checkRecoveredValue creates a new cluster from a data directory and checks its counter "hits".
func checkRecoveredValue(t *testing.T, dir, want string) {
	t.Helper()
	n := newServer(t)
	recovered := filepath.Join(t.TempDir(), "data")
	n.mustRun("node", "recover", dir, "--force", "--to", recovered, "--node", n.name)
	n.dir = recovered
	n.start()
	if got := n.mustRun("get", "hits"); got != want {
		t.Errorf("recovered from %s: got value %s, want %s", dir, got, want)
	}
	n.stop()
}
