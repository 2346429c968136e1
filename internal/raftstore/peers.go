package raftstore

import (
	"slices"
	"sync"
	"time"
)

// aliveTimeout is how long a member counts as alive after its last message.
const aliveTimeout = 3 * time.Second

// peerTable records when each peer was last seen and what it last reported. It is safe for
// concurrent use.
type peerTable struct {
	env
	leader *leaderState

	mu      sync.Mutex
	reports map[uint64]statusReport
	seenAt  map[uint64]time.Time
	// leaderSeenAt is when the leader's last append or heartbeat arrived. Other messages do not count,
	// because a restarted former leader sends those too.
	leaderSeenAt time.Time
}

// statusReport is the message that every member periodically sends to all others, independently of
// raft's heartbeats. It is encoded as JSON so that different releases can interoperate.
type statusReport struct {
	// WallClock and Timestamp are the results of clock.report, in milliseconds since the Unix epoch.
	WallClock int64 `json:"wall"`
	Timestamp int64 `json:"timestamp,omitempty"`

	Applied  uint64 `json:"applied"`
	Fetching bool   `json:"fetching,omitempty"` // a snapshot transfer is running
	IsLeader bool   `json:"leads,omitempty"`
	// Checksum is the ledger's running checksum at ChecksumIndex, the latest index chosen by the
	// leader.
	ChecksumIndex uint64 `json:"check,omitempty"`
	Checksum      uint64 `json:"sum,omitempty"`
	Version       uint64 `json:"version"` // newest ledger version that the sender supports
	Build         string `json:"build,omitempty"`

	Lag uint64 `json:"-"` // committed entries that the sender was missing; computed by the receiver
}

func newPeerTable(e env, leader *leaderState) *peerTable {
	return &peerTable{env: e, leader: leader, reports: make(map[uint64]statusReport), seenAt: make(map[uint64]time.Time)}
}

func (p *peerTable) markSeen(from uint64, now time.Time) {
	p.mu.Lock()
	p.seenAt[from] = now
	p.mu.Unlock()
}

func (p *peerTable) markLeaderSeen(now time.Time) {
	p.mu.Lock()
	p.leaderSeenAt = now
	p.mu.Unlock()
}

func (p *peerTable) setReport(from uint64, report statusReport) {
	p.mu.Lock()
	p.reports[from] = report
	p.mu.Unlock()
}

// report returns a peer's latest status report. ok is false if it has sent none.
func (p *peerTable) report(id uint64) (report statusReport, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	report, ok = p.reports[id]
	return report, ok
}

// lastSeen returns when the latest message from a peer arrived. ok is false if none has.
func (p *peerTable) lastSeen(id uint64) (at time.Time, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	at, ok = p.seenAt[id]
	return at, ok
}

// seenWithin reports whether a message from the member arrived in the last d. This node counts as seen
// just now.
func (p *peerTable) seenWithin(id uint64, d time.Duration) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return id == p.id && d > 0 || p.cfg.Now().Sub(p.seenAt[id]) < d
}

// silentFor returns how long a member has sent nothing, counting only since the last leader change.
func (p *peerTable) silentFor(id uint64, now time.Time) time.Duration {
	if id == p.id {
		return 0
	}
	at, _ := p.lastSeen(id)
	return p.silenceSince(at, now)
}

// leaderSilentFor returns how long the leader has sent no append or heartbeat, or how long there has
// been no leader.
func (p *peerTable) leaderSilentFor(now time.Time) time.Duration {
	p.mu.Lock()
	at := p.leaderSeenAt
	p.mu.Unlock()
	return p.silenceSince(at, now)
}

// silenceSince returns the time since at or since the last leader change, whichever is shorter.
func (p *peerTable) silenceSince(at, now time.Time) time.Duration {
	if since := p.leader.ChangedAt(); at.Before(since) {
		at = since
	}
	return max(now.Sub(at), 0)
}

// quorumSeenAt returns the latest time since which a majority of the voters, including this node, has
// been seen.
func (p *peerTable) quorumSeenAt(voters []uint64, now time.Time) time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	times := make([]time.Time, 0, len(voters))
	for _, id := range voters {
		if id == p.id {
			times = append(times, now)
		} else {
			times = append(times, p.seenAt[id])
		}
	}
	slices.SortFunc(times, func(a, b time.Time) int { return b.Compare(a) })
	return times[len(times)/2]
}

// minApplied returns the lowest applied index among the live peers, or index if that is lower.
func (p *peerTable) minApplied(index uint64) uint64 {
	now := p.cfg.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	for id, report := range p.reports {
		if now.Sub(p.seenAt[id]) < p.cfg.HealthInterval {
			index = min(index, report.Applied)
		}
	}
	return index
}
