package stream

import (
	"context"
	"errors"
	"slices"
	"time"
)

// State is what an exporter knows about a series at the time of an export.
type State struct {
	Point
	// Offered holds the highest values that Quipu may have accepted before. They are 0 for a new series.
	Offered Values
	// IsAcknowledged is true if Quipu has received the values. They are then sent only if NeedsRefresh is true.
	IsAcknowledged, NeedsRefresh bool
	// MayBeForgotten is true unless Quipu is known to remember the stream.
	MayBeForgotten bool
	Recorder       Recorder
}

// Recorder keeps the results of the exports of one series.
type Recorder interface {
	// SetOffered sets the next State.Offered. It must outlast a crash of the process; see [Sender.Export].
	SetOffered(Values)
	// SetOutcome records what has become of the given values.
	SetOutcome(Values, Outcome)
}

// Outcome is what a response shows about one of its request's points.
type Outcome int

// A response does not say which points were rejected. If it rejects only some, all remain Undecided.
const (
	Undecided Outcome = iota
	Accepted
	Rejected
)

// Export sends the series that have changed or need a refresh, with the given time. Calls with the same series must
// not overlap. If sync is not nil, it makes the earlier calls of SetOffered durable, and Export sends nothing higher
// unless it succeeds.
//
// If Quipu has accepted nothing of a stream for hours, it takes the next point for a baseline, and counts only the
// growth after it. For a stream that may be forgotten, Export therefore first repeats the offered values, and sends
// higher ones only when Quipu has answered. If the repeated values become the baseline, all later counts are kept.
//
// The first export of an outage would be lost in this way, because its values count as offered from the moment they are
// sent. A load balancer's error does not show whether they arrived, and the process may die before any answer. So
// Export always repeats at least one point first, to learn that Quipu is reachable.
func (s *Sender) Export(
	ctx context.Context, source Source, states []State, now time.Time, sync func() error,
) (anyRejected bool, err error) {
	var repeated, pending []State
	for _, state := range states {
		if state.MayBeForgotten {
			repeated = append(repeated, state.repeated())
		}
		if state.NeedsRefresh || !state.IsAcknowledged {
			pending = append(pending, state)
		}
	}
	if i := slices.IndexFunc(pending, func(s State) bool { return !s.IsAcknowledged }); i >= 0 && len(repeated) == 0 {
		repeated = append(repeated, pending[i].repeated())
	}
	if _, err := s.offer(ctx, source, repeated, now.Add(-time.Nanosecond), nil /* sync */); err != nil {
		return false, err
	}
	return s.offer(ctx, source, pending, now, sync)
}

// repeated returns s with the values that it had offered.
func (s State) repeated() State {
	s.Values = s.Offered
	return s
}

// offer sends the values of states, and records the results.
//
// Values that count as offered without having been sent are lost if the process dies and Quipu then forgets them. So
// each request is recorded just before it is sent. But a sync is expensive, and with one, all are recorded at once.
func (s *Sender) offer(
	ctx context.Context, source Source, states []State, at time.Time, sync func() error,
) (anyRejected bool, err error) {
	sent, recorded := 0, 0 // each is a number of leading states
	defer func() { withdraw(states[sent:recorded]) }()
	if sync != nil {
		record(states)
		recorded = len(states)
		if err := sync(); err != nil {
			return false, err
		}
	}
	for chunk := range slices.Chunk(states, PointsPerRequest) {
		if sent += len(chunk); sent > recorded {
			record(chunk)
			recorded = sent
		}
		rejection, err := s.offerChunk(ctx, source, chunk, at)
		if err != nil {
			return false, err
		}
		anyRejected = anyRejected || rejection.Points > 0
	}
	return anyRejected, nil
}

// offerChunk sends recorded values in one request. It withdraws them if Quipu has certainly counted none.
func (s *Sender) offerChunk(ctx context.Context, source Source, states []State, at time.Time) (Rejection, error) {
	points := make([]Point, len(states))
	for i, state := range states {
		points[i] = state.Point
	}
	rejection, err := s.Send(ctx, source, points, at)
	outcome := Undecided
	switch {
	case err == nil && rejection.Points == 0:
		outcome = Accepted
	case rejection.Points == len(states):
		outcome = Rejected
	}
	if notApplied := err != nil && !errors.As(err, new(unknownError)); notApplied || outcome == Rejected {
		withdraw(states)
	}
	for _, state := range states {
		state.Recorder.SetOutcome(state.Values, outcome)
	}
	s.Reporter.ReportRejection(rejection)
	return rejection, err
}

func record(states []State) {
	for _, state := range states {
		state.Recorder.SetOffered(state.Values)
	}
}

func withdraw(states []State) {
	for _, state := range states {
		state.Recorder.SetOffered(state.Offered)
	}
}
