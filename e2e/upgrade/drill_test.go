//go:build integration

package upgrade

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/e2e"
)

// drillCluster upgrades a cluster one node at a time, rolls it back, and upgrades it for good, all under load.
func drillCluster(t *testing.T, b builds, c cluster) {
	d := startDrill(t, b, c)
	previous, current := b.previous, b.current
	first, last, others := d.nodes[0], d.nodes[len(d.nodes)-1], d.nodes[1:]

	d.stage("only the previous release")
	d.work(first, first)
	d.work(last, last)
	backup := d.backUp()
	d.work(first, last)

	d.stage("forward: a current node has replayed the previous release's log, and forwards to a previous leader")
	d.replace(kill, current, first)
	d.work(first, last)

	d.stage("forward: a previous node forwards to a current leader")
	d.work(last, first)

	if embedded, ok := c.(*embeddedCluster); ok {
		d.stage("forward: a previous node leads with the snapshot of a current one")
		embedded.rebuild(last, first)
		d.work(last, last)

		d.stage("forward: a current node leads with the snapshot of a previous one")
		embedded.rebuild(first, last)
		d.work(first, first)
	}

	d.stage("forward: only the current build, but the upgrade is not finished")
	d.replace(stop, current, others...)
	d.work(last, last)

	d.stage("back: a previous node has replayed the current build's log")
	d.replace(kill, previous, first)
	d.work(first, last)

	d.stage("back: only the previous release")
	d.replace(stop, previous, others...)
	d.workOnAll(last)

	d.stage("forward again: one previous node is left")
	d.replace(kill, current, others...)
	d.expectFinishRefused(first, last)
	d.work(last, first)

	d.stage("the upgrade is finished")
	d.replace(stop, current, first)
	d.finish(first)
	d.work(first, first)
	d.work(last, first)

	d.stage("a node has replayed the end of the upgrade")
	d.replace(kill, current, last)
	d.workOnAll(last)

	d.stage("the previous release cannot return")
	d.expectPreviousRefused(last)
	d.work(last, last)
	d.end()

	d.restore(backup)
}

// drillSingleNode does the same with one embedded node. No other replica can hide it if the node replays its log
// differently. Each round of work puts a script in the log, whose entry stops the replay if any earlier result differs.
func drillSingleNode(t *testing.T, b builds) {
	d := startDrill(t, b, startEmbedded(t, b.previous, 1))
	node := d.nodes[0]

	d.stage("the previous release")
	d.workOnAll(node)
	d.workOnAll(node)

	for _, how := range []shutdown{kill, stop} {
		d.stage("forward, after " + how.name)
		d.replace(how, b.current, node)
		d.workOnAll(node)

		d.stage("back, after " + how.name)
		d.replace(how, b.previous, node)
		d.workOnAll(node)
	}

	d.stage("forward again, and the upgrade is finished")
	d.replace(kill, b.current, node)
	d.finish(node)
	d.work(node, node)

	d.stage("the node has replayed the end of the upgrade")
	d.replace(kill, b.current, node)
	d.work(node, node)

	d.stage("the previous release cannot return")
	d.expectPreviousRefused(node)
	d.workOnAll(node)
	d.end()
}

// A drill is a cluster under load, with the tenants that the stages have created so far.
type drill struct {
	builds
	t        *testing.T
	cluster  cluster
	nodes    []*e2e.Server
	features []feature // for the tenants of the stages
	load     *load
	tenants  []*tenant
	started  time.Time

	version         uint64 // the ledger version that the cluster must have
	previousVersion uint64 // the highest that the previous release supports
}

func startDrill(t *testing.T, b builds, c cluster) *drill {
	d := &drill{builds: b, t: t, cluster: c, nodes: c.members(), started: time.Now()}
	d.previousVersion = maxVersion(d.nodes[0])
	d.version = d.previousVersion
	released := b.previous.features(t)
	d.features = slices.Clone(released)
	for _, feature := range allFeatures {
		if feature.version > d.previousVersion {
			d.features = append(d.features, feature)
		}
	}
	// An importer runs on another machine, and may be upgraded long after the cluster.
	d.load = startLoad(d.newClient(b.previous, d.nodes...), released)
	return d
}

