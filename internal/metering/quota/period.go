package quota

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"strconv"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/store"
)

// The hash of a period has the fields of state, and one hold for each second in which open reservations expire. A hold is
// the field "hold/UNIXTIME", and its value is the sum of those reservations.
//
// Nothing runs when a reservation expires. Instead, the state caches the sum of the holds, together with the time at which
// the first of them expires. From that time on, reads compute the sum again, until a write stores it.

const (
	holdPrefix = "hold/"
	// maxRemovedHolds limits the expired holds that one write removes from a period, and thereby the size of its effects.
	// A write adds at most one hold, so expired holds cannot accumulate.
	maxRemovedHolds = 8
)

func holdField(expiry int64) string { return holdPrefix + strconv.FormatInt(expiry, 10) }

// state holds the fixed fields of a period's hash. Times are Unix times in seconds.
type state struct {
	end              quipu.Decimal
	limit, startDate quipu.Decimal // of the last admitted request
	used, reserved   quipu.Decimal
	firstExpiry      quipu.Decimal // no hold expires earlier; 0 if there are no holds
}

var fieldNames = [...]string{"end", "limit", "startDate", "used", "reserved", "firstExpiry"}

// fields returns the fields in the order of fieldNames.
func (s *state) fields() [len(fieldNames)]*quipu.Decimal {
	return [...]*quipu.Decimal{&s.end, &s.limit, &s.startDate, &s.used, &s.reserved, &s.firstExpiry}
}

// period is one period of a quota.
type period struct {
	quota Quota
	start int64 // Unix time
	name  string
	state
	expireAt     int64    // of the hash, in Unix milliseconds
	expiredHolds []string // for the next write to remove

	// These fields describe the stored data.
	isLatest       bool // the quota's counter q/latest has this period
	stored         state
	storedExpireAt int64 // 0 if the hash does not exist
	revision       uint64
}

func newPeriod(q Quota, start int64) *period {
	return &period{quota: q, start: start, name: fmt.Sprintf("%s%d/%v/%s", periodPrefix, start, q.Step, q.Name)}
}

func (p *period) contains(t time.Time) bool { return p.start <= t.Unix() && t.Unix() < p.end.Whole }

// keepUntil keeps the hash of p at least until t.
func (p *period) keepUntil(t time.Time) { p.expireAt = max(p.expireAt, t.UnixMilli()) }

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
func (v *view) read(ops ...quipu.Op) ([]quipu.Result, error) {
	results := make([]quipu.Result, len(ops))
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
	req := store.ListRequest{Target: store.ListItems, Kind: quipu.KindHash, Tenant: v.Tenant, Name: name, Prefix: prefix}
	return metering.Scan(v.ctx, v.reader, req, visit)
}

// currentPeriod returns the current period of q, with the limit and the start date of q.
func (v *view) currentPeriod(q Quota) (*period, error) {
	results, err := v.read(quipu.Op{Kind: quipu.KindGet, Name: q.latestName()})
	if err != nil {
		return nil, err
	}
	v.Now = time.UnixMilli(results[0].Now)
	p := newPeriod(q, results[0].Value.Whole)
	if p.isLatest = results[0].Existed; p.isLatest {
		err = v.load(p)
	}
	if err == nil && !p.contains(v.Now) {
		p = v.periodAfter(p, q)
		err = v.load(p)
	}
	p.limit, p.startDate = q.Limit, quipu.Int(q.StartDate.Unix())
	return p, err
}

// periodAfter returns the current period of q, given that the latest period is not current. If the start date has changed,
// the result is shortened so that the two do not overlap. A period thus always lasts until the end that it first had.
func (v *view) periodAfter(latest *period, q Quota) *period {
	start, end := q.periodAt(v.Now, v.Location)
	first := start.Unix()
	if latest.end.Whole <= v.Now.Unix() { // false only if log time was set back
		first = max(first, latest.end.Whole)
	}
	p := newPeriod(q, first)
	p.end, p.limit = quipu.Int(end.Unix()), q.Limit
	return p
}

// load reads the state of each period that is stored. The amounts of one period are from a single point in time.
func (v *view) load(periods ...*period) error {
	ops := make([]quipu.Op, 0, len(periods)*len(fieldNames))
	for _, p := range periods {
		for _, field := range fieldNames {
			ops = append(ops, quipu.Op{Kind: quipu.KindGetField, Name: p.name, Member: field})
		}
	}
	results, err := v.read(ops...)
	if err != nil {
		return err
	}
	for i, p := range periods {
		own := results[i*len(fieldNames):]
		if !own[0].Existed {
			continue
		}
		for j, field := range p.stored.fields() {
			*field = own[j].Value
		}
		p.storedExpireAt, p.revision = own[0].ExpireAt, own[0].Revision
		p.state, p.expireAt = p.stored, p.storedExpireAt
		if now := own[0].Now / 1000; p.firstExpiry.Whole != 0 && p.firstExpiry.Whole <= now {
			if err := v.sumHolds(p, now); err != nil {
				return err
			}
		}
	}
	return nil
}

// sumHolds computes the reserved amount as of the Unix time now. It loads p again if a write has changed it meanwhile.
func (v *view) sumHolds(p *period, now int64) error {
	p.reserved, p.firstExpiry, p.expiredHolds = quipu.Decimal{}, quipu.Decimal{}, nil
	err := v.scanFields(p.name, holdPrefix, func(e *store.ListEntry) error {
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
	results, err := v.read(quipu.Op{Kind: quipu.KindStat, Name: p.name})
	if err == nil && results[0].Revision != p.revision {
		return v.load(p)
	}
	return err
}

// noteHold updates firstExpiry for a hold that the hash has.
func (p *period) noteHold(expiry int64) {
	p.firstExpiry.Whole = min(cmp.Or(p.firstExpiry.Whole, math.MaxInt64), expiry)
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
	return Status{
		Name: p.quota.Name, Step: p.quota.Step.String(),
		Period: v.localTime(p.start), ResetAt: v.localTime(p.end.Whole), ResetInMs: max(p.end.Whole*1000-v.Now.UnixMilli(), 0),
		Limit: p.limit, Used: p.used, Reserved: p.reserved, Remaining: p.remaining(),
	}
}

func (v *view) statuses(periods []*period) []Status {
	all := make([]Status, len(periods))
	for i, p := range periods {
		all[i] = v.status(p)
	}
	return all
}

func (v *view) localTime(unix int64) time.Time { return time.Unix(unix, 0).In(v.Location) }
