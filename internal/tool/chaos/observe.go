package chaos

import (
	"context"
	"sync"
	"time"

	"github.com/quipudb/quipu/internal/supervisor"
)

const (
	// observePause is the time between two looks at the cluster.
	observePause = 250 * time.Millisecond
	// askTimeout is short: one that hangs or is cut off must not keep the others' word
	// back for long.
	askTimeout = time.Second
)

// heard is told what the supervisor does. The status is then as it is since that.
func (s *show) heard(e supervisor.Event) {
	if status, err := supervisor.ReadStatus(s.dir); err == nil {
		s.stage.change(func(now *Scene) {
			for i, n := range status.Nodes {
				if i == len(now.Nodes) {
					now.Nodes = append(now.Nodes, Node{Name: n.Name})
				}
				seen := &now.Nodes[i]
				seen.State, seen.PID, seen.Restarts = string(n.State), n.PID, n.Restarts
			}
		})
	}
	switch e.What {
	case supervisor.Hung:
		s.stage.tell(Note, "%s does not answer its health checks: it is ended and started again", e.Node)
	case supervisor.GaveUp, supervisor.Unwritten:
		s.stage.tell(Harm, "%s %s: %s", e.Node, e.What, e.Why)
	case supervisor.Restored:
		s.restored(e.Node, e.Restore)
	}
}

// observe looks at the cluster from outside, as an operator would, until ctx ends.
func (s *show) observe(ctx context.Context) {
	var looks sync.WaitGroup
	defer looks.Wait()
	looks.Go(func() { s.repeat(ctx, s.observeRoles) })
	for i, t := range s.load.tenants {
		looks.Go(func() {
			s.repeat(ctx, func(ctx context.Context) {
				// What is not answered stays as it was.
				if counted, err := t.counted(ctx); err == nil {
					s.stage.change(func(now *Scene) { now.Tenants[i] = counted })
				}
			})
		})
	}
}

func (s *show) repeat(ctx context.Context, look func(context.Context)) {
	for ctx.Err() == nil {
		look(ctx)
		select {
		case <-time.After(observePause):
		case <-ctx.Done():
		}
	}
}

func (s *show) observeRoles(ctx context.Context) {
	told, err := s.members.Ask(ctx)
	if err != nil {
		s.stage.change(func(now *Scene) { now.Leader = "" })
		return
	}
	var before string
	s.stage.change(func(now *Scene) {
		for _, m := range told.Nodes {
			n := now.node(m.Name)
			if n.Role == "leader" {
				before = n.Name
			}
			n.Role = m.Role
		}
		now.Leader = told.Leader
	})
	if before != "" && before != told.Leader {
		s.stage.tell(Note, "%s leads now", told.Leader)
	}
}

// measure puts the figures of the load into the scene until it ends.
func (s *show) measure(ctx context.Context) {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			f := s.load.figures()
			s.stage.change(func(now *Scene) {
				now.Figures = f
				now.Rates = append(now.Rates, f.Rate)
				now.Rates = now.Rates[max(0, len(now.Rates)-mostRates):]
			})
		case <-ctx.Done():
			return
		}
	}
}
