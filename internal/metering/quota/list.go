package quota

import (
	"context"
	"math/big"
	"slices"
	"strings"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/store"
)

// List returns one page of the quotas that admitted a request in their current or previous period, each with the limit of its
// last admitted request. It uses the fields Tenant, Prefix, After and Limit of req. next is the After of the next page, or
// empty on the last page.
func (s Service) List(ctx context.Context, req store.ListRequest) (quotas []Status, next string, err error) {
	v, page, err := s.listNames(ctx, req, latestPrefix)
	if err != nil {
		return nil, "", err
	}
	var periods []*period
	for _, e := range page.Entries {
		name, stepName := cutLast(e.Name, " ")
		if step, ok := metering.ParseStep(stepName); ok && strings.HasPrefix(name, req.Prefix) {
			periods = append(periods, newPeriod(Quota{Name: name, Step: step}, e.Value.Floor()))
		}
	}
	if err := v.load(periods...); err != nil {
		return nil, "", err
	}
	periods = slices.DeleteFunc(periods, func(p *period) bool { return !p.exists }) // it expired after the listing
	var following []*period
	for i, p := range periods {
		if !p.isCurrent(v.Now) {
			periods[i] = v.periodAfter(p, p.lastSettings())
			following = append(following, periods[i])
		}
	}
	if err := v.load(following...); err != nil {
		return nil, "", err
	}
	return v.statuses(periods), page.After, nil
}

// ListByShare is like List, but omits the quotas whose usage is below minShare times their limit.
func (s Service) ListByShare(ctx context.Context, req store.ListRequest, minShare quipu.Decimal) ([]Status, string, error) {
	if minShare.Sign() == 0 {
		return s.List(ctx, req)
	}
	// Few quotas may match. With small pages, a caller would need thousands of requests to find them.
	wanted := req.Limit
	req.Limit = limit.ListPage
	quotas, next, err := s.List(ctx, req)
	if err != nil {
		return nil, "", err
	}
	share, one := scaled(minShare), scaled(quipu.Int(1))
	var used, threshold big.Int
	quotas = slices.DeleteFunc(quotas, func(q Status) bool {
		used.Mul(scaled(q.Used), one)
		threshold.Mul(scaled(q.Limit), share)
		return used.Cmp(&threshold) < 0
	})
	if len(quotas) <= wanted {
		return quotas, next, nil
	}
	last := quotas[wanted-1]
	step, _ := metering.ParseStep(last.Step) // List returns only valid steps
	return quotas[:wanted], Quota{Name: last.Name, Step: step}.latestName(), nil
}

// scaled returns d times quipu.FractionScale. Floating point would miss a quota that is exactly at a share.
func scaled(d quipu.Decimal) *big.Int {
	n := big.NewInt(d.Floor())
	n.Mul(n, big.NewInt(quipu.FractionScale))
	return n.Add(n, new(big.Int).SetUint64(d.Fraction()))
}

func cutLast(s, separator string) (before, after string) {
	i := strings.LastIndex(s, separator)
	return s[:max(i, 0)], s[i+len(separator):]
}

// ListReservations is like List for the open reservations. req.Prefix selects their IDs.
func (s Service) ListReservations(ctx context.Context, req store.ListRequest) (open []quipu.OpenReservation, next string, err error) {
	v, page, err := s.listNames(ctx, req, openPrefix)
	if err != nil {
		return nil, "", err
	}
	for _, e := range page.Entries {
		open = append(open, quipu.OpenReservation{ID: e.Name, Amount: e.Value, ExpiresAt: v.localTime(e.ExpireAt / 1000)})
	}
	return open, page.After, nil
}

// listNames returns a page of hidden names without their common prefix, and a view of the tenant. The last page has no After.
func (s Service) listNames(ctx context.Context, req store.ListRequest, prefix string) (*view, store.ListPage, error) {
	req.Target, req.Prefix = store.ListHiddenNames, prefix+req.Prefix
	page, err := s.Backend.List(ctx, req)
	if err != nil {
		return nil, page, err
	}
	// The calendar is read second, because the tenant's first quota may also fix its time zone.
	v, err := s.view(ctx, req.Tenant)
	if err != nil {
		return nil, page, err
	}
	for i := range page.Entries {
		page.Entries[i].Name = page.Entries[i].Name[len(prefix):]
	}
	if !page.More {
		page.After = ""
	}
	return v, page, nil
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
