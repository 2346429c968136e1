package otlp

import (
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/metering"
)

// hasHistory reports whether the series of the sample at position i has rollups. Buckets have none, because they would
// multiply the cost of a histogram. Those of a request metric share the rollups of their service; see bucketIncrements.
func hasHistory(i int) bool { return i < firstBucketSample }

// rollupsPerSeries is the number of rollups that an increment changes: an hour and a day.
const rollupsPerSeries = 2

// maxRateSkew is how far a point's time may be from log time without a warning. The current rates of
// the Services page cover five minutes, so a larger skew can hide an outage from them.
const maxRateSkew = 3 * time.Minute

// addHistory adds b.changes to the rollups of p, whose increments have gone to the destination d.
func (b *batch) addHistory(p *point, d destination) {
	// A sender cannot correct a rejected point, so it counts in the first open hour.
	at := time.Unix(0, p.time)
	if at.Before(b.calendar.ClosedBefore) {
		at = b.calendar.ClosedBefore
	}
	for i := 0; i < len(p.samples) && hasHistory(i); i++ {
		s, increment := &p.samples[i], b.changes[i].increment
		if increment.Sign() == 0 {
			continue
		}
		b.tally.AddHistory(p.seriesName(s, d), at, increment)
		if p.metric.convention == nil {
			continue
		}
		series := p.requestSeries(s, d)
		b.tally.AddToService(&series, at, increment)
		if !p.catchUp {
			b.tally.AddToMinutes(&series, at, increment)
		}
	}
	if p.metric.convention == nil {
		return
	}
	p.warnings[ClockSkew] = hasIncrement(b.changes) && time.Duration(b.now-p.time).Abs() > maxRateSkew
	if d == metricOverflow && p.service != "" { // the point has lost its service
		return
	}
	b.services[p.service].hasRequests = true
	b.bucketIncrements(p, func(series string, n int64) {
		b.tally.AddToHour(series, at, quipu.Int(n))
		if !p.catchUp {
			b.tally.AddToMinute(series, at, quipu.Int(n))
		}
	})
}

// requestSeries describes the series of s at a destination, without parsing its name.
func (p *point) requestSeries(s *sample, d destination) metering.RequestSeries {
	name := p.seriesName(s, d)
	if d == metricOverflow {
		return metering.RequestSeries{Name: name, Reduced: p.metric.name + s.suffix}
	}
	return metering.RequestSeries{Name: name, Reduced: p.metric.name + s.suffix + p.minuteLabels, Service: p.service}
}

// bucketIncrements calls add for each bucket of a request metric that has new observations in b.changes. n is the
// number of those in that bucket alone. Unlike cumulative counts, these numbers can be added up across senders
// that have different bounds: each observation is then still at most the bound under which it counts.
func (b *batch) bucketIncrements(p *point, add func(series string, n int64)) {
	if p.invalidBuckets || bucketHistoryBytes(b.tenant, p) == 0 {
		return
	}
	cumulative := func(s *sample) int64 {
		if s.source == noSource {
			return 0
		}
		return b.changes[s.source].increment.Floor()
	}
	// The outputs have only the bounds of the metric's union, which limits the number of rollups.
	buckets := p.outputs[firstBucketSample:]
	remaining := b.changes[countSample].increment.Floor()
	for i := len(buckets) - 1; i >= 0 && remaining > 0; i-- {
		// A scrape reads the buckets at different moments, so a lower one can have grown more.
		var below int64
		if i > 0 {
			below = min(cumulative(&buckets[i-1]), remaining)
		}
		if below < remaining {
			add(p.bucketSeries(i), remaining-below)
		}
		remaining = below
	}
}

// bucketSeries returns the series whose rollups count the observations in the i-th bucket of p.outputs.
func (p *point) bucketSeries(i int) string {
	buckets, above := p.outputs[firstBucketSample:], ""
	if i == len(buckets)-1 { // its observations exceed the last bound of p, and so every bound before that one
		last := p.samples[len(p.samples)-2].bound
		for _, s := range buckets {
			if s.bound <= last {
				above = s.le
			}
		}
	}
	return metering.BucketSeries(p.metric.name, p.service, buckets[i].le, above)
}

// bucketHistoryBytes bounds the encoded size of the operations on the rollups of the buckets of p. It is 0 if
// p has no such rollups.
func bucketHistoryBytes(tenant string, p *point) int {
	buckets := len(p.samples) - firstBucketSample
	if p.metric.convention == nil || buckets < 2 { // a single bucket has no bound
		return 0
	}
	const boundBytes = 56 // the suffix and the label le
	size := (2*buckets + 1) * (withOptions + len(tenant) + len(p.metric.name) + len(p.service) + boundBytes + longerName)
	// With hundreds of buckets and very long names, the point might not fit in a group. Its counts matter more.
	const otherOps = 32
	if size+(maxSamples+otherOps)*(withOptions+len(tenant)+quipu.MaxNameBytes+longerName) > groupBytes {
		return 0
	}
	return size
}

// serviceHistoryBytes bounds the encoded size of the operations on the minutes, hours and days of the service and
// status of the last of points. It is 0 if a recent point has the same ones, which is usual because there are few
// statuses.
func serviceHistoryBytes(tenant string, points []point) int {
	const recent = 16
	p := &points[len(points)-1]
	if p.metric.convention == nil {
		return 0
	}
	for i := max(len(points)-1-recent, 0); i < len(points)-1; i++ {
		if o := &points[i]; o.metric == p.metric && o.minuteLabels == p.minuteLabels &&
			o.time/int64(time.Minute) == p.time/int64(time.Minute) {
			return 0
		}
	}
	// The points that share them can have any destination. One more operation holds the minutes of their series.
	const ops = firstBucketSample * (int(destinationCount)*(rollupsPerSeries+1) + 1)
	return ops * (withOptions + len(tenant) + len(p.metric.name) + len(countSuffix) + len(p.minuteLabels) + 2*longerName)
}

// anySeries follows a metric in batch.full if the minutes of one of its series are full. The commit does not say which.
// It takes huge negative sums, because the series' hour is otherwise full first.
const anySeries = "{*}"

// hasFullRollup reports whether a commit has failed because a rollup that p changes would exceed 64 bits.
func (b *batch) hasFullRollup(p *point, d destination) (full bool) {
	if len(b.full) == 0 {
		return false
	}
	for i := 0; i < len(p.samples) && hasHistory(i); i++ {
		s := &p.samples[i]
		if p.has(i) {
			full = full || b.full[p.seriesName(s, d)] || b.full[p.metric.name+s.suffix+anySeries] ||
				p.metric.convention != nil && b.full[p.requestSeries(s, d).Reduced]
		}
	}
	b.bucketIncrements(p, func(series string, _ int64) { full = full || b.full[series] })
	return full
}
