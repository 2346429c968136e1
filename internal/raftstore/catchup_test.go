package raftstore

import (
	"sync"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/raftstore/wal"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

// gatedFS blocks log reads while readGate is locked, and counts the waiting readers.
type gatedFS struct {
	crashFS
	readGate *sync.RWMutex
	waiting  *atomic.Int64
}

func (g gatedFS) OpenDurable(name string) (wal.File, error) {
	f, err := g.crashFS.OpenDurable(name)
	return gatedFile{f, g}, err
}

type gatedFile struct {
	wal.File
	fs gatedFS
}

func (f gatedFile) ReadAt(p []byte, off int64) (int, error) {
	f.fs.waiting.Add(1)
	f.fs.readGate.RLock()
	defer f.fs.readGate.RUnlock()
	f.fs.waiting.Add(-1)
	return f.File.ReadAt(p, off)
}

// TestCatchUpDoesNotBlockCommits checks that commits continue while the leader reads its log from disk
// for a lagging follower, and that the follower catches up without a snapshot.
func TestCatchUpDoesNotBlockCommits(t *testing.T) {
	t.Parallel()
	net := newNetwork()
	nodes := startCluster(t, net, 3, func(cfg *Config) {
		cfg.FS, cfg.LogBytes = crashFS{newCrashDisk(vfs.NewCrashableMem())}, 1<<30
	})
	follower := nodes[2]
	follower.endpoint.setPartitioned(true)
	fetched := follower.fetcher.Installed()
	poll.Until(t, "the majority to have a leader", func() bool { return leaderIndex(nodes[:2]) >= 0 })
	want := int64(0)
	addMany := func(m *member) {
		for range 100 {
			want++
			if r := do(t, m.pool, add("c", 1, store.RequestID{})); r[0].Code != quipu.CodeOK || r[0].Value != quipu.Int(want) {
				t.Errorf("add: got %+v, want value %d", r[0], want)
				return
			}
		}
	}
	addMany(nodes[0])
	readGate, waiting := new(sync.RWMutex), new(atomic.Int64)
	for _, m := range nodes[:2] { // restart them to empty their in-memory log tails
		m.crash(t)
		m.cfg.FS = gatedFS{m.cfg.FS.(crashFS), readGate, waiting}
	}
	for _, m := range nodes[:2] {
		m.restart(t)
	}
	poll.Until(t, "a leader after the restart", func() bool {
		return leaderIndex(nodes[:2]) >= 0 && nodes[0].Ready() == nil
	})
	readGate.Lock()
	follower.endpoint.setPartitioned(false)
	poll.Until(t, "a blocked log read", func() bool { return waiting.Load() > 0 })
	addMany(nodes[0])
	readGate.Unlock()
	poll.Until(t, "the follower to catch up", func() bool {
		applied, _ := follower.replica.Current().Ledger.Applied()
		target, _ := nodes[0].replica.Current().Ledger.Applied()
		return applied == target
	})
	if follower.fetcher.Installed() != fetched {
		t.Error("the follower fetched a snapshot instead of catching up from the log")
	}
	for _, m := range nodes {
		m.stop()
	}
}
