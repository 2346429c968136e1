package quota

import (
	"fmt"
	"slices"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/store"
)

// setUsage implements SetUsage.
func (t *transaction) setUsage(q Quota, ifUsed *quipu.Decimal) ([]Status, error) {
	latest, err := t.latestPeriod(q)
	if err != nil {
		return nil, err
	}
	if !latest.exists {
		return nil, &quipu.Error{Code: quipu.CodeNoQuota, Message: fmt.Sprintf(
			"the quota %v does not exist: it has admitted no request in its current or previous period", q)}
	}
	p, err := t.currentPeriod(latest.lastSettings())
	if err != nil {
		return nil, err
	}
	if ifUsed != nil && p.used != *ifUsed {
		return nil, &quipu.Error{Code: quipu.CodePrecondition, Field: "ifUsed", Message: fmt.Sprintf(
			"the usage of the quota %q is %v, not %v; compute the correction again", q.Name, p.used, *ifUsed)}
	}
	p.used = q.Amount
	t.markLatest(p)
	t.save(p)
	return []Status{t.status(p)}, nil
}

// delete implements Delete. It removes the current and the previous period. Earlier periods are kept only for their
// reservations, and expire about when those do.
func (t *transaction) delete(q Quota) (existed bool, err error) {
	latest, err := t.latestPeriod(q)
	if err != nil {
		return false, err
	}
	current, err := t.currentPeriod(latest.lastSettings())
	if err != nil {
		return false, err
	}
	recent := t.recentPeriods(q)
	if err := t.load(recent...); err != nil {
		return false, err
	}
	isReserved := func(p *period) bool { return p.reserved.Sign() > 0 }
	if slices.ContainsFunc(append(recent, latest, current), isReserved) {
		return false, &quipu.Error{Code: quipu.CodeReservationOpen, Message: fmt.Sprintf(
			"the quota %v has an open reservation; try again when it has been settled or has expired", q)}
	}
	if !latest.exists {
		return false, nil
	}
	// Unless log time was set back, latest is one of the other two.
	for _, p := range []*period{latest, current, newPeriod(q, current.start)} {
		for _, name := range p.names.all() {
			t.write(store.Op{Kind: store.KindDelete, Name: name})
		}
	}
	t.write(store.Op{Kind: store.KindDelete, Name: q.latestName()})
	return true, nil
}

// recentPeriods returns every possible period of q that has ended, but can still have open reservations.
func (v *view) recentPeriods(q Quota) (periods []*period) {
	step := min(q.Step, metering.Day) // with a start date, a longer period can end on any day
	end, _ := step.Period(v.Now, v.Location)
	for v.Now.Sub(end) < limit.MaxReservationTimeout {
		periods = append(periods, newPeriod(q, end.Unix()))
		end, _ = step.Period(end.Add(-time.Second), v.Location)
	}
	return periods
}
