package persist

import (
	"context"
	"time"

	"github.com/quipudb/quipu/clients/go/persist/stream"
)

// exportOwn exports the series of this process that have changed, or all of them. It returns a point for each series,
// with the values that Quipu now has unless it has rejected some. Calls must not overlap.
func (e *Exporter) exportOwn(ctx context.Context, all bool) (points []point, rejected bool, err error) {
	points, now := e.store.snapshot()
	states := make([]stream.State, 0, len(points))
	for _, p := range points {
		if p.isDormant && p.isAcknowledged {
			continue
		}
		states = append(states, stream.State{
			Point: p.exported(), Offered: p.offered.exported(), Recorder: p.series,
			IsAcknowledged: p.isAcknowledged, NeedsRefresh: all,
			// The start time of a dormant series may be hours ago.
			MayBeForgotten: e.failed || p.series.rejected || p.isDormant,
		})
	}
	rejected, err = e.sender.Export(ctx, e.identity.Source, states, now, nil /* sync */)
	if ctx.Err() == nil { // an export that Close interrupts says nothing about Quipu
		e.failed = err != nil
	}
	if err == nil && !rejected {
		e.status.exported.Set(float64(now.UnixMilli()) / 1000)
	}
	return points, rejected, err
}

// send sends up to stream.PointsPerRequest points of another process's file.
func (e *Exporter) send(ctx context.Context, id identity, points []point, at time.Time) (stream.Rejection, error) {
	exported := make([]stream.Point, len(points))
	for i, p := range points {
		exported[i] = p.exported()
	}
	return e.sender.Send(ctx, id.Source, exported, at)
}

func (p point) exported() stream.Point {
	return stream.Point{Description: p.description, Values: p.values.exported()}
}

func (v values) exported() stream.Values { return stream.Values{Sum: v.sum, Counts: v.counts} }

// SetOffered implements [stream.Recorder].
func (s *series) SetOffered(v stream.Values) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.setOffered(values{v.Sum, v.Counts})
}

// SetOutcome implements [stream.Recorder].
func (s *series) SetOutcome(v stream.Values, outcome stream.Outcome) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.rejected = outcome == stream.Rejected
	if outcome == stream.Accepted {
		s.acknowledge(values{v.Sum, v.Counts})
		s.isDormant = false
	}
}
