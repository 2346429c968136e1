// Package sim runs whole clusters in one process, in virtual time, with faults of
// network, disks, clocks and machines, and checks that nothing is lost, doubled
// or stale. The nodes are the real pool, raft store, log and ledger; simulated are
// only the network, the disks, the clocks and whoever runs the nodes' tasks.
//
// One seed gives one run, event by event, so that a run that fails can be
// repeated. For that the raft library's random numbers must come from the seed as
// well, which only a test can arrange: see sim_test.go. A run goes so:
//
//  1. The nodes found a cluster. Clients send operations to any of them and repeat
//     under the same request id what is unknown or was refused.
//  2. Faults come, of the kinds that the seed has chosen.
//  3. The faults end. All that is under way must end, all nodes must serve, and
//     agree, within a bounded time.
//  4. What the clients were told is checked: one order explains all answers, sums
//     are exact, no operation counted twice; and the nodes' disks hold what they
//     should.
//
// Tests only; nothing of it is linked into the binary.
package sim

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/quipudb/quipu/internal/store/raftstore"
)

// Config is what a run is made of.
type Config struct {
	Seed uint64
	// Log is told what happens, in words; nil is silent.
	Log io.Writer
	// Store is the nodes' configuration, but for what the simulation is; the seed
	// chooses if it is nil.
	Store *raftstore.Config
	// Faults are the kinds of faults that may come; the seed chooses if it is nil.
	Faults []string
}

// Report tells of a run.
type Report struct {
	Seed uint64
	// Sum is equal for equal runs.
	Sum                                  uint64
	Steps, Messages                      uint64
	Virtual                              time.Duration
	Nodes, Lives                         int
	Applied, NotApplied, Unknown, Resent int
	Faults                               string
}

// Sim is one run.
type Sim struct {
	scheduler
	cfg      Config
	rng      *rand.Rand
	log      io.Writer
	sum      uint64
	nodes    []*node
	net      network
	messages uint64
	clients  clients
	faults   faults
}

// Run runs one cluster from its beginning to its end. The error says what is wrong
// with the nodes, not with the simulation.
func Run(cfg Config) (Report, error) {
	s := &Sim{cfg: cfg, log: cfg.Log, rng: rand.New(rand.NewPCG(cfg.Seed, 0x71756970))}
	s.net = network{latency: 100 * time.Microsecond, jitter: 200 * time.Microsecond, cuts: make(map[way]struct{})}
	if cfg.Store == nil {
		s.cfg.Store = s.chooseStore()
	}
	nodes := 3 + 2*(s.rng.IntN(4)/3)
	if cfg.Seed%8 == 5 { // sizes for which there is less to find
		nodes = []int{1, 2, 4}[cfg.Seed/8%3]
	}
	for i := range nodes {
		s.nodes = append(s.nodes, &node{sim: s, name: fmt.Sprintf("n%d", i+1), disk: newDisk(), wrongUntil: -time.Hour})
	}
	s.after(0, func() {
		for _, n := range s.nodes {
			n.start()
		}
	})
	err := s.run()
	s.close()
	r := Report{Seed: cfg.Seed, Sum: s.sum, Steps: s.steps, Messages: s.messages, Virtual: s.now, Nodes: len(s.nodes), Faults: s.faults.String()}
	for _, n := range s.nodes {
		r.Lives += n.lives
	}
	r.Resent = s.clients.resent
	r.Applied, r.NotApplied, r.Unknown = s.clients.counts()
	return r, err
}

func (s *Sim) run() error {
	const formed, settled = 60 * time.Second, 120 * time.Second
	if !s.runUntil(formed, s.formed) {
		return s.failed("the nodes did not form a cluster within %v", formed)
	}
	s.startClients()
	s.startFaults()
	s.runUntil(s.now+s.faults.last, func() bool { return false })
	s.after(0, s.endFaults)
	s.runUntil(s.now+time.Second, func() bool { return false })
	if !s.runUntil(s.now+settled, s.settled) {
		return s.failed("%v after the last fault: %s", settled, s.unsettled())
	}
	s.after(0, s.askEach)
	if !s.runUntil(s.now+10*time.Second, s.settled) {
		return s.failed("a write through each node: %s", s.unsettled())
	}
	// Nobody asks for anything, and nothing is left that expires: the nodes may do no
	// more than hear of each other.
	const quiet, mostSteps = 5, 30
	s.runUntil(s.now+longestTTL, func() bool { return false })
	if lacks := s.whole(); lacks != "" {
		return s.failed("nobody asks for anything: %s", lacks)
	}
	for _, n := range s.nodes {
		n.life.steps = 0
	}
	s.runUntil(s.now+quiet*time.Second, func() bool { return false })
	if lacks := s.whole(); lacks != "" {
		return s.failed("nobody asks for anything: %s", lacks)
	}
	for _, n := range s.nodes {
		if a := n.life.steps / quiet; a > mostSteps {
			return s.failed("%s runs %d steps of its tasks a second, with nothing to do", n.name, a)
		}
	}
	if !s.runUntil(s.now+10*time.Second, s.settled) { // the last entry may be a moment old
		return s.failed("nobody asks for anything: %s", s.unsettled())
	}
	return s.check()
}

