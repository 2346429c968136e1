// Package sim is a deterministic simulation test for Quipu clusters. It runs a cluster in one
// process in virtual time, injects network, disk, clock and machine faults, and checks that no write
// is lost or applied twice and that reads are consistent. Nodes run the real pool, Raft store, log
// and ledger. Only the network, disks, clocks and task scheduling are simulated.
//
// A seed determines every event of a run, so any failure can be replayed. This requires seeding
// crypto/rand too, which only a test can do (see runSeed in sim_test.go). Adding, removing or
// reordering a random draw changes the run that each seed produces.
//
// A run has four phases:
//
//  1. The nodes bootstrap a cluster. Clients send operations to random nodes and retry whenever that
//     is safe.
//  2. Faults are injected. The seed selects their kinds, and whether the cluster is upgraded meanwhile.
//  3. The faults stop. Within a time limit, all requests must complete and all nodes must serve and
//     converge. A node is restarted only where a supervisor would do that. A cluster without a majority
//     of intact voters may stop instead.
//  4. The results are checked: the history must be linearizable, sums must be exact, and each node's
//     disk must pass verification.
//
// The scripts in testdata/stories run the same nodes through chosen faults; see TestStories.
//
// Only tests import this package.
package sim

import (
	"bytes"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"time"

	"github.com/quipudb/quipu/internal/ledger/format"
	"github.com/quipudb/quipu/internal/raftstore"
)

// Config configures a run.
type Config struct {
	Seed uint64
	// Log receives a human-readable trace. It may be nil.
	Log io.Writer
	// Store is the base configuration of all nodes. The simulation overrides the identity, disk,
	// network and clock. If Store is nil, it is derived from the seed.
	Store *raftstore.Config
	// Faults names the kinds of faults to inject. If it is empty, the seed selects them.
	Faults []string
}

// Report summarizes a run.
type Report struct {
	Seed uint64
	// Digest is a hash of the run's events. Identical runs have the same digest.
	Digest                                uint64
	Steps, Messages                       uint64
	VirtualTime                           time.Duration
	Nodes, Incarnations                   int
	Applied, NotApplied, Unknown, Retries int
	Faults                                string
	// PartialSums is set if a node had to load a subject's sum, because only some of them fit in its cache.
	PartialSums bool
}

// Sim holds the state of one run.
type Sim struct {
	scheduler
	cfg      Config
	rng      *rand.Rand
	log      io.Writer
	digest   uint64
	nodes    []*node
	net      network
	messages uint64
	clients  clients
	faults   faults

	partialSums bool // see Report
}

// Run simulates one cluster. An error describes the safety or liveness property that the nodes
// violated.
func Run(cfg Config) (Report, error) {
	s := newSim(cfg)
	nodes := []int{3, 3, 3, 5}[s.rng.IntN(4)]
	if cfg.Seed%8 == 5 { // 1, 2 and 4 nodes expose fewer bugs than 3 and 5, so they get fewer seeds
		nodes = []int{1, 2, 4}[cfg.Seed/8%3]
	}
	s.selectFaults()
	if s.hasUpgrade() {
		defer func(version uint64) { format.MaxVersion = version }(format.MaxVersion)
		format.MaxVersion = s.oldVersion()
	}
	s.startNodes(nodes)
	err := s.run()
	s.close()
	r := Report{
		Seed: cfg.Seed, Digest: s.digest, Steps: s.steps, Messages: s.messages, VirtualTime: s.now,
		Nodes: len(s.nodes), Faults: s.faults.String(), PartialSums: s.partialSums,
	}
	for _, n := range s.nodes {
		r.Incarnations += n.incarnations
	}
	r.Retries = s.clients.retries
	r.Applied, r.NotApplied, r.Unknown = s.clients.counts()
	return r, err
}

func newSim(cfg Config) *Sim {
	s := &Sim{cfg: cfg, log: cfg.Log, rng: rand.New(rand.NewPCG(cfg.Seed, 0x71756970))}
	s.net = network{latency: 100 * time.Microsecond, jitter: 200 * time.Microsecond, blocked: make(map[route]struct{})}
	if cfg.Store == nil {
		s.cfg.Store = s.randomStoreConfig()
	}
	return s
}

