// Package testserver starts the servers of others that tests need, Cassandra, etcd,
// ZooKeeper, and ends them with the test. How one is installed and started stands in
// its script, scripts/NAME.sh, that people use too:
//
//	start DIR [MEMBERS]  starts what does not run, always on the same ports, waits until
//	                     it answers, and leaves DIR/endpoints and DIR/1/pid, DIR/2/pid …
//	stop DIR             stops all of them
//
// Only tests call it.
package testserver

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// Server is a server of one member or several.
type Server struct {
	Dir string
	// Endpoints are the members' addresses for clients, host:port.
	Endpoints []string

	script string
	env    []string
	guard  *exec.Cmd
	life   io.Closer // closed, by us or by the end of this process, it ends the guard's wait
}

// Start starts a server of the test's own. With -short it skips the test. Env is added
// to the script's environment.
func Start(t testing.TB, name string, members int, env ...string) *Server {
	t.Helper()
	skip(t, name)
	s, err := start(name, members, env)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(s.logs())
		}
		if err := s.stop(); err != nil {
			t.Error(err)
		}
	})
	return s
}

var shared struct {
	sync.Mutex
	servers map[string]*Server
	errs    map[string]error
}

// Shared returns the server that all tests of the package share; the first one starts
// it. The package's TestMain must call Main. What somebody has started already, by
// scripts/cassandra.sh start DIR, serves too: QUIPU_CASSANDRA=DIR go test …
func Shared(t testing.TB, name string, members int, env ...string) *Server {
	t.Helper()
	skip(t, name)
	shared.Lock()
	defer shared.Unlock()
	if shared.servers == nil {
		t.Fatal("TestMain does not call realserver.Main")
	}
	for _, dir := range filepath.SplitList(os.Getenv("QUIPU_" + strings.ToUpper(name))) {
		s, err := at(dir, name, env)
		if err != nil {
			t.Fatal(err)
		}
		if len(s.Endpoints) == members {
			return s
		}
	}
	key := fmt.Sprint(name, members, env)
	if shared.servers[key] == nil && shared.errs[key] == nil {
		shared.servers[key], shared.errs[key] = start(name, members, env)
	}
	if err := shared.errs[key]; err != nil {
		t.Fatal(err)
	}
	return shared.servers[key]
}

// Main runs a package's tests and stops the servers they shared. It returns the exit
// code.
func Main(m *testing.M) int {
	shared.servers, shared.errs = make(map[string]*Server), make(map[string]error)
	code := m.Run()
	for _, s := range shared.servers {
		if s == nil {
			continue
		}
		if err := s.stop(); err != nil {
			fmt.Fprintln(os.Stderr, err)
			code = max(code, 1)
		}
	}
	return code
}

func skip(t testing.TB, name string) {
	t.Helper()
	if testing.Short() {
		t.Skipf("needs a real %s", name)
	}
	if env := "QUIPU_WITHOUT_" + strings.ToUpper(name); os.Getenv(env) != "" {
		t.Skipf("%s is set", env)
	}
}

func start(name string, members int, env []string) (*Server, error) {
	dir, err := os.MkdirTemp("", "quipu-"+name+"-")
	if err != nil {
		return nil, err
	}
	script, err := script(name)
	if err != nil {
		return nil, err
	}
	s := &Server{Dir: dir, script: script, env: env}
	if err := s.watch(); err != nil {
		return nil, err
	}
	if err := s.run("start", dir, strconv.Itoa(members)); err != nil {
		return nil, errors.Join(err, s.stop())
	}
	if s.Endpoints, err = endpoints(dir); err != nil {
		return nil, errors.Join(err, s.stop())
	}
	return s, nil
}

// at returns a server that runs in dir, and that is not ours to stop.
func at(dir, name string, env []string) (*Server, error) {
	endpoints, err := endpoints(dir)
	if err != nil {
		return nil, err
	}
	script, err := script(name)
	return &Server{Dir: dir, Endpoints: endpoints, script: script, env: env}, err
}

