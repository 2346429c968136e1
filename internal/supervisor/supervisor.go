// Package supervisor runs the nodes of a cluster, and the balancer before them, as
// processes of this machine: quipu up.
//
// It watches that each process lives and that it answers. One that ends is started
// again, after a pause that grows while it keeps failing; one that hangs is ended
// first. Each step is an event: a line for people, a line of JSON for programs, and
// the present state in cluster.json. When a node is back, its own counters before and
// after are shown beside the time that it took.
//
// Nothing that counts depends on it. A node may be killed at any instant, also by a
// supervisor that is wrong; and when the supervisor itself is killed its processes
// go with it (on Linux), so that the next one finds ports and folders free.
package supervisor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/quipudb/quipu/internal/lease"
	"github.com/quipudb/quipu/internal/lease/detection"
	"github.com/quipudb/quipu/internal/lease/memberlease"
	"github.com/quipudb/quipu/internal/store/raftstore/datadir"
)

// Exit codes of a node that a restart would not help.
const (
	ExitDamage         = 3 // log or state are not what it wrote
	ExitRestartUseless = 6
)

// Program is what a Supervisor keeps running.
type Program struct {
	Name    string
	Command []string
	// HTTP, RESP and Peer are host:port of what it serves.
	HTTP, RESP, Peer string
	// Live and Ready are paths on HTTP. Live is answered with 200 by a process that
	// does not hang, Ready by one that serves.
	Live, Ready string
	// Debugged is set while a debugger may hold the process: it is not taken for
	// hung.
	Debugged bool
}

// Config is what a Supervisor is made of.
type Config struct {
	// Dir is the folder of the cluster. It is locked while Run runs.
	Dir string
	// Nodes are the cluster's, Balancer stands before them, if not nil.
	Nodes    []Program
	Balancer *Program
	// Database is where the nodes count; empty if in their own folders.
	Database string
	// Detection says what keeps the nodes' leases; the nodes have the same.
	Detection detection.Config
	// Listen is told each event, one at a time. It must not wait for the supervisor.
	Listen func(Event)
	Timing Timing
	// Logger hears what is no event; nil for nobody.
	Logger *slog.Logger
}

// Timing says when what is done. A zero field means its default.
type Timing struct {
	// HealthPeriod is the time between two health checks, and the time that an answer
	// may take; a process that fails HealthFailures of them in a row hangs.
	HealthPeriod   time.Duration
	HealthFailures int
	// StartLimit is the time that a process has for its first answer. It doubles each
	// time that it was too short: a long recovery ends some day.
	StartLimit time.Duration
	// FirstPause comes before the first restart. The pause doubles up to LongestPause
	// until the program has been ready for HealthyAfter. After MostRestarts without
	// that it is given up.
	FirstPause, LongestPause, HealthyAfter time.Duration
	MostRestarts                           int
	// StopLimit is the time that all have to end in order, and that each has whom somebody
	// else has told to end.
	StopLimit time.Duration
}

func (t *Timing) setDefaults() {
	for _, d := range []struct {
		value  *time.Duration
		normal time.Duration
	}{
		{&t.HealthPeriod, time.Second},
		{&t.StartLimit, 2 * time.Minute},
		{&t.FirstPause, 200 * time.Millisecond},
		{&t.LongestPause, time.Minute},
		{&t.HealthyAfter, time.Minute},
		{&t.StopLimit, time.Minute},
	} {
		if *d.value <= 0 {
			*d.value = d.normal
		}
	}
	if t.HealthFailures <= 0 {
		t.HealthFailures = 4
	}
	if t.MostRestarts <= 0 {
		t.MostRestarts = 20
	}
}

// Supervisor runs a cluster. New makes it, Run runs it once.
type Supervisor struct {
	cfg      Config
	journal  *journal
	starter  *starter
	members  *memberlease.Members
	children []*child       // nodes first
	asking   sync.WaitGroup // questions beside the children's own work

	announced bool // that the cluster is ready; owned by ask
}

// ErrAllGaveUp says that no node is left that a restart could help.
var ErrAllGaveUp = errors.New("all nodes were given up")

