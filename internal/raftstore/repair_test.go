package raftstore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/raftstore/cluster"
	"github.com/quipudb/quipu/internal/raftstore/datadir"
	"github.com/quipudb/quipu/internal/raftstore/health"
	"github.com/quipudb/quipu/internal/raftstore/replica"
	"github.com/quipudb/quipu/internal/raftstore/wal"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/mutant"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

func TestMutantsApply(t *testing.T) { mutant.CheckApply(t) }

// ignoreFatal lets a test read a store's failure from Store.Err.
func ignoreFatal(cfg *Config) { cfg.Fatal = func(error) {} }

// saveColdData writes counters that no later operation reads, and checkpoints them.
func saveColdData(t *testing.T, s *Store) {
	t.Helper()
	p := newPool(t, s)
	defer p.Close()
	mustDo(t, p, secretOps(store.OpAdd, nil)...)
	if err := errors.Join(s.reads.Wait(t.Context()), s.checkpoints.Checkpoint()); err != nil {
		t.Fatal(err)
	}
}

// flipBit flips a bit in the middle of the largest sstable in dir, which opening the state does not read.
func flipBit(t *testing.T, fs vfs.FS, dir string) {
	t.Helper()
	path, size := "", int64(0)
	for _, table := range sstables(t, fs, dir) {
		if info, err := fs.Stat(table); err == nil && info.Size() > size {
			path, size = table, info.Size()
		}
	}
	f, err := fs.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		t.Fatal(err)
	}
	b := make([]byte, 1)
	_, readErr := f.ReadAt(b, size/2)
	_, writeErr := f.WriteAt([]byte{b[0] ^ 4}, size/2)
	if err := errors.Join(readErr, writeErr, f.Close()); err != nil {
		t.Fatal(err)
	}
}

func rareCheckpoints(cfg *Config) { cfg.LogBytes, cfg.CheckpointBytes = 1<<30, 1<<30 }

// TestCorruptSnapshotIsRejected checks that a new member does not install a corrupt snapshot, and that the
// sender learns of its corruption.
func TestCorruptSnapshotIsRejected(t *testing.T) {
	t.Parallel()
	net := newNetwork()
	first := startCluster(t, net, 1, rareCheckpoints)[0]
	defer first.stop()
	saveColdData(t, first.Store)
	flipBit(t, first.cfg.FS, stateDir(first.Store))
	cfg := clusterConfig("n2", vfs.NewMem(), net.listen(t, "n2"))
	ignoreFatal(&cfg)
	second := net.start(t, cfg, "n1")
	defer second.stop()
	poll.Until(t, "the end of the transfer", func() bool { return first.Stats().Corrupt || second.Stats().Snapshots > 0 })
	if n := second.Stats().Snapshots; n > 0 {
		t.Errorf("the new member installed %d snapshots, want 0", n)
	}
}

// TestCorruptStateIsNotCopied checks that a backup and a recovery fail if an sstable is corrupt.
func TestCorruptStateIsNotCopied(t *testing.T) {
	t.Parallel()
	cfg := Config{Dir: t.TempDir(), NodeName: "n", SegmentBytes: 64 << 10, MinFreeSpaceBytes: 1}
	ignoreFatal(&cfg)
	s := open(t, cfg)
	saveColdData(t, s)
	flipBit(t, vfs.Default, stateDir(s))
	if err := s.Backup(t.Context(), io.Discard, "" /* id */); !errors.Is(err, ErrCorrupt) || !s.Stats().Corrupt {
		t.Errorf("Backup: got %v, want ErrCorrupt and a node that knows of it", err)
	}
	s.Close()
	to := filepath.Join(t.TempDir(), "recovered")
	if _, err := Recover(cfg.Dir, to, "n"); !errors.Is(err, ErrCorrupt) || datadir.HasNodeData(to) {
		t.Errorf("Recover: got %v, want ErrCorrupt and no data directory", err)
	}
}

