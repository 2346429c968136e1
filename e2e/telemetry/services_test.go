//go:build integration

package telemetry

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/quipudb/quipu/e2e"
	"github.com/quipudb/quipu/internal/testutil/repo"
)

// serviceSetup is a service in examples/services, and the section of the metrics guide that sets it up.
type serviceSetup struct {
	name, heading string
	dir           string
	source        string // the file that must contain the section's code
	install       string // shell commands that build a copy of dir
	env           []string
	statusRoute   string // the framework's name for the route /status/CODE
	unknownRoute  string // the route that the page shows for an unknown path
}

// serviceSetups returns the services of this tier, sorted by name.
func serviceSetups(t *testing.T) []serviceSetup {
	python := e2e.PinnedDir(t, "fastapi", repo.Path(t, "examples/services/fastapi/requirements.txt")) + "/lib"
	fastAPI := serviceSetup{
		name: "fastapi", heading: "Python", dir: "fastapi", source: "app.py",
		env:         []string{"PYTHONPATH=" + python, "PATH=" + python + "/bin:" + os.Getenv("PATH")},
		statusRoute: "/status/{code}", unknownRoute: "(no route)",
	}
	netHTTP := serviceSetup{
		name: "nethttp", heading: "Go", dir: "nethttp", source: "main.go",
		install:     `go build -C "$REPO" -o "$PWD/app" ./examples/services/nethttp`,
		statusRoute: "/status/{code}", unknownRoute: "(no route)",
	}
	if !e2e.LongTier {
		return []serviceSetup{fastAPI, netHTTP}
	}

	express := serviceSetup{
		name: "express", heading: "Node.js", dir: "express", source: "app.js",
		install:     "npm ci --ignore-scripts --no-audit --no-fund",
		statusRoute: "/status/:code", unknownRoute: "(no route)",
	}
	spring := serviceSetup{
		name: "spring", heading: "Java", dir: "spring", source: "src/main/java/example/App.java",
		install:     "mvn -q -B package",
		statusRoute: "/status/{code}", unknownRoute: "/**",
	}
	springGRPC := spring
	springGRPC.name = "spring-grpc"
	springGRPC.env = []string{"OTEL_EXPORTER_OTLP_PROTOCOL=grpc"}
	micrometer := spring
	micrometer.name = "spring-micrometer"
	micrometer.heading = "Micrometer"
	micrometer.install += " -Pmicrometer"
	return []serviceSetup{express, fastAPI, netHTTP, spring, springGRPC, micrometer}
}

// TestGuideServices runs real services as the metrics guide says, and restarts them twice. Each
// process gets SIGTERM with a request in flight, and Quipu's leader is killed just before the last
// export. The Services page must show every request.
func TestGuideServices(t *testing.T) {
	l := e2e.NewLocalCluster(t)
	l.MustRun("up", "--detach", "--nodes", "3", "--lb", "haproxy", "--http-port", "0",
		"--resp-port", "0", "--peer-port", "0")
	origin := "http://" + l.Status().HTTP
	var services []*guideService
	for _, setup := range serviceSetups(t) {
		services = append(services, installService(t, setup, origin))
	}
	each := func(step func(*guideService)) {
		for _, s := range services {
			step(s)
		}
	}
	l.WaitForVoters(3)

	for range 3 {
		each((*guideService).start)
		each((*guideService).waitUntilListening)
		l.KillNodeDuring((l.Leader()+1)%3, func() {
			each((*guideService).sendRequests)
			each((*guideService).waitForExport)
		})
		each((*guideService).beginRequest)
		each((*guideService).sendRequests)
		each((*guideService).terminate)
		l.KillNodeDuring(l.Leader(), func() {
			each((*guideService).finishRequest)
			each((*guideService).waitForExit)
		})
	}

	// The range includes the earlier requests even if a new hour or day has begun.
	const fragment = "#services?tenant=default&range=24h"
	b := openTab(t, origin, fragment, "")
	var want [][]string
	for _, s := range services {
		want = append(want, []string{s.name, "123", "30"})
	}
	b.click("#services .name button")
	b.wait(`rows('#services').map(row => [row[0], row[2], row[3]])`, toJSON(want))
	b.wait(`rows('#services').every(row => parseFloat(row[5]) > 0)`, "true") // the mean latency
	b.wait(`text('#warnings')`, "")
	for _, s := range services {
		b.run("location.hash = " + toJSON(fragment+"&service="+s.name))
		b.wait(`text('#service-name')`, s.name)
		routes := [][]string{
			{"GET " + s.statusRoute, "200: 66 · 503: 18"},
			{"GET " + s.unknownRoute, "404: 24"},
			{"GET /exception", "500: 12"},
			{"POST /echo", "200: 3"},
		}
		slices.SortFunc(routes, slices.Compare) // the page's order depends on which requests are still recent
		b.wait(`rows('#routes').map(row => [row[0], row.at(-1)]).sort()`, toJSON(routes))
	}
}

