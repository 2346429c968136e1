package sim

import (
	"math"
	"slices"
	"strings"
	"time"
)

// faults are what goes wrong in a run. Each seed chooses some kinds, so that few of
// them also come together often.
type faults struct {
	kinds      []kind
	last       time.Duration // for how long they come
	over       bool
	wrongClock time.Duration // when a clock was wrong last
}

type kind struct {
	name string
	do   func(*Sim, *node)
}

func (f *faults) String() string {
	var names []string
	for _, k := range f.kinds {
		names = append(names, k.name)
	}
	return strings.Join(names, " ")
}

// kinds are all kinds of faults. Each gets a node that runs.
var kinds = []kind{
	{"kill", func(s *Sim, n *node) { n.crash(false, 5*time.Second) }},
	{"power", func(s *Sim, n *node) { n.crash(true, 5*time.Second) }},
	{"blackout", func(s *Sim, _ *node) {
		for _, n := range s.nodes {
			n.crash(s.chance(70), time.Second)
		}
	}},
	{"crash-at-write", func(s *Sim, n *node) {
		n.life.crashAt = n.life.writes + 1 + s.rng.IntN(80)
		s.after(s.between(time.Second, 5*time.Second), n.start)
		l := n.life
		s.after(time.Second, func() { l.crashAt = 0 })
	}},
	{"crash-in-checkpoint", func(s *Sim, n *node) {
		n.life.stateCrashAt = n.life.stateWrites + 1 + s.rng.IntN(25)
		s.after(s.between(time.Second, 5*time.Second), n.start)
	}},
	{"failing-sync", func(s *Sim, n *node) {
		n.life.failAt, n.life.failLate = n.life.writes+1+s.rng.IntN(80), s.chance(50)
	}},
	{"slow-disk", func(s *Sim, n *node) {
		l := n.life
		l.slow = s.between(time.Millisecond, 300*time.Millisecond)
		s.after(s.between(0, 5*time.Second), func() { l.slow = 0 })
	}},
	{"full-disk", func(s *Sim, n *node) {
		n.disk.free, n.disk.full = floorBytes/2, s.chance(30)
		if n.disk.full {
			n.disk.free = 0
		}
		s.after(s.between(0, 6*time.Second), n.makeRoom)
	}},
	{"restart", func(s *Sim, n *node) { n.restart() }},
	{"rolling-restart", func(s *Sim, _ *node) {
		for i, n := range s.nodes {
			s.after(time.Duration(i)*2*time.Second, n.restart)
		}
	}},
	{"isolation", func(s *Sim, n *node) {
		s.isolate(n)
		s.healLater()
	}},
	{"left-behind", func(s *Sim, n *node) {
		// So long that the others cut their logs: it goes on with a snapshot, in the
		// middle of what it had under way.
		s.isolate(n)
		s.after(s.cfg.Store.HealthInterval+s.between(time.Second, 4*time.Second), s.heal)
	}},
	{"one-way", func(s *Sim, n *node) {
		s.sever(n, s.nodes[s.rng.IntN(len(s.nodes))])
		s.healLater()
	}},
	{"partition", func(s *Sim, _ *node) {
		side := s.rng.IntN(1 << len(s.nodes))
		for i, a := range s.nodes {
			for j, b := range s.nodes {
				if side>>i&1 != side>>j&1 {
					s.sever(a, b)
				}
			}
		}
		s.healLater()
	}},
	{"bridge", func(s *Sim, n *node) { // reaches both sides, which do not reach each other
		for i, a := range s.nodes {
			for j, b := range s.nodes {
				if a != n && b != n && i%2 != j%2 {
					s.sever(a, b)
				}
			}
		}
		s.healLater()
	}},
	{"crash-after-vote", func(s *Sim, n *node) {
		// The leader is cut off. When n has voted for another it crashes, and those two
		// elect again while the one that it voted for is cut off.
		leader := s.leader()
		if leader == nil || leader == n {
			return
		}
		s.isolate(leader)
		n.life.voted = func(candidate *node) {
			if s.faults.over {
				return
			}
			n.crash(true, 2*time.Millisecond) // before it hears of the new leader
			s.after(time.Millisecond, func() {
				if !s.faults.over {
					clear(s.net.cuts)
					s.isolate(candidate)
				}
			})
		}
		s.healLater()
	}},
	{"bad-network", func(s *Sim, _ *node) {
		s.net.lose, s.net.double, s.net.overtak = s.rng.IntN(200), s.rng.IntN(100), s.rng.IntN(200)
		s.net.latency, s.net.jitter = s.between(0, 30*time.Millisecond), s.between(0, 60*time.Millisecond)
		s.after(s.between(0, 6*time.Second), s.calm)
	}},
	{"clock", func(s *Sim, n *node) {
		// A majority is right, else nobody can tell. One that was cut off is thought
		// to be as wrong as it was until it is heard again.
		wrong := 0
		for _, o := range s.nodes {
			if o != n && o.wrongUntil > s.now-20*time.Second {
				wrong++
			}
		}
		if wrong >= (len(s.nodes)-1)/2 {
			return
		}
		most := []time.Duration{100 * time.Millisecond, time.Minute, 6 * time.Hour}[s.rng.IntN(3)]
		n.ahead = s.between(-most, most)
		s.logf("the clock of %s is %v ahead", n.name, n.ahead)
		s.faults.wrongClock = math.MaxInt64
		n.wrongUntil = s.now + s.between(0, 10*time.Second)
		s.after(n.wrongUntil-s.now, func() { n.ahead = 0; s.clocksRight() })
	}},
	{"transfer", func(s *Sim, n *node) {
		if n.serves() {
			n.life.store.Lead(once, s.nodes[s.rng.IntN(len(s.nodes))].name)
		}
	}},
	{"absence", func(s *Sim, n *node) { // long enough to be taken for dead
		if s.whole() == "" {
			n.crash(true, 0)
			s.after(s.between(time.Second, 7*s.cfg.Store.HealthInterval), n.start)
		}
	}},
	{"lost-disk", func(s *Sim, n *node) {
		if s.spares() {
			n.crash(true, 0)
			s.after(s.between(0, time.Second), func() { n.leave(true) })
		}
	}},
	{"old-disk", func(s *Sim, n *node) { // somebody restores a copy of the machine
		if !s.spares() {
			return
		}
		copied, lives := n.disk.crashed(false, s.rng), n.lives
		s.after(s.between(0, 10*time.Second), func() {
			// What only this node and one that is away know is beyond what can be seen.
			if n.lives > lives && s.spares() && !s.faults.over {
				n.crash(false, 0)
				n.disk, n.rolled = copied, true
				s.after(s.between(0, time.Second), n.start)
			}
		})
	}},
	{"removal", func(s *Sim, n *node) {
		if s.whole() == "" {
			n.removed = true
			s.remove(n.name, 20)
		}
	}},
}

