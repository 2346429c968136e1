package raftstore

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/background"
)

// idle is a background.Runner that runs nothing.
type idle struct{}

func (idle) Start(string, time.Duration, background.Step) background.Task { return idle{} }
func (idle) Wake()                                                        {}
func (idle) Close()                                                       {}

// measured is a disk that counts how often somebody asks for its free space.
type measured struct {
	vfs.FS
	free, asked *atomic.Uint64
}

func (m measured) GetDiskUsage(string) (vfs.DiskUsage, error) {
	m.asked.Add(1)
	return vfs.DiskUsage{AvailBytes: m.free.Load()}, nil
}

// TestRefusedSweepRests: where the log has no room for the removal of a name that has expired,
// it is tried again after a pause, not at once and for ever.
func TestRefusedSweepRests(t *testing.T) {
	var free, asked atomic.Uint64
	var passed atomic.Int64
	free.Store(1 << 30)
	cfg := testConfig(measured{vfs.NewMem(), &free, &asked})
	cfg.Background, cfg.Deterministic = idle{}, true
	began := time.Now()
	cfg.Now = func() time.Time { return began.Add(time.Duration(passed.Load())) }
	s := open(t, cfg)
	defer s.Close()
	p := newPool(t, s)
	defer p.Close()
	expires := add("expires", 1, quipu.RequestID{})
	expires.Options = &quipu.Options{Expiry: quipu.Expiry{Mode: quipu.ExpirySet, Ms: time.Minute.Milliseconds()}}
	do(t, p, expires)
	free.Store(uint64(cfg.FreeSpaceFloorBytes)) // enough to go on, not for another segment
	for do(t, p, add("c", 1, quipu.RequestID{}))[0].Code == quipu.CodeOK {
	}
	passed.Store(int64(time.Hour))

	asked.Store(0)
	if s.sweeper.step(); asked.Load() == 0 {
		t.Fatal("no sweep was tried: this test shows nothing")
	}
	asked.Store(0)
	if pause := s.sweeper.step(); pause < sweepPeriod || asked.Load() > 0 { // its end has woken it
		t.Errorf("it is tried again at once, %d times, then after %v", asked.Load(), pause)
	}
	if s.sweeper.step(); asked.Load() == 0 {
		t.Error("it is not tried again after the pause")
	}
}
