package cli

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/tool/admin"
	"github.com/quipudb/quipu/internal/tool/eventfile"
)

const (
	// A batch is sent when it reaches either size. Escaping can make its request six times as large as its text.
	loadBatchEvents = 1000
	loadBatchBytes  = 1 << 20
	// loadLogInterval is the time between lines of progress, if standard error is not a terminal.
	loadLogInterval = 30 * time.Second
)

type usageLoadCmd struct {
	tenantFlags
	Files    []string `arg:"" name:"file" sep:"none" help:"CSV or JSON Lines (plain, gzip or zstd), or - for standard input."`
	DryRun   bool     `help:"Print the first events, the time range and the totals, without contacting a server."`
	Backfill bool     `help:"Accept events that are older than the server's --max-event-age; needs the admin permission."`

	Field  []string `help:"Column for id, time, name, subject, value, item or labels; may be repeated." sep:"none" placeholder:"FIELD=COLUMN"`
	Label  []string `help:"Column to make a label of, or NAME=COLUMN; may be repeated." sep:"none" placeholder:"COLUMN"`
	Ignore []string `help:"Column to leave out; may be repeated." sep:"none" placeholder:"COLUMN"`
	Name   string   `help:"Name of the counter or set, for files without such a column." placeholder:"NAME"`

	IgnoreRest    bool     `help:"Leave out every column that no flag uses, unless it has the name of a field."`
	IDColumns     []string `name:"id-columns" help:"Columns that together are unique, to form the id." placeholder:"COLUMN"`
	IDFromContent bool     `name:"id-from-content" help:"Derive the id from the event, for files without a key. A corrected row is then a new event, which counts again. Load all parts of an export together."`

	TimeZone  string  `help:"Time zone of times without an offset, such as UTC or Europe/Berlin; a date alone needs none." placeholder:"ZONE"`
	DateOrder *string `help:"Whether 03/04/2027 starts with the day or the month." enum:"dmy,mdy"`
	TimeUnit  *string `help:"Unit of Unix times." enum:"s,ms,us,ns"`
	Decimal   *string `help:"Decimal mark: 1,250 is 1250 with point, and 1.25 with comma." enum:"point,comma"`

	Null     []string `help:"Text that means an empty CSV cell, such as NULL; may be repeated." sep:"none" placeholder:"TEXT"`
	Integer  []string `help:"Column in which 42.0 means 42; may be repeated." sep:"none" placeholder:"COLUMN"`
	Text     []string `help:"Column to take exactly as written; may be repeated." sep:"none" placeholder:"COLUMN"`
	Trim     bool     `help:"Remove the spaces around cells."`
	Unescape bool     `help:"Read the tab-separated text of PostgreSQL's COPY, MySQL or ClickHouse, and decode its backslashes."`
}

func (*usageLoadCmd) Help() string {
	return `Each row is one event. CSV columns and JSON keys match the event's fields in any letter case: id, time, name,
subject, labels, and value or item. Every event needs an id and a time, so loading a file again counts nothing twice.

The files are checked first. If a column is neither used nor ignored, a cell is ambiguous, or an id repeats with other
content, nothing is counted. A load cannot be undone, so try it with --dry-run.

A malformed or rejected event is printed with its line number. The other events are still counted, and
the command then exits with 1.`
}

func (c *usageLoadCmd) options() (o eventfile.Options, err error) {
	o = eventfile.Options{
		Fields: map[string]string{}, Labels: map[string]string{}, Ignore: c.Ignore, Name: c.Name,
		IgnoreRest: c.IgnoreRest, IDColumns: c.IDColumns, IDFromContent: c.IDFromContent,
		DateOrder: orZero(c.DateOrder), TimeUnit: orZero(c.TimeUnit), Decimal: orZero(c.Decimal),
		Null: c.Null, Integer: c.Integer, Text: c.Text, Trim: c.Trim, Unescape: c.Unescape,
	}
	if i := slices.Index(c.Files, "-"); i >= 0 && slices.Contains(c.Files[i+1:], "-") {
		return o, errors.New("standard input can be read only once")
	}
	seen := make(map[string]bool)
	for _, path := range c.Files {
		name := strings.TrimSuffix(strings.TrimSuffix(filepath.Clean(path), ".gz"), ".zst")
		if seen[name] && c.IDFromContent {
			return o, fmt.Errorf("%q is given twice, or also compressed, so --id-from-content would count it twice", name)
		}
		seen[name] = true
	}
	for _, mapping := range c.Field {
		field, column, _ := strings.Cut(mapping, "=")
		if column == "" || o.Fields[field] != "" {
			return o, fmt.Errorf("--field: %q is not FIELD=COLUMN, or repeats a field; each value needs its own load", mapping)
		}
		o.Fields[field] = column
	}
	for _, mapping := range c.Label {
		label, column, ok := strings.Cut(mapping, "=")
		if !ok {
			column = label
		}
		if column == "" || o.Labels[label] != "" {
			return o, fmt.Errorf("--label: %q is not COLUMN or NAME=COLUMN, or repeats a label", mapping)
		}
		o.Labels[label] = column
	}
	if c.TimeZone != "" {
		if o.TimeZone, err = metering.LoadZone(c.TimeZone); err != nil {
			return o, fmt.Errorf("--time-zone: %q is not an IANA time zone such as UTC or Europe/Berlin", c.TimeZone)
		}
	}
	return o, o.Validate()
}

