package cluster

import (
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/raftstore/replica"
)

// TickSchedule decides when the ticker runs and how many ticks raft gets. An idle node sleeps for
// several ticks and then delivers them together. Raft behaves as it would with a steady ticker, and an
// idle cluster uses CPU for little more than heartbeats.
type TickSchedule struct {
	replica.Env
	leader *Leader
	peers  *Peers

	task            background.Task
	activity        background.Activity
	statusRequested atomic.Bool

	// Owned by the task.
	ticks      int       // total so far
	lastTick   time.Time // when the latest tick was due
	sleepTicks int       // planned ticks between the latest step and the next
	late       bool      // the latest step ran later than planned
}

// Start runs step as the ticker. Only step may call Advance, ScheduleAfter, Due, RaftTicks and NextDelay.
func (t *TickSchedule) Start(step background.Step) {
	t.lastTick, t.sleepTicks = t.Config.Now(), 1
	t.RequestStatus()
	t.task = t.Config.Background.Start("ticker", t.Config.TickInterval, step)
}

// Wake records that there is pending work, and wakes the ticker if it is in an idle sleep.
func (t *TickSchedule) Wake() {
	if t.activity.Record() {
		t.task.Wake()
	}
}

// RequestStatus asks for a status report at the next tick, as when a new leader needs its peers' clocks.
func (t *TickSchedule) RequestStatus() { t.statusRequested.Store(true) }

// TakeStatusRequest reports whether RequestStatus was called since the last call of this method.
func (t *TickSchedule) TakeStatusRequest() bool { return t.statusRequested.Swap(false) }

// Advance returns the number of ticks since the last step, capped at the planned sleep. A process that
// was paused could not receive messages, so it must not count the pause as its peers' silence.
func (t *TickSchedule) Advance(now time.Time, interval time.Duration) int {
	n := int(now.Sub(t.lastTick) / interval)
	t.late = n > t.sleepTicks
	if t.late {
		n = t.sleepTicks
		t.lastTick = now
	} else {
		t.lastTick = t.lastTick.Add(time.Duration(n) * interval)
	}
	t.ticks += n
	return n
}

// ScheduleAfter plans the next step for the given number of ticks after the latest tick, and returns
// the delay until then.
func (t *TickSchedule) ScheduleAfter(ticks int, now time.Time, interval time.Duration) time.Duration {
	t.sleepTicks = ticks
	return max(t.lastTick.Add(time.Duration(ticks)*interval).Sub(now), 0)
}

// Due reports whether the tick count reached a multiple of interval during the elapsed ticks.
func (t *TickSchedule) Due(elapsed, interval int) bool { return t.ticks%interval < elapsed }

// RaftTicks returns how many of the elapsed ticks to deliver to raft. A leader gets all of them. A
// follower skips the ticks before it last saw or lost its leader, because raft reset its election
// timer then. After a pause it gets at most one, so that it can read its pending messages first.
func (t *TickSchedule) RaftTicks(elapsed int, now time.Time) int {
	if t.leader.ID() == t.ID {
		return elapsed
	}
	if t.late {
		elapsed = min(elapsed, 1)
	}
	silenceAtLastTick := t.peers.leaderSilentFor(now) - now.Sub(t.lastTick)
	if silenceAtLastTick < 0 {
		return 0
	}
	return min(elapsed, int(silenceAtLastTick/t.Config.TickInterval)+1)
}

// NextDelay returns the delay until the ticker's next step. A busy node runs at every tick. An idle
// leader sleeps until its next heartbeat, and an idle follower until just before its earliest election
// timeout.
func (t *TickSchedule) NextDelay(idle bool) time.Duration {
	now, leader := t.Config.Now(), t.leader.ID()
	ticks := 1
	if leader != 0 && idle && t.activity.TrySleep() {
		ticks = t.Config.HeartbeatTicks
		if leader != t.ID {
			const marginTicks = 2 // how long before the election timeout to wake up
			silentTicks := int(t.peers.leaderSilentFor(now) / t.Config.TickInterval)
			ticks = max(1, t.Config.ElectionTicks-marginTicks-silentTicks)
		}
	}
	return t.ScheduleAfter(ticks, now, t.Config.TickInterval)
}
