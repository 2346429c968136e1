package raftstore

import (
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store/raftstore/datadir"
)

// TestCutOff: a node that reaches no majority refuses writes and reads in time,
// says why, and has applied nothing of them when it is back.
func TestCutOff(t *testing.T) {
	net := newNetwork()
	ms := founded(t, net, 3, func(c *Config) { c.Deadline = time.Second })
	defer func() {
		for _, m := range ms {
			m.stop()
		}
	}()
	lone := ms[2]
	cut := func(cut bool) {
		net.mu.Lock()
		lone.port.cut = cut
		net.mu.Unlock()
	}
	cut(true)
	eventually(t, "it knows no leader", func() bool { return lone.leader.id.Load() == 0 })
	if r := do(t, lone.pool, add("c", 1, quipu.RequestID{})); r[0].Code != quipu.CodeNoMajority {
		t.Errorf("a write: %v", r[0].Code)
	}
	results := make([]quipu.Result, 1)
	read := []quipu.Op{{Kind: quipu.KindGet, Tenant: quipu.DefaultTenant, Name: "c"}}
	if err := lone.pool.Read(t.Context(), read, results); !errors.Is(err, quipu.ErrNoMajority) {
		t.Errorf("a read: %v", err)
	}
	cut(false)
	eventually(t, "it serves again", func() bool { return lone.Ready() == nil })
	if r := do(t, lone.pool, add("c", 1, quipu.RequestID{})); r[0].Value != 1 {
		t.Errorf("the first add that was not refused: %+v", r[0])
	}
}

// TestAllMoved: members that all have other addresses than before find each other.
func TestAllMoved(t *testing.T) {
	net := newNetwork()
	ms := founded(t, net, 3)
	do(t, ms[0].pool, add("c", 1, quipu.RequestID{}))
	for _, m := range ms {
		m.stop()
	}
	for i, m := range ms {
		addr := "moved " + m.cfg.NodeName
		m.port = net.join(t, addr)
		m.cfg.Transport, m.cfg.PeerAddr, m.cfg.Others = m.port, addr, []string{"moved n1", "moved n2", "moved n3"}
		net.mu.Lock()
		delete(net.nodes, m.cfg.NodeName)
		net.mu.Unlock()
		ms[i].restart(t)
	}
	eventually(t, "all are ready", func() bool { return ms[0].Ready() == nil && ms[1].Ready() == nil && ms[2].Ready() == nil })
	if r := do(t, ms[2].pool, add("c", 1, quipu.RequestID{})); r[0].Value != 2 {
		t.Errorf("add: %+v", r[0])
	}
	for _, m := range ms {
		m.stop()
	}
}

// TestRollback: an old state of a node's folder that knows the node's last start,
// but not all that it has acknowledged since, is refused.
func TestRollback(t *testing.T) {
	net := newNetwork()
	ms := founded(t, net, 2)
	defer func() {
		for _, m := range ms {
			m.stop()
		}
	}()
	cfg := clusterConfig("n3", nil, net.join(t, "n3"))
	cfg.FS = crashing{newCrashDisk(vfs.NewCrashableMem())}
	failed := make(chan error, 1)
	cfg.Fatal = func(err error) { failed <- err }
	m := net.start(t, cfg, "n1")
	eventually(t, "three vote", func() bool { return len(ms[0].replica.raftStatus().Config.Voters[0]) == 3 && m.Ready() == nil })
	do(t, m.pool, add("c", 1, quipu.RequestID{}))
	old := m.cfg.FS.(crashing).Crash()
	for range 5 {
		do(t, m.pool, add("c", 1, quipu.RequestID{}))
	}
	m.crash(t)
	m.cfg.FS = crashing{old.(*crashDisk)}
	m.restart(t)
	if err := <-failed; !errors.Is(err, ErrCopy) {
		t.Errorf("it ended with %v", err)
	}
	m.stop()
}

// TestJoinUnderLaterLeader: a node joins though the leader is one of whom the
// snapshot that it gets does not tell.
func TestJoinUnderLaterLeader(t *testing.T) {
	net := newNetwork()
	ms := founded(t, net, 3, func(c *Config) { c.LogBytes = 1 << 20 }) // no checkpoint but the first
	if err := ms[0].Lead(t.Context(), "n3"); err != nil {
		t.Fatal(err)
	}
	ms = append(ms, net.start(t, clusterConfig("n4", vfs.NewMem(), net.join(t, "n4")), "n1"))
	eventually(t, "n4 serves", func() bool { return ms[3].Ready() == nil })
	for _, m := range ms {
		m.stop()
	}
}

