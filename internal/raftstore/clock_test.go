package raftstore

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/raftstore/logclock"
	"github.com/quipudb/quipu/internal/raftstore/replica/replicatest"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

// fakeTime is the time of a machine whose wall clock can step, and which can be suspended.
type fakeTime struct{ awake, suspended, offset atomic.Int64 }

func (f *fakeTime) install(cfg *Config) {
	start := time.Now()
	cfg.Now = func() time.Time { return start.Add(time.Duration(f.awake.Load())) }
	cfg.Suspended = func() time.Duration { return time.Duration(f.suspended.Load()) }
	cfg.ClockOffset = func() time.Duration { return time.Duration(f.offset.Load() + f.suspended.Load()) }
}

// TestClockSteps checks how much log time passes on a single node in the 100 seconds after an event.
func TestClockSteps(t *testing.T) {
	const period, year = 100 * time.Second, 365 * 24 * time.Hour
	for name, test := range map[string]struct {
		step, suspend, want time.Duration
		steps               uint64
		trust, warns        bool
	}{
		"nothing":             {want: period},
		"forward step":        {step: year, want: period, steps: 1, warns: true},
		"backward step":       {step: -year, want: period, steps: 1, warns: true},
		"small forward step":  {step: 30 * time.Second, want: period + period/100, steps: 1},
		"small backward step": {step: -30 * time.Second, want: period - period/100, steps: 1},
		"drift":               {step: 200 * time.Millisecond, want: period + 200*time.Millisecond},
		"suspend":             {suspend: 8 * time.Hour, want: period + 8*time.Hour},
		"suspend and step":    {suspend: time.Hour, step: year, want: period + time.Hour, steps: 1, warns: true},
		"implausible suspend": {suspend: year, want: period, steps: 1, warns: true},

		"overnight step":           {step: 9 * time.Hour, want: period, steps: 1, warns: true},
		"trusted overnight step":   {trust: true, step: 9 * time.Hour, want: period + 9*time.Hour, steps: 1},
		"trusted implausible step": {trust: true, step: year, want: period, steps: 1, warns: true},
		"trusted backward step":    {trust: true, step: -9 * time.Hour, want: period, steps: 1, warns: true},
		"trusted small step":       {trust: true, step: 30 * time.Second, want: period + period/100, steps: 1},
		"trusted suspend":          {trust: true, suspend: 8 * time.Hour, want: period + 8*time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			var machine fakeTime
			cfg := testConfig(vfs.NewMem())
			cfg.Background, cfg.Deterministic = replicatest.NoopRunner{}, true
			cfg.TrustWallClock = test.trust
			machine.install(&cfg)
			s := open(t, cfg)
			defer s.Close()
			before := s.Clock().LogTime
			machine.offset.Add(int64(test.step))
			machine.suspended.Add(int64(test.suspend))
			for range period / timekeeperPeriod {
				s.timekeeper.step()
				machine.awake.Add(int64(timekeeperPeriod))
			}
			after := s.Clock()
			got := after.LogTime.Sub(before)
			if got != test.want || after.Steps != test.steps || (after.Warning != "") != test.warns {
				t.Errorf("got %v, %d steps and warning %q; want %v, %d steps and a warning: %v",
					got, after.Steps, after.Warning, test.want, test.steps, test.warns)
			}
		})
	}
}

// TestPreemptedTimekeeper pauses the timekeeper in each of its calls of time.Now in turn, between the
// readings of the wall clock and the monotonic clock. Log time must not fall behind the wall clock.
func TestPreemptedTimekeeper(t *testing.T) {
	const pause = 40 * time.Millisecond
	var machine fakeTime
	cfg := testConfig(vfs.NewMem())
	cfg.Background, cfg.Deterministic = replicatest.NoopRunner{}, true
	machine.install(&cfg)
	now, offset := cfg.Now, cfg.ClockOffset
	var untilPause atomic.Int64 // in calls
	cfg.Now = func() time.Time {
		if untilPause.Add(-1) == 0 {
			machine.awake.Add(int64(pause))
		}
		return now()
	}
	cfg.ClockOffset = func() time.Duration {
		if untilPause.Load() == 0 {
			return offset() - pause
		}
		return offset()
	}
	s := open(t, cfg)
	defer s.Close()

	for call, paused := int64(1), true; paused; call++ {
		// After a downtime, one step both synchronizes the clock and starts a correction.
		machine.offset.Add(int64(time.Hour))
		logclock.SetSyncedForTest(s.clock, false)
		untilPause.Store(call)
		s.timekeeper.step()
		paused = untilPause.Swap(-1) <= 0
		machine.awake.Add(int64(timekeeperPeriod))
		if lag := now().Add(offset()).UnixMilli() - s.clock.Timestamp(); lag != 0 {
			t.Errorf("pause in call %d: log time is %d ms behind the wall clock", call, lag)
		}
	}
}

