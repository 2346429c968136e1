package traffic

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"net/url"
	"slices"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/store"
)

// served describes requests as their server saw them, with the time of the export that reported them.
type served struct {
	requests
	job, protocol, node string
	at                  time.Time
	isCatchUp           bool
}

func (s *served) isError() bool { return s.status == "503" || s.status == "14" }

// model computes figures from the list of all requests.
type model struct {
	*fixture
	rng       *rand.Rand
	processes []*process
	served    []served
	isLimited bool // the tenant reaches its limit on series
}

// process is one node of a service. It can have two instrumentations, which report the same requests.
type process struct {
	senders    []*sender
	unreported []served
	lastExport time.Time
	downUntil  time.Time
}

// TestAgainstModel sends seeded traffic across conventions, outages, the series limit and an upgrade.
func TestAgainstModel(t *testing.T) {
	seeds := uint64(48)
	if testing.Short() {
		seeds = 4
	}
	for seed := range seeds {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			runModel(t, seed)
		})
	}
}

func runModel(t *testing.T, seed uint64) {
	m := &model{rng: rand.New(rand.NewPCG(seed, 0)), isLimited: seed%2 == 1}
	// The clocks of Lord Howe Island go back by 30 minutes during the run.
	cfg := metering.Config{TimeZone: []string{"UTC", "Asia/Kathmandu", "Australia/Lord_Howe"}[seed%3]}
	if m.isLimited {
		cfg.OTLP.MaxSeries = limit.PerTenant{limit.AnyTenant: 150}
	}
	m.fixture = newFixture(t, "2030-04-06T12:00:20Z", cfg)
	upgradeAt := -1
	if seed%4 >= 2 {
		m.store.SetVersion(store.TrafficVersion - 1)
		upgradeAt = m.rng.IntN(40)
	}
	for job, all := range [][]instrumentation{{otel}, {olderOTel}, {prometheus}, {grpc}, {otel, micrometer}} {
		for node := range 2 {
			p := &process{lastExport: m.now()}
			for _, i := range all {
				p.senders = append(p.senders, m.newSender(fmt.Sprint("job", job%4+job/4*9), fmt.Sprint("n", node), i))
			}
			m.processes = append(m.processes, p)
		}
	}
	// With many other series, a job's hours are looked up instead of listed.
	if !m.isLimited && seed%8 < 4 {
		other := m.newSender("other", "n", otel)
		for i := range 100 {
			r := requests{fmt.Sprint("/other/", i), "200", 1, 5}
			other.serve(r)
			m.served = append(m.served, served{requests: r, job: "other", protocol: "http", node: "n", at: m.now()})
		}
		m.export(other)
	}
	for step := range 80 {
		if step == upgradeAt {
			m.store.SetVersion(store.TrafficVersion)
		}
		m.advance(time.Duration(30+m.rng.IntN(260)) * time.Second)
		for _, p := range m.processes {
			m.serve(p)
		}
		if step%40 == 39 {
			m.checkAll()
		}
	}
}

func (m *model) serve(p *process) {
	first := p.senders[0]
	statuses, protocol := []string{"200", "200", "404", "503"}, "http"
	if first.instrumentation == grpc {
		statuses, protocol = []string{"0", "0", "5", "14"}, "grpc"
	}
	for range 1 + m.rng.IntN(3) {
		r := requests{
			route: fmt.Sprint("/", m.rng.IntN(3)), status: statuses[m.rng.IntN(4)], n: 1 + m.rng.Uint64N(30),
			ms: []float64{5, 5, 5, 40, 40, 200, 900, 4000}[m.rng.IntN(8)],
		}
		p.unreported = append(p.unreported, served{requests: r, job: first.job, protocol: protocol, node: first.node})
		for _, s := range p.senders {
			s.serve(r)
		}
	}
	if m.rng.IntN(25) == 0 {
		p.downUntil = m.now().Add(time.Duration(m.rng.IntN(30)) * time.Minute)
	}
	if m.now().Before(p.downUntil) {
		return
	}
	m.export(p.senders...)
	for _, s := range p.unreported {
		s.at, s.isCatchUp = m.now(), m.now().Sub(p.lastExport) > 5*time.Minute
		m.served = append(m.served, s)
	}
	p.unreported, p.lastExport = nil, m.now()
}