// newClient returns a client that knows the ledger versions as they are now. The nodes must all run one build.
func (d *drill) newClient(importer build, nodes ...*e2e.Server) *client {
	c := newClient(d.t, importer, nodes...)
	c.version, c.maxVersion = d.version, maxVersion(nodes[0])
	return c
}

// stage logs the start of a stage. It ends the test if an earlier stage has failed.
func (d *drill) stage(name string) {
	d.t.Helper()
	if d.t.Failed() {
		d.t.FailNow()
	}
	d.t.Logf("%3.0fs %s", time.Since(d.started).Seconds(), name)
}

// work continues the work of the oldest and the newest tenant through a node, and then begins that of a new tenant.
// Meanwhile, leader leads the cluster.
func (d *drill) work(through, leader *e2e.Server) {
	tenants := d.tenants
	if len(tenants) > 2 {
		tenants = []*tenant{tenants[0], tenants[len(tenants)-1]}
	}
	d.workOn(tenants, through, leader)
}

// workOnAll is like work, for all tenants and through the leader.
func (d *drill) workOnAll(leader *e2e.Server) { d.workOn(d.tenants, leader, leader) }

func (d *drill) workOn(tenants []*tenant, through, leader *e2e.Server) {
	d.cluster.lead(leader)
	c := d.newClient(d.buildOf(through), through)
	for _, tenant := range tenants {
		tenant.resume(c)
	}
	d.tenants = append(d.tenants, newTenant(c, fmt.Sprint("t", len(d.tenants)), d.features))
	d.load.waitForProgress()
	d.checkNodes()
	d.checkVersion(through)
}

func (d *drill) buildOf(n *e2e.Server) build {
	if n.Binary == d.previous.binary {
		return d.previous
	}
	return d.current
}

// A shutdown is a way to end a node's process.
type shutdown struct {
	name string
	do   func(*e2e.Server)
}

var (
	kill = shutdown{"SIGKILL", (*e2e.Server).Kill} // the next process replays the log
	stop = shutdown{"SIGTERM", (*e2e.Server).Stop} // the next process reads a checkpoint
)

// replace restarts the nodes with a build, one at a time.
func (d *drill) replace(how shutdown, b build, nodes ...*e2e.Server) {
	for _, n := range nodes {
		d.checkNodes()
		how.do(n)
		n.Binary = b.binary
		n.Start()
		d.cluster.waitUntilWhole()
	}
}

// checkNodes ends the test if a node has exited, or has found that the replicas differ.
func (d *drill) checkNodes() {
	for _, n := range d.nodes {
		if n.HasExited() {
			d.t.Fatalf("%s has exited with code %d", n.Name, n.Wait())
		}
		if strings.Contains(n.Out.String(), "diverged") {
			d.t.Fatalf("%s reports that the replicas have diverged", n.Name)
		}
	}
}

// end checks the load's totals, stops the nodes, and verifies their data.
func (d *drill) end() {
	d.stage("the load has counted exactly once")
	d.load.stopAndCheck()
	d.checkNodes()
	for _, n := range d.nodes {
		n.Stop()
	}
	d.cluster.verify(d.current)
}

// A backup is a backup file, with the tenants as they were at its time.
type backup struct {
	file    string
	tenants []*tenant
}

func (d *drill) backUp() backup {
	file := filepath.Join(d.t.TempDir(), "backup.tar")
	run(d.t, d.previous.quipu("backup", file, "--server", d.nodes[0].HTTPAddr))
	return backup{file, e2e.MapSlice(d.tenants, (*tenant).clone)}
}

// restore has the current build restore a backup into a new cluster, and continue the work that the backup contains.
func (d *drill) restore(b backup) {
	d.stage("the current build has restored the previous release's backup")
	run(d.t, d.current.quipu("verify", b.file))
	node := d.cluster.restore(d.current, b.file)
	d.nodes, d.version = []*e2e.Server{node}, d.previousVersion
	c := d.newClient(d.current, node)
	for _, tenant := range b.tenants {
		tenant.resume(c)
	}
	d.checkVersion(node)

	d.stage("the upgrade of the restored cluster is finished")
	d.finish(node)
	c = d.newClient(d.current, node)
	for _, tenant := range b.tenants {
		tenant.resume(c)
	}
}
