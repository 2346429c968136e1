package otlp

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"go.opentelemetry.io/collector/pdata/pmetric"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/store"
)

// scrapeRequest returns a request with one message for each scrape, as the Prometheus receiver builds them. A scrape is
// its time in seconds since the epoch, followed by any of these words:
//
//	500=3         the series http_requests_total{code="500"}; a repeated word is a further part of its stream
//	orders=3      any other counter
//	latency=3     the histogram of request durations, and size=3 a summary
//	500=stale     the marker for a series that has vanished
//	:target=b     another instance
//	:own=1        the resource has ownMetricsAttribute
//	:start=-60    the points have that start time
//	:dropped=1    relabeling has dropped that many samples
//	:lost=1       the message lacks that many samples that the receiver has passed on
//	:failed=1     up is 0
//	:unreported=1 the message lacks the receiver's gauges
func scrapeRequest(scrapes ...string) *Request {
	md := pmetric.NewMetrics()
	for _, scrape := range scrapes {
		appendScrape(md, strings.Fields(scrape))
	}
	return &Request{metrics: md}
}

func appendScrape(md pmetric.Metrics, words []string) {
	number := func(text string) int { n, _ := strconv.Atoi(text); return n }
	options := make(map[string]string)
	for _, word := range words {
		name, value, _ := strings.Cut(word, "=")
		options[name] = value
	}
	message := md.ResourceMetrics().AppendEmpty()
	message.Resource().Attributes().FromRaw(attrs{"url.scheme": "http", "service.instance.id": options[":target"]})
	if options[":own"] != "" {
		message.Resource().Attributes().PutBool(ownMetricsAttribute, true)
	}
	scope := message.ScopeMetrics().AppendEmpty()
	scope.Scope().SetName(prometheusReceiver)
	base := testPoint{time: second(number(words[0]))}
	if start := options[":start"]; start != "" {
		base.start = second(number(start))
	}

	passed, requests := number(options[":lost"]), pmetric.NewMetric()
	for _, word := range words[1:] {
		name, value, _ := strings.Cut(word, "=")
		p := base.at(base.time, float64(number(value)))
		switch p.name = name; {
		case strings.HasPrefix(name, ":"):
		case name == "latency":
			p.name, p.bounds, p.buckets = "http_request_duration_seconds", []float64{1}, []uint64{uint64(p.value), 0}
			p.appendTo(scope.Metrics().AppendEmpty())
			passed += 4
		case name == "size":
			m := scope.Metrics().AppendEmpty()
			m.SetName(name)
			d := m.SetEmptySummary().DataPoints().AppendEmpty()
			d.SetTimestamp(timestamp(p.time))
			d.SetCount(uint64(p.value))
			d.QuantileValues().AppendEmpty()
			passed += 3
		case number(name) == 0:
			p.appendTo(scope.Metrics().AppendEmpty())
			passed++
		default:
			p.name, p.attrs = "http_requests_total", attrs{"code": name}
			p.appendTo(requests)
			if points := requests.Sum().DataPoints(); value == "stale" {
				points.At(points.Len() - 1).SetFlags(pmetric.DefaultDataPointFlags.WithNoRecordedValue(true))
			} else {
				passed++
			}
		}
	}
	if requests.Name() != "" {
		requests.MoveTo(scope.Metrics().AppendEmpty())
	}

	report := map[string]int{
		upGauge: 1 - number(options[":failed"]), passedGauge: passed, scrapedGauge: passed + number(options[":dropped"]),
	}
	for i := 0; i < len(scrapeReport) && options[":unreported"] == ""; i++ {
		m := scope.Metrics().AppendEmpty()
		m.SetName(scrapeReport[i])
		d := m.SetEmptyGauge().DataPoints().AppendEmpty()
		d.Attributes().PutStr("zone", "a") // a label of the target
		d.SetTimestamp(timestamp(base.time))
		d.SetDoubleValue(float64(report[m.Name()]))
	}
}

func (f *fixture) tryScrapes(scrapes ...string) (*Report, error) {
	return f.receiver.Export(context.Background(), f.tenant, scrapeRequest(scrapes...))
}

// scrape sends scrapes in one request.
func (f *fixture) scrape(scrapes ...string) *Report {
	f.t.Helper()
	report, err := f.tryScrapes(scrapes...)
	if err != nil {
		f.t.Fatal(err)
	}
	return report
}

