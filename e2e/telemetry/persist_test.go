//go:build integration

package telemetry

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/quipudb/quipu/e2e"
	"github.com/quipudb/quipu/internal/testutil/repo"
)

// shop is three replicas of examples/webservice behind HAProxy, and a Quipu cluster.
type shop struct {
	t        *testing.T
	random   *rand.Rand
	quipu    *e2e.Cluster
	addr     string // of HAProxy
	replicas []*shopReplica
	client   http.Client
	// Each request that is sent counts at most once, and each that is answered counts exactly once.
	sent, answered atomic.Int64
}

type shopReplica struct {
	t         *testing.T
	addr, dir string
	args      []string
	cmd       *exec.Cmd
}

func startShop(t *testing.T) *shop {
	program := filepath.Join(t.TempDir(), "webservice")
	if err := repo.Build(program, "examples/webservice"); err != nil {
		t.Fatal(err)
	}
	s := &shop{
		t: t, random: rand.New(rand.NewPCG(e2e.RandomSeed(t), 0)),
		quipu: e2e.StartLoopbackCluster(t, 3), addr: e2e.FreeAddr(t),
		// With a reused connection, net/http and HAProxy could repeat a request by themselves.
		client: http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: e2e.WaitTimeout},
	}
	var servers []string
	for _, n := range s.quipu.Nodes {
		servers = append(servers, n.HTTPAddr)
	}
	haproxy := exec.Command("haproxy", "-db", "-f", repo.Path(t, "examples/haproxy.cfg"))
	haproxy.Env = []string{"SHOP=" + s.addr}
	for i := range 3 {
		r := &shopReplica{t: t, addr: e2e.FreeAddr(t), dir: filepath.Join(t.TempDir(), "metrics")}
		r.args = []string{
			program, "-server", strings.Join(servers, ","), "-node", fmt.Sprint("web", i), "-dir", r.dir, "-listen", r.addr,
		}
		r.start()
		t.Cleanup(r.kill)
		s.replicas = append(s.replicas, r)
		haproxy.Env = append(haproxy.Env, fmt.Sprintf("REPLICA_%d=%s", i, r.addr))
	}
	if err := haproxy.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		haproxy.Process.Kill()
		haproxy.Wait()
	})
	waitForPort(t, s.addr)
	return s
}

func waitForPort(t *testing.T, addr string) {
	t.Helper()
	e2e.WaitFor(t, addr, func() error {
		conn, err := e2e.DialTCP(addr)
		if err == nil {
			conn.Close()
		}
		return err
	})
}

func (r *shopReplica) start() {
	r.t.Helper()
	r.cmd = exec.Command(r.args[0], r.args[1:]...)
	r.cmd.Stderr = r.t.Output()
	if err := r.cmd.Start(); err != nil {
		r.t.Fatal(err)
	}
	waitForPort(r.t, r.addr)
}

func (r *shopReplica) kill() {
	r.cmd.Process.Kill()
	r.cmd.Wait()
}

func (r *shopReplica) deleteDirectory() {
	if err := os.RemoveAll(r.dir); err != nil {
		r.t.Fatal(err)
	}
}

// request sends one request through HAProxy.
func (s *shop) request() {
	s.sent.Add(1)
	resp, err := s.client.Get("http://" + s.addr)
	if err != nil {
		return
	}
	defer resp.Body.Close()
	if _, err := io.Copy(io.Discard, resp.Body); err == nil && resp.StatusCode == http.StatusOK {
		s.answered.Add(1)
	}
}

// startLoad sends concurrent requests until stop is called.
func (s *shop) startLoad() (stop func()) {
	var stopped atomic.Bool
	var workers sync.WaitGroup
	for range 8 {
		workers.Go(func() {
			for !stopped.Load() {
				s.request()
				time.Sleep(5 * time.Millisecond) // leaves enough local ports for the other tests
			}
		})
	}
	stop = func() {
		stopped.Store(true)
		workers.Wait()
	}
	s.t.Cleanup(stop)
	return stop
}

// crashReplicas kills and restarts 100 replicas, and calls between before each. Meanwhile, it kills one
// Quipu node at a time, and once all of them.
func (s *shop) crashReplicas(between func()) {
	for i := range 100 {
		switch {
		case i == 50:
			for _, n := range s.quipu.Nodes {
				n.Kill()
			}
		case i == 59:
			s.quipu.StartAll()
		case i%20 == 3:
			s.quipu.Nodes[i/20%3].Kill()
		case i%20 == 8:
			s.quipu.Nodes[i/20%3].Start()
		}
		between()
		r := s.replicas[s.random.IntN(len(s.replicas))]
		r.kill()
		r.start()
	}
}

// checkTotals checks the totals that the replicas show, and then those in Quipu.
func (s *shop) checkTotals(low, high int64) {
	s.t.Helper()
	check := func(source, scrapes string) {
		s.t.Helper()
		for _, metric := range []string{"http_requests_total", "http_request_duration_seconds_count"} {
			got := int64(sumOf(scrapes, metric))
			if s.t.Logf("%s: %d <= %s = %d <= %d", source, low, metric, got, high); got < low || got > high {
				s.t.Errorf("%s in %s is out of range", metric, source)
			}
		}
	}
	var text bytes.Buffer
	var shown string
	for _, r := range s.replicas {
		e2e.WaitFor(s.t, "a restored replica", func() error {
			err := fetch("http://"+r.addr+"/metrics", &text)
			if err == nil && sumOf(text.String(), "quipu_persist_restored") != 1 {
				err = fmt.Errorf("got %s", &text)
			}
			return err
		})
		shown += text.String()
		r.cmd.Process.Signal(syscall.SIGTERM)
		if err := r.cmd.Wait(); err != nil {
			s.t.Errorf("the replica failed to stop: %v", err)
		}
	}
	check("the replicas", shown)
	e2e.WaitFor(s.t, "a scrape", func() error {
		return fetch("http://"+s.quipu.Nodes[0].HTTPAddr+"/v1/tenants/default/metrics", &text)
	})
	check("Quipu", text.String())
}

