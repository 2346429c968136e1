package sim

import (
	"slices"
	"strings"
	"time"
)

// faults holds the fault injection state. Each seed enables only a few kinds of faults, so that
// particular combinations occur often (swarm testing).
type faults struct {
	kinds         []faultKind
	duration      time.Duration // length of the fault phase
	stopped       bool
	memberDropped bool          // an operator has removed a member or replaced its disk, or a disk was damaged
	diskLost      bool          // a node may not have recovered from the loss of its disk yet
	mayStop       bool          // there may be more damage than the cluster can repair
	sharedDelay   time.Duration // extra latency of all disks
	clock         clockFaults
}

type faultKind struct {
	name   string
	inject func(*Sim, *node)
}

func (f *faults) String() string {
	var names []string
	for _, k := range f.kinds {
		names = append(names, k.name)
	}
	return strings.Join(names, " ")
}

// faultKinds lists all kinds of faults. Each is injected on a random running node.
var faultKinds = slices.Concat(damageFaults, []faultKind{
	{"kill", func(s *Sim, n *node) { n.crash(withoutPowerLoss, 5*time.Second) }},
	{"power", func(s *Sim, n *node) { n.crash(withPowerLoss, 5*time.Second) }},
	{"blackout", func(s *Sim, _ *node) {
		for _, n := range s.nodes {
			n.crash(s.chance(70), time.Second)
		}
	}},
	{"crash-at-write", func(s *Sim, n *node) {
		n.proc.crashAt = n.proc.writes + 1 + s.rng.IntN(80)
		s.after(s.between(time.Second, 5*time.Second), n.start)
		p := n.proc
		s.after(time.Second, func() { p.crashAt = 0 })
	}},
	{"crash-in-checkpoint", func(s *Sim, n *node) {
		n.proc.stateCrashAt = n.proc.stateWrites + 1 + s.rng.IntN(25)
		s.after(s.between(time.Second, 5*time.Second), n.start)
	}},
	{"failing-sync", func(s *Sim, n *node) {
		n.proc.failAt = n.proc.writes + 1 + s.rng.IntN(80)
		n.proc.failLate = s.chance(50)
	}},
	{"slow-disk", func(s *Sim, n *node) {
		p := n.proc
		p.diskDelay = s.between(time.Millisecond, 300*time.Millisecond)
		s.after(s.between(0, 5*time.Second), func() { p.diskDelay = 0 })
	}},
	{"slow-cluster", (*Sim).injectSlowCluster},
	{"slow-reads", (*Sim).injectSlowReads},
	{"read-errors", (*Sim).injectReadErrors},
	{"hung-disk", func(s *Sim, n *node) {
		p := n.proc
		p.diskHung = true
		s.after(s.between(0, 2*s.cfg.Store.HangTimeout), func() { p.diskHung = false })
	}},
	{"packet-loss", func(s *Sim, n *node) {
		n.lossy = true
		s.after(s.between(0, 8*time.Second), func() { n.lossy = false })
	}},
	{"full-disk", func(s *Sim, n *node) {
		n.disk.freeBytes = minFreeBytes / 2
		n.disk.full = s.chance(30)
		if n.disk.full {
			n.disk.freeBytes = 0
		}
		s.after(s.between(0, 6*time.Second), n.freeDiskSpace)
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
		// Isolate the node until the others truncate their logs. It must then catch up from a snapshot
		// while it still has batches in flight. Its outbound routes fail a little later, so that some of
		// those batches are committed without its knowledge.
		for _, o := range s.nodes {
			s.blockRoute(o, n)
		}
		s.after(s.between(0, 200*time.Millisecond), func() {
			if !s.faults.stopped {
				s.isolate(n)
			}
		})
		s.after(s.cfg.Store.HealthInterval+s.between(time.Second, 4*time.Second), s.heal)
	}},
	{"one-way", func(s *Sim, n *node) {
		s.blockRoute(n, s.nodes[s.rng.IntN(len(s.nodes))])
		s.healLater()
	}},
	{"partition", func(s *Sim, _ *node) {
		side := s.rng.IntN(1 << len(s.nodes)) // bit i is the side of node i
		for i, a := range s.nodes {
			for j, b := range s.nodes {
				if side>>i&1 != side>>j&1 {
					s.blockRoute(a, b)
				}
			}
		}
		s.healLater()
	}},
	{"connection-reset", func(s *Sim, _ *node) { // the leader looks dead to some nodes, but keeps running
		leader := s.leader()
		if leader == nil {
			return
		}
		lasting := s.chance(50)
		for _, n := range s.nodes {
			if s.chance(70) {
				leader.proc.resetConnection(n)
				if lasting {
					s.blockRoute(leader, n)
				}
			}
		}
		s.healLater()
	}},
	{"bridge", func(s *Sim, n *node) { // only n can reach both sides of the partition
		for i, a := range s.nodes {
			for j, b := range s.nodes {
				if a != n && b != n && i%2 != j%2 {
					s.blockRoute(a, b)
				}
			}
		}
		s.healLater()
	}},
	{"crash-after-vote", func(s *Sim, n *node) {
		// Isolate the leader, and crash n right after it votes. Then isolate the candidate instead,
		// which gives n the chance to vote twice in one term if its vote was not durable.
		leader := s.leader()
		if leader == nil || leader == n {
			return
		}
		s.isolate(leader)
		n.proc.onVote = func(candidate *node) {
			if s.faults.stopped {
				return
			}
			n.crash(withPowerLoss, 2*time.Millisecond) // restart before it hears from the new leader
			s.after(time.Millisecond, func() {
				if !s.faults.stopped {
					clear(s.net.blocked)
					s.isolate(candidate)
				}
			})
		}
		s.healLater()
	}},
	{"bad-network", func(s *Sim, _ *node) {
		s.net.dropRate = s.rng.IntN(200)
		s.net.duplicateRate = s.rng.IntN(100)
		s.net.reorderRate = s.rng.IntN(200)
		s.net.latency = s.between(0, 30*time.Millisecond)
		s.net.jitter = s.between(0, 60*time.Millisecond)
		s.after(s.between(0, 6*time.Second), s.resetNetworkQuality)
	}},
	{"clock", (*Sim).stepClocks},
	{"restart-ahead", (*Sim).restartWithClocksAhead},
	{"transfer", func(s *Sim, n *node) {
		if n.isServing() {
			n.proc.store.TransferLeadership(canceledCtx, s.nodes[s.rng.IntN(len(s.nodes))].name)
		}
	}},
	{"absence", func(s *Sim, n *node) { // an outage that may be long enough to be declared dead
		if s.healthy() {
			n.crash(withPowerLoss, noRestart)
			s.after(s.between(time.Second, 7*s.cfg.Store.HealthInterval), n.start)
		}
	}},
	{"sequential-loss", func(s *Sim, _ *node) { // long outages that overlap and end in any order
		evictionTime := time.Duration(1+s.cfg.Store.DeadAfter) * s.cfg.Store.HealthInterval
		for i, index := range s.rng.Perm(len(s.nodes))[:len(s.nodes)/2+1] {
			n := s.nodes[index]
			s.after(time.Duration(i)*s.between(0, evictionTime), func() { n.crash(withPowerLoss, 4*evictionTime) })
		}
	}},
	{"lost-disk", func(s *Sim, n *node) {
		if s.canLoseDisk() {
			s.faults.diskLost = true
			n.crash(withPowerLoss, noRestart)
			s.after(s.between(0, time.Second), n.replaceDisk)
		}
	}},
	{"old-disk", func(s *Sim, n *node) { // an operator restores an old image of the machine
		if !s.canLoseDisk() {
			return
		}
		image := n.disk.crashClone(withoutPowerLoss, s.rng)
		image.setUnreadable("")
		incarnations := n.incarnations
		s.after(s.between(0, 10*time.Second), func() {
			// The cluster can detect the rollback only if the node has restarted since the copy and
			// the nodes that saw that restart are available.
			if n.incarnations > incarnations && s.canLoseDisk() && !s.faults.stopped {
				n.crash(withoutPowerLoss, noRestart)
				n.disk, n.rolledBack, s.faults.diskLost = image, true, true
				s.after(s.between(0, time.Second), n.start)
			}
		})
	}},
	{"removal", func(s *Sim, n *node) {
		if s.healthy() && !s.anyDamaged() {
			n.removed, s.faults.memberDropped = true, true
			const retries = 20
			s.removeMember(n, retries)
		}
	}},
})