// TestRepairNeedsHealthyMajority checks that a corrupt node keeps voting while another voter is down, and
// stops for its repair once that voter is back.
func TestRepairNeedsHealthyMajority(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, newNetwork(), 3, ignoreFatal)
	for _, m := range nodes {
		defer m.stop()
	}
	healthy, corrupt, down := nodes[0], nodes[1], nodes[2]
	down.endpoint.setPartitioned(true)
	poll.Until(t, "the absence to be noticed", func() bool {
		return healthy.prober.MajorityDelay(corrupt.id) > maxRepairDelay &&
			healthy.TransferLeadership(t.Context(), "n1") == nil
	})
	request := cluster.Command{Action: cluster.ActionRepair, Name: "n2", Member: corrupt.id}
	if r := corrupt.admin.execute(t.Context(), request); r.State != cluster.StatePending {
		t.Fatalf("repair without a majority: got %+v, want it to be pending", r)
	}
	corrupt.repair.report(&wal.CorruptionError{File: "segment"})
	mustDo(t, healthy.pool, add("c", 1, store.RequestID{}))

	down.endpoint.setPartitioned(false)
	poll.Until(t, "the repair to be granted", func() bool { return errors.Is(corrupt.Err(), ErrRepairable) })
	request.Member = 1 // an older data directory of the node
	if r := healthy.admin.execute(t.Context(), request); r.State == cluster.StateDone {
		t.Error("the leader granted a repair to a node that is not the current member")
	}
}

// TestRepairRejoinsSameCluster checks that a node does not finish its repair in another cluster.
func TestRepairRejoinsSameCluster(t *testing.T) {
	t.Parallel()
	net := newNetwork()
	foreign := startCluster(t, net, 1)[0]
	defer foreign.stop()
	cfg := clusterConfig("n2", vfs.NewMem(), net.listen(t, "n2"))
	d, err := datadir.Open(cfg.Dir, datadir.Options{FS: cfg.FS, NodeName: cfg.NodeName})
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(d.Init(datadir.NewID(), 2), d.MarkReady(), d.LeaveForRepair(time.Now()), d.Close()); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel() // limits Join to one attempt
	if _, err := Join(ctx, cfg, []string{"n1"}, false /* bootstrap */); !strings.Contains(fmt.Sprint(err),
		"does not belong to cluster") {
		t.Errorf("Join: got %v, want an error that rejects the other cluster", err)
	}
}

// TestDivergenceIsNotRepaired checks that a diverged node stops without asking for a repair, and does not
// start again.
func TestDivergenceIsNotRepaired(t *testing.T) {
	t.Parallel()
	net := newNetwork()
	nodes := startCluster(t, net, 3, ignoreFatal)
	defer nodes[0].stop()
	defer nodes[1].stop()
	diverged := nodes[2]
	net.dropStatus.Store(true)
	poll.Until(t, "the node to stop", func() bool {
		mustDo(t, nodes[0].pool, add("c", 1, store.RequestID{}))
		index := diverged.Stats().Ledger.AppliedIndex
		report, _ := json.Marshal(cluster.StatusReport{WallClock: time.Now().UnixMilli(), ChecksumIndex: index, Checksum: 42})
		diverged.admission.status.checksumIndex.Store(index)
		for _, m := range nodes[:2] {
			diverged.admission.status.receive(m.id, report)
		}
		return diverged.Err() != nil
	})
	diverged.stop()
	diverged.cfg.Background = nil
	s, restartErr := Open(diverged.cfg)
	if restartErr == nil {
		s.Close()
	}
	for _, err := range []error{diverged.Err(), restartErr} {
		if !errors.Is(err, replica.ErrDiverged) || !errors.Is(err, ErrCorrupt) || errors.Is(err, ErrRepairable) {
			t.Errorf("got %v, want a divergence that is not repairable", err)
		}
	}
}

