package raftstore

import (
	"sync"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store/raftstore/wal"
)

// gate is a disk whose log can't be read while shut is locked.
type gate struct {
	crashing
	shut    *sync.RWMutex
	waiting *atomic.Int64
}

func (g gate) OpenDurable(name string) (wal.File, error) {
	f, err := g.crashing.OpenDurable(name)
	return gatedFile{f, g}, err
}

type gatedFile struct {
	wal.File
	gate gate
}

func (f gatedFile) ReadAt(p []byte, off int64) (int, error) {
	f.gate.waiting.Add(1)
	f.gate.shut.RLock()
	defer f.gate.shut.RUnlock()
	f.gate.waiting.Add(-1)
	return f.File.ReadAt(p, off)
}

// TestPastHoldsNobodyUp: while the log is read for a member that is far behind, the
// others go on committing; then that member gets all it lacks, from the log.
func TestPastHoldsNobodyUp(t *testing.T) {
	net := newNetwork()
	ms := founded(t, net, 3, func(cfg *Config) {
		cfg.FS, cfg.LogBytes = crashing{newCrashDisk(vfs.NewCrashableMem())}, 1<<30
	})
	far := ms[2]
	cut := func(is bool) {
		net.mu.Lock()
		far.port.cut = is
		net.mu.Unlock()
	}
	cut(true)
	fetched := far.fetcher.installed.Load()
	eventually(t, "the others have a leader", func() bool { return leaderOf(ms[:2]) >= 0 })
	want := int64(0)
	adds := func(m *member) {
		for range 100 {
			want++
			if r := do(t, m.pool, add("c", 1, quipu.RequestID{})); r[0].Code != quipu.CodeOK || r[0].Value != want {
				t.Errorf("add %d: %+v", want, r[0])
				return
			}
		}
	}
	adds(ms[0])
	reading, waiting := new(sync.RWMutex), new(atomic.Int64)
	for _, m := range ms[:2] { // afterwards they have nothing of it in memory
		m.crash(t)
		m.cfg.FS = gate{m.cfg.FS.(crashing), reading, waiting}
	}
	for _, m := range ms[:2] {
		m.restart(t)
	}
	eventually(t, "a leader again", func() bool { return leaderOf(ms[:2]) >= 0 && ms[0].Ready() == nil })
	reading.Lock()
	cut(false)
	eventually(t, "the log is read", func() bool { return waiting.Load() > 0 })
	adds(ms[0])
	reading.Unlock()
	eventually(t, "it has caught up", func() bool {
		mine, _ := far.replica.ledger.Applied()
		all, _ := ms[0].replica.ledger.Applied()
		return mine == all
	})
	if far.fetcher.installed.Load() != fetched {
		t.Error("it fetched a snapshot")
	}
	for _, m := range ms {
		m.stop()
	}
}
