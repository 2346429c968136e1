package quota

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/quotarules"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

func (f *fixture) batch(requests []Request) (summaries []string) {
	for _, result := range f.Do(f.t.Context(), "t", requests...) {
		summaries = append(summaries, summarizeResult(result))
	}
	return summaries
}

// longID returns an ID with the length of a UUID.
func longID(i int) string { return fmt.Sprintf("%036d", i) }

// holdEvery makes the reservations longID(1) to longID(n), which expire at the given interval.
func (f *fixture) holdEvery(interval time.Duration, n int, quotas ...Quota) {
	f.t.Helper()
	for i := 1; i <= n; i++ {
		got := f.reserve(longID(i), "0", time.Duration(i)*interval, quotas...)
		if !strings.HasPrefix(got, "open") {
			f.t.Fatalf("reservation %d: got %q, want it open", i, got)
		}
	}
}

// expectDeferrals checks the deferrals since its last call.
func (f *fixture) expectDeferrals(want ...quotarules.Verdict) {
	f.t.Helper()
	if !slices.Equal(f.pool.deferrals, want) {
		f.t.Errorf("got deferrals with the verdicts %v, want %v", f.pool.deferrals, want)
	}
	f.pool.deferrals = nil
}

func keyed(action Action, key string, quotas ...Quota) Request {
	return Request{Action: action, ID: store.RequestID{Key: key}, Quotas: quotas}
}

// TestDeferrals sends three requests, of which the second is deferred. With any fault in either commit
// and a retry, each must be applied once, and in order.
func TestDeferrals(t *testing.T) {
	total := per(metering.Total, "n", "1000")
	monthly := per(metering.Month, "n", "1000").from("2026-01-20")
	// around returns a batch whose first and last requests need no correction but that of the zone.
	around := func(others ...Quota) []Request {
		return []Request{
			keyed(Consume, "a", total.by("1")),
			keyed(Consume, "b", append([]Quota{total.by("10")}, others...)...),
			keyed(Consume, "c", total.by("100")),
		}
	}
	for _, tc := range []struct {
		name    string
		verdict quotarules.Verdict
		prepare func(*fixture) []Request
	}{
		{"zone", quotarules.WrongZone, func(f *fixture) []Request {
			f.batch(around()[:1]) // a retry is never deferred
			f.restart("Asia/Tokyo")
			return around()
		}},
		{"period", quotarules.WrongPeriod, func(f *fixture) []Request {
			f.clockError = -time.Millisecond
			return around(per(metering.Hour, "other", "1"))
		}},
		{"start date", quotarules.WrongStartDate, func(f *fixture) []Request {
			f.consume("", "5", monthly)
			f.setTime("2030-01-21T00:00:00Z")
			return []Request{
				keyed(Consume, "a", total.by("1")),
				keyed(SetUsage, "b", per(metering.Month, "n", "0").by("11")),
				keyed(Consume, "c", monthly.by("100")),
			}
		}},
		{"room", quotarules.NeedsRoom, func(f *fixture) []Request {
			var large []Quota
			for i := range limit.QuotasPerRequest - 1 {
				large = append(large, per(metering.Day, fmt.Sprint(i), "9000000000000000000").by("100000000000000000.7"))
			}
			f.holdEvery(time.Minute, 60, large...)
			return around(large...)
		}},
	} {
		for _, fc := range []struct {
			faults []memstore.Fault
			want   string // the usage after each request, or its error
		}{
			{nil, "1 11 111"},
			{[]memstore.Fault{memstore.FailBefore}, "not-ready not-ready not-ready"},
			{[]memstore.Fault{memstore.LoseResult}, "unknown unknown unknown"},
			{[]memstore.Fault{memstore.NoFault, memstore.FailBefore}, "1 not-ready not-ready"},
			{[]memstore.Fault{memstore.NoFault, memstore.LoseResult}, "1 unknown unknown"},
		} {
			t.Run(fmt.Sprint(tc.name, fc.faults), func(t *testing.T) {
				f := newFixture(t, "UTC", noon)
				requests := tc.prepare(f)
				f.faults, f.pool.deferrals = fc.faults, nil
				f.expect(strings.Join(f.usages(requests), " "), fc.want)
				if len(fc.faults) != 1 { // otherwise the sender has not seen the deferral
					f.expectDeferrals(tc.verdict)
				}
				f.expect(strings.Join(f.usages(requests), " "), "1 11 111")
				f.expect(f.check(requests[2].Quotas[0]), "n 00:00 111+0/1000")
			})
		}
	}
}

