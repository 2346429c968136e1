package persisttest

import (
	"bytes"
	"errors"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/persist"
	"github.com/quipudb/quipu/internal/api/httpapi"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

// interval is the default of Config.Interval.
const interval = 5 * time.Second

// world is Quipu, and one machine that runs a service.
type world struct {
	t   *testing.T
	api http.Handler
	dir string
	// down makes Quipu refuse connections.
	down atomic.Bool
	// intercept, if not nil, handles the requests of services in place of api.
	intercept atomic.Pointer[func(*http.Request) (*http.Response, error)]
}

// run runs a test in a synctest bubble.
func run(t *testing.T, test func(*world)) { runWith(t, httpapi.Config{}, test) }

func runWith(t *testing.T, config httpapi.Config, test func(*world)) {
	now := time.Now()
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(now)) // metrics must be newer than the process
		p, err := pool.New(pool.Config{Store: memstore.New(memstore.Config{Now: time.Now})})
		must(t, err)
		t.Cleanup(p.Close)
		config.Backend = p
		server, err := httpapi.New(config)
		must(t, err)
		test(&world{t: t, api: server.Handler(), dir: filepath.Join(t.TempDir(), "metrics")})
	})
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// pass lets time pass, and the work that is due finish.
func pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func (w *world) serve(r *http.Request) *http.Response {
	recorder := httptest.NewRecorder()
	w.api.ServeHTTP(recorder, r)
	return recorder.Result()
}

// files returns the paths in the directory.
func (w *world) files() []string {
	paths, _ := filepath.Glob(filepath.Join(w.dir, "*"))
	return paths
}

// totals returns Quipu's series of the default tenant.
func (w *world) totals() samples { return scrape(w.t, w.api, "/v1/tenants/default/metrics") }

// process is one run of the service.
type process struct {
	*world
	config     persist.Config
	client     client.Config
	persistent persist.Factory
	ordinary   promauto.Factory
	exporter   *persist.Exporter
	dead       atomic.Bool

	mu  sync.Mutex
	log bytes.Buffer
}

// newProcess returns a process of the node web1 that has not called Start.
func (w *world) newProcess() *process {
	registry := prometheus.NewRegistry()
	p := &process{world: w, persistent: persist.With(registry), ordinary: promauto.With(registry)}
	p.client = client.Config{HTTPClient: &http.Client{Transport: p}}
	p.config = persist.Config{
		Service: "shop", Node: "web1", Dir: w.dir, Registry: registry, Logger: slog.New(slog.NewTextHandler(p, nil)),
	}
	return p
}

func (w *world) startProcess() *process { return w.newProcess().start() }

func (p *process) start() *process {
	p.t.Helper()
	var err error
	p.config.Client, err = client.New(p.client)
	must(p.t, err)
	p.exporter, err = persist.Start(p.config)
	must(p.t, err)
	p.t.Cleanup(func() { p.exporter.Close() })
	synctest.Wait()
	return p
}

var errNoConnection = errors.New("no connection")

func (p *process) RoundTrip(r *http.Request) (*http.Response, error) {
	if p.down.Load() || p.dead.Load() {
		return nil, errNoConnection
	}
	if intercept := p.intercept.Load(); intercept != nil {
		return (*intercept)(r)
	}
	return p.serve(r), nil
}

// Write receives the log.
func (p *process) Write(text []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.log.Write(text)
}

func (p *process) logged() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.log.String()
}

// kill has the effect of SIGKILL: the process sends nothing more, and leaves its files as they are now, unlocked.
func (p *process) kill() {
	p.t.Helper()
	p.dead.Store(true)
	synctest.Wait()
	saved := filepath.Join(p.t.TempDir(), "saved")
	must(p.t, os.CopyFS(saved, os.DirFS(p.dir)))
	p.exporter.Close()
	must(p.t, os.RemoveAll(p.dir))
	must(p.t, os.Rename(saved, p.dir))
}

// loseMachine is like kill, but the directory is gone too.
func (p *process) loseMachine() {
	p.kill()
	must(p.t, os.RemoveAll(p.dir))
}

func (p *process) stop() {
	p.t.Helper()
	must(p.t, p.exporter.Close())
}

// shown returns the series on the process's /metrics.
func (p *process) shown() samples {
	return scrape(p.t, promhttp.HandlerFor(p.exporter, promhttp.HandlerOpts{}), "/metrics")
}

// checkReported checks that a failure appears in the metrics and in the log.
func (p *process) checkReported(reason, text string) {
	p.t.Helper()
	if n := p.shown().values[`quipu_persist_errors_total{reason="`+reason+`"}`]; n == "0" || n == "" {
		p.t.Errorf("there are no errors with the reason %s", reason)
	}
	checkContains(p.t, p.logged(), "reason="+reason)
	checkContains(p.t, p.logged(), text)
}

func checkContains(t *testing.T, log, text string) {
	t.Helper()
	if !strings.Contains(log, text) {
		t.Errorf("the log lacks %q:\n%s", text, log)
	}
}

func (p *process) checkQuiet() {
	p.t.Helper()
	if log := p.logged(); log != "" {
		p.t.Errorf("the process logged:\n%s", log)
	}
}

func (p *process) counter(name string) prometheus.Counter {
	return p.persistent.NewCounter(prometheus.CounterOpts{Name: name})
}

func (p *process) counterVec(name string, labels ...string) *prometheus.CounterVec {
	return p.persistent.NewCounterVec(prometheus.CounterOpts{Name: name}, labels)
}

// samples is the result of a scrape.
type samples struct {
	t      *testing.T
	values map[string]string // by series
}

func scrape(t *testing.T, h http.Handler, path string) samples {
	t.Helper()
	recorder := httptest.NewRecorder()
	h.ServeHTTP(recorder, httptest.NewRequest(http.MethodGet, path, nil))
	if recorder.Code != http.StatusOK {
		t.Fatalf("GET %s: status %d: %s", path, recorder.Code, recorder.Body)
	}
	return samples{t, parseSamples(recorder.Body.String())}
}

func parseSamples(text string) map[string]string {
	values := make(map[string]string)
	for line := range strings.Lines(text) {
		if line = strings.TrimSpace(line); line != "" && line[0] != '#' {
			space := strings.LastIndexByte(line, ' ')
			values[line[:space]] = line[space+1:]
		}
	}
	return values
}

// are checks all series except the package's own. In want, @ stands for the labels of the node web1.
func (s samples) are(want string) {
	s.t.Helper()
	got := maps.Clone(s.values)
	maps.DeleteFunc(got, func(series, _ string) bool { return strings.HasPrefix(series, "quipu_persist_") })
	if wanted := parseSamples(strings.ReplaceAll(want, "@", `instance="web1",job="shop"`)); !maps.Equal(got, wanted) {
		s.t.Fatalf("got  %v\nwant %v", got, wanted)
	}
}

// include is like are, but allows other series.
func (s samples) include(want string) {
	s.t.Helper()
	for series, value := range parseSamples(strings.ReplaceAll(want, "@", `instance="web1",job="shop"`)) {
		if s.values[series] != value {
			s.t.Fatalf("%s is %q, want %s; all series: %v", series, s.values[series], value, s.values)
		}
	}
}