// startNodes creates the machines and schedules their start.
func (s *Sim) startNodes(count int) {
	for i := range count {
		s.nodes = append(s.nodes, &node{sim: s, name: fmt.Sprintf("n%d", i+1), disk: newDisk()})
	}
	s.after(0, func() {
		for _, n := range s.nodes {
			n.start()
		}
	})
}

// run executes the four phases that the package comment describes.
func (s *Sim) run() error {
	const bootstrapTimeout = 60 * time.Second
	if !s.runUntil(bootstrapTimeout, s.healthy) {
		return s.firstFailure("the nodes did not form a cluster within %v", bootstrapTimeout)
	}
	s.startClients()
	s.startFaults()
	if s.hasUpgrade() {
		s.startUpgrade()
	}
	s.after(0, s.watchMembership)
	s.runFor(s.faults.duration)

	// Without faults, the cluster must recover.
	s.after(0, s.stopFaults)
	s.runFor(time.Second)
	s.findDamage()
	if !s.recovers() {
		return s.checkStopped()
	}
	// Only now may the simulation restart nodes that are running.
	if s.faults.has("slow-cluster") && !s.anyDamaged() {
		s.checkSlowElection(s.between(time.Second, maxSharedDelay), s.rng.IntN(2))
		s.finishSlowWrites()
	}
	s.findHiddenDamage()
	if !s.recovers() {
		return s.checkStopped()
	}
	s.writeThroughEachNode(false /* mayRetry */)
	if !s.runUntil(s.now+10*time.Second, s.settled) {
		return s.firstFailure("after a write through each node: %s", s.unsettledReason())
	}
	// Once all TTLs have expired, an idle cluster should do little more than exchange heartbeats.
	const idleSeconds, maxStepsPerSecond = 5, 30
	s.runFor(maxTTL)
	if reason := s.unhealthyReason(); reason != "" {
		return s.firstFailure("idle cluster: %s", reason)
	}
	for _, n := range s.nodes {
		n.proc.steps = 0
	}
	s.runFor(idleSeconds * time.Second)
	if reason := s.unhealthyReason(); reason != "" {
		return s.firstFailure("idle cluster: %s", reason)
	}
	for _, n := range s.nodes {
		if rate := n.proc.steps / idleSeconds; rate > maxStepsPerSecond {
			return s.firstFailure("idle node %s runs %d task steps per second, want at most %d", n.name, rate, maxStepsPerSecond)
		}
	}
	if !s.runUntil(s.now+10*time.Second, s.settled) { // the last entry may still be replicating
		return s.firstFailure("idle cluster: %s", s.unsettledReason())
	}
	return s.check()
}

// firstFailure records a failure unless there already is one, and returns the earliest.
func (s *Sim) firstFailure(format string, args ...any) error {
	if s.failure == nil {
		s.fail(format, args...)
	}
	return s.failure
}

// randomStoreConfig returns a configuration with small limits, so that segment rotations, checkpoints
// and evictions are frequent.
func (s *Sim) randomStoreConfig() *raftstore.Config {
	pick := func(values ...int64) int64 { return values[s.rng.IntN(len(values))] }
	cfg := &raftstore.Config{
		SegmentBytes: pick(32, 64, 128) << 10, LogBytes: pick(128, 512, 2048) << 10,
		CacheBytes: pick(48, 256, 4096) << 10, CheckpointBytes: pick(64, 256, 1024) << 10,
		BackgroundBatchOps: int(pick(3, 20, 1500)), HealthInterval: time.Duration(pick(2, 5, 10)) * time.Second,
		DeadAfter: 1 + int(s.cfg.Seed%3), ReclaimInterval: 3 * time.Second, HangTimeout: 6 * time.Second,
	}
	if s.rng.IntN(2) == 0 {
		cfg.RequestIDRetention, cfg.MaxClockSkew = time.Duration(pick(5, 15, 40))*time.Second, 10*time.Second
		if s.cfg.Seed%3 != 0 {
			cfg.OpaqueIDRetention = 24 * time.Hour // longer than a run, even with a wrong clock
		}
	}
	if s.cfg.Seed%2 == 0 {
		cfg.LowLatencyThreshold = -1 // allow several batches in flight
	}
	if s.cfg.Seed%5 == 0 {
		cfg.ApplyQueueBytes, cfg.LogCacheBytes = 16<<10, 4<<10 // a slow node soon drops entries
	}
	if s.hasLargeSums() {
		cfg.CacheBytes, cfg.CheckpointBytes = 8<<10, 16<<10
	}
	return cfg
}

