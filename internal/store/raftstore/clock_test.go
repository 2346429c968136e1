package raftstore

import (
	"testing"
	"time"
)

// TestClockMedian checks that a minority of wrong clocks does not affect the median.
func TestClockMedian(t *testing.T) {
	const base = 1_000_000 * time.Second
	for name, test := range map[string]struct {
		local  time.Duration
		others map[uint64]time.Duration
		want   time.Duration
	}{
		"all correct":             {base + 2, map[uint64]time.Duration{2: base, 3: base + 1}, base + 1},
		"local ahead":             {base + 5*time.Hour, map[uint64]time.Duration{2: base, 3: base + 1}, base},
		"local behind":            {base - 5*time.Hour, map[uint64]time.Duration{2: base, 3: base + 1}, base},
		"peer ahead":              {base, map[uint64]time.Duration{2: base + 5*time.Hour, 3: base + 1}, base},
		"two clocks, local ahead": {base + 5*time.Hour, map[uint64]time.Duration{2: base}, base},
		"two clocks, peer ahead":  {base, map[uint64]time.Duration{2: base + 5*time.Hour}, base},
		"five clocks, two slightly behind": {
			base, map[uint64]time.Duration{2: base - 40*time.Minute, 3: base - 30*time.Minute, 4: base + 1, 5: base + 2}, base,
		},
	} {
		if got := median(test.local, test.others); got != test.want {
			t.Errorf("%s: got %v, want %v", name, got, test.want)
		}
	}
}

// TestClockBeforeFirstReport checks that a restarted member continues from log time and ignores its
// wall clock.
func TestClockBeforeFirstReport(t *testing.T) {
	var c clock
	start := time.Now()
	c.init(func() time.Time { return start.Add(5 * time.Hour) })
	c.setVoters(1, []uint64{1}) // the configuration in an old checkpoint
	c.setVoters(1, []uint64{1, 2, 3})
	c.resume(1234)
	if got := c.timestamp(); got != 1234 || c.synchronized() {
		t.Errorf("got timestamp %d, synchronized %v; want 1234, false", got, c.synchronized())
	}
	c.setVoters(1, []uint64{1})
	c.resume(1234)
	if got := c.timestamp(); got != 1234 {
		t.Errorf("after becoming the sole voter: got timestamp %d, want 1234", got)
	}
	c.setVoters(1, []uint64{1, 2, 3})
	if !c.synchronized() {
		t.Error("the sole voter's clock became unsynchronized when voters were added")
	}
}

// TestClockOfLearner checks that a learner in a one-voter cluster does not trust its wall clock when
// it is promoted.
func TestClockOfLearner(t *testing.T) {
	var c clock
	start := time.Now()
	c.init(func() time.Time { return start.Add(5 * time.Hour) })
	c.setVoters(2, []uint64{1})
	c.resume(1234)
	c.setVoters(2, []uint64{1, 2, 3})
	if got := c.timestamp(); got != 1234 || c.synchronized() {
		t.Errorf("got timestamp %d, synchronized %v; want 1234, false", got, c.synchronized())
	}
}

// TestClockOfJoiner checks that a new member uses its snapshot's log time until a peer reports its
// clock.
func TestClockOfJoiner(t *testing.T) {
	var c clock
	start := time.Now()
	c.init(func() time.Time { return start.Add(5 * time.Hour) })
	c.setVoters(1, nil)
	c.resume(0)
	c.setVoters(1, []uint64{1, 2, 3})
	c.resume(1234)
	if got := c.timestamp(); got != 1234 || c.synchronized() {
		t.Errorf("got timestamp %d, synchronized %v; want 1234, false", got, c.synchronized())
	}
}

// TestClockOfLateJoiner checks that the time spent waiting for a snapshot is not added to its log
// time.
func TestClockOfLateJoiner(t *testing.T) {
	var c clock
	now := time.Now()
	c.init(func() time.Time { return now })
	c.setVoters(1, nil)
	now = now.Add(time.Minute) // waiting for the snapshot
	c.resume(1234)
	now = now.Add(time.Second)
	if got := c.timestamp(); got != 2234 {
		t.Errorf("got timestamp %d, want 2234", got)
	}
}
