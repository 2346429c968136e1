package raftstore

import (
	"testing"
	"time"
)

// TestClock: no wrong clock of a minority moves log time.
func TestClock(t *testing.T) {
	const right = 1_000_000 * time.Second
	for name, test := range map[string]struct {
		mine   time.Duration
		others map[uint64]time.Duration
		want   time.Duration
	}{
		"three":                  {right + 2, map[uint64]time.Duration{2: right, 3: right + 1}, right + 1},
		"mine is ahead":          {right + 5*time.Hour, map[uint64]time.Duration{2: right, 3: right + 1}, right},
		"mine is behind":         {right - 5*time.Hour, map[uint64]time.Duration{2: right, 3: right + 1}, right},
		"another is ahead":       {right, map[uint64]time.Duration{2: right + 5*time.Hour, 3: right + 1}, right},
		"two, mine is ahead":     {right + 5*time.Hour, map[uint64]time.Duration{2: right}, right},
		"two, other is ahead":    {right, map[uint64]time.Duration{2: right + 5*time.Hour}, right},
		"five, two a bit behind": {right, map[uint64]time.Duration{2: right - 40*time.Minute, 3: right - 30*time.Minute, 4: right + 1, 5: right + 2}, right},
	} {
		if got := median(test.mine, test.others); got != test.want {
			t.Errorf("%s: %v off", name, got-test.want)
		}
	}
}

// TestClockBeforeOthersAreHeard: a member that has just started goes on from the
// log's time, whatever its own clock shows.
func TestClockBeforeOthersAreHeard(t *testing.T) {
	var c clock
	began := time.Now()
	c.init(func() time.Time { return began.Add(5 * time.Hour) })
	c.voters(1, []uint64{1}) // as it was long ago
	c.voters(1, []uint64{1, 2, 3})
	c.goOn(1234)
	if got := c.stamp(); got != 1234 || c.isSet() {
		t.Errorf("the stamp is %d, want 1234; it counts as set: %v", got, c.isSet())
	}
	c.voters(1, []uint64{1})
	c.goOn(1234)
	if got := c.stamp(); got != 1234 {
		t.Errorf("a node that has become the only voter jumps to %d", got)
	}
	if c.voters(1, []uint64{1, 2, 3}); !c.isSet() {
		t.Error("a node whose cluster grows does not know the time any more")
	}
}

// TestClockOfLearner: one that had no vote beside the only voter does not take its own clock for
// the cluster's when it gets one.
func TestClockOfLearner(t *testing.T) {
	var c clock
	began := time.Now()
	c.init(func() time.Time { return began.Add(5 * time.Hour) })
	c.voters(2, []uint64{1})
	c.goOn(1234)
	c.voters(2, []uint64{1, 2, 3})
	if got := c.stamp(); got != 1234 || c.isSet() {
		t.Errorf("the stamp is %d, want 1234; it counts as set: %v", got, c.isSet())
	}
}

// TestClockOfJoiner: one that has joined, and knows nobody's clock yet, judges expiries
// by the log time of the snapshot that it got, not by its own clock.
func TestClockOfJoiner(t *testing.T) {
	var c clock
	began := time.Now()
	c.init(func() time.Time { return began.Add(5 * time.Hour) })
	c.voters(1, nil)
	c.goOn(0)
	c.voters(1, []uint64{1, 2, 3})
	c.goOn(1234)
	if got := c.stamp(); got != 1234 || c.isSet() {
		t.Errorf("the stamp is %d, want 1234; it counts as set: %v", got, c.isSet())
	}
}

// TestClockOfLateJoiner: what passed before the log's time was known is not counted twice.
func TestClockOfLateJoiner(t *testing.T) {
	var c clock
	now := time.Now()
	c.init(func() time.Time { return now })
	c.voters(1, nil)
	now = now.Add(time.Minute) // until the snapshot came
	c.goOn(1234)
	now = now.Add(time.Second)
	if got := c.stamp(); got != 2234 {
		t.Errorf("the stamp is %d, want 2234", got)
	}
}
