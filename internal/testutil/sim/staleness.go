package sim

import (
	"slices"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// ackedWrite records when the write with a given revision was acknowledged.
type ackedWrite struct {
	at       time.Duration
	revision uint64
}

// recordAcks records the results that raise the highest acknowledged revision.
func (c *clients) recordAcks(now time.Duration, results []store.Result) {
	for _, r := range results {
		if r.Code == quipu.CodeOK && !r.Replayed && (len(c.acks) == 0 || r.Revision > c.acks[len(c.acks)-1].revision) {
			c.acks = append(c.acks, ackedWrite{now, r.Revision})
		}
	}
}

// propagationSlack allows for the network delay from the leader, which a node's reported staleness
// excludes.
const propagationSlack = 10 * time.Millisecond

// checkStaleness checks that each node has applied every write that was acknowledged longer ago than
// the staleness it reports. The check is skipped in runs with a slow network, which exceeds
// propagationSlack. It is also skipped with clock faults, because a restarted node uses its wall clock
// to estimate how long it was down.
func (s *Sim) checkStaleness() {
	if s.faults.has("bad-network", "packet-loss", "clock", "restart-ahead") {
		return
	}
	for _, n := range s.nodes {
		if !n.isServing() {
			continue
		}
		_, staleness := n.proc.store.Stale()
		last := n.proc.store.Stats().Ledger.LastOpNumber
		for _, ack := range slices.Backward(s.clients.acks) {
			if ack.revision <= last {
				break
			}
			if elapsed := s.now - ack.at; elapsed > staleness+propagationSlack {
				s.fail("%s reports staleness %v but lacks a write acknowledged %v ago", n.name, staleness, elapsed)
			}
		}
	}
}
