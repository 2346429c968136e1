package raftstore

import (
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu/internal/background"
)

// ticker counts raft's time, in ticks. Where nothing waits it rests for several of
// them, and then gives raft at once those that count: raft can't tell the
// difference, and an idle cluster wakes its processors for little more than
// heartbeats.
type tickSchedule struct {
	env
	leader *leaderState
	peers  *peerTable

	task     background.Task
	activity pace
	// leaderFound requests an early status report, because a new leader needs its peers' clocks.
	leaderFound atomic.Bool

	// Owned by the task.
	ticks int
	last  time.Time // when the last of them was due
	rests int       // after how many the next step is due
	late  bool      // it came later than that
}

func (t *tickSchedule) start(step background.Step) {
	t.last, t.rests = t.cfg.Now(), 1
	t.leaderFound.Store(true)
	t.task = t.cfg.Background.Start("ticker", t.cfg.TickEvery, step)
}

// wake tells the ticker, if it rests, that there is something to look after.
func (t *tickSchedule) wake() {
	if t.activity.stir() {
		t.task.Wake()
	}
}

// pass returns how many ticks have passed since the last step, at most as many as
// the ticker meant to rest: a process that was held up has not heard the others
// meanwhile, and must not take them for dead.
func (t *tickSchedule) pass(now time.Time, every time.Duration) int {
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
func (t *tickSchedule) next(rests int, now time.Time, every time.Duration) time.Duration {
	t.rests = rests
	return max(t.last.Add(time.Duration(rests)*every).Sub(now), 0)
}

// due reports whether one of the ticks that have just passed was the one in every so
// many.
func (t *tickSchedule) due(passed, every int) bool { return t.ticks%every < passed }

// raftTicks returns how many of the ticks that have passed raft is to be given. Those
// before its leader was heard, or lost, it would have forgotten; and a node that was held up
// has to read first what came meanwhile.
func (t *tickSchedule) raftTicks(passed int, now time.Time) int {
	if t.leader.id.Load() == t.id {
		return passed
	}
	if t.late {
		passed = min(passed, 1)
	}
	since := t.peers.leaderSilentFor(now) - now.Sub(t.last)
	if since < 0 {
		return 0
	}
	return min(passed, int(since/t.cfg.TickEvery)+1)
}

// rest returns after what time the ticker's next step is due: after one tick, unless
// nothing waits that the step looks after. A leader then rests until its next
// heartbeat, and others until they might have to stand for election.
func (t *tickSchedule) nextDelay(idle bool) time.Duration {
	now, leader := t.cfg.Now(), t.leader.id.Load()
	rests := 1
	if leader != 0 && idle && t.activity.rest() {
		rests = t.cfg.HeartbeatTicks
		if leader != t.id {
			rests = max(1, t.cfg.ElectionTicks-2-int(t.peers.leaderSilentFor(now)/t.cfg.TickEvery))
		}
	}
	return t.next(rests, now, t.cfg.TickEvery)
}
