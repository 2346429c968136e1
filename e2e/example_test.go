//go:build integration

package e2e

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"

	metricspb "go.opentelemetry.io/proto/otlp/metrics/v1"
	"google.golang.org/protobuf/proto"

	"github.com/quipudb/quipu/internal/network/freeport"
	"github.com/quipudb/quipu/internal/testutil/poll"
	"github.com/quipudb/quipu/internal/testutil/repo"
)

func TestMetricsGuide(t *testing.T) {
	const guide = "docs/guides/metrics.md"
	t.Setenv("OTEL_EXPORTER_OTLP_TIMEOUT", fmt.Sprint(waitTimeout.Milliseconds()))
	t.Setenv("OTEL_METRIC_EXPORT_TIMEOUT", fmt.Sprint(waitTimeout.Milliseconds()))
	// Otherwise go run would print the modules that it downloads.
	if out, err := exec.Command("go", "list", "-deps", repo.Path(t, "examples/batchjob")).CombinedOutput(); err != nil {
		t.Fatalf("go list: %v\n%s", err, out)
	}
	testGuide(t, guide, "STORE=raft")
	_, config, _ := strings.Cut(readRepoFile(t, guide), "```yaml\n")
	config, _, _ = strings.Cut(config, "```")
	promtool(t, config, "check", "config", "/dev/stdin")
}

// TestExample runs make example, and kills each replica and each Quipu node. The series in Prometheus must never
// decrease, and their totals must finally equal the totals that the replicas exported.
func TestExample(t *testing.T) {
	e := startExample(t)
	progress := func() { // waits until Prometheus has more orders than have been exported so far
		t.Helper()
		exported := e.exports.totals()["shop_orders_total"]
		waitFor(t, "more orders in Prometheus", func() error {
			totals, err := e.prometheusTotals()
			if err == nil && totals["shop_orders_total"] <= exported {
				err = fmt.Errorf("got %v", totals)
			}
			return err
		})
	}
	progress()
	e.cluster.waitForVoters(3)
	waitFor(t, "all replicas", func() error { return e.exports.hasProcesses(3) })
	if page := e.quipuURL + "/#services?tenant=default"; !strings.HasSuffix(e.stdout.String(), page+"\n") {
		t.Errorf("the output does not end with %s", page)
	}
	for i := range 3 {
		replica := fmt.Sprint("replica-", i)
		e.kill(e.pid(replica))
		e.killNodes(i)
		progress()
		waitFor(t, "a new "+replica, func() error { return e.exports.hasProcesses(3 + i + 1) })
	}
	e.killNodes(0, 1, 2)
	progress()

	e.kill(e.pid("traffic"))
	waitFor(t, "the exported totals in Prometheus", func() error {
		got, err := e.prometheusTotals()
		if want := e.exports.totals(); err == nil && (!maps.Equal(got, want) || len(want) != len(exampleMetrics)) {
			err = fmt.Errorf("got %v, want %v", got, want)
		}
		return err
	})
	t.Logf("totals: %v", e.exports.totals())
	e.checkNoDecrease()

	var text bytes.Buffer
	waitFor(t, "a scrape", func() error { return fetch(e.quipuURL+"/v1/tenants/default/metrics", &text) })
	checkContains(t, text.String(),
		"# TYPE shop_orders_total counter\n", "# TYPE http_server_request_duration_seconds histogram\n")
	checkContains(t, text.String(), `http_route="/orders/{product}"`, `http_route="/prices/{product}"`)
	checkScrapeSyntax(t, text.String())
	e.stop()
}

// exampleMetrics maps the example's instruments to the Prometheus metrics whose totals are compared.
var exampleMetrics = map[string]string{
	"shop.orders": "shop_orders_total", "shop.revenue": "shop_revenue_total",
	"http.server.request.duration": "http_server_request_duration_seconds_count",
}

// example is a run of make example.
type example struct {
	t                       *testing.T
	cluster                 *localCluster
	quipuURL, prometheusURL string
	exports                 *exportTotals
	stdout                  outputBuffer
	stop                    func()
}

func startExample(t *testing.T) *example {
	port, err := freeport.Block(16) // four each for HTTP, RESP and peers, three replicas and Prometheus
	if err != nil {
		t.Fatal(err)
	}
	e := &example{
		t: t, cluster: &localCluster{t: t, dir: t.TempDir()},
		quipuURL: fmt.Sprint("http://127.0.0.1:", port), prometheusURL: fmt.Sprint("http://127.0.0.1:", port+15),
	}
	e.exports = &exportTotals{t: t, target: e.quipuURL, streams: make(map[exportedStream]float64)}
	proxy := httptest.NewServer(e.exports)
	t.Cleanup(proxy.Close)

	cmd := exec.Command("make", strings.Fields(fmt.Sprintf(
		"example STORE=raft DETECT=membership LB=haproxy COUNTERS=3 HTTP_PORT=%d RESP_PORT=%d "+
			"PEER_PORT=%d WEB_PORT=%d PROMETHEUS_PORT=%d",
		port, port+4, port+8, port+12, port+15))...)
	cmd.Dir = repo.Path(t, ".")
	cmd.Stdout = io.MultiWriter(t.Output(), &e.stdout)
	cmd.Stderr = t.Output()
	cmd.Env = append(os.Environ(), "EXAMPLE_DATA="+e.cluster.dir, "OTEL_EXPORTER_OTLP_ENDPOINT="+proxy.URL)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	e.stop = sync.OnceFunc(func() {
		cmd.Process.Signal(syscall.SIGTERM)
		cmd.Wait()
		for p := port; p < port+16; p++ {
			if c, err := dialTCP(fmt.Sprint("127.0.0.1:", p)); err == nil {
				c.Close()
				t.Errorf("port %d (first port + %d) is still open after the example has stopped", p, p-port)
			}
		}
	})
	t.Cleanup(e.stop)
	return e
}

