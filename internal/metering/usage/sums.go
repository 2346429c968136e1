package usage

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/store"
)

// This file reads the packed sums of subjects; see metering.SumsName. They are sorted by series and
// then by time, but rows are sorted by time first. So a report collects what one subject has in one
// span as parts of rows, and sorts those.

// part is a contribution to a row of the current subject.
type part struct {
	period int // an index of fieldIterator.periods
	labels string
	value  quipu.Decimal
}

func (p *part) bytes() int { return entryBytes + len(p.labels) }

func compareParts(x, y part) int {
	if x.period != y.period {
		return x.period - y.period
	}
	return strings.Compare(x.labels, y.labels)
}

// fieldIterator reads the packed sums of one span.
type fieldIterator struct {
	pager
	periods   []cellPeriod // the report's periods that overlap the span
	firstCell uint16
	// whole is true if all cells of a field count in one row, so that they need not be decoded.
	whole bool
	// cutoff, if not nil, is the current subject's first row for which the response has no room.
	cutoff *part
}

type cellPeriod struct {
	start, end time.Time
	endCell    uint16 // exclusive, and clipped to the span
}

// newFieldIterators returns an iterator for each span that has sums. It also sets b.revision.
func (b *builder) newFieldIterators(ctx context.Context) ([]iterator, error) {
	names := make([]string, len(b.spans))
	for i := range b.spans {
		s := &b.spans[i]
		// The sums of a single day have fewer subjects than those of its month.
		_, dayEnd := metering.Day.Period(s.start, b.history.Location)
		if s.step == metering.Day && s.end.Equal(dayEnd) && !b.history.hoursExpired(s.start) {
			s.step, s.parent = metering.Hour, s.start
		}
		names[i] = metering.SumsName(b.query.metric, s.step, s.parent)
	}
	stats, err := b.readRevision(ctx, names...)
	if err != nil {
		return nil, err
	}
	var iterators []iterator
	for i, name := range names {
		if !stats[i].Existed {
			continue
		}
		if stats[i].Type != store.TypeSums { // a listing would be empty
			return nil, invalidSums(name)
		}
		it := b.newFieldIterator(b.spans[i], name)
		if err := b.use(len(it.periods) * entryBytes); err != nil {
			return nil, err
		}
		iterators = append(iterators, it)
	}
	return iterators, nil
}

func (b *builder) newFieldIterator(s span, name string) *fieldIterator {
	req := store.ListRequest{Target: store.ListItems, Type: store.TypeSums, Name: name}
	if q := b.query; q.allSubjects() {
		req.After = strings.TrimSuffix(metering.FieldPrefix(q.cursor.Subject), " ")
	} else {
		req.Prefix = metering.FieldPrefix(q.subject)
	}
	it := &fieldIterator{pager: b.newPager(req, fieldBytes), firstCell: metering.CellIndex(s.parent, s.start)}
	for t := s.start; t.Before(s.end); {
		start, end := b.periodOf(t)
		t = earlier(end, s.end)
		it.periods = append(it.periods, cellPeriod{start, end, metering.CellIndex(s.parent, t)})
	}
	_, parentEnd := s.step.Parent().Period(s.parent, b.history.Location)
	it.whole = len(it.periods) == 1 && s.start.Equal(s.parent) && s.end.Equal(parentEnd)
	return it
}

func (it *fieldIterator) addSubject(ctx context.Context, b *builder, subject string) (string, error) {
	following, err := it.collectParts(ctx, b, subject)
	if err != nil {
		return "", err
	}
	if err := it.mergeParts(b); err != nil {
		return "", err
	}
	for _, p := range b.parts {
		if err := it.enterPeriod(ctx, b, p.period); err != nil {
			return "", err
		}
		b.used -= p.bytes()
		if _, err := b.addToRow(p.labels, p.value); err != nil {
			return "", err
		}
	}
	b.parts, it.cutoff = b.parts[:0], nil
	return following, nil
}

// enterPeriod starts one of it.periods, unless it is the current period.
func (it *fieldIterator) enterPeriod(ctx context.Context, b *builder, period int) error {
	p := &it.periods[period]
	if p.start.Before(b.period.end) {
		return nil
	}
	return b.startPeriod(ctx, row{subject: b.period.subject, start: p.start, end: p.end})
}

// collectParts sets b.parts from a subject's fields, and returns the subject that follows.
func (it *fieldIterator) collectParts(ctx context.Context, b *builder, subject string) (string, error) {
	const minMerge = 1024
	for mergeAt := minMerge; ; it.entries = it.entries[1:] {
		if ok, err := it.fetch(ctx); !ok {
			return "", err
		}
		field := &it.entries[0]
		owner, labels, ok := metering.ParseField(field.Name)
		if !ok || field.Cells == "" {
			return "", invalidSums(it.req.Name)
		}
		if owner != subject {
			return owner, nil
		}
		if err := it.enterPeriod(ctx, b, 0); err != nil { // lets a page end even if no series matches
			return "", err
		}
		if err := it.splitField(b, field, labels); err != nil {
			return "", err
		}
		if len(b.parts) >= mergeAt {
			if err := it.mergeParts(b); err != nil {
				return "", err
			}
			mergeAt = minMerge + 2*len(b.parts)
		}
	}
}

// splitField adds the field's cells within the span to b.parts.
func (it *fieldIterator) splitField(b *builder, field *store.ListEntry, labels string) error {
	m, err := b.matchSeries(labels)
	if err != nil || !m.ok {
		return err
	}
	if it.whole {
		return it.addPart(b, part{0, m.labels, field.Value})
	}
	period := 0
	for data := field.Cells; data != ""; {
		cell, rest, ok := store.CutCell(data)
		if !ok {
			return invalidSums(it.req.Name)
		}
		data = rest
		if cell.Index < it.firstCell {
			continue
		}
		for cell.Index >= it.periods[period].endCell {
			if period++; period == len(it.periods) {
				return nil
			}
		}
		if err := it.addPart(b, part{period, m.labels, cell.Value}); err != nil {
			return err
		}
	}
	return nil
}

// addPart appends p to b.parts, or adds it to the last part if that belongs to the same row.
func (it *fieldIterator) addPart(b *builder, p part) error {
	start := it.periods[p.period].start
	if last := len(b.parts) - 1; last >= 0 && compareParts(b.parts[last], p) == 0 {
		return addToSum(&b.parts[last].value, p.value, p.labels, start)
	}
	if it.cutoff != nil && compareParts(p, *it.cutoff) > 0 || b.compareToCursor(start, p.labels) < 0 {
		return nil
	}
	b.parts = append(b.parts, p)
	return b.use(p.bytes())
}

// mergeParts sorts b.parts, and leaves one part per row. It drops the rows that follow the first row
// for which the response has no room. Memory therefore depends on the response, not on the series.
func (it *fieldIterator) mergeParts(b *builder) error {
	parts := b.parts
	if len(parts) < 2 {
		return nil
	}
	slices.SortFunc(parts, compareParts)
	b.parts = parts[:0]
	maxRows := cmp.Or(b.query.limit, limit.UsageRows)
	for _, p := range parts {
		b.used -= p.bytes()
		hadRoom := len(b.parts) <= maxRows
		if err := it.addPart(b, p); err != nil {
			return err
		}
		if b.query.top == 0 && hadRoom && len(b.parts) > maxRows {
			it.cutoff = new(p)
		}
	}
	return nil
}

func invalidSums(name string) error {
	message := fmt.Sprintf("the hidden name %q does not hold valid sums", name)
	return &quipu.Error{Code: quipu.CodeWrongKind, Message: message}
}
