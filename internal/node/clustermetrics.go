package node

import (
	"strconv"

	"github.com/quipudb/quipu/internal/network/peer"
	"github.com/quipudb/quipu/internal/store/raftstore"
)

// readMembership tells how the node stands in its cluster, and how it sees the
// others.
func readMembership(st *raftstore.Store) reader {
	return func(emit emit) {
		s := st.Stats()
		emit("quipu_leader", "1 while this node leads its cluster.", gauge, oneIf(s.Leader == s.Member))
		emit("quipu_leader_known", "1 while this node knows who leads.", gauge, oneIf(s.Leader != 0))
		emit("quipu_leader_changes_total", "How often this node has found a leader, also the same one again.", total, float64(s.Leaders))
		emit("quipu_term", "Raft's term, which each election raises.", gauge, float64(s.Term))
		emit("quipu_committed_index", "Index of the last entry known to be on a majority.", gauge, float64(s.Committed))
		emit("quipu_batches_under_way", "Batches sent to the leader that have no end yet.", gauge, float64(s.UnderWay))
		emit("quipu_snapshots_installed_total", "How often the state was replaced by another node's.", total, float64(s.Snapshots))
		emit("quipu_state_age_seconds", "How old at most stale answers of this node are.", gauge, s.Age.Seconds())
		states := map[string]int{"alive": 0, "dead": 0, "unknown": 0}
		for _, m := range st.Members() {
			states[m.State]++
			emit("quipu_member_lag_entries", "Entries that a node lacked when it was last heard.", gauge, float64(m.Lag), "node", m.Name)
		}
		for state, n := range states {
			emit("quipu_members", "Nodes of the cluster, by what this one has heard of them.", gauge, float64(n), "state", state)
		}
	}
}

// readPeers tells of the connections to other nodes; there are none without a
// transport.
func readPeers(st *raftstore.Store, t *peer.Transport) reader {
	return func(emit emit) {
		if t == nil {
			return
		}
		names := make(map[uint64]string)
		for _, m := range st.Members() {
			names[m.ID] = m.Name
		}
		for _, p := range t.Stats() {
			name := names[p.ID]
			if name == "" { // it joins
				name = strconv.FormatUint(p.ID, 10)
			}
			emit("quipu_peer_connected", "1 while messages can be sent to the node.", gauge, oneIf(p.Connected), "node", name)
			emit("quipu_peer_sent_messages_total", "Messages sent to the node.", total, float64(p.SentMessages), "node", name)
			emit("quipu_peer_sent_bytes_total", "Bytes sent to the node.", total, float64(p.SentBytes), "node", name)
			emit("quipu_peer_received_messages_total", "Messages received from the node.", total, float64(p.ReceivedMessages), "node", name)
			emit("quipu_peer_received_bytes_total", "Bytes received from the node.", total, float64(p.ReceivedBytes), "node", name)
			emit("quipu_peer_dropped_messages_total", "Messages dropped: the queue was full, or there was no connection.", total, float64(p.Dropped), "node", name)
		}
	}
}
