//go:build unix

package supervisor

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/lease/detection"
	"github.com/quipudb/quipu/internal/lease/memberlease"
	"github.com/quipudb/quipu/internal/network/freeport"
)

// patience bounds each wait: this machine may be busy.
const patience = time.Minute

// supervised is a running supervisor over fake nodes.
type supervised struct {
	t      *testing.T
	dir    string
	addrs  map[string]string
	events chan Event
	stop   context.CancelFunc
	ended  chan error
}

func supervise(t *testing.T, timing Timing, names ...string) *supervised {
	t.Helper()
	return superviseIn(t, t.TempDir(), timing, names...)
}

func superviseIn(t *testing.T, dir string, timing Timing, names ...string) *supervised {
	t.Helper()
	return superviseBy(t, dir, detection.Config{}, timing, names...)
}

func superviseBy(t *testing.T, dir string, detect detection.Config, timing Timing, names ...string) *supervised {
	t.Helper()
	s := &supervised{t: t, dir: dir, addrs: map[string]string{}, events: make(chan Event, 1000), ended: make(chan error, 1)}
	var nodes []Program
	for _, name := range names {
		s.addrs[name] = freeAddr(t)
		nodes = append(nodes, fake(s.dir, name, s.addrs[name]))
	}
	supervisor, err := New(Config{Dir: s.dir, Nodes: nodes, Detection: detect, Timing: timing, Listen: func(e Event) { s.events <- e }})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	s.stop = cancel
	go func() { s.ended <- supervisor.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		select {
		case <-s.ended:
		case <-time.After(patience):
			t.Error("the supervisor does not end")
		}
	})
	return s
}

func freeAddr(t *testing.T) string {
	t.Helper()
	addr, err := freeport.Addr()
	if err != nil {
		t.Fatal(err)
	}
	return addr
}

// await returns the next event of that kind about the node, "" for the cluster.
func (s *supervised) await(node string, what What) Event {
	s.t.Helper()
	var seen []string
	for deadline := time.After(patience); ; {
		select {
		case e := <-s.events:
			seen = append(seen, e.String())
			if e.Node == node && e.What == what {
				return e
			}
		case <-deadline:
			s.t.Fatalf("%q was not told of %q, but:\n%s", what, node, strings.Join(seen, "\n"))
		}
	}
}

func (s *supervised) get(node, path string) {
	s.t.Helper()
	resp, err := http.Get("http://" + s.addrs[node] + path)
	if err == nil {
		resp.Body.Close()
	} else if !strings.HasPrefix(path, "/exit") {
		s.t.Fatal(err)
	}
}

func (s *supervised) write(name, text string) {
	s.t.Helper()
	if err := os.WriteFile(filepath.Join(s.dir, name), []byte(text), 0o644); err != nil {
		s.t.Fatal(err)
	}
}

func (s *supervised) status() *Status {
	s.t.Helper()
	status, err := ReadStatus(s.dir)
	if err != nil {
		s.t.Fatal(err)
	}
	return status
}

// awaitIncarnation waits until the supervisor has heard of a node's incarnation.
func (s *supervised) awaitIncarnation(node, incarnation string) {
	s.t.Helper()
	for deadline := time.Now().Add(patience); s.status().Of(node).Incarnation != incarnation; time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			s.t.Fatalf("incarnation %s of %s is not heard of", incarnation, node)
		}
	}
}

// TestRestored: a node that is killed comes back, and its counters are compared with
// what the others know of it, also if it is too busy at first to tell them.
func TestRestored(t *testing.T) {
	s := supervise(t, quick(), "n1", "n2", "n3")
	s.write("n2.requests", "812")
	s.await("", Ready)
	s.write("n2.busy", "")
	pid := s.status().Of("n2").PID
	syscall.Kill(pid, syscall.SIGKILL)
	if e := s.await("n2", Ended); !strings.Contains(e.Why, "killed") || e.PID != pid {
		t.Errorf("the end of process %d is told as %+v", pid, e)
	}
	s.await("n2", Ready)
	e := s.await("n2", Restored)
	if e.Restore == nil || e.Restore.Before["requests"] != 812 || e.Restore.After["requests"] != 812 || !strings.Contains(e.Why, "requests 812 before, 812 now") {
		t.Errorf("told %+v, %+v", e, e.Restore)
	}
	n2 := s.status().Of("n2")
	if n2.State != StateReady || n2.Restarts != 1 || n2.LastRestore == nil || n2.PID == pid || n2.PID == 0 {
		t.Errorf("the status is %+v", n2)
	}
}

