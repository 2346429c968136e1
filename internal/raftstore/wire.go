package raftstore

import "time"

// wire creates the components and connects them, bottom-up. It starts no tasks. The data directory
// must be open, because it supplies the raft ID.
func (s *Store) wire(start time.Time) {
	e := env{cfg: s.cfg, logger: s.cfg.Logger, lifecycle: s.lifecycle, id: s.id}
	// Like the pipeline, these are called by components that they depend on, so they are filled in later.
	s.sweeper, s.repair, s.admission = new(sweeper), new(repairRequester), new(admission)

	c := s.wireLayers(e, start)
	status := &statusExchange{
		env: e, replica: s.replica, clock: s.clock, leader: c.Leader, membership: c.Membership, peers: c.Peers,
		freshness: s.pipeline.Freshness(), router: c.Router, pipeline: s.pipeline, capacity: &s.capacity,
		appliedIndex: s.reads.lastApplied, fetching: s.fetcher.running,
	}
	s.wireMaintenance(e, c, status)
	s.wireRequests(e, c, status)
}

// wireLayers creates the components of the subpackages, except for the health monitor.
func (s *Store) wireLayers(e env, start time.Time) Components {
	s.clock = newClock(clockOptions{
		Now: s.cfg.Now, Suspended: s.cfg.Suspended, Offset: s.cfg.ClockOffset,
		MaxSuspend: s.cfg.MaxDowntime, PeerTimeout: aliveTimeout,
	})
	c := newComponents(e, s.replica, s.clock, s.pipeline, start)
	s.cluster = c
	s.prober = newProber(e, c.Membership, c.Router)
	s.server = newSnapshotServer(e, s.replica, c.Router, s.repair.report)
	s.checkpoints = newCheckpointer(e, s.replica, c.Peers, s.server, s.pipeline, s.capacity.notify)
	s.reclaimer = newReclaimer(e, s.replica, s.checkpoints)
	s.pipeline.Init(e, Dependencies{
		Replica: s.replica, Clock: s.clock, Cluster: c, Checkpoints: s.checkpoints,
		OnApply: s.sweeper.wakeIfDue, OnLeaderLost: s.capacity.notify, ReportCorruption: s.repair.report,
	})
	s.reads = s.pipeline.Reads()
	s.fetcher = newSnapshotFetcher(e, s.replica, c.Router, s.checkpoints, s.reads.lastApplied, s.installSnapshot)
	return c
}

// wireMaintenance creates the components that keep the node and its cluster in order.
func (s *Store) wireMaintenance(e env, c Components, status *statusExchange) {
	*s.sweeper = sweeper{
		env: e, replica: s.replica, clock: s.clock, leader: c.Leader, admission: s.admission,
		checkpoints: s.checkpoints, submit: s.Submit,
	}
	s.timekeeper = &timekeeper{
		env: e, replica: s.replica, clock: s.clock, leader: c.Leader, membership: c.Membership, reads: s.reads,
		router: c.Router, schedule: c.Schedule, wakeSweep: s.sweeper.wake,
	}
	reconciler := &reconciler{
		env: e, replica: s.replica, clock: s.clock, peers: c.Peers, prober: s.prober, router: c.Router,
		pipeline: s.pipeline,
	}
	repairs := &repairGranter{env: e, replica: s.replica, pipeline: s.pipeline, peers: c.Peers, prober: s.prober}
	s.admin = &admin{
		env: e, replica: s.replica, leader: c.Leader, membership: c.Membership, peers: c.Peers,
		freshness: s.pipeline.Freshness(), pipeline: s.pipeline, reconciler: reconciler, prober: s.prober,
		repairs: repairs, requestCheckpoint: s.checkpoints.force, resetClock: s.timekeeper.reset,
	}
	s.health = newHealthMonitor(e, c.Leader, s.disk, s.prober, MonitoredNode{
		Applied: s.reads.lastApplied, LogBytes: s.pipeline.WrittenBytes,
		Problem: s.admission.problem, StepDown: reconciler.stepDown,
	})
	s.scrubber = &scrubber{env: e, replica: s.replica, repair: s.repair}
	*s.repair = repairRequester{
		env: e, replica: s.replica, admin: s.admin, diverged: status.diverged.Load, rescrub: s.scrubber.wake,
	}
	s.ticker = &ticker{
		env: e, schedule: c.Schedule, incarnation: c.Incarnation, leader: c.Leader, membership: c.Membership,
		router: c.Router, pipeline: s.pipeline, status: status, sweeper: s.sweeper, discovery: c.Discovery,
		reconciler: reconciler, repair: s.repair,
	}
}

// wireRequests creates the components that writes, reads and peer messages meet first.
func (s *Store) wireRequests(e env, c Components, status *statusExchange) {
	*s.admission = admission{
		env: e, incarnation: c.Incarnation, leader: c.Leader, membership: c.Membership, handshake: c.Handshake,
		status: status, checkpoints: s.checkpoints, pipeline: s.pipeline, clock: s.clock,
		timekeeper: s.timekeeper, health: s.health, repair: s.repair,
	}
	s.local = &localReader{
		env: e, replica: s.replica, clock: s.clock, membership: c.Membership,
		freshness: s.pipeline.Freshness(), timekeeper: s.timekeeper,
	}
	s.receiver = &receiver{
		env: e, replica: s.replica, leader: c.Leader, peers: c.Peers, reads: s.reads,
		freshness: s.pipeline.Freshness(), pipeline: s.pipeline, status: status, prober: s.prober,
		failover: c.Failover, fetcher: s.fetcher, server: s.server,
	}
}
