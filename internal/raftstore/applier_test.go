package raftstore

import (
	"fmt"
	"slices"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/ledger"
	"github.com/quipudb/quipu/internal/ledger/pebblekv"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/raftstore/pipeline"
	"github.com/quipudb/quipu/internal/raftstore/replica"
	"github.com/quipudb/quipu/internal/raftstore/replica/replicatest"
	"github.com/quipudb/quipu/internal/raftstore/wal"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

const (
	backlogEntries, namesPerEntry = 100, 20
	// smallCheckpointBytes is more than the changes of one entry, and far less than those of the backlog.
	smallCheckpointBytes = 16 << 10
)

func backlogName(i int) string { return fmt.Sprintf("%0100d", i) }

// writeBacklog adds 1 to many different counters.
func writeBacklog(t *testing.T, p *pool.Pool) {
	t.Helper()
	for entry := range backlogEntries {
		ops := make([]store.Op, namesPerEntry)
		for i := range ops {
			ops[i] = add(backlogName(entry*namesPerEntry+i), 1, store.RequestID{})
		}
		if r := do(t, p, ops...); r[0].Code != quipu.CodeOK {
			t.Errorf("add: got %v, want OK", r[0].Code)
			return
		}
	}
}

// checkBacklog checks that l has applied each write of writeBacklog once.
func checkBacklog(t *testing.T, l *ledger.DiskLedger) {
	t.Helper()
	ops := make([]store.Op, backlogEntries*namesPerEntry)
	for i := range ops {
		ops[i] = store.Op{Kind: store.OpGet, Tenant: quipu.DefaultTenant, Name: backlogName(i)}
	}
	results := make([]store.Result, len(ops))
	if err := l.Read(t.Context(), l.LogTime(), ops, results); err != nil {
		t.Fatal(err)
	}
	for i, r := range results {
		if r.Value != quipu.Int(1) {
			t.Fatalf("counter %d: got %v, want 1", i, r.Value)
		}
	}
}

func checkUnsavedChanges(t *testing.T, l *ledger.DiskLedger) {
	t.Helper()
	const want = 3 * smallCheckpointBytes
	if got := l.Stats().DirtyBytes; got > want {
		t.Errorf("got %d bytes of unsaved changes, want at most %d", got, want)
	}
}

// crashWithBacklog returns the disk of a node that has crashed before its first checkpoint.
func crashWithBacklog(t *testing.T) *crashDisk {
	disk := newCrashDisk(vfs.NewCrashableMem())
	cfg := testConfig(disk)
	rareCheckpoints(&cfg)
	s := open(t, cfg)
	defer s.Close()
	p := newPool(t, s)
	defer p.Close()
	writeBacklog(t, p)
	return disk.crash(vfs.CrashCloneCfg{})
}

// TestReplayWritesCheckpoints checks that a long replay keeps few changes in memory, and that its progress
// survives another crash.
func TestReplayWritesCheckpoints(t *testing.T) {
	t.Parallel()
	disk := crashWithBacklog(t)
	for _, checkpointBytes := range []int64{smallCheckpointBytes, 1 << 30} { // the second replay saves nothing
		cfg := testConfig(disk)
		cfg.CheckpointBytes, cfg.Background = checkpointBytes, replicatest.NoopRunner{}
		s := open(t, cfg)
		checkUnsavedChanges(t, s.replica.Current().Ledger)
		checkBacklog(t, s.replica.Current().Ledger)
		disk = disk.crash(vfs.CrashCloneCfg{})
		s.Close()
	}
}

// TestOfflineReplayWritesCheckpoints checks that the replay of Recover keeps few changes in memory.
func TestOfflineReplayWritesCheckpoints(t *testing.T) {
	t.Parallel()
	fs := wal.VFS(crashWithBacklog(t))
	log, err := wal.Open("data/wal", wal.Options{FS: fs, Inline: true})
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	l, err := ledger.Open(ledger.Options{CheckpointBytes: smallCheckpointBytes},
		pebblekv.Options{FS: fs, Dir: "data/state"})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if err := pipeline.ApplyLog(l, log, log.LastIndex()); err != nil {
		t.Fatal(err)
	}
	checkUnsavedChanges(t, l)
	checkBacklog(t, l)
}

// steppedFollower is a follower without background tasks. The test plays its leader and its checkpointer.
type steppedFollower struct {
	*Store
	entries []*raftpb.Entry // the leader's log, which is committed and ends with the writes of writeBacklog
}

func newSteppedFollower(t *testing.T, applyQueueBytes int64) *steppedFollower {
	nodes := startCluster(t, newNetwork(), 2, rareCheckpoints)
	leader, learner := nodes[0], nodes[1]
	defer leader.stop()
	learner.endpoint.setPartitioned(true)
	learner.stop()
	writeBacklog(t, leader.pool)

	cfg := learner.cfg
	cfg.Background = replicatest.NoopRunner{}
	cfg.CheckpointBytes, cfg.ApplyQueueBytes, cfg.LogCacheBytes = smallCheckpointBytes, applyQueueBytes, 1
	f := &steppedFollower{Store: open(t, cfg)}
	t.Cleanup(func() { f.Close() })
	for next, last := f.replica.Current().Log.LastIndex()+1, leader.replica.Current().Log.LastIndex(); next <= last; {
		entries, err := leader.replica.Current().Log.Entries(next, last+1, 1<<20)
		if err != nil {
			t.Fatal(err)
		}
		for _, e := range entries {
			entryType := raftpb.EntryType(e.Type)
			f.entries = append(f.entries, &raftpb.Entry{Term: &e.Term, Index: &e.Index, Type: &entryType, Data: e.Data})
		}
		next += uint64(len(entries))
	}
	return f
}

// send delivers the leader's log in messages of n entries. Each announces the given commit index.
func (f *steppedFollower) send(n int, commit uint64) {
	for entries := range slices.Chunk(f.entries, n) {
		first := entries[0]
		f.pipeline.Step(&raftpb.Message{
			Type: raftpb.MsgApp.Enum(), From: new(uint64(replica.BootstrapID)), To: &f.id, Term: first.Term,
			Index: new(first.GetIndex() - 1), LogTerm: first.Term, Entries: entries, Commit: &commit,
		})
		f.pipeline.Drain()
	}
}

func (f *steppedFollower) leaderIndex() uint64 { return f.entries[len(f.entries)-1].GetIndex() }

// TestCatchUpIsBounded checks that a follower whose checkpoints are slower than its leader holds a bounded amount
// of changes and entries, and still applies every entry once.
func TestCatchUpIsBounded(t *testing.T) {
	t.Parallel()
	const queueBytes = 32 << 10
	f := newSteppedFollower(t, queueBytes)
	for i := 0; i < backlogEntries && f.reads.LastApplied() < f.leaderIndex(); i++ {
		f.send(1, f.leaderIndex())
		checkUnsavedChanges(t, f.replica.Current().Ledger)
		if got := f.pipeline.Stats().EntryBytes; got > 2*queueBytes {
			t.Fatalf("got %d bytes of entries in memory, want at most %d", got, 2*queueBytes)
		}
		f.task("checkpointer").step()
	}
	checkBacklog(t, f.replica.Current().Ledger)
}

// TestUncommittedEntriesDoNotFillApplyQueue checks that a follower does not wait for entries that it cannot apply yet.
func TestUncommittedEntriesDoNotFillApplyQueue(t *testing.T) {
	t.Parallel()
	f := newSteppedFollower(t, 32<<10)
	f.send(1, 0)
	if got := f.replica.Current().Log.LastIndex(); got != f.leaderIndex() {
		t.Errorf("the log ends at entry %d, want %d", got, f.leaderIndex())
	}
}

// TestCheckpointWithinApplyRequest checks that the log keeps the entries that raft considers unapplied. Raft
// panics if they are missing at the start of an election.
func TestCheckpointWithinApplyRequest(t *testing.T) {
	t.Parallel()
	f := newSteppedFollower(t, 128<<20)
	f.send(len(f.entries), f.leaderIndex())
	for range backlogEntries {
		checkUnsavedChanges(t, f.replica.Current().Ledger)
		f.task("checkpointer").step()
		if first, applied := f.replica.FirstIndex(), f.pipeline.RaftStatus().Applied; first > applied+1 {
			t.Fatalf("the log starts at entry %d, but raft has applied only entry %d", first, applied)
		}
		f.pipeline.Drain()
	}
	checkBacklog(t, f.replica.Current().Ledger)
}

// TestClusterResumesAfterCheckpointStall checks that the entries which a leader or a follower has dropped are resent.
func TestClusterResumesAfterCheckpointStall(t *testing.T) {
	t.Parallel()
	for stalled, role := range []string{"leader", "follower"} {
		t.Run(role, func(t *testing.T) {
			t.Parallel()
			nodes := startCluster(t, newNetwork(), 2, func(c *Config) {
				c.CheckpointBytes, c.ApplyQueueBytes, c.LogCacheBytes = smallCheckpointBytes, 32<<10, 1
				c.LogBytes = 1 << 30 // no snapshots
			})
			slow, other := nodes[stalled], nodes[1-stalled]
			defer slow.stop()
			defer other.stop()
			checkpoint := slow.replica.AcquireCheckpoint()
			var writer sync.WaitGroup
			writer.Go(func() { writeBacklog(t, other.pool) })
			func() {
				defer checkpoint.Release()
				poll.Until(t, "a full apply queue", func() bool { return slow.pipeline.Stats().ApplyQueueFull })
			}()
			writer.Wait()
			poll.Until(t, "the node to catch up", func() bool { return slow.reads.Wait(t.Context()) == nil })
			checkBacklog(t, slow.replica.Current().Ledger)
		})
	}
}