// TestEnterRefused: a node joins nothing if the addresses it was given belong to
// two clusters.
func TestEnterRefused(t *testing.T) {
	net := newNetwork()
	for _, name := range []string{"a", "b"} {
		defer net.start(t, clusterConfig(name, vfs.NewMem(), net.join(t, name))).stop()
	}
	cfg := clusterConfig("n", vfs.NewMem(), net.join(t, "n"))
	if _, err := Enter(t.Context(), cfg, []string{"a", "b"}, false); !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), "different clusters") {
		t.Errorf("%v", err)
	}
}

// TestConnectLate: a node that starts anew connects to no one before whoever opens
// it can have made it the transport's handler: else the first hello would not be
// its own, and be refused.
func TestConnectLate(t *testing.T) {
	net := newNetwork()
	ms := founded(t, net, 3)
	defer ms[0].stop()
	defer ms[1].stop()
	m := ms[2]
	m.stop()
	m.port = net.join(t, m.cfg.PeerAddr) // its own: others still greet the former store through the old one
	m.cfg.Transport, m.cfg.TickEvery, m.cfg.Background = m.port, time.Hour, nil
	s := open(t, m.cfg)
	defer s.Close()
	peers := func() int {
		net.mu.Lock()
		defer net.mu.Unlock()
		return len(m.port.peers)
	}
	if n := peers(); n != 0 {
		t.Errorf("it connects to %d members while it is being opened", n)
	}
	s.ticker.step()
	if n := peers(); n != 2 {
		t.Errorf("it connects to %d members, want 2", n)
	}
}

// TestFailureEndsReads: who waits for a read is told when the store fails, and who
// comes later, too.
func TestFailureEndsReads(t *testing.T) {
	net := newNetwork()
	ms := founded(t, net, 3, func(c *Config) { c.Fatal = func(error) {} })
	for _, m := range ms {
		defer m.stop()
	}
	ms[2].cutOff(true)
	told := make(chan error, 2)
	wait := func() { ms[2].WhenCurrent(time.Hour, func(err error) { told <- err }) }
	wait()
	ms[2].lifecycle.fail(errors.New("as the test wants it"))
	wait()
	for range 2 {
		if err := <-told; !errors.Is(err, quipu.ErrNotReady) {
			t.Errorf("a read ended with %v", err)
		}
	}
}

// TestSnapshotWithoutLeader: a node that is cut off right after it took a snapshot knows that it
// has no leader, and refuses as not applied.
func TestSnapshotWithoutLeader(t *testing.T) {
	net := newNetwork()
	ms := founded(t, net, 3)
	defer func() {
		for _, m := range ms {
			m.stop()
		}
	}()
	from, far := ms[0], ms[2]
	net.mu.Lock()
	far.port.cut = true
	net.mu.Unlock()
	eventually(t, "the others have a leader", func() bool { return leaderOf(ms[:2]) >= 0 })
	eventually(t, "it has lost its leader", func() bool { return far.leader.id.Load() == 0 })
	do(t, from.pool, add("c", 1, quipu.RequestID{}))
	if err := from.checkpoints.checkpoint(); err != nil {
		t.Fatal(err)
	}
	index, term, err := from.replica.ledger.Snapshot("snapshot")
	if err != nil {
		t.Fatal(err)
	}
	path, err := far.replica.dir.NewState()
	if err != nil {
		t.Fatal(err)
	}
	if ok, err := vfs.Clone(from.cfg.FS, far.cfg.FS, "snapshot", path, vfs.CloneSync); !ok || err != nil {
		t.Fatal(ok, err)
	}

	far.leader.id.Store(from.id) // as if it still heard one
	far.leader.lostAt.Store(nil)
	if err := far.install(path, index, term); err != nil {
		t.Fatal(err)
	}
	if far.leader.lostAt.Load() == nil {
		t.Error("it does not know that it has no leader")
	}
}

