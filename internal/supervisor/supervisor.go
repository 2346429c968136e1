// Package supervisor implements quipu up. It runs a cluster's nodes and load balancer, together called
// programs, as child processes on one machine.
//
// The supervisor restarts a process that exits, with exponential backoff, and kills and restarts a
// process that fails its health checks. It appends each event to events.jsonl and keeps the current
// state in cluster.json. After a restart it records a restore report: the downtime, and the node
// counters (see package nodecounter) before and after. The report shows that the node kept its state,
// and is unrelated to restoring a backup.
//
// Correctness does not depend on the supervisor: it is safe to kill a node at any time, even by
// mistake. On Linux the children die with the supervisor, so the next run finds their ports and data
// directories free.
package supervisor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/lease/detection"
	"github.com/quipudb/quipu/internal/raftstore/datadir"
	"github.com/quipudb/quipu/internal/wire"
)

// Exit codes after which a node is not restarted.
const (
	ExitCorruption = 3 // the log or the state is corrupt
	ExitPermanent  = 6 // any other failure that a restart cannot fix
)

// Program describes a node or load balancer for the Supervisor to keep running.
type Program struct {
	Name    string
	Command []string
	// HTTP, RESP and Peer are the program's listen addresses, as host:port.
	HTTP, RESP, Peer string
	// GRPC is the address for OTLP over gRPC, if that is not HTTP.
	GRPC string
	// LivePath is an HTTP path that returns 200 unless the process is hung. ReadyPath returns 200
	// while the process can serve clients.
	LivePath, ReadyPath string
	// UnderDebugger disables hang detection, because a debugger may pause the process.
	UnderDebugger bool
}

// Config configures a Supervisor.
type Config struct {
	// Dir is the cluster directory. Run locks it.
	Dir string
	// Nodes must not be empty. Balancer is nil if there is no load balancer.
	Nodes    []Program
	Balancer *Program
	// Database identifies the table store, or is empty for the embedded store.
	Database string
	// Detection names the nodes' failure detector. The default is detection.Membership. The supervisor
	// reads the detector's verdicts from the node list, and never contacts etcd or ZooKeeper.
	Detection string
	// DebugAddr is the address of the debugger that runs the first node, if any.
	DebugAddr string
	// Variables holds a digest of each of the nodes' environment variables, with which quipu up notices new settings.
	Variables map[string]string
	// OnEvent, if not nil, is called for each event, never concurrently. It must not wait for the
	// supervisor.
	OnEvent func(Event)
	Timing  Timing
}

// Timing holds the supervisor's intervals and limits. A zero field selects the default.
type Timing struct {
	// HealthPeriod is both the interval between health checks and their timeout. A process that fails
	// HealthFailures checks in a row is considered hung.
	HealthPeriod   time.Duration
	HealthFailures int
	// StartTimeout is how long a new process may take to pass its first health check. It doubles each
	// time it expires, so that a long recovery eventually completes.
	StartTimeout time.Duration
	// The delay before a restart begins at InitialBackoff and doubles up to MaxBackoff. The program
	// fails permanently after MaxRestarts restarts. The delay and the count are reset if a process
	// runs for HealthyAfter after becoming ready.
	InitialBackoff, MaxBackoff, HealthyAfter time.Duration
	MaxRestarts                              int
	// StopTimeout limits the graceful shutdown of the whole cluster. It also limits the shutdown of a
	// single process that was signaled from elsewhere.
	StopTimeout time.Duration
}

func (t *Timing) setDefaults() {
	t.HealthPeriod = cmp.Or(t.HealthPeriod, time.Second)
	t.HealthFailures = cmp.Or(t.HealthFailures, 4)
	t.StartTimeout = cmp.Or(t.StartTimeout, 2*time.Minute)
	t.InitialBackoff = cmp.Or(t.InitialBackoff, 200*time.Millisecond)
	t.MaxBackoff = cmp.Or(t.MaxBackoff, time.Minute)
	t.HealthyAfter = cmp.Or(t.HealthyAfter, time.Minute)
	t.MaxRestarts = cmp.Or(t.MaxRestarts, 20)
	t.StopTimeout = cmp.Or(t.StopTimeout, time.Minute)
}

