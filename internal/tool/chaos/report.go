package chaos

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/internal/supervisor"
)

// Report is the result of a simulation.
type Report struct {
	// Mismatches describes the incorrect counts.
	Mismatches []string

	metrics        loadMetrics
	adds, items    writeTotals
	restarts       int
	intactRestarts int // restarts after which no node counter had decreased
}

// writeTotals counts increments or distinct items across all tenants.
type writeTotals struct{ Sent, Acknowledged, Counted int64 }

// maxMismatches limits the mismatches that are listed per node.
const maxMismatches = 5

var errInconclusive = errors.New("most writes failed; if this machine is busy, run quipu simulate with a lower --rate")

// inconclusive reports whether most writes failed and no count is known to be wrong. A failed write
// may or may not have been applied, so almost any count would then pass verification.
func (r *Report) inconclusive() bool {
	return len(r.Mismatches) == 0 && 2*r.metrics.Acknowledged < r.metrics.Sent
}

// verify compares the data on every node with the writes that were sent and acknowledged. It returns
// both a report and an error if the report is inconclusive.
func (s *simulation) verify(ctx context.Context) (*Report, error) {
	r := &Report{metrics: s.load.sample()}
	for _, t := range s.load.tenants {
		for _, writes := range t.adds {
			r.adds.Sent += writes.sent
			r.adds.Acknowledged += writes.acknowledged
		}
		for _, writes := range t.items { // an item counts once, however often it was written
			r.items.Sent += min(writes.sent, 1)
			r.items.Acknowledged += min(writes.acknowledged, 1)
		}
	}

	for i, n := range s.cluster.Nodes {
		node, err := client.New(client.Config{Servers: []string{n.HTTP}})
		if err != nil {
			return nil, err
		}
		defer node.CloseIdle()
		var mismatches []string
		for _, t := range s.load.tenants {
			totals, tenantMismatches, err := t.check(ctx, node)
			if err != nil {
				return nil, fmt.Errorf("read counts from %s: %w", n.Name, err)
			}
			mismatches = append(mismatches, tenantMismatches...)
			if i == 0 { // the report shows the first node's totals
				r.adds.Counted += totals.Counters
				r.items.Counted += totals.Items
			}
		}
		for _, mismatch := range mismatches[:min(len(mismatches), maxMismatches)] {
			r.Mismatches = append(r.Mismatches, n.Name+": "+mismatch)
		}
		if len(mismatches) > maxMismatches {
			r.Mismatches = append(r.Mismatches, fmt.Sprintf("%s: and %d more", n.Name, len(mismatches)-maxMismatches))
		}
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	r.restarts = s.restarts
	r.intactRestarts = s.restarts - len(s.lostCounters)
	r.Mismatches = append(r.Mismatches, s.lostCounters...)
	if r.inconclusive() {
		return r, errInconclusive
	}
	return r, nil
}

// checkRestart records a restart, and checks that none of the node counters (the node's own
// statistics, such as requests served) has decreased.
func (s *simulation) checkRestart(node string, restart *supervisor.RestoreReport) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.restarts++
	downtime := supervisor.FormatDuration(time.Duration(restart.DowntimeMs) * time.Millisecond)
	for name, before := range restart.Before {
		// After is nil if the supervisor could not read the counters.
		if after, ok := restart.After[name]; restart.After != nil && (!ok || after < before) {
			s.lostCounters = append(s.lostCounters,
				fmt.Sprintf("%s: node counter %s fell from %d to %d during a restart", node, name, before, after))
			s.state.logf(eventFault, "%s restarted after %s and LOST node counters", node, downtime)
			return
		}
	}
	s.state.logf(eventRecovery, "%s recovered after %s with its request counter restored to %s",
		node, downtime, humanize.Comma(restart.After["requests"]))
}

// String formats the report as a table followed by a conclusion.
func (r *Report) String() string {
	var b strings.Builder
	row := func(label, left, right string) { fmt.Fprintf(&b, "%-14s %12s %12s\n", label, left, right) }
	row("", "adds", "items")
	row("sent", humanize.Comma(r.adds.Sent), humanize.Comma(r.items.Sent))
	row("acknowledged", humanize.Comma(r.adds.Acknowledged), humanize.Comma(r.items.Acknowledged))
	row("counted", humanize.Comma(r.adds.Counted), humanize.Comma(r.items.Counted))
	row("dropped", humanize.Comma(r.metrics.Dropped), "responses, after the server had sent them")
	row("retried", humanize.Comma(r.metrics.Retries), "times by clients, with the same request ID")
	row("recovered", fmt.Sprintf("%d of %d", r.intactRestarts, r.restarts), "restarted nodes with their counters intact")
	row("longest outage", supervisor.FormatDuration(r.metrics.LongestOutage),
		"(the slowest write took "+supervisor.FormatDuration(r.metrics.MaxLatency)+")")
	for _, mismatch := range r.Mismatches {
		fmt.Fprintln(&b, "MISMATCH", mismatch)
	}
	switch unknown := r.metrics.Sent - r.metrics.Acknowledged; {
	case len(r.Mismatches) > 0: // already listed
	case r.inconclusive():
		fmt.Fprintf(&b, "INCONCLUSIVE only %s of %s writes were acknowledged\n",
			humanize.Comma(r.metrics.Acknowledged), humanize.Comma(r.metrics.Sent))
	case unknown > 0:
		fmt.Fprintf(&b, "counts are within bounds on every node; %d writes have an unknown outcome\n", unknown)
	default:
		fmt.Fprintln(&b, "counts are exact on every node")
	}
	return b.String()
}
