package migrate

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"reflect"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/metering/scrape"
	"github.com/quipudb/quipu/internal/naming"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

const hidden = naming.HiddenPrefix

// withFraction returns op with a quarter added to its value.
func withFraction(op client.Op) client.Op {
	op.Value = quipu.NewDecimal(op.Value.Floor(), quipu.FractionScale/4)
	return op
}

// migrate runs a migration, and returns the differences that it reports, one per line.
func migrate(t *testing.T, cfg Config) (totals Totals, differences string, err error) {
	cfg.OnDifference = func(s string) { differences += s + "\n" }
	totals, err = Run(t.Context(), cfg)
	return totals, differences, err
}

// TestHiddenNames checks that fractions, hidden names, their exact expiries and their request IDs are copied, even
// in a tenant that has no other names, and that the totals keep hidden names apart.
func TestHiddenNames(t *testing.T) {
	t.Parallel()
	for name, newTarget := range targets {
		t.Run(name, func(t *testing.T) {
			from, to := newEmbedded(t), newTarget(t)
			longest := hidden + strings.Repeat("<", naming.MaxHiddenBytes-1)
			ops := []client.Op{withFraction(setCounter("t", "a", -1)), addItem("only", longest, "i")}
			const n = batchOps + 10
			for i := range n {
				set := fmt.Sprint(hidden, "b/", i)
				ops = append(ops, withTTL(setCounter("t", fmt.Sprint(hidden, "e/", i), 1), time.Hour),
					addItem("t", set, "i"), expire("t", set, time.Hour))
			}
			from.mustDo(ops...)
			reqs := &requests{ops: []client.Op{withFraction(addWithID("only", hidden+"q/x", 1, from.NewID()))}}
			reqs.results = from.runBatch(reqs.ops)

			totals, differences, err := migrate(t, Config{From: from.Client, To: to.Client})
			want := Totals{Tenants: 2, Counters: 1, HiddenNames: 2*n + 2, RequestIDs: 1, Written: int64(len(ops)) + 1}
			if err != nil || totals != want {
				t.Fatalf("got %+v, %v and differences %q; want %+v", totals, err, differences, want)
			}
			mustEqual(t, from, to)
			reqs.checkReplay(to)
		})
	}
}

// TestUsage checks that the target has the source's time zone and history, and recognizes its events.
func TestUsage(t *testing.T) {
	ctx, from, to := t.Context(), newEmbedded(t), newTableStore(t)
	events := []quipu.Event{
		{ID: "1", Time: time.Now().Add(-48 * time.Hour), Name: "seconds", Value: new(quipu.NewDecimal(0, 1))},
		{ID: "2", Name: "users", Item: "ada"},
	}
	_, zoneErr := from.SetTimeZone(ctx, "Asia/Kolkata")
	_, eventsErr := from.SendEvents(ctx, events...)
	_, differences, err := migrate(t, Config{From: from.Client, To: to.Client})
	if err := errors.Join(zoneErr, eventsErr, err); err != nil {
		t.Fatal(err, differences)
	}
	results, err := to.SendEvents(ctx, events...)
	if err != nil || !results[0].Duplicate || !results[1].Duplicate {
		t.Errorf("retry of the events: got %+v, %v; want duplicates", results, err)
	}
	if calendar, err := to.TimeZone(ctx); err != nil || calendar.TimeZone != "Asia/Kolkata" {
		t.Errorf("got %+v, %v; want the source's time zone", calendar, err)
	}
	for _, e := range events {
		want, sourceErr := from.Usage(ctx, client.UsageQuery{Name: e.Name})
		got, targetErr := to.Usage(ctx, client.UsageQuery{Name: e.Name})
		if err := errors.Join(sourceErr, targetErr); err != nil || len(want.Rows) != 1 || !reflect.DeepEqual(got.Rows, want.Rows) {
			t.Errorf("usage of %s: got %+v, %v; want %+v", e.Name, got, err, want)
		}
	}
}

