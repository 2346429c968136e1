package chaos

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"

	tea "charm.land/bubbletea/v2"
	"charm.land/lipgloss/v2"
	"github.com/dustin/go-humanize"

	"github.com/quipudb/quipu/internal/supervisor"
)

// runWithLiveView runs a simulation with a full-screen view on the terminal.
func runWithLiveView(ctx context.Context, cfg Config, in, out *os.File) (report *Report, err error) {
	ctx, abort := context.WithCancel(ctx)
	defer abort()
	finishEarly, finish := context.WithCancel(context.Background())
	defer finish()
	program := tea.NewProgram(liveView{abort: abort, finishEarly: finish},
		tea.WithInput(in), tea.WithOutput(out), tea.WithoutSignalHandler())
	var lastSnap snapshot
	var wg sync.WaitGroup
	wg.Go(func() {
		report, err = simulate(ctx, finishEarly, cfg, func(snap snapshot) {
			lastSnap = snap
			program.Send(snap)
		})
		program.Send(tea.QuitMsg{})
	})
	_, viewErr := program.Run()
	if viewErr != nil {
		abort()
	}
	wg.Wait()
	if viewErr != nil {
		return nil, viewErr
	}
	// Closing the view erased the event log from the screen, so print it again.
	fmt.Fprintln(out, lastSnap.formatEvents(0))
	return report, err
}

// liveView is the Bubble Tea model that displays the latest snapshot.
type liveView struct {
	snap          snapshot
	width, height int    // terminal size, in cells
	abort         func() // exits without verification
	finishEarly   func() // stops the load and proceeds to verification
}

func (l liveView) Init() tea.Cmd { return nil }

func (l liveView) Update(msg tea.Msg) (tea.Model, tea.Cmd) {
	switch msg := msg.(type) {
	case snapshot:
		l.snap = msg
	case tea.WindowSizeMsg:
		l.width, l.height = msg.Width, msg.Height
	case tea.KeyPressMsg:
		switch msg.String() {
		case "ctrl+c":
			l.abort()
		case "q", "esc":
			l.finishEarly()
		}
	}
	return l, nil
}

var (
	boldStyle    = lipgloss.NewStyle().Bold(true)
	dimStyle     = lipgloss.NewStyle().Faint(true)
	okStyle      = lipgloss.NewStyle().Foreground(lipgloss.Green)
	faultStyle   = lipgloss.NewStyle().Foreground(lipgloss.Red).Bold(true)
	warningStyle = lipgloss.NewStyle().Foreground(lipgloss.Yellow)
)

func (l liveView) View() tea.View {
	v := tea.NewView(l.draw())
	v.AltScreen = true
	v.WindowTitle = "quipu simulate"
	return v
}

// draw renders the screen. The most recent events fill the rows below the tables.
func (l liveView) draw() string {
	lines := []string{l.title(), ""}
	for _, section := range [][]string{l.nodeTable(), l.tenantTable(), l.metricLines()} {
		lines = append(lines, section...)
		lines = append(lines, "")
	}

	footer := []string{"", dimStyle.Render("q  stop the load and verify     ctrl+c  quit without verifying")}
	freeRows := max(0, l.height-len(lines)-len(footer))
	for _, e := range lastN(l.snap.Events, freeRows) {
		lines = append(lines, renderEvent(e))
		freeRows--
	}
	lines = slices.Concat(lines, make([]string, freeRows), footer)

	clipStyle := lipgloss.NewStyle().MaxWidth(max(1, l.width))
	for i := range lines {
		lines[i] = clipStyle.Render(lines[i])
	}
	return strings.Join(lines[:min(len(lines), max(0, l.height))], "\n")
}

func (l liveView) title() string {
	text := string(l.snap.Phase)
	if l.snap.Phase == phaseLoad {
		text = fmt.Sprintf("%.0f s of %.0f", l.snap.LoadElapsed.Seconds(), l.snap.LoadDuration.Seconds())
	}
	return boldStyle.Render("quipu simulate") + "   " + text
}

func (l liveView) nodeTable() []string {
	header := fmt.Sprintf("%-6s %-8s %-10s %8s %9s  %s", "NODE", "ROLE", "STATE", "PID", "RESTARTS", "FAULT")
	lines := []string{dimStyle.Render(header)}
	for _, n := range l.snap.Nodes {
		style := okStyle
		switch {
		case n.Fault != "":
			style = faultStyle
		case n.State != "ready":
			style = warningStyle
		}
		pid := "-"
		if n.PID != 0 {
			pid = fmt.Sprint(n.PID)
		}
		state := style.Render(fmt.Sprintf("%-10s", n.State))
		row := fmt.Sprintf("%-6s %-8s %s %8s %9d  %s", n.Name, n.Role, state, pid, n.Restarts, faultStyle.Render(n.Fault))
		lines = append(lines, row)
	}
	return lines
}

func (l liveView) tenantTable() []string {
	lines := []string{dimStyle.Render(fmt.Sprintf("%-6s %12s %12s", "TENANT", "COUNTERS", "ITEMS"))}
	for _, t := range l.snap.Tenants {
		lines = append(lines, fmt.Sprintf("%-6s %12s %12s", t.Name, humanize.Comma(t.Counters), humanize.Comma(t.Items)))
	}
	return lines
}

func (l liveView) metricLines() []string {
	m := l.snap.Metrics
	return []string{
		fmt.Sprintf("%s    sent %s  acknowledged %s",
			boldStyle.Render(m.formatRate()), humanize.Comma(m.Sent), humanize.Comma(m.Acknowledged)),
		fmt.Sprintf("responses dropped %s  retries %s  longest outage %s  max latency %s",
			humanize.Comma(m.Dropped), humanize.Comma(m.Retries),
			supervisor.FormatDuration(m.LongestOutage), supervisor.FormatDuration(m.MaxLatency)),
		okStyle.Render(sparkline(l.snap.Rates, l.width)),
	}
}

// sparkline draws one bar for each of the last width rates, scaled to the highest rate.
func sparkline(rates []int, width int) string {
	rates = lastN(rates, width)
	peak := 1
	for _, r := range rates {
		peak = max(peak, r)
	}
	levels := []rune("▁▂▃▄▅▆▇█")
	var b strings.Builder
	for _, r := range rates {
		if r == 0 {
			b.WriteByte(' ')
			continue
		}
		b.WriteRune(levels[r*(len(levels)-1)/peak])
	}
	return b.String()
}

func renderEvent(e event) string {
	style := lipgloss.NewStyle()
	switch e.Kind {
	case eventFault:
		style = faultStyle
	case eventRecovery:
		style = okStyle
	}
	return dimStyle.Render(formatElapsed(e.Elapsed)) + "  " + style.Render(e.Text)
}
