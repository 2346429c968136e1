package cli

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/api/httpapi"
	"github.com/quipudb/quipu/internal/tool/admin"
)

const (
	byteOrderMark     = "\uFEFF"
	maxEventLineBytes = 64 << 10
	// A batch is sent when it reaches either size. Escaping can make its request six times as large as its lines.
	loadBatchEvents = 1000
	loadBatchBytes  = 1 << 20
)

type usageLoadCmd struct {
	tenantFlags
	File string `arg:"" help:"JSON Lines file, or - for standard input."`
}

func (*usageLoadCmd) Help() string {
	return `Each line is one event, with the fields of the HTTP API: id, time, name, subject, labels, and value or item.
Every event needs an id and a time, so loading a file again counts nothing twice.

A malformed or rejected event is printed with its line number. The other events are still counted, and
the command then exits with 1. A line of 64 KiB or more stops the command.`
}

func (c *usageLoadCmd) Run(ctx context.Context) error {
	input := os.Stdin
	if c.File != "-" {
		file, err := os.Open(c.File)
		if err != nil {
			return err
		}
		defer file.Close()
		input = file
	}
	// Fail fast on a wrong address. After that, wait out server failures and rate limits.
	if err := c.checkReady(ctx); err != nil {
		return err
	}
	cl, err := c.endpoint().newClient(client.Config{Tenant: c.Tenant, Timeout: max(c.Timeout, minImportTimeout)})
	if err != nil {
		return err
	}
	loader := eventLoader{client: cl, progress: newProgress()}
	err = loader.load(ctx, input)
	loader.progress.clear()
	return errors.Join(c.endpoint().explain(err), printOne(c.JSON, loader.totals, loader.totals))
}

// loadTotals counts events by their result.
type loadTotals struct {
	Accepted   int `json:"accepted"`
	Duplicates int `json:"duplicates"`
	Rejected   int `json:"rejected"` // including malformed lines
	Unknown    int `json:"unknown"`
}

func (t loadTotals) String() string {
	text := fmt.Sprintf("%d accepted, %d duplicates, %d rejected", t.Accepted, t.Duplicates, t.Rejected)
	if t.Unknown > 0 {
		text += fmt.Sprintf(", %d unknown", t.Unknown)
	}
	return text
}

// eventLoader sends the events of a JSON Lines stream in order, one batch at a time.
type eventLoader struct {
	client   *client.Client
	progress *progress
	totals   loadTotals

	batch      []quipu.Event
	batchLines []int // the line number of each event
	batchBytes int
}

// load returns nil only if every event of the input has been counted, now or earlier.
func (l *eventLoader) load(ctx context.Context, input io.Reader) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	lines := bufio.NewScanner(interruptible(ctx, input))
	lines.Buffer(nil, maxEventLineBytes)
	number := 1
	for ; lines.Scan() && ctx.Err() == nil; number++ {
		l.add(number, bytes.TrimPrefix(lines.Bytes(), []byte(byteOrderMark)))
		if len(l.batch) == loadBatchEvents || l.batchBytes >= loadBatchBytes {
			if err := l.flush(ctx); err != nil {
				return err
			}
		}
	}
	if ctx.Err() != nil {
		return errors.New("interrupted; it is safe to load the same events again")
	}
	if err := l.flush(ctx); err != nil {
		return err
	}
	switch err := lines.Err(); {
	case errors.Is(err, bufio.ErrTooLong):
		return fmt.Errorf("stopped at line %d: a line must be shorter than %d KiB, and have one event",
			number, maxEventLineBytes>>10)
	case err != nil:
		return fmt.Errorf("stopped at line %d: %w", number, err)
	case l.totals.Rejected+l.totals.Unknown > 0:
		return errors.New("some events were rejected; it is safe to load the same events again")
	}
	return nil
}

// interruptible returns a reader that fails once ctx is done. A read of standard input cannot itself be canceled.
func interruptible(ctx context.Context, input io.Reader) io.Reader {
	r, w := io.Pipe()
	context.AfterFunc(ctx, func() { w.CloseWithError(ctx.Err()) })
	go func() {
		_, err := io.Copy(w, input)
		w.CloseWithError(err)
	}()
	return r
}

// add appends the event of a line to the batch, or reports why the line is malformed.
func (l *eventLoader) add(number int, line []byte) {
	if len(bytes.TrimSpace(line)) == 0 {
		return
	}
	event, err := parseEventLine(line)
	if err != nil {
		l.totals.Rejected++
		l.progress.printLine("line %d: %v", number, err)
		return
	}
	l.batch = append(l.batch, event)
	l.batchLines = append(l.batchLines, number)
	l.batchBytes += len(line)
}

// parseEventLine applies the server's rules, because one malformed event would fail its whole batch.
func parseEventLine(line []byte) (quipu.Event, error) {
	event, err := httpapi.ParseEvent(line)
	if err != nil {
		return event, err
	}
	// An event without a time would count again once its ID has expired.
	if event.Time.IsZero() {
		return event, errors.New("time is required, such as 2026-03-01T09:00:00Z")
	}
	if _, err := event.Time.UTC().MarshalText(); err != nil {
		return event, errors.New("time must be in the years 0 to 9999 in UTC")
	}
	return event, nil
}

// flush sends the batch, and reports its rejected events.
func (l *eventLoader) flush(ctx context.Context) error {
	results, _ := l.client.SendEvents(ctx, l.batch...) // each result has its own error
	var failure error
	for i, result := range results {
		if err := l.record(l.batchLines[i], result); err != nil && failure == nil {
			failure = fmt.Errorf("stopped at line %d: %w; it is safe to load the same events again", l.batchLines[i], err)
		}
	}
	l.batch, l.batchLines, l.batchBytes = nil, nil, 0
	l.progress.update("%v", l.totals)
	return failure
}

// record adds the result of a line's event to the totals. It returns an error if the request
// failed, and not only the event.
func (l *eventLoader) record(line int, result client.EventResult) error {
	rejection, rejected := errors.AsType[*client.EventError](admin.LastFailure(result.Err))
	switch {
	case result.Duplicate:
		l.totals.Duplicates++
	case result.Err == nil:
		l.totals.Accepted++
	case errors.Is(result.Err, quipu.ErrUnknown):
		l.totals.Unknown++
		if !rejected {
			return result.Err
		}
		l.progress.printLine("line %d: the outcome is unknown, and a retry was rejected: %s", line, rejection.Detail)
	case rejected:
		l.totals.Rejected++
		l.progress.printLine("line %d: rejected (%s): %s", line, rejection.Reason, rejection.Detail)
	default:
		return result.Err
	}
	return nil
}
