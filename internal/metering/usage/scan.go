package usage

import (
	"context"
	"fmt"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/store"
)

// storedRollup is a rollup with its content.
type storedRollup struct {
	metering.Rollup
	name  string
	value quipu.Decimal // the sum, or the number of items
}

// bufferedRollups bounds the rollups that scan holds in memory.
const bufferedRollups = 4 * limit.ListPage

// scan passes the rollups of b.spans to b.add, in order of subject and then of time. A report of all subjects merges the
// spans, and starts at the cursor's subject.
func (b *builder) scan(ctx context.Context) error {
	iterators := make([]iterator, len(b.spans))
	for i, s := range b.spans {
		iterators[i] = b.newIterator(s)
	}
	// Each round adds one subject, and finds the next. In a report of all subjects, the first round adds nothing.
	for subject := b.query.subject; ; {
		if err := b.startPeriod(ctx, row{subject: subject, start: b.from, end: b.from}); err != nil {
			return err
		}
		next := ""
		for i := range iterators {
			following, err := b.addSubject(ctx, &iterators[i], subject)
			if err != nil {
				return err
			}
			if following != "" && (next == "" || following < next) {
				next = following
			}
		}
		if subject = next; subject == "" {
			return b.endPeriod(ctx)
		}
	}
}

// addSubject adds the iterator's next rollups, as long as they have the given subject. It returns the subject that
// follows, or "" at the end of the span.
func (b *builder) addSubject(ctx context.Context, it *iterator, subject string) (following string, err error) {
	for ; ; it.entries = it.entries[1:] {
		if ok, err := it.load(ctx); !ok {
			return "", err
		}
		switch rollup := &it.current; {
		case rollup.Subject != subject:
			return rollup.Subject, nil
		case !rollup.Start.Before(it.end) && !b.query.allSubjects():
			it.entries = nil // frees the page
			return "", nil
		case !rollup.Start.Before(it.start) && rollup.Start.Before(it.end):
			if err := b.add(ctx, rollup); err != nil {
				return "", err
			}
		}
	}
}

// iterator reads the rollups of one span, a page at a time.
type iterator struct {
	span
	reader  store.Reader
	req     store.ListRequest
	more    bool
	entries []store.ListEntry // the rest of the page
	current storedRollup      // the parsed form of entries[0], if their names are equal
}

func (b *builder) newIterator(s span) iterator {
	q := b.query
	req := store.ListRequest{Target: store.ListHiddenNames, Tenant: b.Tenant, Limit: limit.ListPage}
	first := metering.Rollup{Metric: q.metric, Kind: q.kind, Step: s.step, Parent: s.parent, Subject: q.subject}
	if q.allSubjects() {
		const smallestSubject = " "
		first.Subject = max(q.cursor.Subject, smallestSubject)
		req.Prefix, req.After = first.ParentPrefix(), first.SubjectPrefix()
		req.Limit = min(req.Limit, bufferedRollups/len(b.spans)) // all iterators have a page at the same time
	} else {
		first.Start, first.Labels = s.start.Add(-time.Second), afterAll
		req.Prefix, req.After = first.SubjectPrefix(), first.Name()
	}
	return iterator{span: s, reader: &b.reader, req: req, more: true}
}

// load sets it.current, and reports whether there is another rollup.
func (it *iterator) load(ctx context.Context) (bool, error) {
	for len(it.entries) == 0 {
		if it.entries = nil; !it.more { // frees the page
			return false, nil
		}
		page, err := it.reader.List(ctx, it.req)
		if err != nil {
			return false, err
		}
		it.entries, it.more, it.req.After = page.Entries, page.More, page.After
	}
	if e := &it.entries[0]; e.Name != it.current.name {
		rollup, ok := metering.ParseRollup(e.Name)
		if !ok || e.Kind != rollup.Kind {
			return false, &quipu.Error{Code: quipu.CodeWrongKind, Message: fmt.Sprintf("the hidden name %q is not a valid rollup", e.Name)}
		}
		it.current = storedRollup{rollup, e.Name, e.Value}
	}
	return true, nil
}
