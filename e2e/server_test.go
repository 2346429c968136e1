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

	"github.com/quipudb/quipu/internal/testutil/poll"
)

// Exit codes of the quipu binary, as returned by server.wait.
const (
	exitBySignal     = -1
	exitFailure      = 1
	exitCorruption   = 3
	exitDoNotRestart = 6 // a failure that a restart cannot fix
)

// server is a quipu serve process. It keeps its addresses and data directory across restarts.
type server struct {
	t                  *testing.T
	binary             string // overrides the binary built by TestMain
	name               string
	dir                string
	httpAddr, respAddr string   // listen addresses
	args, env          []string // passed at every start
	wrapper            []string // command prefix, such as strace and its flags

	// startCmd and dial can be replaced to run the server in another network namespace.
	startCmd func(*exec.Cmd) error
	dial     func(addr string) (net.Conn, error)

	out    outputBuffer // stdout and stderr since the last start
	client *http.Client
	cmd    *exec.Cmd     // set by startAsync, cleared by wait
	exited chan struct{} // closed when the process has exited
	err    error         // result of cmd.Wait, valid once exited is closed
}

// outputBuffer collects a process's output, and copies it to file if that is set. It is safe for
// concurrent use.
type outputBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
	file io.Writer
}

func (o *outputBuffer) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.file != nil {
		o.file.Write(p)
	}
	return o.text.Write(p)
}

func (o *outputBuffer) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.String()
}

func (o *outputBuffer) reset() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.text.Reset()
}

// newServer returns a server that is not yet started. It is killed when the test ends.
func newServer(t *testing.T) *server {
	registerSources()
	s := &server{
		t: t, name: "n", dir: t.TempDir(), httpAddr: freeAddr(t), respAddr: freeAddr(t),
		startCmd: (*exec.Cmd).Start, dial: dialTCP,
	}
	s.client = &http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{
		MaxIdleConnsPerHost: 8,
		DialContext:         func(_ context.Context, _, addr string) (net.Conn, error) { return s.dial(addr) },
	}}
	t.Cleanup(func() { s.kill(); s.client.CloseIdleConnections() })
	return s
}

// start starts the process and waits until it is ready.
func (s *server) start(args ...string) {
	s.t.Helper()
	s.startAsync(args...)
	s.mustBeReady()
}

// startAsync starts the process without waiting for it to become ready.
func (s *server) startAsync(args ...string) {
	s.t.Helper()
	s.out.reset()
	serve := []string{
		cmp.Or(s.binary, binary), "serve",
		"--data", s.dir, "--node", s.name, "--http", s.httpAddr, "--resp", s.respAddr, "--segment", "4MiB",
	}
	argv := slices.Concat(s.wrapper, serve, s.args, args)
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Dir = s.dir
	cmd.Env = append(os.Environ(), s.env...)
	cmd.Stdout, cmd.Stderr = &s.out, &s.out
	if err := s.startCmd(cmd); err != nil {
		s.t.Fatal(err)
	}
	s.cmd = cmd
	s.exited = make(chan struct{})
	go func() {
		s.err = cmd.Wait()
		close(s.exited)
	}()
}

// wait waits for the process to exit and returns its exit code, or exitBySignal.
func (s *server) wait() int {
	<-s.exited
	s.cmd = nil
	var exit *exec.ExitError
	if errors.As(s.err, &exit) {
		return exit.ExitCode()
	}
	if s.err != nil {
		s.t.Error(s.err)
	}
	return 0
}

// kill sends SIGKILL to the process, if it is running, and waits for it to exit.
func (s *server) kill() {
	if s.cmd != nil {
		s.cmd.Process.Kill()
		s.wait()
	}
}

// stop shuts the process down gracefully.
func (s *server) stop() {
	s.t.Helper()
	s.cmd.Process.Signal(syscall.SIGTERM)
	if code := s.wait(); code != 0 {
		s.t.Fatalf("%s after SIGTERM: got exit code %d, want 0\n%s", s.name, code, s.out.String())
	}
}

// restartWithClock restarts the server with its wall clock shifted by offset. It does not wait until
// the server is ready.
func (s *server) restartWithClock(offset time.Duration, args ...string) {
	s.kill()
	s.env = []string{"QUIPU_TEST_CLOCK_OFFSET=" + offset.String()}
	s.startAsync(args...)
}

func (s *server) signal(sig syscall.Signal) {
	s.t.Helper()
	if err := s.cmd.Process.Signal(sig); err != nil {
		s.t.Fatal(err)
	}
}

// waitReady waits until /readyz succeeds. It returns false if the process exits first.
func (s *server) waitReady() (ready bool) {
	s.t.Helper()
	err := poll.Within(waitTimeout, func() error {
		select {
		case <-s.exited:
			return nil
		default:
			err := s.call(http.MethodGet, "/readyz", nil)
			ready = err == nil
			return err
		}
	})
	if err != nil {
		s.cmd.Process.Signal(syscall.SIGQUIT) // dumps the goroutine stacks
		s.wait()
		s.t.Fatalf("%s is not ready after %v: %v\n%s", s.name, waitTimeout, err, s.out.String())
	}
	return ready
}

