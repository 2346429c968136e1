package sim

import (
	"slices"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// TestStalenessBehindSlowLeader checks that a follower does not consider itself up to date just because it has applied
// as much as the leader. Another follower may have applied and acknowledged more.
func TestStalenessBehindSlowLeader(t *testing.T) {
	forEachScenario(t, func(t *testing.T, s *Sim) {
		s.clients.stopping = true
		s.mustBeHealthy(t)
		leader := s.leader()
		followers := slices.DeleteFunc(slices.Clone(s.nodes), func(n *node) bool { return n == leader })
		fast, slow := followers[0], followers[1]
		leader.readDelay = 200 * time.Millisecond
		slow.readDelay = 200 * time.Millisecond

		const writes = 30
		add := store.Op{Kind: store.OpAdd, Tenant: quipu.DefaultTenant, Name: "burst", Value: quipu.Int(1)}
		for i := range time.Duration(writes) {
			s.after(i*5*time.Millisecond, func() {
				s.startRequest(&request{sim: s, target: fast, ops: []store.Op{add}}, func([]store.Result) {})
			})
		}
		for range writes {
			s.runFor(leader.readDelay)
			s.checkStaleness()
		}
		if s.failure != nil {
			t.Fatal(s.failure)
		}
	})
}