// spares reports whether the cluster can lose what a node holds. Not while another is
// being removed: of three, one would be left, that knows of two.
func (s *Sim) spares() bool {
	return s.votes() > 1 && s.whole() == "" && !slices.ContainsFunc(s.nodes, func(n *node) bool { return n.removed })
}

// startFaults chooses the kinds, and lets them come.
func (s *Sim) startFaults() {
	f := &s.faults
	chosen := kinds
	if len(s.cfg.Faults) > 0 {
		chosen = slices.DeleteFunc(slices.Clone(kinds), func(k kind) bool { return !slices.Contains(s.cfg.Faults, k.name) })
		f.kinds = chosen
	} else {
		for _, at := range s.rng.Perm(len(chosen))[:1+s.rng.IntN(8)] {
			f.kinds = append(f.kinds, chosen[at])
		}
	}
	f.last = s.between(10*time.Second, 40*time.Second)
	pause := s.between(300*time.Millisecond, 6*time.Second)
	var next func()
	next = func() {
		if f.over {
			return
		}
		k, n := f.kinds[s.rng.IntN(len(f.kinds))], s.nodes[s.rng.IntN(len(s.nodes))]
		if n.life != nil {
			s.logf("fault: %s, %s", k.name, n.name)
			s.note(uint64(len(k.name)))
			k.do(s, n)
		}
		s.after(s.between(0, 2*pause), next)
	}
	s.after(pause, next)
}