// processAt returns the live process that listens on addr, or nil.
func (s *Sim) processAt(addr string) *process {
	for _, n := range s.nodes {
		if n.name == addr && n.proc != nil && !n.proc.dead {
			return n.proc
		}
	}
	return nil
}

// between returns a uniformly random duration in [lo, hi].
func (s *Sim) between(lo, hi time.Duration) time.Duration {
	return lo + time.Duration(s.rng.Int64N(int64(hi-lo)+1))
}

func (s *Sim) chance(percent int) bool { return s.rng.IntN(100) < percent }

// voters returns the number of voters in this node's view of the membership.
func (n *node) voters() (count int) {
	for _, m := range n.proc.store.Members() {
		if m.Role != "learner" {
			count++
		}
	}
	return count
}

// wantVoters returns the number of voters in a healthy cluster, which is always odd.
func (s *Sim) wantVoters() int { return len(s.nodes) - 1 + len(s.nodes)%2 }

// healthy reports whether all nodes are ready and see the expected number of voters.
func (s *Sim) healthy() bool { return s.unhealthyReason() == "" }

// unhealthyReason explains why the cluster is not healthy, or returns "" if it is.
func (s *Sim) unhealthyReason() string {
	for _, n := range s.nodes {
		if !n.isServing() {
			return n.name + " is not serving"
		}
		if err := n.proc.store.Ready(); err != nil {
			return fmt.Sprintf("%s is not ready: %v", n.name, err)
		}
		if v := n.voters(); v != s.wantVoters() {
			return fmt.Sprintf("%s sees %d voters, want %d", n.name, v, s.wantVoters())
		}
	}
	return ""
}

// settled reports whether the cluster is healthy, all requests have completed, and all nodes have the
// same applied index.
func (s *Sim) settled() bool { return s.unsettledReason() == "" }

func (s *Sim) unsettledReason() string {
	if n := s.clients.inFlight; n > 0 {
		return fmt.Sprintf("%d client requests are still in flight; %s", n, s.unhealthyReason())
	}
	if reason := s.unhealthyReason(); reason != "" {
		return reason
	}
	if s.faults.clock.suspect {
		return "log time has not been reset"
	}
	for _, n := range s.nodes {
		a, b := s.nodes[0].proc.store.Stats(), n.proc.store.Stats()
		if b.Corrupt {
			return n.name + " is corrupt"
		}
		if a.Ledger.AppliedIndex != b.Ledger.AppliedIndex {
			return fmt.Sprintf("applied index is %d on %s but %d on %s",
				a.Ledger.AppliedIndex, s.nodes[0].name, b.Ledger.AppliedIndex, n.name)
		}
	}
	return ""
}

// addToDigest mixes numbers and the current time into the run's digest.
func (s *Sim) addToDigest(numbers ...uint64) {
	for _, n := range append(numbers, uint64(s.now)) {
		s.digest = (s.digest<<29 | s.digest>>35) ^ n*0x9e3779b97f4a7c15
	}
}

func (s *Sim) logf(format string, args ...any) {
	if s.log != nil {
		fmt.Fprintf(s.log, "%12.6f "+format+"\n", append([]any{s.now.Seconds()}, args...)...)
	}
}

// pebbleLogFilter drops Pebble's log lines, which are nondeterministic because Pebble deletes files in
// the background.
type pebbleLogFilter struct{ io.Writer }

func (w pebbleLogFilter) Write(p []byte) (int, error) {
	if bytes.Contains(p, []byte("msg=pebble")) {
		return len(p), nil
	}
	return w.Writer.Write(p)
}

// useVirtualTime replaces the timestamp of a node's log line with the virtual time.
func (s *Sim) useVirtualTime(_ []string, a slog.Attr) slog.Attr {
	if a.Key == slog.TimeKey {
		return slog.String("at", fmt.Sprintf("%12.6f", s.now.Seconds()))
	}
	return a
}
