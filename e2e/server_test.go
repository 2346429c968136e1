package e2e

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/network/freeport"
)

// server is a quipu process on fixed addresses and one data folder.
type server struct {
	t          *testing.T
	program    string // in place of the binary built for the tests
	name       string
	dir        string
	http, resp string
	args, env  []string // of each start
	wrap       []string // a command that runs the process
	// begin starts the process and dial connects to it, where it does not run on
	// this machine.
	begin func(*exec.Cmd) error
	dial  func(addr string) (net.Conn, error)

	out    output
	client *http.Client // never retries by itself: each call is counted as one sent
	cmd    *exec.Cmd    // nil while no process runs, as far as the test knows
	ended  chan struct{}
	err    error // with which it ended
}

// output is what a process prints, also to a file if there is one.
type output struct {
	mu   sync.Mutex
	text bytes.Buffer
	file io.Writer
}

func (o *output) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.file != nil {
		o.file.Write(p)
	}
	return o.text.Write(p)
}

func (o *output) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.String()
}

func (o *output) reset() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.text.Reset()
}

func freeAddr(t *testing.T) string {
	t.Helper()
	addr, err := freeport.Addr()
	if err != nil {
		t.Fatal(err)
	}
	return addr
}

// noteSources looks at what the program is built of. This package imports little of it, and
// go test repeats an old result unless something has changed that a test has opened.
var noteSources = sync.OnceFunc(func() {
	list := exec.Command("go", "list", "-deps", "-f", "{{with .Module}}{{if .Main}}{{$.Dir}}{{end}}{{end}}", "../cmd/quipu")
	out, err := list.Output()
	if err != nil {
		panic(err)
	}
	for dir := range strings.FieldsSeq(string(out)) {
		f, err := os.Open(dir)
		if err != nil {
			panic(err)
		}
		f.Close()
	}
})

func newServer(t *testing.T) *server {
	noteSources()
	s := &server{
		t: t, name: "n", dir: t.TempDir(), http: freeAddr(t), resp: freeAddr(t), begin: (*exec.Cmd).Start,
		dial: func(addr string) (net.Conn, error) { return net.DialTimeout("tcp", addr, 10*time.Second) },
	}
	s.client = &http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{
		MaxIdleConnsPerHost: 8,
		DialContext:         func(_ context.Context, _, addr string) (net.Conn, error) { return s.dial(addr) },
	}}
	t.Cleanup(func() { s.kill(); s.client.CloseIdleConnections() })
	return s
}

func (s *server) start(args ...string) {
	s.t.Helper()
	s.launch(args...)
	s.mustBeReady()
}

// launch starts the process.
func (s *server) launch(args ...string) {
	s.t.Helper()
	s.out.reset()
	argv := append(slices.Clone(s.wrap), cmp.Or(s.program, binary), "serve", "--data", s.dir, "--node", s.name, "--http", s.http, "--resp", s.resp, "--segment", "4194304")
	argv = append(append(argv, s.args...), args...)
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Dir, cmd.Env = s.dir, append(os.Environ(), s.env...)
	cmd.Stdout, cmd.Stderr = &s.out, &s.out
	if err := s.begin(cmd); err != nil {
		s.t.Fatal(err)
	}
	s.cmd, s.ended = cmd, make(chan struct{})
	go func() {
		s.err = cmd.Wait()
		close(s.ended)
	}()
}

// wait waits for the end of the process and returns its exit code, -1 if a signal
// ended it.
func (s *server) wait() int {
	<-s.ended
	s.cmd = nil
	if exit := (*exec.ExitError)(nil); errors.As(s.err, &exit) {
		return exit.ExitCode()
	} else if s.err != nil {
		s.t.Error(s.err)
	}
	return 0
}

// kill ends the process, if there is one, at once.
func (s *server) kill() {
	if s.cmd != nil {
		s.cmd.Process.Kill()
		s.wait()
	}
}

// stop ends the process in order.
func (s *server) stop() {
	s.t.Helper()
	s.cmd.Process.Signal(syscall.SIGTERM)
	if code := s.wait(); code != 0 {
		s.t.Fatalf("orderly stop: exit code %d\n%s", code, s.out.String())
	}
}

// startLimit is how long a node may take to serve, on a busy machine.
const startLimit = 3 * time.Minute

// awaitReady waits until the process serves; false if it has ended instead.
func (s *server) awaitReady() bool {
	s.t.Helper()
	last := ""
	for deadline := time.Now().Add(startLimit); time.Now().Before(deadline); {
		select {
		case <-s.ended:
			return false
		case <-time.After(5 * time.Millisecond):
		}
		resp, err := s.client.Get("http://" + s.http + "/readyz")
		if err != nil {
			last = err.Error()
			continue
		}
		body, _ := io.ReadAll(resp.Body)
		resp.Body.Close()
		if resp.StatusCode == http.StatusOK {
			return true
		}
		last = string(body)
	}
	s.cmd.Process.Signal(syscall.SIGQUIT) // it prints what it does
	s.wait()
	s.t.Fatalf("%s is not ready after %v: %s\n%s", s.name, startLimit, last, s.out.String())
	return false
}

// Exit codes that say that a restart would not help.
const (
	exitDamage  = 3
	exitForGood = 6
)

// mustRefuse starts a node that is to end by itself, for good, and say why.
func (s *server) mustRefuse(reason string, args ...string) {
	s.t.Helper()
	s.mustEnd(exitForGood, reason, args...)
}

func (s *server) mustEnd(want int, reason string, args ...string) {
	s.t.Helper()
	s.launch(args...)
	select {
	case <-s.ended:
	case <-time.After(startLimit):
		s.t.Fatalf("%s was not refused: %s", s.name, s.out.String())
	}
	code := s.wait()
	if out := s.out.String(); code != want || !strings.Contains(out, reason) {
		s.t.Errorf("%s ended with exit code %d, want %d, and %q is to be in what it said:\n%s", s.name, code, want, reason, out)
	}
}

func (s *server) mustBeReady() {
	s.t.Helper()
	if !s.awaitReady() {
		s.t.Fatalf("%s ended before it was ready, exit code %d:\n%s", s.name, s.wait(), s.out.String())
	}
}

func (s *server) add(name, id string) (bool, error) {
	req, _ := http.NewRequest(http.MethodPost, "http://"+s.http+"/v1/tenants/default/counters/"+name+"/add", strings.NewReader("{}"))
	req.GetBody = nil // or the transport may send it again by itself
	if id != "" {
		req.Header.Set("Idempotency-Key", id)
	}
	resp, err := s.client.Do(req)
	if err != nil {
		return false, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != http.StatusOK {
		return false, fmt.Errorf("%s: %s: %w", resp.Status, body, err)
	}
	return true, nil
}

func (s *server) get(name string) int64 {
	s.t.Helper()
	resp, err := s.client.Get("http://" + s.http + "/v1/tenants/default/counters/" + name)
	if err != nil {
		s.t.Fatal(err)
	}
	defer resp.Body.Close()
	if resp.StatusCode == http.StatusNotFound {
		return 0
	}
	var a struct{ Value int64 }
	if err := json.NewDecoder(resp.Body).Decode(&a); err != nil {
		s.t.Fatal(err)
	}
	return a.Value
}
