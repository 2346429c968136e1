package usage

import (
	"context"
	"strings"

	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/store"
)

// This file chooses between daily and hourly rollups for a report of all subjects. Both give the same sums.
//
// Daily rollups are sorted by month and then by subject, so a report reads the whole month even for one day. Hourly
// rollups are sorted by day, but a busy subject has 24 times as many. The cheaper choice therefore depends on the data.
// The report reads the same number of rollups both ways, and chooses the way that gets through more subjects.

const (
	// sampleRollups is the number of rollups that are read each way.
	sampleRollups = 500
	// maxDaysAsHours is the longest span for which hours are considered. A longer span uses over a third of its month.
	maxDaysAsHours = 10
)

// chooseSpans replaces spans of days with spans of hours where those are cheaper to read.
func (b *builder) chooseSpans(ctx context.Context) error {
	var chosen []span
	for _, s := range b.spans {
		spans, err := b.cheapestCover(ctx, s)
		if err != nil {
			return err
		}
		chosen = append(chosen, spans...)
	}
	b.spans = chosen
	return nil
}

// cheapestCover returns either s, or one span of hours for each of its days.
func (b *builder) cheapestCover(ctx context.Context, s span) ([]span, error) {
	unchanged := []span{s}
	if s.step != metering.Day || b.query.kind != store.KindCounter || b.history.hoursExpired(s.start) {
		return unchanged, nil
	}
	hourly := b.history.cover(s.start, s.end, []metering.Step{metering.Hour})
	if len(hourly) > maxDaysAsHours {
		return unchanged, nil
	}
	reachedByDays, more, err := b.sample(ctx, s, sampleRollups)
	if err != nil || !more {
		return unchanged, err
	}
	for _, hours := range hourly {
		reached, more, err := b.sample(ctx, hours, sampleRollups/len(hourly))
		if err != nil || more && reached <= reachedByDays {
			return unchanged, err
		}
	}
	return hourly, nil
}

// sample lists the first n rollups that a scan of s would read. It returns the subject of the last, in its escaped
// form, and whether more rollups follow.
func (b *builder) sample(ctx context.Context, s span, n int) (subject string, more bool, err error) {
	req := b.newIterator(s).req
	req.Limit = n
	page, err := b.reader.List(ctx, req)
	subject, _, _ = strings.Cut(strings.TrimPrefix(page.After, req.Prefix), " ")
	return subject, page.More, err
}
