package chaos

import (
	"context"
	"sync"
	"time"

	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/supervisor"
)

const (
	pollInterval = 250 * time.Millisecond
	// pollTimeout is short, so that a poll quickly moves on from a frozen or partitioned node.
	pollTimeout = time.Second
)

// onSupervisorEvent updates the node table and the event log. The supervisor's status file already
// reflects e.
func (s *simulation) onSupervisorEvent(e supervisor.Event) {
	if status, err := supervisor.ReadStatus(s.dir); err == nil {
		s.state.update(func(snap *snapshot) {
			for i, n := range status.Nodes {
				if i == len(snap.Nodes) {
					snap.Nodes = append(snap.Nodes, nodeStatus{Name: n.Name})
				}
				row := &snap.Nodes[i]
				row.State, row.PID, row.Restarts = string(n.State), n.PID, n.Restarts
			}
		})
	}
	switch e.Type {
	case supervisor.EventHung:
		s.state.logf(eventInfo, "%s failed its health checks; restarting it", e.Node)
	case supervisor.EventFailed, supervisor.EventLogError:
		s.state.logf(eventFault, "%s %s: %s", e.Node, e.Type, e.Detail)
	case supervisor.EventRestored:
		s.checkRestart(e.Node, e.Restore)
	}
}

// observe polls node roles and tenant totals through the public API until ctx is done.
func (s *simulation) observe(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for i, t := range s.load.tenants {
		wg.Go(func() {
			for range background.Every(ctx, pollInterval) {
				// On an error, keep displaying the previous totals.
				if totals, err := t.readTotals(ctx); err == nil {
					s.state.update(func(snap *snapshot) { snap.Tenants[i] = totals })
				}
			}
		})
	}
	for range background.Every(ctx, pollInterval) {
		s.observeRoles(ctx)
	}
}

func (s *simulation) observeRoles(ctx context.Context) {
	membership, err := s.members.Fetch(ctx)
	if err != nil {
		s.state.update(func(snap *snapshot) { snap.Leader = "" })
		return
	}
	var previousLeader string
	s.state.update(func(snap *snapshot) {
		for _, m := range membership.Nodes {
			n := snap.node(m.Name)
			if n.Role == "leader" {
				previousLeader = n.Name
			}
			n.Role = m.Role
		}
		snap.Leader = membership.Leader
	})
	if previousLeader != "" && previousLeader != membership.Leader {
		s.state.logf(eventInfo, "%s is the new leader", membership.Leader)
	}
}

// sampleMetrics publishes the load's metrics every second until ctx is done.
func (s *simulation) sampleMetrics(ctx context.Context) {
	for range background.Every(ctx, time.Second) {
		metrics := s.load.sample()
		s.state.update(func(snap *snapshot) {
			snap.Metrics = metrics
			snap.Rates = lastN(append(snap.Rates, metrics.Rate), maxRates)
		})
	}
}