func orZero(s *string) string {
	if s == nil {
		return ""
	}
	return *s
}

func (c *usageLoadCmd) Run(ctx context.Context) error {
	options, err := c.options()
	if err != nil {
		return usageErrorf("%v", err)
	}
	l := &eventLoader{endpoint: c.endpoint(), progress: newProgress(), lastLog: time.Now()}
	if !c.DryRun {
		// Fail fast on a wrong address. After that, wait out server failures and rate limits.
		if err := c.checkReady(ctx); err != nil {
			return err
		}
		cl, err := c.endpoint().newClient(client.Config{Tenant: c.Tenant, Timeout: max(c.Timeout, minImportTimeout)})
		if err != nil {
			return err
		}
		options.TenantZone = sync.OnceValues(func() (*time.Location, error) { return tenantLocation(ctx, cl) })
		l.send = cl.SendEvents
		if c.Backfill {
			l.send = cl.BackfillEvents
		}
	}
	l.input, err = eventfile.Open(ctx, c.Files, options, func(rows int) { l.showProgress("checked %d rows", rows) })
	l.progress.clear()
	if ctx.Err() != nil {
		return errors.New("interrupted; nothing was counted")
	}
	if err != nil {
		return err
	}
	defer l.input.Close()
	if c.DryRun {
		return l.dryRun(ctx, c.JSON)
	}
	err = l.load(withWaitNotice(ctx, c.Timeout))
	return errors.Join(err, printOne(c.JSON, l.totals, l.totals))
}