func (m *model) checkAll() {
	ago := func(minutes int) string {
		return url.QueryEscape(m.now().Add(-time.Duration(minutes) * time.Minute).Format(time.RFC3339))
	}
	from := 10 + m.rng.IntN(100)
	for _, query := range []string{
		"at=now", "at=" + ago(from), "at=" + ago(150), "step=minute", "step=day", "step=hour&from=" + ago(400),
		"step=minute&from=" + ago(from) + "&to=" + ago(from/2), "step=hour&from=" + ago(3*from) + "&to=" + ago(from),
	} {
		report := m.read(query)
		m.checkReport(query, report)
		for _, s := range report.Services {
			if m.rng.IntN(2) == 0 {
				m.checkService(query+"&by=route,node&route=/1&job="+s.Job, &s)
			}
		}
	}
}

// within returns the requests that count in a range of a report.
func (m *model) within(r *Report, from, to time.Time, matches func(s *served) bool) (all []served) {
	for _, s := range m.served {
		if !s.at.Before(from) && s.at.Before(to) && !(s.isCatchUp && r.Step == "minute") && matches(&s) {
			all = append(all, s)
		}
	}
	return all
}

func (m *model) checkReport(query string, r *Report) {
	all := func(*served) bool { return true }
	m.compare(query+": total", r, r.Total, m.within(r, r.From, r.To, all), true)
	m.checkPeriods(query, r, r.Periods, all, true)
	for _, s := range r.Services {
		own := m.within(r, r.From, r.To, func(o *served) bool { return o.job == s.Job && o.protocol == s.Protocol })
		m.compare(query+": "+s.Job, r, s.Figures, own, true)
		if s.Omitted != nil {
			m.t.Errorf("%s: %s omits %+v", query, s.Job, s.Omitted)
		}
	}
}

func (m *model) checkPeriods(name string, r *Report, periods []Period, matches func(*served) bool, hasBuckets bool) {
	for i, p := range periods {
		end := r.To
		if i+1 < len(periods) {
			end = periods[i+1].Start
		}
		m.compare(fmt.Sprint(name, ": ", p.Start), r, p.Figures, m.within(r, p.Start, end, matches), hasBuckets)
	}
}

func (m *model) checkService(query string, inList *Service) {
	r, err := m.try(query)
	if err != nil {
		isTooEarly := m.read("at=now").RouteMinutesFrom.After(m.now().Add(-limit.MinuteRetention))
		if !errors.Is(err, quipu.ErrUpgradeUnfinished) && !(isTooEarly && errors.Is(err, quipu.ErrInvalid)) {
			m.t.Errorf("%s: %v", query, err)
		}
		return
	}
	s := r.Services[0]
	if s.Requests != inList.Requests || s.Failing != inList.Failing || s.FailingRoute != inList.FailingRoute {
		m.t.Errorf("%s: got %+v, but the list has %+v", query, s, inList)
	}
	if r.Step == "minute" && (r.RouteMinutesFrom.IsZero() || r.From.Before(r.RouteMinutesFrom)) {
		if s.Routes != nil {
			m.t.Errorf("%s: got routes before their minutes are stored", query)
		}
		return
	}
	m.checkParts(query, r, s.Routes, func(o *served) string { return o.route })
	m.checkParts(query, r, s.Nodes, func(o *served) string { return o.node })
}

