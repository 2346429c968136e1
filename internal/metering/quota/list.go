package quota

import (
	"context"
	"math/big"
	"strings"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/quotarules"
	"github.com/quipudb/quipu/internal/store"
)

// List returns one page of the quotas that admitted a request in their current or previous period, each
// with the limit of its last admitted request. It omits those whose usage is below minShare times that
// limit. It uses the fields Tenant, Prefix, After and Limit of req. next is the After of the next page,
// or empty on the last page.
func (s *Service) List(
	ctx context.Context, req store.ListRequest, minShare quipu.Decimal,
) (quotas []Status, next string, err error) {
	wanted := req.Limit
	if minShare.Sign() > 0 {
		// Few quotas may match. With small pages, a caller would need thousands of requests to find them.
		req.Limit = limit.ListPage
	}
	c, page, err := s.listNames(ctx, req, quotarules.LatestPrefix)
	if err != nil {
		return nil, "", err
	}
	listed, err := s.currentPeriods(ctx, req.Tenant, c, page.Entries)
	if err != nil {
		return nil, "", err
	}
	var filter shareFilter
	for i := range listed {
		l := &listed[i]
		if !l.isListed || !strings.HasPrefix(l.quota.Name, req.Prefix) || !filter.hasUsed(&l.period, minShare) {
			continue
		}
		if len(quotas) == wanted {
			return quotas, next, nil
		}
		quotas = append(quotas, c.status(l.quota, &l.period))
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
}

func (l *listedQuota) Get(name string) (value string, exists bool) {
	if name != l.entry.Name {
		return "", true
	}
	return l.entry.Packed, true
}

func (l *listedQuota) inspect(v *quotarules.View, c *calendar) {
	key := l.entry.Name[len(quotarules.LatestPrefix):]
	l.quota = parseKey(key)
	l.period, l.isListed = v.Listed(key, func(startDate int64) quotarules.Bounds {
		return c.bounds(schedule{l.quota.Step, startDate})
	})
}

// currentPeriods returns the current period for each entry. Most need only their listed value, which
// keeps a scrape of a million quotas out of the name cache. Those with reservations are read again.
func (s *Service) currentPeriods(
	ctx context.Context, tenant string, c *calendar, entries []store.ListEntry,
) ([]listedQuota, error) {
	listed := make([]listedQuota, len(entries))
	var incomplete []*listedQuota
	for i := range entries {
		l := &listed[i]
		l.entry = &entries[i]
		v := quotarules.NewView(l, c.nowMs)
		l.inspect(&v, c)
		if v.Damaged() != "" {
			incomplete = append(incomplete, l)
		}
	}
	err := s.read(ctx, tenant, c, func(v *quotarules.View) {
		for _, l := range incomplete {
			l.inspect(v, c)
		}
	})
	return listed, err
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