// TestBatchBeforeUpgrade checks that only the plans of a batch fail, and that the other requests stay in order although
// some are sent twice.
func TestBatchBeforeUpgrade(t *testing.T) {
	q := per(metering.Total, "n", "1000")
	reserve := func(id, amount string) Request {
		return Request{Action: Reserve, ReservationID: id, TTLMs: 1000, Quotas: []Quota{q.by(amount)}}
	}
	settle := func(id, amount string, plan ...Quota) Request {
		return Request{Action: Settle, ReservationID: id, DefaultAmount: new(dec(amount)), Quotas: plan}
	}
	consume := func(amount string) Request { return keyed(Consume, amount, q.by(amount)) }
	current := q
	current.HasLimit = true
	steps := []struct {
		request Request
		want    string
	}{
		{settle("r", "500", current), "upgrade-unfinished"},
		{consume("1"), "n 00:00 1+0/1000"},
		{reserve("r", "5"), "open n 00:00 1+5/1000"},
		{consume("2"), "n 00:00 3+5/1000"},
		{settle("r", "500", current), "upgrade-unfinished"},
		{settle("r", "10"), "settled n 00:00 13+0/1000"},
		{reserve("s", "7"), "open n 00:00 13+7/1000"},
		{settle("s", "500", current), "upgrade-unfinished"},
		{consume("100"), "n 00:00 113+7/1000"},
	}
	for first := range steps { // the batch starts with each kind of request
		f := newFixture(t, "UTC", noon)
		f.store.SetVersion(store.FirstVersion)
		var requests []Request
		for _, step := range steps {
			requests = append(requests, step.request)
		}
		for i, got := range append(f.batch(requests[:first]), f.batch(requests[first:])...) {
			f.expect(got, steps[i].want)
		}
		f.store.SetVersion(store.PlanVersion)
		f.expect(f.do(settle("s", "500", current)), "settled n 00:00 613+0/1000")
	}
}

// usages sends a batch, and returns for each request the usage of its first quota, or its error.
func (f *fixture) usages(requests []Request) (all []string) {
	for _, r := range f.Do(f.t.Context(), "t", requests...) {
		if r.Err != nil {
			all = append(all, summarizeResult(r))
		} else {
			all = append(all, r.Quotas[0].Used.String())
		}
	}
	return all
}

func TestCorrectionsAreRemembered(t *testing.T) {
	f, q := newFixture(t, "Asia/Kolkata", noon), per(metering.Minute, "api", "10")
	f.consume("k", "1", q)
	f.restart("UTC")
	f.clockError = time.Hour
	f.expect(f.consume("k", "1", q), "api 17:30 1+0/10, replayed")
	for i := 1; i <= 5; i++ {
		f.advance(time.Minute)
		f.expect(f.consume("", "1", q), fmt.Sprintf("api 17:3%d 1+0/10", i))
	}
	f.expectDeferrals(quotarules.WrongZone, quotarules.WrongPeriod)

	// A deleted tenant starts again with the default zone.
	f.pool.Do(t.Context(), []store.Op{{Kind: store.OpDropTenant, Tenant: "t"}}, nil, make([]store.Result, 1))
	f.expect(f.consume("", "1", q), "api 12:05 1+0/10")
}

// TestBatchInSeveralCommits checks a batch that does not fit in an entry, with a fault in its second commit.
func TestBatchInSeveralCommits(t *testing.T) {
	var quotas []Quota
	for i := range limit.QuotasPerRequest {
		quotas = append(quotas, per(metering.Day, fmt.Sprintf("%0*d", limit.QuotaNameBytes, i), "1000").by("1"))
	}
	var requests []Request
	var inOrder []string
	for i := range limit.ShardBatchBytes / (limit.QuotasPerRequest * limit.QuotaNameBytes) {
		requests = append(requests, keyed(Consume, longID(i), quotas...))
		inOrder = append(inOrder, fmt.Sprint(i+1))
	}
	for fault, want := range map[memstore.Fault]struct{ sent, unsent string }{
		memstore.FailBefore: {"not-ready", "not-ready"},
		memstore.LoseResult: {"unknown", "deadline"},
	} {
		f := newFixture(t, "UTC", noon)
		f.faults = []memstore.Fault{memstore.NoFault, fault}
		var sizes []int
		f.pool.afterDo = func(ops []store.Op, _ []store.Result) { sizes = append(sizes, len(ops)) }
		got := f.usages(requests)
		if len(sizes) != 2 || sizes[0]+sizes[1] >= len(requests) {
			t.Fatalf("submitted %v of %d requests, want two submissions and a rest", sizes, len(requests))
		}
		sent := slices.Repeat([]string{want.sent}, sizes[1])
		unsent := slices.Repeat([]string{want.unsent}, len(requests)-sizes[0]-sizes[1])
		f.expect(fmt.Sprint(got), fmt.Sprint(slices.Concat(inOrder[:sizes[0]], sent, unsent)))
		f.expect(fmt.Sprint(f.usages(requests)), fmt.Sprint(inOrder))
	}
}

// TestTypicalRequestsHaveRoom checks that requests take one commit, even on quotas with a hold in every
// second of the default TTL, and at the start of a period.
func TestTypicalRequestsHaveRoom(t *testing.T) {
	const holds = int(limit.ReservationTTL / time.Second)
	for _, n := range []int{1, 4} {
		t.Run(fmt.Sprint(n, " quotas"), func(t *testing.T) {
			f := newFixture(t, "America/Los_Angeles", noon)
			var quotas []Quota
			for i := range n {
				quotas = append(quotas, per(metering.Minute, fmt.Sprintf("%040d", i), "1000000").by("12.345"))
			}
			f.holdEvery(time.Second, holds, quotas...)
			f.expectDeferrals()
			for i := range 2 {
				f.consume("", "1", quotas...)
				f.expectDeferrals()
				f.settle(longID(holds-i), "1.5")
				f.expectDeferrals()
				f.setUsage(longID(i), "1", quotas[0])
				f.expectDeferrals()
				f.advance(time.Minute)
			}
			f.reserve(longID(0), "1", limit.ReservationTTL, quotas...)
			f.expectDeferrals()
		})
	}
}
