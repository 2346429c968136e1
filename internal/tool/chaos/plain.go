package chaos

import (
	"fmt"
	"io"
	"strings"
	"time"
)

// plain writes a line for each event, and one a second while there is load. It calls
// leave when nobody reads them.
func plain(w io.Writer, leave func()) func(Scene) {
	told := 0
	var due time.Duration // the next line of the load
	return func(now Scene) {
		text := now.eventsAfter(told)
		told = now.Told
		if now.Phase == Loaded && now.At >= due {
			due = now.At + time.Second
			text += fmt.Sprintf("%s  %s  %s  %s\n", clock(now.At), now.nodesLine(), now.Figures.line(), now.tenantsLine())
		}
		if _, err := io.WriteString(w, text); err != nil {
			leave()
		}
	}
}

// eventsAfter returns the events after the first told ones, as far as they are kept, a
// line each.
func (s *Scene) eventsAfter(told int) string {
	var b strings.Builder
	for _, e := range s.Events[max(0, len(s.Events)-(s.Told-told)):] {
		fmt.Fprintf(&b, "%s  %s\n", clock(e.At), e.Text)
	}
	return b.String()
}

func clock(at time.Duration) string { return fmt.Sprintf("%5.1fs", at.Seconds()) }

func (s *Scene) nodesLine() string {
	var all []string
	for _, n := range s.Nodes {
		all = append(all, n.Name+" "+n.condition())
	}
	return strings.Join(all, ", ")
}

// condition is the one word that matters most.
func (n *Node) condition() string {
	switch {
	case n.Harm != "":
		return n.Harm
	case n.State != "ready" || n.Role == "":
		return n.State
	default:
		return n.Role
	}
}

func (f Figures) line() string {
	p99 := "-"
	if f.Rate > 0 {
		p99 = brief(f.P99)
	}
	return fmt.Sprintf("%d writes/s, p99 %s", f.Rate, p99)
}

func (s *Scene) tenantsLine() string {
	var all []string
	for _, t := range s.Tenants {
		all = append(all, fmt.Sprintf("%s %s + %s items", t.Name, grouped(t.Counters), grouped(t.Items)))
	}
	return strings.Join(all, ", ")
}
