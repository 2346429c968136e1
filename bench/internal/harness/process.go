package harness

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/quipudb/quipu/internal/network/freeport"
)

// Addr returns a free loopback address.
func Addr() string { return Must(freeport.Addr()) }

// Port returns the port of an address.
func Port(addr string) string { return addr[strings.LastIndexByte(addr, ':')+1:] }

// Run runs a command that must succeed, and returns its standard output.
func Run(args ...string) string { return Output(exec.Command(args[0], args[1:]...)) }

// Output is like Run, for a prepared command.
func Output(cmd *exec.Cmd) string {
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		Fatalf("%s: %v: %s", cmd, err, &stderr)
	}
	return string(out)
}

// A Process is a program that runs in the background.
type Process struct {
	PID    int
	log    string
	exited chan struct{}
	state  *os.ProcessState // set before exited is closed
}

// Start starts a program, which is killed at the end of the scenario.
func Start(args ...string) *Process {
	log := Must(os.CreateTemp(running.dir, filepath.Base(args[0])+"-*.log"))
	defer log.Close()
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	p := &Process{log: log.Name(), exited: make(chan struct{})}

	// The lock keeps Fatalf from exiting before the process has its cleanup.
	running.Lock()
	err := cmd.Start()
	if err == nil {
		p.PID = cmd.Process.Pid
		running.cleanups = append(running.cleanups, p.Kill)
		go func() {
			_ = cmd.Wait() // most processes are killed, and WaitUntil reports an early exit
			p.state = cmd.ProcessState
			close(p.exited)
		}()
	}
	running.Unlock()
	Check(err)
	return p
}

func (p *Process) hasExited() bool {
	select {
	case <-p.exited:
		return true
	default:
		return false
	}
}

// Signal sends a signal to the process and its children, unless the process has exited.
func (p *Process) Signal(signal syscall.Signal) {
	if !p.hasExited() {
		_ = syscall.Kill(-p.PID, signal) // fails if the process has just exited
	}
}

// Stop sends a signal and waits for the process to exit.
func (p *Process) Stop(signal syscall.Signal) {
	p.Signal(signal)
	<-p.exited
}

// Kill stops the process with SIGKILL.
func (p *Process) Kill() { p.Stop(syscall.SIGKILL) }

// WaitUntil is like WaitFor, but fails at once if the process exits.
func (p *Process) WaitUntil(check func() error) {
	WaitFor(func() error {
		if p.hasExited() {
			Fatalf("a server exited: see %s", p.log)
		}
		return check()
	})
}

// PeakMiB returns the peak resident memory of the process.
func (p *Process) PeakMiB() float64 { return p.procValue("status", "VmHWM") / 1024 }

// ReadBytes returns how much the process has read from disk. Reads from the page cache do not count.
func (p *Process) ReadBytes() float64 { return p.procValue("io", "read_bytes") }

// procValue returns a number from one of the process's files in /proc, or 0 if it is missing.
func (p *Process) procValue(file, key string) float64 {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/%s", p.PID, file))
	match := regexp.MustCompile(key + `:\s*(\d+)`).FindSubmatch(text)
	if match == nil {
		return 0
	}
	return Must(strconv.ParseFloat(string(match[1]), 64))
}

// Wait waits for the process to succeed, and returns its peak resident memory. It polls for that,
// because the figure that Linux reports at exit includes the parent's memory before the exec.
func (p *Process) Wait() (peakMiB float64) {
	for !p.hasExited() {
		peakMiB = max(peakMiB, p.PeakMiB())
		time.Sleep(10 * time.Millisecond)
	}
	if !p.state.Success() {
		Fatalf("a command ended with %v: see %s", p.state, p.log)
	}
	return peakMiB
}

// CPUSeconds returns the user and system CPU time of the process and its children.
func (p *Process) CPUSeconds() float64 {
	if p.hasExited() {
		return (p.state.UserTime() + p.state.SystemTime()).Seconds()
	}
	const (
		ticksPerSecond       = 100       // USER_HZ
		ppid, cutime, cstime = 1, 13, 14 // indexes in fields
	)
	pid, seconds := strconv.Itoa(p.PID), 0.0
	for _, dir := range Must(filepath.Glob("/proc/[0-9]*")) {
		data, _ := os.ReadFile(filepath.Join(dir, "stat")) // fails if that process has exited
		// Skip the command name, which is in parentheses and may contain spaces. See proc(5).
		fields := strings.Fields(string(data[bytes.LastIndexByte(data, ')')+1:]))
		if len(fields) > cstime && (filepath.Base(dir) == pid || fields[ppid] == pid) {
			seconds += cpuClock(Must(strconv.Atoi(filepath.Base(dir)))).Seconds()
			for _, ticks := range fields[cutime : cstime+1] { // of the children that have exited
				seconds += Must(strconv.ParseFloat(ticks, 64)) / ticksPerSecond
			}
		}
	}
	return seconds
}

// ownCPUSeconds returns the CPU time of this program, and of the commands that it has run to their end.
func ownCPUSeconds() (sum float64) {
	for _, who := range []int{syscall.RUSAGE_SELF, syscall.RUSAGE_CHILDREN} {
		var usage syscall.Rusage
		Check(syscall.Getrusage(who, &usage))
		sum += time.Duration(usage.Utime.Nano() + usage.Stime.Nano()).Seconds()
	}
	return sum
}

// A Service is a third-party server that a script in scripts/ manages.
type Service struct {
	// Addr is the address for clients.
	Addr    string
	process Process // only PID is set
}

// StartService runs scripts/NAME.sh with additional environment variables. The first use may install the service.
func StartService(name string, env ...string) *Service {
	script, dir := filepath.Join("scripts", name+".sh"), TempDir()
	Cleanup(func() { logError(exec.Command(script, "stop", dir).Run()) })
	cmd := exec.Command(script, "start", dir, "1")
	cmd.Env = append(os.Environ(), env...)
	s := &Service{Addr: strings.TrimSpace(Output(cmd))}
	pid := Must(os.ReadFile(filepath.Join(dir, "1", "pid")))
	s.process.PID = Must(strconv.Atoi(string(bytes.TrimSpace(pid))))
	return s
}

// CPUSeconds returns the CPU time of the server.
func (s *Service) CPUSeconds() float64 { return s.process.CPUSeconds() }