// New returns a supervisor that runs nothing yet.
func New(cfg Config) (*Supervisor, error) {
	if len(cfg.Nodes) == 0 {
		return nil, errors.New("supervisor: no nodes")
	}
	if err := cfg.Detection.Validate(); err != nil {
		return nil, err
	}
	if cfg.Listen == nil {
		cfg.Listen = func(Event) {}
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	cfg.Timing.setDefaults()
	s := &Supervisor{cfg: cfg}
	var addrs []string
	for i := range cfg.Nodes {
		s.children = append(s.children, newChild(s, &cfg.Nodes[i], true))
		addrs = append(addrs, cfg.Nodes[i].HTTP)
	}
	if cfg.Balancer != nil {
		s.children = append(s.children, newChild(s, cfg.Balancer, false))
	}
	s.members = memberlease.NewMembers(newHTTPClient(0), addrs...)
	return s, nil
}

// newHTTPClient asks processes of this machine, so through no proxy. Connections are
// kept: a node that takes no new ones for a moment, since it has as many as it may,
// still answers on the old one.
func newHTTPClient(timeout time.Duration) *http.Client {
	return &http.Client{Timeout: timeout, Transport: &http.Transport{
		DialContext:         (&net.Dialer{Timeout: 2 * time.Second}).DialContext,
		MaxIdleConnsPerHost: 1,
		DisableCompression:  true,
	}}
}

// Run starts everything and keeps it running until ctx ends; then it stops the
// followers, the leader and the balancer, in this order, and returns nil. It returns
// earlier, with an error, if it can't begin or has given up all nodes.
func (s *Supervisor) Run(ctx context.Context) error {
	if err := os.MkdirAll(filepath.Join(s.cfg.Dir, logDir), 0o755); err != nil {
		return err
	}
	lock, err := datadir.Lock(s.cfg.Dir)
	if err != nil {
		return fmt.Errorf("%s: %w", s.cfg.Dir, err)
	}
	defer lock.Close()
	if s.journal, err = newJournal(s.cfg.Dir, s.cfg.Listen, s.firstStatus()); err != nil {
		return err
	}
	defer s.journal.close()
	s.starter = newStarter()
	defer s.starter.close()

	running, halt := context.WithCancel(ctx)
	defer halt()
	var nodes, others sync.WaitGroup
	for _, c := range s.children {
		wg := &others
		if c.isNode {
			wg = &nodes
		}
		wg.Go(func() { c.run(running) })
	}
	tell := s.leaseChanged
	if s.cfg.Detection.External() {
		others.Go(func() { s.watchLeases(running) })
		tell = func(lease.Change) {}
	}
	others.Go(func() {
		watcher := memberlease.Watcher{Ask: s.ask, Period: s.cfg.Timing.HealthPeriod}
		watcher.Watch(running, tell)
	})
	nodes.Wait() // until ctx ends, or none is left to run
	err = nil
	if ctx.Err() == nil {
		err = ErrAllGaveUp
	}
	halt()
	others.Wait()
	s.asking.Wait()
	s.stop()
	return err
}

// firstStatus goes on from the status that a former supervisor left: the counters
// that it read last are what the nodes must have again.
func (s *Supervisor) firstStatus() Status {
	now := Status{PID: os.Getpid(), Started: time.Now(), State: StateStarting, Database: s.cfg.Database, Detection: cmp.Or(s.cfg.Detection.By, detection.Membership)}
	former, err := ReadStatus(s.cfg.Dir)
	if err != nil || former.Database != s.cfg.Database {
		former = new(Status)
	}
	for _, c := range s.children {
		p := &ProgramStatus{Name: c.Name, State: StateStarting, HTTP: c.HTTP, RESP: c.RESP, Peer: c.Peer, Log: c.log()}
		if !c.isNode {
			now.Balancer = p
			continue
		}
		p.Counters = former.Of(c.Name).Counters
		p.LastRestore = former.Of(c.Name).LastRestore
		p.Member = former.Of(c.Name).Member
		now.Nodes = append(now.Nodes, p)
	}
	now.HTTP, now.RESP = now.Nodes[0].HTTP, now.Nodes[0].RESP
	if now.Balancer != nil {
		now.HTTP, now.RESP = now.Balancer.HTTP, now.Balancer.RESP
	}
	return now
}

// ask asks for the membership, and says once that the cluster is ready: all programs
// are, and all nodes that get a vote have it, so that one of them may die.
func (s *Supervisor) ask(ctx context.Context) (*memberlease.Membership, error) {
	s.suspect()
	told, err := s.members.Ask(ctx)
	if err == nil {
		s.noteMembers(told)
	}
	if err != nil || s.announced || !allVote(told.Nodes) {
		return told, err
	}
	s.journal.note(func(now *Status) {
		if s.announced = now.allReady(); s.announced {
			now.State = StateReady
		}
	})
	if s.announced {
		front := s.cfg.Nodes[0]
		if s.cfg.Balancer != nil {
			front = *s.cfg.Balancer
		}
		s.journal.tell(Event{What: Ready, Why: fmt.Sprintf("HTTP http://%s, Redis protocol %s", front.HTTP, front.RESP)}, nil)
	}
	return told, nil
}

// noteMembers keeps who belongs to the cluster: the next start runs them also if one has lost
// its folder.
func (s *Supervisor) noteMembers(told *memberlease.Membership) {
	if len(told.Nodes) == 0 {
		return
	}
	belongs := func(name string) bool {
		return slices.ContainsFunc(told.Nodes, func(m memberlease.Member) bool { return m.Name == name })
	}
	s.journal.change(func(now *Status) (changed bool) {
		for _, n := range now.Nodes {
			if is := belongs(n.Name); is != n.Member {
				n.Member, changed = is, true
			}
		}
		return changed
	})
}

// allVote reports whether as many members vote as will: an odd number, and at most five.
func allVote(members []memberlease.Member) bool {
	voters := 0
	for _, m := range members {
		if m.Role != "learner" {
			voters++
		}
	}
	return voters >= min(len(members)-1+len(members)%2, 5)
}

// stop ends what runs: followers first, so that the others go on counting for as
// long as they can, then the leader, and last the balancer, which by then has passed
// on all answers.
func (s *Supervisor) stop() {
	ctx, cancel := context.WithTimeout(context.Background(), s.cfg.Timing.StopLimit)
	defer cancel()
	s.journal.tell(Event{What: Stopping, Why: "followers, leader, balancer"}, func(now *Status) { now.State = StateStopping })
	for _, c := range s.children {
		c.keep(ctx) // while a majority can still tell
	}
	leader := ""
	if told, err := s.members.Ask(ctx); err == nil {
		leader = told.Leader
		s.noteMembers(told)
	}
	order := slices.Clone(s.children)
	slices.SortStableFunc(order, func(a, b *child) int { return a.stopRank(leader) - b.stopRank(leader) })
	for _, c := range order {
		c.stop(ctx)
	}
	s.journal.tell(Event{What: Stopped, Why: "data stays in " + s.cfg.Dir}, func(now *Status) { now.State, now.PID = StateStopped, 0 })
}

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

// brief shortens a duration for people.
func brief(d time.Duration) string {
	if d < time.Second {
		return d.Round(time.Millisecond).String()
	}
	return d.Round(100 * time.Millisecond).String()
}
