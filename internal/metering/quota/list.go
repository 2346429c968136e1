package quota

import (
	"context"
	"math/big"
	"strings"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/quotarules"
	"github.com/quipudb/quipu/internal/store"
)

// Filter selects the quotas and the periods of a listing. The zero value selects the current period of each quota.
type Filter struct {
	// MinShare omits the periods whose usage is below this share of their limit.
	MinShare quipu.Decimal
	// Step, unless it is 0, omits the quotas with other steps.
	Step metering.Step
	// At, unless it is zero, selects the periods that contain it and have admitted a request. It needs a Step, and must
	// be within the shortest period of that step from now.
	At time.Time
}

func (f *Filter) validate() error {
	switch {
	case f.At.IsZero():
		return nil
	case f.Step == 0:
		return quipu.Invalid("step", "is required with at")
	case f.Step == metering.Total:
		return errAtForTotal
	}
	return nil
}

// List returns one page of the quotas that admitted a request in their current or previous period, each
// with the limit of its last admitted request. It uses the fields Tenant, Prefix, After and Limit of req.
// next is the After of the next page, or empty on the last page.
func (s *Service) List(ctx context.Context, req store.ListRequest, f Filter) (quotas []Status, next string, err error) {
	if err := f.validate(); err != nil {
		return nil, "", err
	}
	wanted := req.Limit
	if f.MinShare.Sign() > 0 {
		// Few quotas may match. With small pages, a caller would need thousands of requests to find them.
		req.Limit = limit.ListPage
	}
	c, page, err := s.listNames(ctx, req, quotarules.LatestPrefix)
	if err != nil {
		return nil, "", err
	}
	listed := make([]listedQuota, 0, len(page.Entries))
	for i := range page.Entries {
		entry := &page.Entries[i]
		q := parseKey(entry.Name[len(quotarules.LatestPrefix):])
		if strings.HasPrefix(q.Name, req.Prefix) && (f.Step == 0 || q.Step == f.Step) {
			listed = append(listed, listedQuota{entry: entry, quota: q})
		}
	}
	if err := s.readPeriods(ctx, req.Tenant, c, listed, f.At); err != nil {
		return nil, "", err
	}
	status := c.status
	if !f.At.IsZero() {
		// The periods must still have been stored at the time of the last read, which c now has.
		if err := c.checkListingTime(f.Step, f.At); err != nil {
			return nil, "", err
		}
		status = c.statusAt
	}
	var filter shareFilter
	for i := range listed {
		l := &listed[i]
		if l.isInFuture {
			return nil, "", errAtInFuture
		}
		if !l.isListed || !filter.hasUsed(&l.period, f.MinShare) {
			continue
		}
		if len(quotas) == wanted {
			return quotas, next, nil
		}
		quotas = append(quotas, status(l.quota, &l.period))
		next = l.entry.Name
	}
	return quotas, page.After, nil
}

// listedQuota is a name with quotarules.LatestPrefix. It is also a quotarules.Reader of only that name.
type listedQuota struct {
	entry    *store.ListEntry
	quota    Quota
	period   quotarules.Status
	isListed bool
	// isInFuture is true if Filter.At is in a period that has not begun.
	isInFuture bool
}

func (l *listedQuota) Get(name string) (value string, exists bool) {
	if name != l.entry.Name {
		return "", true
	}
	return l.entry.Packed, true
}

func (l *listedQuota) inspect(v *quotarules.View, c *calendar, at time.Time) {
	key := l.entry.Name[len(quotarules.LatestPrefix):]
	l.period, l.isListed = v.Listed(key, func(startDate int64) quotarules.Bounds {
		return c.bounds(schedule{l.quota.Step, startDate})
	})
	if !at.IsZero() {
		l.isInFuture = l.isListed && at.Unix() >= l.period.End
		l.period, l.isListed = c.storedPeriod(v, l.quota, at)
	}
}

