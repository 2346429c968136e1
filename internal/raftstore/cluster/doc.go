// Package cluster holds a node's view of its cluster, and the protocol between the members. It reaches
// the raft node only through the interface [Raft]. Package raftstore defines the terms and invariants.
//
// A node meets the components in this order:
//
//  1. [Join] gets an identity for an empty data directory, by sending a [Command].
//  2. [Membership] tells the transport where the peers are. [Discovery] finds those that have moved.
//  3. [Handshake] rejects peers of another cluster, and those whose data was rolled back.
//  4. [Incarnation] registers this run of the node in the log.
//  5. [Router] sends messages, and [TickSchedule] paces raft's ticks. [Leader] and [Peers] record what
//     the node learns.
//  6. [Failover] starts an election early if the leader disconnects or is degraded.
package cluster
