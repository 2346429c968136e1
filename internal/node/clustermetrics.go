package node

import (
	"cmp"
	"strconv"
)

// collectMembership reports the node's Raft state and its view of the other members.
func (r *raftBackend) collectMembership(emit emitFunc) {
	s := r.Stats()
	emit("quipu_leader", "1 if this node is the leader.", gauge, boolToFloat(s.Leader == s.Member))
	emit("quipu_leader_known", "1 if this node knows the current leader.", gauge, boolToFloat(s.Leader != 0))
	emit("quipu_leader_changes_total", "Leader changes seen, including a return of the same leader.", counter,
		float64(s.LeaderChanges))
	emit("quipu_term", "Current Raft term.", gauge, float64(s.Term))
	emit("quipu_committed_index", "Index of the last entry known to be committed.", gauge, float64(s.Committed))
	emit("quipu_batches_in_flight", "Batches sent to the leader and not yet completed.", gauge, float64(s.InFlight))
	emit("quipu_script_seconds_total", "Time for which scripts have paused writes on this node as the leader.",
		counter, s.EvaluationTime.Seconds())
	emit("quipu_snapshots_installed_total", "Snapshots installed from other nodes.", counter, float64(s.Snapshots))
	emit("quipu_state_age_seconds", "Upper bound on the staleness of this node's stale reads.", gauge,
		s.Staleness.Seconds())
	emit("quipu_degraded", "1 while this node has stepped aside because it is slow or lagging.", gauge,
		boolToFloat(r.Degraded()))
	emit("quipu_corrupt", "1 if this node has found corruption in its data.", gauge, boolToFloat(s.Corrupt))
	emit("quipu_scrubs_total", "Completed checks of all stored data for corruption.", counter, float64(s.Scrubs))
	emit("quipu_last_repair_timestamp_seconds", "When this node last replaced its corrupt data, or 0.", gauge,
		float64(s.RepairedAt))
	states := map[string]int{"alive": 0, "dead": 0, "unknown": 0}
	var voters, healthyVoters float64
	for _, m := range r.Members() {
		states[m.State]++
		if m.Role != "learner" {
			voters++
			healthyVoters += boolToFloat(m.Healthy())
		}
		emit("quipu_member_lag_entries", "Replication lag of a member at last contact.", gauge,
			float64(m.Lag), "node", m.Name)
	}
	emit("quipu_voters", "Members that vote, including the leader.", gauge, voters)
	emit("quipu_voters_healthy", "Voters that are alive and report no problem, including this node.", gauge, healthyVoters)
	for state, n := range states {
		emit("quipu_members", "Cluster members by state, as seen by this node.", gauge, float64(n), "state", state)
	}
}

// collectClock reports how the wall clocks differ from log time.
func (r *raftBackend) collectClock(emit emitFunc) {
	c := r.Store.Clock()
	emit("quipu_clock_steps_total", "Steps of this node's wall clock by a second or more.", counter, float64(c.Steps))
	emit("quipu_clock_offset_seconds", "This node's wall clock minus log time.", gauge,
		c.LocalTime.Sub(c.LogTime).Seconds())
	emit("quipu_clock_warning", "1 if a wall clock or log time needs to be corrected.", gauge,
		boolToFloat(c.Warning != ""))
}

// collectPeers reports traffic per peer.
func (r *raftBackend) collectPeers(emit emitFunc) {
	if r.peers == nil {
		return
	}
	names := make(map[uint64]string)
	for _, m := range r.Members() {
		names[m.ID] = m.Name
	}
	for _, p := range r.peers.Stats() {
		name := cmp.Or(names[p.ID], strconv.FormatUint(p.ID, 10)) // a peer that is still joining has no name
		emit("quipu_peer_connected", "1 if the peer is connected.", gauge, boolToFloat(p.Connected), "node", name)
		emit("quipu_peer_sent_messages_total", "Messages sent to the peer.", counter, float64(p.SentMessages), "node", name)
		emit("quipu_peer_sent_bytes_total", "Bytes sent to the peer.", counter, float64(p.SentBytes), "node", name)
		emit("quipu_peer_received_messages_total", "Messages received from the peer.", counter,
			float64(p.ReceivedMessages), "node", name)
		emit("quipu_peer_received_bytes_total", "Bytes received from the peer.", counter,
			float64(p.ReceivedBytes), "node", name)
		emit("quipu_peer_dropped_messages_total", "Messages dropped because the queue was full or the peer was disconnected.",
			counter, float64(p.Dropped), "node", name)
	}
}
