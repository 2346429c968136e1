package sim

import (
	"fmt"
	"testing"
	"testing/cryptotest"
	"time"
)

// forEachScenario runs a test on healthy clusters of three and five nodes under load.
// Afterwards it checks that the cluster recovers and that the clients' history is correct.
func forEachScenario(t *testing.T, test func(t *testing.T, s *Sim)) {
	for seed, size := range []int{3, 5} {
		t.Run(fmt.Sprint(size, " nodes"), func(t *testing.T) {
			cryptotest.SetGlobalRandom(t, uint64(seed))
			s := newSim(Config{Seed: uint64(seed)})
			defer s.close()
			s.startNodes(size)
			s.mustBeHealthy(t)
			s.startClients()
			test(t, s)
			s.mustRecover(t)
		})
	}
}

// mustRecover ends all faults, waits until the cluster has settled, and checks its final state.
func (s *Sim) mustRecover(t *testing.T) {
	t.Helper()
	s.after(0, s.stopFaults)
	s.runFor(3 * time.Second)
	if !s.runUntil(s.now+time.Minute, s.settled) {
		t.Fatal(s.firstFailure("%s", s.unsettledReason()))
	}
	if err := s.check(); err != nil {
		t.Fatal(err)
	}
}

// mustBeHealthy waits until the cluster is healthy, and then until the followers have had time to
// reconnect to each other.
func (s *Sim) mustBeHealthy(t *testing.T) {
	t.Helper()
	if !s.runUntil(s.now+time.Minute, s.healthy) {
		t.Fatal(s.firstFailure("%s", s.unhealthyReason()))
	}
	s.runFor(s.between(1500*time.Millisecond, 2*time.Second))
}

// term returns the highest term of any serving node.
func (s *Sim) term() (term uint64) {
	for _, n := range s.nodes {
		if n.isServing() {
			term = max(term, n.proc.store.Stats().Term)
		}
	}
	return term
}

// writeBurst starts several writes on random nodes.
func (s *Sim) writeBurst() {
	for range 5 {
		s.addToHotCounters(0, func() {})
	}
}

// TestEarlyElection checks that a killed leader is replaced in a single term and well before the
// election timeout, also if the first candidate has a shorter log.
func TestEarlyElection(t *testing.T) {
	forEachScenario(t, func(t *testing.T, s *Sim) {
		for round := range 8 {
			s.mustBeHealthy(t)
			leader, term := s.leader(), s.term()
			if round%2 == 1 {
				s.blockRoute(leader, s.nodesExcept(leader)[0])
				s.after(0, s.writeBurst)
				s.runFor(20 * time.Millisecond)
				s.heal()
			}
			s.after(0, func() { leader.proc.kill(withoutPowerLoss) })
			replaced := func() bool { return s.leader() != nil && s.leader() != leader }
			if !s.runUntil(s.now+250*time.Millisecond, replaced) || s.term() != term+1 {
				t.Fatalf("round %d: new leader: %v, %d terms later; want one in the next term", round, replaced(), s.term()-term)
			}
			s.after(0, leader.start)
		}
	})
}

// TestNoSpuriousElection checks that the term stays the same if one link of the leader breaks, in either
// direction or both, or if all its connections are reset and it reconnects.
func TestNoSpuriousElection(t *testing.T) {
	forEachScenario(t, func(t *testing.T, s *Sim) {
		s.mustBeHealthy(t)
		leader, term := s.leader(), s.term()
		check := func(fault string, inject func()) {
			s.after(0, inject)
			s.runFor(1500 * time.Millisecond)
			s.heal()
			s.mustBeHealthy(t)
			if s.leader() != leader || s.term() != term {
				t.Fatalf("%s: the term went from %d to %d, or the leader stepped down", fault, term, s.term())
			}
		}
		breakRoute := func(from, to *node) {
			from.proc.resetConnection(to)
			s.blockRoute(from, to)
		}
		for _, n := range s.nodesExcept(leader)[:2] {
			check("from the leader to "+n.name, func() { breakRoute(leader, n) })
			check("from "+n.name+" to the leader", func() { breakRoute(n, leader) })
			check("both ways with "+n.name, func() { breakRoute(leader, n); breakRoute(n, leader) })
		}
		s.clients.stopping = true // without writes, the next heartbeat may come too late to stop an election
		for range 6 {
			check("all connections reset", leader.proc.resetConnections)
		}
	})
}

// TestReadsAfterEarlyElection checks reads while a replaced leader keeps running with a minority of the
// nodes. Linearizable reads must be correct, and stale reads must not understate their age.
func TestReadsAfterEarlyElection(t *testing.T) {
	forEachScenario(t, func(t *testing.T, s *Sim) {
		// More rounds would be slow: each time that a node is cut off, its probation doubles.
		for range shortOr(2, 6) {
			s.mustBeHealthy(t)
			leader := s.leader()
			others := s.nodesExcept(leader)
			minority, majority := append([]*node{leader}, others[:len(others)/2-1]...), others[len(others)/2-1:]
			s.after(0, func() {
				for _, a := range minority {
					for _, b := range majority {
						a.proc.resetConnection(b)
						s.blockRoute(a, b)
						s.blockRoute(b, a)
					}
				}
			})
			for range 15 {
				s.after(0, s.writeBurst)
				s.runFor(100 * time.Millisecond)
				s.after(0, s.checkStaleness)
			}
			s.heal()
		}
	})
}
