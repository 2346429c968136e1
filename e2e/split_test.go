//go:build integration

package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

// TestFirstNodeLosesDisk checks that the first node of a grown cluster does not split the cluster when it
// restarts with an empty disk.
func TestFirstNodeLosesDisk(t *testing.T) {
	forEachBalancer(t, func(t *testing.T, kind string) {
		c := startLoopbackCluster(t, 3)
		first, second := c.nodes[0], c.nodes[1]
		lb := startBalancer(t, kind, first.clusterID(), c.nodes)
		lb.waitForReload()
		want := lb.addOverBothProtocols()

		first.kill()
		lb.waitUntilDown(first)
		first.dir = t.TempDir()
		for _, flags := range [][]string{nil, {"--bootstrap"}, nil} {
			first.mustBeRejected("is empty and --join names no other node", flags...)
		}

		// Without --peer, the node creates a second cluster.
		args := first.args
		first.args = nil
		first.start()
		second.addEventually("election", "election")
		want += lb.addOverBothProtocols()
		first.expectValue("hits", 0)
		second.expectValue("hits", want)

		first.kill()
		first.dir, first.args = t.TempDir(), args
		first.start("--join", second.peerAddr())
		first.expectValue("hits", want)
	})
}

// TestOldNodesReturnAfterRestore checks that the old cluster gets no traffic from the load balancer command
// that quipu restore prints, even while the new cluster is down.
func TestOldNodesReturnAfterRestore(t *testing.T) {
	forEachBalancer(t, func(t *testing.T, kind string) {
		c := startLoopbackCluster(t, 3)
		restored, old := c.nodes[0], c.nodes[1:]
		restored.mustRun("add", "hits", "7")
		backup, dir := filepath.Join(t.TempDir(), "backup.tar"), t.TempDir()
		restored.mustRun("backup", backup)
		for _, n := range c.nodes {
			n.kill()
		}
		out := restored.mustRun("restore", backup, "--data", dir, "--node", restored.name)
		restored.dir, restored.args = dir, nil
		restored.start()
		id := restored.clusterID()
		checkContains(t, out, "quipu balancer "+kind+" --nodes NODES --cluster "+id)

		for _, n := range old {
			n.startAsync()
		}
		c.waitAllReady()
		lb := startBalancer(t, kind, id, c.nodes)
		lb.waitForReload(old...)
		want := 7 + lb.addOverBothProtocols()
		restored.expectValue("hits", want)

		restored.kill()
		lb.waitUntilDown(restored, old...)
		for _, protocol := range []string{"http", "resp"} {
			if res, err := lb.add(protocol); err == nil && res.Code == quipu.CodeOK {
				t.Errorf("%s add while the new cluster is down: got value %d, want an error", protocol, res.Value.Floor())
			}
		}
		old[0].expectValue("hits", 7)
	})
}

// TestClustersSwapAddress checks that a running load balancer avoids a node of another cluster that takes
// over the addresses of one of its nodes.
func TestClustersSwapAddress(t *testing.T) {
	forEachBalancer(t, func(t *testing.T, kind string) {
		ours, theirs := startLoopbackCluster(t, 3), startLoopbackCluster(t, 3)
		theirs.nodes[0].mustRun("add", "hits", "1000000")
		lb := startBalancer(t, kind, ours.nodes[0].clusterID(), ours.nodes)
		lb.waitForReload()
		want := lb.addOverBothProtocols()

		a, b := ours.nodes[2], theirs.nodes[2]
		a.kill()
		b.kill()
		lb.waitUntilDown(a)
		a.httpAddr, b.httpAddr = b.httpAddr, a.httpAddr
		a.respAddr, b.respAddr = b.respAddr, a.respAddr
		a.args[1], b.args[1] = b.peerAddr(), a.peerAddr()
		a.start()
		b.start()
		want += lb.addOverBothProtocols()
		a.expectValue("hits", want)
		b.expectValue("hits", 1000000)
	})
}

// TestRESPReachesOtherCluster checks that a node of another cluster applies nothing that arrives while the health
// checks still pass. To make that state last, only the RESP address leads to the other cluster.
func TestRESPReachesOtherCluster(t *testing.T) {
	forEachBalancer(t, func(t *testing.T, kind string) {
		ours, theirs := newServer(t), newServer(t)
		ours.start()
		theirs.start()
		theirs.mustRun("add", "hits", "1000000")
		ours.respAddr = theirs.respAddr
		lb := startBalancer(t, kind, ours.clusterID(), []*server{ours})
		lb.waitForReload()
		for range 3 {
			if res, err := lb.add("resp"); err == nil && res.Code == quipu.CodeOK {
				t.Errorf("got %+v, want an error", res)
			}
		}
		theirs.expectValue("hits", 1000000)
		theirs.waitForLog("rejected a RESP connection for another cluster")
	})
}

// TestNewClusterID checks that restore --json and node recover report the ID of the cluster that they create.
func TestNewClusterID(t *testing.T) {
	n := newServer(t)
	n.start()
	oldID, backup := n.clusterID(), filepath.Join(t.TempDir(), "backup.tar")
	n.mustRun("backup", backup)
	n.stop()

	recovered, restored := t.TempDir(), t.TempDir()
	out := n.mustRun("node", "recover", n.dir, "--force", "--to", recovered)
	n.dir = recovered
	n.start()
	checkContains(t, out, "--peer HOST:PORT --join OTHER-NODES\n", "--cluster "+n.clusterID())
	n.stop()

	var info struct{ Cluster, NewCluster string }
	err := json.Unmarshal([]byte(n.mustRun("restore", backup, "--data", restored, "--node", n.name, "--json")), &info)
	if err != nil {
		t.Fatal(err)
	}
	n.dir = restored
	n.start()
	if id := n.clusterID(); info.Cluster != oldID || info.NewCluster != id || id == oldID {
		t.Errorf("restore: got %+v, want the old cluster %s and a different new cluster %s", info, oldID, id)
	}
}

