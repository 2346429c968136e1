package client

import (
	"context"
	"encoding/json"
	"fmt"
	"iter"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/quipudb/quipu"
)

// Event adds a value to a counter, or an item to a set, and to the history of the period in which it occurred.
type Event struct {
	// ID identifies the event within its tenant. If it is empty, each call to [Client.SendEvents] generates a new ID,
	// so an application that repeats the call must supply the ID.
	ID string `json:"id"`
	// Time is when the event occurred. Zero selects the time at which the server receives it.
	Time time.Time `json:"time,omitzero"`
	// Name and Labels identify the counter or set. See [quipu.SeriesName].
	Name   string            `json:"name"`
	Labels map[string]string `json:"labels,omitempty"`
	// At most one of Value and Item may be set. An event with neither adds 1.
	Value *quipu.Decimal `json:"value,omitempty"`
	Item  string         `json:"item,omitempty"`
}

// EventStatus reports whether an event was counted.
type EventStatus string

const (
	// EventAccepted means that the event was counted.
	EventAccepted EventStatus = "accepted"
	// EventDuplicate means that the event had already been counted, possibly by an earlier attempt of the same call.
	EventDuplicate EventStatus = "duplicate"
	// EventRejected means that the call did not count the event.
	EventRejected EventStatus = "rejected"
	// EventUnknown means that a retry of the event was rejected, but an earlier attempt may still count it.
	EventUnknown EventStatus = "unknown"
)

// EventResult is the result of one event. The reason "conflict" means that the ID belongs to an event with different content.
type EventResult struct {
	Status EventStatus `json:"status" enum:"accepted,duplicate,rejected"`
	Reason string      `json:"reason,omitempty" enum:"conflict,too-old,too-new,wrong-kind,overflow,too-many-names"`
	Detail string      `json:"detail,omitempty" doc:"Why the event was rejected."`
}

// Counted reports whether the event was accepted or is a duplicate.
func (r EventResult) Counted() bool { return r.Status == EventAccepted || r.Status == EventDuplicate }

// SendEvents counts up to [MaxBatchOps] events, each at most once, and returns one result per event. A rejected event
// is not an error, so the caller must check the results. If any event is malformed, none is counted and the error
// matches [quipu.ErrInvalid]. After [quipu.ErrUnknown], it is safe to send events with the same IDs again.
func (c *Client) SendEvents(ctx context.Context, events ...Event) ([]EventResult, error) {
	if len(events) == 0 {
		return nil, nil
	}
	events = slices.Clone(events)
	for i := range events {
		if events[i].ID == "" {
			events[i].ID = c.NewID().String()
		}
		if !events[i].isUTF8() { // encoding/json would replace the invalid bytes, and could make two IDs equal
			return nil, quipu.Invalid(fmt.Sprintf("events/%d", i), "has text that is not valid UTF-8")
		}
		events[i].Time = events[i].Time.UTC() // RFC 3339 cannot express every offset
	}
	var response struct{ Results []EventResult }
	maybeApplied, err := c.sendJSON(ctx, http.MethodPost, c.tenantPath("events"), map[string]any{"events": events}, &response)
	if err != nil {
		return nil, err
	}
	if len(response.Results) != len(events) {
		message := fmt.Sprintf("the response has %d results for %d events", len(response.Results), len(events))
		return nil, &quipu.Error{Code: quipu.CodeUnknown, Message: message}
	}
	for i := range response.Results {
		if r := &response.Results[i]; maybeApplied && r.Status == EventRejected && r.Reason != "conflict" {
			r.Status = EventUnknown
		}
	}
	return response.Results, nil
}

func (e *Event) isUTF8() bool {
	for _, value := range e.Labels {
		if !utf8.ValidString(value) {
			return false
		}
	}
	return utf8.ValidString(e.ID) && utf8.ValidString(e.Name) && utf8.ValidString(e.Item)
}

// sendJSON sends a write that is safe to repeat. maybeApplied is true if an earlier attempt has an unknown outcome.
func (c *Client) sendJSON(ctx context.Context, method, path string, body, response any) (maybeApplied bool, err error) {
	encoded, err := json.Marshal(body)
	if err != nil {
		return false, quipu.Invalid("request", "cannot be encoded: %v", err)
	}
	err = c.send(ctx, &request{method: method, path: path, body: encoded, idempotent: true, deduplicated: true,
		handleResponse: func(status int, payload []byte, earlier bool) error {
			maybeApplied = earlier
			return decodeResponse(path, status, payload, response)
		}})
	return maybeApplied, err
}