// TestRestoredUnread: a node that ends before anybody has read its counters is told to be
// restored too.
func TestRestoredUnread(t *testing.T) {
	dir := t.TempDir()
	mute := filepath.Join(dir, "n1.mute")
	if err := os.WriteFile(mute, nil, 0o644); err != nil {
		t.Fatal(err)
	}
	s := superviseIn(t, dir, quick(), "n1")
	s.await("", Ready)
	s.write("n1.requests", "812")
	syscall.Kill(s.status().Of("n1").PID, syscall.SIGKILL)
	s.await("n1", Ended)
	if err := os.Remove(mute); err != nil {
		t.Fatal(err)
	}
	if e := s.await("n1", Restored); e.Restore.Before != nil || !strings.Contains(e.Why, "requests unknown before, 812 now") {
		t.Errorf("told %+v, %+v", e, e.Restore)
	}
	var table strings.Builder
	if s.status().Write(&table); !strings.Contains(table.String(), "requests unknown before, 812 after") {
		t.Errorf("the status is\n%s", &table)
	}
}

// TestHung: a process that is there but does not answer is ended and started again.
func TestHung(t *testing.T) {
	s := supervise(t, quick(), "n1")
	s.await("", Ready)
	syscall.Kill(s.status().Of("n1").PID, syscall.SIGSTOP)
	if e := s.await("n1", Hung); !strings.Contains(e.Why, "3 health checks") {
		t.Errorf("it hangs for %q", e.Why)
	}
	s.await("n1", Ready)
}

// TestEnding: a process that was sent SIGTERM by others is not taken for hung while it
// ends in order, unless that never ends.
func TestEnding(t *testing.T) {
	timing := quick()
	timing.StopLimit = 5 * time.Second
	s := supervise(t, timing, "n1")
	s.await("", Ready)
	s.write("n1.lingers", "")
	syscall.Kill(s.status().Of("n1").PID, syscall.SIGTERM)
	time.Sleep(3 * time.Duration(timing.HealthFailures) * timing.HealthPeriod) // not for anything to happen: for nothing to happen
	os.Remove(filepath.Join(s.dir, "n1.lingers"))
	if e := s.await("n1", Ended); !strings.Contains(e.Why, "exit status 0") {
		t.Errorf("it ended by %q", e.Why)
	}
	s.await("n1", Ready)
	s.write("n1.lingers", "")
	syscall.Kill(s.status().Of("n1").PID, syscall.SIGTERM)
	if e := s.await("n1", Hung); !strings.Contains(e.Why, "closed its port") {
		t.Errorf("it hangs for %q", e.Why)
	}
	os.Remove(filepath.Join(s.dir, "n1.lingers"))
}

// TestSuspected: the word of the other nodes alone ends nothing, but one failed health
// check is enough then.
func TestSuspected(t *testing.T) {
	timing := quick()
	timing.HealthFailures = 1_000_000
	s := supervise(t, timing, "n1", "n2")
	say := func(n2 string) {
		members(t, s.dir, memberlease.Membership{Leader: "n1", Nodes: []memberlease.Member{
			{Name: "n1", State: "alive", Incarnation: "1"}, {Name: "n2", State: n2, Incarnation: "1"}}})
	}
	s.await("", Ready)
	say("alive")
	s.awaitIncarnation("n2", "1")
	say("dead")
	s.await("n2", Suspected)
	pid := s.status().Of("n2").PID
	s.get("n2", "/unready?why=a+sign+of+life") // which is told after it was judged
	if e := s.await("n2", NotReady); e.PID != pid || !strings.Contains(e.Why, "a sign of life") {
		t.Errorf("told %+v, want the same process to go on", e)
	}
	syscall.Kill(pid, syscall.SIGSTOP)
	if e := s.await("n2", Hung); !strings.Contains(e.Why, "1 health checks") {
		t.Errorf("it hangs for %q", e.Why)
	}
	s.await("n2", Ready)
}

// TestReady: the cluster is ready when all nodes are and none of them is without a vote.
func TestReady(t *testing.T) {
	dir := t.TempDir()
	say := func(role, incarnation string) {
		members(t, dir, memberlease.Membership{Leader: "n1", Nodes: []memberlease.Member{
			{Name: "n1", Role: "leader", State: "alive", Incarnation: "1"}, {Name: "n2", Role: "voter", State: "alive", Incarnation: "1"},
			{Name: "n3", Role: role, State: "alive", Incarnation: incarnation}}})
	}
	say("learner", "1")
	s := superviseIn(t, dir, quick(), "n1", "n2", "n3")
	for ready := 0; ready < 3; {
		if e := <-s.events; e.What == Ready && e.Node != "" {
			ready++
		}
	}
	say("learner", "2")
	s.awaitIncarnation("n3", "2") // the membership was looked at once more
	if state := s.status().State; state != StateStarting {
		t.Errorf("the cluster is %s while a node has no vote", state)
	}
	say("voter", "2")
	s.await("", Ready)
}

