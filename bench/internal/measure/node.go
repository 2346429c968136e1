package measure

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/quipudb/quipu/internal/network/freeport"
)

// Node is a quipu process under load.
type Node struct {
	// HTTP and RESP are where it listens.
	HTTP, RESP string
	data       string
	args       []string // of the process
	cmd        *exec.Cmd
	log        string
}

// StartNode starts a node whose data and log lie in dir, with further flags of
// quipu serve, and waits until it is ready.
func StartNode(ctx context.Context, binary, dir string, flags ...string) (*Node, error) {
	n, err := newNode(binary, dir, "bench", flags)
	if err != nil {
		return nil, err
	}
	return n, n.Start(ctx)
}

// newNode returns a node that does not run yet.
func newNode(binary, dir, name string, flags []string) (*Node, error) {
	n := &Node{data: filepath.Join(dir, name), log: filepath.Join(dir, name+".log")}
	for _, addr := range []*string{&n.HTTP, &n.RESP} {
		var err error
		if *addr, err = freeport.Addr(); err != nil {
			return nil, err
		}
	}
	n.args = append([]string{binary, "serve", "--data", n.data, "--node", name, "--http", n.HTTP, "--resp", n.RESP}, flags...)
	return n, nil
}

// Start starts the node, or starts it again, and waits until it is ready.
func (n *Node) Start(ctx context.Context) error {
	if err := n.launch(); err != nil {
		return err
	}
	return n.ready(ctx)
}

func (n *Node) launch() error {
	out, err := os.OpenFile(n.log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer out.Close()
	n.cmd = exec.Command(n.args[0], n.args[1:]...)
	n.cmd.Stdout, n.cmd.Stderr = out, out
	defer RelaxTimers()()
	return n.cmd.Start()
}

// RelaxTimers has processes that the caller starts until restore be woken up to a millisecond
// late, as quipu up does with nodes: several of them share this machine's processors.
func RelaxTimers() (restore func()) {
	runtime.LockOSThread()
	unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(time.Millisecond), 0, 0, 0)
	return func() {
		unix.Prctl(unix.PR_SET_TIMERSLACK, 0, 0, 0, 0) // what the thread had first
		runtime.UnlockOSThread()
	}
}

func (n *Node) ready(ctx context.Context) error {
	for deadline := time.Now().Add(2 * time.Minute); time.Now().Before(deadline) && ctx.Err() == nil; time.Sleep(2 * time.Millisecond) {
		if r, err := http.Get("http://" + n.HTTP + "/readyz"); err == nil {
			r.Body.Close()
			if r.StatusCode == http.StatusOK {
				return nil
			}
		}
	}
	n.Kill()
	return errors.New("the node did not become ready: " + n.LogLine(`.*\n?$`))
}

// Stop ends the node in order.
func (n *Node) Stop() {
	n.cmd.Process.Signal(syscall.SIGTERM)
	n.cmd.Wait()
}

// Kill ends the node as kill -9 does.
func (n *Node) Kill() {
	n.cmd.Process.Kill()
	n.cmd.Wait()
}

// Rebuild empties the killed node: it gets everything from the others at its next
// start.
func (n *Node) Rebuild(ctx context.Context) error {
	out, err := exec.CommandContext(ctx, n.args[0], "node", "rebuild", "--yes", "--data", n.data).CombinedOutput()
	if err != nil {
		return fmt.Errorf("quipu node rebuild: %w: %s", err, out)
	}
	return nil
}

// Metrics returns the node's metrics of these names; 0 where there is none.
func (n *Node) Metrics(names ...string) []float64 {
	out := make([]float64, len(names))
	r, err := http.Get("http://" + n.HTTP + "/metrics")
	if err != nil {
		return out
	}
	defer r.Body.Close()
	for lines := bufio.NewScanner(r.Body); lines.Scan(); {
		name, value, _ := strings.Cut(lines.Text(), " ")
		for i := range names {
			if name == names[i] {
				out[i], _ = strconv.ParseFloat(value, 64)
			}
		}
	}
	return out
}

// CPUSeconds is what the node has used of all processors.
func (n *Node) CPUSeconds() float64 { return CPUSeconds(n.cmd.Process.Pid) }

// CPUSeconds is what a process has used of all processors; 0 if there is none.
func CPUSeconds(pid int) float64 {
	const ticksPerSecond = 100 // on every Linux that Go knows
	data, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	// Its name stands in brackets, and may hold anything.
	fields := strings.Fields(string(data[bytes.LastIndexByte(data, ')')+1:]))
	if len(fields) < 13 {
		return 0
	}
	user, _ := strconv.ParseFloat(fields[11], 64)
	system, _ := strconv.ParseFloat(fields[12], 64)
	return (user + system) / ticksPerSecond
}

// Memory is what the process holds in memory, now and at most, in MiB.
func (n *Node) Memory() map[string]int {
	out := make(map[string]int)
	data, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", n.cmd.Process.Pid))
	for line := range strings.Lines(string(data)) {
		name, value, _ := strings.Cut(line, ":")
		if name == "VmRSS" || name == "VmHWM" {
			kib, _ := strconv.Atoi(strings.TrimSuffix(strings.TrimSpace(value), " kB"))
			out[name+"MiB"] = kib >> 10
		}
	}
	return out
}

// LogLine is the first part of the node's log that matches the expression.
func (n *Node) LogLine(expression string) string {
	data, _ := os.ReadFile(n.log)
	return string(regexp.MustCompile(expression).Find(data))
}
