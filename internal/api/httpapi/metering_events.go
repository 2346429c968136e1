package httpapi

import (
	"bytes"
	"context"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/api/httpconn"
	"github.com/quipudb/quipu/internal/auth"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/metering/usage"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/wire"
)

type eventsJSON struct {
	Events []eventJSON `json:"events" minItems:"1" maxItems:"10000"`
}

// eventJSON is the schema of an event. See eventDecoder.
type eventJSON struct {
	ID      wire.ID           `json:"id" doc:"Unique within the tenant and name. An event with a known ID is not counted again. Must not be null, None or NaN, or end in undefined."`
	Time    wire.NonEmpty     `json:"time,omitempty" format:"date-time" doc:"When the event occurred (default: the time of arrival)."`
	Name    string            `json:"name" doc:"Name of the counter or set, without labels."`
	Labels  map[string]string `json:"labels,omitempty" doc:"Labels of the series. A label with an empty value is ignored."`
	Subject wire.NonEmptyID   `json:"subject,omitempty" doc:"The customer or user who caused the event."`
	Value   *wire.Number      `json:"value,omitempty" doc:"Amount to add to a counter (default 1). Not allowed with item."`
	Item    wire.NonEmptyID   `json:"item,omitempty" doc:"Item to add to a set."`
}

type eventsResponseJSON struct {
	Accepted   int                 `json:"accepted" doc:"Number of events that this request counted."`
	Duplicates int                 `json:"duplicates" doc:"Number of events that had already been counted."`
	Rejected   int                 `json:"rejected"`
	Results    []quipu.EventResult `json:"results" doc:"One result per event, in order."`
}

// eventsBody decodes a body whose schema is eventsJSON.
type eventsBody struct {
	Events eventList `json:"events"`
}

func (eventsBody) envelope() envelope {
	return envelope{
		remedy:        `send events in a list, as in {"events":[{"id":...}]}`,
		elementFields: []string{"event", "id", "name", "subject", "value", "item", "labels", "time"},
	}
}

// eventList decodes and validates an array of events, one event at a time.
type eventList struct {
	events []usage.Event
	pace   func(i int) error // see httpconn.DecodeTicket.Pace
}

// UnmarshalJSONFrom implements json.UnmarshalerFrom.
func (l *eventList) UnmarshalJSONFrom(d *jsontext.Decoder) error {
	if d.PeekKind() != '[' {
		return quipu.Invalid("events", "must be an array")
	}
	estimate := min(bytes.Count(d.UnreadBuffer(), []byte(`id"`)), limit.BatchOps) // each event has an ID
	l.events = make([]usage.Event, 0, estimate)
	decoder := eventDecoder{times: make([]time.Time, 0, estimate)}
	return eachElement(d, "events", "entries", limit.BatchOps, func(i int) error {
		if err := decoder.UnmarshalJSONFrom(d); err != nil {
			return err
		}
		event, err := decoder.event()
		if err != nil {
			return elementError(err, "events/", "event", i)
		}
		l.events = append(l.events, event)
		return l.pace(i)
	})
}

// parseEvents decodes and validates the body of a request. op represents each event at the decode gate.
func parseEvents(ctx context.Context, gate *httpconn.DecodeGate, body []byte, op *store.Op) ([]usage.Event, error) {
	ticket := gate.Ticket()
	defer ticket.Release()
	var request eventsBody
	request.Events.pace = func(i int) error { return ticket.Pace(ctx, i, op) }
	if err := unmarshal(body, &request); err != nil {
		return nil, err
	}
	if len(request.Events.events) == 0 {
		return nil, quipu.Invalid("events", "must contain at least one event")
	}
	return request.Events.events, nil
}

func (a usageAPI) handlePostEvents(w http.ResponseWriter, r *http.Request) error {
	return a.serveEvents(w, r, auth.TenantWrite, a.events.Record)
}

func (a usageAPI) handleBackfill(w http.ResponseWriter, r *http.Request) error {
	return a.serveEvents(w, r, auth.TenantAdmin, a.events.Backfill)
}