// scrapedTotals returns the totals other than 0, as sorted words of a scrape.
func (f *fixture) scrapedTotals() string {
	words := strings.NewReplacer(`http_requests_total{code="`, "", `"}`, "", "_total", "",
		"http_request_duration_seconds_count", "latency", "size_count", "size")
	var totals []string
	for name, value := range f.list("") {
		if value.Sign() != 0 && !strings.Contains(name, "_bucket") && !strings.HasSuffix(name, sumSuffix) {
			totals = append(totals, fmt.Sprintf("%s=%v", words.Replace(name), value))
		}
	}
	slices.Sort(totals)
	return strings.Join(totals, " ")
}

func (f *fixture) checkScraped(want string) {
	f.t.Helper()
	if got := f.scrapedTotals(); got != want {
		f.t.Fatalf("got the totals %q, want %q", got, want)
	}
	f.checkStreamCount()
}

// manyCodes returns the words for n series with the value 0.
func manyCodes(n int) string {
	var b strings.Builder
	for i := range n {
		fmt.Fprintf(&b, " %d=0", 1000+i)
	}
	return b.String()
}

// scrapeCases holds scrapes, which are separated by semicolons, and the totals that they give.
var scrapeCases = map[string]struct{ scrapes, want string }{
	"first scrape":         {"0 200=7; 10 200=9", "200=2"},
	"new series":           {"0 200=7; 10 200=9 500=40; 20 200=9 500=41", "200=2 500=41"},
	"one after the other":  {"0 200=0; 10 200=0 500=4; 20 200=0 500=4 503=5", "500=4 503=5"},
	"empty first scrape":   {"0; 10 200=1", "200=1"},
	"histogram, summary":   {"0 size=1; 10 size=2 latency=3", "latency=3 size=1"},
	"merged parts":         {"0; 10 500=1 500=2", "500=3"},
	"steady filter":        {"0 :dropped=1; 10 :dropped=1 500=4", "500=4"},
	"after a restart":      {"0 200=7; 10 200=stale; 20 200=1 500=4", "200=1 500=4"},
	"after a failure":      {"0 200=7; 10 :failed=1 200=stale; 20 200=7 500=4", "500=4"},
	"Collector was down":   {"-3600 200=7; 0 200=8 500=4", "200=1 500=4"},
	"reordered":            {"0; 20 500=6; 10 500=4", "500=6"},
	"own metrics":          {"0 :own=1; 10 :own=1 orders=5", "orders=5"},
	"another's total":      {"0; 10 rows=9000; 20 rows=9001", "rows=1"},
	"first scrape is late": {"10 500=4; 0; 20 500=5", "500=1"},
	"first scrape failed":  {"0 :failed=1; 10 500=9000", ""},
	"first scrape split":   {"0 :lost=1 200=7; 10 200=7 500=9000", ""},
	"later scrape split":   {"0; 10 :lost=1 500=9000", ""},
	"no report":            {"0 :unreported=1 200=7; 10 :unreported=1 200=7 500=9000", ""},
	"filter lifted":        {"0 :dropped=1 200=7; 10 200=7 500=9000", ""},
	"renamed series":       {"0 200=9000; 10 201=9000", ""},
	"new series renamed":   {"0; 10 500=4; 20 501=4", "500=4"},
	"renamed metric":       {"0 calls=9000; 10 200=9000", ""},
	"renamed target":       {"0; 10 500=4; 20 :target=b 500=4", "500=4"},
	"start times removed":  {"0 :start=-60 200=7; 10 200=7", "200=7"},
	"behind the horizon":   {"-7300; 0 500=9000", ""},
	"clock far ahead":      {"0; 9000; 10 500=4", "500=4"},
	"largest target": {
		"0" + manyCodes(limit.OTLPTargetStreams-1) + "; 10 500=4" + manyCodes(limit.OTLPTargetStreams-1), "500=4",
	},
	"too large a target": {
		"0" + manyCodes(limit.OTLPTargetStreams) + "; 10 500=4" + manyCodes(limit.OTLPTargetStreams), "",
	},
}

// TestNewScrapedSeries sends each scrape by itself, and then retries them all in one request.
func TestNewScrapedSeries(t *testing.T) {
	for name, c := range scrapeCases {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, defaults)
			scrapes := strings.Split(c.scrapes, ";")
			for _, scrape := range scrapes {
				f.scrape(scrape)
			}
			f.checkScraped(c.want)
			f.scrape(scrapes...)
			f.checkScraped(c.want)
			f.checkHistory()
		})
	}
}

