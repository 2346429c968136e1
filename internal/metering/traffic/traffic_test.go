package traffic

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/metering/usage"
	"github.com/quipudb/quipu/internal/store"
)

const noon = "2030-03-15T12:00:30Z"

// run lets a sender serve and export once in each of the next minutes.
func (f *fixture) run(s *sender, minutes int, serve func(minute int) []requests) {
	f.t.Helper()
	for minute := range minutes {
		f.advance(time.Minute)
		f.export(s.serve(serve(minute)...))
	}
}

func steady(all ...requests) func(int) []requests { return func(int) []requests { return all } }

// expectStates compares what a report says about each service.
func (f *fixture) expectStates(query string, want ...string) {
	f.t.Helper()
	var got []string
	for _, s := range f.read(query).Services {
		words := []string{s.Job + "/" + s.Protocol}
		add := func(condition bool, word string) {
			if condition {
				words = append(words, word)
			}
		}
		add(s.Failing, "failing")
		add(s.FailingRoute != "", s.FailingRoute)
		add(!s.Since.IsZero(), "since "+s.Since.Format("15:04"))
		add(s.IsOlder, "or earlier")
		add(s.MayBeFailing, "may be failing")
		add(!s.SilentSince.IsZero(), "silent since "+s.SilentSince.Format("15:04"))
		add(s.CatchingUp, "catching up")
		got = append(got, strings.Join(words, " "))
	}
	if !slices.Equal(got, want) {
		f.t.Fatalf("at %v: %s: got %q, want %q", f.now(), query, got, want)
	}
}

func TestRareErrorsOfQuietRoute(t *testing.T) {
	f := newFixture(t, noon, metering.Config{})
	s := f.newSender("shop", "a", otel)
	f.run(s, 1, steady(requests{"/other", "500", 5000, 5}))
	f.advance(3 * time.Hour)
	f.export(s)
	for minute := range 30 {
		f.advance(time.Minute)
		if minute > 3 { // before the minute's export, the last error is up to three minutes old
			f.expectStates("at=now&job=shop", "shop/http failing /refund since 15:02")
		}
		s.serve(requests{"/other", "200", 5000, 5}, requests{"/refund", "200", 4, 5})
		if minute%3 == 0 {
			s.serve(requests{"/refund", "500", 1, 5})
		}
		f.export(s)
	}
	f.expectStates("at=now", "shop/http failing /refund")
	f.run(s, 4, steady(requests{"/refund", "200", 4, 5}))
	f.expectStates("at=now", "shop/http")
	f.expectStates("at=2030-03-15T15:20:00Z", "shop/http failing /refund")
}

func TestStrayErrors(t *testing.T) {
	f := newFixture(t, noon, metering.Config{})
	s := f.newSender("shop", "a", otel)
	f.run(s, 3, steady(requests{"/a", "200", 10, 5}, requests{"/b", "200", 1000, 5}, requests{"/b", "500", 2, 5}))
	f.run(s, 1, steady(requests{"/a", "500", 1, 5}, requests{"/b", "200", 1000, 5}, requests{"/c", "500", 1, 5}))
	f.expectStates("at=now", "shop/http")

	// The failure of /b starts with its first minute over 1%, and not with its earlier stray errors.
	f.run(s, 2, steady(requests{"/b", "200", 500, 5}, requests{"/b", "500", 500, 5}))
	f.expectStates("at=now&job=shop", "shop/http failing /b since 12:05")
	f.run(s, 125, steady(requests{"/b", "500", 500, 5}))
	f.expectStates("at=now&job=shop", "shop/http failing /b since 12:11 or earlier")
	f.expectStates("at=2030-03-15T12:05:00Z", "shop/http")
	if r := f.read("at=2030-03-15T12:05:00Z"); r.Step != "hour" || r.To.Sub(r.From) != time.Hour {
		t.Errorf("got the %ss from %v to %v for expired minutes", r.Step, r.From, r.To)
	}
}

// TestWorstRoute has a route that always fails, which must not hide a new and larger failure.
func TestWorstRoute(t *testing.T) {
	f := newFixture(t, noon, metering.Config{})
	s, icon := f.newSender("shop", "a", otel), requests{"/icon", "500", 1, 5}
	f.run(s, 20, steady(icon, requests{"/pay", "200", 1000, 5}))
	f.expectStates("at=now&job=shop", "shop/http failing /icon since 12:01")
	f.run(s, 2, steady(icon, requests{"/pay", "200", 900, 5}, requests{"/pay", "500", 100, 5}))
	f.expectStates("at=now&job=shop", "shop/http failing /pay since 12:21")
}

// TestClockAhead checks that a point counts when its minute has come, and not for all the time until then.
func TestClockAhead(t *testing.T) {
	f := newFixture(t, noon, metering.Config{})
	f.export(f.newSender("shop", "a", otel).serve(requests{"/", "200", 1, 5}))
	f.skew = time.Hour
	f.export(f.newSender("shop", "b", otel).serve(requests{"/", "500", 2, 5}))
	f.expectStates("at=now", "shop/http")
	if r := f.read("step=hour&from=2030-03-15T12:00:00Z"); r.Total.Requests != quipu.Int(3) || len(r.Periods) != 2 {
		t.Errorf("got %+v, want both hours", r)
	}
	f.advance(time.Hour)
	f.expectStates("at=now", "shop/http failing / silent since 12:00")
}

