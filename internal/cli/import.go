package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"time"

	"github.com/quipudb/quipu/client"
	"github.com/quipudb/quipu/internal/tool/accesslog"
)

type importCmd struct {
	tenantFlags
	File     string `arg:"" help:"Access log, or - for standard input (requires --source)."`
	Format   string `help:"Log format; common includes combined." enum:"auto,common,json" default:"auto"`
	Source   string `help:"Name under which progress is stored (default: a hash of the first line)."`
	MaxPaths int    `help:"Maximum number of per-path counters; further paths count as path/_other." default:"1000"`
	Follow   bool   `help:"Keep importing as the log grows and is rotated, like tail -F."`
	LastLine bool   `help:"Count a final line that has no newline. The log must not grow afterward."`

	Field map[string]string `help:"Override the JSON key for status, path, bytes or client, as in status=response.code."`
}

func (*importCmd) Help() string {
	return `Updates these counters in the tenant: requests, status/CODE, status/2xx and so on, errors (status
400 and above), bytes, lines/unparsed and path/PATH. Adds client addresses to the item set "clients".

No line is counted twice, even if you import the log again later, run several importers at once, or
kill the importer or the server.`
}

// maxUnparsedShown is the number of unparsable lines that are printed as examples.
const maxUnparsedShown = 3

// jsonFields applies --field to the default JSON keys.
func (c *importCmd) jsonFields() (accesslog.Fields, error) {
	fields := accesslog.DefaultFields
	for field, key := range c.Field {
		switch field {
		case "status":
			fields.Status = key
		case "path":
			fields.Path = key
		case "bytes":
			fields.Bytes = key
		case "client":
			fields.Client = key
		default:
			return fields, usageErrorf("--field: unknown field %q; use status, path, bytes or client", field)
		}
	}
	return fields, nil
}

// Run imports the log. Without --follow, it succeeds only if every complete line has been counted.
func (c *importCmd) Run(ctx context.Context) error {
	fields, err := c.jsonFields()
	if err != nil {
		return err
	}
	if c.MaxPaths < 1 {
		return usageErrorf("--max-paths is %d, must be at least 1", c.MaxPaths)
	}

	// Fail fast on a wrong address. Once it has started, the importer waits out server failures.
	if err := c.checkReady(ctx); err != nil {
		return err
	}
	// A table store completes any interrupted atomic batch before it accepts the next one, which can
	// take minutes after a failure. With --follow, the importer instead retries with a short timeout,
	// so that it still notices log rotations while it waits.
	timeout := max(c.Timeout, 5*time.Minute)
	if c.Follow {
		timeout = c.Timeout
	}
	cl, err := client.New(client.Config{Servers: c.Server, Tenant: c.Tenant, Timeout: timeout, FailFast: c.Follow, NoIDs: true})
	if err != nil {
		return err
	}

	statusLine := newProgress()
	numUnparsed := 0
	cfg := accesslog.Config{
		Client: cl, Parser: accesslog.Parser{Format: accesslog.Format(c.Format), Fields: fields},
		Source: c.Source, MaxPaths: c.MaxPaths, LastLine: c.LastLine,
		OnUnparsed: func(line []byte) {
			numUnparsed++
			if numUnparsed <= maxUnparsedShown {
				statusLine.printLine("not parsed: %.200q", line)
			}
		},
		OnBatch: func(t accesslog.Totals, _ int64) {
			statusLine.update("%d lines, %d requests, %d not parsed", t.Lines, t.Requests, t.Unparsed)
		},
	}

	if c.Follow {
		if c.File == "-" || c.Source != "" || c.LastLine {
			return usageErrorf("--follow requires a file, and cannot be combined with --source or --last-line")
		}
		err := accesslog.Follow(ctx, cfg, c.File, slog.New(slog.NewTextHandler(os.Stderr, nil)))
		statusLine.clear()
		return err
	}
	return c.importOnce(ctx, cfg, statusLine)
}

// importOnce imports up to the current end of the log and prints a summary.
func (c *importCmd) importOnce(ctx context.Context, cfg accesslog.Config, statusLine *progress) error {
	var importer *accesslog.Importer
	if c.File == "-" {
		if c.Source == "" {
			return usageErrorf("reading standard input requires --source NAME, under which progress is stored")
		}
		var err error
		if importer, err = accesslog.NewStream(cfg, os.Stdin); err != nil {
			return err
		}
	} else {
		f, err := os.Open(c.File)
		if err != nil {
			return err
		}
		defer f.Close()
		importer = accesslog.NewFile(cfg, f)
	}

	start := time.Now()
	err := importer.Run(ctx)
	statusLine.clear()
	switch {
	case errors.Is(err, accesslog.ErrSourceMismatch):
		return fmt.Errorf("%w; to import it as a separate log, use --source NAME", err)
	case ctx.Err() != nil:
		return fmt.Errorf("interrupted at byte %d; run the same command to resume", importer.Offset())
	case err != nil:
		return fmt.Errorf("%w; run the same command to resume", c.explainNoServer(err))
	}
	return c.report(importer, time.Since(start))
}

func (c *importCmd) report(importer *accesslog.Importer, elapsed time.Duration) error {
	var remainingBytes int64
	if info, err := os.Stat(c.File); err == nil && c.File != "-" {
		remainingBytes = max(0, info.Size()-importer.Offset())
	}
	t := importer.Total()
	if c.JSON {
		return json.NewEncoder(os.Stdout).Encode(struct {
			accesslog.Totals
			Source    string  `json:"source"`
			Offset    int64   `json:"offset"`
			LeftBytes int64   `json:"leftBytes"`
			Seconds   float64 `json:"seconds"`
		}{t, importer.Source(), importer.Offset(), remainingBytes, elapsed.Seconds()})
	}
	fmt.Printf("counted %d lines in %.1f s: %d requests, %d errors, %d bytes, %d lines not parsed\n",
		t.Lines, elapsed.Seconds(), t.Requests, t.Errors, t.Bytes, t.Unparsed)
	fmt.Printf("imported up to byte %d (source %s)\n", importer.Offset(), importer.Source())
	if remainingBytes > 0 {
		fmt.Printf("skipped a final line of %d bytes that has no newline; use --last-line to count it\n", remainingBytes)
	}
	return nil
}