// waitForLog waits until the output since the last start contains each text. It fails if the process
// exits without printing them.
func (s *server) waitForLog(texts ...string) {
	s.t.Helper()
	for _, text := range texts {
		waitFor(s.t, fmt.Sprintf("%s to log %q", s.name, text), func() error {
			exited := s.hasExited() // check first, so that the output is complete
			out := s.out.String()
			if strings.Contains(out, text) {
				return nil
			}
			if exited {
				s.t.Fatalf("%s exited with code %d before it logged %q:\n%s", s.name, s.wait(), text, out)
			}
			return fmt.Errorf("output is:\n%s", out)
		})
	}
}

func (s *server) hasExited() bool {
	select {
	case <-s.exited:
		return true
	default:
		return false
	}
}

// waitUntilUnready waits until /readyz fails with a body that contains reason, while /livez succeeds.
func (s *server) waitUntilUnready(reason string) {
	s.t.Helper()
	waitFor(s.t, s.name+" to be unready", func() error {
		err := s.call(http.MethodGet, "/readyz", nil)
		if _, body, _ := strings.Cut(fmt.Sprint(err), "503 Service Unavailable"); !strings.Contains(body, reason) {
			return fmt.Errorf("/readyz: got %v, want status 503 with %q", err, reason)
		}
		return s.call(http.MethodGet, "/livez", nil)
	})
}

// mustBeRejected starts the process and checks that it prints reason and exits with exitDoNotRestart.
func (s *server) mustBeRejected(reason string, args ...string) {
	s.t.Helper()
	s.mustExit(exitDoNotRestart, reason, args...)
}

// mustExit starts the process and checks that it prints wantOutput and exits with wantCode.
func (s *server) mustExit(wantCode int, wantOutput string, args ...string) {
	s.t.Helper()
	s.startAsync(args...)
	select {
	case <-s.exited:
	case <-time.After(waitTimeout):
		s.t.Fatalf("%s is still running, want exit code %d\n%s", s.name, wantCode, s.out.String())
	}
	code := s.wait()
	if out := s.out.String(); code != wantCode || !strings.Contains(out, wantOutput) {
		s.t.Errorf("%s: got exit code %d, want %d and output containing %q:\n%s", s.name, code, wantCode, wantOutput, out)
	}
}

func (s *server) mustBeReady() {
	s.t.Helper()
	if !s.waitReady() {
		s.t.Fatalf("%s exited with code %d before it was ready:\n%s", s.name, s.wait(), s.out.String())
	}
}

// add increments a counter over HTTP, without retrying. The request ID may be empty.
func (s *server) add(name, id string) error {
	url := "http://" + s.httpAddr + "/v1/tenants/default/counters/" + name + "/add"
	req, err := http.NewRequest(http.MethodPost, url, strings.NewReader("{}"))
	if err != nil {
		return err
	}
	req.GetBody = nil // disables the transport's automatic retry
	if id != "" {
		req.Header.Set("Idempotency-Key", id)
	}
	return s.do(req, nil)
}

// call is like do, for a request without a body.
func (s *server) call(method, path string, response any) error {
	req, err := http.NewRequest(method, "http://"+s.httpAddr+path, nil)
	if err != nil {
		return err
	}
	return s.do(req, response)
}

// do sends req and decodes the JSON body into response, unless that is nil. Any status other than
// 200 is an error.
func (s *server) do(req *http.Request, response any) error {
	resp, err := s.client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return err
	}
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s %s on %s: %s: %s", req.Method, req.URL.Path, s.name, resp.Status, body)
	}
	if response == nil {
		return nil
	}
	return json.Unmarshal(body, response)
}

// get returns the value of a counter, or 0 if the counter does not exist.
func (s *server) get(name string) int64 {
	s.t.Helper()
	resp, err := s.client.Get("http://" + s.httpAddr + "/v1/tenants/default/counters/" + name)
	if err != nil {
		s.t.Fatal(err)
	}
	defer resp.Body.Close()
	if resp.StatusCode == http.StatusNotFound {
		return 0
	}
	if resp.StatusCode != http.StatusOK {
		s.t.Fatalf("get %s: got status %s, want 200", name, resp.Status)
	}
	var response struct{ Value int64 }
	if err := json.NewDecoder(resp.Body).Decode(&response); err != nil {
		s.t.Fatal(err)
	}
	return response.Value
}

// run runs a quipu command against the server, and returns its output and exit code.
func (s *server) run(args ...string) (out string, code int) {
	s.t.Helper()
	cmd := exec.Command(binary, args...)
	cmd.Dir = s.dir
	cmd.Env = append(os.Environ(), "QUIPU_SERVER=http://"+s.httpAddr, "QUIPU_RESP="+s.respAddr)
	b, err := cmd.CombinedOutput()
	var exit *exec.ExitError
	if errors.As(err, &exit) {
		return string(b), exit.ExitCode()
	}
	if err != nil {
		s.t.Fatal(err)
	}
	return strings.TrimSpace(string(b)), 0
}

// mustRun is like run, but fails the test if the command fails.
func (s *server) mustRun(args ...string) string {
	s.t.Helper()
	out, code := s.run(args...)
	if code != 0 {
		s.t.Fatalf("quipu %s: exit code %d: %s", strings.Join(args, " "), code, out)
	}
	return out
}
