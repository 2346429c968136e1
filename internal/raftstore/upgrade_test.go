package raftstore

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/ledger/backupfile"
	"github.com/quipudb/quipu/internal/ledger/format"
	"github.com/quipudb/quipu/internal/raftstore/cluster"
	"github.com/quipudb/quipu/internal/raftstore/datadir"
	"github.com/quipudb/quipu/internal/raftstore/wal"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/nextrelease"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

// A switch between releases affects the whole process, so the tests that make one are not parallel. The end-to-end
// tests run both releases at once.

const oldVersion, newVersion = store.LatestVersion, store.LatestVersion + 1

var (
	addOne = add("n", 1, store.RequestID{})
	// newFeature needs the ledger version of package nextrelease.
	newFeature = store.Op{Kind: store.OpAddField, Tenant: quipu.DefaultTenant, Name: "views", Member: "home"}
)

// useNextRelease calls f with the next release.
func useNextRelease(f func()) {
	defer nextrelease.Enable()()
	f()
}

// expectRun starts a single node, and calls before unless it is nil. It then checks the code of newFeature, and the
// result of an add in the same submission.
func expectRun(t *testing.T, cfg Config, before func(*Store), code quipu.Code, count int64) {
	t.Helper()
	s := open(t, cfg)
	defer s.Close()
	p := newPool(t, s)
	defer p.Close()
	if before != nil {
		before(s)
	}
	if r := do(t, p, newFeature, addOne); r[0].Code != code || r[1].Value != quipu.Int(count) {
		t.Fatalf("got %v and the count %v, want %v and %d", r[0].Code, r[1].Value, code, count)
	}
}

