package raftstore

import "time"

// ticker counts raft's time, in ticks. Where nothing waits it rests for several of
// them, and then gives raft at once those that count: raft can't tell the
// difference, and an idle cluster wakes its processors for little more than
// heartbeats.
type ticker struct {
	pace
	ticks int
	last  time.Time // when the last of them was due
	rests int       // after how many the next step is due
	late  bool      // it came later than that
}

// pass returns how many ticks have passed since the last step, at most as many as
// the ticker meant to rest: a process that was held up has not heard the others
// meanwhile, and must not take them for dead.
func (t *ticker) pass(now time.Time, every time.Duration) int {
	n := int(now.Sub(t.last) / every)
	if t.late = n > t.rests; t.late {
		n, t.last = t.rests, now
	} else {
		t.last = t.last.Add(time.Duration(n) * every)
	}
	t.ticks += n
	return n
}

// next has the ticker rest for so many ticks, and returns after what time they have passed.
func (t *ticker) next(rests int, now time.Time, every time.Duration) time.Duration {
	t.rests = rests
	return max(t.last.Add(time.Duration(rests)*every).Sub(now), 0)
}

// due reports whether one of the ticks that have just passed was the one in every so
// many.
func (t *ticker) due(passed, every int) bool { return t.ticks%every < passed }

// counting returns how many of the ticks that have passed raft is to be given. Those
// before its leader was heard, or lost, it would have forgotten; and a node that was held up
// has to read first what came meanwhile.
func (s *Store) counting(passed int, now time.Time) int {
	if s.leader.Load() == s.id {
		return passed
	}
	t := &s.control.ticker
	if t.late {
		passed = min(passed, 1)
	}
	since := s.unled(now) - now.Sub(t.last)
	if since < 0 {
		return 0
	}
	return min(passed, int(since/s.cfg.TickEvery)+1)
}

// rest returns after what time the ticker's next step is due: after one tick, unless
// nothing waits that the step looks after. A leader then rests until its next
// heartbeat, and others until they might have to stand for election.
func (s *Store) rest() time.Duration {
	t, now, leader := &s.control.ticker, s.cfg.Now(), s.leader.Load()
	rests := 1
	if leader != 0 && s.calm() && t.pace.rest() {
		rests = s.cfg.HeartbeatTicks
		if leader != s.id {
			rests = max(1, s.cfg.ElectionTicks-2-int(s.unled(now)/s.cfg.TickEvery))
		}
	}
	return t.next(rests, now, s.cfg.TickEvery)
}

// unled is for how long raft has heard nothing from its leader, or has had none.
func (s *Store) unled(now time.Time) time.Duration {
	s.peers.mu.Lock()
	at := s.peers.ledAt
	s.peers.mu.Unlock()
	if since := *s.leaderSince.Load(); at.Before(since) {
		at = since
	}
	return max(now.Sub(at), 0)
}

// calm reports whether nothing waits that is sent again or given up by the ticker.
func (s *Store) calm() bool {
	return s.life.settled() && s.outbox.underWay() == 0 && s.reads.none() && s.control.addresses.Load() == nil
}

func (s *Store) startTicker() {
	s.control.last, s.control.rests = s.cfg.Now(), 1
	s.control.pulse.Store(true)
	s.control.task = s.tasks.Start("ticker", s.cfg.TickEvery, s.tick)
}

// stir tells the ticker, if it rests, that there is something to look after.
func (s *Store) stir() {
	if s.control.stir() {
		s.control.task.Wake()
	}
}
