package cli

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/charmbracelet/x/term"
)

const (
	timeLayout = "2006-01-02 15:04:05 MST"
	eraseLine  = "\r\x1b[K" // ANSI escape sequence
)

var errNotConfirmed = errors.New("not confirmed, so nothing was changed; in a script, add --yes")

// confirm prints a question and reports whether the user typed y or yes before ctx was canceled.
func confirm(ctx context.Context, question string) bool {
	fmt.Fprint(os.Stderr, question, " [y/N] ")
	input := make(chan string, 1)
	// The read cannot be interrupted. After a cancellation, it blocks until the process exits.
	go func() {
		line, _ := bufio.NewReader(os.Stdin).ReadString('\n')
		input <- strings.ToLower(strings.TrimSpace(line))
	}()
	select {
	case line := <-input:
		return line == "y" || line == "yes"
	case <-ctx.Done():
		return false
	}
}

// progress maintains a status line on standard error, if that is a terminal. It is not safe for
// concurrent use.
type progress struct {
	isTerminal bool
	visible    bool // whether a status line is on the screen
	lastUpdate time.Time
}

func newProgress() *progress { return &progress{isTerminal: term.IsTerminal(os.Stderr.Fd())} }

// update replaces the status line, at most ten times per second.
func (p *progress) update(format string, args ...any) {
	if !p.isTerminal || time.Since(p.lastUpdate) < 100*time.Millisecond {
		return
	}
	fmt.Fprintf(os.Stderr, eraseLine+format, args...)
	p.visible = true
	p.lastUpdate = time.Now()
}

// printLine prints a permanent line, even if standard error is not a terminal.
func (p *progress) printLine(format string, args ...any) {
	p.clear()
	fmt.Fprintf(os.Stderr, format+"\n", args...)
}

// clear erases the status line.
func (p *progress) clear() {
	if p.visible {
		fmt.Fprint(os.Stderr, eraseLine)
		p.visible = false
	}
}

// progressReader shows the number of bytes read from r in a status line.
type progressReader struct {
	r        io.Reader
	progress *progress
	bytes    int64
}

func newProgressReader(r io.Reader) io.Reader { return &progressReader{r: r, progress: newProgress()} }

func (r *progressReader) Read(p []byte) (int, error) {
	n, err := r.r.Read(p)
	r.bytes += int64(n)
	r.progress.update("%d MiB", r.bytes>>20)
	if err != nil {
		r.progress.clear()
	}
	return n, err
}