// canLoseDisk reports whether the cluster can tolerate the loss of one node's data. It cannot during a
// removal: a three-node cluster would be left with one of two members.
func (s *Sim) canLoseDisk() bool {
	return s.wantVoters() > 1 && s.healthy() && !s.anyDamaged() &&
		!slices.ContainsFunc(s.nodes, func(n *node) bool { return n.removed })
}

// selectFaults selects the kinds of faults for this run.
func (s *Sim) selectFaults() {
	f := &s.faults
	if len(s.cfg.Faults) > 0 {
		f.kinds = slices.DeleteFunc(slices.Clone(faultKinds), func(k faultKind) bool {
			return !slices.Contains(s.cfg.Faults, k.name)
		})
	} else {
		const maxKinds = 8
		order := s.rng.Perm(len(faultKinds))
		for _, i := range order[:1+s.rng.IntN(maxKinds)] {
			f.kinds = append(f.kinds, faultKinds[i])
		}
	}
	for _, k := range damageFaults {
		if f.has(k.name, "read-errors") {
			s.cfg.Store.ScrubInterval = scrubInterval
		}
	}
}

// has reports whether any of the named kinds of faults is selected.
func (f *faults) has(names ...string) bool {
	return slices.ContainsFunc(f.kinds, func(k faultKind) bool { return slices.Contains(names, k.name) })
}