// failed returns what was found first.
func (s *Sim) failed(format string, args ...any) error {
	if s.failure == nil {
		s.fail(format, args...)
	}
	return s.failure
}

// chooseStore draws the nodes' configuration: small, so that segments, checkpoints
// and evictions are frequent.
func (s *Sim) chooseStore() *raftstore.Config {
	pick := func(values ...int64) int64 { return values[s.rng.IntN(len(values))] }
	cfg := &raftstore.Config{
		SegmentBytes: pick(32, 64, 128) << 10, LogBytes: pick(128, 512, 2048) << 10, CacheBytes: pick(48, 256, 4096) << 10, CheckpointBytes: pick(64, 256, 1024) << 10,
		HandoverOps: int(pick(3, 20, 1500)), HealthInterval: time.Duration(pick(2, 5, 10)) * time.Second,
	}
	if s.rng.IntN(2) == 0 {
		cfg.Window, cfg.SkewAllowance = time.Duration(pick(5, 15, 40))*time.Second, 10*time.Second
	}
	if s.cfg.Seed%2 == 0 {
		cfg.Near = -1 // several batches are under way at once
	}
	return cfg
}

// at returns the process that listens on an address, nil if none does.
func (s *Sim) at(addr string) *life {
	for _, n := range s.nodes {
		if n.name == addr && n.life != nil && !n.life.dead {
			return n.life
		}
	}
	return nil
}

func (s *Sim) between(least, most time.Duration) time.Duration {
	return least + time.Duration(s.rng.Int64N(int64(most-least)+1))
}

func (s *Sim) chance(percent int) bool { return s.rng.IntN(100) < percent }

// voters returns how many nodes vote, as this one knows.
func (n *node) voters() (votes int) {
	for _, m := range n.life.store.Members() {
		if m.Role != "learner" {
			votes++
		}
	}
	return votes
}

// votes is how many nodes vote when all is well: an odd number.
func (s *Sim) votes() int { return len(s.nodes) - 1 + len(s.nodes)%2 }

// formed reports whether as many nodes vote as can.
func (s *Sim) formed() bool { return s.whole() == "" }

// whole says what a whole cluster lacks, nothing if all nodes serve and vote.
func (s *Sim) whole() string {
	for _, n := range s.nodes {
		if !n.serves() {
			return n.name + " does not serve"
		}
		if err := n.life.store.Ready(); err != nil {
			return fmt.Sprintf("%s is not ready: %v", n.name, err)
		}
		if v := n.voters(); v != s.votes() {
			return fmt.Sprintf("%s counts %d voters", n.name, v)
		}
	}
	return ""
}

// settled reports whether all that clients had under way has ended, and all nodes
// hold the same.
func (s *Sim) settled() bool { return s.unsettled() == "" }

func (s *Sim) unsettled() string {
	if n := s.clients.open; n > 0 {
		return fmt.Sprintf("%d operations of clients have not ended; %s", n, s.whole())
	}
	if lacks := s.whole(); lacks != "" {
		return lacks
	}
	for _, n := range s.nodes[1:] {
		a, b := s.nodes[0].life.store.Stats(), n.life.store.Stats()
		if a.Ledger.AppliedIndex != b.Ledger.AppliedIndex {
			return fmt.Sprintf("%s has applied entry %d, %s entry %d", s.nodes[0].name, a.Ledger.AppliedIndex, n.name, b.Ledger.AppliedIndex)
		}
	}
	return ""
}

// note makes numbers part of the run's sum.
func (s *Sim) note(numbers ...uint64) {
	for _, n := range append(numbers, uint64(s.now)) {
		s.sum = (s.sum<<29 | s.sum>>35) ^ n*0x9e3779b97f4a7c15
	}
}

func (s *Sim) logf(format string, args ...any) {
	if s.log != nil {
		fmt.Fprintf(s.log, "%12.6f "+format+"\n", append([]any{s.now.Seconds()}, args...)...)
	}
}

// withoutPebble leaves out what Pebble says: it removes old files when it likes.
type withoutPebble struct{ io.Writer }

func (w withoutPebble) Write(p []byte) (int, error) {
	if bytes.Contains(p, []byte("msg=pebble")) {
		return len(p), nil
	}
	return w.Writer.Write(p)
}

// noTime gives the nodes' own log lines the virtual time.
func (s *Sim) noTime(_ []string, a slog.Attr) slog.Attr {
	if a.Key == slog.TimeKey {
		return slog.String("at", fmt.Sprintf("%12.6f", s.now.Seconds()))
	}
	return a
}

// errorsOf joins texts.
func errorsOf(texts []string) error {
	if len(texts) == 0 {
		return nil
	}
	return errors.New(strings.Join(texts, "\n"))
}