// TestQuotas checks that the target has the usage and the reservations of the source, and recognizes retries.
func TestQuotas(t *testing.T) {
	ctx, from, to := t.Context(), newEmbedded(t), newTableStore(t)
	q, id := quipu.Quota{Name: "q", Step: "year", Limit: quipu.Int(9), StartDate: time.Now().UTC().Format(time.DateOnly)}, from.NewID()
	amount := quipu.NewDecimal(1, 1)
	_, consumeErr := from.Consume(ctx, id, amount, q)
	_, reserveErr := from.Reserve(ctx, "canceled", quipu.Int(3), time.Hour, q)
	_, cancelErr := from.Settle(ctx, "canceled", quipu.Int(0))
	credits := quipu.Quota{Name: "credits", Step: "total", Limit: quipu.Int(900), Amount: new(quipu.Int(500))}
	want, openErr := from.Reserve(ctx, "open", quipu.Int(2), time.Hour, q, credits)
	_, differences, err := migrate(t, Config{From: from.Client, To: to.Client})
	if err := errors.Join(consumeErr, reserveErr, cancelErr, openErr, err); err != nil {
		t.Fatal(err, differences)
	}
	if got, err := to.Consume(ctx, id, amount, q); err != nil || !got.Replayed || got.Quotas[0].Used != amount {
		t.Errorf("retry of the consume: got %+v, %v; want a replay", got, err)
	}
	if got, err := to.Reserve(ctx, "canceled", quipu.Int(3), time.Hour, q); !errors.Is(err, quipu.ErrReservationClosed) {
		t.Errorf("retry of the canceled reservation: got %+v, %v", got, err)
	}
	got, err := to.Reserve(ctx, "open", quipu.Int(2), time.Hour, q, credits)
	if err != nil || !got.Replayed || !got.ExpiresAt.Equal(want.ExpiresAt) || got.Quotas[0].Remaining != want.Quotas[0].Remaining {
		t.Errorf("retry of the open reservation: got %+v, %v; want %+v", got, err, want)
	}
	got, err = to.Settle(ctx, "open", quipu.Int(4), quipu.QuotaAmount{Name: "credits", Step: "total", Amount: quipu.Int(420)})
	if err != nil || got.Quotas[0].Used.String() != "5.000000000000000001" || got.Quotas[0].Reserved.Sign() != 0 ||
		got.Quotas[1].Remaining != quipu.Int(480) {
		t.Errorf("settlement: got %+v, %v; want 4 and 420 more used, and nothing reserved", got, err)
	}
}

// TestOTLP checks that the target does not count the cumulative and delta points that the source has counted.
func TestOTLP(t *testing.T) {
	from, to := newEmbedded(t), newTableStore(t)
	start := time.Now().Add(-time.Minute).UnixNano()
	export := func(c *cluster, second int64, value, want string) {
		t.Helper()
		for name, temporality := range map[string]int{"delta": 1, "cumulative": 2} {
			body := fmt.Sprintf(`{"resourceMetrics":[{"scopeMetrics":[{"metrics":[{"name":%q,"sum":{"isMonotonic":true,
				"aggregationTemporality":%d,"dataPoints":[{"startTimeUnixNano":"%d","timeUnixNano":"%d","asDouble":%s}]}}]}]}]}`,
				name, temporality, start, start+second*1e9, value)
			r := httptest.NewRequest(http.MethodPost, "/v1/metrics", strings.NewReader(body))
			r.Header.Set("Content-Type", "application/json")
			c.deliver(r)
		}
		delta, deltaErr := c.GetDecimal(t.Context(), "delta_total")
		cumulative, cumulativeErr := c.GetDecimal(t.Context(), "cumulative_total")
		if got := fmt.Sprint(delta, cumulative); got != want || deltaErr != nil || cumulativeErr != nil {
			t.Errorf("got the totals %s (%v, %v), want %s", got, deltaErr, cumulativeErr, want)
		}
	}
	export(from, 1, "0.1", "0.1 0.1")
	if _, differences, err := migrate(t, Config{From: from.Client, To: to.Client}); err != nil {
		t.Fatal(err, differences)
	}
	export(to, 1, "0.1", "0.1 0.1")
	export(to, 2, "0.3", "0.4 0.3")
}

// TestHiddenDifferences checks that a difference in a fraction or a hidden name is a conflict, which Mirror resolves.
func TestHiddenDifferences(t *testing.T) {
	type ops = []client.Op
	counter := setCounter("t", hidden+"c", 1)
	for want, row := range map[string]struct{ source, target ops }{
		"t/a: 1.25 in the source, 1 in the target":          {ops{withFraction(setCounter("t", "a", 1))}, ops{setCounter("t", "a", 1)}},
		"t/c (hidden): 1 in the source, 1.25 in the target": {ops{counter}, ops{withFraction(counter)}},
		"t/c (hidden): absent in the source":                {ops{setCounter("t", "a", 1)}, ops{counter}},
		"t/c (hidden): 1 that expires at":                   {ops{withTTL(counter, time.Hour)}, ops{withTTL(counter, time.Hour+30*time.Second)}},
		`t/z (hidden): item "j" only in the target`:         {ops{addItem("t", hidden+"z", "i")}, ops{addItem("t", hidden+"z", "j")}},
	} {
		from, to := newEmbedded(t), newEmbedded(t)
		from.mustDo(row.source...)
		to.mustDo(row.target...)
		cfg := Config{From: from.Client, To: to.Client}
		if _, differences, err := migrate(t, cfg); !errors.Is(err, ErrConflict) || !strings.HasPrefix(differences, want) {
			t.Errorf("got %v and differences %q, want ErrConflict and %q", err, differences, want)
		}
		cfg.Mirror = true
		if _, differences, err := migrate(t, cfg); err != nil {
			t.Errorf("%s: Mirror: got %v and differences %q", want, err, differences)
		}
		mustEqual(t, from, to)
	}
}

