//go:build linux

package multiproc

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/persist/stream"
	"github.com/quipudb/quipu/internal/api/httpapi"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

const interval = 5 * time.Second

// world is Quipu, and one machine with a directory. It has a fake clock.
type world struct {
	t          *testing.T
	api        http.Handler
	dir, spare string
	lastPID    int
	// intercept, if not nil, handles the requests of exporters in place of api.
	intercept atomic.Pointer[handler]
}

type handler func(*http.Request) (*http.Response, error)

func inWorld(t *testing.T, test func(*world)) {
	synctest.Test(t, func(t *testing.T) {
		p, err := pool.New(pool.Config{Store: memstore.New(memstore.Config{Now: time.Now})})
		must(t, err)
		t.Cleanup(p.Close)
		server, err := httpapi.New(httpapi.Config{Backend: p})
		must(t, err)
		const aboveRealPIDs = 10_000_000
		test(&world{
			t: t, api: server.Handler(), dir: filepath.Join(t.TempDir(), "metrics"), spare: t.TempDir(),
			lastPID: aboveRealPIDs,
		})
	})
}

func must(t testing.TB, err error) {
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

func (w *world) serve(r *http.Request) (*http.Response, error) {
	recorder := httptest.NewRecorder()
	w.api.ServeHTTP(recorder, r)
	return recorder.Result(), nil
}

func refuse(*http.Request) (*http.Response, error) {
	return nil, &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
}

// handle makes h answer the requests of exporters, or Quipu if h is nil.
func (w *world) handle(h handler) {
	if h == nil {
		w.intercept.Store(nil)
	} else {
		w.intercept.Store(&h)
	}
}

// passHorizon lets seven hours pass, in which another service exports. Quipu then has forgotten all silent streams.
func (w *world) passHorizon() {
	cl, err := client.New(client.Config{HTTPClient: &http.Client{Transport: handler(w.serve)}})
	must(w.t, err)
	sender := stream.Sender{Transport: cl.Transport(), Reporter: newStatus(slog.Default(), stream.Source{})}
	source := stream.NewSource("default", "neighbor", "")
	point := stream.Point{Description: &stream.Description{Kind: stream.Counter, Name: "neighbor_total", Start: 1}}
	for range 7 * 6 {
		pass(10 * time.Minute)
		_, err := sender.Send(w.t.Context(), source, []stream.Point{point}, time.Now())
		must(w.t, err)
	}
}

func (h handler) RoundTrip(r *http.Request) (*http.Response, error) { return h(r) }

func (w *world) get(path string) string {
	recorder := httptest.NewRecorder()
	w.api.ServeHTTP(recorder, httptest.NewRequest(http.MethodGet, path, nil))
	return recorder.Body.String()
}

func (w *world) totals() map[string]string { return parseSamples(w.get("/v1/tenants/default/metrics")) }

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

// check compares Quipu's series with want, apart from failures. In want, @ stands for job="shop".
func (w *world) check(want string) {
	w.t.Helper()
	got := w.totals()
	maps.DeleteFunc(got, func(series, _ string) bool {
		return strings.HasPrefix(series, stream.ErrorsMetric) || strings.HasPrefix(series, "neighbor_total")
	})
	if wanted := parseSamples(strings.ReplaceAll(want, "@", `job="shop"`)); !maps.Equal(got, wanted) {
		w.t.Fatalf("got  %v\nwant %v", got, wanted)
	}
}

// run is one run of an Exporter.
type run struct {
	*world
	*Exporter
	dead atomic.Bool

	mu  sync.Mutex
	log bytes.Buffer
}

func sidecar(c *Config) { c.IsSidecar = true }
func slow(c *Config)    { c.Interval = time.Minute }

func named(service string) func(*Config) { return func(c *Config) { c.Service = service } }

// start starts a wrapper of the service shop, unless options say otherwise.
func (w *world) start(options ...func(*Config)) *run {
	r := &run{world: w}
	cl, err := client.New(client.Config{HTTPClient: &http.Client{Transport: handler(r.roundTrip)}})
	must(w.t, err)
	config := Config{
		Client: cl, Service: "shop", Dir: w.dir, SpareParent: w.spare, Interval: interval,
		Logger: slog.New(slog.NewTextHandler(r, nil)),
	}
	for _, option := range options {
		option(&config)
	}
	r.Exporter = Start(config)
	w.t.Cleanup(r.kill)
	synctest.Wait()
	return r
}

func (r *run) roundTrip(request *http.Request) (*http.Response, error) {
	if r.dead.Load() {
		return refuse(request)
	}
	if intercept := r.intercept.Load(); intercept != nil {
		return (*intercept)(request)
	}
	return r.serve(request)
}

// Write receives the log.
func (r *run) Write(text []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.log.Write(text)
}

func (r *run) logged() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.log.String()
}

// path returns a path in the run's workspace.
func (r *run) path(name string) string { return filepath.Join(r.Exporter.dir, name) }

// inspect returns a number about the run's workspace. The exporter must be waiting.
func (r *run) inspect(f func(*workspace) int) int {
	ws := r.workspace.Load()
	ws.mu.Lock()
	defer ws.mu.Unlock()
	return f(ws)
}

func countSeries(ws *workspace) int { return len(ws.account().Series) }

