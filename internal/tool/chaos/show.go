// Package chaos runs a cluster on this machine under load, harms its nodes one after
// the other, and lets a person watch: quipu simulate.
//
// Nothing in it is played: the nodes are processes that internal/supervisor runs, the
// balancer before them has the configuration that production has, and the clients
// send each write with a request id. At the end each node is asked for every counter
// and every item, and its answer compared with what the clients were told.
//
// The show needs no root and leaves nothing behind. Only when something is wrong its
// folder stays, with all logs.
package chaos

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"sync"
	"time"

	"github.com/quipudb/quipu/internal/lease/memberlease"
	"github.com/quipudb/quipu/internal/supervisor"
)

// Config is what a show is made of.
type Config struct {
	// Binary is the program quipu.
	Binary string
	// Balancer is haproxy, nginx or none; empty for one that is installed.
	Balancer string
	// Length is how long there is load, Rate how many writes a second.
	Length time.Duration
	Rate   int
	// Enough ends the load before its time when it is closed. It may be nil.
	Enough <-chan struct{}
}

const (
	nodes = 3
	// patience is how long a node may take to come back, on a machine that has much
	// else to do.
	patience = 2 * time.Minute
	// stopLimit is short: what the nodes hold is thrown away.
	stopLimit = 10 * time.Second
)

// timing is the supervisor's. A node that the show has ended is not one that keeps
// failing.
var timing = supervisor.Timing{HealthyAfter: time.Second, StopLimit: stopLimit}

// ErrLeft says that a show was ended before there was a verdict.
var ErrLeft = errors.New("left before the end: nothing was checked")

type show struct {
	Config
	dir     string
	local   supervisor.Config
	relays  *relays
	members *memberlease.Members
	stage   *stage
	load    *load

	mu       sync.Mutex
	returned int      // times that a node was started again
	lost     []string // what it then did not have
}

// Run runs a show and returns what came of it. watch is told each scene, one at a
// time, from the first until the nodes have ended.
func Run(ctx context.Context, cfg Config, watch func(Scene)) (verdict *Verdict, err error) {
	s := &show{Config: cfg, relays: newRelays(), stage: newStage(cfg.Length)}
	defer s.relays.close()
	if s.dir, err = os.MkdirTemp("", "quipu-show-"); err != nil {
		return nil, err
	}
	defer func() {
		if ctx.Err() == nil && (err != nil || len(verdict.Wrong) > 0) {
			err = errors.Join(err, fmt.Errorf("the logs and all data stay in %s", s.dir))
		} else {
			err = errors.Join(err, os.RemoveAll(s.dir))
		}
	}()
	watching, enough := context.WithCancel(context.Background())
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer enough()
	watcher.Go(func() { s.stage.play(watching, watch) })
	if err := s.prepare(); err != nil {
		return nil, err
	}
	return s.run(ctx)
}

// prepare says what is to run.
func (s *show) prepare() error {
	if s.Balancer == "" {
		s.Balancer = "none"
		for _, b := range []string{"nginx", "haproxy"} {
			if _, err := exec.LookPath(b); err == nil {
				s.Balancer = b
			}
		}
	}
	var err error
	s.local, err = supervisor.Local{Dir: s.dir, Binary: s.Binary, Nodes: nodes, Balancer: s.Balancer, Via: s.relays.open}.Config()
	if err != nil {
		return err
	}
	s.local.Timing = timing
	s.local.Listen = s.heard
	var addrs []string
	for _, n := range s.local.Nodes {
		addrs = append(addrs, n.HTTP)
	}
	s.members = memberlease.NewMembers(&http.Client{Timeout: askTimeout}, addrs...)
	front := addrs // without a balancer
	if s.local.Balancer != nil {
		front = []string{s.local.Balancer.HTTP}
	}
	if s.load, err = newLoad(s.Rate, front, addrs); err != nil {
		return err
	}
	s.stage.change(func(now *Scene) {
		for _, t := range s.load.tenants {
			now.Tenants = append(now.Tenants, Tenant{Name: t.name})
		}
	})
	return nil
}

// run runs the cluster for as long as the show takes.
func (s *show) run(watched context.Context) (*Verdict, error) {
	cluster, err := supervisor.New(s.local)
	if err != nil {
		return nil, err
	}
	ctx, fail := context.WithCancelCause(watched)
	defer fail(nil)
	var beside sync.WaitGroup
	defer beside.Wait()
	// The nodes stop in order, also when ctx has ended.
	running, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	beside.Go(func() {
		if err := cluster.Run(running); err != nil {
			fail(err)
		}
	})
	beside.Go(func() { s.observe(running) })
	verdict, err := s.perform(ctx)
	switch {
	case err != nil && watched.Err() != nil:
		err = ErrLeft
	case err != nil && ctx.Err() != nil:
		err = context.Cause(ctx)
	}
	s.stage.enter(Stopping)
	return verdict, err
}

// perform is the show itself: all is well, load and harm, all is well again, verdict.
func (s *show) perform(ctx context.Context) (*Verdict, error) {
	before := "; without a balancer: the load takes the nodes in turn"
	if s.Balancer != "none" {
		before = " behind " + s.Balancer
	}
	s.stage.tell(Note, "%d nodes start%s", nodes, before)
	if err := s.awaitWhole(ctx); err != nil {
		return nil, err
	}
	s.stage.enter(Loaded)
	s.stage.tell(Note, "all are ready; %d writes a second begin, each with a request id", s.Rate)

	ends, end := context.WithTimeout(ctx, s.Length)
	defer end()
	go func() {
		select {
		case <-s.Enough:
			end()
		case <-ends.Done():
		}
	}()
	var beside sync.WaitGroup
	beside.Go(func() { s.load.run(ctx, ends) })
	beside.Go(func() { s.measure(ends) })
	err := s.harm(ctx, ends)
	if err != nil {
		end()
	}
	beside.Wait()
	if err != nil {
		return nil, err
	}
	s.stage.enter(Checking)
	s.stage.tell(Note, "the load ends; each node is asked for all that it has counted")
	if err := s.awaitWhole(ctx); err != nil {
		return nil, err
	}
	return s.judge(ctx)
}