func TestUpgradeOfSingleNode(t *testing.T) {
	cfg := testConfig(vfs.NewMem())
	finish := func(s *Store) {
		if err := s.FinishUpgrade(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	expectRun(t, cfg, finish, quipu.CodeOK, 1)
	useNextRelease(func() { expectRun(t, cfg, nil, quipu.CodeUpgradeUnfinished, 2) })
	expectRun(t, cfg, nil, quipu.CodeOK, 3)

	useNextRelease(func() { expectRun(t, cfg, finish, quipu.CodeOK, 4) })
	_, openErr := Open(cfg)
	_, verifyErr := Verify(cfg.FS, cfg.Dir)
	for _, err := range []error{openErr, verifyErr} {
		if !errors.Is(err, store.ErrIncompatible) || errors.Is(err, ErrCorrupt) {
			t.Errorf("the old release got %v, want only %v", err, store.ErrIncompatible)
		}
	}
	useNextRelease(func() { expectRun(t, cfg, finish, quipu.CodeOK, 5) })
}

func TestOnlyNewClusterStartsAtLatestVersion(t *testing.T) {
	restore := func(backup []byte) (Config, error) {
		cfg := testConfig(nil)
		cfg.FS, cfg.Dir = wal.DiskFS(), filepath.Join(t.TempDir(), "data")
		_, err := Restore(t.Context(), bytes.NewReader(backup), cfg.Dir, cfg.NodeName, backupfile.RestoreOptions{})
		return cfg, err
	}
	unused := testConfig(vfs.NewMem())
	open(t, unused).Close()
	oldBackup := smallBackup(t)
	var newBackup []byte
	useNextRelease(func() {
		expectRun(t, testConfig(vfs.NewMem()), nil, quipu.CodeOK, 1)
		expectRun(t, unused, nil, quipu.CodeUpgradeUnfinished, 1)
		restored, err := restore(oldBackup)
		if err != nil {
			t.Fatal(err)
		}
		s := open(t, restored)
		defer s.Close()
		if got := s.LedgerVersion(); got != oldVersion {
			t.Errorf("got version %d after a restore, want %d", got, oldVersion)
		}
		newBackup = smallBackup(t)
	})
	if _, err := restore(newBackup); !errors.Is(err, store.ErrIncompatible) || errors.Is(err, backupfile.ErrInvalid) {
		t.Errorf("the old release restored a new backup with %v, want only %v", err, store.ErrIncompatible)
	}
}

// otherRelease makes a node announce another format.MaxVersion in its hellos.
type otherRelease struct {
	*Store
	version uint64
}

func (o otherRelease) Hello(to uint64) []byte {
	var hello map[string]json.RawMessage
	json.Unmarshal(o.Store.Hello(to), &hello)
	hello["version"], _ = json.Marshal(o.version)
	data, _ := json.Marshal(hello)
	return data
}

// stopAll also waits for the last handshakes, which read format.MaxVersion. A test may then switch between releases.
func stopAll(nodes []*member) {
	for _, m := range nodes {
		m.stop()
	}
	for _, m := range nodes {
		m.endpoint.drain()
	}
}

func (m *member) maxVersionOf(other *member) uint64 {
	members := m.Members()
	return members[slices.IndexFunc(members, func(x Member) bool { return x.ID == other.id })].MaxLedgerVersion
}

// announce makes m announce a version, and waits until the other nodes have it.
func announce(t *testing.T, nodes []*member, m *member, version uint64) {
	m.endpoint.serve(otherRelease{m.Store, version})
	for _, other := range nodes {
		poll.Until(t, "the hello", func() bool { return other == m || other.maxVersionOf(m) == version })
	}
}

// follower waits for a leader, and returns another node.
func follower(t *testing.T, nodes []*member) *member {
	var i int
	poll.Until(t, "a leader", func() bool { i = leaderIndex(nodes); return i >= 0 })
	return membersExcept(nodes, i)[0]
}

func TestUpgradeOfCluster(t *testing.T) {
	nodes := startCluster(t, newNetwork(), 3, func(cfg *Config) { cfg.Fatal = func(error) {} })
	stopAll(nodes)
	t.Cleanup(nextrelease.Enable())
	for _, m := range nodes {
		m.restart(t)
	}
	defer stopAll(nodes)
	for _, m := range nodes {
		poll.UntilNoError(t, "the restart", m.Ready)
	}

	old := follower(t, nodes)
	announce(t, nodes, old, oldVersion)
	old.endpoint.setPartitioned(true)
	current := nodes[0]
	if current == old {
		current = nodes[1]
	}
	if err := current.FinishUpgrade(t.Context()); !errors.Is(err, ErrRejected) ||
		!strings.Contains(err.Error(), `node "`+old.cfg.NodeName) {
		t.Fatalf("got %v, want a rejection that names node %s", err, old.cfg.NodeName)
	}

	// A node that has missed the end of the upgrade must not tell a client that it is unfinished.
	old.endpoint.setPartitioned(false)
	announce(t, nodes, old, newVersion)
	old.endpoint.setPartitioned(true)
	if err := current.FinishUpgrade(t.Context()); err != nil {
		t.Fatal(err)
	}
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	if err := old.Load(canceled, []store.Op{newFeature}); err == nil || errors.Is(err, quipu.ErrUpgradeUnfinished) {
		t.Errorf("a node that is cut off got %v, want a temporary error", err)
	}

	// The node returns with the old release.
	old.endpoint.serve(otherRelease{old.Store, oldVersion})
	old.endpoint.setPartitioned(false)
	poll.Until(t, "the old node to stop", func() bool { return errors.Is(old.Err(), store.ErrIncompatible) })
	if r := do(t, current.pool, newFeature)[0]; r.Code != quipu.CodeOK {
		t.Errorf("got %v after the upgrade, want ok", r.Code)
	}
}

// TestMissedRestart checks that a node does not vouch for the release of a member that has restarted behind its back.
func TestMissedRestart(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, newNetwork(), 3)
	defer stopAll(nodes)
	observer, restarted := nodes[1], nodes[2]
	poll.Until(t, "the hello", func() bool { return observer.maxVersionOf(restarted) == format.MaxVersion })
	observer.endpoint.setPartitioned(true)
	restarted.stop()
	restarted.restart(t)
	poll.Until(t, "the restart", func() bool { return restarted.Ready() == nil })
	restarted.stop()
	observer.endpoint.setPartitioned(false)
	poll.Until(t, "the version to be unknown", func() bool { return observer.maxVersionOf(restarted) == 0 })
}

func TestIncompatibleJoin(t *testing.T) {
	t.Parallel()
	net := newNetwork()
	nodes := startCluster(t, net, 1)
	defer stopAll(nodes)
	for version, want := range map[uint64]string{
		format.MaxVersion - 1: "at most version", format.MaxVersion + 2: "stop all nodes",
	} {
		r := nodes[0].admin.execute(t.Context(), cluster.Command{
			Action: cluster.ActionJoin, Name: "other", Peer: "other", JoinKey: datadir.NewID(), Version: version,
		})
		if r.State != cluster.StateRejected || !strings.Contains(r.Reason, want) {
			t.Errorf("got %+v for version %d, want a rejection with %q", r, version, want)
		}
	}
}

// TestDistantRelease checks that one node of a distant release is refused, and that two make the third stop.
func TestDistantRelease(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, newNetwork(), 3, func(cfg *Config) { cfg.Fatal = func(error) {} })
	defer stopAll(nodes)
	observer := nodes[0]
	for i, m := range nodes[1:] {
		if err := observer.Err(); err != nil {
			t.Fatalf("got %v after %d refusals, want a running node", err, i)
		}
		_, err := observer.HandleHello(otherRelease{m.Store, format.MaxVersion + 2}.Hello(observer.id))
		if err == nil || !strings.Contains(err.Error(), "stop all nodes") {
			t.Fatalf("got %v, want a refusal with its remedy", err)
		}
	}
	if err := observer.Err(); !errors.Is(err, store.ErrIncompatible) {
		t.Errorf("got %v without a possible majority, want %v", err, store.ErrIncompatible)
	}
}