// kill has the effect of SIGKILL: the exporter sends nothing more, and leaves its progress as it is now.
func (r *run) kill() {
	if r.dead.Swap(true) {
		return
	}
	synctest.Wait()
	saved, err := os.ReadFile(r.path(progressFile))
	r.Exporter.stop()
	r.loops.Wait()
	if w := r.workspace.Load(); w != nil {
		if w.close(); err == nil {
			must(r.t, os.WriteFile(r.path(progressFile), saved, 0o600))
		}
	}
}

func (r *run) stop() {
	r.Close(10 * time.Second)
	r.dead.Store(true)
}

func (r *run) checkQuiet() {
	r.t.Helper()
	if log := r.logged(); log != "" {
		r.t.Errorf("the exporter logged:\n%s", log)
	}
}

// checkReported checks that a failure appears in the log and in Quipu.
func (r *run) checkReported(reason, text string) {
	r.t.Helper()
	if log := r.logged(); !strings.Contains(log, "reason="+reason) || !strings.Contains(log, text) {
		r.t.Errorf("the log lacks the reason %s or %q:\n%s", reason, text, log)
	}
	series := fmt.Sprintf(`%s{job=%q,reason=%q}`, stream.ErrorsMetric, r.config.Service, reason)
	if n := r.totals()[series]; n == "" || n == "0" {
		r.t.Errorf("%s is %q", series, n)
	}
}

// shown returns the value of a counter on the service's /metrics.
func (r *run) shown(name string) (sum float64) {
	paths, _ := filepath.Glob(filepath.Join(r.LiveDir(), "counter_*.db"))
	for _, path := range paths {
		for _, e := range readEntries(r.t, path) {
			if string(e.key) == counterKey(name, nil) {
				sum += e.value
			}
		}
	}
	return sum
}

func readEntries(t *testing.T, path string) []entry {
	f, err := os.Open(path)
	must(t, err)
	defer f.Close()
	var r reader
	_, err = r.read(f)
	must(t, err)
	entries, err := r.decode()
	must(t, err)
	return entries
}

// process counts as Prometheus's Python client does.
type process struct {
	t     *testing.T
	dir   string
	pid   int
	files map[stream.Kind]*processFile
}

type processFile struct {
	*os.File
	entries []entry
}

// spawn starts a process with a new ID.
func (r *run) spawn() *process {
	r.lastPID++
	return r.spawnIn(r.LiveDir(), r.lastPID)
}

func (w *world) spawnIn(dir string, pid int) *process {
	p := &process{t: w.t, dir: dir, pid: pid, files: make(map[stream.Kind]*processFile)}
	w.t.Cleanup(p.end)
	return p
}

func (p *process) path(kind stream.Kind) string {
	return filepath.Join(p.dir, fmt.Sprintf("%s_%d.db", kind, p.pid))
}

func (p *process) end() {
	for _, f := range p.files {
		f.Close()
	}
}

// update changes the value of an entry. Like Python, it continues the file of an earlier process with the same ID.
func (p *process) update(kind stream.Kind, key string, change func(float64) float64) *process {
	f := p.files[kind]
	if f == nil {
		fd, err := os.OpenFile(p.path(kind), os.O_RDWR|os.O_CREATE, 0o600)
		must(p.t, err)
		f = &processFile{fd, readEntries(p.t, p.path(kind))}
		p.files[kind] = f
	}
	at := wordBytes
	for i, e := range f.entries {
		if at += valueOffset(len(e.key)) + 2*wordBytes; string(e.key) == key {
			f.entries[i].value = change(e.value)
			_, err := f.WriteAt(binary.NativeEndian.AppendUint64(nil, math.Float64bits(f.entries[i].value)),
				int64(at-2*wordBytes))
			must(p.t, err)
			return p
		}
	}
	f.entries = append(f.entries, entry{[]byte(key), change(0)})
	data := encodeEntries(f.entries[len(f.entries)-1:])[wordBytes:]
	_, err := f.WriteAt(data, int64(at))
	must(p.t, err)
	_, err = f.WriteAt(binary.NativeEndian.AppendUint64(nil, uint64(at+len(data))), 0)
	must(p.t, err)
	return p
}

type labels = map[string]string

func key(metric, sample string, l labels) string {
	text, _ := json.Marshal([]any{metric, sample, l, "Help."})
	return string(text)
}

func counterKey(name string, l labels) string {
	return key(strings.TrimSuffix(name, "_total"), name, l)
}

func (p *process) addTo(kind stream.Kind, key string, n float64) *process {
	return p.update(kind, key, func(v float64) float64 { return v + n })
}

// add adds to the counter c_total.
func (p *process) add(n float64) *process {
	return p.addTo(stream.Counter, counterKey("c_total", nil), n)
}

// set sets the counter c_total.
func (p *process) set(v float64) *process {
	return p.update(stream.Counter, counterKey("c_total", nil), func(float64) float64 { return v })
}

// observe adds to the histogram h.
func (p *process) observe(v float64, bounds ...float64) *process {
	p.addTo(stream.Histogram, key("h", "h_sum", nil), v)
	n := 1.0
	for _, bound := range append(bounds, math.Inf(1)) {
		bucket := key("h", "h_bucket", labels{"le": fmt.Sprint(bound)})
		if p.addTo(stream.Histogram, bucket, 0); v <= bound {
			p.addTo(stream.Histogram, bucket, n)
			n = 0
		}
	}
	return p
}

// wipe deletes the files in a directory, as the start scripts of many services do.
func wipe(t *testing.T, dir string) {
	paths, _ := filepath.Glob(filepath.Join(dir, "*"))
	for _, path := range paths {
		must(t, os.Remove(path))
	}
}
