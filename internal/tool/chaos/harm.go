package chaos

import (
	"context"
	"fmt"
	"os"
	"time"
)

// harm is what can happen to a node.
type harm struct {
	leader bool // to the leader, or to another one
	what   string
	// how tells what is done, after the node's name.
	how string
	// signal is sent to the process; with none the node is cut off.
	signal os.Signal
}

// between returns d, within bounds.
func between(least, d, most time.Duration) time.Duration { return min(max(d, least), most) }

// awaitWhole returns when all nodes serve and have votes.
func (s *show) awaitWhole(ctx context.Context) error {
	limited, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	var last Scene
	err := s.stage.await(limited, func(now *Scene) bool {
		last = *now
		return now.whole()
	})
	if err != nil && ctx.Err() == nil {
		return fmt.Errorf("not all nodes serve after %v: %v", patience, last.nodesLine())
	}
	return err
}

func (s *Scene) whole() bool {
	for _, n := range s.Nodes {
		if n.State != "ready" || n.Harm != "" || n.Role != "leader" && n.Role != "voter" {
			return false
		}
	}
	return len(s.Nodes) == nodes && s.Leader != ""
}

// harm harms one node after the other until ends does, each when all are well again:
// a majority is always left.
func (s *show) harm(ctx, ends context.Context) error {
	began := time.Now()
	calm := between(time.Second, s.Length/20, 3*time.Second)
	for i := 0; ; i++ {
		if err := s.awaitWhole(ctx); err != nil {
			return err
		}
		select {
		case <-time.After(calm):
		case <-ends.Done():
			return ctx.Err()
		}
		// The end of the load is for seeing that all is well again.
		if i > 0 && time.Since(began) > s.Length-min(s.Length/2, 8*time.Second) {
			<-ends.Done()
			return ctx.Err()
		}
		if err := s.do(ctx, ends, &harms[i%len(harms)], i); err != nil {
			return err
		}
	}
}

// do harms a node and returns when it is well again.
func (s *show) do(ctx, ends context.Context, h *harm, i int) error {
	now, _ := s.stage.look()
	var others []Node
	victim := *now.node(now.Leader)
	for _, n := range now.Nodes {
		if n.Name != now.Leader {
			others = append(others, n)
		}
	}
	role := ", the leader,"
	if !h.leader && len(others) > 0 {
		victim, role = others[i/2%len(others)], ""
	}
	if victim.PID == 0 {
		return nil // it has ended by itself just now
	}
	s.stage.change(func(now *Scene) { now.node(victim.Name).Harm = h.what })
	s.stage.tell(Harm, "%s%s %s", victim.Name, role, h.how)
	defer s.stage.change(func(now *Scene) { now.node(victim.Name).Harm = "" })
	if h.signal == nil {
		s.cutOff(ends, victim)
		return nil
	}
	process, err := os.FindProcess(victim.PID)
	if err != nil {
		return err
	}
	if err := process.Signal(h.signal); err != nil {
		return fmt.Errorf("send process %d of %s %v: %w", victim.PID, victim.Name, h.signal, err)
	}
	limited, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	err = s.stage.await(limited, func(now *Scene) bool {
		n := now.node(victim.Name)
		return n.PID != 0 && n.PID != victim.PID && n.State == "ready"
	})
	if err == nil {
		return nil
	}
	process.Signal(resume) // a node that hangs can't stop in order
	if ctx.Err() == nil {
		err = fmt.Errorf("%s did not come back within %v", victim.Name, patience)
	}
	return err
}

// cutOff keeps a node from the others for a while.
func (s *show) cutOff(ends context.Context, victim Node) {
	s.relays.cutOff(victim.Name, victim.PID)
	select {
	case <-time.After(between(time.Second, s.Length/10, 5*time.Second)):
	case <-ends.Done():
	}
	s.relays.heal()
	s.stage.tell(Back, "%s reaches the others again", victim.Name)
}