func tenantLocation(ctx context.Context, cl *client.Client) (*time.Location, error) {
	calendar, err := cl.TimeZone(ctx)
	if err != nil {
		return nil, err
	}
	rules, err := metering.LoadZone(calendar.TimeZone)
	if err != nil {
		return nil, err
	}
	return admin.TenantLocation(ctx, cl, rules)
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

// eventLoader sends the events of its input in order, one batch at a time. It reads the next batch meanwhile.
type eventLoader struct {
	input    *eventfile.Input
	endpoint endpoint
	send     func(context.Context, ...quipu.Event) ([]client.EventResult, error)
	progress *progress
	lastLog  time.Time
	totals   loadTotals
	failures rowFailures

	batch      []quipu.Event
	positions  []eventfile.Position // of each event
	batchBytes int

	sending       chan []client.EventResult // receives the results of the previous batch; nil if they are recorded
	sentPositions []eventfile.Position
}

// load returns nil only if every event of the input has been counted, now or earlier.
func (l *eventLoader) load(ctx context.Context) error {
	defer l.failures.printOmitted(l.progress)
	err := l.read(ctx, func(row *eventfile.Row) error {
		l.batch, l.positions = append(l.batch, row.Event()), append(l.positions, row.Position)
		l.batchBytes += textBytes(row)
		if len(l.batch) == loadBatchEvents || l.batchBytes >= loadBatchBytes {
			return l.flush(ctx)
		}
		return nil
	})
	if ctx.Err() == nil {
		err = errors.Join(err, l.flush(ctx))
	}
	err = errors.Join(err, l.awaitBatch())
	if ctx.Err() != nil {
		return errors.New("interrupted; it is safe to load the same events again")
	}
	if err != nil {
		return err
	}
	if l.totals.Rejected+l.totals.Unknown > 0 {
		return errors.New("some events were rejected; it is safe to load the same events again")
	}
	return nil
}

// read calls add with each row that holds an event, and reports the others.
func (l *eventLoader) read(ctx context.Context, add func(*eventfile.Row) error) error {
	rows := 0
	return l.input.Read(ctx, func(row *eventfile.Row) error {
		if rows++; rows%loadBatchEvents == 0 && l.input.Rows > 0 {
			l.showProgress("%d of %d rows (%d%%)", rows, l.input.Rows, 100*rows/l.input.Rows)
		} else if rows%loadBatchEvents == 0 {
			l.showProgress("%d rows", rows)
		}
		if row.Err != nil {
			l.reject(row.Position, "field "+row.ErrField, row.Err.Error())
			return nil
		}
		return add(row)
	})
}

func (l *eventLoader) showProgress(format string, args ...any) {
	l.progress.update(format, args...)
	if !l.progress.isTerminal && time.Since(l.lastLog) >= loadLogInterval {
		l.progress.printLine(format, args...)
		l.lastLog = time.Now()
	}
}

func (l *eventLoader) reject(position eventfile.Position, cause, message string) {
	l.totals.Rejected++
	l.failures.print(l.progress, position, cause, message)
}

func textBytes(row *eventfile.Row) int {
	n := len(row.ID) + len(row.Name) + len(row.Subject) + len(row.Item)
	for _, label := range row.Labels {
		n += len(label.Name) + len(label.Value)
	}
	return n
}

// flush starts to send the batch once the previous one has ended. If that one has failed, it drops the batch instead.
func (l *eventLoader) flush(ctx context.Context) error {
	batch, positions := l.batch, l.positions
	l.batch, l.positions, l.batchBytes = nil, nil, 0
	if err := l.awaitBatch(); err != nil {
		return err
	}
	sending := make(chan []client.EventResult, 1)
	l.sending, l.sentPositions = sending, positions
	go func() {
		results, _ := l.send(ctx, batch...) // each result has its own error
		sending <- results
	}()
	return nil
}

// awaitBatch waits for the batch that is being sent, if any, and reports its rejected events.
func (l *eventLoader) awaitBatch() (failure error) {
	if l.sending == nil {
		return nil
	}
	for i, result := range <-l.sending {
		if err := l.record(l.sentPositions[i], result); err != nil && failure == nil {
			failure = fmt.Errorf("stopped at %v: %w; it is safe to load the same events again",
				l.sentPositions[i], l.endpoint.explain(err))
		}
	}
	l.sending = nil
	return failure
}

// record adds the result of a row's event to the totals. It returns an error if the request
// failed, and not only the event.
func (l *eventLoader) record(position eventfile.Position, result client.EventResult) error {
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
		l.failures.print(l.progress, position, "unknown "+rejection.Reason,
			"the outcome is unknown, and a retry was rejected: "+rejection.Detail)
	case rejected:
		l.reject(position, rejection.Reason, fmt.Sprintf("rejected (%s): %s", rejection.Reason, rejection.Detail))
	default:
		return result.Err
	}
	return nil
}

// rowFailures prints the first few failures of each kind, and counts the others.
type rowFailures struct{ kinds []*failureKind }

type failureKind struct {
	cause string // such as the invalid field, or the reason that the server gave
	first string
	count int
	last  eventfile.Position
}

const (
	failuresPerKind = 5
	maxFailureKinds = 50 // any further kinds are counted with the last
)

func (f *rowFailures) print(out *progress, position eventfile.Position, cause, message string) {
	i := slices.IndexFunc(f.kinds, func(k *failureKind) bool { return k.cause == cause })
	if i < 0 {
		if len(f.kinds) < maxFailureKinds {
			f.kinds = append(f.kinds, &failureKind{cause: cause, first: message})
		}
		i = len(f.kinds) - 1
	}
	kind := f.kinds[i]
	kind.count++
	kind.last = position
	if kind.count <= failuresPerKind {
		out.printLine("%v: %s", position, message)
	}
}

func (f *rowFailures) printOmitted(out *progress) {
	out.clear()
	for _, kind := range f.kinds {
		if kind.count > failuresPerKind {
			out.printLine("%d more rows, up to %v, have the same invalid field or reason as: %s",
				kind.count-failuresPerKind, kind.last, kind.first)
		}
	}
}
