package raftstore

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/raftstore/cluster"
	"github.com/quipudb/quipu/internal/raftstore/datadir"
	"github.com/quipudb/quipu/internal/raftstore/pipeline"
	"github.com/quipudb/quipu/internal/raftstore/replica"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

// TestPartitionedNode checks that a partitioned node rejects writes and reads with "no majority"
// before their deadline, and does not apply the rejected writes after it reconnects.
func TestPartitionedNode(t *testing.T) {
	t.Parallel()
	net := newNetwork()
	nodes := startCluster(t, net, 3, func(c *Config) { c.Deadline = time.Second })
	defer func() {
		for _, m := range nodes {
			m.stop()
		}
	}()
	victim := nodes[2]
	victim.endpoint.setPartitioned(true)
	poll.Until(t, "the node to lose its leader", func() bool { return victim.cluster.Leader.ID() == 0 })
	if r := do(t, victim.pool, add("c", 1, store.RequestID{})); r[0].Code != quipu.CodeNoMajority {
		t.Errorf("add: got %v, want %v", r[0].Code, quipu.CodeNoMajority)
	}
	results := make([]store.Result, 1)
	read := []store.Op{{Kind: store.OpGet, Tenant: quipu.DefaultTenant, Name: "c"}}
	if err := victim.pool.Read(t.Context(), read, results); !errors.Is(err, quipu.ErrNoMajority) {
		t.Errorf("read: got %v, want ErrNoMajority", err)
	}
	victim.endpoint.setPartitioned(false)
	poll.Until(t, "the node to be ready", func() bool { return victim.Ready() == nil })
	if r := do(t, victim.pool, add("c", 1, store.RequestID{})); r[0].Value != quipu.Int(1) {
		t.Errorf("add after reconnecting: got %+v, want value 1", r[0])
	}
}

// TestDeadMember checks that a dead member is listed as dead even by nodes that have restarted since it
// failed. A transfer of leadership to it must be rejected, because each attempt blocks writes.
func TestDeadMember(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, newNetwork(), 3)
	nodes[2].stop()
	for _, m := range nodes[:2] {
		m.stop()
		m.restart(t)
		defer m.stop()
	}
	for _, m := range nodes[:2] {
		poll.Until(t, "n3 to be listed as dead", func() bool { return m.Members()[2].State == "dead" })
	}
	ctx, cancel := context.WithTimeout(t.Context(), poll.Timeout)
	defer cancel()
	if err := nodes[0].TransferLeadership(ctx, "n3"); !errors.Is(err, ErrRejected) {
		t.Errorf("transfer to n3: got %v, want ErrRejected", err)
	}
}

// TestAllAddressesChange checks that the members find each other after all of them restart on new
// addresses.
func TestAllAddressesChange(t *testing.T) {
	t.Parallel()
	net := newNetwork()
	nodes := startCluster(t, net, 3)
	do(t, nodes[0].pool, add("c", 1, store.RequestID{}))
	for _, m := range nodes {
		m.stop()
	}
	for i, m := range nodes {
		addr := "moved " + m.cfg.NodeName
		m.endpoint = net.listen(t, addr)
		m.cfg.Transport, m.cfg.PeerAddr, m.cfg.JoinAddrs = m.endpoint, addr, []string{"moved n1", "moved n2", "moved n3"}
		net.mu.Lock()
		delete(net.nodes, m.cfg.NodeName)
		net.mu.Unlock()
		nodes[i].restart(t)
	}
	poll.Until(t, "all nodes to be ready", func() bool {
		return nodes[0].Ready() == nil && nodes[1].Ready() == nil && nodes[2].Ready() == nil
	})
	if r := do(t, nodes[2].pool, add("c", 1, store.RequestID{})); r[0].Value != quipu.Int(2) {
		t.Errorf("add: got %+v, want value 2", r[0])
	}
	for _, m := range nodes {
		m.stop()
	}
}

