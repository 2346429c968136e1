package chaos

import (
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/quipudb/quipu/internal/supervisor"
)

// newPlainRenderer returns a function that prints each new event, and one status line per second
// during the load. The function calls abort if a write fails, for example on a closed pipe.
func newPlainRenderer(w io.Writer, abort func()) func(snapshot) {
	eventsPrinted := 0
	var nextStatusAt time.Duration
	return func(snap snapshot) {
		text := snap.formatEvents(eventsPrinted)
		eventsPrinted = snap.TotalEvents
		if snap.Phase == phaseLoad && snap.Elapsed >= nextStatusAt {
			nextStatusAt = snap.Elapsed + time.Second
			text += fmt.Sprintf("%s  %s  %s  %s\n",
				formatElapsed(snap.Elapsed), snap.formatNodes(), snap.Metrics.formatRate(), snap.formatTenants())
		}
		if _, err := io.WriteString(w, text); err != nil {
			abort()
		}
	}
}

// formatEvents returns one line per retained event, omitting the first skip events of the run.
func (s *snapshot) formatEvents(skip int) string {
	var b strings.Builder
	for _, e := range lastN(s.Events, s.TotalEvents-skip) {
		fmt.Fprintf(&b, "%s  %s\n", formatElapsed(e.Elapsed), e.Text)
	}
	return b.String()
}

func formatElapsed(at time.Duration) string { return fmt.Sprintf("%5.1fs", at.Seconds()) }

func (s *snapshot) formatNodes() string {
	var parts []string
	for _, n := range s.Nodes {
		parts = append(parts, n.Name+" "+n.summary())
	}
	return strings.Join(parts, ", ")
}

// summary returns the most significant of the node's fault, process state and role.
func (n *nodeStatus) summary() string {
	switch {
	case n.Fault != "":
		return n.Fault
	case n.State != "ready" || n.Role == "":
		return n.State
	default:
		return n.Role
	}
}

func (m loadMetrics) formatRate() string {
	p99 := "-"
	if m.Rate > 0 {
		p99 = supervisor.FormatDuration(m.P99)
	}
	return fmt.Sprintf("%d writes/s, p99 %s", m.Rate, p99)
}

func (s *snapshot) formatTenants() string {
	var parts []string
	for _, t := range s.Tenants {
		parts = append(parts, fmt.Sprintf("%s %s + %s items", t.Name, humanize.Comma(t.Counters), humanize.Comma(t.Items)))
	}
	return strings.Join(parts, ", ")
}