// readPeriods finds the period of each quota that contains at, or the current one if at is zero. Most need only their
// listed value, which keeps a scrape of a million quotas out of the name cache. The others are read again.
func (s *Service) readPeriods(
	ctx context.Context, tenant string, c *calendar, listed []listedQuota, at time.Time,
) error {
	var incomplete []*listedQuota
	for i := range listed {
		l := &listed[i]
		v := quotarules.NewView(l, c.nowMs)
		l.inspect(&v, c, at)
		if v.Damaged() != "" {
			incomplete = append(incomplete, l)
		}
	}
	return s.read(ctx, tenant, c, func(v *quotarules.View) {
		for _, l := range incomplete {
			l.inspect(v, c, at)
		}
	})
}

// shareFilter has reusable memory for exact products. Floating point would miss a quota that is exactly
// at a share.
type shareFilter struct{ used, threshold, x, y, floor, fraction big.Int }

var fractionScale = big.NewInt(quipu.FractionScale)

// hasUsed reports whether the usage of p is at least share times its limit.
func (f *shareFilter) hasUsed(p *quotarules.Status, share quipu.Decimal) bool {
	f.used.Mul(f.scale(&f.x, p.Used), fractionScale)
	f.threshold.Mul(f.scale(&f.x, p.Limit), f.scale(&f.y, share))
	return f.used.Cmp(&f.threshold) >= 0
}

// scale sets dst to d times quipu.FractionScale, and returns it.
func (f *shareFilter) scale(dst *big.Int, d quipu.Decimal) *big.Int {
	dst.Mul(f.floor.SetInt64(d.Floor()), fractionScale)
	return dst.Add(dst, f.fraction.SetUint64(d.Fraction()))
}

// ListReservations is like List for the open reservations. req.Prefix selects their IDs.
func (s *Service) ListReservations(
	ctx context.Context, req store.ListRequest,
) (open []quipu.OpenReservation, next string, err error) {
	c, page, err := s.listNames(ctx, req, quotarules.OpenPrefix)
	if err != nil {
		return nil, "", err
	}
	for _, e := range page.Entries {
		amount, ok := quotarules.DecodeOpen(e.Packed)
		if !ok {
			return nil, "", damaged(e.Name)
		}
		id := e.Name[len(quotarules.OpenPrefix):]
		open = append(open, quipu.OpenReservation{ID: id, Amount: amount, ExpiresAt: c.localTime(e.ExpireAt / 1000)})
	}
	return open, page.After, nil
}

// listNames returns a page of hidden names, and the calendar at its time. The last page has no After.
func (s *Service) listNames(
	ctx context.Context, req store.ListRequest, prefix string,
) (*calendar, store.ListPage, error) {
	req.Target, req.Prefix = store.ListHiddenNames, prefix+req.Prefix
	page, err := s.backend.List(ctx, req)
	if err != nil {
		return nil, page, err
	}
	// The calendar is read second, because the tenant's first quota may also fix its time zone.
	c, err := s.readCalendar(ctx, req.Tenant)
	if err != nil {
		return nil, page, err
	}
	c.nowMs = page.Now
	if !page.More {
		page.After = ""
	}
	return c, page, nil
}

// AppendMetrics appends the quotas to dst, in the Prometheus text format.
func AppendMetrics(dst []byte, quotas []Status) []byte {
	for _, metric := range []struct {
		name, help string
		value      func(*Status) quipu.Decimal
	}{
		{"quipu_quota_limit", "Limit of the last admitted request.", func(s *Status) quipu.Decimal { return s.Limit }},
		{"quipu_quota_reserved", "Amount of the open reservations.", func(s *Status) quipu.Decimal { return s.Reserved }},
		{"quipu_quota_used", "Amount used in the current period.", func(s *Status) quipu.Decimal { return s.Used }},
	} {
		dst = append(dst, "# HELP "+metric.name+" "+metric.help+"\n# TYPE "+metric.name+" gauge\n"...)
		for i := range quotas {
			s := &quotas[i]
			dst = append(dst, metric.name...)
			dst = quipu.AppendLabels(dst, []quipu.Label{{Name: "quota", Value: s.Name}, {Name: "step", Value: s.Step}})
			dst = append(metric.value(s).Append(append(dst, ' ')), '\n')
		}
	}
	return dst
}