// TestAllVote: of an even number of nodes, and of more than five, some never get a vote.
func TestAllVote(t *testing.T) {
	for nodes, voters := range map[int]int{1: 1, 2: 1, 3: 3, 4: 3, 5: 5, 6: 5, 9: 5} {
		all := make([]memberlease.Member, nodes)
		for i := range all {
			all[i].Role = "learner"
		}
		for i := range voters {
			if allVote(all) {
				t.Errorf("%d of %d nodes have a vote, and that is to be all", i, nodes)
			}
			all[i].Role = "voter"
		}
		if !allVote(all) {
			t.Errorf("%d of %d nodes have a vote, and more are awaited", voters, nodes)
		}
	}
}

// TestExitCodes: exit codes 6 and 3 end the restarts of a node and leave the others alone;
// any other code ends them after so many without a healthy time between.
func TestExitCodes(t *testing.T) {
	timing := quick()
	timing.MostRestarts = 3
	s := supervise(t, timing, "n1", "n2", "n3")
	s.await("", Ready)
	s.get("n2", "/exit?code=6")
	if e := s.await("n2", GaveUp); !strings.Contains(e.Why, "would not help") {
		t.Errorf("given up for %q", e.Why)
	}
	s.write("n3.exits", "1")
	s.get("n3", "/exit?code=0") // nobody asked for it
	if e := s.await("n3", Restarting); !strings.Contains(e.Why, "restart 1 of at most 3") {
		t.Errorf("restarts with %q", e.Why)
	}
	if e := s.await("n3", Ended); e.Why != "exit status 1: the reason" {
		t.Errorf("ended for %q", e.Why)
	}
	s.await("n3", GaveUp)
	status := s.status()
	if n1, n2, n3 := status.Of("n1"), status.Of("n2"), status.Of("n3"); n1.State != StateReady || n2.State != StateGaveUp || n2.Restarts != 0 || n3.State != StateGaveUp || n3.Restarts != 3 {
		t.Errorf("the states are %+v, %+v, %+v", n1, n2, n3)
	}
	s.get("n1", "/exit?code=3")
	select {
	case err := <-s.ended:
		if !errors.Is(err, ErrAllGaveUp) {
			t.Errorf("Run returned %v", err)
		}
		s.ended <- err
	case <-time.After(patience):
		t.Error("the supervisor goes on without any node")
	}
}

// TestPauses: the pause before a restart doubles up to its limit, and is short again
// after a healthy time.
func TestPauses(t *testing.T) {
	s, err := New(Config{Nodes: []Program{{Name: "n"}}, Timing: Timing{FirstPause: time.Second, LongestPause: 5 * time.Second, MostRestarts: 5, HealthyAfter: time.Minute}})
	if err != nil {
		t.Fatal(err)
	}
	s.journal, err = newJournal(t.TempDir(), func(Event) {}, s.firstStatus())
	if err != nil {
		t.Fatal(err)
	}
	c := s.children[0]
	var pauses []time.Duration
	next := func(readyFor time.Duration) bool {
		c.readyAt = time.Now().Add(-readyFor)
		pause, again := c.judge(false)
		pauses = append(pauses, pause/time.Second)
		return again
	}
	next(0)
	next(0)
	next(0)
	next(time.Second)
	next(2 * time.Minute)
	for next(0) {
	}
	if want := []time.Duration{1, 2, 4, 5, 1, 2, 4, 5, 5, 0}; !slices.Equal(pauses, want) {
		t.Errorf("the pauses are %d seconds, want %d", pauses, want)
	}
}

// TestStop: followers end first, the leader last, each in order.
func TestStop(t *testing.T) {
	s := supervise(t, quick(), "n1", "n2", "n3")
	members(t, s.dir, memberlease.Membership{Leader: "n1"})
	s.await("", Ready)
	s.stop()
	for _, node := range []string{"n2", "n3", "n1", ""} {
		if e := s.await(node, Stopped); node != "" && !strings.Contains(e.Why, "exit status 0") {
			t.Errorf("%s stopped: %q", node, e.Why)
		}
	}
	if err := <-s.ended; err != nil {
		t.Errorf("Run returned %v", err)
	}
	s.ended <- nil
	if status := s.status(); status.State != StateStopped || status.Of("n1").State != StateStopped || status.Of("n1").PID != 0 {
		t.Errorf("the status is %+v", status)
	}
}