// TestRollback checks that a node fails if its data directory is rolled back to an earlier point of
// its latest incarnation.
func TestRollback(t *testing.T) {
	t.Parallel()
	net := newNetwork()
	nodes := startCluster(t, net, 2)
	defer func() {
		for _, m := range nodes {
			m.stop()
		}
	}()
	cfg := clusterConfig("n3", nil, net.listen(t, "n3"))
	cfg.FS = crashFS{newCrashDisk(vfs.NewCrashableMem())}
	failed := make(chan error, 1)
	cfg.Fatal = func(err error) { failed <- err }
	m := net.start(t, cfg, "n1")
	poll.Until(t, "three voters", func() bool {
		return len(nodes[0].pipeline.RaftStatus().Config.Voters[0]) == 3 && m.Ready() == nil
	})
	do(t, m.pool, add("c", 1, store.RequestID{}))
	old := m.cfg.FS.(crashFS).Crash()
	for range 5 {
		do(t, m.pool, add("c", 1, store.RequestID{}))
	}
	m.crash(t)
	m.cfg.FS = crashFS{old.(*crashDisk)}
	m.restart(t)
	if err := <-failed; !errors.Is(err, ErrStaleDataDir) {
		t.Errorf("got fatal error %v, want ErrStaleDataDir", err)
	}
	m.stop()
}

// TestLateSurvivor keeps a node away until neither the others' incarnations nor their logs show the rollback.
func TestLateSurvivor(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, newNetwork(), 3, ignoreFatal, func(c *Config) {
		c.FS = crashFS{newCrashDisk(vfs.NewCrashableMem())}
	})
	restored, survivor := nodes[:2], nodes[2]
	old := []vfs.FS{nodes[0].cfg.FS.(crashFS).Crash(), nodes[1].cfg.FS.(crashFS).Crash()}
	for range 20 { // a crash can lose the commit index of the last entries
		do(t, survivor.pool, add("c", 1, store.RequestID{}))
	}
	for _, m := range nodes {
		m.crash(t)
	}
	for i, m := range restored {
		m.cfg.FS = crashFS{old[i].(*crashDisk)}
	}
	for _, m := range restored {
		m.restart(t)
	}
	lost := survivor.reads.LastApplied()
	poll.Until(t, "the logs to be truncated", func() bool {
		if nodes[0].Ready() == nil {
			do(t, nodes[0].pool, add("other", 1, store.RequestID{}))
		}
		return min(nodes[0].replica.FirstIndex(), nodes[1].replica.FirstIndex()) > lost+10
	})
	for _, m := range restored {
		m.stop()
		m.restart(t)
		defer m.stop()
		poll.Until(t, "a new incarnation", m.cluster.Incarnation.Confirmed)
	}

	survivor.restart(t)
	defer survivor.stop()
	poll.Until(t, "the survivor to fail or catch up", func() bool {
		return survivor.Err() != nil || survivor.Ready() == nil
	})
	if err := survivor.Err(); !errors.Is(err, replica.ErrDiverged) {
		t.Errorf("got error %v, want a divergence", err)
	}
	if applied := survivor.reads.LastApplied(); applied > lost+10 {
		t.Errorf("the survivor has applied entry %d, want it to stay near %d", applied, lost)
	}
}

// TestSoleVoterRolledBack restores a node to a time when it could commit alone. It must stop, and the others must not.
func TestSoleVoterRolledBack(t *testing.T) {
	t.Parallel()
	net := newNetwork()
	first := startCluster(t, net, 1, ignoreFatal, func(c *Config) {
		c.FS = crashFS{newCrashDisk(vfs.NewCrashableMem())}
	})[0]
	old := first.cfg.FS.(crashFS).Crash()
	var last *member
	for _, name := range []string{"n2", "n3"} {
		last = net.start(t, clusterConfig(name, vfs.NewMem(), net.listen(t, name)), "n1")
		defer last.stop()
	}
	poll.Until(t, "three voters", func() bool {
		config := last.pipeline.RaftStatus().Config
		return len(config.Voters[0]) == 3 && len(config.Voters[1]) == 0 && last.Ready() == nil
	})
	first.crash(t)
	first.cfg.FS = crashFS{old.(*crashDisk)}
	first.restart(t)
	defer first.stop()
	poll.Until(t, "only the restored node to fail", func() bool {
		return do(t, last.pool, add("c", 1, store.RequestID{}))[0].Code == quipu.CodeOK && first.Err() != nil
	})
}

