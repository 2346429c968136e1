package traffic

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/metering/usage"
)

// reading is what one metric says about one service in one period.
//
// If the service also sends the metric's counter, the requests are those of the counter. The histogram then supplies
// only the latency, because it often has no status.
type reading struct {
	tally
	metric      *metering.RequestMetric
	start, end  time.Time
	fromCounter bool
}

// countedIn returns the name of the metric that supplies the requests of r.
func (r *reading) countedIn() string {
	if r.fromCounter {
		return r.metric.Counter
	}
	return r.metric.Histogram
}

// readings has the readings that have requests, by service. They are sorted by time, and then by preference.
type readings map[serviceKey][]*reading

func sortReadings(all []*reading) {
	slices.SortFunc(all, func(a, b *reading) int {
		return cmp.Or(a.start.Compare(b.start), comparePreference(a.metric, b.metric))
	})
}

func comparePreference(a, b *metering.RequestMetric) int {
	return slices.Index(metering.RequestMetrics, a) - slices.Index(metering.RequestMetrics, b)
}

// detail says how much of a metric to read.
type detail int

const (
	counts detail = iota
	durations
	percentiles // only minutes and hours have them
)

// read returns the readings of the selected services in a range.
func (b *builder) read(ctx context.Context, r usage.Range, d detail) (readings, error) {
	all := make(readings)
	for _, m := range b.metrics {
		if err := b.readMetric(ctx, all, m, r, d); err != nil {
			return nil, err
		}
	}
	for _, own := range all {
		sortReadings(own)
	}
	return all, nil
}

// readMetric adds the readings of one metric to all.
func (b *builder) readMetric(
	ctx context.Context, all readings, m *metering.RequestMetric, r usage.Range, d detail,
) error {
	type key struct {
		job   string
		start int64
	}
	histograms, counters := make(map[key]*tally), make(map[key]*tally)
	scanCounts := func(metric string, tallies map[key]*tally) error {
		return b.scanServices(ctx, metric, r, b.describing(m, b.query.job,
			func(start time.Time, series *metering.Requests, n quipu.Decimal) (err error) {
				k := key{series.Job, start.Unix()}
				if tallies[k] == nil {
					tallies[k], err = new(tally), b.use(readingBytes+len(k.job))
				}
				tallies[k].count(series, n, minuteIf(r.Step, start))
				return err
			}))
	}
	err := scanCounts(m.Count(), histograms)
	if err == nil && m.Counter != "" {
		err = scanCounts(m.Counter, counters)
	}
	if err == nil && d >= durations && len(histograms) > 0 {
		err = b.scanServices(ctx, m.Sum(), r, b.describing(m, b.query.job,
			func(start time.Time, series *metering.Requests, sum quipu.Decimal) error {
				if t := histograms[key{series.Job, start.Unix()}]; t != nil {
					t.addDurations(m, sum)
				}
				return nil
			}))
	}
	if err == nil && d == percentiles && len(histograms) > 0 {
		err = b.scanBuckets(ctx, m, r, func(job string, start time.Time) *tally { return histograms[key{job, start.Unix()}] })
	}
	if err != nil {
		return err
	}

	keys := maps.Clone(histograms)
	maps.Copy(keys, counters)
	for k := range keys {
		own := combine(cmp.Or(counters[k], new(tally)), cmp.Or(histograms[k], new(tally)))
		own.metric = m
		own.start, own.end = r.Step.Period(time.Unix(k.start, 0), b.Location)
		if service := (serviceKey{k.job, m.Protocol}); own.requests.Sign() != 0 {
			all[service] = append(all[service], own)
		}
	}
	return nil
}

// minuteIf returns start if it is that of a minute, and otherwise zero.
func minuteIf(step metering.Step, start time.Time) time.Time {
	if step == metering.Minute {
		return start
	}
	return time.Time{}
}