// TestStopHung: what does not end is killed.
func TestStopHung(t *testing.T) {
	timing := quick()
	timing.StopLimit = 100 * time.Millisecond
	timing.HealthFailures = 1_000_000 // it is not found before
	s := supervise(t, timing, "n1")
	s.await("", Ready)
	syscall.Kill(s.status().Of("n1").PID, syscall.SIGSTOP)
	s.stop()
	if e := s.await("n1", Stopped); !strings.Contains(e.Why, "killed") {
		t.Errorf("n1 stopped: %q", e.Why)
	}
}

// TestSlowStart: a process that does not answer in time is ended, and has twice the
// time then.
func TestSlowStart(t *testing.T) {
	timing := quick()
	timing.StartLimit = 10 * time.Millisecond
	dir := t.TempDir()
	blocked, err := net.Listen("tcp", "127.0.0.1:0") // accepts and never answers
	if err != nil {
		t.Fatal(err)
	}
	defer blocked.Close()
	events := make(chan Event, 1000)
	supervisor, err := New(Config{Dir: dir, Timing: timing, Listen: func(e Event) { events <- e },
		Nodes: []Program{{Name: "n1", Command: []string{"sleep", "1000"}, HTTP: blocked.Addr().String(), Live: "/", Ready: "/"}}})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() { ended <- supervisor.Run(ctx) }()
	s := &supervised{t: t, events: events}
	for _, limit := range []string{"10ms", "20ms", "40ms"} {
		if e := s.await("n1", Hung); !strings.Contains(e.Why, "within "+limit) {
			t.Errorf("ended for %q, want a limit of %s", e.Why, limit)
		}
	}
	cancel()
	<-ended
}

// TestFolderInUse: a second supervisor of the same folder is refused, naming the first.
func TestFolderInUse(t *testing.T) {
	s := supervise(t, quick(), "n1")
	s.await("", Ready)
	second, err := New(Config{Dir: s.dir, Nodes: []Program{fake(s.dir, "n1", freeAddr(t))}})
	if err != nil {
		t.Fatal(err)
	}
	if err := second.Run(t.Context()); err == nil || !strings.Contains(err.Error(), fmt.Sprintf("in use by process %d", os.Getpid())) {
		t.Errorf("the second supervisor says %v", err)
	}
}

// TestSupervisorKilled: kill -9 of the supervisor takes its nodes with it, and the next
// one compares their counters with those that the first read last. Between the two the
// status calls nothing ready.
func TestSupervisorKilled(t *testing.T) {
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	dir, addr := t.TempDir(), freeAddr(t)
	if err := os.WriteFile(filepath.Join(dir, "n1.requests"), []byte("55"), 0o644); err != nil {
		t.Fatal(err)
	}
	first := exec.Command(self, "fake-supervisor", dir, "n1="+addr)
	out, err := first.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := first.Start(); err != nil {
		t.Fatal(err)
	}
	var status *Status
	for said := ""; ; {
		line := make([]byte, 4096)
		n, err := out.Read(line)
		if said += string(line[:n]); err != nil {
			t.Fatalf("the supervisor ended: %s", said)
		}
		if status, err = ReadStatus(dir); err == nil && status.State == StateReady && status.Of("n1").Counters != nil {
			break
		}
	}
	first.Process.Kill()
	first.Wait()
	// The node's end frees its address: a connection to it breaks.
	conn, err := net.Dial("tcp", addr)
	if err == nil {
		conn.SetDeadline(time.Now().Add(patience))
		if _, err := conn.Read(make([]byte, 1)); errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatal("the node outlives its supervisor")
		}
	}
	if now, err := ReadStatusNow(dir); err != nil || now.PID != 0 || now.State != stateOrphaned || now.Of("n1").PID != 0 || now.Of("n1").State != stateOrphaned {
		t.Errorf("after kill -9 of the supervisor the status is %+v, its node's %+v, %v", now, now.Of("n1"), err)
	}
	s := superviseIn(t, dir, quick(), "n1")
	if e := s.await("n1", Restored); e.Restore.Before["requests"] != 55 || e.Restore.After["requests"] != 55 {
		t.Errorf("told %+v", e.Restore)
	}
}

func TestTrim(t *testing.T) {
	path := filepath.Join(t.TempDir(), "log")
	for _, step := range []struct{ add, now, before string }{
		{"1234", "1234", ""}, {"5", "", "12345"}, {"6", "6", "12345"}, {"78901", "", "678901"},
	} {
		f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
		if err != nil {
			t.Fatal(err)
		}
		f.WriteString(step.add)
		f.Close()
		if err := trim(path, 5); err != nil {
			t.Fatal(err)
		}
		now, _ := os.ReadFile(path)
		before, _ := os.ReadFile(path + ".1")
		if string(now) != step.now || string(before) != step.before {
			t.Errorf("after %q: %q and %q, want %q and %q", step.add, now, before, step.now, step.before)
		}
	}
}
