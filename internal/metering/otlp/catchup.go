package otlp

// A sender that could not reach Quipu for half an hour then reports all requests of that time in one point. Counting
// them in that point's minute would show old errors as current, and multiply the current rate. Such a point is a
// catch-up. It counts in the totals, the hours and the days, but in no minute.

import "time"

const (
	// maxGap is the longest time that a point can cover without being a catch-up.
	maxGap = int64(5 * time.Minute)
	// exportSpan is how far apart the times of one export's points can be. A large export takes several batches, and
	// only the first of them sees the gap.
	exportSpan = int64(time.Second)
)

// pace follows the times of the points of a stream or of a sender.
type pace struct {
	last    int64 // the latest time
	resumed int64 // the time of the latest point that came more than maxGap after the previous one
}

// advance returns the pace after a point with the time t.
func (p pace) advance(t int64) pace {
	if t-p.last > maxGap {
		p.resumed = t
	}
	p.last = max(p.last, t)
	return p
}

// followsGap reports whether a point with the time t is from the first export after a gap.
func (p pace) followsGap(t int64) bool {
	resumed := p.advance(t).resumed
	return max(t-resumed, resumed-t) < exportSpan
}

// isCatchUp reports whether the increments of p cover more than maxGap. Its stream must not be updated yet.
func (p *point) isCatchUp() bool {
	s := p.stream
	switch {
	case s != nil && s.known:
		return s.pace().followsGap(p.time)
	case p.absentAt != 0:
		return p.time-p.absentAt > maxGap
	case p.start == 0 || p.time-p.start <= maxGap:
		return false
	case p.metric.isDelta:
		return true
	}
	// Some SDKs give a new stream the start time of the process. It is newer than the sender's previous export.
	return s.sender.pace.followsGap(p.time)
}

func (s *stream) pace() pace { return pace{last: s.time, resumed: s.resumed} }
