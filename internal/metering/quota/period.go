package quota

import (
	"cmp"
	"context"
	"math"
	"strconv"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/store"
)

// A period is four counters, which expire together. Counters are cheaper than the fields of a hash, because they stay cached
// after a checkpoint, and the store can load them before a call.
//
// A period's first reservation adds a hash. It has one hold for each second in which open reservations expire. A hold is
// the field "hold/UNIXTIME", and its value is the sum of those reservations.
//
// Nothing runs when a reservation expires. Instead, the hash caches the sum of the holds, together with the time at which
// the first of them expires. From that time on, reads compute the sum again, until a write stores it.

const (
	holdPrefix       = "hold/"
	reservedField    = "reserved"
	firstExpiryField = "firstExpiry"
	// maxRemovedHolds limits the expired holds that one write removes from a period, and thereby the size of its effects.
	// A write adds at most one hold, so expired holds cannot accumulate.
	maxRemovedHolds = 8
)

func holdField(expiry int64) string { return holdPrefix + strconv.FormatInt(expiry, 10) }

// state is the stored part of a period. Times are Unix times in seconds.
type state struct {
	start          int64
	startDate      time.Time     // of the last admitted request
	limit          quipu.Decimal // of the last admitted request
	used, reserved quipu.Decimal
	firstExpiry    int64 // no hold expires earlier; 0 if there are no holds
	expireAt       int64 // of the period's names; 0 if they never expire
}

// periodNames holds the hidden names of a period.
type periodNames struct{ start, startDate, limit, used, holds string }

func (n *periodNames) all() []string { return []string{n.start, n.startDate, n.limit, n.used, n.holds} }

// period is one period of a quota.
type period struct {
	quota Quota
	end   int64 // Unix time
	names periodNames
	state
	expiredHolds []string // for the next write to remove

	// These fields describe the stored data.
	isLatest      bool // the quota's counter q/latest has this period
	exists        bool
	stored        state
	hasHolds      bool // the hash exists
	holdsRevision uint64
}

func newPeriod(q Quota, end int64) *period {
	base := periodPrefix + strconv.FormatInt(end, 10) + "/" + q.Step.String() + "/" + q.Name
	names := periodNames{base + "/start", base + "/date", base + "/limit", base + "/used", base + "/holds"}
	return &period{quota: q, end: end, names: names}
}

// isCurrent reports whether p is stored, and contains now.
func (p *period) isCurrent(now time.Time) bool {
	return p.exists && p.start <= now.Unix() && now.Unix() < p.end
}

// keepUntil keeps the names of p at least until t.
func (p *period) keepUntil(t time.Time) {
	if p.quota.Step != metering.Total {
		p.expireAt = max(p.expireAt, t.Unix())
	}
}

// periodAt returns the start and the exclusive end of the period that contains t. If a month is too short for the day of
// q.StartDate, the period starts on its last day.
func (q Quota) periodAt(t time.Time, loc *time.Location) (start, end time.Time) {
	if q.StartDate.IsZero() {
		return q.Step.Period(t, loc)
	}
	t = t.In(loc)
	// startOf returns the start of the period that begins n weeks, months or years after those of t.
	startOf := func(n int) time.Time {
		year, month, day := t.Date()
		switch q.Step {
		case metering.Week:
			return metering.StartOfDate(year, month, day+int(q.StartDate.Weekday()-t.Weekday())+7*n, loc)
		case metering.Month:
			month += time.Month(n)
		default:
			year, month = year+n, q.StartDate.Month()
		}
		lastDay := time.Date(year, month+1, 0, 0, 0, 0, 0, time.UTC).Day()
		return metering.StartOfDate(year, month, min(q.StartDate.Day(), lastDay), loc)
	}
	n := 0
	for !startOf(n).After(t) {
		n++
	}
	return startOf(n - 1), startOf(n)
}

// view reads the quotas of a tenant, for one request.
type view struct {
	ctx    context.Context
	reader store.Reader
	*metering.Calendar
}

// read executes ops at one point in time.
func (v *view) read(ops ...store.Op) ([]store.Result, error) {
	results := make([]store.Result, len(ops))
	if len(ops) == 0 {
		return results, nil
	}
	for i := range ops {
		ops[i].Tenant = v.Tenant
	}
	err := v.reader.Read(v.ctx, ops, results)
	if err != nil {
		return results, err
	}
	return results, metering.Failure(results)
}

func (v *view) scanFields(name, prefix string, visit func(*store.ListEntry) error) error {
	req := store.ListRequest{Target: store.ListItems, Kind: store.KindHash, Tenant: v.Tenant, Name: name, Prefix: prefix}
	return metering.Scan(v.ctx, v.reader, req, visit)
}

// latestPeriod returns the last period in which q admitted a request. If there is none, the result does not exist.
func (v *view) latestPeriod(q Quota) (*period, error) {
	results, err := v.read(store.Op{Kind: store.KindGet, Name: q.latestName()})
	if err != nil {
		return nil, err
	}
	v.Now = time.UnixMilli(results[0].Now)
	if !results[0].Existed {
		return &period{quota: q}, nil
	}
	p := newPeriod(q, results[0].Value.Floor())
	p.isLatest = true
	return p, v.load(p)
}

