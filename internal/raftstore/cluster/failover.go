package cluster

import (
	"slices"
	"sync"
	"time"

	"go.etcd.io/raft/v3"

	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/raftstore/replica"
)

// Failover starts an election early if the leader's connection closes, as it does when the leader's
// process exits, or if the leader reports that it is degraded. Counted in ticks from that event:
//
//   - During the first tick, a leader that is still running can reconnect, which cancels the failover. A
//     restarted node does not connect that soon; see ticker.step.
//   - After one tick, the voter forgets the leader, so that it grants pre-votes.
//   - From the second tick on, the voters take turns to campaign, one per tick in the order of their IDs.
//     This avoids split votes, and covers a voter that is down or whose log is behind.
//
// A campaign starts with a pre-vote, which voters that still have a leader ignore. One broken connection
// therefore cannot change the term. After ElectionTicks, raft's randomized timeout takes over.
//
// Forgetting the leader ends its lease early. Nothing may depend on that lease for safety.
type Failover struct {
	replica.Env
	leader     *Leader
	membership *Membership
	raft       Raft

	task background.Task

	mu   sync.Mutex
	lost lostLeader // the latest failover; zero if there is none or it was canceled
}

// lostLeader describes a leader whose connection has closed, or that is degraded.
type lostLeader struct {
	id, term uint64
	at       time.Time
	ticks    int // ticks since at that have been handled
}

// Start starts the task, which sleeps until a failover begins.
func (f *Failover) Start() { f.task = f.Config.Background.Start("failover", background.Never, f.step) }

// ConnectionChanged starts or cancels a failover if the peer is the leader.
func (f *Failover) ConnectionChanged(from uint64, connected bool) {
	if !connected {
		f.Abandon(from)
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if from == f.lost.id && f.lost.ticks == 0 {
		f.lost = lostLeader{}
	}
}

// Abandon starts a failover if the member is the leader.
func (f *Failover) Abandon(id uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if id == f.leader.ID() {
		f.lost = lostLeader{id: id, term: f.leader.Term(), at: f.Config.Now()}
		f.task.Wake()
	}
}

// step handles the next tick of the failover, if it is due.
func (f *Failover) step() time.Duration {
	lost, wait := f.advance()
	if wait > 0 {
		return wait
	}
	candidates := slices.DeleteFunc(slices.Clone(f.membership.VoterIDs()), func(id uint64) bool { return id == lost.id })
	if !slices.Contains(candidates, f.ID) {
		f.cancel(lost)
		return 0
	}
	f.raft.Call(func(node *raft.RawNode) {
		switch st := node.BasicStatus(); {
		case st.GetTerm() != lost.term, lost.ticks > 1 && st.Lead != raft.None:
			f.cancel(lost) // an election has begun, or the leader is back
		case lost.ticks == 1:
			f.Logger.Info("leader disconnected or degraded", "member", lost.id)
			_ = node.ForgetLeader()
		case candidates[(lost.ticks-2)%len(candidates)] == f.ID:
			_ = node.Campaign()
		}
	})
	f.raft.Drive()
	return 0
}

// advance counts the next tick and returns the new state, or returns how long to wait for that tick.
func (f *Failover) advance() (lost lostLeader, wait time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.lost.id == 0 || f.lost.ticks == f.Config.ElectionTicks {
		return lostLeader{}, background.Never
	}
	if wait := f.lost.at.Add(time.Duration(f.lost.ticks+1) * f.Config.TickInterval).Sub(f.Config.Now()); wait > 0 {
		return lostLeader{}, wait
	}
	f.lost.ticks++
	return f.lost, 0
}

// cancel ends the given failover, unless a later one has replaced it.
func (f *Failover) cancel(lost lostLeader) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.lost.at.Equal(lost.at) {
		f.lost = lostLeader{}
	}
}
