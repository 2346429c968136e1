package cluster

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/raftstore/replica"
)

// tickHarness runs the TickSchedule of an idle node in virtual time.
type tickHarness struct {
	*TickSchedule
	now  time.Time
	next time.Time // time of the next step
	// elapsed models raft's election timer: the ticks delivered since the last heartbeat.
	elapsed int
	steps   int
}

const testLeader = 7

func newTickHarness(leader uint64) *tickHarness {
	h := &tickHarness{now: time.Now()}
	e := replica.Env{ID: 1, Config: &replica.Config{
		TickInterval: 50 * time.Millisecond, ElectionTicks: 10, HeartbeatTicks: 3, Now: func() time.Time { return h.now },
	}}
	state := newLeader(e.Config, h.now)
	state.id.Store(leader)
	h.TickSchedule = &TickSchedule{Env: e, leader: state, peers: newPeers(e, state)}
	h.lastTick, h.sleepTicks = h.now, 1
	h.next = h.now.Add(h.Config.TickInterval)
	return h
}

// run advances virtual time and runs the steps that become due.
func (h *tickHarness) run(until time.Time) {
	for ; !h.next.After(until); h.steps++ {
		h.now = h.next
		h.elapsed += h.RaftTicks(h.Advance(h.now, h.Config.TickInterval), h.now)
		h.next = h.now.Add(h.NextDelay(true /* idle */))
	}
	h.now = until
}

func (h *tickHarness) heartbeat() {
	h.peers.MarkLeaderSeen(h.now)
	h.elapsed = 0
}

// TestIdleFollowerTicks checks that an idle follower runs few steps, never delivers more ticks than a
// steady ticker, and has delivered exactly as many whenever an election could be due.
func TestIdleFollowerTicks(t *testing.T) {
	h := newTickHarness(testLeader)
	start := h.now
	const minute = 1200 // ticks
	for h.now.Sub(start) < minute*h.Config.TickInterval {
		h.heartbeat()
		lastHeartbeat := h.now
		silence := 100*time.Millisecond + rand.N(10*time.Millisecond)
		if rand.IntN(10) == 0 {
			silence = rand.N(2 * time.Second) // lost heartbeats
		}
		h.run(lastHeartbeat.Add(silence))
		steady := int(h.now.Sub(start)/h.Config.TickInterval) - int(lastHeartbeat.Sub(start)/h.Config.TickInterval)
		if steady >= h.Config.ElectionTicks && h.elapsed != steady || h.elapsed > steady {
			t.Fatalf("after %v without a heartbeat: got %d ticks, want %d", silence, h.elapsed, steady)
		}
	}
	h.steps = 0
	for range 600 { // a minute of heartbeats
		h.heartbeat()
		h.run(h.now.Add(100 * time.Millisecond))
	}
	if h.steps > 250 {
		t.Errorf("got %d steps in a minute of regular heartbeats, want at most 250", h.steps)
	}
}

// TestIdleLeaderTicks checks that an idle leader runs one step per heartbeat and delivers every tick.
func TestIdleLeaderTicks(t *testing.T) {
	h := newTickHarness(1)
	h.run(h.now.Add(time.Minute))
	if h.elapsed < 1198 || h.elapsed > 1200 || h.steps > 402 {
		t.Errorf("got %d ticks in %d steps, want about 1200 in 400", h.elapsed, h.steps)
	}
}

// TestTicksAfterPause checks that a process pause does not count toward the election timeout.
func TestTicksAfterPause(t *testing.T) {
	h := newTickHarness(testLeader)
	for range 10 {
		h.heartbeat()
		h.run(h.now.Add(100 * time.Millisecond))
	}
	before := h.elapsed
	h.now, h.next = h.now.Add(time.Minute), h.now.Add(time.Minute)
	h.run(h.now)
	if h.elapsed > before+1 {
		t.Errorf("got %d ticks after the pause, want at most 1", h.elapsed-before)
	}
}

// TestTicksAfterLeaderLoss checks that the time before the leader was lost does not count toward the
// next election.
func TestTicksAfterLeaderLoss(t *testing.T) {
	h := newTickHarness(testLeader)
	h.heartbeat()
	h.run(h.now.Add(7*h.Config.TickInterval + h.Config.TickInterval/2))
	h.leader.id.Store(0)
	lost := h.now
	h.leader.changedAt.Store(&lost)
	h.elapsed, h.next = 0, h.now // simulate Wake
	h.run(h.now)
	if h.elapsed > 1 {
		t.Errorf("got %d ticks right after losing the leader, want at most 1", h.elapsed)
	}
	h.run(h.now.Add(5 * h.Config.TickInterval))
	if h.elapsed < 5 {
		t.Errorf("got %d ticks without a leader, want at least 5", h.elapsed)
	}
}

// TestTicksAfterLeaderRestart checks that messages from a restarted former leader do not delay the
// election.
func TestTicksAfterLeaderRestart(t *testing.T) {
	h := newTickHarness(testLeader)
	h.heartbeat()
	for range h.Config.ElectionTicks {
		h.run(h.now.Add(h.Config.TickInterval))
		h.peers.MarkSeen(testLeader, h.now)
	}
	if h.elapsed != h.Config.ElectionTicks {
		t.Errorf("got %d ticks, want %d", h.elapsed, h.Config.ElectionTicks)
	}
}

// TestActivityWakesTicker checks that activity makes a sleeping ticker run at every tick again.
func TestActivityWakesTicker(t *testing.T) {
	h := newTickHarness(testLeader)
	h.heartbeat()
	h.run(h.now.Add(2 * h.Config.TickInterval))
	if h.next.Sub(h.now) <= h.Config.TickInterval {
		t.Fatal("the idle ticker is not sleeping")
	}
	if !h.activity.Record() {
		t.Error("activity did not wake the sleeping ticker")
	}
	h.next = h.now // simulate Wake
	h.run(h.now)
	if wait := h.next.Sub(h.now); wait > h.Config.TickInterval {
		t.Errorf("after activity: got delay %v, want at most one tick", wait)
	}
	if h.activity.Record() {
		t.Error("activity woke a ticker that was not sleeping")
	}
}
