package raftstore

import (
	"slices"
	"sync"
	"time"
)

// clock gives the stamps of entries, in milliseconds since the Unix epoch.
//
// A lone voter's follows the machine's monotonic clock and is drawn towards the
// wall clock by at most one part in a hundred, so that a jump of the wall clock
// never makes time stand still, jump or go back: neither a request id nor an
// expiry is judged by such a jump.
//
// In a cluster the leader stamps the median of the voters' clocks (of two the
// lower one), which all members tell each other; the ledger sees to it that log
// time never goes back. What the others told goes on by the monotonic clock, so
// that a jump of this node's wall clock moves one clock of several, and not the
// median. Until another clock was heard, log time goes on from where the log had
// it: a node that has just started can't know whether its own clock is right.
//
// It is safe for concurrent use.
type clock struct {
	mu      sync.Mutex
	now     func() time.Time
	started time.Time     // carries the monotonic reading
	seen    time.Duration // since started, when the clock was read last
	at      time.Duration // since the epoch, what it showed then
	// clocks are what the other voters' clocks showed when this one was started.
	clocks map[uint64]time.Duration
	alone  bool // there is no other voter
	going  bool // goOn was called
	set    bool // by another voter's clock, or by the node's own when it was alone
}

// init starts the clock at the wall clock.
func (c *clock) init(now func() time.Time) {
	c.now, c.started = now, now()
	c.at = wall(c.started)
	c.clocks = make(map[uint64]time.Duration)
	c.alone = true
}

// goOn has the clock go on from the last stamp of the log. A lone voter's wall
// clock counts if it is later.
func (c *clock) goOn(stamp int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	// What has passed until now is no part of what passes from the stamp on: a node that
	// joins may have waited for its snapshot for long.
	since := c.now().Sub(c.started)
	c.at += max(since-c.seen, 0)
	c.seen = max(c.seen, since)
	last := time.Duration(stamp) * time.Millisecond
	if c.alone {
		last = max(c.at, last)
	}
	c.at, c.going = last, true
}

// isSet reports whether log time is more than where the log had it: how long the
// whole cluster was down, a node alone can't tell.
func (c *clock) isSet() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.set || c.alone
}

func wall(t time.Time) time.Duration { return time.Duration(t.UnixNano()) }

// maxDrawPart is the part of elapsed time by which the clock may be drawn.
const maxDrawPart = 100

func (c *clock) stamp() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	t := c.now()
	since := t.Sub(c.started)
	elapsed := max(since-c.seen, 0)
	c.seen = max(c.seen, since)
	c.at += elapsed
	switch {
	case len(c.clocks) > 0:
		c.at = since + median(wall(t)-since, c.clocks)
	case c.alone:
		draw := elapsed / maxDrawPart
		c.at += min(max(wall(t)-c.at, -draw), draw)
	}
	return c.at.Milliseconds()
}

// heard notes what another voter's clock shows.
func (c *clock) heard(from uint64, shows time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.clocks[from] = shows - c.now().Sub(c.started)
	c.set = true
}

// voters forgets all clocks but those of the given voters. me is this node, which may have
// no vote.
func (c *clock) voters(me uint64, ids []uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for id := range c.clocks {
		if !slices.Contains(ids, id) {
			delete(c.clocks, id)
		}
	}
	// Before goOn the voters are those of an old state.
	c.set = c.set || c.going && c.alone
	c.alone = len(ids) == 1 && ids[0] == me // who joins knows of none yet
}

// maxLoneOffset is how far a clock may be off all others before it is left out.
const maxLoneOffset = time.Hour

// median returns the median of the clocks, the lower one of two. One that is far
// from all others does not count, unless all are.
func median(mine time.Duration, others map[uint64]time.Duration) time.Duration {
	all := []time.Duration{mine}
	for _, c := range others {
		all = append(all, c)
	}
	slices.Sort(all)
	var near []time.Duration
	for i, c := range all {
		if i > 0 && c-all[i-1] <= maxLoneOffset || i+1 < len(all) && all[i+1]-c <= maxLoneOffset {
			near = append(near, c)
		}
	}
	if len(near) == 0 {
		near = all
	}
	return near[(len(near)-1)/2]
}
