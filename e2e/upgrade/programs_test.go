//go:build integration

package upgrade

import (
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/quipudb/quipu/e2e"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

// newScenarios lists, by release, the scenarios of TestLibraryScenarios that need a feature which its server lacks.
var newScenarios = map[string][]string{}

// slowScenarios spend their time waiting for timeouts, and send no request that the other scenarios do not send.
var slowScenarios = []string{
	"cancellations", "hung_address", "impatient_caller", "forgotten_connections", "backlog", "refused_writes", "crowd",
	"lone_calls", "in-flight_limit", "second_request", "full_groups", "hung_requests", "recovery_after_a_stall",
	"kills", "pauses",
}

// testLibraries runs one build's own scenarios for its Go, Python and TypeScript libraries against another's server.
func testLibraries(t *testing.T, libraries, server build, skipped ...string) {
	const test = "TestLibraryScenarios"
	skip := fmt.Sprintf("%s/^(%s)$", test, strings.Join(slices.Concat(slowScenarios, skipped), "|"))
	out := run(t, libraries.goTool("test", "-v", "-count=1", "-run=^"+test+"$", "-skip="+skip, "./e2e/clients",
		"-binary="+server.binary))
	for _, library := range []string{"go", "python", "typescript"} {
		if len(e2e.Submatches(`--- PASS: `+test+`/(\w+)/`+library+` `, out)) == 0 {
			t.Errorf("no scenario ran with the library %q:\n%s", library, out)
		}
	}
}

func startServer(t *testing.T, b build) *e2e.Server {
	n := e2e.NewServer(t)
	n.Binary = b.binary
	n.Start()
	return n
}

// testImport has the importers of both builds take turns on a growing log.
func testImport(t *testing.T, b builds, server build) {
	node := startServer(t, server)
	for i, order := range [][]build{{b.previous, b.current}, {b.current, b.previous}} {
		tenant := emptyTenant(t, fmt.Sprint("t", i))
		for _, importer := range slices.Repeat(order, 2) {
			v := tenant.visit(newClient(t, importer, node), accessLog, "the "+importer.name+" importer")
			tenant.rounds++
			accessLog.write(v, tenant.rounds)
			accessLog.read(v, tenant.rounds)
		}
	}
}

// testPersist has both builds of examples/webservice take turns on one directory. Each process is killed, and leaves a
// file of which the server has only a part. The next process must export the rest, and continue from the totals.
func testPersist(t *testing.T, b builds, server build) {
	node := startServer(t, server)
	dir := filepath.Join(t.TempDir(), "metrics")
	previous, current := buildShop(t, b.previous), buildShop(t, b.current)
	const batch = 10
	total := 0
	for _, program := range []string{previous, current, previous} {
		s := startShop(t, program, dir, node)
		s.serve(batch)
		s.waitForTotal(total + batch) // a scrape exports the values that it shows
		node.Stop()
		s.serve(batch)
		s.end(syscall.SIGKILL)
		node.Start()
		total += 2 * batch
	}
	s := startShop(t, current, dir, node)
	s.waitForTotal(total)
	if err := s.end(syscall.SIGTERM); err != nil {
		t.Errorf("the service failed to stop: %v", err)
	}
	if err := checkShopTotals(e2e.ScrapeTotals(t, node, "default"), total); err != nil {
		t.Errorf("the server's totals: %v", err)
	}
}

func buildShop(t *testing.T, b build) (program string) {
	program = filepath.Join(t.TempDir(), b.name)
	run(t, b.goTool("build", "-buildvcs=false", "-ldflags=-s -w", "-o", program, "./examples/webservice"))
	return program
}

// A shop is a process of examples/webservice.
type shop struct {
	t    *testing.T
	addr string
	cmd  *exec.Cmd
}

// startShop starts a shop, and waits until it has taken over the files in dir and restored its totals.
func startShop(t *testing.T, program, dir string, server *e2e.Server) *shop {
	s := &shop{t: t, addr: e2e.FreeAddr(t)}
	s.cmd = exec.Command(program, "-server", server.HTTPAddr, "-node", "web", "-dir", dir, "-listen", s.addr)
	s.cmd.Stderr = t.Output()
	if err := s.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.end(syscall.SIGKILL) })
	e2e.WaitFor(t, "the service to restore its totals", func() error {
		text, err := s.get("/metrics")
		if err == nil && !strings.Contains(text, "\nquipu_persist_restored 1\n") {
			return fmt.Errorf("its metrics are:\n%s", text)
		}
		return err
	})
	return s
}

func (s *shop) end(signal syscall.Signal) error {
	s.cmd.Process.Signal(signal)
	return s.cmd.Wait()
}

func (s *shop) get(path string) (string, error) {
	resp, err := http.Get("http://" + s.addr + path)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	return string(body), err
}

// serve sends requests, each of which the shop counts before it answers.
func (s *shop) serve(requests int) {
	for range requests {
		if _, err := s.get("/"); err != nil {
			s.t.Fatal(err)
		}
	}
}

// waitForTotal waits until the shop's own metrics show the total. They lag while the server is slow.
func (s *shop) waitForTotal(want int) {
	s.t.Helper()
	poll.UntilNoError(s.t, "the total of the "+filepath.Base(s.cmd.Path)+" service", func() error {
		text, err := s.get("/metrics")
		if err != nil {
			return err
		}
		return checkShopTotals(e2e.ParseTotals(s.t, text), want)
	})
}

// checkShopTotals checks that a counter and a histogram each have one series, with its labels and the wanted count.
func checkShopTotals(totals e2e.Totals, want int) error {
	for _, metric := range []string{"http_requests_total", "http_request_duration_seconds_count"} {
		var got []string
		for series, value := range totals {
			if strings.HasPrefix(series, metric) {
				got = append(got, series+" "+value.RatString())
			}
		}
		if len(got) != 1 || !strings.Contains(got[0], `handler="/"`) || !strings.HasSuffix(got[0], fmt.Sprint(" ", want)) {
			return fmt.Errorf("got %q, want one series of %s with the handler / and the value %d", got, metric, want)
		}
	}
	return nil
}