// Supervisor runs a local cluster. Create it with New and call Run once.
type Supervisor struct {
	cfg      Config
	journal  *journal
	launcher *launcher
	members  *MemberClient
	client   *http.Client   // fetches node counters
	children []*child       // nodes first
	fetchers sync.WaitGroup // goroutines that fetch counters for restore reports

	readyAnnounced bool // the cluster's EventReady has been recorded; owned by pollMembership
}

// ErrAllNodesFailed is returned by Run when every node has failed permanently.
var ErrAllNodesFailed = errors.New("all nodes have failed")

// New returns a Supervisor. It starts no processes.
func New(cfg Config) *Supervisor {
	if cfg.OnEvent == nil {
		cfg.OnEvent = func(Event) {}
	}
	cfg.Detection = cmp.Or(cfg.Detection, detection.Membership)
	cfg.Timing.setDefaults()
	s := &Supervisor{cfg: cfg, client: newHTTPClient()}
	var addrs []string
	for i := range cfg.Nodes {
		s.children = append(s.children, newChild(s, &cfg.Nodes[i], true))
		addrs = append(addrs, cfg.Nodes[i].HTTP)
	}
	if cfg.Balancer != nil {
		s.children = append(s.children, newChild(s, cfg.Balancer, false))
	}
	s.members = NewMemberClient(2*time.Second, addrs)
	return s
}

// Run starts all programs and keeps them running until ctx is done. It then stops them and returns
// nil. It returns an error if it cannot set up the cluster directory or if all nodes fail.
func (s *Supervisor) Run(ctx context.Context) error {
	if err := os.MkdirAll(filepath.Join(s.cfg.Dir, logDir), 0o700); err != nil {
		return err
	}
	lock, err := datadir.Lock(s.cfg.Dir)
	if err != nil {
		return fmt.Errorf("%s: %w", s.cfg.Dir, err)
	}
	defer lock.Close()
	if s.journal, err = newJournal(s.cfg.Dir, s.cfg.OnEvent, s.initialStatus()); err != nil {
		return err
	}
	defer s.journal.events.Close()
	s.launcher = newLauncher()
	defer s.launcher.close()

	runCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	var nodes, auxiliary sync.WaitGroup
	for _, c := range s.children {
		wg := &auxiliary
		if c.isNode {
			wg = &nodes
		}
		wg.Go(func() { c.run(runCtx) })
	}
	auxiliary.Go(func() {
		for range background.Every(runCtx, s.cfg.Timing.HealthPeriod) {
			s.pollMembership(runCtx)
		}
	})

	nodes.Wait() // until ctx is done or all nodes have failed
	err = nil
	if ctx.Err() == nil {
		err = ErrAllNodesFailed
	}
	cancel()
	auxiliary.Wait()
	s.fetchers.Wait()
	s.stop()
	return err
}

// initialStatus returns the status at startup. It carries over the counters saved by the previous run,
// which are the baseline for the first restore reports.
func (s *Supervisor) initialStatus() Status {
	status := Status{
		PID:       os.Getpid(),
		Started:   time.Now(),
		State:     StateStarting,
		Database:  s.cfg.Database,
		Detection: s.cfg.Detection,
		DebugAddr: s.cfg.DebugAddr,
		Variables: s.cfg.Variables,
	}
	prev, err := ReadStatus(s.cfg.Dir)
	if err != nil || prev.Database != s.cfg.Database {
		prev = new(Status)
	}
	for _, c := range s.children {
		p := &ProgramStatus{
			Name:  c.Name,
			State: StateStarting,
			HTTP:  c.HTTP,
			RESP:  c.RESP,
			GRPC:  c.GRPC,
			Peer:  c.Peer,
			Log:   c.logPath(),
		}
		if !c.isNode {
			status.Balancer = p
			continue
		}
		p.Counters = prev.Program(c.Name).Counters
		p.LastRestore = prev.Program(c.Name).LastRestore
		p.Member = prev.Program(c.Name).Member
		status.Nodes = append(status.Nodes, p)
	}
	status.HTTP, status.RESP = status.Nodes[0].HTTP, status.Nodes[0].RESP
	if status.Balancer != nil {
		status.HTTP = status.Balancer.HTTP
		status.RESP = cmp.Or(status.Balancer.RESP, status.RESP)
	}
	return status
}