// currentPeriod returns the current period of q, with the limit and the start date of q.
func (v *view) currentPeriod(q Quota) (*period, error) {
	p, err := v.latestPeriod(q)
	if err != nil {
		return nil, err
	}
	if !p.isCurrent(v.Now) {
		p = v.periodAfter(p, q)
		err = v.load(p)
	}
	p.limit, p.startDate = q.Limit, q.StartDate
	return p, err
}

// periodAfter returns the current period of q, given that the latest period is not current. If the start date has changed,
// the result is shortened so that the two do not overlap. A period thus always lasts until the end that it first had.
func (v *view) periodAfter(latest *period, q Quota) *period {
	start, end := q.periodAt(v.Now, v.Location)
	p := newPeriod(q, end.Unix())
	p.state = state{start: start.Unix(), startDate: q.StartDate, limit: q.Limit}
	if latest.end <= v.Now.Unix() { // false only if log time was set back
		p.start = max(p.start, latest.end)
	}
	return p
}

// lastSettings returns the quota of p, with the limit and the start date of its last admitted request.
func (p *period) lastSettings() Quota {
	return Quota{Name: p.quota.Name, Step: p.quota.Step, Limit: p.limit, StartDate: p.startDate}
}

// load reads the state of each period that is stored. The amounts of one period are from a single point in time.
func (v *view) load(periods ...*period) error {
	const readsPerPeriod = 6
	ops := make([]store.Op, 0, len(periods)*readsPerPeriod)
	for _, p := range periods {
		ops = append(ops,
			store.Op{Kind: store.KindGet, Name: p.names.start},
			store.Op{Kind: store.KindGet, Name: p.names.startDate},
			store.Op{Kind: store.KindGet, Name: p.names.limit},
			store.Op{Kind: store.KindGet, Name: p.names.used},
			store.Op{Kind: store.KindGetField, Name: p.names.holds, Member: reservedField},
			store.Op{Kind: store.KindGetField, Name: p.names.holds, Member: firstExpiryField})
	}
	results, err := v.read(ops...)
	if err != nil {
		return err
	}
	for i, p := range periods {
		own := results[i*readsPerPeriod:]
		start, startDate, limit, used := &own[0], &own[1], &own[2], &own[3]
		reserved, firstExpiry := &own[4], &own[5]
		if p.exists = start.Existed; !p.exists {
			continue
		}
		p.state = state{
			start: start.Value.Floor(), startDate: time.Unix(startDate.Value.Floor(), 0).UTC(),
			limit: limit.Value, used: used.Value, reserved: reserved.Value,
			firstExpiry: firstExpiry.Value.Floor(), expireAt: start.ExpireAt / 1000,
		}
		p.stored = p.state
		p.hasHolds, p.holdsRevision = reserved.Existed, reserved.Revision
		if now := start.Now / 1000; p.firstExpiry != 0 && p.firstExpiry <= now {
			if err := v.sumHolds(p, now); err != nil {
				return err
			}
		}
	}
	return nil
}

// sumHolds computes the reserved amount as of the Unix time now. It loads p again if a write has changed the holds meanwhile.
func (v *view) sumHolds(p *period, now int64) error {
	p.reserved, p.firstExpiry, p.expiredHolds = quipu.Decimal{}, 0, nil
	err := v.scanFields(p.names.holds, holdPrefix, func(e *store.ListEntry) error {
		expiry, err := strconv.ParseInt(e.Name[len(holdPrefix):], 10, 64)
		if expiry <= now && len(p.expiredHolds) < maxRemovedHolds {
			p.expiredHolds = append(p.expiredHolds, e.Name)
			return err
		}
		p.noteHold(expiry)
		if expiry > now {
			p.reserved, _ = p.reserved.Add(e.Value) // the sum was within a limit
		}
		return err
	})
	if err != nil {
		return err
	}
	results, err := v.read(store.Op{Kind: store.KindStat, Name: p.names.holds})
	if err == nil && results[0].Revision != p.holdsRevision {
		return v.load(p)
	}
	return err
}

// noteHold updates firstExpiry for a hold that the hash has.
func (p *period) noteHold(expiry int64) {
	p.firstExpiry = min(cmp.Or(p.firstExpiry, math.MaxInt64), expiry)
}

func (p *period) remaining() quipu.Decimal { return remainder(remainder(p.limit, p.used), p.reserved) }

// check returns a *Denial if amount exceeds the remainder of p.
func (v *view) check(p *period, amount quipu.Decimal) error {
	if amount.Cmp(p.remaining()) > 0 {
		return &Denial{v.status(p), amount}
	}
	return nil
}

func (v *view) status(p *period) Status {
	s := Status{
		Name: p.quota.Name, Step: p.quota.Step.String(),
		Limit: p.limit, Used: p.used, Reserved: p.reserved, Remaining: p.remaining(),
	}
	if p.start != 0 { // it is 0 for the step total, and for a period that was deleted
		s.Period, s.ResetAt = v.localTime(p.start), v.localTime(p.end)
		s.ResetInMs = max(p.end*1000-v.Now.UnixMilli(), 0)
	}
	return s
}

func (v *view) statuses(periods []*period) []Status {
	all := make([]Status, len(periods))
	for i, p := range periods {
		all[i] = v.status(p)
	}
	return all
}

func (v *view) localTime(unix int64) time.Time { return time.Unix(unix, 0).In(v.Location) }