// TestLeaderLacksCommittedEntry sends a node the appends of a leader that a rolled-back majority has elected.
func TestLeaderLacksCommittedEntry(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		nodeTerm, leaderTerm, prevIndex, prevTerm, entryTerm int64 // relative to the node's last applied entry
		want                                                 error
	}{
		"continues the log":       {leaderTerm: 1, entryTerm: 1},
		"repeats the entry":       {leaderTerm: 1, prevIndex: -1},
		"deposed leader":          {leaderTerm: -1, prevTerm: -1, entryTerm: -1},
		"deposed later leader":    {nodeTerm: 2, leaderTerm: 1, prevIndex: -1, entryTerm: 1},
		"replaces the entry":      {leaderTerm: 1, prevIndex: -1, entryTerm: 1, want: replica.ErrDiverged},
		"follows a replacement":   {leaderTerm: 1, prevTerm: 1, entryTerm: 1, want: replica.ErrDiverged},
		"continues an older term": {leaderTerm: 1, prevIndex: 9, prevTerm: -1, entryTerm: 1, want: replica.ErrDiverged},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			nodes := startCluster(t, newNetwork(), 3, ignoreFatal)
			for _, m := range nodes {
				m.stop()
			}
			m := nodes[2]
			m.restart(t) // alone, so that it applies no further entry
			defer m.stop()
			poll.Until(t, "the log to be replayed", func() bool {
				return m.reads.LastApplied() == m.pipeline.RaftStatus().GetCommit()
			})
			index, term := m.reads.Applied()
			receive := func(msg *raftpb.Message) {
				msg.From, msg.To = new(nodes[0].id), new(m.id)
				data, _ := proto.Marshal(msg)
				m.Receive(nodes[0].id, cluster.KindRaft, data, false)
			}
			nodeTerm := term + uint64(c.nodeTerm)
			receive(&raftpb.Message{Type: raftpb.MsgHeartbeat.Enum(), Term: &nodeTerm})
			poll.Until(t, "the node to learn its term", func() bool { return m.cluster.Leader.Term() >= nodeTerm })
			receive(&raftpb.Message{
				Type: raftpb.MsgApp.Enum(), Term: new(term + uint64(c.leaderTerm)),
				Index: new(index + uint64(c.prevIndex)), LogTerm: new(term + uint64(c.prevTerm)),
				Entries: []*raftpb.Entry{{Index: new(index + uint64(c.prevIndex) + 1), Term: new(term + uint64(c.entryTerm))}},
			})
			if err, marked := m.Err(), m.replica.Node().Diverged; !errors.Is(err, c.want) || marked != (c.want != nil) {
				t.Errorf("got error %v and mark %t, want error %v", err, marked, c.want)
			}
		})
	}
}

// TestJoinWithLeaderNotInSnapshot checks that a node can join when its snapshot predates the current
// leader's membership.
func TestJoinWithLeaderNotInSnapshot(t *testing.T) {
	t.Parallel()
	net := newNetwork()
	nodes := startCluster(t, net, 3, func(c *Config) { c.LogBytes = 1 << 20 }) // only the first checkpoint is written
	if err := nodes[0].TransferLeadership(t.Context(), "n3"); err != nil {
		t.Fatal(err)
	}
	nodes = append(nodes, net.start(t, clusterConfig("n4", vfs.NewMem(), net.listen(t, "n4")), "n1"))
	poll.Until(t, "n4 to be ready", func() bool { return nodes[3].Ready() == nil })
	for _, m := range nodes {
		m.stop()
	}
}

