package otlp

// Most Prometheus clients create a series with its first increment, and do not say when. The first errors of a service
// then arrive as a stream without a start time whose value is already 40. Is it new, or has Quipu not seen it before?
//
// It is new if an earlier scrape of its target lacked it. That needs proof, because a Collector can split, filter and
// rename what it has scraped:
//
//   - Both scrapes are complete: one message has up = 1, and as many samples as the receiver says it has passed on.
//   - The later scrape has every stream of the earlier one. Otherwise the stream may be a renamed one.
//   - Relabeling has dropped equally many samples from both. Otherwise a filter may have been lifted.
//
// This file compares scrapes. target.go stores the result, and says which streams may use it.

import (
	"encoding/binary"
	"math"
	"slices"
	"time"

	"go.opentelemetry.io/collector/pdata/pmetric"

	"github.com/quipudb/quipu/internal/limit"
)

// streamHash is the start of a stream's ID. A collision can hide a new stream, which then gets a baseline.
type streamHash = uint32

// census lists the streams of a complete scrape. The zero value stands for no scrape.
type census struct {
	time    int64
	dropped int64 // the number of samples that relabeling has removed
	// The streams are in two sorted lists. Those in pending are new, and their first points may not be committed yet.
	settled, pending []streamHash
	// absentAt is the time of a scrape that lacked all pending streams, or 0 if there are none.
	absentAt int64
}

// censusRefresh is how far the time of a stored census may lag if the streams do not change. It saves most scrapes a
// write. It is far below maxGap, so that the lag does not make a first point look like a catch-up.
const censusRefresh = int64(time.Minute)

// advance returns the census that follows c after a scrape, which has no pending streams.
func (c census) advance(scrape census) census {
	if scrape.time <= c.time {
		return c
	}
	added := without(without(scrape.settled, c.settled), c.pending)
	vanished := len(c.settled)+len(c.pending)+len(added) > len(scrape.settled)
	switch {
	case c.time == 0 || vanished || scrape.dropped != c.dropped:
		return scrape
	case len(added) > 0:
		if len(c.pending) == 0 {
			c.absentAt = c.time
		}
		c.pending = merge(c.pending, added)
	case scrape.time-c.time < censusRefresh:
		return c
	}
	c.time = scrape.time
	return c
}

// settle returns c after points of the given streams have been committed.
func (c census) settle(streams []streamHash) census {
	c.settled = merge(c.settled, intersect(c.pending, streams))
	if c.pending = without(c.pending, streams); len(c.pending) == 0 {
		c.absentAt = 0
	}
	return c
}

// The following functions take sorted lists without duplicates, and do not modify them.

func contains(list []streamHash, h streamHash) bool {
	_, found := slices.BinarySearch(list, h)
	return found
}

func without(a, b []streamHash) []streamHash {
	return slices.DeleteFunc(slices.Clone(a), func(h streamHash) bool { return contains(b, h) })
}

func intersect(a, b []streamHash) (both []streamHash) {
	for _, h := range a {
		if contains(b, h) {
			both = append(both, h)
		}
	}
	return both
}

func merge(a, b []streamHash) []streamHash {
	all := slices.Concat(a, b)
	slices.Sort(all)
	return slices.Compact(all)
}

// censusHeader starts a packed census. The settled and the pending streams follow. All numbers are big-endian.
type censusHeader struct {
	Time, Dropped, AbsentAt int64
	Settled, Pending        uint16
}

func (c census) pack() string {
	header := censusHeader{c.time, c.dropped, c.absentAt, uint16(len(c.settled)), uint16(len(c.pending))}
	data, _ := binary.Append(nil, binary.BigEndian, header) // fails only for a type without a fixed size
	data, _ = binary.Append(data, binary.BigEndian, slices.Concat(c.settled, c.pending))
	return string(data)
}

// unpackCensus is the reverse of census.pack. For any other data it returns the zero census, which proves nothing.
func unpackCensus(packed string) census {
	var h censusHeader
	data := []byte(packed)
	n, err := binary.Decode(data, binary.BigEndian, &h)
	count := int(h.Settled) + int(h.Pending)
	if err != nil || count > limit.OTLPTargetStreams {
		return census{}
	}
	streams := make([]streamHash, count)
	if m, err := binary.Decode(data[n:], binary.BigEndian, streams); err != nil || n+m != len(data) {
		return census{}
	}
	return census{
		time: h.Time, dropped: h.Dropped, absentAt: h.AbsentAt, settled: streams[:h.Settled], pending: streams[h.Settled:],
	}
}

// The Prometheus receiver adds these gauges to each scrape.
const upGauge, scrapedGauge, passedGauge = "up", "scrape_samples_scraped", "scrape_samples_post_metric_relabeling"

var scrapeReport = []string{upGauge, scrapedGauge, passedGauge, "scrape_duration_seconds", "scrape_series_added"}

// completeScrape returns the census of a message, without its streams. ok is false unless it is one complete scrape.
func completeScrape(message pmetric.ResourceMetrics) (c census, ok bool) {
	report, samples := make(map[string]float64), 0
	for _, scope := range message.ScopeMetrics().All() {
		for _, data := range scope.Metrics().All() {
			for i := range pointCount(data) {
				h := headerAt(data, i)
				if h.time == 0 || h.time > math.MaxInt64 || c.time != 0 && c.time != int64(h.time) {
					return census{}, false
				}
				c.time = int64(h.time)
				switch _, seen := report[data.Name()]; {
				case h.flags.NoRecordedValue(): // it marks a series that has vanished
				case !seen && data.Type() == pmetric.MetricTypeGauge && slices.Contains(scrapeReport, data.Name()):
					report[data.Name()] = data.Gauge().DataPoints().At(i).DoubleValue()
				default:
					samples += scrapedSamples(data, i)
				}
			}
		}
	}
	dropped := report[scrapedGauge] - report[passedGauge]
	isCount := dropped >= 0 && dropped <= math.MaxInt32
	if len(report) < len(scrapeReport) || report[upGauge] != 1 || report[passedGauge] != float64(samples) || !isCount {
		return census{}, false
	}
	c.dropped = int64(dropped)
	return c, true
}

// scrapedSamples returns the number of samples from which the receiver has built the point at position i.
func scrapedSamples(data pmetric.Metric, i int) int {
	const countAndSum = 2
	switch data.Type() {
	case pmetric.MetricTypeHistogram:
		return countAndSum + data.Histogram().DataPoints().At(i).BucketCounts().Len()
	case pmetric.MetricTypeSummary:
		return countAndSum + data.Summary().DataPoints().At(i).QuantileValues().Len()
	}
	return 1
}
