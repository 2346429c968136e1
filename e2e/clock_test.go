//go:build integration

package e2e

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

const day = 24 * time.Hour

// adjustableClock makes the server read its clock offset from a file, from its next start on. The
// returned function steps the wall clock of the running process.
func (s *server) adjustableClock() (set func(offset time.Duration)) {
	path := filepath.Join(s.t.TempDir(), "offset")
	s.env = []string{"QUIPU_TEST_CLOCK_FILE=" + path}
	return func(offset time.Duration) {
		err := errors.Join(os.WriteFile(path+".new", []byte(offset.String()), 0o644), os.Rename(path+".new", path))
		if err != nil {
			s.t.Fatal(err)
		}
	}
}

func (s *server) waitForOutput(text string) {
	s.t.Helper()
	poll.Until(s.t, fmt.Sprintf("%s to print %q", s.name, text), func() bool {
		return strings.Contains(s.out.String(), text)
	})
}

// addEventually retries an add until it succeeds.
func (s *server) addEventually(name, id string) {
	s.t.Helper()
	waitFor(s.t, "an add through "+s.name, func() error { return s.add(name, id) })
}

func (s *server) expectValue(name string, want int64) {
	s.t.Helper()
	if got := s.get(name); got != want {
		s.t.Errorf("%s on %s: got %d, want %d", name, s.name, got, want)
	}
}

// expectPage checks that the response to a GET request contains want.
func (s *server) expectPage(path, want string) {
	s.t.Helper()
	resp, err := s.client.Get("http://" + s.httpAddr + path)
	if err != nil {
		s.t.Fatal(err)
	}
	defer resp.Body.Close()
	if body, err := io.ReadAll(resp.Body); err != nil || !strings.Contains(string(body), want) {
		s.t.Errorf("%s does not contain %q (error %v):\n%s", path, want, err, body)
	}
}

// expectExpiry checks that a counter with a short TTL expires without further writes.
func (s *server) expectExpiry() {
	s.t.Helper()
	s.mustRun("add", "brief", "--ttl", "100ms")
	poll.Until(s.t, "a counter to expire", func() bool { return s.get("brief") == 0 })
}

func newUUID() string { return store.NewIDSource(time.Now).Next().String() }

// TestClockAheadAtStartup runs a node once with its clock 48 hours ahead, and then repairs log time,
// both on that node and on a node restored from its backup.
func TestClockAheadAtStartup(t *testing.T) {
	t.Parallel()
	s := newServer(t)
	s.start()
	forgotten := newUUID()
	s.addEventually("hits", forgotten)
	s.mustRun("add", "daily", "--ttl", "24h")
	s.restartWithClock(2 * day)
	s.mustBeReady()
	s.addEventually("hits", "while-ahead")
	for _, args := range [][]string{{"clock", "status"}, {"clock", "reset", "--yes"}} {
		if out := s.mustRun(args...); !strings.Contains(out, "differs from this machine's") {
			t.Errorf("%v does not warn about the server's wall clock:\n%s", args, out)
		}
	}
	s.restartWithClock(0)
	s.mustBeReady()

	backup := filepath.Join(t.TempDir(), "backup.tar")
	s.mustRun("backup", backup)
	restored := newServer(t)
	s.mustRun("restore", backup, "--data", restored.dir, "--node", restored.name)
	restored.start()

	for _, n := range []*server{s, restored} {
		if out, code := n.run("add", "hits"); code == 0 || !strings.Contains(out, "quipu clock") {
			t.Errorf("add before the repair: got exit code %d and %q, want a failure that mentions quipu clock", code, out)
		}
		n.waitForOutput("log time differs from the wall clock")
		n.expectPage("/readyz", "quipu clock reset")
		n.expectPage("/v1/status", "quipu clock reset")
		n.expectPage("/metrics", "quipu_clock_warning 1")
		if out, code := n.run("clock", "reset"); code == 0 {
			t.Errorf("reset without confirmation succeeded: %s", out)
		}
		for range 2 { // a repeated reset changes nothing
			n.mustRun("clock", "reset", "--yes")
		}
		for want := int64(3); want <= 4; want++ {
			n.mustRun("add", "hits")
			n.addEventually("hits", "while-ahead")
			if err := n.add("hits", forgotten); err == nil || !strings.Contains(err.Error(), "id-expired") {
				t.Errorf("retry of a forgotten UUIDv7: got %v, want id-expired", err)
			}
			n.expectValue("hits", want)
			n.expectValue("daily", 0)
			n.expectExpiry()
			n.restartWithClock(0)
			n.mustBeReady()
		}
		if out := n.mustRun("clock", "status"); strings.Contains(out, "quipu clock reset") {
			t.Errorf("status after the repair still warns:\n%s", out)
		}
	}
}