// UsageQuery selects the rows of a usage report.
type UsageQuery struct {
	// Name is the name of a counter or set, without labels.
	Name string
	// From and To are dates in the tenant's time zone, such as "2026-03-01", or RFC 3339 times. To is exclusive. The
	// range is extended to whole periods. An empty value is unbounded.
	From, To string
	// Step is "hour", "day" (the default) or "month". Sets have no hours.
	Step string
	// By lists the labels to keep, or is {"*"} to keep all. Series that differ only in other labels are combined.
	By []string
	// Kind is "counter" or "set". It is needed only if Name has history of both kinds.
	Kind string
}

func (q *UsageQuery) values() url.Values {
	values := url.Values{"name": {q.Name}}
	for name, value := range map[string]string{"from": q.From, "to": q.To, "step": q.Step, "by": strings.Join(q.By, ","), "kind": q.Kind} {
		if value != "" {
			values.Set(name, value)
		}
	}
	return values
}

// Usage is a usage report. Its times have the UTC offset of the tenant's time zone.
type Usage struct {
	Tenant   string `json:"tenant"`
	Name     string `json:"name"`
	Kind     string `json:"kind"` // "counter" or "set"
	Step     string `json:"step"`
	TimeZone string `json:"timeZone"`
	// From and To are the range in whole periods. For an unbounded range, they are the limits of the rows, if any.
	From time.Time `json:"from,omitzero"`
	To   time.Time `json:"to,omitzero"`
	// Rows is sorted by period and then by labels. Periods without events have no rows.
	Rows []UsageRow `json:"rows"`
}

// UsageRow is the sum, or the number of distinct items, of one period and one combination of labels.
type UsageRow struct {
	Start  time.Time         `json:"start"`
	Labels map[string]string `json:"labels"`
	Value  quipu.Decimal     `json:"value"`
}

// Usage returns a usage report. It is never stale or truncated: beyond the server's limits, the error matches
// [quipu.ErrTooLarge].
func (c *Client) Usage(ctx context.Context, q UsageQuery) (Usage, error) {
	var usage Usage
	err := c.getJSON(ctx, c.tenantPath("usage"), q.values(), &usage)
	return usage, err
}

// UsageCSV is like [Client.Usage], but returns the report as CSV with a header.
func (c *Client) UsageCSV(ctx context.Context, q UsageQuery) (csv []byte, err error) {
	path := c.tenantPath("usage") + "?format=csv&" + q.values().Encode()
	err = c.send(ctx, &request{method: http.MethodGet, path: path, readOnly: true, idempotent: true,
		handleResponse: func(status int, payload []byte, _ bool) error {
			if status == http.StatusOK {
				csv = payload
			}
			return decodeResponse(path, status, payload, nil)
		}})
	return csv, err
}

// UsageName is a name that has history.
type UsageName struct {
	Name string `json:"name"`
	Kind string `json:"kind" enum:"counter,set"`
}

// UsageNames iterates over the names that have history and start with prefix, fetching pages as needed. It stops after
// the first error.
func (c *Client) UsageNames(ctx context.Context, prefix string) iter.Seq2[UsageName, error] {
	return paginate[UsageName](ctx, c, c.tenantPath("usage", "names"), url.Values{"prefix": {prefix}}, "names")
}

// Calendar describes the periods of a tenant's history and quotas.
type Calendar struct {
	TimeZone          string    `json:"timeZone" doc:"An IANA name, such as Europe/Berlin."`
	Fixed             bool      `json:"fixed" doc:"If false, the tenant has no time zone yet, and timeZone is the node's default."`
	Now               time.Time `json:"now" doc:"Log time."`
	HourlyRetentionMs int64     `json:"hourlyRetentionMs" doc:"How long the node keeps an hour after its last write."`
	DailyRetentionMs  int64     `json:"dailyRetentionMs" doc:"How long the node keeps a day or a month after its last write."`
}

// TimeZone returns the tenant's time zone. It changes nothing.
func (c *Client) TimeZone(ctx context.Context) (Calendar, error) {
	var calendar Calendar
	err := c.getJSON(ctx, c.tenantPath("time-zone"), nil, &calendar)
	return calendar, err
}

// SetTimeZone fixes the tenant's time zone, which then cannot change until the tenant is deleted. It is idempotent. If
// the tenant already has another time zone, the error matches [quipu.ErrPrecondition].
func (c *Client) SetTimeZone(ctx context.Context, name string) (Calendar, error) {
	var calendar Calendar
	_, err := c.sendJSON(ctx, http.MethodPut, c.tenantPath("time-zone"), map[string]string{"timeZone": name}, &calendar)
	return calendar, err
}
