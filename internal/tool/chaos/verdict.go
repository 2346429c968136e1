package chaos

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/quipudb/quipu/client"
	"github.com/quipudb/quipu/internal/supervisor"
)

// Verdict is what came of a show.
type Verdict struct {
	Figures
	Adds, Items Tally
	// Returned is how often a node was started again, Restored how often it then had
	// all its own counters as they were.
	Returned, Restored int
	// Wrong names each wrong count.
	Wrong []string
}

// Tally compares what was sent with what is counted.
type Tally struct{ Sent, Acknowledged, Counted int64 }

// mostWrong bounds what is told of one node.
const mostWrong = 5

// judge asks each node for all that it has counted.
func (s *show) judge(ctx context.Context) (*Verdict, error) {
	v := &Verdict{Figures: s.load.stopped()}
	for _, t := range s.load.tenants {
		for _, a := range t.adds {
			v.Adds.Sent += a.sent
			v.Adds.Acknowledged += a.acknowledged
		}
		for _, a := range t.items {
			v.Items.Sent += min(a.sent, 1)
			v.Items.Acknowledged += min(a.acknowledged, 1)
		}
	}
	for i, n := range s.local.Nodes {
		node, err := client.New(client.Config{Servers: []string{"http://" + n.HTTP}})
		if err != nil {
			return nil, err
		}
		defer node.CloseIdle()
		var wrong []string
		for _, t := range s.load.tenants {
			counted, differs, err := t.check(ctx, node)
			if err != nil {
				return nil, fmt.Errorf("read what %s has counted: %w", n.Name, err)
			}
			wrong = append(wrong, differs...)
			if i == 0 {
				v.Adds.Counted += counted.Counters
				v.Items.Counted += counted.Items
			}
		}
		for _, w := range wrong[:min(len(wrong), mostWrong)] {
			v.Wrong = append(v.Wrong, n.Name+": "+w)
		}
		if len(wrong) > mostWrong {
			v.Wrong = append(v.Wrong, fmt.Sprintf("%s: and %d more", n.Name, len(wrong)-mostWrong))
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	v.Returned, v.Restored = s.returned, s.returned-len(s.lost)
	v.Wrong = append(v.Wrong, s.lost...)
	return v, nil
}

// restored judges a node's own counters after its return.
func (s *show) restored(node string, r *supervisor.Restore) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.returned++
	took := brief(time.Duration(r.TookMs) * time.Millisecond)
	for name, before := range r.Before {
		if after, ok := r.After[name]; r.After != nil && (!ok || after < before) {
			s.lost = append(s.lost, fmt.Sprintf("%s had counted %s %d, and has %d after its return", node, name, before, after))
			s.stage.tell(Harm, "%s is back after %s WITHOUT all it had counted", node, took)
			return
		}
	}
	s.stage.tell(Back, "%s is back after %s, with the %s requests that it had counted", node, took, grouped(r.After["requests"]))
}

// String is the verdict for people.
func (v *Verdict) String() string {
	var b strings.Builder
	row := func(name, format string, args ...any) {
		fmt.Fprintf(&b, "%-14s "+format+"\n", append([]any{name}, args...)...)
	}
	row("", "%12s %12s", "adds", "items")
	for _, r := range []struct {
		name        string
		adds, items int64
	}{
		{"sent", v.Adds.Sent, v.Items.Sent},
		{"acknowledged", v.Adds.Acknowledged, v.Items.Acknowledged},
		{"counted", v.Adds.Counted, v.Items.Counted},
	} {
		row(r.name, "%12s %12s", grouped(r.adds), grouped(r.items))
	}
	row("sent again", "%12s times under the same request id, beside what the balancer does", grouped(int64(v.Repeated)))
	row("restored", "%12s times a node came back with all that it had counted", fmt.Sprintf("%d of %d", v.Restored, v.Returned))
	row("interruption", "%12s was the longest time without any answer; the slowest one took %s", brief(v.Interruption), brief(v.Slowest))
	for _, w := range v.Wrong {
		fmt.Fprintln(&b, "WRONG", w)
	}
	switch unknown := v.Sent - v.Acknowledged; {
	case len(v.Wrong) > 0:
	case unknown > 0:
		fmt.Fprintf(&b, "right: %d writes were not answered in time, all others are counted once\n", unknown)
	default:
		fmt.Fprintln(&b, "exact, on each node")
	}
	return b.String()
}

// grouped writes a number with a comma after each three digits.
func grouped(n int64) string {
	text := fmt.Sprint(n)
	for i := len(text) - 3; i > 0 && text[i-1] != '-'; i -= 3 {
		text = text[:i] + "," + text[i:]
	}
	return text
}

// brief shortens a duration for people.
func brief(d time.Duration) string {
	if d < time.Second {
		return d.Round(time.Millisecond).String()
	}
	return d.Round(100 * time.Millisecond).String()
}
