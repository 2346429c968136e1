package client

import (
	"context"
	"errors"
	"iter"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/clients/go/transport"
)

// UsageQuery selects the rows of a usage report.
type UsageQuery struct {
	// Name is the name of a counter or set, without labels.
	Name string
	// From and To are dates in the tenant's time zone, such as "2026-03-01", or RFC 3339 times. To is exclusive. They must
	// be whole hours, or whole days for a set. An empty value selects the limit of the retained history.
	From, To string
	// Step is "hour", "day", "week", "month", "year" or "total". The default is "day", or "total" if Top is set. Sets have
	// no hours. The request metrics of the Services page also have "minute", for the last two hours.
	Step string
	// Subject, if not nil, selects the events of one subject.
	Subject *string
	// Labels selects the series that have, for each name, one of the listed values. "" matches an absent label.
	// A name without values is an error.
	Labels map[string][]string
	// By lists the labels to keep. "*" keeps all labels, and "subject" gives each subject its own rows. Series that differ
	// only in other labels are combined.
	By []string
	// Top, if not zero, selects that many rows with the largest values, in descending order.
	Top int
	// Kind is "counter" or "set". It is needed only if Name has history of both kinds.
	Kind string
}

// validate rejects missing values, and those that would change their meaning in a URL.
func (q *UsageQuery) validate() error {
	if q.Subject != nil && *q.Subject == "" {
		return quipu.Invalid("subject", "is empty")
	}
	if slices.Contains(q.By, "") {
		return quipu.Invalid("by", "has an empty element")
	}
	for name, values := range q.Labels {
		if len(values) == 0 {
			return quipu.Invalid("labels", "has no value for %q", name)
		}
		if strings.Contains(name, "=") {
			return quipu.Invalid("labels", "has the invalid name %q", name)
		}
	}
	return nil
}

// maxPageRows is the largest page of a report that the client requests.
const maxPageRows = 10_000

// values returns the parameters for one page. cursor is empty for the first.
func (q *UsageQuery) values(cursor string, rows int) url.Values {
	values := url.Values{"name": {q.Name}}
	optional := map[string]string{
		"from": q.From, "to": q.To, "step": q.Step, "by": strings.Join(q.By, ","), "kind": q.Kind, "cursor": cursor,
	}
	for name, value := range optional {
		if value != "" {
			values.Set(name, value)
		}
	}
	if q.Subject != nil {
		values.Set("subject", *q.Subject)
	}
	for name, labelValues := range q.Labels {
		for _, value := range labelValues {
			values.Add("label", name+"="+value)
		}
	}
	if q.Top != 0 {
		values.Set("top", strconv.Itoa(q.Top))
	} else {
		values.Set("limit", strconv.Itoa(rows))
	}
	return values
}

// Usage returns a whole usage report, which it fetches in pages. The report is exact for its range,
// and never stale. If the stored periods cannot give an exact answer, the error matches
// [quipu.ErrInvalid] and names the nearest valid bounds.
func (c *Client) Usage(ctx context.Context, q UsageQuery) (quipu.Usage, error) {
	if err := q.validate(); err != nil {
		return quipu.Usage{}, err
	}
	pages, err := c.usagePages(ctx, &q)
	if err != nil {
		return quipu.Usage{}, err
	}
	rows := 0
	for _, page := range pages {
		rows += len(page.Rows)
	}
	report := pages[len(pages)-1]
	report.Rows = make([]quipu.UsageRow, 0, rows)
	for _, page := range pages {
		report.Rows = append(report.Rows, page.Rows...)
		report.Closed = report.Closed && page.Closed
	}
	return report, nil
}

