//go:build integration

package faults

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/e2e"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

// TestFirstNodeLosesDisk checks that the first node of a grown cluster does not split the cluster when it
// restarts with an empty disk.
func TestFirstNodeLosesDisk(t *testing.T) {
	e2e.OnBalancers(t, func(t *testing.T, kind string) {
		c := e2e.StartLoopbackCluster(t, 3)
		first, second := c.Nodes[0], c.Nodes[1]
		lb := e2e.StartBalancer(t, kind, first.ClusterID(), c.Nodes)
		waitForReload(lb)
		want := addOverBothProtocols(lb)

		first.Kill()
		waitUntilDown(lb, first)
		first.Dir = t.TempDir()
		for _, flags := range [][]string{nil, {"--bootstrap"}, nil} {
			first.MustBeRejected("is empty and --join names no other node", flags...)
		}

		// Without --peer, the node creates a second cluster.
		args := first.Args
		first.Args = nil
		first.Start()
		second.AddEventually("election", "election")
		want += addOverBothProtocols(lb)
		first.ExpectValue("hits", 0)
		second.ExpectValue("hits", want)

		first.Kill()
		first.Dir, first.Args = t.TempDir(), args
		first.Start("--join", peerAddr(second))
		first.ExpectValue("hits", want)
	})
}

// TestOldNodesReturnAfterRestore checks that the old cluster gets no traffic from the load balancer command
// that quipu restore prints, even while the new cluster is down.
func TestOldNodesReturnAfterRestore(t *testing.T) {
	e2e.OnBalancers(t, func(t *testing.T, kind string) {
		c := e2e.StartLoopbackCluster(t, 3)
		restored, old := c.Nodes[0], c.Nodes[1:]
		restored.MustRun("add", "hits", "7")
		backup, dir := filepath.Join(t.TempDir(), "backup.tar"), t.TempDir()
		restored.MustRun("backup", backup)
		for _, n := range c.Nodes {
			n.Kill()
		}
		out := restored.MustRun("restore", backup, "--data", dir, "--node", restored.Name)
		restored.Dir, restored.Args = dir, nil
		restored.Start()
		id := restored.ClusterID()
		e2e.CheckContains(t, out, "quipu balancer "+kind+" --nodes NODES --cluster "+id)

		for _, n := range old {
			n.StartAsync()
		}
		c.WaitAllReady()
		lb := e2e.StartBalancer(t, kind, id, c.Nodes)
		waitForReload(lb, old...)
		want := 7 + addOverBothProtocols(lb)
		restored.ExpectValue("hits", want)

		restored.Kill()
		waitUntilDown(lb, restored, old...)
		for _, protocol := range []string{"http", "resp"} {
			if res, err := add(lb, protocol); err == nil && res.Code == quipu.CodeOK {
				t.Errorf("%s add while the new cluster is down: got value %d, want an error", protocol, res.Value.Floor())
			}
		}
		old[0].ExpectValue("hits", 7)
	})
}

// TestClustersSwapAddress checks that a running load balancer avoids a node of another cluster that takes
// over the addresses of one of its nodes.
func TestClustersSwapAddress(t *testing.T) {
	e2e.OnBalancers(t, func(t *testing.T, kind string) {
		ours, theirs := e2e.StartLoopbackCluster(t, 3), e2e.StartLoopbackCluster(t, 3)
		theirs.Nodes[0].MustRun("add", "hits", "1000000")
		lb := e2e.StartBalancer(t, kind, ours.Nodes[0].ClusterID(), ours.Nodes)
		waitForReload(lb)
		want := addOverBothProtocols(lb)

		a, b := ours.Nodes[2], theirs.Nodes[2]
		a.Kill()
		b.Kill()
		waitUntilDown(lb, a)
		a.HTTPAddr, b.HTTPAddr = b.HTTPAddr, a.HTTPAddr
		a.RESPAddr, b.RESPAddr = b.RESPAddr, a.RESPAddr
		a.Args[1], b.Args[1] = peerAddr(b), peerAddr(a)
		a.Start()
		b.Start()
		want += addOverBothProtocols(lb)
		a.ExpectValue("hits", want)
		b.ExpectValue("hits", 1000000)
	})
}

