package e2e

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/testutil/poll"
)

// Exit codes of the quipu binary, as returned by Server.Wait.
const (
	ExitBySignal     = -1
	ExitFailure      = 1
	ExitCorruption   = 3
	ExitDoNotRestart = 6 // a failure that a restart cannot fix
)

// Server is a quipu serve process. It keeps its addresses and data directory across restarts.
type Server struct {
	T                  *testing.T
	Binary             string // overrides the binary built by Main
	Name               string
	Dir                string
	HTTPAddr, RESPAddr string   // listen addresses
	Args, Env          []string // passed at every start
	Wrapper            []string // command prefix, such as strace and its flags

	// StartCmd and Dial can be replaced to run the server in another network namespace.
	StartCmd func(*exec.Cmd) error
	Dial     func(addr string) (net.Conn, error)

	Out    OutputBuffer // stdout and stderr since the last start
	Client *http.Client
	Cmd    *exec.Cmd     // set by StartAsync, cleared by Wait
	Exited chan struct{} // closed when the process has exited
	Err    error         // result of Cmd.Wait, valid once Exited is closed
}

// OutputBuffer collects a process's output, and copies it to File if that is set. It is safe for
// concurrent use.
type OutputBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
	File io.Writer
}

func (o *OutputBuffer) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.File != nil {
		o.File.Write(p)
	}
	return o.text.Write(p)
}

func (o *OutputBuffer) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.String()
}

// Reset discards the collected output.
func (o *OutputBuffer) Reset() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.text.Reset()
}

// NewServer returns a server that is not yet started. It is killed when the test ends.
func NewServer(t *testing.T) *Server {
	RegisterSources()
	s := &Server{
		T: t, Name: "n", Dir: t.TempDir(), HTTPAddr: FreeAddr(t), RESPAddr: FreeAddr(t),
		StartCmd: (*exec.Cmd).Start, Dial: DialTCP,
	}
	s.Client = &http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{
		MaxIdleConnsPerHost: 8,
		DialContext:         func(_ context.Context, _, addr string) (net.Conn, error) { return s.Dial(addr) },
	}}
	t.Cleanup(func() { s.Kill(); s.Client.CloseIdleConnections() })
	return s
}

// Start starts the process and waits until it is ready.
func (s *Server) Start(args ...string) {
	s.T.Helper()
	s.StartAsync(args...)
	s.MustBeReady()
}

// StartAsync starts the process without waiting for it to become ready.
func (s *Server) StartAsync(args ...string) {
	s.T.Helper()
	s.Out.Reset()
	serve := []string{
		cmp.Or(s.Binary, Binary), "serve",
		"--data", s.Dir, "--node", s.Name, "--http", s.HTTPAddr, "--resp", s.RESPAddr, "--segment", "4MiB",
	}
	s.launch(slices.Concat(s.Wrapper, serve, s.Args, args))
}

// StartWithTestClock starts a throwaway node whose clock starts at now, and waits until it is ready.
func (s *Server) StartWithTestClock(now time.Time, args ...string) {
	s.T.Helper()
	s.Env = append(s.Env, "TMPDIR="+s.Dir) // a killed node cannot delete its data
	s.launch(append([]string{
		Binary, "serve", "--test-clock", now.Format(time.RFC3339), "--http", s.HTTPAddr, "--resp", s.RESPAddr,
	}, args...))
	s.MustBeReady()
}

func (s *Server) launch(argv []string) {
	s.T.Helper()
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Dir = s.Dir
	cmd.Env = append(os.Environ(), s.Env...)
	cmd.Stdout, cmd.Stderr = &s.Out, &s.Out
	if err := s.StartCmd(cmd); err != nil {
		s.T.Fatal(err)
	}
	s.Cmd = cmd
	s.Exited = make(chan struct{})
	go func() {
		s.Err = cmd.Wait()
		close(s.Exited)
	}()
}

// Wait waits for the process to exit and returns its exit code, or ExitBySignal.
func (s *Server) Wait() int {
	<-s.Exited
	s.Cmd = nil
	var exit *exec.ExitError
	if errors.As(s.Err, &exit) {
		return exit.ExitCode()
	}
	if s.Err != nil {
		s.T.Error(s.Err)
	}
	return 0
}

// Kill sends SIGKILL to the process, if it is running, and waits for it to exit.
func (s *Server) Kill() {
	if s.Cmd != nil {
		s.Cmd.Process.Kill()
		s.Wait()
	}
}

// Stop shuts the process down gracefully.
func (s *Server) Stop() {
	s.T.Helper()
	s.Cmd.Process.Signal(syscall.SIGTERM)
	if code := s.Wait(); code != 0 {
		s.T.Fatalf("%s after SIGTERM: got exit code %d, want 0\n%s", s.Name, code, s.Out.String())
	}
}

