package chaos

import (
	"context"
	"fmt"
	"os"
	"strings"
	"sync"

	tea "charm.land/bubbletea/v2"
	"charm.land/lipgloss/v2"
	"github.com/charmbracelet/x/term"
)

// Watch runs a show on a terminal, or as plain lines where out is none.
func Watch(ctx context.Context, cfg Config, in, out *os.File) (*Verdict, error) {
	ctx, leave := context.WithCancel(ctx)
	defer leave()
	if !term.IsTerminal(in.Fd()) || !term.IsTerminal(out.Fd()) {
		return Run(ctx, cfg, plain(out, leave))
	}
	enough := make(chan struct{})
	cfg.Enough = enough
	program := tea.NewProgram(live{leave: leave, enough: sync.OnceFunc(func() { close(enough) })},
		tea.WithInput(in), tea.WithOutput(out), tea.WithoutSignalHandler())
	var verdict *Verdict
	var err error
	var last Scene
	var running sync.WaitGroup
	running.Go(func() {
		verdict, err = Run(ctx, cfg, func(now Scene) {
			last = now
			program.Send(now)
		})
		program.Send(tea.QuitMsg{})
	})
	_, failed := program.Run()
	if failed != nil {
		leave() // nobody sees it
	}
	running.Wait()
	if failed != nil {
		return nil, failed
	}
	fmt.Fprintln(out, last.eventsAfter(0)) // the live view is gone with all that it showed
	return verdict, err
}

// live is the view on a terminal.
type live struct {
	now           Scene
	width, height int
	leave, enough func()
}

func (l live) Init() tea.Cmd { return nil }

func (l live) Update(msg tea.Msg) (tea.Model, tea.Cmd) {
	switch msg := msg.(type) {
	case Scene:
		l.now = msg
	case tea.WindowSizeMsg:
		l.width, l.height = msg.Width, msg.Height
	case tea.KeyPressMsg:
		switch msg.String() {
		case "ctrl+c":
			l.leave()
		case "q", "esc":
			l.enough()
		}
	}
	return l, nil
}

var (
	strong = lipgloss.NewStyle().Bold(true)
	dim    = lipgloss.NewStyle().Faint(true)
	good   = lipgloss.NewStyle().Foreground(lipgloss.Green)
	bad    = lipgloss.NewStyle().Foreground(lipgloss.Red).Bold(true)
	fair   = lipgloss.NewStyle().Foreground(lipgloss.Yellow)
)

func (l live) View() tea.View {
	v := tea.NewView(l.draw())
	v.AltScreen = true
	v.WindowTitle = "quipu simulate"
	return v
}

// draw fills the height: what the tables leave belongs to the events.
func (l live) draw() string {
	lines := []string{l.title(), ""}
	lines = append(lines, l.nodes()...)
	lines = append(lines, "")
	lines = append(lines, l.tenants()...)
	lines = append(lines, "")
	lines = append(lines, l.figures()...)
	lines = append(lines, "")
	keys := dim.Render("q  end the load and see the verdict     ctrl+c  leave at once")
	room := max(0, l.height-len(lines)-2)
	for _, e := range l.now.Events[max(0, len(l.now.Events)-room):] {
		lines = append(lines, l.event(e))
		room--
	}
	for range room {
		lines = append(lines, "")
	}
	lines = append(lines, "", keys)
	fit := lipgloss.NewStyle().MaxWidth(max(1, l.width))
	for i := range lines {
		lines[i] = fit.Render(lines[i])
	}
	return strings.Join(lines[:min(len(lines), max(0, l.height))], "\n")
}

func (l live) title() string {
	text := string(l.now.Phase)
	if l.now.Phase == Loaded {
		text = fmt.Sprintf("%.0f s of %.0f", l.now.Load.Seconds(), l.now.Length.Seconds())
	}
	return strong.Render("quipu simulate") + "   " + text
}

func (l live) nodes() []string {
	lines := []string{dim.Render(fmt.Sprintf("%-6s %-8s %-10s %8s %9s  %s", "NODE", "ROLE", "STATE", "PROCESS", "RESTARTS", "HARM"))}
	for _, n := range l.now.Nodes {
		style := good
		switch {
		case n.Harm != "":
			style = bad
		case n.State != "ready":
			style = fair
		}
		process := "-"
		if n.PID != 0 {
			process = fmt.Sprint(n.PID)
		}
		lines = append(lines, fmt.Sprintf("%-6s %-8s %s %8s %9d  %s", n.Name, n.Role, style.Render(fmt.Sprintf("%-10s", n.State)), process, n.Restarts, bad.Render(n.Harm)))
	}
	return lines
}

func (l live) tenants() []string {
	lines := []string{dim.Render(fmt.Sprintf("%-6s %12s %12s", "TENANT", "COUNTERS", "ITEMS"))}
	for _, t := range l.now.Tenants {
		lines = append(lines, fmt.Sprintf("%-6s %12s %12s", t.Name, grouped(t.Counters), grouped(t.Items)))
	}
	return lines
}

// figures are two lines, and one with a bar for each second.
func (l live) figures() []string {
	f := l.now.Figures
	return []string{
		fmt.Sprintf("%s    sent %s  acknowledged %s", strong.Render(f.line()), grouped(int64(f.Sent)), grouped(int64(f.Acknowledged))),
		fmt.Sprintf("longest interruption %s  slowest answer %s", brief(f.Interruption), brief(f.Slowest)),
		good.Render(bars(l.now.Rates, l.width)),
	}
}

// bars draws the last rates that fit, the highest of them full.
func bars(rates []int, width int) string {
	rates = rates[max(0, len(rates)-width):]
	most := 1
	for _, r := range rates {
		most = max(most, r)
	}
	const levels = "▁▂▃▄▅▆▇█"
	var b strings.Builder
	for _, r := range rates {
		if r == 0 {
			b.WriteByte(' ')
			continue
		}
		b.WriteRune([]rune(levels)[r*7/most])
	}
	return b.String()
}

func (l live) event(e Event) string {
	style := lipgloss.NewStyle()
	switch e.Kind {
	case Harm:
		style = bad
	case Back:
		style = good
	}
	return dim.Render(clock(e.At)) + "  " + style.Render(e.Text)
}