func combine(counter, histogram *tally) *reading {
	r := &reading{tally: *histogram, fromCounter: counter.requests.Sign() > 0}
	if r.fromCounter {
		r.tally = *counter
	}
	r.observed, r.ms, r.buckets = histogram.requests.Float64(), histogram.ms, histogram.buckets
	if r.ms != 0 { // a histogram need not have a sum
		r.timed = r.observed
	}
	return r
}

// scanBuckets adds the buckets of a metric to the results of tallyOf that are not nil.
func (b *builder) scanBuckets(
	ctx context.Context, m *metering.RequestMetric, r usage.Range, tallyOf func(job string, start time.Time) *tally,
) error {
	type series struct {
		job string
		bucket
	}
	parse := func(labels []quipu.Label) (s series, ok bool) {
		values := make(map[string]string)
		for _, l := range labels {
			values[l.Name] = l.Value
		}
		s.job = values[metering.JobLabel]
		s.bucket, ok = parseBucket(m, values[metering.BoundLabel], values[metering.AboveLabel])
		return s, ok
	}
	return b.Scan(ctx, usage.Selection{Range: r, Metric: m.Buckets()},
		parsing(b.query.job, parse, func(start time.Time, s series, n quipu.Decimal) error {
			t := tallyOf(s.job, start)
			if t == nil {
				return nil
			}
			s.requests = n.Float64()
			t.buckets = append(t.buckets, s.bucket)
			return b.use(entryBytes) // the sums of its service, its period and the total have copies
		}))
}

// readRange returns the readings of b.span.
func (b *builder) readRange(ctx context.Context) (readings, error) {
	d := percentiles
	if b.span.Step == metering.Day {
		d = durations
	}
	all, err := b.read(ctx, b.span, d)
	if err == nil && b.span.Step != metering.Minute {
		err = b.confirmDisputes(ctx, all, d)
	}
	if err == nil && b.span.Step == metering.Day {
		err = b.splitTransitions(ctx, all)
	}
	return all, err
}

// confirmDisputes reads the current period again where metrics disagree, because an export may have arrived between
// their scans.
func (b *builder) confirmDisputes(ctx context.Context, all readings, d detail) error {
	r := usage.Range{Step: b.span.Step}
	r.From, r.To = r.Step.Period(b.Now, b.Location)
	var disputed []serviceKey
	for key, own := range all {
		for _, p := range periodsOf(own) {
			if p[0].start.Equal(r.From) && slices.ContainsFunc(p, func(o *reading) bool { return !o.agrees(&p[0].tally) }) {
				disputed = append(disputed, key)
			}
		}
	}
	return b.readAgain(ctx, all, disputed, r, d)
}

// splitTransitions replaces the last days on which a service may have changed its metric by their hours, so that both
// parts of such a day count.
func (b *builder) splitTransitions(ctx context.Context, all readings) error {
	services := make(map[int64][]serviceKey) // by day
	for key, own := range all {
		for _, day := range findTransitions(own) {
			services[day.Unix()] = append(services[day.Unix()], key)
		}
	}
	const maxDays = 3 // the hours of one day cost about as much as the days of a month
	days := slices.Sorted(maps.Keys(services))
	for _, day := range days[max(len(days)-maxDays, 0):] {
		r := usage.Range{Step: metering.Hour}
		r.From, r.To = metering.Day.Period(time.Unix(day, 0), b.Location)
		// If its hours have expired, the day stays whole.
		if err := b.readAgain(ctx, all, services[day], r, durations); err != nil && !errors.Is(err, quipu.ErrInvalid) {
			return err
		}
	}
	return nil
}

// readAgain replaces the readings that some services have in a range.
func (b *builder) readAgain(ctx context.Context, all readings, services []serviceKey, r usage.Range, d detail) error {
	if len(services) == 0 {
		return nil
	}
	fresh, err := b.read(ctx, r, d)
	if err != nil {
		return err
	}
	for _, key := range services {
		others := slices.DeleteFunc(all[key], func(old *reading) bool { return old.start.Equal(r.From) })
		all[key] = append(others, fresh[key]...)
		sortReadings(all[key])
	}
	return nil
}
