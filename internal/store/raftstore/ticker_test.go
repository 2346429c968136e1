package raftstore

import (
	"math/rand/v2"
	"testing"
	"time"
)

// rester is a store that is nothing but a ticker, in its own time.
type rester struct {
	*tickSchedule
	now  time.Time
	next time.Time // when the ticker runs
	// raft: the ticks since the leader was heard.
	elapsed int
	steps   int
}

const testLeader = 7

func newRester(leader uint64) *rester {
	r := &rester{now: time.Now()}
	e := env{id: 1, cfg: &Config{TickEvery: 50 * time.Millisecond, ElectionTicks: 10, HeartbeatTicks: 3, Now: func() time.Time { return r.now }}}
	known := newLeaderState(e.cfg, r.now)
	known.id.Store(leader)
	r.tickSchedule = &tickSchedule{env: e, leader: known, peers: newPeerTable(e, known)}

	r.last, r.rests = r.now, 1
	r.next = r.now.Add(r.cfg.TickEvery)
	return r
}

// run lets the time pass.
func (r *rester) run(until time.Time) {
	for ; !r.next.After(until); r.steps++ {
		r.now = r.next
		r.elapsed += r.raftTicks(r.pass(r.now, r.cfg.TickEvery), r.now)
		r.next = r.now.Add(r.nextDelay(true))
	}
	r.now = until
}

func (r *rester) hear() {
	r.peers.led(r.now)
	r.elapsed = 0
}

// TestRestingTicker: raft's time goes on as by a steady ticker, as far as it can tell:
// it has had as many ticks since its leader was heard whenever it may be asked for
// more patience than that of a heartbeat. And the ticker rests.
func TestRestingTicker(t *testing.T) {
	r := newRester(testLeader)
	began := r.now
	const minute = 1200 // ticks
	for r.now.Sub(began) < minute*r.cfg.TickEvery {
		r.hear()
		heard := r.now
		silence := 100*time.Millisecond + rand.N(10*time.Millisecond)
		if rand.IntN(10) == 0 {
			silence = rand.N(2 * time.Second) // it was lost
		}
		r.run(heard.Add(silence))
		steady := int(r.now.Sub(began)/r.cfg.TickEvery) - int(heard.Sub(began)/r.cfg.TickEvery)
		if steady >= r.cfg.ElectionTicks && r.elapsed != steady || r.elapsed > steady {
			t.Fatalf("after %v without a leader raft has had %d ticks, want %d", silence, r.elapsed, steady)
		}
	}
	r.steps = 0
	for range 600 { // a minute of heartbeats
		r.hear()
		r.run(r.now.Add(100 * time.Millisecond))
	}
	if r.steps > 250 {
		t.Errorf("the ticker ran %d times in a minute in which its leader was heard", r.steps)
	}
}

// TestTickerOfLeader: it runs for each heartbeat, and no more.
func TestTickerOfLeader(t *testing.T) {
	r := newRester(1)
	r.run(r.now.Add(time.Minute))
	if r.elapsed < 1198 || r.elapsed > 1200 || r.steps > 402 {
		t.Errorf("raft had %d ticks in %d steps, want 1200 in 400", r.elapsed, r.steps)
	}
}

// TestTickerHeldUp: a process that did not run for long does not take that for the
// silence of others.
func TestTickerHeldUp(t *testing.T) {
	r := newRester(testLeader)
	for range 10 {
		r.hear()
		r.run(r.now.Add(100 * time.Millisecond))
	}
	before := r.elapsed
	r.now, r.next = r.now.Add(time.Minute), r.now.Add(time.Minute)
	r.run(r.now)
	if r.elapsed > before+1 {
		t.Errorf("raft had %d ticks at once", r.elapsed-before)
	}
}

// TestTickerWithoutLeader: what has passed before the leader was lost does not count
// towards the next election.
func TestTickerWithoutLeader(t *testing.T) {
	r := newRester(testLeader)
	r.hear()
	r.run(r.now.Add(7*r.cfg.TickEvery + r.cfg.TickEvery/2))
	r.leader.id.Store(0)
	lost := r.now
	r.leader.changedAt.Store(&lost)
	r.elapsed, r.next = 0, r.now // as by Wake
	r.run(r.now)
	if r.elapsed > 1 {
		t.Errorf("raft had %d ticks when it had just lost its leader", r.elapsed)
	}
	r.run(r.now.Add(5 * r.cfg.TickEvery))
	if r.elapsed < 5 {
		t.Errorf("raft had %d ticks in the time of 5 without a leader", r.elapsed)
	}
}

// TestTickerOfRestartedLeader: what a former leader says that was restarted at once
// puts no election off.
func TestTickerOfRestartedLeader(t *testing.T) {
	r := newRester(testLeader)
	r.hear()
	for range r.cfg.ElectionTicks {
		r.run(r.now.Add(r.cfg.TickEvery))
		r.peers.heard(testLeader, r.now)
	}
	if r.elapsed != r.cfg.ElectionTicks {
		t.Errorf("raft had %d ticks in the time of %d", r.elapsed, r.cfg.ElectionTicks)
	}
}

// TestTickerIsWoken: whatever waits is looked after at the next tick.
func TestTickerIsWoken(t *testing.T) {
	r := newRester(testLeader)
	r.hear()
	r.run(r.now.Add(2 * r.cfg.TickEvery))
	if r.next.Sub(r.now) <= r.cfg.TickEvery {
		t.Fatal("the ticker does not rest")
	}
	if !r.activity.stir() {
		t.Error("a ticker that rests is not woken")
	}
	r.next = r.now // as by Wake
	r.run(r.now)
	if wait := r.next.Sub(r.now); wait > r.cfg.TickEvery {
		t.Errorf("it rests for %v though there is something to look after", wait)
	}
	if r.activity.stir() {
		t.Error("a ticker that runs at each tick is woken")
	}
}
