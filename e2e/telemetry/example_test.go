//go:build integration

package telemetry

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/quipudb/quipu/e2e"
	"github.com/quipudb/quipu/internal/network/freeport"
	"github.com/quipudb/quipu/internal/testutil/repo"
)

func TestMetricsGuide(t *testing.T) {
	const guide = "docs/use/metrics.md"
	t.Setenv("OTEL_EXPORTER_OTLP_TIMEOUT", fmt.Sprint(e2e.WaitTimeout.Milliseconds()))
	t.Setenv("OTEL_METRIC_EXPORT_TIMEOUT", fmt.Sprint(e2e.WaitTimeout.Milliseconds()))
	// Otherwise go run would print the modules that it downloads.
	if out, err := exec.Command("go", "list", "-deps", repo.Path(t, "examples/batchjob")).CombinedOutput(); err != nil {
		t.Fatalf("go list: %v\n%s", err, out)
	}
	e2e.RunGuide(t, guide, "STORE=raft")
	promtool(t, e2e.GuideBlocks(t, guide, "Scrape the totals")[0], "check", "config", "/dev/stdin")
}

// TestExample runs make example, and kills each replica and each Quipu node. The replicas' series in Prometheus must
// never decrease, and must finally add up to Quipu's totals. It also kills the Python service.
func TestExample(t *testing.T) {
	e := startExample(t)
	progress := func() { // waits for a new order on each replica
		t.Helper()
		waitForResult(t, e.prometheus, fmt.Sprintf(`count(sum by (instance) (shop_orders_total) > `+
			`sum by (instance) (last_over_time(shop_orders_total[1h] @ %d))) == 3`, time.Now().Unix()+1))
	}
	waitForResult(t, e.prometheus, `count(sum by (instance) (shop_orders_total)) == 3`)
	e.cluster.WaitForVoters(3)
	if page := e.quipuURL + "/#services?tenant=default"; !strings.HasSuffix(e.stdout.String(), page+"\n") {
		t.Errorf("the output does not end with %s", page)
	}
	e2e.CheckContains(t, e.stdout.String(), "behind HAProxy")
	for i := range 3 {
		e.kill(e.pid(fmt.Sprint("replica-", i)))
		e.killNodes(i)
		progress()
	}
	e.kill(e.pid("replica-0"))
	e.killNodes(0, 1, 2)
	progress()
	e.checkPythonService()

	e.kill(e.pid("traffic"))
	var text bytes.Buffer
	for _, metric := range []string{"shop_orders_total", "shop_revenue_total", "http_request_duration_seconds_count"} {
		e2e.WaitFor(t, "equal totals of "+metric, func() error {
			if err := fetch(e.quipuURL+"/v1/tenants/default/metrics", &text); err != nil {
				return err
			}
			// The prices are multiples of 0.25, so their sums are exact.
			return hasResult(e.prometheus, fmt.Sprintf("sum(%s) == %v", metric, sumOf(text.String(), metric)))
		})
	}
	checkNoResets(t, e.prometheus)
	e2e.CheckContains(t, text.String(), "# TYPE shop_orders_total counter\n",
		"# TYPE http_request_duration_seconds histogram\n", `handler="/orders/{product}",instance="replica-2"`)
	checkScrapeSyntax(t, text.String())
	for _, route := range []string{"usage?name=api_tokens&by=subject", "quotas?prefix=allowance/"} {
		e2e.WaitFor(t, route, func() error { return fetch(e.quipuURL+"/v1/tenants/default/"+route, &text) })
		e2e.CheckContains(t, text.String(), `ann"`, `bob"`, `eve"`, `joe"`)
	}
	e.stop()
}

// checkPythonService kills the Flask service as the README says. Its counter must continue, and match Quipu's.
func (e *example) checkPythonService() {
	const metric = "reviews_posted_total"
	read := func(url string) float64 {
		var text bytes.Buffer
		e2e.WaitFor(e.t, url, func() error { return fetch(url, &text) })
		return sumOf(text.String(), metric)
	}
	shown := func() float64 { return read(e.reviewsURL + "/metrics") }
	e2e.WaitUntil(e.t, "some reviews", func() bool { return shown() >= 10 })
	e.kill(e.pid("reviewers")) // new reviews could hide a loss
	before, killed := shown(), e.pid("reviews")
	if err := syscall.Kill(-killed, syscall.SIGKILL); err != nil {
		e.t.Fatal(err)
	}
	e2e.WaitUntil(e.t, "the Python service to restart", func() bool { return e.pid("reviews") != killed })
	if after := shown(); after < before {
		e.t.Errorf("%s fell from %v to %v", metric, before, after)
	}
	e2e.WaitFor(e.t, "equal totals of "+metric, func() error {
		if got, want := read(e.quipuURL+"/v1/tenants/default/metrics"), shown(); got != want {
			return fmt.Errorf("got %v in Quipu, and %v in the service", got, want)
		}
		return nil
	})
}

// example is a run of make example.
type example struct {
	t          *testing.T
	cluster    *e2e.LocalCluster
	quipuURL   string
	reviewsURL string // of the Python service
	prometheus string // its address
	stdout     e2e.OutputBuffer
	stop       func()
}

func startExample(t *testing.T) *example {
	const ports = 18 // four each for HTTP, RESP, peers and the shop, and one each for the reviews and Prometheus
	port, err := freeport.Block(ports)
	if err != nil {
		t.Fatal(err)
	}
	e := &example{
		t: t, cluster: &e2e.LocalCluster{T: t, Dir: t.TempDir()},
		quipuURL: fmt.Sprint("http://127.0.0.1:", port), reviewsURL: fmt.Sprint("http://127.0.0.1:", port+16),
		prometheus: fmt.Sprint("127.0.0.1:", port+17),
	}
	cmd := exec.Command("make", strings.Fields(fmt.Sprintf(
		"example STORE=raft DETECT=membership LB=haproxy COUNTERS=3 HTTP_PORT=%d RESP_PORT=%d "+
			"PEER_PORT=%d WEB_PORT=%d PROMETHEUS_PORT=%d",
		port, port+4, port+8, port+12, port+17))...)
	cmd.Dir = repo.Path(t, ".")
	cmd.Stdout = io.MultiWriter(t.Output(), &e.stdout)
	cmd.Stderr = t.Output()
	cmd.Env = append(os.Environ(), "EXAMPLE_DATA="+e.cluster.Dir)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	e.stop = sync.OnceFunc(func() {
		cmd.Process.Signal(syscall.SIGTERM)
		cmd.Wait()
		for p := port; p < port+ports; p++ {
			if c, err := e2e.DialTCP(fmt.Sprint("127.0.0.1:", p)); err == nil {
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
	e2e.WaitFor(e.t, "the process ID of "+name, func() error {
		text, err := os.ReadFile(filepath.Join(e.cluster.Dir, name+".pid"))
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
	var before e2e.LocalStatus
	e2e.WaitUntil(e.cluster.T, "all nodes to run", func() bool {
		before = e.cluster.Status()
		return before.Nodes[0].PID != 0 && before.Nodes[1].PID != 0 && before.Nodes[2].PID != 0
	})
	for _, i := range nodes {
		e.kill(before.Nodes[i].PID)
	}
	for _, i := range nodes {
		e2e.WaitUntil(e.cluster.T, "the node to restart", func() bool {
			n := e.cluster.Status().Nodes[i]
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