// TestJoinRejectsMixedClusters checks that Join fails if its addresses belong to different clusters.
func TestJoinRejectsMixedClusters(t *testing.T) {
	t.Parallel()
	net := newNetwork()
	for _, name := range []string{"a", "b"} {
		defer net.start(t, clusterConfig(name, vfs.NewMem(), net.listen(t, name))).stop()
	}
	cfg := clusterConfig("n", vfs.NewMem(), net.listen(t, "n"))
	_, err := Join(t.Context(), cfg, []string{"a", "b"}, false /* bootstrap */)
	if !errors.Is(err, ErrRejected) || !strings.Contains(err.Error(), "different clusters") {
		t.Errorf("Join: got %v, want ErrRejected for different clusters", err)
	}
}

// TestOpenDoesNotConnect checks that a node connects to its peers only at the first tick. During Open
// the store is not yet the transport's handler, so the peers would reject the hello.
func TestOpenDoesNotConnect(t *testing.T) {
	t.Parallel()
	net := newNetwork()
	nodes := startCluster(t, net, 3)
	defer nodes[0].stop()
	defer nodes[1].stop()
	m := nodes[2]
	m.stop()
	m.endpoint = net.listen(t, m.cfg.PeerAddr) // a new endpoint; the old one still delivers to the closed store
	m.cfg.Transport, m.cfg.TickInterval, m.cfg.Background = m.endpoint, time.Hour, nil
	s := open(t, m.cfg)
	defer s.Close()
	peers := func() int {
		net.mu.Lock()
		defer net.mu.Unlock()
		return len(m.endpoint.peers)
	}
	if n := peers(); n != 0 {
		t.Errorf("after Open: got %d peers, want 0", n)
	}
	s.ticker.step()
	if n := peers(); n != 2 {
		t.Errorf("after the first tick: got %d peers, want 2", n)
	}
}

// TestFailureAbortsReads checks that both pending and later reads fail once the store has failed.
func TestFailureAbortsReads(t *testing.T) {
	t.Parallel()
	net := newNetwork()
	nodes := startCluster(t, net, 3, func(c *Config) { c.Fatal = func(error) {} })
	for _, m := range nodes {
		defer m.stop()
	}
	nodes[2].setPartitionedAndDrain(true)
	results := make(chan error, 2)
	wait := func() { nodes[2].WhenCurrent(time.Hour, func(err error) { results <- err }) }
	wait()
	nodes[2].lifecycle.Fail(errors.New("injected failure"))
	wait()
	for range 2 {
		if err := <-results; !errors.Is(err, quipu.ErrNotReady) {
			t.Errorf("read: got %v, want ErrNotReady", err)
		}
	}
}

// TestSnapshotResetsLeader checks that installing a snapshot clears the known leader. Otherwise a node
// that is partitioned right afterwards would never start to reject writes.
func TestSnapshotResetsLeader(t *testing.T) {
	t.Parallel()
	net := newNetwork()
	nodes := startCluster(t, net, 3)
	defer func() {
		for _, m := range nodes {
			m.stop()
		}
	}()
	source, follower := nodes[0], nodes[2]
	follower.endpoint.setPartitioned(true)
	poll.Until(t, "the majority to have a leader", func() bool { return leaderIndex(nodes[:2]) >= 0 })
	poll.Until(t, "the node to lose its leader", func() bool { return follower.cluster.Leader.ID() == 0 })
	do(t, source.pool, add("c", 1, store.RequestID{}))
	if err := source.checkpoints.Checkpoint(); err != nil {
		t.Fatal(err)
	}
	index, term, err := source.replica.Current().Ledger.Snapshot("snapshot")
	if err != nil {
		t.Fatal(err)
	}
	path, err := follower.replica.Dir().NewState()
	if err != nil {
		t.Fatal(err)
	}
	if ok, err := vfs.Clone(source.cfg.FS, follower.cfg.FS, "snapshot", path, vfs.CloneSync); !ok || err != nil {
		t.Fatalf("copy snapshot: got %v, %v; want true, nil", ok, err)
	}

	follower.cluster.Leader.Set(source.id, false /* isSelf */) // pretend that the leader is still known
	if err := follower.installSnapshot(path, index, term); err != nil {
		t.Fatal(err)
	}
	if follower.cluster.Leader.ID() != 0 {
		t.Error("the node still has a leader after installing a snapshot")
	}
}

