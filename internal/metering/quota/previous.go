package quota

import (
	"context"
	"slices"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/quotarules"
)

// A period is stored until the next one ends. Later, nothing shows whether it was ever used. A read of an earlier time
// must then fail, because an invoice would take a forgotten period for an unused one.

// CheckAt returns the status of the current or the previous period, whichever contains at. It uses the limit and the
// start date of q only if that period has admitted no request. For any other time, the error matches quipu.ErrInvalid.
func (s *Service) CheckAt(ctx context.Context, tenant string, q Quota, at time.Time) (Status, error) {
	if err := q.Validate(); err != nil {
		return Status{}, err
	}
	if q.Step == metering.Total {
		return Status{}, errAtForTotal
	}
	c, err := s.readCalendar(ctx, tenant)
	if err != nil {
		return Status{}, err
	}
	var period quotarules.Status
	var isStored bool
	var boundaries []int64
	err = s.read(ctx, tenant, c, func(v *quotarules.View) {
		period, isStored = c.storedPeriod(v, q, at)
		boundaries = v.KnownBoundaries(q.key())
	})
	if err != nil {
		return Status{}, err
	}
	if !isStored {
		if period, err = c.unusedPeriod(q, at, boundaries); err != nil {
			return Status{}, err
		}
	}
	return c.statusAt(q, &period), nil
}

// storedPeriod returns the period of q that contains at. See quotarules.View.At.
func (c *calendar) storedPeriod(v *quotarules.View, q Quota, at time.Time) (quotarules.Status, bool) {
	return v.At(q.key(), at.Unix(), func(startDate int64) quotarules.Bounds {
		return Quota{Step: q.Step, StartDate: dateOf(startDate)}.boundsAt(at, c.loc)
	})
}

var errAtForTotal = quipu.Invalid("at", "is not allowed for the step total, which has only one period")

// unusedPeriod returns the period of q that contains at and is not stored, unless it may have been forgotten.
func (c *calendar) unusedPeriod(q Quota, at time.Time, boundaries []int64) (quotarules.Status, error) {
	b := q.boundsAt(at, c.loc)
	if now := c.nowMs / 1000; now < b.Start || now >= b.NextEnd {
		return quotarules.Status{}, quipu.Invalid("at", "must be in the current or the previous period of the quota %v", q)
	}
	// With another start date, the period that contained at may have ended earlier, and be forgotten already.
	hasOtherStartDate := slices.ContainsFunc(boundaries, func(t int64) bool {
		return t > b.Start && q.boundsAt(time.Unix(t, 0), c.loc).Start != t
	})
	if hasOtherStartDate && !c.isRecent(q.Step, at) {
		return quotarules.Status{}, quipu.Invalid("at", "must be within the last %s, because the quota %v was used "+
			"with another start date", shortestPeriods[q.Step].text, q)
	}
	return quotarules.Status{Start: b.Start, End: b.End, Limit: q.Limit}, nil
}

// shortestPeriods has the least length of a period, unless the clocks change or its start date was changed.
var shortestPeriods = map[metering.Step]struct {
	length time.Duration
	text   string
}{
	metering.Minute: {time.Minute, "minute"},
	metering.Hour:   {time.Hour, "hour"},
	metering.Day:    {day, "day"},
	metering.Week:   {7 * day, "7 days"},
	metering.Month:  {28 * day, "28 days"},
	metering.Year:   {365 * day, "365 days"},
}

// isRecent reports whether every period of a step that contains at is still stored, whatever its start date.
func (c *calendar) isRecent(step metering.Step, at time.Time) bool {
	now, shortest := time.UnixMilli(c.nowMs), shortestPeriods[step].length
	if now.Sub(at) > shortest {
		return false
	}
	// A change of the clocks can shorten the next period. The earliest one follows the minute, hour or day of at.
	_, nextStart := min(step, metering.Day).Period(at, c.loc)
	_, nextEnd := step.Period(nextStart, c.loc)
	if step > metering.Day {
		year, month, date := nextStart.Date()
		nextEnd = metering.StartOfDate(year, month, date+int(shortest/day), c.loc)
	}
	return now.Before(nextEnd)
}

// checkListingTime returns an error unless a listing of the periods that contain at would be complete.
func (c *calendar) checkListingTime(step metering.Step, at time.Time) error {
	now, shortest := time.UnixMilli(c.nowMs), shortestPeriods[step]
	switch {
	case at.Sub(now) > shortest.length:
		return errAtInFuture
	case !c.isRecent(step, at):
		return quipu.Invalid("at", "must be within the last %s, because earlier periods may no longer be stored; "+
			"to list the previous period, pass its last second", shortest.text)
	}
	return nil
}

var errAtInFuture = quipu.Invalid("at", "is too far in the future; pass a time in the current or the previous period")

// statusAt is like status, but also says whether the period is final.
func (c *calendar) statusAt(q Quota, p *quotarules.Status) Status {
	s := c.status(q, p)
	s.Final = c.nowMs/1000 >= p.FinalAt()
	return s
}