// TestClockJumpInCluster checks that wrong clocks do no damage while one node keeps running.
func TestClockJumpInCluster(t *testing.T) {
	t.Parallel()
	c := &cluster{t: t}
	for range 3 {
		c.startNode()
	}
	c.waitForVoters(3)
	uuid := newUUID()
	c.nodes[0].mustRun("add", "daily", "--ttl", "24h")
	fresh := int64(0)
	check := func(leader *server) {
		t.Helper()
		c.waitAllReady()
		waitFor(t, "a leadership transfer", func() error {
			return leader.call(http.MethodPost, "/v1/nodes/"+leader.name+"/transfer", nil)
		})
		leader.addEventually("once", "recent-key")
		leader.expectValue("daily", 1)
		leader.addEventually("once", uuid)
		leader.expectValue("once", 2)
		leader.addEventually("fresh", newUUID())
		fresh++
		leader.expectValue("fresh", fresh)
		leader.expectExpiry()
	}
	check(c.nodes[0])

	// Two nodes restart together with wrong clocks. The second offset is a plausible downtime.
	for _, offset := range []time.Duration{365 * day, 3 * day} {
		c.nodes[1].restartWithClock(offset)
		c.nodes[2].restartWithClock(offset)
		check(c.nodes[1])
	}

	// In a rolling restart, every node gets a wrong clock.
	var setClocks []func(time.Duration)
	for _, n := range c.nodes {
		n.stop()
		set := n.adjustableClock()
		set(3 * day)
		setClocks = append(setClocks, set)
		n.start()
	}
	check(c.nodes[2])

	// All clocks step in the running processes.
	for i, offset := range []time.Duration{365 * day, -365 * day, 0} {
		for j, n := range c.nodes {
			n.out.reset()
			setClocks[j](offset)
			n.waitForOutput("wall clock stepped")
		}
		check(c.nodes[i])
	}
	c.nodes[0].expectPage("/metrics", "quipu_clock_steps_total 3")
}

// TestOvernightSleep steps the wall clock as a virtual machine does when its host wakes up. The nodes of
// quipu up move log time forward, whereas quipu serve only logs the remedy.
func TestOvernightSleep(t *testing.T) {
	t.Parallel()
	s := newServer(t)
	setClock := s.adjustableClock()
	setClock(-9 * time.Hour)
	s.start()
	s.mustRun("add", "hits", "100", "--ttl", "1h", "--request-id", "evening")
	l := newLocalCluster(t, s.env...)
	l.mustRun("up", "--detach", "--lb", "none", "--http-port", "0", "--resp-port", "0", "--peer-port", "0")
	up := "--server=" + l.status().HTTP
	s.mustRun("add", "hits", "100", "--ttl", "1h", "--request-id", "evening", up)

	setClock(0)
	poll.Until(t, "the counter of quipu up to expire", func() bool {
		out, _ := s.run("get", "hits", up)
		return strings.Contains(out, "not found")
	})
	s.mustRun("add", "hits", "100", "--ttl", "1h", "--request-id", "evening", up) // still a duplicate
	if got := l.add(1); got != 1 {
		t.Errorf("add after the sleep: got value %d, want 1", got)
	}
	s.waitForOutput("run quipu clock reset")
	s.expectValue("hits", 100)
}

// TestLongDowntime checks that days of downtime need no operator, and each way to resolve a gap that
// exceeds --max-downtime.
func TestLongDowntime(t *testing.T) {
	t.Parallel()
	s := newServer(t)
	s.start()
	s.mustRun("add", "daily", "--ttl", "24h")
	s.mustRun("add", "monthly", "--ttl", "720h")
	expectWaiting := func() {
		t.Helper()
		s.waitForOutput("downtime needs confirmation")
		poll.Until(t, "/readyz to give the reason", func() bool {
			err := s.call(http.MethodGet, "/readyz", nil)
			return err != nil && strings.Contains(err.Error(), "--max-downtime")
		})
		if err := s.add("hits", ""); err == nil || !strings.Contains(err.Error(), "not-ready") {
			t.Errorf("add: got %v, want not-ready", err)
		}
		for _, path := range []string{
			"/v1/tenants/default/counters/monthly", "/v1/tenants/default/counters", "/items/1/count",
		} {
			if err := s.call(http.MethodGet, path, nil); err == nil || !strings.Contains(err.Error(), "--max-downtime") {
				t.Errorf("GET %s: got %v, want an error about --max-downtime", path, err)
			}
		}
	}

	// The clock is wrong, and is corrected.
	s.stop()
	setClock := s.adjustableClock()
	setClock(365 * day)
	s.startAsync()
	expectWaiting()
	setClock(0)
	s.mustBeReady()
	s.expectValue("daily", 1)

	s.restartWithClock(5 * day)
	s.mustBeReady()
	s.expectValue("daily", 0)
	s.expectValue("monthly", 1)

	// The clock is right, and the operator confirms it.
	s.restartWithClock(40 * day)
	expectWaiting()
	s.mustRun("clock", "reset", "--yes")
	s.mustBeReady()
	s.expectValue("monthly", 0)

	s.restartWithClock(80*day, "--max-downtime", "1000h")
	s.mustBeReady()
}

// TestMoveWithWrongLogTime checks that neither direction of a wrong log time goes unnoticed.
func TestMoveWithWrongLogTime(t *testing.T) {
	t.Parallel()
	s := newServer(t)
	setClock := s.adjustableClock()
	setClock(-2 * day)
	s.start()
	checkContains(t, s.mustRun("backup", filepath.Join(t.TempDir(), "behind.tar")), "warning: log time is")

	setClock(2 * day)
	s.mustRun("clock", "reset", "--yes")
	s.addEventually("hits", "ahead")
	backup := filepath.Join(t.TempDir(), "ahead.tar")
	s.mustRun("backup", backup)
	db := tableStores["bigtable"](t)
	db.init(t, "--shards", "2")
	if out, err := db.restore(backup); err == nil || !strings.Contains(out, "add --reset-clock") {
		t.Fatalf("got %v:\n%s", err, out)
	}
	if out, err := db.restore(backup, "--reset-clock"); err != nil {
		t.Fatalf("got %v:\n%s", err, out)
	}
	moved := db.startCluster(t, 1, 2).nodes[0]
	moved.addEventually("hits", "ahead")
	moved.addEventually("hits", newUUID())
	moved.expectValue("hits", 2)
}
