package sim

import (
	"slices"
	"time"

	"github.com/quipudb/quipu"
)

// news is a write that was acknowledged, with the number of its operation.
type news struct {
	at     time.Duration
	number uint64
}

// acknowledged notes what a write was answered.
func (c *clients) acknowledged(now time.Duration, results []quipu.Result) {
	for _, r := range results {
		if r.Code == quipu.CodeOK && !r.Replayed && (len(c.news) == 0 || r.Revision > c.news[len(c.news)-1].number) {
			c.news = append(c.news, news{now, r.Revision})
		}
	}
}

// onTheWay is what news may take from the leader until a node reads them, which ages don't count.
const onTheWay = 10 * time.Millisecond

// checkAges checks that each node holds what was acknowledged longer ago than it says its
// stale reads to be old. Not where news may take long, or wait for a node that waits for its disk,
// or where clocks are wrong by which a node that has heard nobody tells how long it was down.
func (s *Sim) checkAges() {
	if slices.ContainsFunc(s.faults.kinds, func(k kind) bool { return slices.Contains([]string{"bad-network", "slow-disk", "clock"}, k.name) }) {
		return
	}
	for _, n := range s.nodes {
		if !n.serves() {
			continue
		}
		_, age := n.life.store.Stale()
		last := n.life.store.Stats().Ledger.LastNumber
		for _, missed := range slices.Backward(s.clients.news) {
			if missed.number <= last {
				break
			}
			if old := s.now - missed.at; old > age+onTheWay {
				s.fail("%s says that it is %v old, and lacks what was acknowledged %v ago", n.name, age, old)
			}
		}
	}
}
