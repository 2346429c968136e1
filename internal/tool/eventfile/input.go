package eventfile

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/metering/usage"
	"github.com/quipudb/quipu/internal/tool/spool"
)

// Row is an event, or the reason why a row has none.
type Row struct {
	Position
	usage.EventFields
	Time time.Time
	// Date is the row's date, such as 2027-01-04, if it has no time of day.
	Date string
	// IsRepeat is true if an earlier row has the same event. It is set only in a dry run.
	IsRepeat bool
	Err      error
	// ErrField is the event's field that caused Err, or "" if the row is malformed as a whole.
	ErrField string

	valid usage.Event
	title *column // whose cell says "Total" or the like, if any
}

// Event returns the event of a row without an error.
func (r *Row) Event() quipu.Event {
	e := quipu.Event{ID: r.ID, Time: r.Time, Name: r.Name, Labels: r.LabelMap()}
	if r.Subject != "" {
		e.Subject = new(r.Subject)
	}
	if r.Item != "" {
		e.Item = new(r.Item)
	} else if r.HasValue {
		e.Value = new(r.Value)
	}
	return e
}

// Position is where a row starts.
type Position struct {
	File string // empty if the input has only one file
	Line int
}

func (p Position) String() string { return inFile(p.File, fmt.Sprint("line ", p.Line)) }

func inFile(name, text string) string {
	if name == "" {
		return text
	}
	return name + ": " + text
}

// Input is a list of files that have been checked.
type Input struct {
	// Rows is the number of rows in all files. It is 0 if that is unknown.
	Rows int

	options Options
	files   []*file
	repeats *spool.Repeats
}

// Open checks the files. The path "-" is standard input. It calls progress now and then with the rows that it has read.
//
// If the only file is uncompressed JSON Lines in a pipe, it checks only the first lines, so that the rest can be loaded
// as it arrives. A dry run and IDs from the content need all lines, though.
func Open(ctx context.Context, paths []string, options Options, progress func(rows int)) (_ *Input, err error) {
	in := &Input{options: options.normalized(), repeats: new(spool.Repeats)}
	for _, path := range paths {
		f := &file{path: path}
		if in.files = append(in.files, f); len(paths) > 1 {
			f.name = path
		}
		if err == nil {
			err = f.wrap(f.openSource(ctx, len(paths) == 1 && !options.needsOrdinals()))
		}
	}
	if err == nil {
		err = in.check(ctx, progress)
	}
	if err != nil {
		in.Close()
		return nil, err
	}
	return in, nil
}

// Close releases the files.
func (in *Input) Close() {
	in.repeats.Close()
	for _, f := range in.files {
		f.close()
	}
}

func (in *Input) check(ctx context.Context, progress func(rows int)) error {
	c, readAgain, err := in.survey(ctx, progress)
	if readAgain && err == nil {
		c, _, err = in.survey(ctx, progress)
	}
	if err == nil && !c.hasFailed() {
		err = in.checkIDs(ctx, c)
	}
	if err != nil {
		return err
	}
	if in.files[0].rest != nil {
		in.Rows = 0
	}
	return c.err("nothing was counted")
}