// TestReadyNamesDistantRelease checks the reason that a node gives if the leader may be a peer that it refuses.
func TestReadyNamesDistantRelease(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, newNetwork(), 3)
	observer := nodes[0]
	defer stopAll(nodes[:1])
	hello := otherRelease{nodes[1].Store, format.MaxVersion + 2}.Hello(observer.id)
	stopAll(nodes[1:])
	poll.Until(t, "the release as the reason for not being ready", func() bool {
		if _, err := observer.HandleHello(hello); err == nil {
			t.Fatal("got no error, want a refusal")
		}
		err := observer.Ready()
		return err != nil && strings.Contains(err.Error(), "stop all nodes")
	})
}

func TestLeaderDropsEntriesThatItCannotApply(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, newNetwork(), 2) // the second is a learner, so the first stays the leader
	defer stopAll(nodes)
	leader, newer := nodes[0], nodes[1]
	announce(t, nodes, newer, newVersion)

	var b store.Batch
	b.Reset()
	b.Add(&store.Op{Kind: 200, Tenant: "t", Name: "n"}, 0, false /* coalesce */)
	otherFormat := format.AppendEntry(nil, &format.Entry{Type: format.EntryTime})
	otherFormat[0]++
	before := leader.replica.Current().Log.LastIndex()
	for _, entry := range [][]byte{
		otherFormat,
		format.AppendEntry(nil, &format.Entry{Type: format.EntryVersion, Version: newVersion}),
		format.AppendEntry(nil, &format.Entry{Type: format.EntryBatch, Batch: &b}),
	} {
		newer.endpoint.Send(leader.id, cluster.KindForward, entry)
	}
	if r := do(t, newer.pool, addOne)[0]; r.Code != quipu.CodeOK {
		t.Fatalf("got %v, want ok", r.Code)
	}
	log := leader.replica.Current().Log
	entries, err := log.Entries(before+1, log.LastIndex()+1, 1<<20)
	for _, e := range entries {
		err = errors.Join(err, format.CheckEntry(e.Data))
	}
	if err != nil {
		t.Errorf("the log has entries that the leader cannot apply: %v", err)
	}
}

// disagreeingEntry returns a next entry for s that looks as if the earlier entries had other results for its writer.
func disagreeingEntry(s *Store) wal.Entry {
	index, term := s.replica.Current().Ledger.Applied()
	e := format.Entry{
		Type: format.EntryBatch, Batch: new(store.Batch), Incarnation: s.cluster.Incarnation.UID(), Sequence: 1,
		Evaluated: format.Position{Index: index + 1, Term: term, Checksum: 1},
	}
	return wal.Entry{Index: index + 1, Term: term, Data: format.AppendEntry(nil, &e)}
}

// TestReplayWithOtherResults checks that a build with other rules stops, instead of skipping acknowledged batches.
func TestReplayWithOtherResults(t *testing.T) {
	t.Parallel()
	cfg := testConfig(vfs.NewMem())
	s := open(t, cfg)
	entry, dir := disagreeingEntry(s), s.replica.Dir().WAL()
	s.Close()
	log, err := wal.Open(dir, wal.Options{FS: cfg.FS, SegmentBytes: cfg.SegmentBytes})
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(log.Append(log.State(), []wal.Entry{entry}), log.Close()); err != nil {
		t.Fatal(err)
	}
	cfg.Fatal = func(error) {}
	if _, err := Open(cfg); !errors.Is(err, store.ErrIncompatible) {
		t.Errorf("got %v, want %v", err, store.ErrIncompatible)
	}
}

// TestLeaderWithOtherResults checks that the entry of a diverged leader stops no member, even at its next start.
func TestLeaderWithOtherResults(t *testing.T) {
	t.Parallel()
	s := open(t, testConfig(vfs.NewMem()))
	defer s.Close()
	entry := disagreeingEntry(s)
	s.cluster.Router.ProposeIdempotent(entry.Data)
	s.pipeline.Drain()
	poll.Until(t, "a checkpoint of the entry", func() bool { return s.replica.CheckpointIndex() >= entry.Index })
	if err := s.Ready(); err != nil {
		t.Error(err)
	}
}