// sdkSeriesLimit is the default cardinality limit of OpenTelemetry's SDKs.
const sdkSeriesLimit = 2000

// TestGuideServicesWithManyHosts checks that a visitor cannot hide a service's errors by filling its
// SDK's limit with Host headers.
func TestGuideServicesWithManyHosts(t *testing.T) {
	server := e2e.NewServer(t)
	server.Start("--deadline", "2m")
	for _, setup := range serviceSetups(t) {
		s := installService(t, setup, "http://"+server.HTTPAddr)
		s.start()
		s.waitUntilListening()
		for i := range sdkSeriesLimit {
			s.host = fmt.Sprintf("h%d.example:%d", i, 1000+i)
			s.sendRequest("/status/204", http.StatusNoContent)
		}
		s.sendRequests()
		s.waitForExport()
		s.terminate()
		s.waitForExit()
	}
	if names := server.MustRun("list"); strings.Contains(names, "otel_metric_overflow") {
		t.Errorf("an SDK has reached its limit:\n%s", runSDKRecovery(server))
	}
}

// TestFindFullSDK checks that the recovery guide finds an SDK that has reached its own limit, but no
// service that has only reached Quipu's.
func TestFindFullSDK(t *testing.T) {
	server := e2e.NewServer(t)
	server.Start()
	setups := serviceSetups(t)
	setup := setups[slices.IndexFunc(setups, func(s serviceSetup) bool { return s.name == "nethttp" })]
	setup.install = `sed -i 's/NewMeterProvider(/&metric.WithCardinalityLimit(3), /' main.go && ` +
		`go build -C "$REPO" -o "$PWD/app" "$PWD/main.go"`
	s := installService(t, setup, "http://"+server.HTTPAddr)
	s.start()
	s.waitUntilListening()
	s.sendRequests()
	s.waitForExport()
	currentOTel.export(server, time.Now(),
		httpPoint{service: "long-routes", route: strings.Repeat("/", 600), status: "200", count: 1})

	found := runSDKRecovery(server)
	e2e.CheckContains(t, found, `http_server_request_duration_seconds_count{job="nethttp",otel_metric_overflow="true"}`)
	if strings.Contains(found, "long-routes") {
		t.Errorf("the commands blame the wrong SDK:\n%s", found)
	}
}

// runSDKRecovery runs the commands of the recovery guide that find the SDKs with too many series.
func runSDKRecovery(s *e2e.Server) string {
	blocks := e2e.GuideBlocks(s.T, "docs/operate/recovery-requests.md", "An SDK has too many series")
	return e2e.RunGuideScript(s.T, strings.Join(blocks, ""), "QUIPU_SERVER="+s.HTTPAddr)
}