// sumOf adds up the series of a metric in the Prometheus text format.
func sumOf(text, metric string) (sum float64) {
	for _, value := range e2e.Submatches(`(?m)^`+metric+`(?:\{.*\})? (\S+)$`, text) {
		f, _ := strconv.ParseFloat(value, 64)
		sum += f
	}
	return sum
}

func checkNoResets(t *testing.T, prometheus string) {
	t.Helper()
	for _, metric := range []string{
		"http_requests_total",
		"http_request_duration_seconds_bucket", "http_request_duration_seconds_sum", "http_request_duration_seconds_count",
	} {
		if err := hasResult(prometheus, "sum(resets("+metric+"[1h])) == 0"); err != nil {
			t.Error(err)
		}
	}
}

func TestPersistUnderLoad(t *testing.T) {
	s := startShop(t)
	stop := s.startLoad()
	s.crashReplicas(func() {
		goal := s.answered.Load() + s.random.Int64N(40)
		e2e.WaitUntil(t, "more requests", func() bool { return s.answered.Load() >= goal })
	})
	stop()
	s.checkTotals(s.answered.Load(), s.sent.Load())
}

func TestPersistBetweenRequests(t *testing.T) {
	s := startShop(t)
	s.crashReplicas(func() {
		for range s.random.IntN(20) {
			s.request() // HAProxy may answer 503 by itself
		}
	})
	if s.answered.Load() < 100 {
		t.Errorf("only %d requests were answered", s.answered.Load())
	}
	s.checkTotals(s.answered.Load(), s.answered.Load())
}

// TestPersistWithPrometheus kills replicas under load, and deletes the directory after every second kill.
func TestPersistWithPrometheus(t *testing.T) {
	s := startShop(t)
	config := filepath.Join(t.TempDir(), "prometheus.yml")
	// The interval is also the timeout. Prometheus thus ignores a scrape that gave up waiting for a slow Quipu.
	text := fmt.Sprintf(`scrape_configs: [{job_name: shop, scrape_interval: 300ms, static_configs: [{targets: [%s]}]}]`,
		fmt.Sprintf("%q, %q, %q", s.replicas[0].addr, s.replicas[1].addr, s.replicas[2].addr))
	if err := os.WriteFile(config, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	prometheus, _ := startPrometheus(t, config)
	s.startLoad()
	waitForScrape := func(r *shopReplica) {
		t.Helper()
		waitForResult(t, prometheus, fmt.Sprintf(`timestamp(http_requests_total{instance=%q}) > %.3f`,
			r.addr, float64(time.Now().UnixMilli())/1000))
	}
	for i := range e2e.Sized(18, 120) {
		r := s.replicas[i%3]
		waitForScrape(r)
		if r.kill(); i%2 == 0 {
			r.deleteDirectory()
		}
		r.start()
	}
	for _, r := range s.replicas {
		waitForScrape(r)
	}
	checkNoResets(t, prometheus)
	// This shows that Prometheus saw the restarts.
	if err := hasResult(prometheus, "sum(changes(process_start_time_seconds[1h])) >= 9"); err != nil {
		t.Error(err)
	}
}

// TestPersistWithEcho kills a service 100 times, whose metrics come from Echo's unmodified middleware.
func TestPersistWithEcho(t *testing.T) {
	program := filepath.Join(t.TempDir(), "echoservice")
	build := exec.Command("go", "build", "-buildvcs=false", "-ldflags=-s -w", "-o", program)
	build.Dir = repo.Path(t, "examples/echoservice")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	quipu := e2e.NewServer(t)
	quipu.Start()
	// serve returns the middleware's metrics after 100 requests, without the values that depend on timing.
	serve := func(kill bool, flags ...string) (metrics string) {
		r := &shopReplica{t: t, addr: e2e.FreeAddr(t)}
		r.args = append([]string{program, "-listen", r.addr}, flags...)
		r.start()
		defer r.kill()
		var text bytes.Buffer
		for range 100 {
			if err := fetch("http://"+r.addr, &text); err != nil {
				t.Fatal(err)
			}
			if kill {
				r.kill()
				r.start()
				http.DefaultClient.CloseIdleConnections()
			}
		}
		e2e.WaitFor(t, "all requests", func() error {
			err := fetch("http://"+r.addr+"/metrics", &text)
			if err == nil && sumOf(text.String(), "echo_requests_total") != 100 {
				err = fmt.Errorf("got %s", &text)
			}
			return err
		})
		for line := range strings.Lines(strings.ReplaceAll(text.String(), r.addr, "host")) {
			if strings.Contains(line, "_seconds_bucket") || strings.Contains(line, "_seconds_sum") {
				line = line[:strings.LastIndexByte(line, ' ')] + "\n"
			}
			if strings.Contains(line, "echo_") {
				metrics += line
			}
		}
		return metrics
	}
	got := serve(true /* kill */, "-server", quipu.HTTPAddr, "-node", "web", "-dir", t.TempDir())
	if want := serve(false /* kill */, "-plain"); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}