// TestReadBehindLearner: a member that does not vote may answer an operation before the only
// voter has applied it. Reads of that one wait for it.
func TestReadBehindLearner(t *testing.T) {
	ms := founded(t, newNetwork(), 2)
	voter, learner := ms[0], ms[1]
	defer func() {
		for _, m := range ms {
			m.stop()
		}
	}()
	do(t, voter.pool, add("c", 1, quipu.RequestID{}))
	get := []quipu.Op{{Kind: quipu.KindGet, Tenant: quipu.DefaultTenant, Name: "c"}}
	eventually(t, "the voter has nothing to apply", voter.pipeline.applier.queue.enter) // and applies nothing from now on
	if r := do(t, learner.pool, add("c", 1, quipu.RequestID{})); r[0].Value != 2 {
		t.Errorf("add: %+v", r[0])
	}
	results := make([]quipu.Result, 1)
	if voter.TryRead(get, results) && results[0].Value != 2 {
		t.Errorf("after an add that was answered with 2 a read finds %d", results[0].Value)
	}
	read := make(chan int64, 1)
	voter.WhenCurrent(time.Minute, func(err error) {
		results := make([]quipu.Result, 1)
		if err != nil || !voter.local.TryRead(get, results) {
			t.Errorf("no read: %v", err)
		}
		read <- results[0].Value
	})
	voter.pipeline.applier.queue.finish()
	voter.pipeline.wake()
	if value := <-read; value != 2 {
		t.Errorf("after an add that was answered with 2 a read that waited finds %d", value)
	}
}

// TestNoClusterAfterLeaving: a node that has left its cluster to join again founds none when it
// is started without the others: its clients would find all counters at zero.
func TestNoClusterAfterLeaving(t *testing.T) {
	fs := vfs.NewMem()
	d, err := datadir.Open("data", datadir.Options{FS: fs, NodeName: "n"})
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(d.Make(datadir.NewID(), 2), d.MarkReady(), d.SetPeers([]string{"other"}, false), d.Leave(), d.Close()); err != nil {
		t.Fatal(err)
	}
	if s, err := Open(testConfig(fs)); err == nil {
		t.Errorf("it is a cluster of its own: %+v", s.replica.node())
		s.Close()
	}
}

// TestRebuildOfTwo: of two nodes only the one without a vote can get all from the other, also when it has crashed.
func TestRebuildOfTwo(t *testing.T) {
	ms := founded(t, newNetwork(), 2, func(c *Config) { c.Dir, c.FS = t.TempDir(), nil })
	for i, m := range ms {
		eventually(t, "the folder knows the other node", func() bool { return len(m.replica.node().Peers) == 1 && m.replica.node().Needed == (i == 0) })
	}
	var left [2]string // what a crash leaves
	for i, m := range ms {
		left[i] = t.TempDir()
		if err := os.CopyFS(left[i], os.DirFS(m.cfg.Dir)); err != nil {
			t.Fatal(err)
		}
		defer m.stop()
	}
	if err := Rebuild(left[0], "n1"); !errors.Is(err, ErrRefused) {
		t.Errorf("the only voter is emptied: %v", err)
	}
	if err := Rebuild(left[1], "n2"); err != nil {
		t.Errorf("the other one: %v", err)
	}
}

// TestSnapshotAskedForTwice: a member that asks again, since the answer to its first request took
// long, can go on with either answer.
func TestSnapshotAskedForTwice(t *testing.T) {
	s := open(t, testConfig(vfs.NewMem()))
	defer s.Close()
	if err := s.checkpoints.checkpoint(); err != nil {
		t.Fatal(err)
	}
	var heads [2]*chunk
	for i := range heads {
		var err error
		if heads[i], _, err = s.server.answer(2, fetchRequest{}, time.Now()); err != nil {
			t.Fatal(err)
		}
	}
	for i, head := range heads {
		c, _, err := s.server.answer(2, fetchRequest{Session: head.Session}, time.Now())
		if err != nil || c.Gone {
			t.Errorf("answer %d: the snapshot is gone: %v, %v", i+1, c, err)
		}
	}
	if next, _, err := s.server.answer(2, fetchRequest{}, time.Now()); err != nil || next.Session == heads[1].Session {
		t.Errorf("who begins anew gets what it had begun with: %v, %v", next, err)
	}
}

// TestNextQuestion: who ends reads, and asks for those that came meanwhile, also has the question put. Nobody
// else may come for long.
func TestNextQuestion(t *testing.T) {
	s := open(t, testConfig(vfs.NewMem()))
	defer s.Close()
	ended := make(chan error, 2)
	done := func(err error) { ended <- err }
	until := time.Now().Add(time.Minute)
	s.reads.mu.Lock()
	s.reads.known = []*read{{until: until, done: done}}
	s.reads.next = []*read{{until: until, done: done}}
	s.reads.mu.Unlock()
	s.pipeline.drive()
	for range 2 {
		select {
		case err := <-ended:
			if err != nil {
				t.Error(err)
			}
		default:
			t.Fatal("a read waits for whoever comes next")
		}
	}
}