// endFaults makes all well again.
func (s *Sim) endFaults() {
	s.logf("the faults end")
	s.faults.over = true
	s.calm()
	clear(s.net.cuts)
	for _, n := range s.nodes {
		n.makeRoom()
		n.ahead = 0
		if l := n.life; l != nil {
			l.crashAt, l.stateCrashAt, l.failAt, l.slow = 0, 0, 0, 0
		}
		s.after(s.between(0, time.Second), n.start)
	}
	s.clocksRight()
	s.after(2*time.Second, func() { s.clients.stopping = true })
}

func (s *Sim) calm() {
	s.net.lose, s.net.double, s.net.overtak = 0, 0, 0
	s.net.latency, s.net.jitter = 100*time.Microsecond, 200*time.Microsecond
}

// troubled is when something was wrong last that holds log time up.
func (s *Sim) troubled() time.Duration {
	last := s.faults.wrongClock
	for _, n := range s.nodes {
		last = max(last, n.troubled)
	}
	return last
}

// clocksRight notes that a clock was set right.
func (s *Sim) clocksRight() {
	if !slices.ContainsFunc(s.nodes, func(n *node) bool { return n.ahead != 0 }) {
		s.faults.wrongClock = s.now
	}
}

// sever cuts one way between two nodes, until the network heals.
func (s *Sim) sever(from, to *node) {
	if from != to {
		s.net.cuts[way{from.name, to.name}] = struct{}{}
		from.troubled, to.troubled = s.now, s.now
	}
}

func (s *Sim) isolate(n *node) {
	for _, o := range s.nodes {
		s.sever(n, o)
		s.sever(o, n)
	}
}

// leader returns the node that leads, as it thinks itself; nil if none does.
func (s *Sim) leader() *node {
	for _, n := range s.nodes {
		if n.serves() {
			if st := n.life.store.Stats(); st.Leader == st.Member {
				return n
			}
		}
	}
	return nil
}

func (s *Sim) healLater() {
	s.after(s.between(50*time.Millisecond, 8*time.Second), s.heal)
}

func (s *Sim) heal() {
	for _, n := range s.nodes {
		n.troubled = s.now
	}
	clear(s.net.cuts)
	s.logf("the network is whole")
}

// crash ends the node's process, or its machine, and starts it again within a
// time, 0 for never.
func (n *node) crash(power bool, within time.Duration) {
	if n.life == nil || n.sim.faults.over {
		return
	}
	n.life.die(power)
	if within > 0 {
		n.sim.after(n.sim.between(time.Millisecond, within), n.start)
	}
}

func (n *node) makeRoom() {
	n.disk.free, n.disk.full = 1<<40, false
	n.troubled = n.sim.now
}

func (n *node) restart() {
	if n.serves() && !n.sim.faults.over {
		n.life.stop()
		n.sim.after(n.sim.between(1500*time.Millisecond, 4*time.Second), n.start)
	}
}

// remove has an operator remove a node, through any other, until it is done.
func (s *Sim) remove(name string, tries int) {
	for _, n := range s.nodes {
		if n.name == name || !n.serves() {
			continue
		}
		err := n.life.store.Remove(once, name)
		s.logf("removing %s through %s: %v", name, n.name, err)
		if err == nil {
			return
		}
		break
	}
	if tries > 0 && !s.faults.over {
		s.after(100*time.Millisecond, func() { s.remove(name, tries-1) })
	}
}