// TestRESPReachesOtherCluster checks that a node of another cluster applies nothing that arrives while the health
// checks still pass. To make that state last, only the RESP address leads to the other cluster.
func TestRESPReachesOtherCluster(t *testing.T) {
	e2e.OnBalancers(t, func(t *testing.T, kind string) {
		ours, theirs := e2e.NewServer(t), e2e.NewServer(t)
		ours.Start()
		theirs.Start()
		theirs.MustRun("add", "hits", "1000000")
		ours.RESPAddr = theirs.RESPAddr
		lb := e2e.StartBalancer(t, kind, ours.ClusterID(), []*e2e.Server{ours})
		waitForReload(lb)
		for range 3 {
			if res, err := add(lb, "resp"); err == nil && res.Code == quipu.CodeOK {
				t.Errorf("got %+v, want an error", res)
			}
		}
		theirs.ExpectValue("hits", 1000000)
		theirs.WaitForLog("rejected a RESP connection for another cluster")
	})
}

// TestNewClusterID checks that restore --json and node recover report the ID of the cluster that they create.
func TestNewClusterID(t *testing.T) {
	n := e2e.NewServer(t)
	n.Start()
	oldID, backup := n.ClusterID(), filepath.Join(t.TempDir(), "backup.tar")
	n.MustRun("backup", backup)
	n.Stop()

	recovered, restored := t.TempDir(), t.TempDir()
	out := n.MustRun("node", "recover", n.Dir, "--force", "--to", recovered)
	n.Dir = recovered
	n.Start()
	e2e.CheckContains(t, out, "--peer HOST:PORT --join OTHER-NODES\n", "--cluster "+n.ClusterID())
	n.Stop()

	var info struct{ Cluster, NewCluster string }
	err := json.Unmarshal([]byte(n.MustRun("restore", backup, "--data", restored, "--node", n.Name, "--json")), &info)
	if err != nil {
		t.Fatal(err)
	}
	n.Dir = restored
	n.Start()
	if id := n.ClusterID(); info.Cluster != oldID || info.NewCluster != id || id == oldID {
		t.Errorf("restore: got %+v, want the old cluster %s and a different new cluster %s", info, oldID, id)
	}
}

// peerAddr returns the --peer address of a node that was started by cluster.StartNode.
func peerAddr(s *e2e.Server) string { return s.Args[1] }

// waitForReload waits until NGINX uses a configuration from --watch in which exactly the given nodes are
// fully down. It does not wait for HAProxy, which must avoid other clusters from the start.
func waitForReload(lb *e2e.Balancer, down ...*e2e.Server) {
	lb.T.Helper()
	if lb.Kind != "nginx" {
		return
	}
	poll.Until(lb.T, "NGINX to reload", func() bool {
		config, err := os.ReadFile(lb.ActivePath)
		for _, n := range down {
			if !strings.Contains(string(config), n.RESPAddr+" max_fails=0 backup down;") {
				return false
			}
		}
		return err == nil && strings.Count(string(config), "backup down;") == 2*len(down)
	})
}

// waitUntilDown waits until the load balancer has noticed that n refuses connections. HAProxy's RESP check
// takes seconds longer than that.
func waitUntilDown(lb *e2e.Balancer, n *e2e.Server, alreadyDown ...*e2e.Server) {
	lb.T.Helper()
	waitForReload(lb, append([]*e2e.Server{n}, alreadyDown...)...)
	if lb.Kind == "haproxy" {
		for _, backend := range []string{"http", "http_any"} {
			message := "Server " + backend + "/" + n.Name + " is DOWN"
			poll.Until(lb.T, "HAProxy to notice "+n.Name, func() bool { return strings.Contains(lb.Out.String(), message) })
		}
	}
}

// add increments the counter hits on a new connection, without a request ID.
func add(lb *e2e.Balancer, protocol string) (store.Result, error) {
	client := &e2e.RawClient{Protocol: protocol, Addr: lb.Addrs[protocol], Dial: e2e.DialTCP, Timeout: e2e.WaitTimeout}
	defer client.Close()
	return client.Call(e2e.AddOp("hits", 1), "")
}

// addOverBothProtocols sends enough adds to reach every node in rotation, and returns their number.
func addOverBothProtocols(lb *e2e.Balancer) (added int64) {
	lb.T.Helper()
	for range 12 {
		for _, protocol := range []string{"resp", "http"} {
			if res, err := add(lb, protocol); err != nil || res.Code != quipu.CodeOK {
				lb.T.Fatalf("%s add: got %+v, %v", protocol, res, err)
			}
			added++
		}
	}
	return added
}
