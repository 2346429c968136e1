package otlp

import (
	"context"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/limit"
)

// series is the state of a name that holds a total.
type series struct {
	name  string
	kind  quipu.NameKind
	value quipu.Decimal
}

// seriesTable holds the series that a batch may write, and the tenant's capacity for new series.
type seriesTable struct {
	series map[string]*series
	unread []*series
	// size is the tenant's number of names. It is read only if a series is missing. Ordinary series are created up to
	// maxRegular names, and overflow series up to maxOverflow.
	size, maxRegular, maxOverflow int64

	targets []*series // a buffer for one point
}

// lookup returns the named series, and schedules a read if it is not in the table.
func (t *seriesTable) lookup(name string) *series {
	s := t.series[name]
	if s == nil {
		s = &series{name: name}
		t.series[name], t.unread = s, append(t.unread, s)
	}
	return s
}

// resolve sets t.targets to the series of each sample of p, or to its overflow series. The element of a sample
// without a value is nil. It returns the number of series that do not exist.
func (t *seriesTable) resolve(p *point, overflow bool) (missing int64) {
	t.targets = t.targets[:0]
	for i := range p.samples {
		var s *series
		if p.has(i) {
			name := p.samples[i].name
			if overflow {
				name = string(p.metric.appendOverflowName(nil, &p.samples[i]))
			}
			if s = t.lookup(name); s.kind == quipu.KindNone {
				missing++
			}
		}
		t.targets = append(t.targets, s)
	}
	return missing
}

// readWithSeries reads the unread series together with ops, and returns the results of ops.
func (b *batch) readWithSeries(ctx context.Context, ops []quipu.Op) ([]quipu.Result, error) {
	first := len(ops)
	for _, s := range b.unread {
		ops = append(ops, quipu.Op{Kind: quipu.KindStat, Tenant: b.tenant, Name: s.name})
	}
	results := make([]quipu.Result, len(ops))
	if err := b.cfg.Backend.Read(ctx, ops, results); err != nil {
		return nil, err
	}
	for i := range results {
		if err := results[i].Err(); err != nil {
			return nil, err
		}
	}
	for i, s := range b.unread {
		s.kind, s.value = results[first+i].Kind, results[first+i].Decimal()
	}
	b.unread = nil
	return results[:first], nil
}

// readCapacity finds out how many series the batch may create. If that may not be enough, it reads the overflow series.
func (b *batch) readCapacity(ctx context.Context) (err error) {
	var missing int64
	for _, s := range b.series {
		if s.kind == quipu.KindNone {
			missing++
		}
	}
	if missing == 0 {
		return nil
	}
	if b.size, err = b.cfg.Backend.Size(ctx, b.tenant); err != nil {
		return err
	}
	b.maxRegular, b.maxOverflow = seriesLimits(b.cfg.Metering.OTLP.MaxSeries.Or(b.tenant, limit.OTLPSeries), b.cfg.Limits.MaxNamesOf(b.tenant))
	if b.size+missing <= b.maxRegular {
		return nil
	}
	for i := range b.points {
		if p := &b.points[i]; b.resolve(p, false) > 0 {
			b.resolve(p, true)
		}
	}
	if len(b.unread) > 0 {
		_, err = b.readWithSeries(ctx, nil)
	}
	return err
}

// seriesLimits returns the numbers of names up to which a tenant gets new ordinary series and new overflow series.
// Overflow series need a limit too, because a sender can invent metric names and bucket bounds. maxNames is 0 or the
// limit that the store enforces, a tenth of which is left for overflow series.
func seriesLimits(maxSeries, maxNames int64) (regular, overflow int64) {
	const minOverflowSeries = 1000
	regular = maxSeries
	overflow = max(regular, regular+max(regular/10, minOverflowSeries)) // the sum wraps if there is no limit
	if maxNames > 0 {
		return min(regular, maxNames-max(maxNames/10, 1)), min(overflow, maxNames)
	}
	return regular, overflow
}

// addIncrements adds b.changes to the series of p, or else to its overflow series. It returns Accepted, or a
// rejection after changing nothing.
func (b *batch) addIncrements(p *point) Outcome {
	overflow := p.tooLong
	missing := b.resolve(p, false)
	if missing > 0 && b.size+missing > b.maxRegular && !overflow {
		overflow, missing = true, b.resolve(p, true)
	}
	if missing > 0 && b.size+missing > b.maxOverflow {
		return SeriesLimit
	}
	for i, s := range b.targets {
		if s == nil {
			continue
		}
		wrongKind := s.kind != quipu.KindNone && s.kind != quipu.KindCounter
		if _, ok := s.value.Add(b.changes[i].increment); !ok || wrongKind || b.full[s.name] {
			return Conflict
		}
	}
	b.size, p.overflowed = b.size+missing, overflow
	if missing == 0 && !hasIncrement(b.changes) {
		return Accepted
	}
	// All series of a histogram are written, even with 0, so that they appear and become idle together.
	for i, s := range b.targets {
		if s == nil {
			continue
		}
		increment := b.changes[i].increment
		s.kind = quipu.KindCounter
		s.value, _ = s.value.Add(increment)
		b.tally.Add(s.name, increment)
		if p.metric.isSum && increment.Sign() != 0 {
			b.tally.AddHistory(s.name, time.Unix(0, p.time), increment)
		}
	}
	return Accepted
}