// TestPeerReportDuringTimekeeperStep checks that a restarted leader does not measure a downtime if a
// running peer's report arrives in the middle of a step.
func TestPeerReportDuringTimekeeperStep(t *testing.T) {
	cfg := testConfig(vfs.NewMem())
	cfg.Background, cfg.Deterministic = replicatest.NoopRunner{}, true
	var offset time.Duration
	var interrupt func()
	cfg.ClockOffset = func() time.Duration {
		if f := interrupt; f != nil {
			interrupt = nil
			f()
		}
		return offset
	}
	s := open(t, cfg)
	defer s.Close()
	offset = 48 * time.Hour
	logclock.SetSyncedForTest(s.clock, false)
	interrupt = func() { logclock.SetSyncedForTest(s.clock, true) } // runs when the step first reads the clock
	s.timekeeper.step()
	if ahead := time.Until(s.Clock().LogTime); ahead > time.Hour {
		t.Errorf("log time is ahead by %v", ahead)
	}
}

// TestClusterClockRepair restarts a whole cluster with wrong clocks, and resets log time through a
// follower.
func TestClusterClockRepair(t *testing.T) {
	t.Parallel()
	const day = 24 * time.Hour
	nodes := startCluster(t, newNetwork(), 3)
	var offsets [3]atomic.Int64
	setClocks := func(offset time.Duration) {
		for i := range offsets {
			offsets[i].Store(int64(offset))
		}
	}
	restartAll := func(offset time.Duration) {
		for _, m := range nodes {
			m.stop()
		}
		setClocks(offset)
		for i, m := range nodes {
			m.cfg.ClockOffset = func() time.Duration { return time.Duration(offsets[i].Load()) }
			m.restart(t)
		}
	}
	waitForAll := func(what string, ok func(*Store) bool) {
		t.Helper()
		for _, m := range nodes {
			poll.Until(t, what, func() bool { return ok(m.Store) })
		}
	}
	expectLogTime := func(offset time.Duration) {
		t.Helper()
		waitForAll(fmt.Sprint("log time to be ahead by ", offset), func(s *Store) bool {
			return s.Ready() == nil && (time.Until(s.Clock().LogTime)-offset).Abs() < time.Hour
		})
	}
	reset := func() error { return nodes[(leaderIndex(nodes)+1)%len(nodes)].ResetClock(t.Context()) }

	restartAll(40 * day)
	waitForAll("a request for confirmation", func(s *Store) bool {
		err := s.Ready()
		return err != nil && strings.Contains(err.Error(), "--max-downtime")
	})
	if err := reset(); err != nil {
		t.Fatal(err)
	}
	expectLogTime(40 * day)

	restartAll(0)
	expectLogTime(40 * day)
	offsets[0].Store(int64(day))
	waitForAll("a warning", func(s *Store) bool { return s.Clock().Warning != "" })
	poll.Until(t, "the leader to see the wrong clock", func() bool {
		i := leaderIndex(nodes)
		if i < 0 {
			return false
		}
		clocks := nodes[i].timekeeper.state().Voters
		return slices.Max(clocks)-slices.Min(clocks) > time.Hour
	})
	if err := reset(); !errors.Is(err, ErrRejected) {
		t.Errorf("reset while the clocks disagree: got %v, want ErrRejected", err)
	}
	setClocks(0)
	poll.Until(t, "a reset", func() bool { return reset() == nil })
	expectLogTime(0)
	restartAll(0)
	expectLogTime(0)
	if r := do(t, nodes[0].pool, add("c", 1, store.NewIDSource(time.Now).Next())); r[0].Code != quipu.CodeOK {
		t.Errorf("add with a new UUIDv7: got %v, want OK", r[0].Code)
	}
	for _, m := range nodes {
		m.stop()
	}
}