func forEachBalancer(t *testing.T, test func(t *testing.T, kind string)) {
	for _, kind := range []string{"haproxy", "nginx"} {
		t.Run(kind, func(t *testing.T) { test(t, kind) })
	}
}

// peerAddr returns the --peer address of a node that was started by cluster.startNode.
func (s *server) peerAddr() string { return s.args[1] }

// balancer is HAProxy, or NGINX with --watch, configured by quipu balancer --cluster.
type balancer struct {
	t          *testing.T
	kind       string
	addrs      map[string]string // by protocol
	activePath string            // a copy of the configuration that all NGINX workers use
	out        outputBuffer
}

// nginxWrapper gives NGINX a private PID file. After a reload, it waits for the old workers to exit, and
// then copies the configuration.
const nginxWrapper = `#!/bin/sh
cd "$(dirname "$0")"
master=$(cat pid)
workers=$(cat /proc/$master/task/$master/children)
%q -e stderr -g "pid $PWD/pid;" "$@" || exit
for pid in $workers; do
	while [ -e /proc/$pid ]; do sleep 0.01; done
done
cp balancer.conf active.next && mv active.next active.conf
`

func startBalancer(t *testing.T, kind, cluster string, nodes []*server) *balancer {
	t.Helper()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir := t.TempDir()
	lb := &balancer{
		t: t, kind: kind, addrs: map[string]string{"http": freeAddr(t), "resp": freeAddr(t)},
		activePath: filepath.Join(dir, "active.conf"),
	}
	args := []string{"balancer", kind, "--cluster", cluster, "--http", lb.addrs["http"], "--resp", lb.addrs["resp"]}
	for _, n := range nodes {
		_, respPort, _ := strings.Cut(n.respAddr, ":")
		args = append(args, "--nodes", n.name+"="+n.httpAddr+":"+respPort)
	}
	config, err := exec.Command(binary, args...).Output()
	must(err)
	checkContains(t, string(config), " --cluster "+cluster+"\n")
	path := filepath.Join(dir, "balancer.conf")
	must(os.WriteFile(path, config, 0o644))

	start := func(cmd *exec.Cmd) {
		cmd.Stdout, cmd.Stderr = &lb.out, &lb.out
		must(cmd.Start())
		t.Cleanup(func() {
			cmd.Process.Signal(syscall.SIGTERM)
			cmd.Wait()
		})
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("%s output:\n%s", kind, lb.out.String())
		}
	})
	program, err := exec.LookPath(kind)
	must(err)
	if kind == "haproxy" {
		start(exec.Command(program, "-db", "-f", path))
	} else {
		start(exec.Command(program, "-e", "stderr", "-g", "daemon off; pid "+dir+"/pid;", "-c", path))
	}
	front := newServer(t)
	front.httpAddr = lb.addrs["http"]
	waitFor(t, "the load balancer to start", func() error { return front.call("GET", "/balancer", nil) })
	if kind == "nginx" {
		must(os.WriteFile(filepath.Join(dir, "nginx"), fmt.Appendf(nil, nginxWrapper, program), 0o755))
		watch := exec.Command(binary, append(args, "--watch", path)...)
		watch.Env = append(os.Environ(), "PATH="+dir+":"+os.Getenv("PATH"))
		start(watch)
	}
	return lb
}

// waitForReload waits until NGINX uses a configuration from --watch in which exactly the given nodes are
// fully down. It does not wait for HAProxy, which must avoid other clusters from the start.
func (lb *balancer) waitForReload(down ...*server) {
	lb.t.Helper()
	if lb.kind != "nginx" {
		return
	}
	poll.Until(lb.t, "NGINX to reload", func() bool {
		config, err := os.ReadFile(lb.activePath)
		for _, n := range down {
			if !strings.Contains(string(config), n.respAddr+" max_fails=0 backup down;") {
				return false
			}
		}
		return err == nil && strings.Count(string(config), "backup down;") == 2*len(down)
	})
}

// waitUntilDown waits until the load balancer has noticed that n refuses connections. HAProxy's RESP check
// takes seconds longer than that.
func (lb *balancer) waitUntilDown(n *server, alreadyDown ...*server) {
	lb.t.Helper()
	lb.waitForReload(append([]*server{n}, alreadyDown...)...)
	if lb.kind == "haproxy" {
		for _, backend := range []string{"http", "http_any"} {
			message := "Server " + backend + "/" + n.name + " is DOWN"
			poll.Until(lb.t, "HAProxy to notice "+n.name, func() bool { return strings.Contains(lb.out.String(), message) })
		}
	}
}

// add increments the counter hits on a new connection, without a request ID.
func (lb *balancer) add(protocol string) (store.Result, error) {
	client := &rawClient{protocol: protocol, addr: lb.addrs[protocol], dial: dialTCP, timeout: waitTimeout}
	defer client.close()
	return client.call(addOp("hits", 1), "")
}

// addOverBothProtocols sends enough adds to reach every node in rotation, and returns their number.
func (lb *balancer) addOverBothProtocols() (added int64) {
	lb.t.Helper()
	for range 12 {
		for _, protocol := range []string{"resp", "http"} {
			if res, err := lb.add(protocol); err != nil || res.Code != quipu.CodeOK {
				lb.t.Fatalf("%s add: got %+v, %v", protocol, res, err)
			}
			added++
		}
	}
	return added
}