// startFaults starts injecting the selected kinds of faults.
func (s *Sim) startFaults() {
	f := &s.faults
	f.duration = s.between(10*time.Second, 40*time.Second)
	interval := s.between(300*time.Millisecond, 6*time.Second)
	var next func()
	next = func() {
		if f.stopped {
			return
		}
		k := f.kinds[s.rng.IntN(len(f.kinds))]
		n := s.nodes[s.rng.IntN(len(s.nodes))]
		if n.proc != nil {
			s.logf("fault: %s, %s", k.name, n.name)
			s.addToDigest(uint64(len(k.name)))
			k.inject(s, n)
		}
		s.after(s.between(0, 2*interval), next)
	}
	s.after(interval, next)
}

// stopFaults ends all faults, starts the nodes that a fault has stopped, and schedules the end of the workload.
func (s *Sim) stopFaults() {
	s.logf("faults stopped")
	s.faults.stopped = true
	s.faults.sharedDelay = 0
	s.resetNetworkQuality()
	clear(s.net.blocked)
	for _, n := range s.nodes {
		n.freeDiskSpace()
		n.clockOffset, n.lossy = 0, false
		n.readDelay = 0
		n.disk.setUnreadable("")
		if p := n.proc; p != nil {
			p.crashAt, p.stateCrashAt, p.failAt, p.diskDelay, p.diskHung = 0, 0, 0, 0, false
		}
		s.after(s.between(0, time.Second), n.start)
	}
	s.faults.clock.wrongUntil = min(s.faults.clock.wrongUntil, s.now)
	s.after(2*time.Second, func() { s.clients.stopping = true })
}

func (s *Sim) resetNetworkQuality() {
	s.net.dropRate, s.net.duplicateRate, s.net.reorderRate = 0, 0, 0
	s.net.latency, s.net.jitter = 100*time.Microsecond, 200*time.Microsecond
}

// lastDisruption returns the time of the last fault that could have stalled log time.
func (s *Sim) lastDisruption() (last time.Duration) {
	for _, n := range s.nodes {
		last = max(last, n.lastDisruption)
	}
	return last
}

// blockRoute drops all traffic in one direction until the network heals.
func (s *Sim) blockRoute(from, to *node) {
	if from != to {
		s.net.blocked[route{from.name, to.name}] = struct{}{}
		from.lastDisruption, to.lastDisruption = s.now, s.now
	}
}

func (s *Sim) isolate(n *node) {
	for _, o := range s.nodes {
		s.blockRoute(n, o)
		s.blockRoute(o, n)
	}
}

// leader returns a node that considers itself the leader, or nil.
func (s *Sim) leader() *node {
	for _, n := range s.nodes {
		if n.isServing() {
			if st := n.proc.store.Stats(); st.Leader == st.Member {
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
		n.lastDisruption = s.now
	}
	clear(s.net.blocked)
	s.logf("network healed")
}

// Arguments for crash, kill and crashClone.
const (
	withPowerLoss    = true  // unsynced data may be lost
	withoutPowerLoss = false // only the process dies
	noRestart        = 0
)

// crash kills the node's process and schedules a restart within restartWithin, unless that is noRestart.
func (n *node) crash(powerLoss bool, restartWithin time.Duration) {
	if n.proc == nil || n.sim.faults.stopped {
		return
	}
	n.proc.kill(powerLoss)
	if restartWithin > 0 {
		n.sim.after(n.sim.between(time.Millisecond, restartWithin), n.start)
	}
}

func (n *node) freeDiskSpace() {
	n.disk.freeBytes, n.disk.full = diskBytes, false
	n.lastDisruption = n.sim.now
}

func (n *node) restart() {
	if n.isServing() && !n.sim.faults.stopped {
		n.proc.stop()
		n.sim.after(n.sim.between(1500*time.Millisecond, 4*time.Second), n.start)
	}
}

// removeMember removes a member through another node, as an operator would, with limited retries.
func (s *Sim) removeMember(target *node, tries int) {
	if !target.removed {
		return // it has been replaced, and a retry would remove the new member
	}
	for _, n := range s.nodes {
		if n == target || !n.isServing() {
			continue
		}
		err := n.proc.store.Remove(canceledCtx, target.name)
		s.logf("removing %s through %s: %v", target.name, n.name, err)
		if err == nil {
			return
		}
		break
	}
	if tries > 0 && !s.faults.stopped {
		s.after(100*time.Millisecond, func() { s.removeMember(target, tries-1) })
	}
}