func endpoints(dir string) ([]string, error) {
	text, err := os.ReadFile(filepath.Join(dir, "endpoints"))
	return strings.Split(strings.TrimSpace(string(text)), ","), err
}

// watch starts the process that stops the server and removes its folder: when we say
// so, or when this process ends in whatever way.
func (s *Server) watch() error {
	s.guard = exec.Command("sh", "-c", `cat; "$0" stop "$1"; rm -rf "$1"`, s.script, s.Dir)
	s.guard.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // it outlives an interrupt from the keyboard
	life, err := s.guard.StdinPipe()
	if err != nil {
		return err
	}
	s.life = life
	return s.guard.Start()
}

func (s *Server) stop() error {
	s.life.Close()
	if err := s.guard.Wait(); err != nil {
		return fmt.Errorf("stop %s: %w", s.script, err)
	}
	return nil
}

// briefJava has Java compile quickly and leave it at that. What it would do better takes
// most of the processors for minutes, and few tests run longer.
const briefJava = "JDK_JAVA_OPTIONS=-XX:TieredStopAtLevel=1"

func (s *Server) run(args ...string) error {
	cmd := exec.Command(s.script, args...)
	cmd.Env = slices.Concat(os.Environ(), []string{briefJava}, s.env)
	// Its own file, since what it starts would keep a pipe open.
	out, err := os.CreateTemp("", "quipu-script-")
	if err != nil {
		return err
	}
	defer os.Remove(out.Name())
	defer out.Close()
	cmd.Stdout, cmd.Stderr = out, out
	if err := cmd.Run(); err != nil {
		text, _ := os.ReadFile(out.Name())
		return fmt.Errorf("%s %s: %w\n%s", s.script, strings.Join(args, " "), err, text)
	}
	return nil
}

// Pid returns the process of a member, counted from 1.
func (s *Server) Pid(t testing.TB, member int) int {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(s.Dir, strconv.Itoa(member), "pid"))
	if err != nil {
		t.Fatal(err)
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil {
		t.Fatal(err)
	}
	return pid
}

// Kill ends a member, counted from 1, as kill -9 does, and returns when it is gone.
func (s *Server) Kill(t testing.TB, member int) {
	t.Helper()
	pid := s.Pid(t, member)
	if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	for range 3000 {
		if errors.Is(syscall.Kill(pid, 0), syscall.ESRCH) {
			return
		}
		time.Sleep(10 * time.Millisecond) // not our child: there is nothing to wait for
	}
	t.Fatalf("process %d is still there 30 seconds after kill -9", pid)
}

// Hang stops a member, counted from 1, as SIGSTOP does: its connections stay, and nothing
// answers. It returns how to let it go on, which the end of the test does too.
func (s *Server) Hang(t testing.TB, member int) (goOn func()) {
	t.Helper()
	pid := s.Pid(t, member)
	if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	goOn = func() { syscall.Kill(pid, syscall.SIGCONT) }
	t.Cleanup(goOn)
	return goOn
}

// Restart starts the members that do not run, with their data and on their addresses.
func (s *Server) Restart(t testing.TB) {
	t.Helper()
	if err := s.run("start", s.Dir); err != nil {
		t.Fatal(err)
	}
}

// logs returns the end of each member's log.
func (s *Server) logs() string {
	var b strings.Builder
	files, _ := filepath.Glob(filepath.Join(s.Dir, "*", "log"))
	for _, file := range files {
		text, _ := os.ReadFile(file)
		fmt.Fprintf(&b, "%s:\n%s\n", file, text[max(0, len(text)-4000):])
	}
	return b.String()
}

// script finds a script in the repository: tests run in their package's folder.
func script(name string) (string, error) {
	dir, err := os.Getwd()
	if err != nil {
		return "", err
	}
	for {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			return filepath.Join(dir, "scripts", name+".sh"), nil
		}
		if dir == filepath.Dir(dir) {
			return "", errors.New("not within the repository")
		}
		dir = filepath.Dir(dir)
	}
}