func TestScrapesInOneRequest(t *testing.T) {
	f := newFixture(t, defaults)
	f.scrape("0 200=7", "0 :target=b", "10 200=9 500=4", "10 :target=b 500=1", "20 200=9 500=4 503=2")
	f.checkScraped("200=2 500=5 503=2")

	// The series is older than the first scrape, and new only after the restart.
	f = newFixture(t, defaults)
	f.scrape("0 500=9000", "10", "20 500=3")
	f.checkScraped("500=3")
}

func TestScrapesNeedTheirVersion(t *testing.T) {
	f := newFixture(t, defaults)
	f.store.SetVersion(store.ScrapeVersion - 1)
	f.scrape("0 200=7", "10 200=9 500=4")
	if got := f.streams(); got != 2 {
		t.Errorf("got %d streams and targets, want only the 2 streams", got)
	}
	f.store.SetVersion(store.ScrapeVersion)
	f.scrape("20 200=9 500=4 502=1", "30 200=9 500=4 502=1 503=6")
	f.checkScraped("200=2 503=6")
}

// TestScrapeFaults fails each commit for a scrape with a new series. The sender then retries it, or never does.
func TestScrapeFaults(t *testing.T) {
	const failing, commits = "10 200=1 500=4", 3 // advance, count and settle
	for name, next := range map[string]struct {
		scrapes []string
		want    [commits]string // by the commit that fails without effect; a lost response is like the next failure
	}{
		"retry":   {[]string{failing}, [...]string{"500=4", "500=4", "500=4"}},
		"next":    {[]string{"20 200=1 500=6 503=1"}, [...]string{"500=6 503=1", "500=6 503=1", "500=6 503=1"}},
		"both":    {[]string{"20 200=1 500=6", failing}, [...]string{"500=6", "500=6", "500=6"}},
		"renamed": {[]string{"20 200=1 501=4"}, [...]string{"501=4", "", "500=4"}},
	} {
		for i := range 2 * commits {
			commit, applied := i/2, i%2
			t.Run(fmt.Sprintf("%s/commit=%d/applied=%d", name, commit, applied), func(t *testing.T) {
				f := newFixture(t, defaults)
				f.scrape("0 200=1")
				n := 0
				f.intercept = func(_ []store.Op, apply func()) quipu.Code {
					if n++; n-1 != commit || applied == 1 {
						apply()
					}
					if n-1 == commit {
						return []quipu.Code{quipu.CodeNotReady, quipu.CodeUnknown}[applied]
					}
					return quipu.CodeOK
				}
				if _, err := f.tryScrapes(failing); n != commit+1 || (err == nil) != (commit == commits-1) {
					t.Fatalf("got the error %v after %d commits", err, n)
				}
				f.intercept = nil
				for _, scrape := range next.scrapes {
					f.scrape(scrape)
				}
				f.checkScraped(next.want[min(commit+applied, commits-1)])
			})
		}
	}
}

func TestConcurrentScrapes(t *testing.T) {
	for other, want := range map[string]string{"10 500=4": "500=4", "20 500=6": "500=6", "20 501=4": "501=4"} {
		f := newFixture(t, defaults)
		f.scrape("0")
		f.before(store.OpSetPacked, timePrefix, func() { f.scrape(other) })
		f.scrape("10 500=4")
		f.checkScraped(want)
	}
}

// TestSteadyTarget follows a target for longer than the horizon.
func TestSteadyTarget(t *testing.T) {
	f := newFixture(t, defaults)
	writes, now := 0, 0
	f.intercept = func(ops []store.Op, apply func()) quipu.Code {
		if strings.HasSuffix(ops[0].Name, targetSuffix) {
			writes++
		}
		apply()
		return quipu.CodeOK
	}
	scrapeAfter := func(seconds int, words string) {
		now += seconds
		f.advance(time.Duration(seconds) * time.Second)
		f.scrape(fmt.Sprint(now, " 200=0 ", words))
	}
	for range 12 {
		scrapeAfter(10, "")
	}
	if writes != 2 {
		t.Errorf("the census was written %d times in two minutes, want 2", writes)
	}
	for range 20 {
		scrapeAfter(1800, "")
	}
	scrapeAfter(50, "")
	scrapeAfter(240, "500=4")
	scrapeAfter(301, "500=4 503=9") // a catch-up
	f.checkScraped("500=4 503=9")
	if got, want := f.minutes(), map[string]int64{`http_requests_total{code="500"}`: 4}; !maps.Equal(got, want) {
		t.Errorf("got the minutes %v, want %v", got, want)
	}
}