// TestVisitorsURLs fills the series limit with URLs. The first errors of a real route then have no series of their own.
func TestVisitorsURLs(t *testing.T) {
	const maxSeries = 200
	f := newFixture(t, noon, metering.Config{OTLP: metering.OTLPConfig{MaxSeries: limit.PerTenant{tenant: maxSeries}}})
	s := f.newSender("shop", "a", olderOTel)
	f.run(s, 4, func(minute int) (all []requests) {
		for i := range 200 {
			all = append(all, requests{fmt.Sprint("/", minute, "/", i), "404", 1000, 5})
		}
		if minute >= 2 {
			all = append(all, requests{"/refund", "500", 1, 5})
		}
		return all
	})
	f.expectStates("at=now", "shop/http "+metering.OverflowRoute+" may be failing")

	name := metering.SeriesMinutesName("http_server_duration_milliseconds_count", f.now().Truncate(15*time.Minute))
	stat := store.Op{Kind: store.OpStat, Tenant: tenant, Name: name}
	if stored, err := metering.ReadOne(t.Context(), f, stat); err != nil || stored.Value.Floor() > maxSeries/7+2 {
		t.Errorf("got the minutes of %v series, %v", stored.Value, err)
	}
	f.advance(limit.MinuteRetention + limit.MaxClockSkew + 15*time.Minute)
	if stored, err := metering.ReadOne(t.Context(), f, stat); err != nil || stored.Existed {
		t.Errorf("the minutes have not expired: %v", err)
	}
}

func TestUpgrade(t *testing.T) {
	f := newFixture(t, noon, metering.Config{})
	f.store.SetVersion(store.TrafficVersion - 1)
	s := f.newSender("shop", "a", otel)
	quietFailure := steady(requests{"/", "200", 1000, 5}, requests{"/refund", "500", 2, 5})
	f.run(s, 10, quietFailure)
	f.expectStates("at=now", "shop/http")
	if _, err := f.try("step=minute&job=shop&by=route"); !errors.Is(err, quipu.ErrUpgradeUnfinished) {
		t.Errorf("got %v for the minutes of routes", err)
	}
	if routes := f.read("step=hour&job=shop&by=route").Services[0].Routes; routes[1].Errors != quipu.Int(20) {
		t.Errorf("got the hours %+v", routes)
	}
	f.run(s, 1, steady(requests{"/", "500", 1000, 5}))
	f.expectStates("at=now&job=shop", "shop/http failing since 12:11")

	f.store.SetVersion(store.TrafficVersion)
	f.run(s, 7, quietFailure)
	f.expectStates("at=now&job=shop", "shop/http failing /refund since 12:13 or earlier")
}

func TestSilenceAndCatchUp(t *testing.T) {
	f := newFixture(t, noon, metering.Config{})
	web, rpc := f.newSender("both", "a", otel), f.newSender("both", "a", grpc)
	other := f.newSender("rpc", "a", grpc).serve(requests{"Get", "0", 60, 5})
	f.export(web.serve(requests{"/", "", 60, 5}), rpc.serve(requests{"Get", "0", 60, 5}), other)
	f.advance(5 * time.Minute)
	f.expectStates("at=now", "both/http may be failing", "both/grpc", "rpc/grpc")
	f.advance(time.Minute)
	const silent = " silent since 12:00"
	f.expectStates("at=now", "both/http"+silent, "both/grpc"+silent, "rpc/grpc"+silent)
	f.expectStates("at=now&protocol=http", "both/http"+silent)

	f.run(other, 1, steady(requests{"Get", "14", 6000, 5}))
	f.expectStates("at=now&job=rpc", "rpc/grpc catching up")
	f.run(other, 3, steady(requests{"Get", "0", 120, 5}))
	f.expectStates("at=now&job=rpc", "rpc/grpc")
	if got := f.read("at=now").Total.Rate; *got != (Rate{Requests: 2, Minutes: 2}) {
		t.Errorf("got the rate %+v after a catch-up", got)
	}
}

func TestRateOfNewService(t *testing.T) {
	f := newFixture(t, noon, metering.Config{})
	s := f.newSender("shop", "a", otel)
	f.run(s, 1, steady(requests{"/", "200", 10, 5}))
	if got := f.read("at=now").Total.Rate; got != nil {
		t.Errorf("got the rate %+v before a complete minute", got)
	}
	for _, minutes := range []int{0, 1, 2, 3, 4, 5, 5, 5} {
		f.run(s, 1, steady(requests{"/", "200", 120, 5}))
		if got := f.read("at=now").Total.Rate; minutes > 0 && *got != (Rate{Requests: 2, Minutes: minutes}) {
			t.Errorf("got the rate %+v, want 2 for %d minutes", got, minutes)
		}
	}
}

