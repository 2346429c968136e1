package logclock

import (
	"testing"
	"time"
)

// TestClockMedian checks that a minority of wrong clocks does not affect the median.
func TestClockMedian(t *testing.T) {
	const base = 1_000_000 * time.Second
	for name, test := range map[string]struct {
		clocks []time.Duration
		want   time.Duration
	}{
		"all correct":             {[]time.Duration{base + 2, base, base + 1}, base + 1},
		"local ahead":             {[]time.Duration{base + 5*time.Hour, base, base + 1}, base},
		"local behind":            {[]time.Duration{base - 5*time.Hour, base, base + 1}, base},
		"peer ahead":              {[]time.Duration{base, base + 5*time.Hour, base + 1}, base},
		"two clocks, local ahead": {[]time.Duration{base + 5*time.Hour, base}, base},
		"two clocks, peer ahead":  {[]time.Duration{base, base + 5*time.Hour}, base},
		"five clocks, two slightly behind": {
			[]time.Duration{base, base - 40*time.Minute, base - 30*time.Minute, base + 1, base + 2}, base,
		},
	} {
		if got := Median(test.clocks); got != test.want {
			t.Errorf("%s: got %v, want %v", name, got, test.want)
		}
	}
}

// TestClockFollowsLeader checks how a running follower adjusts its clock to a peer's report. Each
// duration is relative to true time.
func TestClockFollowsLeader(t *testing.T) {
	const hour = time.Hour
	for name, test := range map[string]struct {
		local, reported, delay, localWall, want time.Duration
		fromFollower                            bool
	}{
		"behind the leader":                  {reported: hour, want: hour},
		"ahead of the leader":                {local: hour, want: 0},
		"ahead, with a wall clock behind":    {local: hour, localWall: -48 * hour, want: 0},
		"delayed report":                     {delay: hour, want: 0},
		"ahead, with a delayed report":       {local: hour, delay: time.Minute, want: 0},
		"ahead of a peer that does not lead": {local: hour, fromFollower: true, want: hour},
	} {
		now := time.Now().Round(0)
		c := New(Options{
			Now:    func() time.Time { return now },
			Offset: func() time.Duration { return test.localWall },
		})
		c.SyncTo(now.Add(test.local), 0 /* uptime */)
		sent := now.Add(-test.delay)
		c.ObservePeer(2, sent, sent.Add(test.reported).UnixMilli(), !test.fromFollower)
		if got := time.UnixMilli(c.Timestamp()).Sub(now).Round(time.Second); got != test.want {
			t.Errorf("%s: got %v, want %v", name, got, test.want)
		}
	}
}
