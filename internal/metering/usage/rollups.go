package usage

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/naming"
	"github.com/quipudb/quipu/internal/store"
)

// This file reads rollups; see metering.Rollup.

// storedRollup is a rollup with its content.
type storedRollup struct {
	metering.Rollup
	name  string
	value quipu.Decimal // the sum, or the number of items
}

// rollupPager reads a listing of rollups.
type rollupPager struct {
	pager
	// current is the parsed form of entries[0], if their names are equal. Its Start is that of the calendar.
	current storedRollup
	// The last result of span.place, which the series of a period share.
	storedStart, placedStart time.Time
}

// load sets p.current, and reports whether there is another rollup. isNew is true if p.current has yet to be placed.
func (p *rollupPager) load(ctx context.Context) (ok, isNew bool, err error) {
	if ok, err := p.fetch(ctx); !ok {
		return false, false, err
	}
	e := &p.entries[0]
	if e.Name == p.current.name {
		return true, false, nil
	}
	rollup, ok := metering.ParseRollup(e.Name)
	if !ok || e.Type != rollup.Type {
		message := fmt.Sprintf("the hidden name %q is not a valid rollup", e.Name)
		return false, false, &quipu.Error{Code: quipu.CodeWrongKind, Message: message}
	}
	p.current = storedRollup{rollup, e.Name, e.Value}
	return true, true, nil
}

// place moves p.current to its period in the calendar, and reports whether it has one.
func (p *rollupPager) place(s *span) (ok bool) {
	r := &p.current
	if !r.Start.Equal(p.storedStart) {
		if p.placedStart, ok = s.place(r.Start.Sub(r.Parent)); !ok {
			return false
		}
		p.storedStart = r.Start
	}
	r.Start = p.placedStart
	return true
}

// dayIterator reads the days or the month of one span. It merges the rollups of the span's stored parents.
type dayIterator struct {
	span
	isOneRow bool
	sources  []rollupPager
}

func (b *builder) newDayIterator(s span) *dayIterator {
	q, it := b.query, &dayIterator{span: s, isOneRow: b.isOneRow(&s)}
	for _, parent := range s.storedParents() {
		req := store.ListRequest{Target: store.ListHiddenNames}
		first := metering.Rollup{Metric: q.metric, Type: q.typ, Step: s.step, Parent: parent, Subject: q.subject}
		first.OfService = q.ofServices
		if q.allSubjects() {
			const smallestSubject = " "
			first.Subject = max(q.cursor.Subject, smallestSubject)
			req.Prefix, req.After = first.ParentPrefix(), first.SubjectPrefix()
		} else {
			_, shift := s.shifts()
			first.Start, first.Labels = parent.Add(s.start.Sub(s.parent)-shift-time.Second), afterAll
			req.Prefix, req.After = first.SubjectPrefix(), first.Name()
		}
		it.sources = append(it.sources, rollupPager{pager: b.newPager(req, naming.MaxHiddenBytes, &s)})
	}
	return it
}

func (it *dayIterator) addSubject(ctx context.Context, b *builder, subject string) (string, error) {
	for {
		source, err := it.next(ctx)
		if source == nil {
			return "", err
		}
		switch rollup := &source.current; {
		case rollup.Subject != subject:
			return rollup.Subject, nil
		case !rollup.Start.Before(it.end) && !b.query.allSubjects():
			it.sources = nil // frees the pages
			return "", nil
		case !rollup.Start.Before(it.start) && rollup.Start.Before(it.end):
			if err := b.add(ctx, rollup); err != nil {
				return "", err
			}
		}
		source.entries = source.entries[1:]
	}
}

// next returns the source whose rollup is first in the order of subject and time, or nil at the end.
func (it *dayIterator) next(ctx context.Context) (first *rollupPager, _ error) {
	for i := range it.sources {
		source := &it.sources[i]
		switch ok, isNew, err := source.load(ctx); {
		case err != nil:
			return nil, err
		case !ok:
			continue
		case it.isOneRow:
			source.current.Start = it.start
		case isNew && !source.place(&it.span):
			return nil, errShiftedDays(it.month)
		}
		if first == nil || compareRollups(&source.current, &first.current) < 0 {
			first = source
		}
	}
	return first, nil
}

func compareRollups(x, y *storedRollup) int {
	return cmp.Or(strings.Compare(x.Subject, y.Subject), x.Start.Compare(y.Start))
}

// hourIterator reads the hours or minutes of consecutive spans, which have no subjects. It uses one listing for all of
// their days, and so also meets the shifted days between them.
type hourIterator struct {
	rollupPager
	spans []span
	// storedParent is the parent of the last rollup, and day is the calendar's day that it stands for.
	storedParent, day time.Time
}

func (b *builder) newHourIterator(spans []span) *hourIterator {
	s := &spans[0]
	first := metering.Rollup{Metric: b.query.metric, Type: b.query.typ, Step: s.step, Parent: s.parent.Add(-day / 2)}
	first.OfService = b.query.ofServices
	req := store.ListRequest{
		Target: store.ListHiddenNames, Tenant: b.Tenant, Prefix: first.StepPrefix(), After: first.ParentPrefix(),
		Limit: limit.ListPage,
	}
	if spans[len(spans)-1].end.Before(b.history.Now) {
		req.Limit = 64 // the listing continues past the range, so its pages start small
	}
	if b.history.IsUTC() { // no day is shifted
		req.After = nameBefore(first, s)
	}
	return &hourIterator{rollupPager: rollupPager{pager: pager{reader: &b.reader, req: req, more: true}}, spans: spans}
}

// nameBefore returns a name that directly precedes the rollups of a span with the metric and the type of r.
func nameBefore(r metering.Rollup, s *span) string {
	r.Parent, r.Start, r.Labels = s.parent, s.start.Add(-time.Second), afterAll
	return r.Name()
}

func (it *hourIterator) addSubject(ctx context.Context, b *builder, _ string) (string, error) {
	defer func() { it.entries = nil }() // frees the page
	for {
		if ok, _, err := it.load(ctx); !ok {
			return "", err
		}
		rollup := &it.current
		if !rollup.Parent.Equal(it.storedParent) {
			it.storedParent, it.day = rollup.Parent, metering.NearestDay(rollup.Parent, b.history.Location)
			for len(it.spans) > 0 && it.spans[0].parent.Before(it.day) {
				it.spans = it.spans[1:]
			}
			if len(it.spans) == 0 {
				return "", nil
			}
		}
		switch s := &it.spans[0]; {
		case it.day.Before(s.parent): // its month got its first event during the report
			it.skipTo(rollup.ParentPrefix() + afterAll)
		case !rollup.Parent.Equal(s.parent) || !it.place(s):
			return "", b.explainShiftedHours(ctx, it.req.Prefix, it.spans)
		case rollup.Start.Before(s.start):
			it.skipTo(nameBefore(rollup.Rollup, s))
		case !rollup.Start.Before(s.end) && b.history.IsUTC():
			return "", nil
		case !rollup.Start.Before(s.end):
			it.skipTo(rollup.ParentPrefix() + afterAll)
			it.req.Limit = 1 // enough to see whether the same day follows with another start
		default:
			if err := b.add(ctx, rollup); err != nil {
				return "", err
			}
			if it.entries = it.entries[1:]; len(it.entries) == 0 {
				it.req.Limit = min(4*it.req.Limit, limit.ListPage)
			}
		}
	}
}