// TestChangeOfMetric replaces a healthy release with a failing one that has another instrumentation.
func TestChangeOfMetric(t *testing.T) {
	f := newFixture(t, noon, metering.Config{})
	f.run(f.newSender("shop", "a", olderOTel), 58, steady(requests{"/", "200", 100, 5}))
	release := f.newSender("shop", "a", otel)
	f.run(release, 1, steady(requests{"/", "500", 10, 5}))
	f.expectStates("at=now", "shop/http failing /")
	if s := f.read("at=now").Services[0]; s.Unknown != quipu.Int(10) || s.Errors.Sign() != 0 {
		t.Errorf("got %+v, want the other metric's errors as unknown outcomes", s)
	}
	f.run(release, 30, steady(requests{"/", "200", 100, 5}))
	for _, step := range []string{"hour", "day"} {
		s := f.read("job=shop&by=route&step=" + step).Services[0]
		if s.Requests != quipu.Int(8800) || s.Routes[0].Requests != s.Requests || s.Omitted.Errors != quipu.Int(10) {
			t.Errorf("by %s: got %+v, omitting %+v", step, s, s.Omitted)
		}
	}
}

// TestEvents counts requests as events, which are not exports and so give a service no record.
func TestEvents(t *testing.T) {
	f := newFixture(t, noon, metering.Config{})
	var events []usage.Event
	for i, code := range []string{"200", "500", "500", "200"} {
		series := `http_requests_total{code="` + code + `",job="shop",route="/pay"}`
		events = append(events, usage.Event{ID: fmt.Sprint(i), Series: series, Value: quipu.Int(int64(1 + i))})
	}
	for range 2 {
		if _, err := usage.NewRecorder(f, &f.cfg).Record(t.Context(), tenant, events); err != nil {
			t.Fatal(err)
		}
	}
	f.expectStates("at=now", "shop/http failing /pay")
	for _, query := range []string{"at=now", "step=hour", "step=day"} {
		s := f.read(query + "&job=shop&by=route").Services[0]
		if s.Requests != quipu.Int(10) || s.Errors != quipu.Int(5) || s.Routes[0].Errors != s.Errors {
			t.Errorf("%s: got %+v", query, s)
		}
	}
}

// TestAbsurdValues checks that sums beyond 64 bits reject no point, and spoil only the figures of their own service.
func TestAbsurdValues(t *testing.T) {
	f := newFixture(t, noon, metering.Config{})
	f.export(f.newSender("fine", "a", otel).serve(requests{"/", "200", 7, 5}))
	for i := range 3 {
		f.run(f.newSender("absurd", fmt.Sprint(i), otel), 1, steady(requests{"/", "200", 4e18, []float64{0, 20, 100}[i]}))
	}
	r := f.read("step=hour")
	if absurd, fine := r.Services[0], r.Services[1]; !absurd.TooLarge || absurd.MeanMs != nil || !r.Total.TooLarge ||
		fine.TooLarge || fine.Requests != quipu.Int(7) {
		t.Errorf("got %+v", r.Services)
	}
}

// TestCostOfList checks that a healthy service's figures cost the same whatever the number of its routes.
func TestCostOfList(t *testing.T) {
	var costs []int
	for _, routes := range []int{1, 40} {
		f := newFixture(t, noon, metering.Config{})
		var all []requests
		for i := range routes {
			all = append(all, requests{fmt.Sprint("/", i), "200", 10, 5})
		}
		f.run(f.newSender("shop", "a", otel), 5, steady(all...))
		for _, query := range []string{"at=now", "step=minute", "step=hour", "step=day"} {
			f.read(query)
		}
		costs = append(costs, f.listed)
	}
	if costs[0] != costs[1] {
		t.Errorf("the reports listed %v entries", costs)
	}
}

func TestInvalidQueries(t *testing.T) {
	f := newFixture(t, noon, metering.Config{})
	f.export(f.newSender("shop", "a", otel).serve(requests{"/", "200", 1, 5}))
	for query, field := range map[string]string{
		"job=shop": "step", "step=week": "step", "at=yesterday": "at", "at=2030-03-15": "at", "at=now&step=hour": "step",
		"at=now&protocol=HTTP": "protocol", "at=now&by=route": "job", "at=now&job=a&by=path": "by",
		"at=now&job=a&by=node&route=/": "route", "step=hour&from=soon": "from", "step=hour&from=2020-01-01": "from",
		"step=minute&from=2030-03-15T09:00:00Z": "from", "step=day&from=2030-03-15&to=2030-03-15": "to",
		"step=minute&to=2031-01-01": "from", "at=2030-03-15T13:00:00Z": "at",
	} {
		_, err := f.try(query)
		if e, ok := errors.AsType[*quipu.Error](err); !ok || e.Code != quipu.CodeInvalid || e.Field != field {
			t.Errorf("%s: got %v, want an error about %s", query, err, field)
		}
	}
}
