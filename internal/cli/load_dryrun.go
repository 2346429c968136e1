package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/tool/eventfile"
)

const (
	dryRunEvents = 5
	dryRunNames  = 10_000
)

// loadSummary describes the events that a load into an empty tenant would count. A time is a date if its row has only
// that, because the tenant's time zone is unknown.
type loadSummary struct {
	Events     int                    `json:"events"`
	Duplicates int                    `json:"duplicates"`
	First      []printedEvent         `json:"first"`
	Earliest   string                 `json:"earliest,omitempty"`
	Latest     string                 `json:"latest,omitempty"`
	Names      map[string]*nameTotals `json:"names"`
	Rejected   int                    `json:"rejected"`

	earliest, latest time.Time
}

// printedEvent replaces the time of an event. It repeats the ID so that this stays first.
type printedEvent struct {
	ID   string `json:"id"`
	Time string `json:"time"`
	quipu.Event
}

// nameTotals describes the events of one name.
type nameTotals struct {
	Events         int           `json:"events"`
	WithoutSubject int           `json:"withoutSubject"`
	Sum            quipu.Decimal `json:"sum"`
	Items          int           `json:"items"` // events with an item, which need not be distinct
}

// dryRun prints a summary of the input. It fails if a load would reject a row for a reason that is in the files.
func (l *eventLoader) dryRun(ctx context.Context, asJSON bool) error {
	summary := loadSummary{First: []printedEvent{}, Names: make(map[string]*nameTotals)}
	err := l.read(ctx, func(row *eventfile.Row) error {
		if err := summary.add(row); err != nil {
			l.reject(row.Position, "totals", err.Error())
		}
		return nil
	})
	l.failures.printOmitted(l.progress)
	if err != nil {
		return err
	}
	if summary.Rejected = l.totals.Rejected; asJSON {
		err = printJSON(summary)
	} else {
		err = summary.print()
	}
	if err == nil && summary.Rejected > 0 {
		return errors.New("some events would be rejected")
	}
	return err
}

// add adds the event of a row, or returns the reason why it would not be counted.
func (s *loadSummary) add(row *eventfile.Row) error {
	if row.IsRepeat {
		s.Duplicates++
		return nil
	}
	if err := s.addToName(row); err != nil {
		return err
	}
	timeText := func() string { return cmp.Or(row.Date, row.Time.UTC().Format(time.RFC3339Nano)) }
	if s.Events++; s.Events <= dryRunEvents {
		s.First = append(s.First, printedEvent{row.ID, timeText(), row.Event()})
	}
	if s.Events == 1 || row.Time.Before(s.earliest) {
		s.earliest, s.Earliest = row.Time, timeText()
	}
	if s.Events == 1 || row.Time.After(s.latest) {
		s.latest, s.Latest = row.Time, timeText()
	}
	return nil
}

func (s *loadSummary) addToName(row *eventfile.Row) error {
	totals := s.Names[row.Name]
	if totals == nil {
		if len(s.Names) == dryRunNames {
			return fmt.Errorf("a dry run totals at most %d names; check that the right column is the name", dryRunNames)
		}
		totals = new(nameTotals)
		s.Names[strings.Clone(row.Name)] = totals // the name shares memory with its row
	}
	value := quipu.Int(1)
	if row.HasValue {
		value = row.Value
	}
	if row.Item != "" {
		totals.Items++
	} else if sum, ok := totals.Sum.Add(value); ok {
		totals.Sum = sum
	} else {
		return errors.New("the sum of the name's values does not fit in a signed 64-bit integer")
	}
	totals.Events++
	if row.Subject == "" {
		totals.WithoutSubject++
	}
	return nil
}

func (s *loadSummary) print() error {
	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	if s.Events > 0 {
		fmt.Println("First events:")
		for _, event := range s.First {
			if err := printJSON(event); err != nil {
				return err
			}
		}
		fmt.Printf("\nFrom %s to %s\n\n", s.Earliest, s.Latest)
		fmt.Fprintln(table, "NAME\tEVENTS\tWITHOUT SUBJECT\tWITH ITEM\tSUM")
		for _, name := range slices.Sorted(maps.Keys(s.Names)) {
			t := s.Names[name]
			if strings.ContainsFunc(name, func(r rune) bool { return !strconv.IsPrint(r) }) {
				name = strconv.Quote(name)
			}
			fmt.Fprintf(table, "%s\t%d\t%d\t%d\t%v\n", name, t.Events, t.WithoutSubject, t.Items, t.Sum)
		}
		fmt.Fprintln(table)
	}
	fmt.Fprintf(table, "%d events, %d duplicates, %d rejected; this dry run counted nothing\n",
		s.Events, s.Duplicates, s.Rejected)
	return table.Flush()
}