// TestOnlyHiddenNames checks a tenant that has only hidden names with a token for specific tenants, and as a tenant
// that only the target has.
func TestOnlyHiddenNames(t *testing.T) {
	from, to := newEmbedded(t), newEmbedded(t)
	from.mustDo(setCounter("t", hidden+"c", 1))
	_, differences, err := migrate(t, Config{
		From: from.withToken(), To: to.withToken(), Tenants: []string{"t"}, SkipRequestIDs: true,
		OnEmptyTenant: func(tenant string) { t.Errorf("tenant %s is reported as empty", tenant) },
	})
	if err != nil {
		t.Fatal(err, differences)
	}
	mustEqual(t, from, to)

	from.mustDo(deleteOp("t", hidden+"c"))
	_, differences, err = migrate(t, Config{From: from.Client, To: to.Client, Mirror: true})
	if !errors.Is(err, ErrConflict) || !strings.HasPrefix(differences, "tenant t is only in the target") {
		t.Errorf("got %v and differences %q, want ErrConflict for the tenant", err, differences)
	}
}

// TestScrapeMarkers checks that scrape markers are neither copied nor compared.
func TestScrapeMarkers(t *testing.T) {
	from, to := newEmbedded(t), newEmbedded(t)
	from.mustDo(setCounter("t", "a", 1), setCounter("t", scrape.MarkerPrefix+"1", 1))
	to.mustDo(setCounter("t", scrape.MarkerPrefix+"2", 1))
	if totals, differences, err := migrate(t, Config{From: from.Client, To: to.Client}); err != nil || totals.Written != 1 {
		t.Errorf("got %+v, %v and differences %q; want one write", totals, err, differences)
	}
}

// TestTenantExpires checks that a tenant whose last name expires after the copy is not a difference.
func TestTenantExpires(t *testing.T) {
	from, to := newEmbedded(t), newEmbedded(t)
	from.mustDo(withTTL(setCounter("t", hidden+"c", 1), 50*time.Second))
	_, differences, err := migrate(t, Config{From: from.Client, To: to.Client, OnProgress: func(phase Phase, _ Totals) {
		if phase == Waiting {
			from.mustDo(deleteOp("t", hidden+"c")) // simulates its expiry
		}
	}})
	if err != nil {
		t.Errorf("got %v and differences %q, want success", err, differences)
	}
}

// TestRecordsExpire migrates while hidden counters and sets expire. None of them may remain in the target.
func TestRecordsExpire(t *testing.T) {
	for name, newTarget := range targets {
		t.Run(name, func(t *testing.T) {
			from, to := newEmbedded(t), newTarget(t)
			var ops []client.Op
			for i := range batchOps {
				ttl, set := time.Duration(1+i*7%batchOps)*2*time.Millisecond, fmt.Sprint(hidden, "b/", i)
				ops = append(ops, withTTL(setCounter("t", fmt.Sprint(hidden, "e/", i), 1), ttl),
					addItem("t", set, "i"), addItem("t", set, "j"), expire("t", set, ttl))
			}
			from.mustDo(ops...)
			if _, differences, err := migrate(t, Config{From: from.Client, To: to.Client}); err != nil {
				t.Fatalf("got %v and differences %q, want success", err, differences)
			}
			poll.Until(t, "the tenant to expire in the target", func() bool {
				for tenant, err := range to.Tenants(t.Context()) {
					if err != nil || tenant == "t" {
						return false
					}
				}
				return true
			})
		})
	}
}

// TestSetExpiresDuringCopy checks that a set keeps its expiry if it expires in the target and the copy of a missing
// item then creates it again.
func TestSetExpiresDuringCopy(t *testing.T) {
	from, to := newEmbedded(t), newEmbedded(t)
	const set = hidden + "b/x"
	expiry := time.Now().Add(50 * time.Second).UnixMilli()
	setExpiry := client.Op{Kind: client.KindExpire, Tenant: "t", Name: set, ExpireAtMs: expiry}
	from.mustDo(addItem("t", set, "i"), addItem("t", set, "j"), setExpiry)
	to.mustDo(addItem("t", set, "i"), setExpiry)
	simulateExpiry := sync.OnceFunc(func() { to.mustDo(deleteOp("t", set)) })
	beforeWrite := func(r *http.Request, _ func()) {
		body, _ := io.ReadAll(r.Body) // an error fails the request
		if r.Body = io.NopCloser(strings.NewReader(string(body))); strings.Contains(string(body), `"op":"addItem"`) {
			simulateExpiry()
		}
	}
	to.fault.Store(&beforeWrite)
	if _, differences, err := migrate(t, Config{From: from.Client, To: to.Client}); err != nil {
		t.Errorf("got %v and differences %q, want success", err, differences)
	}
}

// TestSlowPage checks that the TTL of a hidden name counts from the time at which its page was listed.
func TestSlowPage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ttlMs = 3 * ttlToleranceMs
		var got []bool
		for e := range prepareHidden(func(yield func(entry, error) bool) {
			for _, pageTimeMs := range []int64{1, 1, 2} {
				yield(entry{ttlMs: ttlMs, expireAtMs: pageTimeMs + ttlMs}, nil)
			}
		}) {
			got = append(got, e.expiresSoon())
			time.Sleep(time.Duration(2*ttlToleranceMs) * time.Millisecond)
		}
		if want := []bool{false, true, false}; !reflect.DeepEqual(got, want) {
			t.Errorf("expiresSoon: got %v, want %v", got, want)
		}
	})
}
