package client

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"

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

// EventError reports that a server rejected an event, so the call did not count it.
type EventError struct {
	ID string
	// Reason is "conflict" if the ID belongs to an event with different content. The other reasons are
	// "too-old", "too-new", "closed", "erased", "wrong-kind", "overflow" and "too-many-names".
	Reason string
	Detail string
}

func (e *EventError) Error() string {
	return fmt.Sprintf("event %q was rejected (%s): %s", e.ID, e.Reason, e.Detail)
}

// SendEvents counts up to [MaxBatchOps] events, each at most once. If any event is malformed, none
// is counted and the error matches [quipu.ErrInvalid].
//
// It always returns one result for each event. It also returns an error unless all were counted: an [*EventError] for a
// rejection, or a [*BatchError] if other events were or may have been counted.
func (c *Client) SendEvents(ctx context.Context, events ...quipu.Event) ([]EventResult, error) {
	if len(events) == 0 {
		return nil, nil
	}
	results := make([]EventResult, len(events))
	b := c.sharedBatch("events", "events")
	for i, event := range events {
		event.ID = c.idOrNew(event.ID)
		event.Time = event.Time.UTC() // RFC 3339 cannot express every offset
		body, err := encodeEvent(event)
		if err != nil {
			err = fmt.Errorf("event %d: %w", i, err)
			return slices.Repeat([]EventResult{{Err: err}}, len(events)), err
		}
		results[i].ID = event.ID
		b.Entries = append(b.Entries, transport.Entry{Body: body, IsWrite: true, ID: event.ID, Decode: results[i].decode})
	}
	err := c.sendBatch(ctx, b)
	for i := range results {
		results[i].Err = b.Entries[i].Err
	}
	return results, err
}

func encodeEvent(event quipu.Event) ([]byte, error) {
	texts := slices.AppendSeq([]string{event.ID, event.Name}, maps.Values(event.Labels))
	for _, optional := range []struct {
		field string
		text  *string
	}{{"subject", event.Subject}, {"item", event.Item}} {
		if optional.text == nil {
			continue
		}
		if *optional.text == "" {
			return nil, quipu.Invalid(optional.field, "is empty: leave it nil for an event without one")
		}
		texts = append(texts, *optional.text)
	}
	return encode(event, texts...)
}

func (r *EventResult) decode(payload []byte) error {
	var j quipu.EventResult
	switch err := json.Unmarshal(payload, &j); {
	case err == nil && j.Status == quipu.EventRejected:
		return &EventError{ID: r.ID, Reason: j.Reason, Detail: j.Detail}
	case err == nil && j.Counted():
		r.Duplicate = j.Status == quipu.EventDuplicate
		return nil
	}
	return transport.ErrMalformed
}
