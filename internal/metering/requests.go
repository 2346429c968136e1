package metering

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/naming"
	"github.com/quipudb/quipu/internal/store"
)

// Like any series, the count or sum of a request metric has hours and days. It also counts in the minutes of its
// service; see MinuteSeries. From store.TrafficVersion on, it has two more kinds of history:
//
//   - The hours and days of its service, with the labels of its minutes and OverflowLabel. With these, the figures of a
//     tenant's services cost the same whatever the number of their routes.
//   - Its own minutes, which tell routes and nodes apart. They are packed sums, with a name for each metric and quarter
//     of an hour, a field for each series, and a cell for each minute. The limits on series therefore bound them.
//
// Calendar.TrafficFrom says since when a tenant has both.

const (
	seriesMinutesPrefix = naming.HiddenPrefix + "r/"
	// SeriesMinutesSpan is the time that one name of minutes covers.
	SeriesMinutesSpan = 15 * time.Minute

	// trafficField holds Calendar.TrafficFrom in Unix milliseconds, in naming.CalendarHash.
	trafficField = "traffic"
	// always is the value of trafficField for a tenant that had no history before it.
	always = 1
)

// SeriesMinutesName returns the name of the packed sums with the minutes of a metric's series. start is a multiple of
// SeriesMinutesSpan, and the index of a cell counts the minutes since.
func SeriesMinutesName(metric string, start time.Time) string {
	return seriesMinutesPrefix + metric + "{" + strconv.FormatInt(start.Unix(), 10)
}

// ParseSeriesMinutesName returns the metric in a result of SeriesMinutesName.
func ParseSeriesMinutesName(name string) (metric string, ok bool) {
	rest, ok := strings.CutPrefix(name, seriesMinutesPrefix)
	metric, _, _ = strings.Cut(rest, "{")
	return metric, ok
}

// Service returns the label job in canonical form, such as {job="shop"}, or "" if job is empty.
func Service(job string) string {
	return string(quipu.AppendLabels(nil, []quipu.Label{{Name: JobLabel, Value: job}}))
}

// AppendServiceKey appends the start of the fields that hold the minutes of a result of Service. The labels of a series
// follow it. It is a hash, so another service can have the same.
func AppendServiceKey(dst []byte, service string) []byte {
	const digits, keyBytes = "0123456789abcdef", 8
	hash := xxhash.Sum64String(service)
	for range keyBytes {
		dst, hash = append(dst, digits[hash%16]), hash/16
	}
	return dst
}

// RequestSeries is the count or sum of a request metric.
type RequestSeries struct {
	// Name is the canonical name of the series, and Reduced is the result of MinuteSeries for it.
	Name, Reduced string
	// Service is the result of Service for its job.
	Service string
}

// parseRequestSeries returns the zero value if a canonical series is no RequestSeries at a ledger version.
func parseRequestSeries(series string, version uint64) RequestSeries {
	reduced := MinuteSeries(series, version)
	if reduced == "" {
		return RequestSeries{}
	}
	_, labels, _ := quipu.ParseSeries(reduced)
	return RequestSeries{Name: series, Reduced: reduced, Service: Service(firstValue(labels, JobLabel))}
}

// serviceSeries returns the series whose hours and days include those of s.
func (s *RequestSeries) serviceSeries() string {
	if !strings.Contains(s.Name, OverflowLabel) {
		return s.Reduced
	}
	_, all, _ := quipu.ParseSeries(s.Name)
	metric, labels, _ := quipu.ParseSeries(s.Reduced)
	if firstValue(all, OverflowLabel) != "" {
		labels = append(labels, quipu.Label{Name: OverflowLabel, Value: "true"})
		slices.SortFunc(labels, func(a, b quipu.Label) int { return strings.Compare(a.Name, b.Name) })
	}
	return string(quipu.AppendLabels([]byte(metric), labels))
}

// AddToService adds delta to the hour and the day of a series' service. These sums stop at the end of their range, so
// that one series with absurd values cannot make the others fail.
func (t *Tally) AddToService(s *RequestSeries, at time.Time, delta quipu.Decimal) {
	if t.calendar.TrafficFrom.IsZero() {
		return
	}
	t.moveTo(at)
	series := s.serviceSeries()
	metric, _, _ := strings.Cut(series, "{")
	b := Rollup{Metric: metric, Type: store.TypeCounter, Labels: series[len(metric):], OfService: true}
	for _, b.Step = range RollupSteps(store.TypeCounter) {
		if options := t.saturating[b.Step]; options == nil || options.Expiry != t.options[b.Step].Expiry {
			t.saturating[b.Step] = &store.Options{Expiry: t.options[b.Step].Expiry, Saturate: true}
		}
		t.name = b.appendName(t.name[:0], t.periods[b.Step.Parent()].formatted, t.periods[b.Step].formatted)
		t.addToRollup(t.name, delta, t.saturating[b.Step])
	}
}

// AddToMinutes adds delta to a minute of a series and of its service, unless that minute has expired.
func (t *Tally) AddToMinutes(s *RequestSeries, at time.Time, delta quipu.Decimal) {
	if !t.AddToMinute(s.Reduced, at, delta) || t.calendar.TrafficFrom.IsZero() {
		return
	}
	metric, _, _ := strings.Cut(s.Name, "{")
	start := at.Truncate(SeriesMinutesSpan)
	key := minutesKey{metric, start.Unix()}
	sums := t.minutes[key]
	if sums == nil {
		sums = t.sumsOf(SeriesMinutesName(metric, start), keepUntil(start.Add(SeriesMinutesSpan+limit.MinuteRetention)))
		t.minutes[key] = sums
	}
	t.name = append(AppendServiceKey(t.name[:0], s.Service), s.Name[len(metric):]...)
	t.addCell(sums, t.name, store.Cell{Index: CellIndex(start, at), Value: delta})
}

type minutesKey struct {
	metric string
	start  int64
}

func (c *Calendar) needsTrafficFrom() bool {
	return c.LedgerVersion >= store.TrafficVersion && c.TrafficFrom.IsZero()
}

// startTraffic returns the operation that sets TrafficFrom, and the watches that it needs besides the calendar's.
func (c *Calendar) startTraffic(ctx context.Context, r store.Reader) (store.Op, []store.Watch, error) {
	months, err := ReadOne(ctx, r, store.Op{Kind: store.OpStat, Tenant: c.Tenant, Name: monthsName})
	if err != nil {
		return store.Op{}, nil, err
	}
	if months.Existed {
		return c.SetOp(trafficField, c.Now.UnixMilli()), nil, nil
	}
	noHistory := store.Watch{Tenant: c.Tenant, Name: monthsName, If: store.Precondition{Kind: store.IfAbsent}}
	return c.SetOp(trafficField, always), []store.Watch{noHistory}, nil
}
