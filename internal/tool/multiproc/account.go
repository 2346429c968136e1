//go:build linux

package multiproc

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/quipudb/quipu/clients/go/persist/stream"
)

// account holds the sums that are exported for one tenant, service and node. It is not safe for concurrent use.
type account struct {
	stream.Source
	Series []*series
	// LastStart is the highest start time of any series so far. Each gets a higher one, whatever the clock does. If a
	// series returned with the start time of its forgotten stream, Quipu would take its new counts for old ones.
	LastStart int64

	byKey     map[string]*series // by seriesKey
	refreshed time.Time          // when Quipu last accepted all series
	mustSave  bool               // an offered value has changed since the last save
}

// series is the sum of one counter, histogram or summary over all processes.
type series struct {
	stream.Description
	stream.Values
	Offered        stream.Values // see stream.State
	IsAcknowledged bool          `json:",omitzero"` // Quipu has Values

	account  *account
	accepted time.Time // when Quipu last accepted a point, if no failure has followed
	used     time.Time // when a running process last had the series
}

func (a *account) isValid() bool {
	return !slices.ContainsFunc(a.Series, func(s *series) bool {
		return s == nil || len(s.Counts) != len(s.Bounds)+1 || len(s.Offered.Counts) != len(s.Counts)
	})
}

// complete sets the fields that a file lacks. used is when the service last ran.
func (a *account) complete(used time.Time) {
	a.byKey = make(map[string]*series, len(a.Series))
	for _, s := range a.Series {
		s.account, s.used = a, used
		a.byKey[seriesKey(s.Kind, s.Key(), s.Bounds)] = s
	}
}

func newAccount(source stream.Source) *account {
	return &account{Source: source, byKey: make(map[string]*series)}
}

// isFor reports whether a and source differ only in their instance IDs.
func (a *account) isFor(source stream.Source) bool {
	source.Instance = a.Instance
	return a.Source == source
}

// seriesKey distinguishes histograms with different bounds, because their counts cannot be added.
func seriesKey(kind stream.Kind, key string, bounds []float64) string {
	return fmt.Sprint(kind, " ", key, bounds)
}

// find returns a series, and creates it if necessary. since must precede all that a new series will count.
func (a *account) find(s *sample, bounds []float64, since time.Time) (*series, error) {
	key := seriesKey(s.Kind, s.key, bounds)
	if found := a.byKey[key]; found != nil {
		return found, nil
	}
	if len(a.Series) >= stream.MaxSeries {
		return nil, fmt.Errorf("%s exceeds the limit of %d series: use fewer label values", s.metric, stream.MaxSeries)
	}
	created := &series{Description: s.Description, account: a}
	a.LastStart = max(since.UnixNano()-stream.MaxSeries, a.LastStart+1) // leaves room for the other series
	created.Bounds, created.Start = bounds, a.LastStart
	created.Counts, created.Offered.Counts = make([]uint64, len(bounds)+1), make([]uint64, len(bounds)+1)
	a.Series, a.byKey[key] = append(a.Series, created), created
	return created, nil
}

// forget removes the series that Quipu has, and that were last used before a time. It reports whether there were any.
// If such a series returns, it is a new stream.
func (a *account) forget(before time.Time) bool {
	n := len(a.Series)
	a.Series = slices.DeleteFunc(a.Series, func(s *series) bool {
		isUnused := s.IsAcknowledged && s.used.Before(before)
		if isUnused {
			delete(a.byKey, seriesKey(s.Kind, s.Key(), s.Bounds))
		}
		return isUnused
	})
	return len(a.Series) < n
}

// isExported reports whether Quipu has all counts.
func (a *account) isExported() bool {
	return !slices.ContainsFunc(a.Series, func(s *series) bool { return !s.IsAcknowledged })
}

// export sends the series that have changed. While the service is running, it also sends all series once in a while.
// save makes the account durable, and may be nil.
func (a *account) export(ctx context.Context, e *Exporter, isRunning bool, save func() error) error {
	now := wallTime()
	refresh := isRunning && now.Sub(a.refreshed).Abs() >= stream.RefreshInterval
	var states []stream.State
	for _, s := range a.Series {
		if refresh || !s.IsAcknowledged {
			states = append(states, stream.State{
				Point: stream.Point{Description: &s.Description, Values: s.Values}, Offered: s.Offered, Recorder: s,
				IsAcknowledged: s.IsAcknowledged, NeedsRefresh: refresh,
				MayBeForgotten: !s.IsAcknowledged && now.Sub(s.accepted).Abs() > 2*e.config.Interval,
			})
		}
	}
	_, err := e.sender.Export(ctx, a.Source, states, now, save)
	if err != nil {
		for _, s := range a.Series {
			s.accepted = time.Time{}
		}
		return err
	}
	if refresh {
		a.refreshed = now
	}
	return nil
}

// wallTime omits the monotonic clock, which stands still while the machine is suspended.
func wallTime() time.Time { return time.Now().Round(0) }

// SetOffered implements [stream.Recorder].
func (s *series) SetOffered(v stream.Values) {
	if !s.Offered.Equal(v) {
		s.Offered.Sum, s.Offered.Counts = v.Sum, slices.Clone(v.Counts)
		s.account.mustSave = true
	}
}

// SetOutcome implements [stream.Recorder].
func (s *series) SetOutcome(v stream.Values, outcome stream.Outcome) {
	s.accepted = time.Time{}
	if outcome == stream.Accepted {
		s.accepted, s.IsAcknowledged = wallTime(), s.Equal(v)
	}
}
