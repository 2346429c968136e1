package quota

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

// fixture is a service on an in-memory store with a fake clock.
type fixture struct {
	Service
	*pool.Pool
	t     testing.TB
	nowMs atomic.Int64
	// hooks run before the next commits, one each, and choose their faults.
	hooks []func() memstore.Fault
}

func newFixture(t testing.TB, zone, now string) *fixture {
	f := &fixture{t: t}
	f.nowMs.Store(parseTime(now).UnixMilli())
	var err error
	if f.Pool, err = pool.New(pool.Config{Store: memstore.New(memstore.Config{Now: f.now})}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(f.Close)
	f.Service = Service{f, &metering.Config{TimeZone: zone}}
	return f
}

// Do implements metering.Backend.
func (f *fixture) Do(ctx context.Context, ops []quipu.Op, groups []store.Group, results []quipu.Result) {
	fault := memstore.NoFault
	if hooks := f.hooks; len(hooks) > 0 && strings.HasPrefix(ops[0].Name, prefix) {
		f.hooks = nil // the hook may send requests itself
		fault = hooks[0]()
		f.hooks = hooks[1:]
	}
	if fault != memstore.FailBefore {
		f.Pool.Do(ctx, ops, groups, results)
	}
	for i := range results {
		switch fault {
		case memstore.FailBefore:
			results[i] = quipu.Result{Code: quipu.CodeNotReady}
		case memstore.LoseResult:
			results[i] = quipu.Result{Code: quipu.CodeUnknown}
		}
	}
}

func (f *fixture) inject(faults ...memstore.Fault) {
	f.hooks = nil
	for _, fault := range faults {
		f.hooks = append(f.hooks, func() memstore.Fault { return fault })
	}
}

func (f *fixture) beforeCommit(run func()) {
	f.hooks = append(f.hooks, func() memstore.Fault { run(); return memstore.NoFault })
}

func (f *fixture) now() time.Time { return time.UnixMilli(f.nowMs.Load()) }

func (f *fixture) advance(d time.Duration) { f.nowMs.Add(d.Milliseconds()) }

func (f *fixture) dropTenant() {
	f.Pool.Do(f.t.Context(), []quipu.Op{{Kind: quipu.KindDropTenant, Tenant: "t"}}, nil, make([]quipu.Result, 1))
}

// counters returns the names and values of the quotas' counters.
func (f *fixture) counters() map[string]quipu.Decimal {
	all := make(map[string]quipu.Decimal)
	req := store.ListRequest{Target: store.ListHiddenNames, Tenant: "t", Prefix: prefix}
	err := metering.Scan(f.t.Context(), f, req, func(e *store.ListEntry) error {
		all[e.Name] = e.Value
		return nil
	})
	if err != nil {
		f.t.Fatal(err)
	}
	return all
}

func parseTime(s string) time.Time {
	t, err := time.Parse(time.RFC3339, s)
	if err != nil {
		panic(err)
	}
	return t
}

func dec(s string) quipu.Decimal {
	d, err := quipu.ParseDecimal(s)
	if err != nil {
		panic(err)
	}
	return d
}

func perMinute(limit string) Quota { return Quota{"t", "api", metering.Minute, dec(limit)} }

// describe summarizes a result as "START used/remaining amount", followed by "replayed" or an error code.
func describe(s Status, err error) string {
	text := ""
	if !s.Period.IsZero() {
		text = fmt.Sprintf("%s %v/%v %v", s.Period.Format("15:04"), s.Used, s.Remaining, s.Applied)
	}
	if s.Replayed {
		text += " replayed"
	}
	if e, ok := errors.AsType[*quipu.Error](err); ok {
		text += " " + e.Code.String() + " " + e.Field
	} else if err != nil {
		text += " " + err.Error()
	}
	return strings.TrimSpace(text)
}

func (f *fixture) expect(got, want string) {
	f.t.Helper()
	if got != want {
		f.t.Errorf("got %q, want %q", got, want)
	}
}

func (f *fixture) consume(q Quota, amount, key, want string) {
	f.t.Helper()
	f.expect(describe(f.Consume(f.t.Context(), q, dec(amount), quipu.RequestID{Key: key})), want)
}

func (f *fixture) check(q Quota, amount, want string) {
	f.t.Helper()
	f.expect(describe(f.Check(f.t.Context(), q, dec(amount))), want)
}

func (f *fixture) refund(q Quota, start, amount, key, want string) {
	f.t.Helper()
	f.expect(describe(f.Refund(f.t.Context(), q, parseTime(start), dec(amount), quipu.RequestID{Key: key})), want)
}

const noon = "2030-01-15T12:00:00Z"

func TestConsumeAndCheck(t *testing.T) {
	f, q := newFixture(t, "UTC", noon), perMinute("1")
	f.check(q, "0", "12:00 0/1 0")
	f.consume(q, "1.5", "", "12:00 0/1 0 quota-exceeded amount")
	if got := f.counters(); len(got) != 0 {
		t.Errorf("a check and a denial left %v", got)
	}
	for i := 1; i <= 9; i++ {
		f.consume(q, "0.1", "", fmt.Sprintf("12:00 0.%d/0.%d 0.1", i, 10-i))
	}
	f.check(q, "0.1", "12:00 0.9/0.1 0")
	f.check(q, "0.2", "12:00 0.9/0.1 0 quota-exceeded")
	f.consume(q, "0.100000000000000001", "k", "12:00 0.9/0.1 0 quota-exceeded")
	f.consume(q, "0.1", "k", "12:00 1/0 0.1") // the denial did not use the ID

	f.check(perMinute("0.5"), "0", "12:00 1/0 0")
	f.consume(perMinute("0.5"), "0.1", "", "12:00 1/0 0 quota-exceeded")
	f.consume(perMinute("0"), "1", "", "12:00 1/0 0 quota-exceeded amount")
	f.consume(perMinute("3"), "1", "", "12:00 2/1 1")
	largest := fmt.Sprint(int64(math.MaxInt64))
	f.consume(perMinute(largest), largest, "", "12:00 2/9223372036854775805 0 quota-exceeded")

	// Another step or name is another quota, with its own request IDs.
	f.consume(Quota{"t", "api", metering.Hour, q.Limit}, "1", "k", "12:00 1/0 1")
	f.consume(Quota{"t", strings.Repeat("x", quipu.MaxNameBytes), metering.Minute, q.Limit}, "1", "k", "12:00 1/0 1")

	f.advance(time.Minute - time.Millisecond)
	f.consume(q, "1", "", "12:00 2/0 0 quota-exceeded")
	f.advance(time.Millisecond)
	f.consume(q, "1", "", "12:01 1/0 1")
}

func TestInvalidRequests(t *testing.T) {
	f, q := newFixture(t, "UTC", noon), perMinute("1")
	f.consume(q, "0", "", "invalid amount")
	f.consume(q, "-1", "", "invalid amount")
	f.consume(perMinute("-0.1"), "1", "", "invalid limit")
	f.consume(Quota{"t", "api", 0, q.Limit}, "1", "", "invalid step")
	f.consume(Quota{"t", "\x01", q.Step, q.Limit}, "1", "", "invalid name")
	f.consume(Quota{"", "api", q.Step, q.Limit}, "1", "", "invalid tenant")
	f.consume(Quota{"_node", "api", q.Step, q.Limit}, "1", "", "reserved tenant")
	f.check(q, "-1", "invalid amount")
	f.refund(q, noon, "-1", "", "invalid amount")
	f.refund(q, "2030-01-15T12:00:00.001Z", "1", "", "invalid period")
	f.refund(q, "9999-12-31T23:59:00Z", "1", "", "invalid period")
	if page, err := f.List(t.Context(), store.ListRequest{Target: store.ListTenants, Limit: 1}); err != nil || len(page.Entries) > 0 {
		t.Errorf("got the tenants %v, %v; want none", page.Entries, err)
	}
}

// TestPeriods checks that a quota stays exhausted for exactly its period, and that a retry finds that period.
func TestPeriods(t *testing.T) {
	for _, tc := range []struct {
		zone       string
		step       metering.Step
		start, end string
	}{
		{"Europe/Berlin", metering.Day, "2030-03-31T00:00:00+01:00", "2030-04-01T00:00:00+02:00"},
		{"Europe/Berlin", metering.Day, "2030-10-27T00:00:00+02:00", "2030-10-28T00:00:00+01:00"},
		{"Europe/Berlin", metering.Hour, "2030-10-27T02:00:00+02:00", "2030-10-27T02:00:00+01:00"},
		{"Asia/Kolkata", metering.Hour, "2030-01-01T05:00:00+05:30", "2030-01-01T06:00:00+05:30"},
		{"Asia/Kathmandu", metering.Month, "2028-02-01T00:00:00+05:45", "2028-03-01T00:00:00+05:45"},
		{"Australia/Lord_Howe", metering.Hour, "2030-10-06T02:30:00+11:00", "2030-10-06T03:00:00+11:00"},
		{"America/St_Johns", metering.Month, "2030-12-01T00:00:00-03:30", "2031-01-01T00:00:00-03:30"},
	} {
		t.Run(tc.zone+"/"+tc.start, func(t *testing.T) {
			f, q := newFixture(t, tc.zone, tc.start), Quota{"t", "api", tc.step, dec("2")}
			start, end := tc.start[11:16], tc.end[11:16]
			f.consume(q, "1", "", start+" 1/1 1")
			f.Config = &metering.Config{TimeZone: "Asia/Tokyo"} // the tenant's zone is now fixed
			f.nowMs.Store(parseTime(tc.end).UnixMilli() - 1)
			f.consume(q, "1", "k", start+" 2/0 1")
			f.consume(q, "1", "", start+" 2/0 0 quota-exceeded")
			f.advance(time.Millisecond)
			s, err := f.Consume(t.Context(), q, dec("1"), quipu.RequestID{Key: "k"})
			f.expect(fmt.Sprint(s.Period.Format(time.RFC3339), " ", s.ResetAt.Format(time.RFC3339), " ", s.ResetInMs, s.Replayed, err),
				tc.start+" "+tc.end+" 1 true <nil>")
			f.consume(q, "2", "", end+" 2/0 2")
			f.refund(q, tc.start, "1", "", start+" 1/1 1")
		})
	}
}

func TestRetryInLaterPeriod(t *testing.T) {
	f, q := newFixture(t, "UTC", noon), perMinute("10")
	f.inject(memstore.FailBefore, memstore.LoseResult)
	f.consume(q, "3", "before", "not-ready")
	f.consume(q, "2.5", "lost", "unknown")
	f.consume(q, "1", "", "12:00 3.5/6.5 1")
	checkRetries := func() {
		t.Helper()
		f.consume(q, "2.5", "lost", "12:00 2.5/7.5 2.5 replayed")
		f.consume(q, "2", "lost", "id-reused")
		f.consume(perMinute("11"), "2.5", "lost", "id-reused")
	}
	checkRetries()
	f.advance(time.Minute)
	checkRetries()
	f.check(q, "0", "12:01 0/10 0")

	// Faults in the two commits that look up the original result.
	for _, fault := range []memstore.Fault{memstore.FailBefore, memstore.LoseResult} {
		want := map[memstore.Fault]string{memstore.FailBefore: "not-ready", memstore.LoseResult: "unknown"}[fault]
		f.inject(memstore.NoFault, fault, memstore.NoFault, memstore.NoFault, fault)
		f.consume(q, "2.5", "lost", want)
		f.consume(q, "2.5", "lost", want)
	}
	f.consume(q, "3", "before", "12:01 3/7 3")
	f.consume(q, "7", "", "12:01 10/0 7")
	checkRetries() // an exhausted quota does not deny a retry

	f.advance(20 * time.Hour)
	checkRetries()
	if got := f.counters(); len(got) != 0 {
		t.Errorf("got %v, want all counters expired and none revived", got)
	}
	f.dropTenant()
	f.Config = &metering.Config{TimeZone: "Asia/Kolkata"}
	f.consume(q, "2.5", "lost", "17:30 2.5/7.5 2.5 replayed")
}

func TestUUIDv7(t *testing.T) {
	f, q := newFixture(t, "UTC", noon), perMinute("10")
	id := quipu.NewIDSource(f.now).Next()
	for _, want := range []string{"12:00 1/9 1", "12:00 1/9 1 replayed", "id-expired"} {
		f.expect(describe(f.Consume(t.Context(), q, dec("1"), id)), want)
		f.advance(13 * time.Hour)
	}
}

func TestDelayedCommit(t *testing.T) {
	f, q := newFixture(t, "UTC", noon), perMinute("10")

	// The period ends before the commit, so the consume moves to the next period.
	f.consume(q, "1", "", "12:00 1/9 1")
	f.beforeCommit(func() { f.advance(time.Minute); f.consume(q, "2", "", "12:01 2/8 2") })
	f.consume(q, "8", "", "12:01 10/0 8")
	f.refund(q, noon, "10", "", "12:00 0/10 1")

	// An exhausted period that has ended does not deny it either.
	f.beforeCommit(func() { f.advance(time.Minute) })
	f.consume(q, "4", "late", "12:02 4/6 4")

	// The original arrives after its retry, which was in the next period.
	f.beforeCommit(func() { f.advance(time.Minute); f.consume(q, "5", "k", "12:03 5/5 5") })
	f.consume(q, "5", "k", "12:03 5/5 5 replayed")
	f.refund(q, "2030-01-15T12:02:00Z", "10", "", "12:02 0/10 4")
	f.check(q, "0", "12:03 5/5 0")

	// The tenant is deleted, and gets another time zone.
	f.beforeCommit(func() { f.dropTenant(); f.Config.TimeZone = "Asia/Kolkata" })
	f.consume(Quota{"t", "api", metering.Hour, q.Limit}, "1", "", "17:00 1/9 1")

	for range maxAttempts {
		f.beforeCommit(func() { f.advance(time.Minute) })
	}
	f.consume(q, "1", "", "busy")
}

func TestRefund(t *testing.T) {
	f, q := newFixture(t, "UTC", noon), perMinute("10")
	f.refund(q, noon, "1", "early", "12:00 0/10 0")
	f.refund(q, "2040-01-01T00:00:00Z", "1", "", "00:00 0/10 0")
	if got := f.counters(); len(got) != 0 {
		t.Errorf("refunds created %v", got)
	}
	f.consume(q, "5", "order", "12:00 5/5 5")
	f.refund(q, noon, "1", "early", "12:00 0/10 0 replayed")
	f.inject(memstore.FailBefore, memstore.LoseResult)
	f.refund(q, noon, "1.25", "order", "not-ready")
	f.refund(q, noon, "1.25", "order", "unknown")
	f.refund(q, "2030-01-15T17:30:00+05:30", "1.25", "order", "12:00 3.75/6.25 1.25 replayed")
	f.refund(q, noon, "2", "order", "id-reused")
	f.consume(q, "5", "order", "12:00 5/5 5 replayed")
	f.check(q, "0", "12:00 3.75/6.25 0")

	f.advance(time.Minute)
	f.consume(q, "6", "", "12:01 6/4 6")
	f.refund(q, "2030-01-15T12:01:00Z", "1.25", "order", "id-reused")
	f.refund(q, noon, "1", "", "12:00 2.75/7.25 1")
	f.refund(q, noon, "9", "", "12:00 0/10 2.75")
	f.check(q, "0", "12:01 6/4 0")

	// A refund does not extend the retention.
	f.advance(time.Minute + time.Hour - time.Millisecond)
	f.refund(q, "2030-01-15T12:01:00Z", "1", "", "12:01 5/5 1")
	f.advance(time.Millisecond)
	f.refund(q, "2030-01-15T12:01:00Z", "1", "", "12:01 0/10 0")
	if got := f.counters(); len(got) != 0 {
		t.Errorf("got %v, want all counters expired", got)
	}
}

// TestConcurrentRetries sends each request from several goroutines while periods end.
func TestConcurrentRetries(t *testing.T) {
	f, q := newFixture(t, "UTC", noon), perMinute("7")
	var grants sync.Map // by key, the start of the period
	var wg sync.WaitGroup
	for worker := range 4 {
		wg.Go(func() {
			for i := range 60 {
				if worker == 0 && i%10 == 9 {
					f.advance(time.Minute)
				}
				s, err := f.Consume(t.Context(), q, dec("1"), quipu.RequestID{Key: fmt.Sprint(i)})
				if err == nil {
					if first, _ := grants.LoadOrStore(i, s.Period); !first.(time.Time).Equal(s.Period) {
						t.Errorf("request %d was granted in both %v and %v", i, first, s.Period)
					}
				} else if !errors.Is(err, quipu.ErrQuotaExceeded) && !errors.Is(err, quipu.ErrBusy) {
					t.Error(err)
				}
			}
		})
	}
	wg.Wait()
	want := make(map[string]int64)
	for _, start := range grants.Range {
		want[q.periodAt(start.(time.Time), time.UTC).counter()]++
	}
	got := f.counters()
	delete(got, q.marker())
	for name, used := range got {
		if used.Whole != want[name] || used.Cmp(q.Limit) > 0 {
			t.Errorf("%q: used %v, but granted %d of %v", name, used, want[name], q.Limit)
		}
	}
	if len(got) != len(want) || len(got) == 0 {
		t.Errorf("got %v, want %v", got, want)
	}
}

// FuzzQuota compares a sequence of requests, faults and clock steps with a model. Each request takes two bytes.
func FuzzQuota(f *testing.F) {
	f.Add([]byte("\x00\x13\x03\x09\x00\x13\x00\x14\x01\x13\x02\x00\x08\x2f\x03\x0f\x00\x2f\x04\x37\x01\x2f\x01\x13\x00\x4f\x00\x5f"))
	f.Fuzz(func(t *testing.T, script []byte) {
		f, q := newFixture(t, "UTC", noon), perMinute("20")
		type receipt struct {
			amount int64
			start  time.Time
			result string
		}
		used, receipts := make(map[time.Time]int64), make(map[string]receipt)
		for script = script[:min(len(script), 200)]; len(script) >= 2; script = script[2:] { // too short for anything to expire
			action, fault := script[0]&3, memstore.Fault(script[0]>>2%3)
			amount, key := int64(script[1]&15)+1, fmt.Sprint(script[1]>>4)
			start, delta, scope := f.now().UTC().Truncate(time.Minute), amount, "consume"
			switch action {
			case 1:
				start = start.Add(-time.Duration(script[0]>>7) * time.Minute)
				delta, scope = -min(amount, used[start]), "refund"
			case 2:
				f.check(q, "0", fmt.Sprintf("%s %d/%d 0", start.Format("15:04"), used[start], 20-used[start]))
				continue
			case 3:
				f.advance(time.Duration(amount) * 2 * time.Second)
				continue
			}
			after := used[start] + delta
			want := fmt.Sprintf("%s %d/%d %d", start.Format("15:04"), after, 20-after, max(delta, -delta))
			switch r, retry := receipts[scope+key]; {
			case fault == memstore.FailBefore:
				want = "not-ready"
			case retry && r.amount == amount && (action == 0 || r.start.Equal(start)):
				want = r.result + " replayed"
			case retry:
				want = "id-reused"
			case after > 20:
				want = fmt.Sprintf("%s %d/%d 0 quota-exceeded", start.Format("15:04"), used[start], 20-used[start])
			default:
				used[start], receipts[scope+key] = after, receipt{amount, start, want}
			}
			if f.inject(fault); fault == memstore.LoseResult {
				want = "unknown"
			}
			if action == 0 {
				f.consume(q, fmt.Sprint(amount), key, want)
			} else {
				f.refund(q, start.Format(time.RFC3339), fmt.Sprint(amount), key, want)
			}
		}
	})
}