// RestartWithClock restarts the server with its wall clock shifted by offset. It does not wait until
// the server is ready.
func (s *Server) RestartWithClock(offset time.Duration, args ...string) {
	s.Kill()
	s.Env = []string{"QUIPU_TEST_CLOCK_OFFSET=" + offset.String()}
	s.StartAsync(args...)
}

// Signal sends a signal to the running process.
func (s *Server) Signal(sig syscall.Signal) {
	s.T.Helper()
	if err := s.Cmd.Process.Signal(sig); err != nil {
		s.T.Fatal(err)
	}
}

// Freeze sends SIGSTOP to the process, and waits until all its threads have stopped. SIGCONT resumes it.
func (s *Server) Freeze() {
	s.T.Helper()
	s.Signal(syscall.SIGSTOP)
	if _, err := syscall.Wait4(s.Cmd.Process.Pid, nil, syscall.WUNTRACED, nil); err != nil {
		s.T.Fatal(err)
	}
}

// WaitReady waits until /readyz succeeds. It returns false if the process exits first.
func (s *Server) WaitReady() (ready bool) {
	s.T.Helper()
	err := poll.Within(WaitTimeout, func() error {
		select {
		case <-s.Exited:
			return nil
		default:
			err := s.Call(http.MethodGet, "/readyz", nil)
			ready = err == nil
			return err
		}
	})
	if err != nil {
		s.Cmd.Process.Signal(syscall.SIGQUIT) // dumps the goroutine stacks
		s.Wait()
		s.T.Fatalf("%s is not ready after %v: %v\n%s", s.Name, WaitTimeout, err, s.Out.String())
	}
	return ready
}

// WaitForLog waits until the output since the last start contains each text. It fails if the process
// exits without printing them.
func (s *Server) WaitForLog(texts ...string) {
	s.T.Helper()
	for _, text := range texts {
		WaitFor(s.T, fmt.Sprintf("%s to log %q", s.Name, text), func() error {
			exited := s.HasExited() // check first, so that the output is complete
			out := s.Out.String()
			if strings.Contains(out, text) {
				return nil
			}
			if exited {
				s.T.Fatalf("%s exited with code %d before it logged %q:\n%s", s.Name, s.Wait(), text, out)
			}
			return fmt.Errorf("output is:\n%s", out)
		})
	}
}

// HasExited reports whether the most recently started process has exited.
func (s *Server) HasExited() bool {
	select {
	case <-s.Exited:
		return true
	default:
		return false
	}
}

// WaitUntilUnready waits until /readyz fails with a body that contains reason, while /livez succeeds.
func (s *Server) WaitUntilUnready(reason string) {
	s.T.Helper()
	WaitFor(s.T, s.Name+" to be unready", func() error {
		err := s.Call(http.MethodGet, "/readyz", nil)
		if _, body, _ := strings.Cut(fmt.Sprint(err), "503 Service Unavailable"); !strings.Contains(body, reason) {
			return fmt.Errorf("/readyz: got %v, want status 503 with %q", err, reason)
		}
		return s.Call(http.MethodGet, "/livez", nil)
	})
}

// MustBeRejected starts the process and checks that it prints reason and exits with ExitDoNotRestart.
func (s *Server) MustBeRejected(reason string, args ...string) {
	s.T.Helper()
	s.MustExit(ExitDoNotRestart, reason, args...)
}

// MustExit starts the process and checks that it prints wantOutput and exits with wantCode.
func (s *Server) MustExit(wantCode int, wantOutput string, args ...string) {
	s.T.Helper()
	s.StartAsync(args...)
	select {
	case <-s.Exited:
	case <-time.After(WaitTimeout):
		s.T.Fatalf("%s is still running, want exit code %d\n%s", s.Name, wantCode, s.Out.String())
	}
	code := s.Wait()
	if out := s.Out.String(); code != wantCode || !strings.Contains(out, wantOutput) {
		s.T.Errorf("%s: got exit code %d, want %d and output containing %q:\n%s", s.Name, code, wantCode, wantOutput, out)
	}
}

// MustBeReady is like WaitReady, but fails the test if the process exits.
func (s *Server) MustBeReady() {
	s.T.Helper()
	if !s.WaitReady() {
		s.T.Fatalf("%s exited with code %d before it was ready:\n%s", s.Name, s.Wait(), s.Out.String())
	}
}

// AdjustableClock makes the server read its clock offset from a file, from its next start on. The
// returned function steps the wall clock of the running process.
func (s *Server) AdjustableClock() (set func(offset time.Duration)) {
	path := filepath.Join(s.T.TempDir(), "offset")
	s.Env = []string{"QUIPU_TEST_CLOCK_FILE=" + path}
	return func(offset time.Duration) {
		err := errors.Join(os.WriteFile(path+".new", []byte(offset.String()), 0o644), os.Rename(path+".new", path))
		if err != nil {
			s.T.Fatal(err)
		}
	}
}

// Restart restarts the node gracefully. This writes its state to sstables and empties its caches.
func (s *Server) Restart() {
	s.T.Helper()
	s.Stop()
	s.Start()
}
