package raftstore

import (
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/ledger"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/store/raftstore/wal"
)

// Config is what a Store is made of. Only Dir and NodeName are required.
type Config struct {
	// Dir is the data folder, NodeName the node it belongs to.
	Dir      string
	NodeName string
	// FS is the file system of log and state; nil is the machine's own.
	FS wal.FS
	// SegmentBytes is the size of a log segment.
	SegmentBytes int64
	// LogBytes is how much log may lie behind the last checkpoint before the
	// next one starts. It bounds the time of a restart.
	LogBytes int64
	// CacheBytes and CheckpointBytes are ledger.Options'.
	CacheBytes, CheckpointBytes int64
	// FreeSpaceFloorBytes is the free space below which no checkpoint starts
	// and writes are refused.
	FreeSpaceFloorBytes int64
	// HandoverOps is the size of a batch from which on it is written by the
	// log's own goroutine instead of the caller's.
	HandoverOps int
	// Near is the time of a batch below which one is under way at a time, while the
	// next one gathers; 1 ms if 0, never if negative.
	Near time.Duration
	// Window and SkewAllowance are proposed to the log as settings; what is 0 stays
	// as the log has it.
	Window, SkewAllowance time.Duration
	// Deadline bounds the wait of reads whose context has none.
	Deadline time.Duration

	// Place is what Enter returned; an empty folder becomes that node's.
	Place Place
	// Transport carries messages to other members; nil is a node that has none.
	Transport Transport
	// Others are addresses at which members may be found if all have moved.
	Others []string
	// PeerAddr, HTTPAddr and RESPAddr are where others reach this node.
	PeerAddr, HTTPAddr, RESPAddr string
	// TickEvery is the unit of raft's time. A leader is heard each HeartbeatTicks,
	// and replaced when it was not for ElectionTicks to twice as many.
	TickEvery                     time.Duration
	HeartbeatTicks, ElectionTicks int
	// LeaderlessAfter is how long a node without a leader still counts as ready.
	LeaderlessAfter time.Duration
	// A member that was not heard for HealthInterval counts as dead, and is taken
	// from the voters after DeadAfter further ones.
	HealthInterval time.Duration
	DeadAfter      int
	// Background runs the tasks; Close closes it.
	Background background.Runner
	// Deterministic: log and state have no goroutines that use the disk, so that
	// the same calls use it in the same order. It is for simulations.
	Deterministic bool
	// Build is told to the other members, for people.
	Build string
	// Now is the clock, time.Now if nil.
	Now func() time.Time
	// ClockOffset is by how much the time of day is wrong on this node, for tests:
	// what is measured by Now is right, as on a machine whose clock is wrong.
	ClockOffset time.Duration
	// ObserveWrite, if not nil, is told of each durable write.
	ObserveWrite func(bytes int, took time.Duration)
	// ObserveApply, if not nil, is told of each entry that was applied and not
	// formed by this node, with what became of it. It must not keep the entry.
	ObserveApply func(e *ledger.Entry, fate store.Fate)
	// Fatal is called once when the store can't go on: after a failed write, on
	// damage, on a broken invariant. The process must end; a restart recovers from all but
	// ErrDamaged.
	Fatal  func(error)
	Logger *slog.Logger
}

const (
	defaultSegmentBytes = 64 << 20
	defaultLogBytes     = 96 << 20 // replayed in one to two seconds
	defaultFloorBytes   = 256 << 20
	defaultHandoverOps  = 1500
	defaultTick         = 50 * time.Millisecond
	defaultNear         = time.Millisecond
)

func (c *Config) defaults() error {
	var errs []error
	if c.Dir == "" {
		errs = append(errs, errors.New("no data folder"))
	}
	if c.FS == nil {
		c.FS = wal.DiskFS()
	}
	for _, f := range []struct {
		name      string
		value     *int64
		otherwise int64
	}{
		{"SegmentBytes", &c.SegmentBytes, defaultSegmentBytes},
		{"LogBytes", &c.LogBytes, defaultLogBytes},
		{"FreeSpaceFloorBytes", &c.FreeSpaceFloorBytes, defaultFloorBytes},
	} {
		switch {
		case *f.value < 0:
			errs = append(errs, fmt.Errorf("%s is negative", f.name))
		case *f.value == 0:
			*f.value = f.otherwise
		}
	}
	if c.HandoverOps <= 0 {
		c.HandoverOps = defaultHandoverOps
	}
	for _, d := range []struct {
		value     *time.Duration
		otherwise time.Duration
	}{
		{&c.Deadline, limit.Deadline}, {&c.TickEvery, defaultTick}, {&c.HealthInterval, 10 * time.Second},
	} {
		if *d.value <= 0 {
			*d.value = d.otherwise
		}
	}
	if c.Near == 0 {
		c.Near = defaultNear
	}
	if c.LeaderlessAfter <= 0 {
		c.LeaderlessAfter = min(2*time.Second, c.Deadline/2) // when writes are refused, at the latest
	}
	for _, n := range []struct {
		value     *int
		otherwise int
	}{{&c.HeartbeatTicks, 3}, {&c.ElectionTicks, 10}, {&c.DeadAfter, 4}} {
		if *n.value <= 0 {
			*n.value = n.otherwise
		}
	}
	if c.Background == nil {
		c.Background = background.Goroutines()
	}
	if c.Window != 0 && c.Window < time.Second || c.SkewAllowance < 0 {
		errs = append(errs, fmt.Errorf("window %v is below one second, or skew allowance %v negative", c.Window, c.SkewAllowance))
	}
	if c.Now == nil {
		c.Now = time.Now
	}
	if c.Fatal == nil {
		c.Fatal = func(err error) { panic(err) }
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	return errors.Join(errs...)
}

// settings returns the present ones with what the configuration wants otherwise.
func (c *Config) settings(now ledger.Settings) ledger.Settings {
	if c.Window != 0 {
		now.WindowMs = c.Window.Milliseconds()
	}
	if c.SkewAllowance != 0 {
		now.SkewMs = c.SkewAllowance.Milliseconds()
	}
	return now
}