func (m *model) checkParts(query string, r *Report, parts []Part, nameOf func(*served) string) {
	s := &r.Services[0]
	var requests, errors int64
	for _, p := range parts {
		requests, errors = requests+p.Requests.Floor(), errors+p.Errors.Floor()
		if m.isLimited { // the series that found room are up to the server
			continue
		}
		matches := func(o *served) bool { return o.job == s.Job && nameOf(o) == p.Name }
		m.compare(query+": "+p.Name, r, p.Figures, m.within(r, r.From, r.To, matches), false)
		if (p.Name == "/1") != (p.Periods != nil) {
			m.t.Errorf("%s: %s has %d periods", query, p.Name, len(p.Periods))
		}
		m.checkPeriods(query+": "+p.Name, r, p.Periods, matches, false)
		if before := r.At.Add(-10 * time.Minute); r.Step == "minute" && !before.Before(r.RouteMinutesFrom) {
			now, repeated := sumServed(m.within(r, r.From, r.To, matches)), sumServed(m.within(r, before, r.To, matches))
			if want := now.errors > 0 && 100*now.errors >= now.requests && repeated.errors >= 2; p.Failing != want {
				m.t.Errorf("%s: %s: got failing=%t with %+v now", query, p.Name, p.Failing, now)
			}
		}
	}
	isAllOverflow := m.isLimited && parts == nil && s.Routes[0].Overflowed == s.Requests // no series has a node
	if !isAllOverflow && (requests != s.Requests.Floor() || errors != s.Errors.Floor()) {
		m.t.Errorf("%s: the parts have %d requests and %d errors, but the service has %+v", query, requests, errors, s)
	}
}

type expected struct {
	requests, errors      int64
	ms                    float64
	firstError, lastError time.Time
}

func sumServed(all []served) (e expected) {
	for _, s := range all {
		e.requests, e.ms = e.requests+int64(s.n), e.ms+float64(s.n)*s.ms
		if s.isError() {
			e.errors, e.lastError = e.errors+int64(s.n), s.at.Truncate(time.Minute)
			e.firstError = cmp.Or(e.firstError, e.lastError)
		}
	}
	return e
}

func (m *model) compare(name string, r *Report, got Figures, all []served, hasBuckets bool) {
	want := sumServed(all)
	if r.Step != "minute" {
		want.firstError, want.lastError = time.Time{}, time.Time{}
	}
	isMeanRight := got.MeanMs == nil && want.requests == 0 ||
		got.MeanMs != nil && math.Abs(*got.MeanMs*float64(want.requests)/want.ms-1) < 1e-6
	if got.Requests != quipu.Int(want.requests) || got.Errors != quipu.Int(want.errors) || got.Unknown.Sign() != 0 ||
		!isMeanRight || !got.FirstError.Equal(want.firstError) || !got.LastError.Equal(want.lastError) {
		m.t.Fatalf("at %v: %s: got %+v, want %+v", m.now(), name, got, want)
	}

	var durations []float64
	for _, s := range all {
		durations = append(durations, slices.Repeat([]float64{s.ms}, int(s.n))...)
	}
	text := describePercentile(got)
	if !hasBuckets || r.Step == "day" || len(durations) == 0 {
		if text != "" {
			m.t.Fatalf("%s: got p95 %s, want none", name, text)
		}
		return
	}
	slices.Sort(durations)
	p95 := durations[(95*len(durations)+99)/100-1]
	wantText := "> 1000"
	if i, _ := slices.BinarySearch(boundsMs, p95); i < len(boundsMs) {
		wantText = fmt.Sprint("≤ ", boundsMs[i])
	}
	// An overflow series has no buckets, so the bound can be looser. It must still be true.
	isTrue := text == "" || got.P95AtMostMs != nil && p95 <= *got.P95AtMostMs || got.P95AboveMs != nil && p95 > 1000
	if text != wantText && !(m.isLimited && isTrue) {
		m.t.Fatalf("%s: got p95 %s, want %s", name, text, wantText)
	}
}

func describePercentile(f Figures) string {
	switch {
	case f.P95AtMostMs != nil:
		return fmt.Sprint("≤ ", *f.P95AtMostMs)
	case f.P95AboveMs != nil:
		return fmt.Sprint("> ", *f.P95AboveMs)
	}
	return ""
}
