package cli

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/client"
)

type eventCmd struct {
	tenantFlags
	Name  string            `arg:"" help:"Name of the counter or item set, without labels."`
	Value *quipu.Decimal    `arg:"" optional:"" help:"Amount to add; may be negative (default: 1)."`
	Item  *string           `help:"Add this item to a set instead." placeholder:"ITEM"`
	Label map[string]string `help:"Label of the series; may be repeated." mapsep:"none" placeholder:"NAME=VALUE"`
	ID    *string           `help:"Event ID; an event with a known ID is not counted again (default: a new UUIDv7)." placeholder:"ID"`
	Time  time.Time         `help:"Time of the event, such as 2026-03-01T09:00:00Z (default: now)." placeholder:"TIME"`
}

func (c *eventCmd) Run(ctx context.Context, cl *client.Client) error {
	event := client.Event{ID: cl.NewID().String(), Time: c.Time, Name: c.Name, Labels: c.Label, Value: c.Value}
	if c.ID != nil {
		event.ID = *c.ID
	}
	if c.Item != nil {
		event.Item = *c.Item
	}
	if event.ID == "" || c.Item != nil && event.Item == "" { // the client would treat the flag as omitted
		return usageErrorf("--id and --item must not be empty")
	}
	results, err := cl.SendEvents(ctx, event)
	if err == nil && results[0].Status == client.EventUnknown {
		err = &quipu.Error{Code: quipu.CodeUnknown, Message: "the outcome is unknown, and a retry was rejected: " + results[0].Detail}
	}
	switch {
	case errors.Is(err, quipu.ErrUnknown):
		return fmt.Errorf("%w\nto retry safely, run the same command with --id=%s", err, event.ID)
	case err != nil:
		return err
	case !results[0].Counted():
		return fmt.Errorf("event rejected (%s): %s", results[0].Reason, results[0].Detail)
	}
	return printOne(c.JSON, map[string]any{"id": event.ID, "status": results[0].Status}, results[0].Status)
}

type usageCmd struct {
	tenantFlags
	Name *string  `arg:"" optional:"" help:"Name of the counter or item set. Without it, list the names that have history."`
	From string   `help:"Start of the range: a date in the tenant's time zone, or an RFC 3339 time." placeholder:"TIME"`
	To   string   `help:"Exclusive end of the range." placeholder:"TIME"`
	Step string   `help:"Length of a period." enum:"hour,day,month" default:"day"`
	By   []string `help:"Labels to keep, or * for all; other labels are combined." placeholder:"LABEL"`
	Kind string   `help:"counter or set; needed only if the name has history of both kinds." placeholder:"KIND"`
	CSV  bool     `help:"Print the report as CSV."`
}

func (c *usageCmd) Run(ctx context.Context, cl *client.Client) error {
	switch {
	case c.CSV && c.JSON:
		return usageErrorf("--csv and --json cannot be combined")
	case c.Name == nil && (c.CSV || c.From+c.To+c.Kind != "" || c.By != nil || c.Step != "day"):
		return usageErrorf("a report needs a name; run quipu usage without flags to list the names")
	case c.Name == nil:
		return printAll(c.JSON, cl.UsageNames(ctx, ""), func(n client.UsageName) string { return n.Kind + "\t" + n.Name })
	}
	query := client.UsageQuery{Name: *c.Name, From: c.From, To: c.To, Step: c.Step, By: c.By, Kind: c.Kind}
	if c.CSV {
		csv, err := cl.UsageCSV(ctx, query)
		if err == nil {
			_, err = os.Stdout.Write(csv)
		}
		return err
	}
	report, err := cl.Usage(ctx, query)
	switch {
	case err != nil:
		return err
	case c.JSON:
		return printJSON(report)
	case len(report.Rows) == 0:
		fmt.Fprintf(os.Stderr, "no usage of %q in tenant %q in this range\n", report.Name, report.Tenant)
		return nil
	}
	return printUsage(&report, c.By)
}

// periodLayouts holds the format of a period's start, by step. The offset distinguishes an hour that is repeated.
var periodLayouts = map[string]string{"hour": "2006-01-02 15:04 -07:00", "day": time.DateOnly, "month": "2006-01"}

// printUsage prints a table with one column for each of labels, which may be {"*"}.
func printUsage(report *client.Usage, labels []string) error {
	if slices.Equal(labels, []string{"*"}) {
		all := make(map[string]string)
		for _, row := range report.Rows {
			maps.Copy(all, row.Labels)
		}
		labels = slices.Sorted(maps.Keys(all))
	}
	value := map[string]string{"counter": "SUM", "set": "DISTINCT"}[report.Kind]
	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	period := fmt.Sprintf("%s (%s)", strings.ToUpper(report.Step), report.TimeZone)
	fmt.Fprintln(table, strings.Join(slices.Concat([]string{period}, labels, []string{value}), "\t"))
	for _, row := range report.Rows {
		fmt.Fprint(table, row.Start.Format(periodLayouts[report.Step]), "\t")
		for _, name := range labels {
			fmt.Fprint(table, strings.ReplaceAll(row.Labels[name], "\n", `\n`), "\t")
		}
		fmt.Fprintln(table, row.Value)
	}
	return table.Flush()
}

type timeZoneCmd struct {
	tenantFlags
	Zone *string `arg:"" optional:"" help:"IANA time zone to set, such as Europe/Berlin. It cannot be changed later."`
}

func (c *timeZoneCmd) Run(ctx context.Context, cl *client.Client) (err error) {
	var calendar client.Calendar
	if c.Zone == nil {
		calendar, err = cl.TimeZone(ctx)
	} else {
		calendar, err = cl.SetTimeZone(ctx, *c.Zone)
	}
	if err != nil {
		return err
	}
	text := calendar.TimeZone
	if !calendar.Fixed {
		text += " (the server's default; not fixed yet)"
	}
	return printOne(c.JSON, calendar, text)
}