// survey reads all files for their problems, and sets in.repeats. readAgain is true if it has learned how to read some
// rows only after it had read them.
func (in *Input) survey(ctx context.Context, progress func(rows int)) (c *check, readAgain bool, err error) {
	in.repeats.Close()
	c, in.repeats, in.Rows = &check{names: make(map[string]*nameValues)}, new(spool.Repeats), 0
	var parsers []*parser
	var key, content []byte
	for _, f := range in.files {
		p := newParser(f, in.options, c)
		err := p.each(ctx, false, func(row *Row) error {
			if in.Rows++; in.Rows%sampleLines == 0 {
				progress(in.Rows)
			}
			switch {
			case in.Rows > spool.MaxRows:
				return fmt.Errorf("a load has at most %d rows", spool.MaxRows)
			case p.rows >= sampleLines && !f.isJSON && len(c.unused) > 0:
				return errEnough
			case row.Err != nil || c.hasFailed():
				return nil
			case in.options.IDFromContent:
				key, content = row.appendContent(key[:0], row.Date), nil
			default:
				key, content = append(append(append(key[:0], row.Name...), 0), row.ID...), row.appendContent(content[:0], "")
			}
			return in.repeats.Add(in.Rows-1, key, content)
		})
		if err != nil && !errors.Is(err, errEnough) {
			return nil, false, f.wrap(err)
		}
		p.endFile(err == nil && f.rest == nil)
		readAgain = readAgain || f.evidence&^(decimalPoint|exactWidth) != 0
		parsers = append(parsers, p)
	}
	if in.Rows > 0 {
		checkLabels(parsers)
	}
	if in.files[0].rest == nil && len(c.unused) == 0 {
		for _, n := range c.names {
			n.totals.check(c)
		}
	}
	return c, readAgain || c.hasFailed(), nil
}

var errEnough = errors.New("no further rows are needed")

// checkIDs reports the first row that has the name and ID of an earlier row, but other content.
func (in *Input) checkIDs(ctx context.Context, c *check) error {
	found, err := in.repeats.Find(in.options.needsOrdinals())
	if found.Count == 0 || err != nil {
		return err
	}
	var original Position
	n := 0
	err = in.Read(ctx, func(row *Row) error {
		if n == found.Original {
			original = row.Position
		}
		if n++; n <= found.First {
			return nil
		}
		c.report("", "%v has the name %.64q and the id %.64q of %v, but other content (rows like it: %d); "+
			"if they are different events, use --id-columns or --id-from-content", row.Position, row.Name, row.ID, original,
			found.Count)
		return errEnough
	})
	if errors.Is(err, errEnough) {
		return nil
	}
	return err
}

// Read calls yield with each row, in order, and stops at its first error. It may be called once.
func (in *Input) Read(ctx context.Context, yield func(*Row) error) error {
	c, nextOrdinal := &check{names: make(map[string]*nameValues)}, in.repeats.Ordinals()
	var content []byte
	for _, f := range in.files {
		p := newParser(f, in.options, c)
		var failure error
		err := p.each(ctx, true, func(row *Row) error {
			ordinal, err := nextOrdinal()
			if row.title != nil && f.rest != nil && p.rows > sampleLines {
				p.totals.check(c)
			}
			switch {
			case err != nil:
				return err
			case c.hasFailed(): // in a part that Open has not seen
				failure = c.err(fmt.Sprintf("stopped at %v", row.Position))
				return failure
			case in.options.IDFromContent && row.Err == nil:
				content = row.appendContent(content[:0], row.Date)
				row.ID = contentID(content, ordinal)
			default:
				row.IsRepeat = ordinal > 0
			}
			failure = yield(row)
			return failure
		})
		if failure != nil {
			return failure
		}
		if err != nil {
			return f.wrap(err)
		}
	}
	return nil
}

// A record is a row that has been split into cells.
type record struct {
	line  int
	cells []cell // valid until the next record is read
	err   error  // why the row could not be split
}

// A recordReader returns the next record of a file, or io.EOF. Any other error concerns the whole file.
type recordReader func() (record, error)

// each calls yield with the rows of the file until it fails. withRest includes the unchecked part of a stream.
func (p *parser) each(ctx context.Context, withRest bool, yield func(*Row) error) error {
	text, err := p.file.open(ctx, withRest)
	if err != nil {
		return err
	}
	defer text.Close()
	newReader := newCSVReader
	if p.file.isJSON {
		newReader = newJSONReader
	}
	next, err := newReader(text, p)
	for err == nil && ctx.Err() == nil {
		var r record
		if r, err = next(); err == nil {
			if err := yield(p.parse(r)); err != nil {
				return err
			}
		}
	}
	if errors.Is(err, io.EOF) || ctx.Err() != nil {
		return ctx.Err() // Ctrl-C also ends the program that writes to the pipe
	}
	return err
}