// pollMembership fetches the node list, and updates the members and their leases. It announces, once, that
// the cluster is ready when all programs are ready and all voters have been promoted. Only then can
// the cluster tolerate a node failure.
func (s *Supervisor) pollMembership(ctx context.Context) {
	membership, err := s.members.Fetch(ctx)
	if err != nil {
		return
	}
	s.saveMembers(membership)
	for _, c := range s.children[:len(s.cfg.Nodes)] {
		c.observeLease(findMember(membership, c.Name))
	}
	if s.readyAnnounced || !hasAllVoters(membership.Nodes) {
		return
	}
	var detail string
	s.journal.updateStatus(func(status *Status) {
		if !status.allReady() {
			return
		}
		s.readyAnnounced, status.State = true, StateReady
		detail = fmt.Sprintf("dashboard and HTTP http://%s, Redis protocol %s",
			status.HTTP, status.RESP)
		if status.BalancesHTTPOnly() {
			detail += ". " + httpOnlyNotice
		}
	})
	if s.readyAnnounced {
		s.journal.record(Event{Type: EventReady, Detail: detail}, nil)
	}
}

// saveMembers records which nodes are members, so that the next run starts them even if they have lost
// their data directories.
func (s *Supervisor) saveMembers(membership *wire.Nodes) {
	if len(membership.Nodes) == 0 {
		return
	}
	s.journal.updateStatus(func(status *Status) {
		for _, n := range status.Nodes {
			n.Member = findMember(membership, n.Name).Name != ""
		}
	})
}

// hasAllVoters reports whether the cluster has reached its target number of voters: the largest odd
// number that exceeds neither five nor the number of members.
func hasAllVoters(members []wire.Node) bool {
	voters := 0
	for _, m := range members {
		if m.Role != "learner" {
			voters++
		}
	}
	const maxVoters = 5
	target := min(len(members), maxVoters)
	if target%2 == 0 {
		target--
	}
	return voters >= target
}

// stop stops the followers first, so that the cluster serves for as long as possible, then the leader.
// The load balancer stops last, after it has forwarded all responses.
func (s *Supervisor) stop() {
	deadline := time.Now().Add(s.cfg.Timing.StopTimeout)
	ctx, cancel := context.WithDeadline(context.Background(), deadline)
	defer cancel()
	s.journal.record(Event{Type: EventStopping, Detail: "followers, leader, balancer"}, func(status *Status) {
		status.State = StateStopping
	})
	for _, c := range s.children {
		c.doHousekeeping(ctx) // save the counters while there is still a quorum
	}
	leader := ""
	if membership, err := s.members.Fetch(ctx); err == nil {
		leader = membership.Leader
		s.saveMembers(membership)
	}
	s.client.CloseIdleConnections()
	order := slices.Clone(s.children)
	slices.SortStableFunc(order, func(a, b *child) int { return a.stopRank(leader) - b.stopRank(leader) })
	for _, c := range order {
		c.stop(deadline)
	}
	s.journal.record(Event{Type: EventStopped, Detail: "data remains in " + s.cfg.Dir}, func(status *Status) {
		status.State, status.PID = StateStopped, 0
	})
}

// stopRank orders the children for shutdown. Lower ranks stop first.
func (c *child) stopRank(leader string) int {
	switch {
	case !c.isNode:
		return 2
	case c.Name == leader:
		return 1
	default:
		return 0
	}
}

// FormatDuration rounds d for display.
func FormatDuration(d time.Duration) string {
	if d < time.Second {
		return d.Round(time.Millisecond).String()
	}
	return d.Round(100 * time.Millisecond).String()
}
