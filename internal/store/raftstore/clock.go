package raftstore

import (
	"slices"
	"sync"
	"time"
)

// clock supplies the timestamps of log entries. They drive expiry and request ID retention, so they
// must not follow one machine's wall clock when it jumps.
//
// On a sole voter, the clock follows the monotonic clock and slews toward the wall clock by at most 1%
// of the elapsed time. It never stops, jumps or runs backward.
//
// In a cluster, the clock is the median of the voters' wall clocks, which they exchange in status
// reports. Peers' readings are extrapolated with the monotonic clock, so a local jump affects only one
// input of the median. The ledger ensures that log time never decreases. Until the first reading from
// a peer arrives, the clock continues from the log's last timestamp, because a node that has just
// started cannot know whether its own clock is right.
//
// It is safe for concurrent use.
type clock struct {
	mu         sync.Mutex
	now        func() time.Time
	started    time.Time     // carries the monotonic reading
	lastUpdate time.Duration // time since started at the last update
	value      time.Duration // the clock's value at the last update, since the Unix epoch
	// peerClocks holds the other voters' wall clocks, extrapolated back to started.
	peerClocks map[uint64]time.Duration
	soleVoter  bool // this node is the only voter
	resumed    bool // resume has been called
	synced     bool // another voter has reported its clock, or this node was the sole voter
}

// init starts the clock at the wall clock.
func (c *clock) init(now func() time.Time) {
	c.now, c.started = now, now()
	c.value = sinceEpoch(c.started)
	c.peerClocks = make(map[uint64]time.Duration)
	c.soleVoter = true
}

// resume continues the clock from the log's last timestamp. A sole voter keeps its current value if
// that is later.
func (c *clock) resume(timestamp int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	// Consume the time elapsed so far, so that it is not added to the timestamp later. A joining node
	// may have waited a long time for its snapshot.
	uptime := c.now().Sub(c.started)
	c.value += max(uptime-c.lastUpdate, 0)
	c.lastUpdate = max(c.lastUpdate, uptime)
	last := time.Duration(timestamp) * time.Millisecond
	if c.soleVoter {
		last = max(c.value, last)
	}
	c.value, c.resumed = last, true
}

// synchronized reports whether the clock reflects real time, rather than only continuing from the log.
// A cluster member cannot tell on its own how long the whole cluster was down.
func (c *clock) synchronized() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.synced || c.soleVoter
}

func sinceEpoch(t time.Time) time.Duration { return time.Duration(t.UnixNano()) }

// slewDivisor limits the correction toward the wall clock to 1/slewDivisor of the elapsed time.
const slewDivisor = 100

// timestamp returns the clock's value in milliseconds since the Unix epoch.
func (c *clock) timestamp() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	t := c.now()
	uptime := t.Sub(c.started)
	elapsed := max(uptime-c.lastUpdate, 0)
	c.lastUpdate = max(c.lastUpdate, uptime)
	c.value += elapsed
	switch {
	case len(c.peerClocks) > 0:
		c.value = uptime + median(sinceEpoch(t)-uptime, c.peerClocks)
	case c.soleVoter:
		maxSlew := elapsed / slewDivisor
		c.value += min(max(sinceEpoch(t)-c.value, -maxSlew), maxSlew)
	}
	return c.value.Milliseconds()
}

// observePeer records another voter's wall clock.
func (c *clock) observePeer(from uint64, reading time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.peerClocks[from] = reading - c.now().Sub(c.started)
	c.synced = true
}

// setVoters sets the current voters and discards other members' readings. self need not be a voter.
func (c *clock) setVoters(self uint64, ids []uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for id := range c.peerClocks {
		if !slices.Contains(ids, id) {
			delete(c.peerClocks, id)
		}
	}
	// A sole voter's clock stays synchronized when voters are added. Having been the sole voter before
	// resume does not count, because that configuration came from an old checkpoint or from replay.
	c.synced = c.synced || c.resumed && c.soleVoter
	c.soleVoter = len(ids) == 1 && ids[0] == self // ids is empty on a joining node
}

// outlierThreshold is the distance from all other clocks beyond which a clock is ignored.
const outlierThreshold = time.Hour

// median returns the lower median of the clocks. It ignores outliers, unless all clocks are outliers.
func median(local time.Duration, others map[uint64]time.Duration) time.Duration {
	all := []time.Duration{local}
	for _, c := range others {
		all = append(all, c)
	}
	slices.Sort(all)
	var inliers []time.Duration
	for i, c := range all {
		nearPrevious := i > 0 && c-all[i-1] <= outlierThreshold
		nearNext := i+1 < len(all) && all[i+1]-c <= outlierThreshold
		if nearPrevious || nearNext {
			inliers = append(inliers, c)
		}
	}
	if len(inliers) == 0 {
		inliers = all
	}
	return inliers[(len(inliers)-1)/2]
}