// TestSoleVoterReadsLearnerWrites checks that reads on a sole voter wait for a write that a learner
// has already applied and acknowledged.
func TestSoleVoterReadsLearnerWrites(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, newNetwork(), 2)
	voter, learner := nodes[0], nodes[1]
	defer func() {
		for _, m := range nodes {
			m.stop()
		}
	}()
	do(t, voter.pool, add("c", 1, store.RequestID{}))
	get := []store.Op{{Kind: store.OpGet, Tenant: quipu.DefaultTenant, Name: "c"}}
	resume := pipeline.PauseAppliesForTest(voter.pipeline)
	if r := do(t, learner.pool, add("c", 1, store.RequestID{})); r[0].Value != quipu.Int(2) {
		t.Errorf("add: got %+v, want value 2", r[0])
	}
	results := make([]store.Result, 1)
	if voter.TryRead(get, results) && results[0].Value != quipu.Int(2) {
		t.Errorf("TryRead: got %d, want 2", results[0].Value.Floor())
	}
	read := make(chan int64, 1)
	voter.WhenCurrent(time.Minute, func(err error) {
		results := make([]store.Result, 1)
		if err != nil || !voter.local.TryRead(get, results) {
			t.Errorf("read after WhenCurrent failed: %v", err)
		}
		read <- results[0].Value.Floor()
	})
	resume()
	if value := <-read; value != 2 {
		t.Errorf("read after WhenCurrent: got %d, want 2", value)
	}
}

// TestNoBootstrapAfterLeave checks that a node that is waiting to rejoin does not bootstrap a new
// cluster, in which its clients would find all counters at zero.
func TestNoBootstrapAfterLeave(t *testing.T) {
	fs := vfs.NewMem()
	d, err := datadir.Open("data", datadir.Options{FS: fs, NodeName: "n"})
	if err != nil {
		t.Fatal(err)
	}
	err = errors.Join(d.Init(datadir.NewID(), 2), d.MarkReady(), d.SetPeers([]string{"other"}, false),
		d.Leave(), d.Close())
	if err != nil {
		t.Fatal(err)
	}
	if s, err := Open(testConfig(fs)); err == nil {
		t.Errorf("Open bootstrapped a new cluster: %+v", s.replica.Node())
		s.Close()
	}
}

// TestRebuildInTwoNodeCluster checks that after a crash the learner can be rebuilt, but the sole voter
// cannot.
func TestRebuildInTwoNodeCluster(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, newNetwork(), 2, func(c *Config) { c.Dir, c.FS = t.TempDir(), nil })
	for i, m := range nodes {
		poll.Until(t, "the peer to be recorded in the data directory", func() bool {
			node := m.replica.Node()
			return len(node.Peers) == 1 && node.NeededForQuorum == (i == 0)
		})
	}
	for _, m := range nodes {
		m.pool.Close()
		if err := KillForTest(m.Store); err != nil {
			t.Fatal(err)
		}
	}
	if err := Rebuild(nodes[0].cfg.Dir, "n1"); !errors.Is(err, ErrRejected) {
		t.Errorf("Rebuild of the voter: got %v, want ErrRejected", err)
	}
	if err := Rebuild(nodes[1].cfg.Dir, "n2"); err != nil {
		t.Errorf("Rebuild of the learner: %v", err)
	}
}