// guideService is an installed service. It runs one process at a time.
type guideService struct {
	serviceSetup
	t        *testing.T
	quipuURL string
	addr     string
	host     string // the Host header of the requests
	workDir  string
	script   string // the guide's shell commands
	output   e2e.OutputBuffer
	answered int // the requests of all processes so far

	cmd      *exec.Cmd
	exited   chan struct{}
	inFlight net.Conn
}

// newGuideService copies the service in dir. Its script so far only sets the guide's variables.
func newGuideService(t *testing.T, setup serviceSetup, dir, quipuURL string) *guideService {
	s := &guideService{serviceSetup: setup, t: t, quipuURL: quipuURL, addr: e2e.FreeAddr(t), workDir: t.TempDir()}
	s.host = s.addr
	e2e.CopyDir(t, s.workDir, dir)
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("output of %s:\n%s", s.name, s.output.String())
		}
	})
	adapt := strings.NewReplacer("http://127.0.0.1:8080", quipuURL, "NAME=shop", "NAME="+s.name,
		"INTERVAL=10000", "INTERVAL=1000")
	s.script = adapt.Replace(metricsGuideBlocks(t, "OpenTelemetry")[0])
	return s
}

// installService builds a service, and checks that the guide shows its code.
func installService(t *testing.T, setup serviceSetup, quipuURL string) *guideService {
	dir := "examples/services/" + setup.dir + "/"
	s := newGuideService(t, setup, repo.Path(t, dir), quipuURL)
	if err := s.shell(s.install).Run(); err != nil {
		t.Fatalf("%s: %v", s.install, err)
	}

	// A section has excerpts of the source, and then the commands.
	blocks := metricsGuideBlocks(t, s.heading)
	squeeze := func(code string) string { return strings.Join(strings.Fields(code), " ") }
	for _, excerpt := range blocks[:len(blocks)-1] {
		e2e.CheckContains(t, squeeze(e2e.ReadRepoFile(t, dir+s.source)), squeeze(excerpt))
	}
	for line := range strings.Lines(blocks[len(blocks)-1]) {
		// Instead of installing the latest packages, check that the example pins them.
		switch words := strings.Fields(line); words[0] {
		case "pip":
			e2e.CheckContains(t, e2e.ReadRepoFile(t, dir+"requirements.txt"), words[2:]...)
		case "npm":
			e2e.CheckContains(t, e2e.ReadRepoFile(t, dir+"package.json"), words[2:]...)
		case "export":
			s.script += line
		default:
			s.script += "exec " + line
		}
	}
	return s
}

func metricsGuideBlocks(t *testing.T, heading string) []string {
	t.Helper()
	return e2e.GuideBlocks(t, "docs/use/metrics.md", heading)
}

func (s *guideService) shell(script string) *exec.Cmd {
	cmd := exec.CommandContext(s.t.Context(), "bash", "-euc", script)
	cmd.Dir, cmd.Stdout, cmd.Stderr = s.workDir, &s.output, &s.output
	host, port, _ := strings.Cut(s.addr, ":")
	cmd.Env = slices.DeleteFunc(cmd.Environ(), func(v string) bool { return strings.HasPrefix(v, "OTEL_") })
	cmd.Env = slices.Concat(cmd.Env, s.env, []string{
		"REPO=" + repo.Path(s.t, "."), "no_grpc_proxy=127.0.0.1",
		"PORT=" + port, "UVICORN_PORT=" + port, "SERVER_PORT=" + port, "SERVER_ADDRESS=" + host,
		"JDK_JAVA_OPTIONS=-XX:TieredStopAtLevel=1", // starts faster
	})
	return cmd
}

func (s *guideService) check(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatalf("%s: %v", s.name, err)
	}
}

func (s *guideService) start() {
	cmd := s.shell(s.script)
	s.check(cmd.Start())
	exited := make(chan struct{})
	go func() {
		_ = cmd.Wait() // Uvicorn ends a clean shutdown by raising the signal again
		close(exited)
	}()
	s.t.Cleanup(func() { <-exited })
	s.cmd, s.exited = cmd, exited
}