func (e *example) pid(name string) (pid int) {
	e.t.Helper()
	waitFor(e.t, "the process ID of "+name, func() error {
		text, err := os.ReadFile(filepath.Join(e.cluster.dir, name+".pid"))
		if err == nil {
			pid, err = strconv.Atoi(strings.TrimSpace(string(text)))
		}
		return err
	})
	return pid
}

func (e *example) kill(pid int) {
	e.t.Helper()
	if pid <= 0 {
		e.t.Fatalf("invalid process ID %d", pid)
	}
	if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
		e.t.Fatal(err)
	}
}

// killNodes kills Quipu nodes, and waits until the supervisor has restarted them.
func (e *example) killNodes(nodes ...int) {
	e.t.Helper()
	var before localStatus
	e.cluster.waitUntil("all nodes to run", func() bool {
		before = e.cluster.status()
		return before.Nodes[0].PID != 0 && before.Nodes[1].PID != 0 && before.Nodes[2].PID != 0
	})
	for _, i := range nodes {
		e.kill(before.Nodes[i].PID)
	}
	for _, i := range nodes {
		e.cluster.waitUntil("the node to restart", func() bool {
			n := e.cluster.status().Nodes[i]
			return n.State == "ready" && n.Restarts > before.Nodes[i].Restarts
		})
	}
}

// fetch replaces the content of body with a successful response.
func fetch(url string, body *bytes.Buffer) error {
	resp, err := http.Get(url)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	body.Reset()
	if _, err = body.ReadFrom(resp.Body); err == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s", resp.Status, body)
	}
	return err
}

// storedSeries is a series in Prometheus. Each sample is a time and a quoted value.
type storedSeries struct {
	Metric map[string]string
	Values [][2]json.Number
}

func (s *storedSeries) value(i int) float64 {
	f, _ := s.Values[i][1].Float64()
	return f
}

// history returns all samples of the service's series.
func (e *example) history() ([]storedSeries, error) {
	var body bytes.Buffer
	if err := fetch(e.prometheusURL+"/api/v1/query?query="+url.QueryEscape(`{job="shop"}[1h]`), &body); err != nil {
		return nil, err
	}
	var response struct {
		Data struct{ Result []storedSeries }
	}
	err := json.Unmarshal(body.Bytes(), &response)
	return response.Data.Result, err
}

// prometheusTotals returns the sum of the latest samples of each of exampleMetrics.
func (e *example) prometheusTotals() (map[string]float64, error) {
	history, err := e.history()
	totals := make(map[string]float64)
	for _, s := range history {
		for _, name := range exampleMetrics {
			if s.Metric["__name__"] == name {
				totals[name] += s.value(len(s.Values) - 1)
			}
		}
	}
	return totals, err
}

func (e *example) checkNoDecrease() {
	history, err := e.history()
	if err != nil {
		e.t.Fatal(err)
	}
	for _, s := range history {
		for i := 1; i < len(s.Values); i++ {
			if s.value(i) < s.value(i-1) {
				e.t.Errorf("%v decreased from %v to %v", s.Metric, s.Values[i-1], s.Values[i])
			}
		}
	}
}

// exportTotals is a proxy that computes the totals of cumulative exports without Quipu's code. It repeats each
// request until Quipu accepts it, because a killed sender cannot.
type exportTotals struct {
	t      *testing.T
	target string

	mu      sync.Mutex
	streams map[exportedStream]float64 // the highest values
}

type exportedStream struct {
	metric, resource, attributes string
	start                        uint64
}

func (p *exportTotals) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return // the sender was killed
	}
	var data metricspb.MetricsData // has the same encoding as the request
	if err := proto.Unmarshal(body, &data); err != nil {
		p.t.Error(err)
	}
	p.record(&data)
	err = poll.Within(waitTimeout, func() error {
		resp, err := http.Post(p.target+r.URL.Path, r.Header.Get("Content-Type"), bytes.NewReader(body))
		if err != nil {
			return err
		}
		if resp.Body.Close(); resp.StatusCode != http.StatusOK {
			return errors.New(resp.Status)
		}
		return nil
	})
	if err != nil {
		p.t.Errorf("export: %v", err)
	}
}

func (p *exportTotals) record(data *metricspb.MetricsData) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, resource := range data.ResourceMetrics {
		for _, scope := range resource.ScopeMetrics {
			for _, m := range scope.Metrics {
				raise := func(attributes any, start uint64, value float64) {
					s := (exportedStream{exampleMetrics[m.Name], resource.Resource.String(), fmt.Sprint(attributes), start})
					if s.metric != "" {
						p.streams[s] = max(p.streams[s], value)
					}
				}
				for _, point := range m.GetSum().GetDataPoints() {
					raise(point.Attributes, point.StartTimeUnixNano, float64(point.GetAsInt())+point.GetAsDouble())
				}
				for _, point := range m.GetHistogram().GetDataPoints() {
					raise(point.Attributes, point.StartTimeUnixNano, float64(point.Count))
				}
			}
		}
	}
}

// totals returns the total of each metric. The prices are multiples of 0.25, so their sums are exact.
func (p *exportTotals) totals() map[string]float64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	totals := make(map[string]float64)
	for s, value := range p.streams {
		totals[s.metric] += value
	}
	return totals
}

// hasProcesses returns an error unless at least n processes have exported orders of coffee.
func (p *exportTotals) hasProcesses(n int) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	for s := range p.streams {
		if s.metric == "shop_orders_total" && strings.Contains(s.attributes, "coffee") {
			n--
		}
	}
	if n > 0 {
		return fmt.Errorf("%d processes have yet to export", n)
	}
	return nil
}
