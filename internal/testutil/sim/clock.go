package sim

import (
	"time"
	"unsafe"
)

// runStartTime is the wall clock time at the start of a run.
var runStartTime = time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)

// makeTime returns a time with independent wall and monotonic clock readings, like the result of
// time.Now. This lets the simulation step the wall clock without affecting elapsed time. Package time
// has no such constructor, so makeTime relies on the layout of time.Time, which TestMakeTime checks.
func makeTime(wall time.Time, monotonic time.Duration) time.Time {
	const (
		hasMonotonic = 1 << 63
		// Seconds from 1885 to the Unix epoch. A time with a monotonic reading counts from 1885.
		since1885 = 2682288000
	)
	t := struct {
		wall uint64
		ext  int64
		loc  *time.Location
	}{
		wall: hasMonotonic | uint64(wall.Unix()+since1885)<<30 | uint64(wall.Nanosecond()),
		ext:  int64(monotonic) + 1,
	}
	return *(*time.Time)(unsafe.Pointer(&t))
}

// clockFaults tracks what wrong wall clocks may have done to log time.
//
// They must have no effect while the cluster runs. But if a majority of the voters restarts, the nodes
// have to measure the downtime with their wall clocks. If one is wrong at that time, log time is
// suspect until an operator has reset it.
type clockFaults struct {
	watching     bool
	wrongUntil   time.Duration // when the last wrong clock is corrected
	suspect      bool
	suspectUntil time.Duration // when log time was last suspect
	// afterReset resends the last request that was applied before log time became suspect.
	afterReset func()
}

// clockReportDelay is how long a node may keep using what a peer reported about its clocks.
const clockReportDelay = 4 * time.Second

// stepClocks steps the wall clock of n, and of any number of other nodes, forward or backward.
func (s *Sim) stepClocks(n *node) {
	const day = 24 * time.Hour
	// An offset between a day and the max downtime could make a restarted cluster forget opaque keys.
	ranges := [][2]time.Duration{{0, 100 * time.Millisecond}, {0, time.Minute}, {0, 6 * time.Hour}, {60 * day, 400 * day}}
	r := ranges[s.rng.IntN(len(ranges))]
	offset, duration := s.between(r[0], r[1]), s.between(0, 10*time.Second)
	if s.chance(40) {
		offset = -offset
	}
	share := s.rng.IntN(150)
	for _, o := range s.nodes {
		if o == n || s.chance(share) {
			s.shiftClock(o, offset, duration)
		}
	}
}

// restartWithClocksAhead restarts either n, which must not affect log time in a cluster, or all nodes,
// which moves log time ahead until the operator rewinds it.
func (s *Sim) restartWithClocksAhead(n *node) {
	if s.faults.clock.suspect {
		return // another restart would postpone the reset
	}
	offset := s.between(time.Minute, 6*time.Hour)
	nodes := s.nodes
	if s.chance(50) {
		nodes = []*node{n}
	}
	for _, n := range nodes {
		s.shiftClock(n, offset, 3*time.Second)
		n.crash(withoutPowerLoss, time.Second)
	}
}

// shiftClock makes the wall clock of n wrong for the given duration.
func (s *Sim) shiftClock(n *node, offset, duration time.Duration) {
	n.clockOffset = offset
	s.logf("clock offset of %s is %v", n.name, offset)
	s.after(duration, func() { n.clockOffset = 0 })
	c := &s.faults.clock
	c.wrongUntil = max(c.wrongUntil, s.now+duration)
	if !c.watching {
		c.watching = true
		s.watchClocks()
	}
}

// watchClocks periodically checks for restarts, and resets a suspect log time once all clocks are
// right.
func (s *Sim) watchClocks() {
	s.after(50*time.Millisecond, s.watchClocks)
	s.noteRestarts()
	c := &s.faults.clock
	if !c.suspect || s.now <= c.wrongUntil+clockReportDelay {
		return
	}
	if n := s.leader(); n != nil {
		err := n.proc.store.ResetClock(canceledCtx)
		s.logf("resetting log time through %s: %v", n.name, err)
		c.suspect, c.suspectUntil = err != nil, s.now
		if err == nil && c.afterReset != nil {
			c.afterReset()
		}
	}
}

// noteRestarts marks log time as suspect if a clock is wrong while a majority of the voters may be
// restarting.
func (s *Sim) noteRestarts() {
	restarting, voters := 0, s.wantVoters()
	for _, n := range s.nodes {
		if n.isServing() {
			n.proc.wasReady = n.proc.wasReady || n.proc.store.Ready() == nil
			if v := n.voters(); v > 0 {
				voters = min(voters, v)
			}
		}
		if !n.isServing() || !n.proc.wasReady {
			restarting++
		}
	}
	if c := &s.faults.clock; restarting > voters/2 && s.now <= c.wrongUntil+clockReportDelay && c.watching {
		c.suspect = true
	}
}

// logTimeTrustedSince reports whether log time must have followed true time since the given time.
func (s *Sim) logTimeTrustedSince(since time.Duration) bool {
	c := &s.faults.clock
	return !c.suspect && (c.suspectUntil == 0 || since > c.suspectUntil+clockReportDelay)
}

// checkNotEarly checks that something that was created at or after start has reached the end of its
// lifetime in true time.
func (s *Sim) checkNotEarly(what string, start, lifetime time.Duration) {
	const slack = time.Second // for slewing and network delays
	if age := s.now - start; age < lifetime-slack && s.logTimeTrustedSince(start) {
		s.fail("%s expired after %v, want at least %v", what, age, lifetime)
	}
}