// serveEvents passes the events of a request to record. rule is that of the route.
func (a usageAPI) serveEvents(
	w http.ResponseWriter, r *http.Request, rule auth.Rule,
	record func(ctx context.Context, tenant string, events []usage.Event) ([]usage.Status, error),
) error {
	op, err := opFromPath(r, store.OpAdd)
	if err != nil {
		return err
	}
	_, body, err := readBatchRequest(w, r)
	if err != nil {
		return err
	}
	events, err := parseEvents(r.Context(), a.gate, body, &op)
	if err != nil {
		if errors.Is(err, quipu.ErrInvalid) {
			// The error can quote the body, which must not be logged.
			a.rejected.record(op.Tenant, "", quipu.EventResult{
				Reason: reasonMalformed, Detail: "a whole request failed with status 400",
			})
		}
		return err
	}
	if err := httpconn.AccountOf(r).Reserve(eventOpBytes(len(events))); err != nil {
		return err
	}
	if a.limits.HasRateLimits() {
		if err := a.admit(r, slices.Repeat([]store.Op{op}, len(events))...); err != nil {
			return err
		}
	}
	if err := authorize(r.Context(), rule, op.Tenant); err != nil { // a small request bypasses a.backend
		return err
	}
	ctx, cancel := context.WithTimeout(r.Context(), a.deadline)
	defer cancel()
	statuses, err := record(ctx, op.Tenant, events)
	if err != nil {
		return err
	}
	response := eventsResponseJSON{Results: make([]quipu.EventResult, len(statuses))}
	for i, status := range statuses {
		response.Results[i].Status = quipu.EventStatus(status.String())
		switch status {
		case usage.Accepted:
			response.Accepted++
		case usage.Duplicate:
			response.Duplicates++
		default:
			response.Rejected++
			response.Results[i] = a.rejected.reject(op.Tenant, events[i].Series, status)
		}
	}
	if response.Rejected > 0 {
		// A sender that checks only the status must notice. The body is not a problem, because the other events count.
		return writeStatusJSON(w, r, http.StatusUnprocessableEntity, &response)
	}
	return writeJSON(w, r, &response)
}

// eventOpBytes estimates the memory for the operations of n events. Each has about a dozen, but only those of one
// commit exist at a time.
func eventOpBytes(n int) int {
	const eventBytes, commitBytes = 6 << 10, 8 * limit.BatchBytes
	return min(n*eventBytes, commitBytes)
}

var rejectionDetails = map[usage.Status]string{
	usage.Conflict:     "the name and ID belong to a counted event with another subject, time, label, value or item",
	usage.TooNew:       fmt.Sprintf("the time is more than %.0f hours in the future", limit.EventFuture.Hours()),
	usage.Closed:       "the time is in a closed period; to bill it now, send it with the same ID and a current time",
	usage.Erased:       "the subject was erased after that time, or is still being erased",
	usage.WrongKind:    quipu.ErrWrongKind.Error(),
	usage.Overflow:     quipu.ErrOverflow.Error(),
	usage.TooManyNames: quipu.ErrTooManyNames.Error(),
	usage.Expired:      "the tenant's history of that month has expired, so no report could include the event",
	usage.PastDeadline: "that UTC day accepts no more events of this name, because the IDs of earlier ones may be " +
		"forgotten; compare the day's report with your records, and send any difference as a current event",
}

// rejectedEvents makes rejections visible to the operator, in case their sender ignores its errors.
type rejectedEvents struct {
	counts     map[string]*atomic.Uint64 // by reason; the keys never change
	cfg        *metering.Config
	logger     *slog.Logger
	logLimiter metering.LogLimiter
}

// reasonMalformed counts requests, because decoding stops at the first malformed event.
const reasonMalformed = "malformed"

func newRejectedEvents(cfg *metering.Config, logger *slog.Logger) *rejectedEvents {
	r := &rejectedEvents{counts: make(map[string]*atomic.Uint64), cfg: cfg, logger: logger}
	r.counts[reasonMalformed] = new(atomic.Uint64)
	for _, status := range usage.Rejections() {
		r.counts[status.String()] = new(atomic.Uint64)
	}
	return r
}

// reject records the rejection of an event, and returns its result.
func (r *rejectedEvents) reject(tenant, series string, status usage.Status) quipu.EventResult {
	result := quipu.EventResult{Status: quipu.EventRejected, Reason: status.String(), Detail: rejectionDetails[status]}
	switch status {
	case usage.TooOld:
		result.Detail = fmt.Sprintf("the time is beyond the age limit of %.4g days; an administrator can load older events "+
			"with quipu usage load --backfill", r.cfg.MaxEventAge().Hours()/24)
	case usage.TooOldToBackfill:
		result.Detail = fmt.Sprintf("the time is beyond the age limit of a backfill, which is %.4g days",
			r.cfg.MaxBackfillAge().Hours()/24)
	}
	r.record(tenant, series, result)
	return result
}

// record counts a rejection, and may log it. The log omits the subject and the ID, because an erasure cannot reach it.
func (r *rejectedEvents) record(tenant, series string, result quipu.EventResult) {
	r.counts[result.Reason].Add(1)
	if r.logLimiter.Allow(time.Now(), tenant, result.Reason) {
		name, _, _ := strings.Cut(series, "{")
		r.logger.Warn("events rejected", "tenant", tenant, "name", name, "reason", result.Reason, "detail", result.Detail)
	}
}
