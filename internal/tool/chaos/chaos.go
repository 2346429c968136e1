// Package chaos implements quipu simulate, a chaos demo. It runs a local three-node cluster under
// load, injects faults into one node at a time, and displays the cluster's state.
//
// The nodes are real processes run by package supervisor, and the load balancer uses the production
// configuration. Every write has a request ID, and a proxy drops some responses to force retries.
// At the end, every counter and item on every node is compared with the acknowledged writes.
// One run of the demo is called a simulation. It is unrelated to the deterministic simulation tests in
// package sim. A simulation does not need root. It removes its temporary directory unless it fails.
package chaos

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"github.com/charmbracelet/x/term"

	"github.com/quipudb/quipu/internal/supervisor"
)

// Config describes a simulation.
type Config struct {
	Binary      string        // path of the quipu executable
	Balancer    string        // "haproxy", "nginx" or "none"; if empty, any installed load balancer is used
	Duration    time.Duration // duration of the load
	Rate        int           // writes per second; must be positive
	DropPercent int           // percentage of write responses to drop
}

const (
	clusterSize = 3
	// recoveryTimeout is how long a node may take to recover. It allows for a heavily loaded machine.
	recoveryTimeout = 2 * time.Minute
)

// supervisorTiming marks a node healthy quickly, so that injected faults do not look like a crash
// loop. The shutdown timeout is short because the data is discarded.
var supervisorTiming = supervisor.Timing{HealthyAfter: time.Second, StopTimeout: 10 * time.Second}

var errInterrupted = errors.New("simulation interrupted before the counts were verified")

// Run runs a simulation. It shows a live view if in and out are terminals, and writes plain text to
// out otherwise. If a count is wrong or most writes failed, Run returns both a report and an error
// that names the directory with the logs. All child processes have exited when Run returns.
func Run(ctx context.Context, cfg Config, in, out *os.File) (*Report, error) {
	if term.IsTerminal(in.Fd()) && term.IsTerminal(out.Fd()) {
		return runWithLiveView(ctx, cfg, in, out)
	}
	ctx, abort := context.WithCancel(ctx)
	defer abort()
	return simulate(ctx, context.Background(), cfg, newPlainRenderer(out, abort))
}

// simulation is the state of one run.
type simulation struct {
	Config
	finishEarly context.Context
	dir         string
	cluster     supervisor.Config
	network     *peerNetwork
	members     *supervisor.MemberClient
	state       *sharedState
	load        *load

	mu           sync.Mutex // guards the fields below
	restarts     int
	lostCounters []string // one message per restart after which a node counter had decreased
}

// simulate runs a simulation and passes snapshots to render, from a single goroutine. Canceling
// finishEarly stops the load and proceeds to verification.
func simulate(ctx, finishEarly context.Context, cfg Config, render func(snapshot)) (report *Report, err error) {
	s := &simulation{Config: cfg, finishEarly: finishEarly, network: newPeerNetwork(), state: newSharedState(cfg.Duration)}
	defer s.network.close()
	if s.dir, err = os.MkdirTemp("", "quipu-simulate-"); err != nil {
		return nil, err
	}
	defer func() {
		if ctx.Err() == nil && (err != nil || len(report.Mismatches) > 0) {
			err = errors.Join(err, fmt.Errorf("logs and data remain in %s", s.dir))
		} else {
			err = errors.Join(err, os.RemoveAll(s.dir))
		}
	}()

	renderCtx, stopRendering := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stopRendering()
	wg.Go(func() { s.state.renderLoop(renderCtx, render) })

	if err := s.configure(); err != nil {
		return nil, err
	}
	defer s.load.close()
	return s.runCluster(ctx)
}

// configure allocates the cluster's addresses and creates its proxies and clients.
func (s *simulation) configure() error {
	if s.Balancer == "" {
		s.Balancer = installedBalancer()
	}
	var err error
	s.cluster, err = supervisor.LocalCluster{
		Dir: s.dir, Binary: s.Binary, Nodes: clusterSize, Balancer: s.Balancer, PeerProxy: s.network.addNode,
	}.Config()
	if err != nil {
		return err
	}
	s.cluster.Timing = supervisorTiming
	s.cluster.OnEvent = s.onSupervisorEvent

	var nodeAddrs []string
	for _, n := range s.cluster.Nodes {
		nodeAddrs = append(nodeAddrs, n.HTTP)
	}
	s.members = supervisor.NewMemberClient(pollTimeout, nodeAddrs)
	writeAddrs := nodeAddrs
	if s.cluster.Balancer != nil {
		writeAddrs = []string{s.cluster.Balancer.HTTP}
	}
	if s.load, err = newLoad(s.Rate, s.DropPercent, writeAddrs, nodeAddrs); err != nil {
		return err
	}
	s.state.update(func(snap *snapshot) {
		for _, t := range s.load.tenants {
			snap.Tenants = append(snap.Tenants, tenantTotals{Name: t.name})
		}
	})
	return nil
}

func installedBalancer() string {
	for _, name := range []string{"haproxy", "nginx"} {
		if _, err := supervisor.FindExecutable(name); err == nil {
			return name
		}
	}
	return "none"
}

// runCluster starts the cluster, runs the scenario, and stops the cluster.
func (s *simulation) runCluster(ctx context.Context) (*Report, error) {
	scenarioCtx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var wg sync.WaitGroup
	defer wg.Wait()
	// Even if ctx is canceled, the cluster stops only after the scenario has undone its fault.
	clusterCtx, stopCluster := context.WithCancel(context.WithoutCancel(ctx))
	defer stopCluster()
	wg.Go(func() {
		if err := supervisor.New(s.cluster).Run(clusterCtx); err != nil {
			fail(err)
		}
	})
	wg.Go(func() { s.observe(clusterCtx) })

	report, err := s.runScenario(scenarioCtx)
	switch {
	case err != nil && ctx.Err() != nil:
		err = errInterrupted
	case err != nil && scenarioCtx.Err() != nil:
		err = context.Cause(scenarioCtx)
	}
	s.state.setPhase(phaseStopping)
	return report, err
}

// runScenario waits for a healthy cluster, applies load and faults, and verifies the counts.
func (s *simulation) runScenario(ctx context.Context) (*Report, error) {
	routing := "without a load balancer (clients use round robin)"
	if s.Balancer != "none" {
		routing = "behind " + s.Balancer
	}
	s.state.logf(eventInfo, "starting %d nodes %s", clusterSize, routing)
	if err := s.waitHealthy(ctx); err != nil {
		return nil, err
	}
	s.state.setPhase(phaseLoad)
	s.state.logf(eventInfo, "sending %d writes per second with request IDs, dropping %d%% of responses",
		s.Rate, s.DropPercent)

	// Canceling loadCtx stops new writes and faults. Canceling ctx also aborts those in flight.
	loadCtx, stopLoad := context.WithTimeout(ctx, s.Duration)
	defer stopLoad()
	context.AfterFunc(s.finishEarly, stopLoad)
	s.load.start(ctx, loadCtx)
	var wg sync.WaitGroup
	wg.Go(func() { s.sampleMetrics(loadCtx) })
	err := s.injectFaults(ctx, loadCtx)
	stopLoad()
	wg.Wait()
	s.load.generator.Wait()
	if err != nil {
		return nil, err
	}

	s.state.setPhase(phaseVerifying)
	s.state.logf(eventInfo, "load finished; verifying the counts on every node")
	if err := s.waitHealthy(ctx); err != nil {
		return nil, err
	}
	return s.verify(ctx)
}
