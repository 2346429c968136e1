package chaos

import (
	"context"
	"fmt"
	"os"
	"slices"
	"syscall"
	"time"

	"github.com/quipudb/quipu/internal/background"
)

// fault is a kind of node failure.
type fault struct {
	label       string    // shown in the node table
	description string    // follows the node's name in the event log
	signal      os.Signal // sent to the node's process; nil for a network partition
}

// These faults are available on all platforms.
var (
	faultKill      = fault{"killed", "is killed with kill -9", os.Kill}
	faultPartition = fault{"partitioned", "is partitioned from its peers; clients still reach it", nil}
)

// faultStep is an entry of faultSchedule.
type faultStep struct {
	fault
	onLeader bool // if false, the fault is injected into a follower
}

// injectFaults cycles through faultSchedule until loadCtx is done. It waits for a healthy cluster
// before each fault, so that a majority is always available.
func (s *simulation) injectFaults(ctx, loadCtx context.Context) error {
	start := time.Now()
	interval := clamp(s.Duration/20, time.Second, 3*time.Second)
	finalQuietPeriod := min(s.Duration/2, 8*time.Second)
	for i := 0; ; i++ {
		if err := s.waitHealthy(ctx); err != nil {
			return err
		}
		if !background.Sleep(loadCtx, interval) {
			return ctx.Err()
		}
		// Keep the last seconds free of faults, to show the recovered cluster.
		if i > 0 && time.Since(start) > s.Duration-finalQuietPeriod {
			<-loadCtx.Done()
			return ctx.Err()
		}
		if err := s.injectFault(ctx, loadCtx, i); err != nil {
			return err
		}
	}
}

// injectFault executes step i of the schedule, and returns when the fault is over.
func (s *simulation) injectFault(ctx, loadCtx context.Context, i int) error {
	step := faultSchedule[i%len(faultSchedule)]
	snap := s.state.get()
	victim := *snap.node(snap.Leader)
	roleText := ", the leader,"
	followers := slices.DeleteFunc(snap.Nodes, func(n nodeStatus) bool { return n.Name == snap.Leader })
	if !step.onLeader && len(followers) > 0 {
		// About every second step targets a follower, so i/2 varies the choice.
		victim = followers[i/2%len(followers)]
		roleText = ""
	}
	if victim.PID == 0 {
		return nil // the node has just exited, or there is no leader
	}

	s.state.update(func(snap *snapshot) { snap.node(victim.Name).Fault = step.label })
	defer s.state.update(func(snap *snapshot) { snap.node(victim.Name).Fault = "" })
	s.state.logf(eventFault, "%s%s %s", victim.Name, roleText, step.description)
	if step.signal == nil {
		s.partitionNode(loadCtx, victim)
		return nil
	}
	return s.signalNode(ctx, victim, step.signal)
}

// signalNode sends a signal to the node and waits until the supervisor has restarted it.
func (s *simulation) signalNode(ctx context.Context, victim nodeStatus, signal os.Signal) error {
	process, err := os.FindProcess(victim.PID)
	if err != nil {
		return err
	}
	if err := process.Signal(signal); err != nil {
		return fmt.Errorf("send signal %q to %s (PID %d): %w", signal, victim.Name, victim.PID, err)
	}
	recovered := s.state.waitFor(ctx, func(snap *snapshot) bool {
		n := snap.node(victim.Name)
		return n.PID != 0 && n.PID != victim.PID && n.State == "ready"
	})
	if recovered {
		return nil
	}
	// A frozen node cannot shut down gracefully. The signal fails only if the node has exited.
	_ = process.Signal(syscall.SIGCONT)
	if err := ctx.Err(); err != nil {
		return err
	}
	return fmt.Errorf("%s did not recover within %v", victim.Name, recoveryTimeout)
}

// partitionNode isolates the node from its peers for a few seconds, or until ctx is done.
func (s *simulation) partitionNode(ctx context.Context, victim nodeStatus) {
	s.network.isolate(victim.Name, victim.PID)
	background.Sleep(ctx, clamp(s.Duration/10, time.Second, 5*time.Second))
	s.network.heal()
	s.state.logf(eventRecovery, "%s can reach its peers again", victim.Name)
}

// waitHealthy waits until the cluster has a leader and all nodes are ready voters.
func (s *simulation) waitHealthy(ctx context.Context) error {
	if s.state.waitFor(ctx, (*snapshot).isHealthy) {
		return nil
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	snap := s.state.get()
	return fmt.Errorf("cluster is not healthy after %v: %s", recoveryTimeout, snap.formatNodes())
}

func clamp(d, low, high time.Duration) time.Duration { return min(max(d, low), high) }

var (
	faultFreeze   = fault{"frozen", "is frozen with SIGSTOP", syscall.SIGSTOP}
	faultShutdown = fault{"stopped", "is shut down with SIGTERM", syscall.SIGTERM}
)

// faultSchedule injects each fault once into the leader and once into a follower.
var faultSchedule = []faultStep{
	{fault: faultKill, onLeader: true},
	{fault: faultFreeze},
	{fault: faultPartition, onLeader: true},
	{fault: faultShutdown},
	{fault: faultKill},
	{fault: faultFreeze, onLeader: true},
	{fault: faultShutdown, onLeader: true},
	{fault: faultPartition},
}