// TestOneGrantAtATime checks that the leader holds back a second repair, even if the cluster could afford it.
func TestOneGrantAtATime(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, newNetwork(), 3)
	for _, m := range nodes {
		defer m.stop()
	}
	request := func(m *member) cluster.Response {
		return m.admin.execute(t.Context(), cluster.Command{Action: cluster.ActionRepair, Name: m.cfg.NodeName, Member: m.id})
	}
	poll.Until(t, "the first grant", func() bool {
		return nodes[0].TransferLeadership(t.Context(), "n1") == nil && request(nodes[1]).State == cluster.StateDone
	})
	if r := request(nodes[2]); r.State != cluster.StatePending {
		t.Errorf("second repair: got %+v, want it to be pending", r)
	}
}

// TestRepairNeedsFastMajority checks that the leader grants no repair while another voter's disk hangs.
func TestRepairNeedsFastMajority(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, newNetwork(), 3, ignoreFatal, func(c *Config) { c.FS = hangingFS{c.FS, t.Context()} })
	for _, m := range nodes {
		defer m.stop()
	}
	leader, corrupt, hung := nodes[0], nodes[1], nodes[2]
	file, _ := hung.disk.OpenDurable("hanging")
	go file.WriteDurable(nil, 0)
	poll.Until(t, "the node to step aside", func() bool { return hung.FaultDuration() > time.Second })
	corrupt.repair.report(&wal.CorruptionError{File: "segment"})
	poll.Until(t, "the node to be needed again", func() bool {
		return leader.prober.ConditionOf(corrupt.id) == health.Corrupt && leader.prober.ConditionOf(hung.id) == health.Healthy
	})
	r := corrupt.admin.execute(t.Context(), cluster.Command{Action: cluster.ActionRepair, Name: "n2", Member: corrupt.id})
	if r.State != cluster.StatePending {
		t.Errorf("got %+v, want the repair to be pending", r)
	}
}

// hangingFS has an extra file, "hanging", whose writes block until ctx is done.
type hangingFS struct {
	wal.FS
	ctx context.Context
}

func (h hangingFS) OpenDurable(name string) (wal.File, error) {
	if name == "hanging" {
		return hangingFile{ctx: h.ctx}, nil
	}
	return h.FS.OpenDurable(name)
}

type hangingFile struct {
	wal.File
	ctx context.Context
}

func (f hangingFile) WriteDurable([]byte, int64) error {
	<-f.ctx.Done()
	return nil
}

// TestRepairNeedsSpace checks that a repair does not start if the disk cannot hold a second copy.
func TestRepairNeedsSpace(t *testing.T) {
	t.Parallel()
	cfg := Config{Dir: t.TempDir(), NodeName: "n", SegmentBytes: 64 << 10, MinFreeSpaceBytes: 1}
	open(t, cfg).Close()
	cfg.MinFreeSpaceBytes = 1 << 60
	ctx, cancel := context.WithCancel(t.Context())
	cancel() // limits Repair to one attempt
	if err := Repair(ctx, cfg, ErrRepairable, func(string) {}); !strings.Contains(fmt.Sprint(err), "free disk space") {
		t.Errorf("got %v, want an error about disk space", err)
	}
}

// TestDivergenceWhileVoterIsDown checks that two nodes that disagree do not wait for the checksum of a dead third.
func TestDivergenceWhileVoterIsDown(t *testing.T) {
	t.Parallel()
	net := newNetwork()
	nodes := startCluster(t, net, 3)
	defer nodes[0].stop()
	defer nodes[1].stop()
	nodes[2].stop()
	net.dropStatus.Store(true)
	admission := nodes[0].admission
	poll.Until(t, "the node to reject writes", func() bool {
		index := nodes[0].Stats().Ledger.AppliedIndex
		report, _ := json.Marshal(cluster.StatusReport{WallClock: time.Now().UnixMilli(), ChecksumIndex: index, Checksum: 42})
		admission.status.checksumIndex.Store(index)
		admission.status.receive(nodes[1].id, report)
		return admission.problem() == health.Diverged && admission.check() == quipu.CodeNotReady
	})
}
