package cluster

import (
	"time"

	"go.etcd.io/raft/v3"

	"github.com/quipudb/quipu/internal/raftstore/logclock"
	"github.com/quipudb/quipu/internal/raftstore/replica"
)

// Raft gives access to the local raft node. A queued function runs with exclusive use of the node, on
// the goroutine that next calls Drive.
type Raft interface {
	// Call queues a function that does not append to the log.
	Call(func(*raft.RawNode))
	// Propose queues a function that proposes an entry. The function may be dropped.
	Propose(func(*raft.RawNode))
	// Drive runs the queued functions, and sends the resulting messages.
	Drive()
}

// Components is this node's side of the cluster.
type Components struct {
	Leader      *Leader
	Membership  *Membership
	Peers       *Peers
	Router      *Router
	Schedule    *TickSchedule
	Incarnation *Incarnation
	Handshake   *Handshake
	Discovery   *Discovery
	Failover    *Failover
}

// New creates the components and connects them. It starts no tasks. The node counts as
// leaderless since start.
func New(e replica.Env, r *replica.Replica, clock *logclock.Clock, node Raft, start time.Time) Components {
	leader := newLeader(e.Config, start)
	peers := newPeers(e, leader)
	members := &Membership{Env: e, replica: r, announced: make(map[uint64]string)}
	route := &Router{Env: e, leader: leader, raft: node}
	return Components{
		Leader:     leader,
		Membership: members,
		Peers:      peers,
		Router:     route,
		Schedule:   &TickSchedule{Env: e, leader: leader, peers: peers},
		Incarnation: &Incarnation{
			Env: e, replica: r, clock: clock, leader: leader, membership: members, router: route,
		},
		Handshake: &Handshake{
			Env: e, replica: r, membership: members, peers: peers,
			rejections: make(map[uint64]rejection), refusals: make(map[uint64]rejection),
		},
		Discovery: &Discovery{Env: e, replica: r, membership: members, peers: peers},
		Failover:  &Failover{Env: e, leader: leader, membership: members, raft: node},
	}
}
