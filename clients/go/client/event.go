package client

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"unicode/utf8"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/clients/go/transport"
)

// EventResult is the result of one event.
type EventResult struct {
	// Err is nil if the event has been counted.
	Err error
	ID  string
	// Duplicate is true if the event had already been counted, possibly by an earlier attempt of the same call.
	Duplicate bool
}

// EventError reports that a server rejected an event, so the call did not count it. It matches
// [quipu.ErrEventRejected].
type EventError struct {
	// Index is the position of Event among the events of the call.
	Index int
	Event quipu.Event
	// Reason is "conflict" if the ID belongs to an event with different content. The other reasons are
	// "too-old", "too-new", "closed", "erased", "wrong-kind", "overflow" and "too-many-names". For an event of a consume
	// or a settlement, it can also be "duplicate": the event had already been counted.
	Reason string
	Detail string
}

func (e *EventError) Error() string {
	return fmt.Sprintf("event %q was rejected (%s): %s", e.Event.ID, e.Reason, e.Detail)
}

// Is reports whether target is [quipu.ErrEventRejected].
func (e *EventError) Is(target error) bool { return quipu.ErrEventRejected.Is(target) }

// SendEvents counts up to [MaxBatchOps] events, each at most once. If any event is malformed, none
// is counted and the error matches [quipu.ErrInvalid].
//
// It always returns one result for each event. It also returns an error unless all were counted: an [*EventError] for a
// rejection, or a [*BatchError] if other events were or may have been counted.
func (c *Client) SendEvents(ctx context.Context, events ...quipu.Event) ([]EventResult, error) {
	return c.sendEvents(ctx, "events", events)
}

// BackfillEvents is like [Client.SendEvents], but accepts events that are as old as the servers' daily retention. It
// needs the admin permission, and a time for each event.
func (c *Client) BackfillEvents(ctx context.Context, events ...quipu.Event) ([]EventResult, error) {
	return c.sendEvents(ctx, "backfill", events)
}

func (c *Client) sendEvents(ctx context.Context, route string, events []quipu.Event) ([]EventResult, error) {
	if len(events) == 0 {
		return nil, nil
	}
	results := make([]EventResult, len(events))
	b := c.sharedBatch(route, "events")
	for i, event := range events {
		event.ID = c.idOrNew(event.ID)
		body, err := encodeEvent(i, event)
		if err != nil {
			return slices.Repeat([]EventResult{{Err: err}}, len(events)), err
		}
		results[i].ID = event.ID
		decode := func(payload []byte) error { return results[i].decode(payload, i, &events[i]) }
		b.Entries = append(b.Entries, transport.Entry{Body: body, IsWrite: true, ID: event.ID, Decode: decode})
	}
	err := c.sendBatch(ctx, b)
	for i := range results {
		results[i].Err = b.Entries[i].Err
	}
	return results, err
}

// encodeEvent encodes the event at the given index of a call. Its error names the field as a server would.
func encodeEvent(index int, event quipu.Event) ([]byte, error) {
	if err := checkEvent(&event); err != nil {
		err.Field = fmt.Sprintf("events/%d/%s", index, err.Field)
		err.Message = fmt.Sprintf("event %d: %s", index, err.Message)
		return nil, err
	}
	event.Time = event.Time.UTC() // RFC 3339 cannot express every offset
	return encode(event)
}

// checkEvent rejects an empty text, and one that JSON would change. Other checks are left to the server.
func checkEvent(event *quipu.Event) *quipu.Error {
	const optional = "leave it nil for an event without one"
	for _, f := range []struct {
		name    string
		text    *string
		ifEmpty string
	}{
		{"id", &event.ID, "give the event an ID that is the same in every retry of the call"},
		{"name", &event.Name, "give the name of a counter or set"},
		{"subject", event.Subject, optional},
		{"item", event.Item, optional},
	} {
		switch {
		case f.text == nil:
		case *f.text == "":
			return quipu.Invalid(f.name, "is empty: %s", f.ifEmpty)
		case !utf8.ValidString(*f.text):
			return quipu.Invalid(f.name, "%.64q is not valid UTF-8", *f.text)
		}
	}
	for _, value := range event.Labels {
		if !utf8.ValidString(value) {
			return quipu.Invalid("labels", "have the value %.64q, which is not valid UTF-8", value)
		}
	}
	return nil
}

// decode decodes the result of the event at the given index of a call.
func (r *EventResult) decode(payload []byte, index int, event *quipu.Event) error {
	var j quipu.EventResult
	switch err := json.Unmarshal(payload, &j); {
	case err == nil && j.Status == quipu.EventRejected:
		rejection := &EventError{Index: index, Event: *event, Reason: j.Reason, Detail: j.Detail}
		rejection.Event.ID = r.ID // it may have been generated
		return rejection
	case err == nil && j.Counted():
		r.Duplicate = j.Status == quipu.EventDuplicate
		return nil
	}
	return transport.ErrMalformed
}