func (s *guideService) hasExited() bool {
	select {
	case <-s.exited:
		return true
	default:
		return false
	}
}

// listening sends no request, because the service would count it.
func (s *guideService) listening() bool {
	conn, err := e2e.DialTCP(s.addr)
	if err == nil {
		conn.Close()
	}
	return err == nil
}

func (s *guideService) waitUntilListening() {
	e2e.WaitUntil(s.t, s.name+" to listen", func() bool {
		if s.hasExited() {
			s.t.Fatalf("%s: %v", s.name, s.cmd.ProcessState)
		}
		return s.listening()
	})
}

// terminate sends SIGTERM, and waits until the shutdown has begun.
func (s *guideService) terminate() {
	s.check(s.cmd.Process.Signal(syscall.SIGTERM))
	e2e.WaitUntil(s.t, s.name+" to stop listening", func() bool { return !s.listening() })
}

func (s *guideService) waitForExit() { e2e.WaitUntil(s.t, s.name+" to exit", s.hasExited) }

// sendRequests sends 20 requests, of which 5 are errors.
func (s *guideService) sendRequests() {
	for _, r := range []struct {
		path          string
		status, count int
	}{{"/status/200", 200, 11}, {"/unknown", 404, 4}, {"/status/503", 503, 3}, {"/exception", 500, 2}} {
		for range r.count {
			s.sendRequest(r.path, r.status)
		}
	}
}

func (s *guideService) sendRequest(path string, wantStatus int) {
	conn := s.sendHeader("GET "+path, "")
	defer conn.Close()
	s.expect(conn, wantStatus)
	s.answered++
}

// beginRequest withholds the body of a request, which therefore stays in flight until finishRequest.
func (s *guideService) beginRequest() {
	s.inFlight = s.sendHeader("POST /echo",
		"Content-Type: application/octet-stream\r\nContent-Length: 1\r\nExpect: 100-continue\r\n")
	s.expect(s.inFlight, http.StatusContinue)
}

func (s *guideService) finishRequest() {
	defer s.inFlight.Close()
	_, err := io.WriteString(s.inFlight, "x")
	s.check(err)
	s.expect(s.inFlight, http.StatusOK)
	s.answered++
}

func (s *guideService) sendHeader(methodAndPath, fields string) net.Conn {
	conn, err := e2e.DialTCP(s.addr)
	s.check(err)
	s.check(conn.SetDeadline(time.Now().Add(e2e.WaitTimeout)))
	_, err = fmt.Fprintf(conn, "%s HTTP/1.1\r\nHost: %s\r\n%s\r\n", methodAndPath, s.host, fields)
	s.check(err)
	return conn
}

func (s *guideService) expect(conn net.Conn, status int) {
	s.t.Helper()
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	s.check(err)
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	s.check(err)
	if resp.StatusCode != status {
		s.t.Fatalf("%s: got %s, want %d: %s", s.name, resp.Status, status, body)
	}
}

// waitForExport waits until Quipu has counted all requests so far.
func (s *guideService) waitForExport() {
	samples := regexp.MustCompile(`(?m)^http_server_\w*seconds_count\{.*job="` + s.name + `".* (\d+)$`)
	e2e.WaitFor(s.t, "an export of "+s.name, func() error {
		var text bytes.Buffer
		if err := fetch(s.quipuURL+"/v1/tenants/default/metrics?prefix=http_server", &text); err != nil {
			return err
		}
		counted := 0
		for _, match := range samples.FindAllStringSubmatch(text.String(), -1) {
			n, err := strconv.Atoi(match[1])
			s.check(err)
			counted += n
		}
		if counted != s.answered {
			return fmt.Errorf("got %d requests, want %d", counted, s.answered)
		}
		return nil
	})
}
