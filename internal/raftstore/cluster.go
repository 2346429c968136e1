package raftstore

import (
	"time"

	"go.etcd.io/raft/v3"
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
	Leader      *leaderState
	Membership  *membership
	Peers       *peerTable
	Router      *router
	Schedule    *tickSchedule
	Incarnation *incarnation
	Handshake   *handshake
	Discovery   *discovery
	Failover    *failover
}

// newComponents creates the components and connects them. It starts no tasks. The node counts as
// leaderless since start.
func newComponents(e env, r *replica, clock *clock, node Raft, start time.Time) Components {
	leader := newLeaderState(e.cfg, start)
	peers := newPeerTable(e, leader)
	members := &membership{env: e, replica: r, announced: make(map[uint64]string)}
	route := &router{env: e, leader: leader, raft: node}
	return Components{
		Leader:     leader,
		Membership: members,
		Peers:      peers,
		Router:     route,
		Schedule:   &tickSchedule{env: e, leader: leader, peers: peers},
		Incarnation: &incarnation{
			env: e, replica: r, clock: clock, leader: leader, membership: members, router: route,
		},
		Handshake: &handshake{
			env: e, replica: r, membership: members, peers: peers, rejections: make(map[uint64]rejection),
		},
		Discovery: &discovery{env: e, replica: r, membership: members, peers: peers},
		Failover:  &failover{env: e, leader: leader, membership: members, raft: node},
	}
}
