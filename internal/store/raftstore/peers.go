package raftstore

import (
	"slices"
	"sync"
	"time"
)

// peerTable records when each peer was last seen and what it last reported. It is safe for
// concurrent use.
type peerTable struct {
	env
	leader *leaderState

	mu      sync.Mutex
	last    map[uint64]pulse
	heardAt map[uint64]time.Time
	// ledAt is when raft heard its leader last. One that was restarted is heard, too,
	// but leads no more.
	ledAt time.Time
}

func newPeerTable(e env, leader *leaderState) *peerTable {
	return &peerTable{env: e, leader: leader, last: make(map[uint64]pulse), heardAt: make(map[uint64]time.Time)}
}

func (p *peerTable) heard(from uint64, now time.Time) {
	p.mu.Lock()
	p.heardAt[from] = now
	p.mu.Unlock()
}

func (p *peerTable) led(now time.Time) {
	p.mu.Lock()
	p.ledAt = now
	p.mu.Unlock()
}

func (p *peerTable) setReport(from uint64, report pulse) {
	p.mu.Lock()
	p.last[from] = report
	p.mu.Unlock()
}

// report returns a peer's latest status report. ok is false if it has sent none.
func (p *peerTable) report(id uint64) (report pulse, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	report, ok = p.last[id]
	return report, ok
}

// lastSeen returns when the latest message from a peer arrived. ok is false if none has.
func (p *peerTable) lastSeen(id uint64) (at time.Time, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	at, ok = p.heardAt[id]
	return at, ok
}

// seenWithin reports whether the member was heard in the last d.
func (p *peerTable) seenWithin(id uint64, d time.Duration) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return id == p.id && d > 0 || p.cfg.Now().Sub(p.heardAt[id]) < d
}

// silentFor is for how long nothing was heard of a member, as far as this node can
// tell: it counts from when it began to lead.
func (p *peerTable) silentFor(id uint64, now time.Time) time.Duration {
	if id == p.id {
		return 0
	}
	at, _ := p.lastSeen(id)
	return p.silenceSince(at, now)
}

// leaderSilentFor is for how long raft has heard nothing from its leader, or has had none.
func (p *peerTable) leaderSilentFor(now time.Time) time.Duration {
	p.mu.Lock()
	at := p.ledAt
	p.mu.Unlock()
	return p.silenceSince(at, now)
}

// silenceSince returns the time since at or since the last leader change, whichever is shorter.
func (p *peerTable) silenceSince(at, now time.Time) time.Duration {
	if since := *p.leader.changedAt.Load(); at.Before(since) {
		at = since
	}
	return max(now.Sub(at), 0)
}

// majorityAt returns since when a majority of the voters, this node among them,
// was heard.
func (p *peerTable) majorityAt(voters []uint64, now time.Time) time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	heard := make([]time.Time, 0, maxVoters)
	for _, id := range voters {
		if id == p.id {
			heard = append(heard, now)
		} else {
			heard = append(heard, p.heardAt[id])
		}
	}
	slices.SortFunc(heard, func(a, b time.Time) int { return b.Compare(a) })
	return heard[len(heard)/2]
}

// minApplied returns the lowest applied index among the live peers, or index if that is lower.
func (p *peerTable) minApplied(index uint64) uint64 {
	now := p.cfg.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	for id, report := range p.last {
		if now.Sub(p.heardAt[id]) < p.cfg.HealthInterval {
			index = min(index, report.Applied)
		}
	}
	return index
}