func TestCleanupDeletesTargets(t *testing.T) {
	f := newFixture(t, defaults)
	var scrapes []string
	for i := range limit.ListPage + 200 { // several groups, and several steps of the cleanup
		scrapes = append(scrapes, fmt.Sprint("0 :target=", i))
	}
	f.scrape(append(scrapes, "0", "10 500=4")...)
	if got, want := f.streams(), len(scrapes)+2; got != want {
		t.Fatalf("got %d streams and targets, want %d", got, want)
	}
	f.forget()
	if left := f.list(timePrefix); len(left) > 0 {
		t.Errorf("the cleanup left %d names", len(left))
	}
	f.scrape("0", fmt.Sprint(f.now().Sub(epoch).Seconds(), " 500=4")) // a very late retry proves nothing
	f.checkScraped("500=4")
}

func TestTargetsCountAsStreams(t *testing.T) {
	f := newFixture(t, metering.OTLPConfig{MaxStreams: limit.PerTenant{"*": 3}})
	f.scrape("0")
	f.before(store.OpSetPacked, timePrefix, func() { f.scrape("10 500=4") })
	f.scrape("0 :target=a", "0 :target=b", "0 :target=c")
	if got := f.streams(); got != 3 {
		t.Errorf("got %d streams and targets, want 3", got)
	}
	f.checkScraped("500=4")
}

func TestDamagedCensus(t *testing.T) {
	f := newFixture(t, defaults)
	f.scrape("0")
	for name := range f.list(timePrefix) {
		f.do(store.Op{Kind: store.OpSetPacked, Name: name, Options: &store.Options{Payload: "\x00"}})
	}
	f.scrape("10 500=9000", "20 500=9000 503=2")
	f.checkScraped("503=2")
}

func TestOmittedValuesAreNamed(t *testing.T) {
	f := newFixture(t, defaults)
	check := func(report *Report, want string) {
		t.Helper()
		points, message := report.PartialSuccess()
		if points != 0 || !strings.Contains(message, want) || (message == "") != (want == "") {
			t.Errorf("got %d rejected points and the message %q, want none and %q", points, message, want)
		}
		for encoding, empty := range map[Encoding]string{JSON: "{}", Protobuf: ""} {
			if body := string(encoding.Response(report)); (body == empty) != (want == "") {
				t.Errorf("got the response %q for the message %q", body, message)
			}
		}
	}
	check(f.scrape("0 200=0"), "")
	check(f.scrape("10 200=1 500=4"), "")
	check(f.scrape("20 200=1 500=4 rows=9000"), ": rows_total = 9000; ")
	check(f.scrape("0 :target=b latency=3 503=2"),
		`: http_request_duration_seconds_count = 3, http_requests_total{code="503"} = 2; `)
	check(f.scrape("0 :target=c"+strings.ReplaceAll(manyCodes(25), "=0", "=1")), `{code="1009"} = 1 and 15 more; `)
	check(f.scrape("0 :target=d :start=-90000 200=8"), `{code="200"} = 8; `)
	check(f.export(Baseline, testPoint{start: second(-90000)}.at(epoch, 5)), "")
}

// FuzzCensus checks that unpackCensus accepts only what pack writes.
func FuzzCensus(f *testing.F) {
	largest := census{time: 2, dropped: 3, absentAt: 1, pending: make([]streamHash, limit.OTLPTargetStreams)}
	if size := len(largest.pack()); size > store.MaxPackedBytes {
		f.Fatalf("the largest census has %d bytes", size)
	}
	f.Add(largest.pack())
	f.Add(census{time: 2, settled: []streamHash{1, 5}, pending: []streamHash{3}}.pack() + "x")
	f.Fuzz(func(t *testing.T, data string) {
		if again := unpackCensus(data).pack(); again != data && again != (census{}).pack() {
			t.Errorf("%x became %x", data, again)
		}
	})
}
