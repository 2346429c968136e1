package cli

import (
	"bytes"
	"io"
	"sync/atomic"
	"time"
)

const (
	// logWait is how long a caller waits for its line to be written.
	logWait = 100 * time.Millisecond
	// maxQueuedLogLines is how many lines are kept while the output is blocked. Further lines are dropped.
	maxQueuedLogLines = 4096
)

// logWriter writes log lines without blocking its callers for long. The log may be on the same hung disk as
// the data, and the node must still be able to step aside and to exit. It is safe for concurrent use.
type logWriter struct {
	lines   chan logLine
	stalled atomic.Bool // a caller has timed out, and the queue has not been empty since
	dropped atomic.Int64
}

type logLine struct {
	text    []byte
	written chan struct{}
}

// newLogWriter starts a goroutine that writes to out until the process exits. After it has dropped lines, it
// calls reportDropped with their number.
func newLogWriter(out io.Writer, reportDropped func(lines int64)) *logWriter {
	w := &logWriter{lines: make(chan logLine, maxQueuedLogLines)}
	go func() {
		for line := range w.lines {
			_, _ = out.Write(line.text) // a failure to log cannot be logged
			close(line.written)
			if len(w.lines) > 0 {
				continue
			}
			w.stalled.Store(false)
			if n := w.dropped.Swap(0); n > 0 {
				go reportDropped(n)
			}
		}
	}()
	return w
}

// Write returns once p is written, or sooner if the output is blocked. It never fails.
func (w *logWriter) Write(p []byte) (int, error) {
	line := logLine{bytes.Clone(p), make(chan struct{})}
	select {
	case w.lines <- line:
	default:
		w.dropped.Add(1)
		return len(p), nil
	}
	if !w.stalled.Load() {
		select {
		case <-line.written:
		case <-time.After(logWait):
			w.stalled.Store(true)
		}
	}
	return len(p), nil
}