// UsageRows iterates over the rows of the report that [Client.Usage] returns, and holds only one page in memory. It
// stops after the first error.
func (c *Client) UsageRows(ctx context.Context, q UsageQuery) iter.Seq2[quipu.UsageRow, error] {
	return func(yield func(quipu.UsageRow, error) bool) {
		if err := q.validate(); err != nil {
			yield(quipu.UsageRow{}, err)
			return
		}
		for cursor, rows := "", maxPageRows; ; {
			var page quipu.Usage
			err := c.do(ctx, get(c.tenantPath("usage"), q.values(cursor, rows)), nil, &page, "rows")
			if errors.Is(err, quipu.ErrTooLarge) && rows > 1 && q.Top == 0 {
				rows /= 2 // a smaller page has fewer label names, and needs less of the server's memory
				continue
			} else if err != nil {
				yield(quipu.UsageRow{}, err)
				return
			}
			for _, row := range page.Rows {
				if !yield(row, nil) {
					return
				}
			}
			if page.Cursor == "" {
				return
			}
			cursor, rows = page.Cursor, min(2*rows, maxPageRows)
		}
	}
}

// CloseUsage closes the tenant's history before a time, so that its reports no longer change. Events that are dated
// earlier are then rejected. before is a date or an RFC 3339 time, and must be a whole hour in the past.
//
// It is idempotent, and cannot be undone. If a later time is already closed, the error matches [quipu.ErrPrecondition].
func (c *Client) CloseUsage(ctx context.Context, before string) (quipu.Calendar, error) {
	var calendar quipu.Calendar
	err := c.do(ctx, put(c.tenantPath("usage", "closed")), map[string]string{"before": before}, &calendar, "timeZone")
	return calendar, err
}

// Erasure selects the history that [Client.Erase] deletes.
type Erasure struct {
	Subject string
	// IfFound makes the call fail with [quipu.ErrPrecondition] and change nothing, instead of reporting that it found
	// nothing.
	IfFound bool
}

// Erase deletes the history of a subject, also in closed periods. Totals and reports that are not by subject keep its
// share. After [quipu.ErrUnknown], the call must be repeated until it succeeds.
//
// found is false if the subject had neither history nor an earlier erasure, and so may be misspelled. The erasure is
// recorded even then, and rejects the subject's events that are dated earlier.
func (c *Client) Erase(ctx context.Context, e Erasure) (found bool, err error) {
	if e.Subject == "" {
		return false, quipu.Invalid("subject", "is empty")
	}
	request := transport.Request{Method: http.MethodDelete, Path: c.tenantPath("subjects", e.Subject)}
	if e.IfFound {
		request.Query = url.Values{"ifFound": {"true"}}
	}
	var response struct {
		Found bool `json:"found"`
	}
	if err := c.do(ctx, request, nil, &response, "found"); err != nil {
		return false, err
	}
	return response.Found, nil
}

// EraseSubject is [Client.Erase] for a subject that may have no history.
func (c *Client) EraseSubject(ctx context.Context, subject string) error {
	_, err := c.Erase(ctx, Erasure{Subject: subject})
	return err
}

// UsageNames iterates over the names that have history and start with prefix, fetching pages as needed. It stops after
// the first error.
func (c *Client) UsageNames(ctx context.Context, prefix string) iter.Seq2[quipu.UsageName, error] {
	return paginate[quipu.UsageName](ctx, c, get(c.tenantPath("usage", "names"), url.Values{"prefix": {prefix}}), "names")
}

// TimeZone returns the tenant's time zone. It changes nothing.
func (c *Client) TimeZone(ctx context.Context) (quipu.Calendar, error) {
	var calendar quipu.Calendar
	err := c.do(ctx, get(c.tenantPath("time-zone"), nil), nil, &calendar, "timeZone")
	return calendar, err
}

// SetTimeZone fixes the tenant's time zone, which then cannot change until the tenant is deleted. It is idempotent. If
// the tenant already has another time zone, the error matches [quipu.ErrPrecondition].
func (c *Client) SetTimeZone(ctx context.Context, name string) (quipu.Calendar, error) {
	var calendar quipu.Calendar
	err := c.do(ctx, put(c.tenantPath("time-zone")), map[string]string{"timeZone": name}, &calendar, "timeZone")
	return calendar, err
}
